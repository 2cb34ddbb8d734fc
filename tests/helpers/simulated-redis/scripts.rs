//! Runs scripts on Lua 5.1, as Redis does.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use mlua::{Function, IntoLua, Lua, Value, Variadic};

use crate::{
    commands::Store,
    packing::{pack, unpack},
    resp::{Reply, Word, parse},
};

/// Defines the rest of the table `redis`, and returns the function that runs a script.
const PRELUDE: &str = "
    function redis.call(...)
      local reply = redis.pcall(...)
      if type(reply) == 'table' and reply.err then
        error(reply)
      end
      return reply
    end
    redis.set_repl = function() end

    return function(script, keys, args)
      KEYS, ARGV = keys, args
      local ok, reply = pcall(script)
      assert(ok or type(reply) == 'table', tostring(reply))
      return reply
    end
";

pub struct Scripts {
    lua: Lua,
    run: Function,
    by_hash: HashMap<Word, Function>,
}

impl Scripts {
    pub fn new(store: Arc<Mutex<Store>>) -> Self {
        let lua = Lua::new();
        let run = install(&lua, store).expect("the prelude is valid");
        Self { lua, run, by_hash: HashMap::new() }
    }

    /// `args` are the number of keys, the keys, and the arguments.
    pub fn eval(&mut self, source: &[u8], args: &[Word]) -> Reply {
        let source = str::from_utf8(source).expect("a script is text");
        let hash = Word::from(redis::Script::new(source).get_hash());
        let compile = || self.lua.load(source).set_name("script").into_function().expect("the script compiles");
        self.by_hash.entry(hash.clone()).or_insert_with(compile);
        self.eval_by_hash(&hash, args)
    }

    /// Panics if the script has a defect of its own, such as arithmetic on `nil`.
    pub fn eval_by_hash(&self, hash: &Word, args: &[Word]) -> Reply {
        let Some(script) = self.by_hash.get(hash) else {
            return Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into());
        };

        let (keys, args) = args[1..].split_at(parse(&args[0]));
        let list = |words: &[Word]| Reply::List(words.iter().cloned().map(Reply::Text).collect());
        from_lua(
            &self.run.call((script, list(keys), list(args))).unwrap_or_else(|error| panic!("a script failed: {error}")),
        )
    }
}

fn install(lua: &Lua, store: Arc<Mutex<Store>>) -> mlua::Result<Function> {
    let call = move |_: &Lua, args: Variadic<Value>| {
        Ok(store.lock().unwrap().execute(&args.iter().map(word).collect::<Vec<_>>()))
    };
    lua.globals().set("redis", lua.create_table_from([("pcall", lua.create_function(call)?)])?)?;

    let functions = [("pack", lua.create_function(pack)?), ("unpack", lua.create_function(unpack)?)];
    lua.globals().set("struct", lua.create_table_from(functions)?)?;
    lua.load(PRELUDE).eval()
}

fn word(value: &Value) -> Word {
    match value {
        Value::String(text) => text.as_bytes().to_vec(),
        Value::Integer(number) => number.to_string().into(),
        Value::Number(number) => number.to_string().into(),
        _ => panic!("a script passed {value:?} to a command, which takes strings and numbers"),
    }
}

impl IntoLua for Reply {
    fn into_lua(self, lua: &Lua) -> mlua::Result<Value> {
        match self {
            Self::Nil => Ok(Value::Boolean(false)),
            Self::Number(number) => Ok(Value::Number(number as f64)),
            Self::Text(text) => lua.create_string(text).map(Value::String),
            Self::Status(text) => lua.create_table_from([("ok", text)]).map(Value::Table),
            Self::Error(text) => lua.create_table_from([("err", text)]).map(Value::Table),
            Self::List(replies) => lua.create_sequence_from(replies).map(Value::Table),
        }
    }
}

fn from_lua(value: &Value) -> Reply {
    match value {
        Value::Boolean(true) => Reply::Number(1),
        Value::Integer(number) => Reply::Number(*number),
        Value::Number(number) => Reply::Number(*number as i64),
        Value::String(text) => Reply::text(text.as_bytes().to_vec()),
        Value::Table(table) => {
            let field = |name| table.raw_get::<Option<String>>(name).expect("the field is text");
            let items = || table.sequence_values().map(|item| from_lua(&item.expect("any value is valid"))).collect();
            field("err")
                .map(Reply::Error)
                .or_else(|| field("ok").map(Reply::Status))
                .unwrap_or_else(|| Reply::List(items()))
        }
        _ => Reply::Nil,
    }
}
