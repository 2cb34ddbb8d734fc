//! An API whose calls a test can count and hold.

use std::sync::Arc;

use axum::{Router, extract::Request, response::IntoResponse};
use http::request::Parts;
use support::PATIENCE;
use tokio::{sync::watch, time::timeout};

use super::serve;

pub(super) struct Upstream {
    pub(super) url: String,
    calls: watch::Sender<usize>,
    is_held: watch::Sender<bool>,
}

impl Upstream {
    /// `answer` receives the head of each request, and the number of the calls before it.
    pub(super) async fn start<R: IntoResponse>(answer: impl Fn(&Parts, usize) -> R + Send + Sync + 'static) -> Self {
        let calls = watch::Sender::new(0);
        let is_held = watch::Sender::new(false);
        let state = Arc::new((answer, calls.clone(), is_held.clone()));

        let handler = async move |request: Request| {
            let (answer, calls, is_held) = &*state;
            let (head, _) = request.into_parts();
            let mut earlier = 0;
            calls.send_modify(|calls| earlier = std::mem::replace(calls, *calls + 1));
            is_held.subscribe().wait_for(|is_held| !is_held).await.unwrap();
            answer(&head, earlier).into_response()
        };
        Self { url: serve(Router::new().fallback(handler)).await, calls, is_held }
    }

    pub(super) fn calls(&self) -> usize {
        *self.calls.borrow()
    }

    /// Waits until `count` calls have arrived in total.
    pub(super) async fn wait_for_calls(&self, count: usize) {
        let mut calls = self.calls.subscribe();
        timeout(PATIENCE, calls.wait_for(|calls| *calls >= count)).await.expect("a call is missing").unwrap();
    }

    /// Lets calls hang until `release`.
    pub(super) fn hold(&self) {
        self.is_held.send_replace(true);
    }

    pub(super) fn release(&self) {
        self.is_held.send_replace(false);
    }
}
