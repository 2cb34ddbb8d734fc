//! Lets the blocking tasks of a runtime, which use the spool file, run only while its other tasks are idle. Otherwise they would wake
//! those at a random moment.

use std::{
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

use tokio::runtime::Builder;

#[derive(Clone, Default)]
pub struct BlockingTurns(Arc<(Mutex<Turn>, Condvar)>);

#[derive(Clone, Copy, Default, PartialEq)]
enum Turn {
    #[default]
    NoThread,
    ThreadWaits,
    ThreadRuns,
    /// The runtime shuts down, and waits for its thread.
    Anyone,
}

impl BlockingTurns {
    pub fn install(builder: &mut Builder) -> Self {
        let turns = Self::default();
        let [spawned, started, stopped, idle] = [(); 4].map(|()| turns.clone());
        builder.max_blocking_threads(1).thread_keep_alive(Duration::ZERO);
        // The only hook that the runtime calls on its own thread when it starts another.
        builder.thread_name_fn(move || {
            spawned.change(Turn::NoThread, Turn::ThreadWaits);
            "blocking".to_owned()
        });
        builder.on_thread_start(move || started.wait_while(Turn::ThreadWaits));
        builder.on_thread_stop(move || stopped.change(Turn::ThreadRuns, Turn::NoThread));
        builder.on_thread_park(move || {
            idle.change(Turn::ThreadWaits, Turn::ThreadRuns);
            idle.wait_while(Turn::ThreadRuns);
        });
        turns
    }

    /// Call this before the runtime is dropped.
    pub fn end(&self) {
        self.change(Turn::NoThread, Turn::Anyone);
        self.change(Turn::ThreadWaits, Turn::Anyone);
    }

    fn change(&self, from: Turn, to: Turn) {
        let (turn, changed) = &*self.0;
        let mut turn = turn.lock().unwrap();
        if *turn == from {
            *turn = to;
            changed.notify_all();
        }
    }

    fn wait_while(&self, current: Turn) {
        let (turn, changed) = &*self.0;
        drop(changed.wait_while(turn.lock().unwrap(), |turn| *turn == current));
    }
}
