//! The number of commands that Redis has executed. It comes from `INFO`, because `MONITOR` would distort the CPU time.

/// What this crate sends in the contest. `INFO` does not tell a client's commands from those of a script, so the count is too high by
/// the one `GET` in each purge, and lacks a few rare commands. README.md compares it with `MONITOR`.
const SENT_BESIDE_SCRIPTS: [&str; 5] = ["eval", "evalsha", "mget", "get", "ping"];

#[derive(Clone, Copy)]
pub struct Commands {
    /// A script counts as one.
    pub sent: f64,
    /// Including the commands that scripts have called.
    pub executed: f64,
}

impl Commands {
    /// Returns the totals since the start of the server, or `None` if it is down.
    pub async fn total(url: &str) -> Option<Self> {
        let mut connection = redis::Client::open(url).ok()?.get_multiplexed_async_connection().await.ok()?;
        let stats: String = redis::cmd("INFO").arg("commandstats").query_async(&mut connection).await.ok()?;
        Some(Self::parse(&stats))
    }

    fn parse(stats: &str) -> Self {
        let calls = stats.lines().filter_map(|line| {
            let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            Some((name, rest.split(',').next()?.parse::<f64>().ok()?))
        });

        let has_scripts = stats.contains("cmdstat_eval");
        let sent = calls.clone().filter(|(name, _)| !has_scripts || SENT_BESIDE_SCRIPTS.contains(name));
        Self { sent: sent.map(|(_, count)| count).sum(), executed: calls.map(|(_, count)| count).sum() }
    }

    /// Returns the mean for each of the requests since an earlier total.
    pub fn per_request(self, before: Self, requests: usize) -> Self {
        let requests = requests as f64;
        Self { sent: (self.sent - before.sent) / requests, executed: (self.executed - before.executed) / requests }
    }
}
