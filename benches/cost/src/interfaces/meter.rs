//! Marks the operations that count, in this process and in Redis.

use std::hint::black_box;

use redis::{Client, Connection, cmd};

pub struct Meter {
    redis: Connection,
    warm_up: usize,
    pub counted: usize,
}

impl Meter {
    /// Empties Redis.
    pub fn new(url: &str, is_costly: bool) -> Self {
        let mut redis = Client::open(url).and_then(|it| it.get_connection()).expect("redis accepts connections");
        cmd("FLUSHALL").exec(&mut redis).expect("redis accepts commands");
        let (warm_up, counted) = if is_costly { (4, 8) } else { (16, 64) };
        Self { redis, warm_up, counted }
    }

    /// Returns how often [`count`](Self::count) runs its operation.
    pub fn operations(&self) -> usize {
        self.warm_up + self.counted
    }

    /// Runs `operation` once for each input, and counts all runs after the warm-up. The inputs are made before.
    pub async fn count<I>(&mut self, input: impl Fn(usize) -> I, operation: impl AsyncFn(I)) {
        let inputs: Vec<I> = (0..self.operations()).map(input).collect();
        for (number, input) in inputs.into_iter().enumerate() {
            if number == self.warm_up {
                self.end_section_of_redis();
                end_section();
            }
            operation(input).await;
        }
        end_section();
        self.end_section_of_redis();
    }

    fn end_section_of_redis(&mut self) {
        cmd("ECHO").arg("").exec(&mut self.redis).expect("redis accepts commands");
    }
}

/// valgrind watches for this name.
#[inline(never)]
fn end_section() {
    // Without a body of its own, the linker could merge it with another function.
    black_box("end of a section");
}
