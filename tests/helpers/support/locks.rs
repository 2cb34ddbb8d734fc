//! Locks as Redis stores them.

use crate::Server;

/// Returns the Redis keys of a lock and its floor.
pub fn lock_keys(app: &str, name: &str) -> [String; 2] {
    let lock = format!("sf2:{app}:lock:{{{name}}}");
    [lock.clone(), lock + ":f"]
}

/// The content of a lock's key.
#[derive(Debug, PartialEq, Eq)]
pub struct StoredLock {
    pub token: String,
    pub seq: u64,
    /// True if there was neither a lock nor a floor before.
    pub made_floor: bool,
    /// The metadata of the holder.
    pub metadata: Option<String>,
    /// The tickets and tokens of the waiting callers, in order.
    pub waiters: Vec<(u64, String)>,
}

impl StoredLock {
    pub async fn read(server: &Server, name: &str) -> Option<Self> {
        let text: Option<Vec<u8>> = server.run(&["GET", name]).await;
        text.map(|text| Self::parse(&text))
    }

    pub fn parse(mut text: &[u8]) -> Self {
        let text = &mut text;
        assert_eq!(take(text, 4), b"sfl\x01");
        let (seq, _fence, made_floor, count) =
            (number(text, 8), number(text, 8), number(text, 1) == 1, number(text, 4));
        let (token, metadata) = (counted(text, 4), counted(text, 4));
        let mut waiters = Vec::new();
        while !text.is_empty() {
            let ticket = String::from_utf8(take(text, 17).to_vec()).unwrap();
            let (_inbox, _seq, _lease, _life) = (take(text, 24), number(text, 8), counted(text, 1), counted(text, 1));
            let (token, _metadata) = (counted(text, 4), counted(text, 4));
            waiters.push((u64::from_str_radix(ticket.strip_prefix(';').unwrap(), 16).unwrap(), token));
        }
        assert_eq!(waiters.len() as u64, count);
        Self { token, seq, made_floor, metadata: metadata.strip_prefix('=').map(str::to_owned), waiters }
    }

    /// Returns the tickets of the waiting callers.
    pub fn tickets(&self) -> Vec<u64> {
        self.waiters.iter().map(|(ticket, _)| *ticket).collect()
    }
}

/// Returns the number of callers that wait for a lock on a server.
pub async fn waiters(server: &Server, name: &str) -> usize {
    StoredLock::read(server, name).await.map_or(0, |laid| laid.waiters.len())
}

fn take<'a>(text: &mut &'a [u8], count: usize) -> &'a [u8] {
    text.split_off(..count).expect("the content is complete")
}

fn number(text: &mut &[u8], bytes: usize) -> u64 {
    take(text, bytes).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn counted(text: &mut &[u8], bytes: usize) -> String {
    let count = number(text, bytes);
    String::from_utf8(take(text, usize::try_from(count).unwrap()).to_vec()).unwrap()
}
