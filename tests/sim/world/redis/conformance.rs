//! Sends the same random commands to the simulated server and to a real one, and compares the replies.

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use rand::RngExt;
use redis::Value;

use super::{
    resp::{Reply, Word},
    server::Server,
};
use crate::scenario::{one_of, random};

const COMMANDS: usize = 5000;

/// `K` stands for a key, `W` for a word, `N` for a number and `I` for an index. No key expires during the comparison.
const TEMPLATES: &[&str] = &[
    "EXISTS K K",
    "UNLINK K",
    "UNLINK K K",
    "RENAME K K",
    "PEXPIRE K 9000000",
    "PEXPIRE K 0",
    "GET K",
    "MGET K K",
    "SET K W",
    "SET K W PX 9000000",
    "GETRANGE K 0 N",
    "SETRANGE K N W",
    "HGET K W",
    "HMGET K W W",
    "HGETALL K",
    "HSET K W W W W",
    "HDEL K W W",
    "ZADD K N W",
    "ZADD K 1800000000000001 W",
    "ZADD K XX INCR 0 W",
    "ZRANGE K I I WITHSCORES",
    "ZRANGEBYSCORE K N N",
    "ZRANGEBYSCORE K (2 +inf WITHSCORES LIMIT 0 N",
    "ZREMRANGEBYSCORE K -inf N",
    "ZREMRANGEBYSCORE K -inf (1",
    "PUBLISH W W",
    "PUBSUB NUMSUB W W",
    "EVAL return(math.min(redis.call('PTTL',KEYS[1]),0)) 1 K",
    "EVAL return{redis.call('GET',KEYS[1]),1.9,true,'a',{-2.5},nil,3} 1 K",
    "EVAL return(redis.pcall('HSET',KEYS[1],ARGV[1],2^40)) 1 K W",
    "EVAL return(redis.call('SET',KEYS[1],string.format('%d',2^52))) 1 K",
    "EVAL return{struct.unpack('>I8I8','x'..struct.pack('>I8I8',ARGV[1],2^52),2)} 0 N",
    // A full server lets a script finish once it has written.
    "EVAL redis.call('HDEL','none','')return(redis.call('SET',KEYS[1],'a')) 1 K",
    "EVALSHA 0000000000000000000000000000000000000000 0",
];

/// Returns the first difference.
pub fn compare() -> Result<(), String> {
    let directory = tempfile::tempdir().expect("the temporary directory can be written");
    let socket = directory.path().join("redis");
    let _process = RealServer::start(&socket)?;
    let client = redis::Client::open(format!("redis+unix://{}", socket.display())).expect("the address is valid");
    let mut real = client.get_connection().expect("the server accepts connections");
    let mut simulated = Server::new(0);

    let random = &mut random(0, "conformance");
    for number in 0..COMMANDS {
        let is_full = number % 100 >= 90;
        redis::cmd("CONFIG").arg(&["SET", "maxmemory"]).arg(u8::from(is_full)).exec(&mut real).expect("it is allowed");
        simulated.set_full(is_full);

        let template = one_of(random, TEMPLATES);
        let fill = |word| match word {
            "K" => one_of(random, &["a", "b", "c", "d", "e"]).to_owned(),
            "W" => one_of(random, &["x", "y", "zz", "long"]).to_owned(),
            "N" => random.random_range(0..5).to_string(),
            "I" => random.random_range(-4..4).to_string(),
            _ => word.to_owned(),
        };
        let words: Vec<_> = template.split(' ').map(fill).collect();

        let command = redis::cmd(&words[0]).arg(&words[1..]).get_packed_command();
        let expected = reply_of(redis::ConnectionLike::req_packed_command(&mut real, &command).expect("it answers"));
        let mut reply = simulated.call(&words.iter().cloned().map(Word::from).collect::<Vec<_>>());
        if let Reply::Error(text) = &mut reply {
            text.truncate(text.find(' ').unwrap_or(text.len()));
        }
        if reply != expected {
            return Err(format!(
                "command {number}, {words:?}: Redis replies {expected:?}, and the simulation {reply:?}"
            ));
        }
    }
    Ok(())
}

/// Of an error, only the code counts.
fn reply_of(value: Value) -> Reply {
    match value {
        Value::Nil => Reply::Nil,
        Value::Okay => Reply::ok(),
        Value::Int(number) => Reply::Number(number),
        Value::BulkString(text) => Reply::Text(text),
        Value::Array(values) => Reply::List(values.into_iter().map(reply_of).collect()),
        Value::ServerError(error) => Reply::Error(error.code().into()),
        other => Reply::Status(format!("{other:?}")),
    }
}

/// Dropping it ends the process.
struct RealServer(Child);

impl RealServer {
    fn start(socket: &Path) -> Result<Self, String> {
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--save", "", "--unixsocket"]).arg(socket).stdout(Stdio::piped());
        let missing = |error| format!("cannot start redis-server ({error}): run `./test sim`, which installs it");
        let mut server = Self(command.spawn().map_err(missing)?);

        let mut log = BufReader::new(server.0.stdout.as_mut().expect("it is piped")).lines().map_while(Result::ok);
        let is_ready = log.any(|line| line.to_lowercase().contains("ready to accept connections"));
        if is_ready { Ok(server) } else { Err("redis-server has exited before it was ready".into()) }
    }
}

impl Drop for RealServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
