//! Contenders of several processes on nodes with random faults. At most one contender holds the lock at a time, every
//! call ends, and no state is left.
//!
//! A seed determines the faults and the calls. Tokens, tickets and some delays are random. `LOCK_SEEDS=2000` runs more
//! seeds than the default.

use std::sync::{Arc, Mutex as Shared};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{task::JoinSet, time::timeout};

use super::*;

const PROCESSES: usize = 3;
const TASKS: usize = 2;
const ROUNDS: usize = 15;

/// By task: the end of the validity of its lock.
type Beliefs = Arc<Shared<[Option<Instant>; PROCESSES * TASKS]>>;

/// One task of one process.
struct Contender {
    number: usize,
    mutex: Mutex,
    beliefs: Beliefs,
    random: StdRng,
}

impl Contender {
    /// Returns how often it held the lock.
    async fn run(mut self) -> usize {
        let mut held = 0;
        for _ in 0..ROUNDS {
            self.pass(50).await;
            let limit = self.up_to(3_000);
            let guard = match self.random.random_range(0..4) {
                0 => self.mutex.try_lock().await.ok(),
                1 => timeout(limit, self.mutex.lock()).await.ok().and_then(Result::ok),
                _ => self.mutex.lock_timeout(limit).await.ok(),
            };
            let Some(guard) = guard else { continue };
            held += 1;
            self.believe(guard.valid_until());
            self.extend(&guard).await;
            self.beliefs.lock().unwrap()[self.number] = None;
            match self.random.random_range(0..3) {
                0 => drop(guard.unlock().await),
                1 => drop(timeout(self.up_to(20), guard.unlock()).await),
                _ => drop(guard),
            }
        }
        held
    }

    async fn extend(&mut self, guard: &MutexGuard) {
        for _ in 0..self.random.random_range(0..3) {
            self.pass(200).await;
            let ttl = self.up_to(3_000) + 10 * MS;
            // A shorter lease counts at once, less the drift. A longer one counts when it is granted.
            self.believe(guard.valid_until().min(Instant::now() + ttl - ttl / 100 - 2 * MS));
            match self.random.random_range(0..2) {
                0 => drop(guard.extend_to(ttl).await),
                _ => drop(timeout(self.up_to(20), guard.extend_to(ttl)).await),
            }
            self.believe(guard.valid_until());
        }
    }

    fn believe(&self, until: Instant) {
        let (now, mut beliefs) = (Instant::now(), self.beliefs.lock().unwrap());
        if until > now {
            let sure = |other: &usize| *other != self.number && beliefs[*other].is_some_and(|until| until > now);
            let other = (0..beliefs.len()).find(sure);
            assert_eq!(other, None, "{} holds the lock at the same time", self.number);
        }
        beliefs[self.number] = Some(until);
    }

    fn up_to(&mut self, millis: u32) -> Duration {
        MS * self.random.random_range(1..millis)
    }

    async fn pass(&mut self, millis: u32) {
        tokio::time::sleep(self.up_to(millis)).await;
    }
}

async fn disturb(nodes: Vec<Faulty>, mut random: StdRng) {
    loop {
        tokio::time::sleep(MS * random.random_range(1..400)).await;
        let late = MS * random.random_range(1..300);
        nodes[random.random_range(0..nodes.len())].set(match random.random_range(0..8) {
            0 => Mode::Failing,
            1 => Mode::Hung,
            2 => Mode::Mute,
            3 => Mode::Late(late),
            4 => Mode::AsksBack(late),
            _ => Mode::Up,
        });
    }
}

/// Returns how often the lock was held.
async fn run(seed: u64) -> usize {
    let mut random = StdRng::seed_from_u64(seed);
    let count = [1, 2, 3, 3, 5][random.random_range(0..5)];
    let nodes: Vec<_> = (0..count).map(|_| Faulty::new()).collect();
    let (ttl, same_token) = (MS * random.random_range(100..2_000), random.random_bool(0.3));
    let (beliefs, mut contenders) = (Beliefs::default(), JoinSet::new());
    for process in 0..PROCESSES {
        let own: Vec<_> = nodes.iter().map(Faulty::replica).collect();
        let mut mutex = Mutex::new(own, "job").ttl(ttl).auto_renew(random.random_bool(0.3));
        if same_token {
            mutex = mutex.token(process.to_string().parse().unwrap());
        }
        for task in 0..TASKS {
            let (mutex, beliefs) = (mutex.clone(), Arc::clone(&beliefs));
            let random = StdRng::seed_from_u64(random.random());
            contenders.spawn(Contender { number: process * TASKS + task, mutex, beliefs, random }.run());
        }
    }
    let faults = tokio::spawn(disturb(nodes.clone(), StdRng::seed_from_u64(random.random())));
    let held = timeout(Duration::from_secs(600), contenders.join_all()).await.expect("every call ends").iter().sum();
    faults.abort();
    nodes.iter().for_each(|node| node.set(Mode::Up));
    // The longest lease.
    tokio::time::sleep(Duration::from_secs(8)).await;
    let newcomer = Mutex::new(nodes.iter().map(Faulty::replica).collect::<Vec<_>>(), "job").ttl(ttl);
    assert!(!newcomer.is_locked().await.unwrap());
    newcomer.try_lock().await.unwrap().unlock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(70)).await;
    assert!(nodes.iter().all(|node| node.memory.is_empty()));
    held
}

mod long {
    use super::*;

    /// Fails if, for instance, a release is numbered when it is sent: it then releases the next lock with the same token.
    #[test]
    fn lock_is_exclusive_under_random_faults() {
        let seeds = std::env::var("LOCK_SEEDS").map_or(150, |seeds| seeds.parse().expect("LOCK_SEEDS is a number"));
        let mut held = 0;
        for seed in 0..seeds {
            println!("seed {seed}");
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
            held += runtime.block_on(run(seed));
        }
        println!("held {held} times in {seeds} runs");
        assert!(held as u64 > 20 * seeds, "the lock was held only {held} times in {seeds} runs");
    }
}
