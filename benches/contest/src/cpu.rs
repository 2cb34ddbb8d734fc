//! The CPU time of this process and of the servers that it has started, from Linux's CPU clocks.

use std::{collections::HashMap, fs, iter, mem::MaybeUninit, process};

use rustix::param::clock_ticks_per_second;
use tokio::time::Instant;

/// CPU seconds, or cores if they are divided by a duration.
#[derive(Clone, Copy)]
pub struct Cpu {
    pub generator: f64,
    /// The primary and the standby.
    pub postgres: f64,
    /// The replicas, Redis and Varnish.
    pub service: f64,
}

impl Cpu {
    pub fn divided_by(self, divisor: f64) -> Self {
        Self { generator: self.generator / divisor, postgres: self.postgres / divisor, service: self.service / divisor }
    }
}

pub struct Meter {
    start: Instant,
    used: Cpu,
}

impl Meter {
    pub fn start() -> Self {
        Self { start: Instant::now(), used: used() }
    }

    /// Returns the CPU seconds since the start.
    pub fn seconds(&self) -> Cpu {
        let now = used();
        Cpu {
            generator: now.generator - self.used.generator,
            postgres: now.postgres - self.used.postgres,
            service: now.service - self.used.service,
        }
    }

    /// Returns the mean number of busy cores since the start.
    pub fn cores(&self) -> Cpu {
        self.seconds().divided_by(self.start.elapsed().as_secs_f64())
    }
}

/// Returns the CPU seconds of a process, or `None` if it no longer exists.
///
/// The clock counts nanoseconds and includes ended threads. `/proc/ID/stat` rounds to 10 ms, and `schedstat` loses ended threads.
pub fn seconds_of(process: u32) -> Option<f64> {
    let process = process.try_into().ok()?;
    let mut clock = 0;
    let mut time = MaybeUninit::uninit();
    // SAFETY: Both pointers are valid for writes, and `clock_gettime` initializes `time` if it returns 0.
    let time = unsafe {
        if libc::clock_getcpuclockid(process, &raw mut clock) != 0 || libc::clock_gettime(clock, time.as_mut_ptr()) != 0
        {
            return None;
        }
        time.assume_init()
    };
    Some(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

struct Process {
    name: String,
    parent: u32,
    seconds: f64,
    /// Linux reports these only in clock ticks.
    seconds_of_ended_children: f64,
}

impl Process {
    fn read(id: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
        // The first of these is field 3 in proc_pid_stat(5).
        let fields: Vec<_> = fields.split(' ').collect();
        let seconds = |field: usize| Some(fields[field - 3].parse::<f64>().ok()? / clock_ticks_per_second() as f64);
        Some(Self {
            name: name.to_owned(),
            parent: fields[1].parse().ok()?,
            seconds: seconds_of(id)?,
            seconds_of_ended_children: seconds(16)? + seconds(17)?,
        })
    }
}

fn used() -> Cpu {
    let entries = fs::read_dir("/proc").expect("this benchmark needs Linux").flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let processes: HashMap<u32, _> = ids.filter_map(|id| Some((id, Process::read(id)?))).collect();

    // The time of a killed Redis passes to this process, and must stay in the same sum.
    let own = &processes[&process::id()];
    let mut cpu = Cpu { generator: own.seconds, postgres: 0.0, service: own.seconds_of_ended_children };
    for server in processes.values() {
        let mut lineage = iter::successors(Some(server), |child| processes.get(&child.parent));
        if lineage.any(|ancestor| ancestor.parent == process::id()) {
            let sum = if server.name == "postgres" { &mut cpu.postgres } else { &mut cpu.service };
            *sum += server.seconds + server.seconds_of_ended_children;
        }
    }
    cpu
}
