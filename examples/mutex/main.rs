//! Work that only one process may do at a time, with a `Mutex`, and a job that runs once a night, with a `Group`.
//!
//! Run it with `cargo run --example mutex`. It needs no Redis. See README.md in this directory.

mod ledger;
mod nightly;

use std::{error::Error, fmt, process, sync::Arc, time::Duration};

use clap::Parser;
use tokio::time::{Instant, sleep};
use tower_singleflight::{
    Group, LockError, Mutex, MutexGuard,
    backend::{Memory, Redis},
    mutex::Nodes,
};

use self::ledger::Ledger;

/// The time for which a worker that dies blocks the others. Redis has a tenth of it for each answer, so a much shorter one fails on a
/// busy machine.
const TTL: Duration = Duration::from_secs(3);

/// The time that one entry of the ledger takes.
const ENTRY: Duration = Duration::from_millis(1600);

/// A worker, which would be a separate process in production.
struct Worker {
    name: &'static str,
    mutex: Mutex,
    ledger: Arc<Ledger>,
    start: Instant,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let flags = Flags::parse();
    let (memory, ledger, start) = (Memory::new(), Arc::default(), Instant::now());

    let groups = [group(&flags, &memory).await?, group(&flags, &memory).await?, group(&flags, &memory).await?];
    let runs = nightly::run(groups).await?;
    println!("{:>5} ms  all  started the nightly job; it ran {runs} time", start.elapsed().as_millis());
    if runs != 1 {
        return Err("the nightly job should have run once".into());
    }

    let mut workers = Vec::new();
    for name in ["ada", "bob", "cleo"] {
        let mutex = Mutex::new(nodes(&flags, &memory).await?, "ledger").ttl(TTL).metadata(name);
        workers.push(Worker { name, mutex, ledger: Arc::clone(&ledger), start });
    }
    let operator = Mutex::new(nodes(&flags, &memory).await?, "ledger");
    let [ada, bob, cleo] = &workers[..] else { unreachable!("there are three workers") };

    let first = ada.mutex.lock().await?;
    let old_fence = first.fence().await?;
    ada.say(format_args!("holds the lock, fence {}", old_fence.0));
    match bob.mutex.try_lock().await {
        Err(LockError::Taken(taken)) => bob.say(format_args!("cannot begin: the lock is {taken}")),
        other => return Err(format!("the lock should be taken: {other:?}").into()),
    }

    // An operator with the token can release the lock.
    let token = first.token().clone();
    let release = async {
        ledger.written(2).await;
        let guard = operator.from_token(token).await?;
        ada.say(format_args!("loses the lock without notice: an operator releases it"));
        Ok(guard.unlock().await?)
    };
    let take_over = async {
        let second = bob.mutex.lock().await?;
        bob.say(format_args!("receives the lock, fence {}", second.fence().await?.0));
        bob.work(&second, 3).await?;
        Ok::<_, Box<dyn Error>>(second)
    };
    let lose = async {
        match ada.work(&first, 4).await {
            Ok(()) => Err("ada should have lost the lock".into()),
            Err(_) => Ok(()),
        }
    };
    let ((), (), second) = tokio::try_join!(lose, release, take_over)?;

    // A process that was paused, or a slow request, can still write.
    match ada.ledger.write(old_fence, 3) {
        Err(outdated) => ada.say(format_args!("writes late, and is refused: {outdated}")),
        Ok(()) => return Err("the ledger should refuse an old fence".into()),
    }

    // A token is text, and can be sent to another process.
    let token = second.into_token();
    bob.say(format_args!("stops, and hands the lock over to cleo"));
    let third = cleo.mutex.from_token(token).await?;
    cleo.say(format_args!("holds the lock, fence {}", third.fence().await?.0));
    cleo.work(&third, 4).await?;
    third.unlock().await?;
    cleo.say(format_args!("has released the lock; taken: {}", cleo.mutex.is_locked().await?));
    // Scripts read the steps above.
    eprintln!("try: cargo run --example gather-stats");
    Ok(())
}

impl Worker {
    /// Writes the missing entries up to `last` while the lock is held.
    async fn work(&self, guard: &MutexGuard, last: u32) -> Result<(), Box<dyn Error>> {
        let fence = guard.fence().await?;
        let entries = async {
            loop {
                let entry = self.ledger.next(fence)?;
                if entry > last {
                    return Ok(());
                }
                sleep(ENTRY).await;
                self.ledger.write(fence, entry)?;
                let left = guard.valid_until().saturating_duration_since(Instant::now()).as_millis();
                self.say(format_args!("has written entry {entry}; the lock is valid for another {left} ms"));
            }
        };
        tokio::select! {
            written = entries => written,
            () = guard.lost() => {
                self.say(format_args!("notices the loss, and stops"));
                Err("the lock was lost".into())
            }
        }
    }

    fn say(&self, text: fmt::Arguments<'_>) {
        println!("{:>5} ms  {:<4} {text}", self.start.elapsed().as_millis(), self.name);
    }
}

/// Returns the nodes of the lock, with separate connections.
async fn nodes(flags: &Flags, memory: &Memory) -> Result<Nodes, Box<dyn Error>> {
    if flags.redis.is_empty() {
        return Ok(memory.replica().into());
    }
    let mut nodes = Vec::new();
    for url in &flags.redis {
        nodes.push(connect(url).await?);
    }
    Ok(nodes.into())
}

/// Returns the group of the nightly job. It uses the first Redis.
async fn group(flags: &Flags, memory: &Memory) -> Result<Group<()>, Box<dyn Error>> {
    let group = match flags.redis.first() {
        Some(url) => Group::new(connect(url).await?, "nightly"),
        None => Group::new(memory.replica(), "nightly"),
    };
    Ok(group.ttl(nightly::TTL))
}

async fn connect(url: &str) -> Result<Redis, Box<dyn Error>> {
    // The process id separates the runs of this program.
    let redis = Redis::connect(url, format!("mutex-{}", process::id())).await;
    Ok(redis.map_err(|error| format!("--redis: {error}"))?)
}

/// Shows a critical section, and a job that runs once a night.
#[derive(Parser)]
struct Flags {
    /// Redis to use instead of memory. Repeat the flag for several servers, which decide by majority.
    #[arg(long, value_name = "URL")]
    redis: Vec<String>,
}
