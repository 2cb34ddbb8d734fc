//! Tells a task whether the server has taken a body, which it does only after all middleware has returned the response.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::{sync::SetOnce, task::JoinHandle};

/// Marks a response whose body has a gate, so that outer layers of this crate do not read it ahead.
#[derive(Clone, Copy)]
pub(crate) struct Gated;

/// Holds back the frames of a body until a task has ended. A server does not wait for an empty body, so the head may come first.
pub(crate) struct Gate {
    is_taken: Arc<SetOnce<bool>>,
    task: Option<JoinHandle<()>>,
}

impl Gate {
    /// `spawn` starts the task, which learns whether the body was taken or dropped.
    pub(crate) fn new(spawn: impl FnOnce(Arc<SetOnce<bool>>) -> JoinHandle<()>) -> Self {
        let is_taken = Arc::default();
        Self { task: Some(spawn(Arc::clone(&is_taken))), is_taken }
    }

    /// Call this when the body is asked for its end.
    pub(super) fn take(&self) {
        let _ = self.is_taken.set(true);
    }

    pub(super) fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.take();
        if let Some(task) = &mut self.task {
            let _ = ready!(Pin::new(task).poll(cx));
            self.task = None;
        }
        Poll::Ready(())
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        let _ = self.is_taken.set(false);
    }
}
