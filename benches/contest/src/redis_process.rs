//! Finds the process of a Redis server, whose CPU time is then read from the outside.

pub async fn id(redis: &support::Server) -> u32 {
    let info: String = redis.run(&["INFO", "server"]).await;
    info.lines().find_map(|line| line.strip_prefix("process_id:")?.parse().ok()).expect("`INFO` names the process")
}
