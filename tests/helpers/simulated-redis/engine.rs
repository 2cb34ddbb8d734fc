//! A server without connections and without a clock.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard},
};

use crate::{
    Ms,
    commands::Store,
    resp::{Reply, Word},
    scripts::Scripts,
};

pub struct Engine {
    store: Arc<Mutex<Store>>,
    scripts: Scripts,
}

impl Engine {
    pub fn new() -> Self {
        let store = Arc::default();
        Self { scripts: Scripts::new(Arc::clone(&store)), store }
    }

    pub fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap()
    }

    pub fn flush_scripts(&mut self) {
        self.scripts = Scripts::new(Arc::clone(&self.store));
    }

    pub fn restart(&mut self) {
        self.store().restart();
        self.flush_scripts();
    }

    /// Executes a command of a connection that has subscribed to `channels`.
    pub fn execute(&mut self, now: Ms, channels: &mut Vec<Word>, command: &[Word]) -> Vec<Reply> {
        let subscribe = |channel: &Word| {
            channels.push(channel.clone());
            self.store().subscribe(channel);
            Reply::List(vec![Reply::text("subscribe"), Reply::Text(channel.clone()), Reply::count(channels.len())])
        };
        if command[0] == b"SUBSCRIBE" {
            return command[1..].iter().map(subscribe).collect();
        }
        if command[0] == b"PING" && !channels.is_empty() {
            return vec![Reply::List(vec![Reply::text("pong"), Reply::text("")])];
        }
        vec![self.call(now, command)]
    }

    /// Executes a command that does not depend on its connection.
    pub fn call(&mut self, now: Ms, command: &[Word]) -> Reply {
        self.store().begin_command(now);
        match &*command[0] {
            b"EVAL" => self.scripts.eval(&command[1], &command[2..]),
            b"EVALSHA" => self.scripts.eval_by_hash(&command[1], &command[2..]),
            _ => self.store().execute(command),
        }
    }

    /// Returns the messages that were published since the last call, each after its channel.
    pub fn take_messages(&self) -> Vec<(Word, Reply)> {
        let message = |(channel, payload): (Word, Word)| {
            (channel.clone(), Reply::List(vec![Reply::text("message"), Reply::Text(channel), Reply::Text(payload)]))
        };
        mem::take(&mut self.store().published).into_iter().map(message).collect()
    }
}
