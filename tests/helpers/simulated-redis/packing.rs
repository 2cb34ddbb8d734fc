//! The Lua library `struct` of Redis, with the formats that the scripts use.

use mlua::{Error, FromLua, Lua, LuaString, Result, Value, Variadic};

enum Field {
    /// `B`, `I4` or `I8`: an unsigned number of this many bytes.
    Number(usize),
    /// `c4`: a string of this many bytes.
    Text(usize),
    /// `c0`: a string whose length is the previous field.
    CountedText,
}

fn fields(format: &str) -> impl Iterator<Item = Field> {
    let lacks = move || -> ! { panic!("the simulated Redis lacks the format {format}: add it to {}", file!()) };
    let format = format.strip_prefix('>').unwrap_or_else(|| lacks());
    let sizes = format.split(char::is_alphabetic).skip(1);
    format.matches(char::is_alphabetic).zip(sizes).map(move |(letter, size)| match (letter, size.parse().ok()) {
        ("B", None) => Field::Number(1),
        ("I", Some(size @ (4 | 8))) => Field::Number(size),
        ("c", Some(0)) => Field::CountedText,
        ("c", Some(size)) => Field::Text(size),
        _ => lacks(),
    })
}

pub fn pack(lua: &Lua, (format, values): (String, Variadic<Value>)) -> Result<LuaString> {
    let mut values = values.into_iter();
    let mut bytes = Vec::new();
    for field in fields(&format) {
        let value = values.next().unwrap_or(Value::Nil);
        match field {
            Field::Number(size) => {
                let number = f64::from_lua(value, lua)? as i128 as u64;
                bytes.extend_from_slice(&number.to_be_bytes()[8 - size..]);
            }
            Field::Text(size) => {
                bytes.extend_from_slice(take(&mut &*LuaString::from_lua(value, lua)?.as_bytes(), size)?);
            }
            Field::CountedText => bytes.extend_from_slice(&LuaString::from_lua(value, lua)?.as_bytes()),
        }
    }
    lua.create_string(bytes)
}

/// Returns the fields, and then the position after them.
pub fn unpack(lua: &Lua, (format, text, first): (String, LuaString, Option<usize>)) -> Result<Variadic<Value>> {
    let text = text.as_bytes();
    let rest = &mut &*text;
    take(rest, first.unwrap_or(1) - 1)?;

    let mut values = Variadic::new();
    for field in fields(&format) {
        let value = match field {
            Field::Number(size) => {
                Value::Number(take(rest, size)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)) as f64)
            }
            Field::Text(size) => Value::String(lua.create_string(take(rest, size)?)?),
            Field::CountedText => {
                let size = usize::from_lua(values.pop().unwrap_or(Value::Nil), lua)?;
                Value::String(lua.create_string(take(rest, size)?)?)
            }
        };
        values.push(value);
    }
    values.push(Value::Number((text.len() - rest.len() + 1) as f64));
    Ok(values)
}

fn take<'a>(bytes: &mut &'a [u8], count: usize) -> Result<&'a [u8]> {
    bytes.split_off(..count).ok_or_else(|| Error::runtime("data string too short"))
}
