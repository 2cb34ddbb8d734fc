//! Three requests with one key, on a network that loses, delays and repeats their commands, with replicas that die.

use core::time::Duration;

use bytes::Bytes;

use crate::{
    explore::{Air, Broken, Model, Trail, explore},
    protocol::{
        attempts::{Attempt, Ending, Entry, Operation, Reply},
        lease::{Inbox, Owner},
        time,
    },
};

type Instant = time::Instant<time::Store>;

const REQUESTS: usize = 3;
const LEASE: Duration = Duration::from_secs(5);
const RETENTION: Duration = Duration::from_secs(3600);

/// A defect that the search must find.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mutation {
    /// A retry takes over from a dead replica, as the follower of a flight does.
    TakesOver,
    /// The store forgets withdrawn attempts.
    ForgetsWithdrawn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Request {
    New,
    Handling,
    Ended,
}

#[derive(Clone, Hash)]
struct World {
    now: Instant,
    entry: Entry,
    requests: [Request; REQUESTS],
    /// Commands whose sender no longer waits for them.
    air: Air<Operation>,
    effects: u8,
    response: Option<Bytes>,
    /// A request has ended without telling the store.
    has_died: bool,
    leases_left: u8,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Begin(usize),
    /// The request gives up waiting for the reply to its `begin`, and withdraws it.
    TimeOut(usize),
    /// A renewal that arrives at any later time comes first, if the flag is set.
    Respond(usize, bool),
    RejectInput(usize),
    DieAfterEffect(usize),
    Deliver(usize),
    EndLease,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Replayed,
    Unknown,
    LateResponse,
}

fn attempt(request: usize) -> Attempt {
    // The last request is a retry with another multipart boundary.
    Attempt {
        owner: Owner(request as u128),
        request: [u8::from(request == REQUESTS - 1); 32],
        multipart: Some([0; 32]),
    }
}

fn begin(request: usize, reruns: bool) -> Operation {
    Operation::Begin { attempt: attempt(request), lease: LEASE, reruns }
}

impl World {
    fn new() -> Self {
        Self {
            now: Instant::from_micros(1),
            entry: Entry::default(),
            requests: [Request::New; REQUESTS],
            air: Air(Vec::new()),
            effects: 0,
            response: None,
            has_died: false,
            leases_left: 2,
        }
    }

    fn apply(&mut self, operation: &Operation) -> Reply {
        self.entry.apply(self.now, Inbox([0; 12]), operation, RETENTION).0
    }

    fn state(&self) -> Reply {
        self.entry.state(self.now, None)
    }
}

impl Model for World {
    type Setup = Option<Mutation>;
    type Action = Action;
    type Event = Event;
    const END: &'static str = "every request ends";

    fn actions(&self, _: &Self::Setup) -> Vec<Action> {
        let mut actions: Vec<_> = (0..self.air.0.len()).map(Action::Deliver).collect();
        for (index, request) in self.requests.iter().enumerate() {
            match request {
                Request::New => actions.extend([Action::Begin(index), Action::TimeOut(index)]),
                Request::Handling => actions.extend([
                    Action::Respond(index, false),
                    Action::Respond(index, true),
                    Action::RejectInput(index),
                    Action::DieAfterEffect(index),
                ]),
                Request::Ended => {}
            }
        }
        actions.extend((self.leases_left > 0).then_some(Action::EndLease));
        actions
    }

    fn step(&mut self, mutation: &Self::Setup, trail: &mut Trail<Event>, action: Action) -> Result<(), Broken> {
        match action {
            Action::Begin(index) => {
                let reply = self.apply(&begin(index, *mutation == Some(Mutation::TakesOver)));
                self.requests[index] = Request::Ended;
                match reply {
                    Reply::Owned { .. } => self.requests[index] = Request::Handling,
                    Reply::Completed(_) => trail.saw(Event::Replayed),
                    Reply::Unknown(_) => trail.saw(Event::Unknown),
                    _ => {}
                }
            }
            Action::TimeOut(index) | Action::RejectInput(index) => {
                self.requests[index] = Request::Ended;
                self.air.push(begin(index, false));
                self.air.push(Operation::End(attempt(index), Ending::Withdrawn));
            }
            Action::Respond(index, renews) => {
                self.requests[index] = Request::Ended;
                self.effects += 1;
                if renews {
                    self.air.push(begin(index, false));
                }
                self.air.push(Operation::End(attempt(index), Ending::Response(vec![index as u8].into())));
            }
            Action::DieAfterEffect(index) => {
                self.requests[index] = Request::Ended;
                self.effects += 1;
                self.has_died = true;
            }
            Action::Deliver(place) => {
                let was_unknown = matches!(self.state(), Reply::Unknown(_));
                let operation = self.air.0.remove(place);
                self.apply(&operation);
                if was_unknown && matches!(self.state(), Reply::Completed(_)) {
                    trail.saw(Event::LateResponse);
                }
            }
            Action::EndLease => {
                self.now = self.now.after(LEASE);
                self.leases_left -= 1;
            }
        }
        if *mutation == Some(Mutation::ForgetsWithdrawn) {
            self.entry.withdrawn.clear();
        }

        Broken::unless(self.effects <= 1, "K1", "two handlers had an effect")?;
        let stored = if let Reply::Completed(response) = self.state() { Some(response) } else { None };
        Broken::unless(self.response.is_none() || self.response == stored, "K2", "the stored response has changed")?;
        self.response = stored;
        Ok(())
    }

    fn rests(&self, _: &Self::Setup, next: &[Action]) -> Result<(), Broken> {
        let is_settled = match self.state() {
            Reply::Unused => self.effects == 0,
            Reply::Completed(_) => self.effects == 1,
            _ => self.has_died,
        };
        Broken::unless(!next.is_empty() || is_settled, "K3", "the outcome stays unknown, although no replica has died")
    }
}

#[test]
fn handler_has_one_effect_whatever_the_network_does() {
    explore(World::new(), &None).keeps_all("attempts", &[Event::Replayed, Event::Unknown, Event::LateResponse]);
}

#[test]
fn takeover_causes_a_second_effect() {
    explore(World::new(), &Some(Mutation::TakesOver)).breaks("K1");
}

#[test]
fn late_begin_blocks_the_key_if_withdrawals_are_forgotten() {
    explore(World::new(), &Some(Mutation::ForgetsWithdrawn)).breaks("K3");
}
