//! The log of the application in a test.

use std::{
    io,
    sync::{Arc, LazyLock, Mutex},
};

use tracing::{Dispatch, Level, subscriber::DefaultGuard};

/// The messages of this thread from the level `INFO`, until it is dropped.
pub struct Log {
    text: Text,
    _guard: DefaultGuard,
}

#[derive(Clone, Default)]
struct Text(Arc<Mutex<Vec<u8>>>);

impl Log {
    pub fn install() -> Self {
        // With a single subscriber, `tracing` lets the thread of another test switch a message off for all threads.
        static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(tracing_subscriber::registry()));
        LazyLock::force(&SECOND);

        let text = Text::default();
        let writer = text.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).without_time().with_max_level(Level::INFO);
        Self { text, _guard: tracing::subscriber::set_default(subscriber.with_writer(move || writer.clone()).finish()) }
    }

    /// Returns the lines since the last call, and prints them.
    pub fn take(&self) -> Vec<String> {
        let text = String::from_utf8(std::mem::take(&mut *self.text.0.lock().unwrap())).unwrap();
        print!("{text}");
        text.lines().map(str::to_owned).collect()
    }

    /// Fails unless there is one new line for each of `expected`, which contains all of its parts.
    #[track_caller]
    pub fn assert(&self, expected: &[&[&str]]) {
        let lines = self.take();
        assert_eq!(lines.len(), expected.len(), "{lines:#?}");
        for parts in expected {
            assert!(lines.iter().any(|line| parts.iter().all(|part| line.contains(part))), "{parts:?} in {lines:#?}");
        }
    }
}

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
