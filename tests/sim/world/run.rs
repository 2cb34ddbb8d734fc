//! Runs a scenario, millisecond by millisecond: its faults, its arrivals, the database, Redis, and each replica.

use std::{collections::VecDeque, mem, sync::Arc};

use tokio::task::{AbortHandle, JoinHandle};

use crate::{
    client::Client,
    clock::{self, Ms},
    feature::Feature::*,
    history::{End, Fault, History, Request},
    log,
    redis::Redis,
    replica::Replica,
    scenario::{Episode, Scenario, TRAFFIC},
    traffic::Visit,
    world::{State, World},
};

/// The pause of a client before it retries.
const BACKOFF: Ms = 100;

/// The time between two looks for clients who give up.
const LOOK: Ms = 10;

/// The time for which a run continues after its last query.
const AFTERMATH: Ms = 500;

#[derive(Clone, Copy, PartialEq)]
pub enum Stack {
    WithLayer,
    WithoutLayer,
}

pub fn run(scenario: &Arc<Scenario>, visits: &Arc<[Visit]>, stack: Stack) -> History {
    clock::set(0);
    let mut run = Run {
        world: World::new(scenario, visits),
        redis: (stack == Stack::WithLayer).then(|| Redis::new(scenario)),
        processes: Vec::new(),
        connections: Vec::new(),
        arrived: 0,
        attempts: vec![0; visits.len()],
        retries: VecDeque::new(),
    };
    (0..scenario.replicas).for_each(|slot| run.start_process(slot));

    while clock::now() < TRAFFIC.end || !run.retries.is_empty() || !run.world.state().open.is_empty() {
        run.step(clock::now());
        clock::set(clock::now() + 1);
    }
    run.finish()
}

struct Run {
    world: Arc<World>,
    redis: Option<Redis>,
    processes: Vec<Process>,
    /// The task of each request.
    connections: Vec<AbortHandle>,
    /// The number of visits that have arrived.
    arrived: usize,
    /// The requests of each visit so far.
    attempts: Vec<u32>,
    /// The visits that will send another request, in the order of time.
    retries: VecDeque<(Ms, usize)>,
}

struct Process {
    /// Its place in the fleet, which its successor takes.
    slot: usize,
    /// `None` once it has exited.
    replica: Option<Replica>,
    phase: Phase,
    frozen_until: Ms,
}

enum Phase {
    Serving,
    /// It has received `SIGTERM` and finishes its requests. It is killed at this time.
    Stopping(Ms),
    Draining(Ms, JoinHandle<()>),
    Exited,
}

impl Run {
    fn step(&mut self, now: Ms) {
        let world = Arc::clone(&self.world);
        for episode in &world.scenario.episodes {
            if episode.span.start == now {
                self.begin(episode);
            } else if episode.span.end == now && episode.feature == Kill && self.serving(episode.slot).is_none() {
                self.start_process(episode.slot);
            }
        }
        (0..self.processes.len()).for_each(|process| self.shut_down(process, now));

        if now.is_multiple_of(LOOK) {
            self.give_up(now);
        }
        self.close_connections(now);
        self.send_requests(now);

        let mut state = world.state();
        let State { database, history, .. } = &mut *state;
        database.step(now, &world.scenario, history);
        drop(state);

        if let Some(redis) = &mut self.redis {
            redis.step(now);
        }
        for (id, process) in self.processes.iter_mut().enumerate().filter(|(_, process)| process.frozen_until <= now) {
            log::set_process(id);
            process.replica.iter_mut().for_each(Replica::step);
        }
    }

    fn begin(&mut self, episode: &Episode) {
        let Episode { feature, span, slot, .. } = episode.clone();
        let hits_one = feature.stops_a_replica() || feature == Partition;
        let process = self.serving(slot).filter(|_| hits_one);
        match (feature, process) {
            // The handler notes these when they happen.
            (HungExecution | StalledBody | BrokenBody, _) => return,
            (_, None) if hits_one => return,
            (Freeze, Some(process)) => self.processes[process].frozen_until = span.end,
            (Kill, Some(process)) => self.exit(process),
            (Deploy, Some(process)) => {
                self.processes[process].phase = Phase::Stopping(span.end);
                self.processes[process].replica.iter().for_each(Replica::begin_shutdown);
                self.start_process(slot);
            }
            _ => {}
        }

        let fault = Fault { feature, span, process };
        if let Some(redis) = &mut self.redis {
            redis.suffer(&fault);
        }
        self.world.state().history.faults.push(fault);
    }

    fn serving(&self, slot: usize) -> Option<usize> {
        self.processes.iter().position(|process| process.slot == slot && matches!(process.phase, Phase::Serving))
    }

    fn start_process(&mut self, slot: usize) {
        log::set_process(self.processes.len());
        let replica = Replica::start(&self.world, self.processes.len(), self.redis.as_ref().map(Redis::network));
        self.processes.push(Process { slot, replica: Some(replica), phase: Phase::Serving, frozen_until: 0 });
    }

    /// Advances a graceful shutdown: the process finishes its requests, drains the backend, and exits.
    fn shut_down(&mut self, id: usize, now: Ms) {
        let process = &self.processes[id];
        match (&process.phase, &process.replica) {
            (Phase::Stopping(kill) | Phase::Draining(kill, _), _) if *kill <= now => self.exit(id),
            (Phase::Draining(_, drain), _) if drain.is_finished() => self.exit(id),
            (Phase::Stopping(kill), Some(replica)) if self.requests_on(id).is_empty() => {
                self.processes[id].phase = Phase::Draining(*kill, replica.drain(kill - now));
                self.world.state().history.drains.push((id, now));
            }
            _ => {}
        }
    }

    fn exit(&mut self, process: usize) {
        for request in self.requests_on(process) {
            self.world.state().end(request, End::ReplicaGone);
        }
        self.processes[process].phase = Phase::Exited;
        self.world.state().history.exits.push((process, clock::now()));
        log::muted(|| self.processes[process].replica = None);
    }

    fn requests_on(&self, process: usize) -> Vec<usize> {
        let State { open, history, .. } = &*self.world.state();
        open.keys().copied().filter(|request| history.requests[*request].process == process).collect()
    }

    fn give_up(&mut self, now: Ms) {
        let mut state = self.world.state();
        let is_late = |since: Ms| now - since >= self.world.scenario.patience;
        let late = state.open.iter().filter(|(_, since)| since.is_some_and(is_late));
        for request in late.map(|(request, _)| *request).collect::<Vec<_>>() {
            state.end(request, End::GaveUp);
        }
    }

    /// Disconnects the clients whose requests have ended, and lets those retry that were not served.
    fn close_connections(&mut self, now: Ms) {
        let ended = mem::take(&mut self.world.state().ended);
        for id in ended {
            self.connections[id].abort();
            let request = &self.world.state().history.requests[id];
            if !request.is_served() && !request.is_write && self.attempts[request.visit] <= self.world.scenario.retries
            {
                self.retries.push_back((now + BACKOFF, request.visit));
            }
        }
    }

    fn send_requests(&mut self, now: Ms) {
        while self.world.visits.get(self.arrived).is_some_and(|visit| visit.at <= now) {
            self.send(self.arrived, now);
            self.arrived += 1;
        }
        while let Some(&(at, visit)) = self.retries.front()
            && at <= now
        {
            self.retries.pop_front();
            self.send(visit, now);
        }
    }

    fn send(&mut self, number: usize, now: Ms) {
        let visit = self.world.visits[number];
        let process = self.balance(visit.is_write(), (visit.route + 0.37 * f64::from(self.attempts[number])).fract());
        self.attempts[number] += 1;

        let id = self.connections.len();
        let Visit { page, .. } = visit;
        let request =
            Request { visit: number, page, is_write: visit.is_write(), process, start: now, head: None, end: None };
        self.world.state().history.requests.push(request);
        self.world.state().open.insert(id, Some(now));

        let replica = self.processes[process].replica.as_ref().expect("a process that serves exists");
        self.connections.push(replica.accept(Client { world: Arc::clone(&self.world), id, visit }));
    }

    /// Returns the process that the load balancer chooses. It notices a dead one immediately, and a frozen one never.
    fn balance(&self, is_write: bool, route: f64) -> usize {
        let Scenario { replicas, .. } = *self.world.scenario;
        let readers = replicas - usize::from(self.world.scenario.has(AdminReplica));
        let slot = match self.world.scenario.has(UnevenTraffic) {
            _ if is_write && readers < replicas => readers,
            true if route < 0.9 => 0,
            true => (route * 1000.0) as usize % readers,
            false => (route * readers as f64) as usize,
        };
        (slot..slot + replicas).find_map(|slot| self.serving(slot % replicas)).expect("only one replica is killed")
    }

    fn finish(mut self) -> History {
        // The database and Redis keep running, so that the last work and its invalidations can end.
        let mut end = clock::now() + AFTERMATH;
        while clock::now() < end {
            self.step(clock::now());
            clock::set(clock::now() + 1);
            if self.world.state().database.is_busy() {
                end = clock::now() + AFTERMATH;
            }
        }

        let mut leftovers = self.redis.as_ref().map(Redis::leftovers).unwrap_or_default();
        let replicas = self.processes.drain(..).filter_map(|process| process.replica);
        let tasks: usize = log::muted(|| replicas.map(Replica::leftover_tasks).sum());
        leftovers.extend((tasks > 0).then(|| format!("{tasks} tasks")));

        History { panics: log::take_panics(), leftovers, ..mem::take(&mut self.world.state().history) }
    }
}
