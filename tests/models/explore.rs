//! An exhaustive search: visits every reachable state of a model once.

use core::{fmt::Debug, hash::Hash, iter, ops::Range};
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
};

use xxhash_rust::xxh3::xxh3_64;

/// More states than any configuration has. A search that reaches this number does not end.
const ENOUGH: usize = 5_000_000;

/// A model: a state of the world and the actions that change it.
pub trait Model: Clone + Hash {
    /// A configuration.
    type Setup;
    /// One step.
    type Action: Copy + Debug;
    /// A situation that an exploration must reach.
    type Event: Copy + Ord + Debug;
    /// The name of the promise that every run ends.
    const END: &'static str;

    /// Returns all actions that are possible in this state.
    fn actions(&self, setup: &Self::Setup) -> Vec<Self::Action>;

    /// Executes an action, and checks the promises.
    fn step(&mut self, setup: &Self::Setup, trail: &mut Trail<Self::Event>, action: Self::Action)
    -> Result<(), Broken>;

    /// Checks the promises of a state in which only the actions in `next` are possible.
    fn rests(&self, setup: &Self::Setup, next: &[Self::Action]) -> Result<(), Broken>;
}

/// A promise that the model has broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Broken {
    pub promise: &'static str,
    pub how: &'static str,
}

impl Broken {
    pub fn new(promise: &'static str, how: &'static str) -> Self {
        Self { promise, how }
    }

    pub fn unless(kept: bool, promise: &'static str, how: &'static str) -> Result<(), Self> {
        if kept { Ok(()) } else { Err(Self::new(promise, how)) }
    }
}

/// The events that an exploration has reached.
#[derive(Clone, Debug)]
pub struct Trail<E>(BTreeSet<E>);

impl<E: Ord> Trail<E> {
    pub fn saw(&mut self, event: E) {
        self.0.insert(event);
    }
}

/// Items in flight, in an order that does not depend on the order in which they were sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Air<T>(pub Vec<T>);

impl<T: Hash> Air<T> {
    pub fn push(&mut self, item: T) {
        let order = fingerprint(&item);
        let at = self.0.partition_point(|other| fingerprint(other) < order);
        self.0.insert(at, item);
    }
}

pub fn fingerprint(item: &impl Hash) -> u64 {
    let mut hasher = Buffered(Vec::with_capacity(1000));
    item.hash(&mut hasher);
    hasher.finish()
}

/// Hashes all bytes at the end. A state has hundreds of small fields, and hashing them one by one takes most of a search.
struct Buffered(Vec<u8>);

impl Hasher for Buffered {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        xxh3_64(&self.0)
    }
}

/// Passes a fingerprint to a hash table, which need not hash it again.
#[derive(Default)]
struct Unhashed(u64);

impl Hasher for Unhashed {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = u64::from_ne_bytes(bytes.try_into().expect("a fingerprint has 8 bytes"));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The result of an exploration.
pub struct Report<M: Model> {
    worlds: usize,
    steps: usize,
    trail: Trail<M::Event>,
    /// The first broken promise, and the shortest path to it.
    broken: Option<(Broken, Vec<M::Action>)>,
}

impl<M: Model> Report<M> {
    /// Fails if a promise was broken, or one of `events` was not reached. An exploration without these events proves
    /// nothing.
    pub fn keeps_all(&self, name: &str, events: &[M::Event]) {
        println!("{name}: {} worlds, {} steps, {:?}", self.worlds, self.steps, self.trail.0);
        if let Some((broken, way)) = &self.broken {
            let way: String = way.iter().map(|step| format!("  {step:?}\n")).collect();
            panic!("{name}: {broken:?} after\n{way}");
        }
        assert!(self.worlds > 10_000, "{name} has too few states");
        for event in events {
            assert!(self.trail.0.contains(event), "{event:?} was never reached");
        }
    }

    /// Fails unless this promise was broken.
    pub fn breaks(&self, promise: &str) {
        let (broken, way) = self.broken.as_ref().expect("the mutation breaks a promise");
        println!("{broken:?} after {} of {} worlds: {way:?}", way.len(), self.worlds);
        assert_eq!(broken.promise, promise, "{broken:?} after {way:?}");
    }
}

/// The order in which a search visits states. Both orders reach the same states by the same steps.
#[derive(Clone, Copy)]
enum Order {
    BreadthFirst,
    DepthFirst,
}

/// Searches breadth first, so that the path to a broken promise is the shortest one.
pub fn explore<M: Model>(first: M, setup: &M::Setup) -> Report<M> {
    search(first, setup, Order::BreadthFirst)
}

/// Like [`explore`], but faster if no promise is broken: depth first, the few states that wait stay in the CPU cache.
pub fn verify<M: Model>(first: M, setup: &M::Setup) -> Report<M> {
    let report = search(first.clone(), setup, Order::DepthFirst);
    if report.broken.is_none() {
        return report;
    }

    let shortest = explore(first, setup);
    assert!(shortest.broken.is_some(), "the result depends on the order, so the hash misses a part of the state");
    shortest
}

fn search<M: Model>(first: M, setup: &M::Setup, order: Order) -> Report<M> {
    let mut numbers = HashMap::<u64, u32, BuildHasherDefault<Unhashed>>::from_iter([(fingerprint(&first), 0)]);
    // By state: the state and the action that led to it first. The initial state has none.
    let mut ways: Vec<Option<(u32, M::Action)>> = vec![None];
    let mut graph = Graph::default();
    let mut trail = Trail(BTreeSet::new());
    let mut queue = VecDeque::from([(0_u32, first)]);
    let mut broken = None;
    let take = match order {
        Order::BreadthFirst => VecDeque::pop_front,
        Order::DepthFirst => VecDeque::pop_back,
    };

    'worlds: while let Some((number, world)) = take(&mut queue) {
        let next = world.actions(setup);
        if let Err(found) = world.rests(setup, &next) {
            broken = Some((found, way(&ways, number)));
            break;
        }
        // The last action takes the state itself, which saves a copy.
        for (mut world, action) in iter::repeat_n(world, next.len()).zip(next) {
            if let Err(found) = world.step(setup, &mut trail, action) {
                let mut steps = way(&ways, number);
                steps.push(action);
                broken = Some((found, steps));
                break 'worlds;
            }
            let new = ways.len() as u32;
            let child = *numbers.entry(fingerprint(&world)).or_insert(new);
            graph.add(number, child);
            if child == new {
                ways.push(Some((number, action)));
                queue.push_back((child, world));
            }
        }
        assert!(ways.len() < ENOUGH, "the search does not end: {} of {} states are left", queue.len(), ways.len());
    }

    if broken.is_none() && graph.goes_round() {
        broken = Some((Broken::new(M::END, "a state can be reached from itself"), Vec::new()));
    }
    Report { worlds: ways.len(), steps: graph.targets.len(), trail, broken }
}

fn way<A: Copy>(ways: &[Option<(u32, A)>], mut number: u32) -> Vec<A> {
    let mut steps = Vec::new();
    while let Some((before, action)) = ways[number as usize] {
        steps.push(action);
        number = before;
    }
    steps.reverse();
    steps
}

/// The steps between states.
#[derive(Default)]
struct Graph {
    /// By state: the part of `targets` that its steps lead to.
    steps: Vec<Range<usize>>,
    targets: Vec<u32>,
}

impl Graph {
    /// Adds a step. All steps from one state must be added in a row.
    fn add(&mut self, from: u32, to: u32) {
        self.steps.resize(self.steps.len().max(from.max(to) as usize + 1), 0..0);
        self.targets.push(to);

        let steps = &mut self.steps[from as usize];
        *steps = self.targets.len() - steps.len() - 1..self.targets.len();
    }

    /// Returns whether a state can be reached from itself: removes states without incoming steps until none is left.
    fn goes_round(&self) -> bool {
        let mut entries = vec![0_u32; self.steps.len()];
        self.targets.iter().for_each(|to| entries[*to as usize] += 1);
        let mut free: Vec<usize> = (0..entries.len()).filter(|world| entries[*world] == 0).collect();

        let mut gone = 0;
        while let Some(world) = free.pop() {
            gone += 1;
            for to in self.targets[self.steps[world].clone()].iter().map(|to| *to as usize) {
                entries[to] -= 1;
                if entries[to] == 0 {
                    free.push(to);
                }
            }
        }
        gone < entries.len()
    }
}

/// Defines a test for each configuration, with the events that it must reach.
macro_rules! configurations {
    ($($name:ident: $setup:expr => [$($event:ident)*];)*) => {
        $(
            #[test]
            fn $name() {
                let setup = $setup;
                verify(World::new(&setup), &setup).keeps_all(stringify!($name), &[$(Event::$event),*]);
            }
        )*
    };
}

/// Defines a test for each mutation, with the configuration that finds it and the promise that it breaks.
macro_rules! mutants {
    ($($name:ident: $mutation:ident in $setup:expr => $promise:literal;)*) => {
        $(
            #[test]
            fn $name() {
                let setup = Setup { mutation: Some(Mutation::$mutation), ..$setup };
                explore(World::new(&setup), &setup).breaks($promise);
            }
        )*
    };
}

pub(super) use {configurations, mutants};

/// Fails if a cycle is not found, whatever its length, or if two paths to one state count as a cycle.
#[test]
fn goes_round_finds_every_cycle() {
    for (edges, round) in [
        (&[(0, 1), (0, 2), (1, 3), (2, 3)][..], false),
        (&[(0, 1), (0, 2), (2, 3), (1, 3)], false),
        (&[(0, 1), (0, 2), (2, 3), (3, 1), (1, 2)], true),
        (&[(0, 1), (1, 2), (2, 3)], false),
        (&[(0, 1), (1, 2), (2, 3), (3, 3)], true),
        (&[(0, 1), (1, 2), (2, 1), (2, 3)], true),
        (&[(0, 1), (1, 2), (2, 3), (3, 0)], true),
    ] {
        let mut graph = Graph::default();
        edges.iter().for_each(|(from, to)| graph.add(*from, *to));
        assert_eq!(graph.goes_round(), round, "{edges:?}");
    }
}
