//! The state that the clients, the handlers and the database share during one run.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use crate::{
    clock::{self, Ms},
    database::Database,
    history::{End, History},
    scenario::Scenario,
    traffic::Visit,
};

pub struct World {
    pub scenario: Arc<Scenario>,
    pub visits: Arc<[Visit]>,
    state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    pub database: Database,
    pub history: History,
    /// The requests that have not ended, with the time since which their client waits. It is `None` while the client itself is busy.
    pub open: BTreeMap<usize, Option<Ms>>,
    /// The requests that have ended during this step.
    pub ended: Vec<usize>,
}

impl World {
    pub fn new(scenario: &Arc<Scenario>, visits: &Arc<[Visit]>) -> Arc<Self> {
        Arc::new(Self { scenario: Arc::clone(scenario), visits: Arc::clone(visits), state: Mutex::default() })
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    /// Ends a request for its client, unless it has ended.
    pub fn end(&mut self, request: usize, end: End) {
        if self.open.remove(&request).is_some() {
            self.history.requests[request].end = Some((clock::now(), end));
            self.ended.push(request);
        }
    }
}
