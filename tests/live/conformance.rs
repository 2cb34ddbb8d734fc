//! Sends the same random commands to the simulated server and to a real one, and compares the replies.
//!
//! Repeated on: versions.

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use redis::{ConnectionLike, Value};

use crate::support::Server;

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
    "SET K W KEEPTTL",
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
    "ZRANGEBYSCORE K 0 N LIMIT 0 N",
    "ZRANGEBYSCORE K (2 +inf WITHSCORES LIMIT 0 N",
    "ZREMRANGEBYSCORE K -inf N",
    "ZREMRANGEBYSCORE K -inf (1",
    "WAIT 0 1",
    "AUTH default W",
    "PUBLISH W W",
    "PUBSUB NUMSUB W W",
    "EVAL return(math.min(redis.call('PTTL',KEYS[1]),0)) 1 K",
    "EVAL return{redis.call('GET',KEYS[1]),1.9,true,'a',{-2.5},nil,3} 1 K",
    "EVAL return(redis.pcall('HSET',KEYS[1],ARGV[1],2^40)) 1 K W",
    "EVAL return(redis.call('SET',KEYS[1],string.format('%d',2^52))) 1 K",
    "EVAL return{struct.unpack('>I8I8','x'..struct.pack('>I8I8',ARGV[1],2^52),2)} 0 N",
    "EVAL redis.call('SET',KEYS[1],'a','KEEPTTL')return(math.min(redis.call('PTTL',KEYS[1]),0)) 1 K",
    "EVAL return(struct.pack('>c1BI4Bc0I4c0',ARGV[1],ARGV[2],2^31,#ARGV[1],ARGV[1],2,17)) 0 W N",
    "EVAL return{struct.unpack('>c2I4c0B','ab'..struct.pack('>I4',ARGV[1])..'cdefg')} 0 N",
    "EVAL return{(pcall(struct.unpack,'>Bc0',string.char(ARGV[1])..ARGV[2]))} 0 N W",
    "EVAL return{(pcall(struct.pack,'>c2',ARGV[1]))} 0 W",
    // A full server lets a script finish once it has written.
    "EVAL redis.call('HDEL','none','')return(redis.call('SET',KEYS[1],'a')) 1 K",
    "EVALSHA 0000000000000000000000000000000000000000 0",
];

#[test]
fn simulated_server_replies_like_a_real_one() {
    let server = Server::start_with(&[]);
    let mut real = redis::Client::open(server.url()).unwrap().get_connection().unwrap();
    let simulated = simulated_redis::Server::start();
    // The scripts of Redis 6 ignore `min-replicas-to-write`.
    let counts_replicas = !server.ask::<String>(&["INFO", "server"]).contains("redis_version:6.");

    let random = &mut StdRng::seed_from_u64(0);
    for number in 0..COMMANDS {
        let is_full = number % 100 >= 90;
        let lacks_replicas = counts_replicas && (40..50).contains(&(number % 100));
        for (setting, is_set) in [("maxmemory", is_full), ("min-replicas-to-write", lacks_replicas)] {
            redis::cmd("CONFIG").arg(&["SET", setting]).arg(u8::from(is_set)).exec(&mut real).unwrap();
        }
        simulated.set_full(is_full);
        simulated.refuse_writes(lacks_replicas);

        let words: Vec<_> = TEMPLATES.choose(random).unwrap().split(' ').map(|word| fill(word, random)).collect();
        let expected = real.req_command(redis::cmd(&words[0]).arg(&words[1..])).unwrap();
        assert_eq!(comparable(simulated.call(&words)), comparable(expected), "command {number}: {words:?}");
    }
}

fn fill(word: &str, random: &mut StdRng) -> String {
    match word {
        "K" => ["a", "b", "c", "d", "e"][random.random_range(0..5)].to_owned(),
        "W" => ["x", "y", "zz", "long"][random.random_range(0..4)].to_owned(),
        "N" => random.random_range(0..5).to_string(),
        "I" => random.random_range(-4..4).to_string(),
        _ => word.to_owned(),
    }
}

/// Of an error, only the code counts. Before version 7, Redis wraps the error of a command in that of its script.
fn comparable(reply: Value) -> Result<Value, String> {
    let Value::ServerError(error) = reply else { return Ok(reply) };
    let wrapped = ["WRONGTYPE", "OOM", "NOREPLICAS"]
        .into_iter()
        .find(|code| error.details().is_some_and(|text| text.contains(code)));
    Err(wrapped.unwrap_or(error.code()).to_owned())
}
