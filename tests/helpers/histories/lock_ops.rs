//! The operations of a random lock history.

use proptest::prelude::*;

/// The number of replicas. Requests with this index come from a further replica, which is dropped right after the
/// answer.
pub const REPLICAS: usize = 3;

/// The tokens of holders and waiting callers. Each may send requests from any replica.
pub const TOKENS: [&str; 4] = ["", "one", "two: {}\r\n", "\u{1F512} three"];
pub const TICKETS: usize = 5;

/// An operation.
#[derive(Clone, Debug)]
pub enum Op {
    Acquire {
        token: usize,
        seq: Seq,
        long: bool,
        ticket: Option<usize>,
        replica: usize,
        single_node: bool,
        metadata: bool,
    },
    Extend {
        token: Option<usize>,
        seq: Option<Seq>,
        long: bool,
    },
    Release {
        token: Option<usize>,
        seq: Seq,
        undo: bool,
        ticket: Option<usize>,
    },
    Raise {
        token: Option<usize>,
        fence: Pick,
    },
    Inspect,
    /// Waits until the floor of a short lease has expired.
    Linger,
}

/// The number of a request: the next one, a repetition of the last one, or an older one that arrives late.
#[derive(Clone, Copy, Debug)]
pub enum Seq {
    Next,
    Last,
    Late,
}

/// A fence, relative to those that have appeared.
#[derive(Clone, Copy, Debug)]
pub enum Pick {
    Last,
    Earlier(u8),
    Ahead,
}

/// Returns any history.
pub fn histories(longest: usize) -> impl Strategy<Value = Vec<Op>> {
    let seq = || prop_oneof![4 => Just(Seq::Next), 2 => Just(Seq::Last), 1 => Just(Seq::Late)];
    let fence = prop_oneof![2 => Just(Pick::Last), 1 => any::<u8>().prop_map(Pick::Earlier), 1 => Just(Pick::Ahead)];
    let long = || prop::bool::weighted(0.8);
    // One token is used more often, so that others often wait for it.
    let token = || prop_oneof![1 => Just(0), 2 => 0..TOKENS.len()];
    let holder = || prop::option::weighted(0.4, 0..TOKENS.len());
    let replica = prop_oneof![3 => 0..REPLICAS, 1 => Just(REPLICAS)];
    let ticket = || prop::option::weighted(0.8, 0..TICKETS);
    let flag = any::<bool>;
    let op = prop_oneof![
        12 => (token(), seq(), long(), ticket(), replica, flag(), flag()).prop_map(
            |(token, seq, long, ticket, replica, single_node, metadata)| {
                Op::Acquire { token, seq, long, ticket, replica, single_node, metadata }
            }
        ),
        3 => (holder(), prop::option::weighted(0.8, seq()), long())
            .prop_map(|(token, seq, long)| Op::Extend { token, seq, long }),
        7 => (holder(), seq(), flag(), prop::option::weighted(0.3, 0..TICKETS))
            .prop_map(|(token, seq, undo, ticket)| Op::Release { token, seq, undo, ticket }),
        3 => (holder(), fence).prop_map(|(token, fence)| Op::Raise { token, fence }),
        1 => Just(Op::Inspect),
        1 => Just(Op::Linger),
    ];
    prop::collection::vec(op, 1..longest)
}
