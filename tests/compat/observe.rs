//! Waits for events, looks into Redis, and listens to the messages between replicas.

use std::{
    fmt::Debug,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use support::{Server, wait::Polling};
use tokio::sync::oneshot;

/// The time after which a test that still waits counts as hung. No passing test comes near it, however busy the machine is.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Repeats `look` until it returns `expected`.
pub async fn until<T: PartialEq + Debug>(expected: T, look: impl AsyncFnMut() -> T) {
    // Many events take a timer of the crate, and frequent looks would only use the processor meanwhile.
    Polling { timeout: PATIENCE, max_interval: Duration::from_millis(50) }.until(expected, look).await;
}

/// Returns the numbers of 8 bytes that a script has packed.
pub fn numbers(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect()
}

/// Returns the time for which each record on a server is fresh after it was stored.
pub async fn fresh_times(server: &Server) -> Vec<Duration> {
    const READ: &str = "local times = {}
    for _, name in ipairs(redis.call('KEYS', 'sf2:shop:*:r')) do
        times[#times + 1] = redis.call('GETRANGE', name, 20, 27)
    end
    return table.concat(times)";
    numbers(&server.run::<Vec<u8>>(&["EVAL", READ, "0"]).await).into_iter().map(Duration::from_millis).collect()
}

/// Returns the name of a record that contains `text`.
pub async fn record_with(server: &Server, text: &str) -> Option<String> {
    const FIND: &str = "for _, name in ipairs(redis.call('KEYS', 'sf2:shop:*:r')) do
        if string.find(redis.call('GET', name), ARGV[1], 1, true) then return name end
    end";
    server.run(&["EVAL", FIND, "0", text]).await
}

/// The messages that replicas have published. Replicas recover from a message that they cannot read as from a lost one, only later. So
/// a test that must not measure time looks at the message itself.
pub struct Messages(Arc<Mutex<Vec<Message>>>);

/// A channel without the common prefix, and the bytes of a message.
type Message = (String, Vec<u8>);

impl Messages {
    /// Records all messages from now on. Any node of a cluster receives them.
    pub async fn record(server: &Server) -> Self {
        let messages = Arc::<Mutex<Vec<_>>>::default();
        let recorded = Arc::downgrade(&messages);
        let client = redis::Client::open(("127.0.0.1", server.port())).unwrap();
        let (subscribed, is_subscribed) = oneshot::channel();
        thread::spawn(move || {
            let mut connection = client.get_connection().unwrap();
            let mut subscription = connection.as_pubsub();
            subscription.psubscribe("sf2:shop:inbox:*").unwrap();
            subscribed.send(()).unwrap();
            while let (Ok(message), Some(recorded)) = (subscription.get_message(), recorded.upgrade()) {
                let channel = message.get_channel_name()["sf2:shop:inbox:".len()..].to_owned();
                recorded.lock().unwrap().push((channel, message.get_payload_bytes().to_vec()));
            }
        });

        is_subscribed.await.unwrap();
        Self(messages)
    }

    /// Waits for a message that matches. `matches` receives both parts of a [`Message`].
    pub async fn until(&self, description: &str, matches: impl Fn(&str, &[u8]) -> bool) {
        let has_arrived = || self.0.lock().unwrap().iter().any(|(channel, message)| matches(channel, message));
        until(Some(description), async || has_arrived().then_some(description)).await;
    }
}
