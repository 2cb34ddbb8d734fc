//! The configurations. Each is explored completely.

use super::{
    event::Event,
    world::{Fault, Setup, World},
};
use crate::explore::{configurations, verify};

const ANYTHING: &[Fault] =
    &[Fault::Lose, Fault::LoseReply, Fault::Late, Fault::LateReply, Fault::Crash, Fault::Unreachable];

const LATE: &[Fault] = &[Fault::Late, Fault::LateReply];

const FAST: (&[Fault], u8) = (&[Fault::Fast], 1);

/// One node.
pub(super) const ALONE: Setup = Setup {
    nodes: &[0],
    horizon: 5,
    attempts: [2, 1],
    extensions: [1, 0],
    shortenings: [1, 0],
    waits: false,
    patient: false,
    messages_arrive: false,
    cancels: false,
    raises_fence: [false; 2],
    prompt: [false; 2],
    faults: &[(ANYTHING, 1), FAST],
    mutation: None,
};

/// One node with more faults.
const ALONE_FAULTY: Setup = Setup { faults: &[(ANYTHING, 2)], horizon: 4, ..ALONE };

/// Requests arrive late and out of order.
pub(super) const ALONE_LATE: Setup =
    Setup { attempts: [3, 1], extensions: [0, 0], faults: &[(LATE, 3)], horizon: 3, ..ALONE };

/// The clock of the node steps back.
pub(super) const STEPPING: Setup = Setup {
    horizon: 4,
    faults: &[(&[Fault::StepBack], 1), (&[Fault::Lose, Fault::LoseReply, Fault::Late], 1)],
    extensions: [1, 0],
    shortenings: [0, 0],
    attempts: [2, 2],
    ..ALONE
};

/// A refused contender waits for a grant.
pub(super) const WAITING: Setup = Setup {
    waits: true,
    cancels: true,
    attempts: [2, 2],
    extensions: [0, 0],
    shortenings: [0, 0],
    horizon: 4,
    faults: &[FAST],
    ..ALONE
};

/// Like `WAITING`, with any fault.
pub(super) const WAITING_FAULTY: Setup = Setup { attempts: [2, 3], horizon: 1, faults: &[(ANYTHING, 1)], ..WAITING };

/// Two nodes, which are both needed for a quorum.
pub(super) const PAIR: Setup = Setup {
    nodes: &[0, 3],
    horizon: 4,
    extensions: [1, 0],
    shortenings: [0, 0],
    faults: &[(&[Fault::Lose, Fault::LoseReply, Fault::Late, Fault::LateReply], 1), FAST],
    ..ALONE
};

/// Three nodes without faults.
pub(super) const TRIO: Setup = Setup {
    nodes: &[0, 5, 9],
    attempts: [1, 1],
    extensions: [1, 1],
    shortenings: [0, 0],
    horizon: 4,
    faults: &[],
    ..ALONE
};

/// Three nodes with any fault.
pub(super) const TRIO_FAULTY: Setup = Setup { extensions: [1, 0], faults: &[(ANYTHING, 1)], ..TRIO };

/// Three nodes, and a refused contender waits for a grant.
pub(super) const TRIO_WAITING: Setup = Setup { waits: true, attempts: [1, 1], extensions: [0, 0], horizon: 1, ..TRIO };

/// Like `TRIO_WAITING`, with lost messages and unreachable inboxes.
const TRIO_WAITING_FAULTY: Setup =
    Setup { faults: &[(&[Fault::Lose, Fault::LoseReply, Fault::Unreachable], 1)], ..TRIO_WAITING };

/// Three nodes, and a waiting contender may try again.
const TRIO_TRYING: Setup = Setup { attempts: [1, 2], patient: true, ..TRIO_WAITING };

/// A contender extends and shortens the lock that it waited for, with faults.
const WAITING_EXTENDING: Setup = Setup {
    attempts: [1, 2],
    extensions: [0, 1],
    shortenings: [0, 1],
    horizon: 3,
    faults: &[(&[Fault::Late, Fault::LoseReply, Fault::Crash], 1)],
    ..WAITING
};

/// Two nodes, which both have to send a grant.
const PAIR_WAITING: Setup = Setup {
    nodes: &[0, 5],
    attempts: [1, 2],
    patient: true,
    faults: &[(&[Fault::Lose, Fault::LoseReply, Fault::Late, Fault::Unreachable], 1)],
    ..TRIO_WAITING
};

/// Messages that arrive during an attempt count together with its answers, with any fault.
pub(super) const EARLY_GRANTS: Setup = Setup { messages_arrive: true, ..WAITING_FAULTY };

/// A connection is down, and requests are not sent.
pub(super) const UNSENT: Setup =
    Setup { messages_arrive: true, cancels: false, faults: &[(&[Fault::Unsent], 2)], ..WAITING };

/// Any mix of a request that is not sent with one that is late, lost or repeated.
pub(super) const UNSENT_FAULTY: Setup = Setup {
    attempts: [1, 3],
    horizon: 3,
    faults: &[
        (&[Fault::Unsent], 1),
        (&[Fault::Lose, Fault::LoseReply, Fault::Late, Fault::LateReply, Fault::Repeat], 1),
    ],
    ..UNSENT
};

/// Like `UNSENT`, on two nodes.
pub(super) const PAIR_UNSENT: Setup =
    Setup { messages_arrive: true, attempts: [2, 2], horizon: 4, faults: &[(&[Fault::Unsent], 2)], ..PAIR_WAITING };

/// Requests and messages arrive twice.
pub(super) const REPEATED: Setup =
    Setup { messages_arrive: true, cancels: false, horizon: 3, faults: &[(&[Fault::Repeat], 2)], ..WAITING };
pub(super) const PAIR_REPEATED: Setup =
    Setup { messages_arrive: true, horizon: 3, faults: &[(&[Fault::Repeat], 1)], ..PAIR_WAITING };

/// Messages that arrive during an attempt, on several nodes.
const PAIR_EARLY_GRANTS: Setup = Setup { messages_arrive: true, ..PAIR_WAITING };
const TRIO_EARLY_GRANTS: Setup = Setup { messages_arrive: true, ..TRIO_WAITING_FAULTY };

/// Three nodes. A contender that waited has a greater fence than the one that was raised.
pub(super) const FENCED_WAITING: Setup = Setup { raises_fence: [true; 2], patient: true, ..TRIO_WAITING };

/// Three nodes, one of which has a fast clock.
pub(super) const TRIO_FAST: Setup = Setup { extensions: [0, 0], faults: &[(&[Fault::Late], 1), FAST], ..TRIO };

/// Three nodes, and holders raise their fences.
pub(super) const FENCED: Setup =
    Setup { extensions: [0, 0], raises_fence: [true; 2], horizon: 3, faults: &[(&[Fault::Late], 2)], ..TRIO };

/// One contender raises its fence, and many of its requests are late.
pub(super) const FENCED_LATE: Setup =
    Setup { raises_fence: [true, false], prompt: [false, true], horizon: 4, faults: &[(&[Fault::Late], 3)], ..FENCED };

configurations! {
    alone: ALONE => [
        ChangedHands LateQuorum GrantedAgain LateRequest LateGrant Extended ExtensionRefused ExtensionFailed Shortened
        Expired LateConfirmation
    ];
    alone_faulty: ALONE_FAULTY => [ChangedHands GrantedAgain LateGrant LateConfirmation];
    alone_late: ALONE_LATE => [ChangedHands LateQuorum GrantedAgain LateRequest LateGrant Shortened];
    stepping: STEPPING => [ChangedHands GrantedAgain LateGrant Extended Expired];
    waiting: WAITING => [ChangedHands HeldByGrants OlderGrant TooOldGrant ReleasedByLeaving GrantedAgain Expired];
    waiting_faulty: WAITING_FAULTY => [
        ChangedHands HeldByGrants OlderGrant UndoneGrant TooOldGrant ReleasedByLeaving FoundByNextAttempt Skipped LateRequest
    ];
    waiting_extending: WAITING_EXTENDING => [
        ChangedHands HeldByGrants ReleasedByLeaving Skipped Extended ExtensionRefused ExtensionFailed Shortened Expired LateConfirmation
    ];
    pair: PAIR => [ChangedHands Split LateQuorum GrantedAgain LateGrant Extended ExtensionRefused ExtensionFailed];
    trio: TRIO => [ChangedHands Split LateGrant Extended Expired];
    pair_waiting: PAIR_WAITING => [Split HeldByGrants UndoneGrant TooOldGrant ReleasedByLeaving FoundByNextAttempt Skipped];
    trio_waiting: TRIO_WAITING => [ChangedHands Split HeldByGrants UndoneGrant TooOldGrant ReleasedByLeaving];
    trio_waiting_faulty: TRIO_WAITING_FAULTY => [ChangedHands Split HeldByGrants UndoneGrant TooOldGrant ReleasedByLeaving Skipped];
    trio_trying: TRIO_TRYING => [ChangedHands Split GrantedAgain HeldByGrants OlderGrant TooOldGrant ReleasedByLeaving];
    early_grants: EARLY_GRANTS => [HeldByGrants HeldByEarlyGrants OlderGrant UndoneGrant];
    unsent: UNSENT => [ChangedHands HeldByGrants TooOldGrant ReleasedByLeaving Unsent];
    unsent_faulty: UNSENT_FAULTY => [ChangedHands HeldByGrants Unsent Repeated];
    pair_unsent: PAIR_UNSENT => [ChangedHands HeldByGrants Unsent];
    repeated: REPEATED => [ChangedHands HeldByGrants Repeated];
    pair_repeated: PAIR_REPEATED => [ChangedHands HeldByGrants Repeated];
    pair_early_grants: PAIR_EARLY_GRANTS => [Split HeldByGrants HeldByEarlyGrants];
    trio_early_grants: TRIO_EARLY_GRANTS => [ChangedHands Split HeldByGrants HeldByEarlyGrants];
    fenced_waiting: FENCED_WAITING => [ChangedHands HeldByGrants FenceRaised];
    trio_faulty: TRIO_FAULTY => [ChangedHands Split LateQuorum LateGrant Extended ExtensionRefused ExtensionFailed LateConfirmation];
    trio_fast: TRIO_FAST => [ChangedHands Split LateQuorum LateGrant Expired];
    fenced: FENCED => [ChangedHands Split LateQuorum LateGrant FenceRaised Expired];
    fenced_late: FENCED_LATE => [ChangedHands LateQuorum LateGrant FenceRaised Expired];
}
