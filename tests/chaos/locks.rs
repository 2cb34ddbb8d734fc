//! Processes that contend for a lock while they are paused, cut off from Redis, and killed. Redis itself works.
//!
//! A holder is sure of the lock until `valid_until`, or until it releases the lock. Two of these times must never overlap.

use std::{
    env,
    process::{self, Stdio},
    sync::{Arc, Mutex as StdMutex},
    time::{Duration, Instant},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use rustix::{
    process::{Pid, Signal, kill_process},
    time::{ClockId, clock_gettime},
};
use support::{Proxy, Server};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    task::JoinHandle,
    time::sleep,
};
use tower_singleflight::{Mutex, MutexGuard, backend::Redis};

/// Contains the address of Redis when this binary is started as a contender.
const CONTENDER: &str = "SINGLEFLIGHT_CHAOS_CONTENDER";

const CONTENDERS: usize = 6;
const TTL: Duration = Duration::from_millis(400);

/// A time in which a process was sure of the lock, in nanoseconds on a clock that all processes share.
#[derive(Clone, Copy, Debug)]
struct Claim {
    from: u64,
    until: u64,
    fence: u64,
}

/// Returns nanoseconds on the monotonic clock of the machine.
fn now() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// Contends for the lock until the process is killed, if it was started for that.
pub async fn contend_if_asked() {
    let Ok(url) = env::var(CONTENDER) else { return };
    let redis = Redis::connect_lazy(&url, "chaos").expect("the address is valid");
    let mutex = Mutex::new(redis, "contended").ttl(TTL).auto_renew(false);
    let mut random = StdRng::seed_from_u64(process::id().into());
    loop {
        let Ok(guard) = mutex.lock_timeout(Duration::from_secs(5)).await else { continue };
        let Ok(fence) = guard.fence().await else { continue };
        let until = valid_until(&guard);
        println!("held {} {until} {}", now(), fence.0);
        sleep(Duration::from_millis(random.random_range(0..40))).await;
        // Some hold the lock for longer than its lease.
        while random.random_range(0..4) == 0 {
            sleep(TTL / 2).await;
            if guard.extend().await.is_err() {
                break;
            }
            println!("extended {}", valid_until(&guard));
        }
        println!("released {}", now());
        let _ = guard.unlock().await;
    }
}

/// Returns when the guard stops to be valid, on the clock that all processes share.
fn valid_until(guard: &MutexGuard) -> u64 {
    // In this order, a pause in between makes the time shorter.
    let before = now();
    before + guard.valid_until().saturating_duration_since(Instant::now().into()).as_nanos() as u64
}

struct Contender {
    process: Child,
    proxy: Proxy,
    claims: Arc<StdMutex<Vec<Claim>>>,
    reader: JoinHandle<()>,
}

impl Contender {
    async fn start(server: &Server) -> Self {
        let proxy = Proxy::start(server.port()).await;
        let (process, reader, claims) = launch(&proxy, Arc::default());
        Self { process, proxy, claims, reader }
    }

    fn signal(&self, signal: Signal) {
        let pid = self.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        kill_process(pid.expect("the contender runs"), signal).expect("the contender can be signalled");
    }

    /// Kills the process, and starts another one.
    async fn replace(&mut self) {
        let killed = now();
        self.process.kill().await.expect("the contender can be killed");
        (&mut self.reader).await.expect("its output is read");
        if let Some(last) = self.claims.lock().unwrap().last_mut() {
            last.until = last.until.min(killed);
        }
        let claims = Arc::clone(&self.claims);
        (self.process, self.reader, self.claims) = launch(&self.proxy, claims);
    }
}

type Claims = Arc<StdMutex<Vec<Claim>>>;

fn launch(proxy: &Proxy, claims: Claims) -> (Child, JoinHandle<()>, Claims) {
    let mut process = Command::new(env::current_exe().expect("this binary has a path"))
        .env(CONTENDER, proxy.url())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("this binary starts");
    let mut lines = BufReader::new(process.stdout.take().expect("the output is piped")).lines();
    let written = Arc::clone(&claims);
    let reader = tokio::spawn(async move {
        while let Ok(Some(line)) = lines.next_line().await {
            let numbers: Vec<u64> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
            let mut claims = written.lock().unwrap();
            match numbers[..] {
                [from, until, fence] => claims.push(Claim { from, until, fence }),
                [at] => {
                    let last = claims.last_mut().expect("a lock is released after it was held");
                    last.until = if line.starts_with("extended") { at } else { last.until.min(at) };
                }
                // The process was killed while it wrote.
                _ => {}
            }
        }
    });
    (process, reader, claims)
}

/// Disturbs contenders for this time. Returns how often two were sure of the lock at once.
pub async fn run(duration: Duration, random: &mut StdRng) -> u64 {
    let server = Server::start();
    let mut contenders = Vec::new();
    for _ in 0..CONTENDERS {
        contenders.push(Contender::start(&server).await);
    }
    let (start, mut counts) = (Instant::now(), [0_u32; 4]);
    while start.elapsed() < duration {
        let contender = &mut contenders[random.random_range(0..CONTENDERS)];
        let fault = random.random_range(0..counts.len());
        let time = Duration::from_millis(random.random_range(0..1000));
        counts[fault] += 1;
        match fault {
            0 => {
                contender.signal(Signal::STOP);
                sleep(time).await;
                contender.signal(Signal::CONT);
            }
            1 => {
                // A process that is next in line learns late that it holds the lock, with a part of its lease left.
                contender.signal(Signal::STOP);
                sleep(TTL.mul_f64(random.random_range(0.125..0.9))).await;
                contender.signal(Signal::CONT);
            }
            2 => {
                contender.proxy.mute(true);
                sleep(time).await;
                if random.random() {
                    contender.proxy.cut();
                }
                contender.proxy.mute(false);
            }
            _ => contender.replace().await,
        }
        sleep(Duration::from_millis(random.random_range(0..200))).await;
    }
    let mut claims = Vec::new();
    for contender in &mut contenders {
        contender.replace().await;
        claims.append(&mut contender.claims.lock().unwrap());
    }
    claims.retain(|claim| claim.from < claim.until);
    claims.sort_unstable_by_key(|claim| claim.from);
    let is_broken = |pair: &&[Claim]| pair[1].from < pair[0].until || pair[1].fence <= pair[0].fence;
    let broken = claims.windows(2).filter(is_broken).inspect(|pair| println!("two holders: {pair:?}")).count() as u64;
    let [pauses, late, cuts, kills] = counts;
    println!(
        "lock: {} holders in {:.0?} with {pauses} long and {late} short pauses, {cuts} lost links and {kills} kills: {broken} times two at once",
        claims.len(),
        start.elapsed()
    );
    // Contenders that hang hold nothing.
    broken + u64::from((claims.len() as f64) < start.elapsed().as_secs_f64())
}
