//! The transitions of a flight, as a table: the events before, the event now, and the commands that follow.
//!
//! Callers and attempts are numbers. The work that ends is that of the running caller with the lowest number.
//! Attempt `n` leads under fence `10 n`, other replicas under `fence` or 5. A lease lasts 6 s, and 12 s after a renewal. A
//! follower asks again after 3 s, and trusts each answer for 6 s. The store has 1 s to answer, and work without a caller may
//! run for 3 s. `wait` takes milliseconds, and fires the timer if it is due. ` & ` joins events that happen before the driver
//! runs. A renewal was sent after all callers had joined, unless `asked` names the last one.

use super::{
    super::lease::{Begun, Completed, Lifetimes, Notice, Reason, RecordInfo, Renewed, Uncacheable},
    *,
};

const TIMING: Timing = Timing {
    lease: Duration::from_secs(12),
    first_lease: Duration::from_secs(6),
    trust: Duration::from_secs(6),
    budget: Duration::from_secs(1),
    max_work: Duration::from_secs(60),
    detached: Duration::from_secs(3),
    refresh: Duration::from_secs(3),
    is_job: false,
    shares_failures: false,
    hedges: false,
    is_borrowed: false,
};

fn input(words: &[&str], runner: CallerId, joins: Joins) -> Input {
    let number = words.get(1).and_then(|word| word.parse().ok()).unwrap_or(0);
    let attempt = number as Attempt;
    let after = |name| {
        let at = words.iter().position(|word| *word == name)?;
        words[at + 1].parse::<u64>().ok()
    };
    let asked = after("asked").unwrap_or(joins);
    let has = |name| words.contains(&name);
    let begun = |answer| Input::Begun(attempt, Ok(answer));
    let record = |age, fresh, stale| RecordInfo {
        fence: Fence(after("fence").unwrap_or(5)),
        age: Duration::from_millis(age),
        lifetimes: Lifetimes { fresh, stale: Duration::from_secs(stale), keep: Duration::ZERO },
    };
    match words[0] {
        "join" => {
            let within = [after("within").map_or(Fence::NONE, Fence), Fence::NONE, Fence::NONE, Fence::NONE];
            let waited = if has("soon") { Duration::ZERO } else { Duration::from_secs(1) };
            Input::Join { caller: number, strict: has("strict"), within, rejoins: has("again"), waited }
        }
        "refresh" => Input::Refresh { caller: number },
        "impatient" => Input::Impatient { caller: number },
        "leave" => Input::Leave { caller: number },
        "lead" => begun(Begun::Lead {
            fence: Fence(number * 10),
            failures: after("failures").unwrap_or(0) as u32,
            is_uncacheable: has("alone"),
            previous: after("stale").map(|seconds| record(0, Duration::ZERO, seconds)),
            watch: (),
        }),
        "follow" => {
            begun(Begun::Follow { fence: Fence(after("fence").unwrap_or(5)), left: Duration::from_secs(4), watch: () })
        }
        "hit" => {
            let fresh = if has("fresh") { Duration::MAX } else { Duration::ZERO };
            begun(Begun::Hit(record(after("age").unwrap_or(0), fresh, 0)))
        }
        "failures" => Input::Failures(attempt, after("are").unwrap() as u32),
        "was-queued" => Input::LeaderWasQueued,
        "stale" => begun(Begun::Stale(record(0, Duration::ZERO, 1))),
        "uncacheable" => begun(Begun::Uncacheable(Duration::from_secs(3))),
        "poisoned" => begun(Begun::Poisoned),
        "unanswered" => Input::Begun(
            attempt,
            Err(Unanswered { may_have_run: has("maybe"), is_refused: has("full"), obstacle: None }),
        ),
        "announced" => Input::Announced { caller: runner, open: has("open") },
        "offered" => Input::Offered(Fence(number)),
        "value" => Input::Worked(runner, WorkOutcome::Value),
        "for-waiters" => Input::Worked(runner, WorkOutcome::ForWaiters),
        "failure" => Input::Worked(after("of").unwrap_or(runner), WorkOutcome::Failed { shareable: true }),
        "error" => Input::Worked(runner, WorkOutcome::Failed { shareable: false }),
        "declined" => Input::Worked(runner, WorkOutcome::Declined),
        "delegated" => Input::Worked(runner, WorkOutcome::Delegated),
        "unshareable" => {
            Input::Worked(runner, WorkOutcome::Uncacheable { ttl: Duration::from_secs(3), evicts: has("evicts") })
        }
        "held" => Input::Renewed(attempt, asked, Some(Renewed::Held)),
        "lost" => Input::Renewed(attempt, asked, Some(Renewed::Lost)),
        "unrenewed" => Input::Renewed(attempt, asked, None),
        "stored" => Input::Completed(attempt, Some(Completed::Stored)),
        "superseded" => Input::Completed(attempt, Some(Completed::Superseded)),
        "uncompleted" => Input::Completed(attempt, None),
        "aborted" => Input::Aborted(attempt, true),
        "unaborted" => Input::Aborted(attempt, false),
        "landed" => Input::Notified(Notice::Landed(Fence(number), has("record").then_some(()))),
        "retry" => Input::Notified(Notice::Retry),
        "released" => Input::Notified(Notice::Uncacheable(Duration::from_secs(3))),
        "errors" => Input::Notified(Notice::Uncacheable(Duration::ZERO)),
        "invalidated" => Input::Notified(Notice::Invalidated),
        "supersede" => Input::Supersede,
        "unstorable" => Input::Unstorable(attempt),
        "awaited" => Input::Awaited(attempt, Some(true)),
        "unawaited" => Input::Awaited(attempt, Some(false)),
        "evict" => Input::Evict,
        other => panic!("unknown event: {other}"),
    }
}

fn describe(output: Output) -> String {
    match output {
        Output::Begin { attempt, followed: Fence::NONE, .. } => format!("begin {attempt}"),
        Output::Begin { attempt, followed, is_superseded: true, .. } => {
            format!("begin {attempt} awaiting {}", followed.0)
        }
        Output::Begin { attempt, followed, .. } => format!("begin {attempt} following {}", followed.0),
        Output::Work { caller } => format!("work {caller}"),
        Output::Cancel => "cancel".into(),
        Output::Release => "release".into(),
        Output::Renew { attempt, .. } => format!("renew {attempt}"),
        Output::Complete { attempt, for_waiters, .. } => {
            format!("complete {attempt}{}", if for_waiters { " for waiters" } else { "" })
        }
        Output::Abort { attempt, reason: Reason::ERROR } => format!("abort {attempt} Error"),
        Output::Abort { attempt, reason: Reason::Uncacheable(Uncacheable { waited, evicts, .. }) } => {
            let (waited, evicts) = (if waited { " waited" } else { "" }, if evicts { " evicts" } else { "" });
            format!("abort {attempt} Uncacheable{waited}{evicts}")
        }
        Output::Abort { attempt, reason } => format!("abort {attempt} {reason:?}"),
        Output::KeepFollowers { attempt } => format!("keep followers {attempt}"),
        Output::HandOver { attempt, .. } => format!("hand over {attempt}"),
        Output::GiveBack { attempt } => format!("give back {attempt}"),
        Output::Answer { callers, answer } => format!("{callers:?} {answer:?}"),
        Output::LeaveTable => "leave table".into(),
        Output::GiveUp { fence } => format!("give up {fence}"),
        Output::Hedge { attempt, fence } => format!("hedge {attempt} of {fence}"),
    }
}

fn run(flight: &mut Flight, now: &mut Instant, command: &str) -> String {
    for command in command.split(" & ") {
        let words: Vec<_> = command.split(' ').collect();
        if words[0] == "wait" {
            *now = now.after(Duration::from_millis(words[1].parse().unwrap()));
            flight.handle_timeout(*now);
        } else {
            let runner = (1..9).find(|caller| flight.is_running(*caller)).unwrap_or_default();
            flight.handle(*now, input(&words, runner, flight.joins));
        }
    }
    let outputs: Vec<_> = core::iter::from_fn(|| flight.poll_output()).map(describe).collect();
    outputs.join("; ")
}

#[test]
fn flight_follows_its_transition_table() {
    #[rustfmt::skip]
    let rows = [
        // events before                                       | event now         | commands
        // Idle and Beginning.
        ("",                                                    "join 1",            "begin 1"),
        ("join 1",                                              "join 2",            ""),
        ("join 1",                                              "lead 1",            "work 1"),
        ("join 1",                                              "follow 1",          ""),
        ("join 1",                                              "hit 1 fresh",       "[1] Value(Stored)"),
        ("join 1, wait 500",                                    "hit 1 age 400",     "[1] Value(Stored)"),
        ("join 1, wait 500",                                    "hit 1 age 600",     "begin 2"),
        ("join 1, wait 500, join 2",                            "hit 1 age 400",     "[1] Value(Stored); begin 2"),
        ("join 1",                                              "stale 1",           "[1] Stale"),
        ("join 1 & join 2 strict",                              "uncacheable 1",     "[2] Refused(Uncacheable); [1] Uncoordinated(Uncacheable)"),
        ("join 1 & join 2 strict",                              "poisoned 1",        "[2] Refused(Poisoned); work 1"),
        ("join 1",                                              "unanswered 1",      "work 1"),
        ("join 1",                                              "unanswered 1 maybe", "give back 1; work 1"),
        ("join 1 & join 2 strict",                              "wait 1000",         "[2] Refused(Unavailable); work 1"),
        ("join 1 strict",                                       "wait 1000",         "[1] Refused(Unavailable)"),
        ("join 1",                                              "hit 2 fresh",       ""),
        // An abandoned begin is waited for again, or its lease is given back.
        ("join 1, leave 1",                                     "join 2",            ""),
        ("join 1, leave 1, join 2",                             "lead 1",            "work 2"),
        ("join 1, leave 1",                                     "lead 1",            "give back 1"),
        ("join 1, leave 1",                                     "unanswered 1 maybe", "give back 1"),
        ("join 1, leave 1",                                     "follow 1",          ""),
        ("join 1, leave 1, follow 1",                           "join 2",            "begin 2"),
        ("join 1, wait 1000, value",                            "join 2",            "work 2"), // The store still hangs.
        // The caller leaves before its work starts.
        ("join 1 & join 2",                                     "lead 1 & leave 1",  "work 2"),
        ("join 1 & join 2",                                     "lead 1 & leave 2",  "work 1"),
        ("join 1",                                              "lead 1 & leave 1",  "give back 1"),
        ("join 1 & join 2",                                     "lead 1 stale 4 & leave 1", "[1, 2] Stale; give back 1"),
        ("join 1",                                              "wait 1000 & leave 1", ""),
        ("join 1 & join 2 strict",                              "lead 1 & invalidated & leave 1", "leave table; [2] Refused(Superseded); give back 1"),
        ("join 1 & join 2",                                     "wait 1000 & leave 1", "work 2"),
        // Leading.
        ("join 1 & join 2, lead 1",                             "value",             "[1, 2] Value(Computed(1)); complete 1"),
        ("join 1 strict & join 2, lead 1",                      "value",             "[2] Value(Computed(1)); complete 1"),
        ("join 1 & join 2, lead 1",                             "for-waiters",       "[1, 2] Value(Computed(1)); complete 1 for waiters"),
        // A late notice entitles the callers that joined before it, unless it is later than the budget.
        ("join 1, follow 1, wait 900, join 2, landed 5",        "hit 2 age 900",     "[1, 2] Value(Elsewhere)"),
        ("join 1, follow 1, wait 1100, join 2, landed 5",       "hit 2 age 1100",    "[1] Value(Elsewhere); begin 3"),
        // The third round of a caller is its last.
        ("join 1 & join 2 & join 3, follow 1, retry, follow 2 fence 6, wait 300, retry", "follow 3 fence 7", "work 2; work 3"),
        ("join 1 & join 2 & join 3, follow 1, retry, follow 2 fence 6, retry", "follow 3 fence 7", ""), // After a brief one.
        ("join 1, follow 1, retry, follow 2, wait 300, retry",  "follow 3",          ""), // Reconnects end no round.
        ("join 1 strict, follow 1, retry, follow 2 fence 6, wait 300, retry", "follow 3 fence 7", ""),
        ("join 1, follow 1, retry, follow 2 fence 6, join 2, wait 300, errors", "follow 3 fence 7", "[1] Uncoordinated(Poisoned)"),
        ("join 1 again, follow 1, wait 300, errors",            "follow 2 fence 6",  "[1] Uncoordinated(Poisoned)"),
        ("join 1 again, follow 1, wait 300, retry",             "follow 2 fence 6",  "work 1"),
        // A round before any failure causes no second execution, and lets no failure be shared sooner.
        ("join 1 again & join 2 again, follow 1, retry",        "lead 2",            "work 1"),
        ("join 1 again & join 2 again, follow 1, retry, lead 2", "failure",          "[1] NotShared; abort 2 Retry"),
        ("join 1 again & join 2 again, follow 1, retry",        "lead 2 failures 1", "work 1"),
        ("join 1 again & join 2 again, follow 1, retry, lead 2 failures 1", "failure", "[1] NotShared; abort 2 Retry"),
        ("join 1 again & join 2 again, follow 1, wait 300, retry", "lead 2 failures 1", "work 1; work 2"),
        ("join 1 again & join 2 again, follow 1, wait 300, retry", "failures 2 are 0 & follow 2 fence 6", "work 2; leave table"),
        ("join 1 again, failures 1 are 1 & follow 1, wait 300, was-queued & retry", "failures 2 are 1 & follow 2 fence 6", ""),
        ("join 1 again, failures 1 are 1 & follow 1, wait 300, was-queued & retry", "failures 2 are 2 & follow 2 fence 6", "work 1"),
        ("join 1 again soon, follow 1, wait 300, errors",       "follow 2 fence 6",  ""),
        ("join 1 again & join 2 again, follow 1, wait 300",     "impatient 2",       "work 2"),
        ("join 1 & join 2, follow 1, errors, follow 2 fence 6, wait 300", "impatient 1", "work 1"), // The second leader may still succeed.
        ("join 1 & join 2, follow 1, errors, follow 2 fence 6, wait 300, impatient 1", "landed 6 record", "[2] Value(Elsewhere); release"),
        ("join 1 & join 2, follow 1, errors, follow 2 fence 6, wait 300, impatient 1", "errors", "[2] Uncoordinated(Poisoned)"),
        ("join 1 & join 2, follow 1, errors, follow 2 fence 6, wait 300, errors", "impatient 1", "work 1; [2] Uncoordinated(Poisoned)"),
        // The other one of two executions under one lease is faster.
        ("join 1, lead 1, join 2, landed 10, wait 0, wait 500, join 3, lost 1", "hit 2 age 500 fence 10", "[2] Value(Elsewhere); begin 3"),
        ("join 1, lead 1, join 2",                              "offered 10",        "release; begin 2 following 10"),
        ("join 1, lead 1, join 2, offered 10",                  "follow 2 fence 10", "[2] Offered"),
        ("join 1, lead 1, announced, join 2",                   "offered 10",        ""), // Its own offer.
        ("join 1 & join 2, follow 1, impatient 1",              "offered 5",         "release; begin 2 following 5"),
        // Nobody waits for a stream that it cannot join.
        ("join 1, follow 1, impatient 1, announced open",       "join 2",            "leave table; [2] Outdated"),
        ("join 1 & join 2, lead 1, impatient 2, announced open", "declined",         "abort 1 Abandon"),
        ("join 1 again & join 2 again, follow 1, wait 300, retry", "lead 2",         "work 1"),
        ("join 1 & join 2, lead 1",                             "error",             "[1] NotShared; abort 1 Error"),
        ("join 1 & join 2, lead 1",                             "failure",           "[1] NotShared; abort 1 Retry"),
        ("join 1 & join 2, lead 1 failures 1",                  "failure",           "[1] NotShared; abort 1 Retry"),
        // After two failures in a row, two try at once. Another failure is shared with callers that waited before.
        ("join 1 & join 2 & join 3 & join 4",                   "lead 1 failures 2", "work 1; work 2"),
        ("join 1 & join 2 & join 3 & join 4",                   "lead 1 failures 9", "work 1; work 2; work 3"),
        ("join 1 & join 2 & join 3, lead 1 failures 2",         "failure",           "[1] NotShared"),
        ("join 1 & join 2 & join 3, follow 1, retry, follow 2 fence 6, retry, lead 3 failures 2, failure, wait 9, join 4", "failure",           "[2] NotShared; [3] Value(Computed(2)); abort 3 Retry"),
        ("join 1, follow 1, retry, join 2, join 3, follow 2, retry, lead 3 failures 2, failure","failure", "[2] NotShared; abort 3 Retry"), // Caller 3 has waited for one failure only.
        ("join 1 & join 2 & join 3, lead 1 failures 2, failure", "error",             "[2] NotShared; abort 1 Error"),
        ("join 1 & join 2 & join 3, lead 1 failures 2, failure", "value",             "[2, 3] Value(Computed(2)); complete 1"),
        ("join 1 & join 2 & join 3, lead 1 failures 2",         "value",             "[1, 3] Value(Computed(1)); complete 1"),
        ("join 1 & join 2, lead 1 failures 2, value",           "value",             ""), // Caller 2 receives its own result.
        ("join 1 & join 2, lead 1 failures 2",                  "announced open",    "[1] Running(None)"), // Caller 2 runs too.
        ("join 1 & join 2, lead 1 failures 2, announced open",  "join 3 & held 1",   "renew 1; [3] Announced"),
        ("join 1 & join 2 & join 3",                            "lead 1 failures 2 & leave 1", "work 2"),
        ("join 1 & join 2 & join 3 strict",                     "lead 1 failures 2", "work 1"), // Two could succeed.
        ("join 1 & join 2 & join 3, lead 1 failures 2, wait 9, join 4, join 5, failure, failure, aborted 1", "lead 2 failures 3", "work 3; work 4; work 5"),
        // A replica that has followed these failures tries once if many callers wait.
        ("join 1, follow 1, retry, join 2, join 3",             "lead 2 failures 3", "work 1; work 2; work 3"),
        ("join 1, follow 1, retry, join 2, join 3, join 4, join 5, join 6, join 7, join 8, join 9", "lead 2 failures 3", "work 1"),
        ("join 1 & join 2 & join 3 & join 4, follow 1, retry, follow 2 fence 6, retry, lead 3 failures 3, failure, failure", "failure",           "[4] NotShared; [3] Value(Computed(4)); abort 3 Retry"),
        ("join 1 & join 2 & join 3 & join 4, follow 1, retry, follow 2 fence 6, retry, poisoned 3, failure, failure", "failure",           "[4] NotShared; [1] Value(Computed(4))"),
        // Two results in a row that cannot be shared make the key uncacheable. Other callers no longer wait.
        ("join 1 & join 2 & join 3 strict, lead 1",             "unshareable",       "[1] NotShared; abort 1 Uncacheable waited"),
        ("join 1, lead 1",                                      "unshareable evicts", "[1] NotShared; abort 1 Uncacheable evicts"),
        ("join 1 & join 2 & join 3 strict",                     "lead 1 alone",      "[3] Refused(Uncacheable); work 1; [2] Uncoordinated(Uncacheable)"),
        ("join 1 strict",                                       "lead 1 alone",      "[1] Refused(Uncacheable); give back 1"),
        ("join 1, lead 1 alone",                                "join 2",            "[2] Uncoordinated(Uncacheable)"),
        ("join 1, lead 1 alone, unshareable",                   "join 2",            "[2] Uncoordinated(Uncacheable)"),
        ("join 1, lead 1 alone",                                "value",             "[1] Value(Computed(1)); complete 1"),
        ("join 1 & join 2 & join 3, unanswered 1, unshareable, unanswered 2", "unshareable",       "[3] NotShared; [2] Uncoordinated(Uncacheable)"),
        ("join 1, lead 1",                                      "wait 2000",         "renew 1"),
        ("join 1, lead 1, wait 2000, held 1",                   "wait 4000",         "renew 1"),
        ("join 1, lead 1, wait 2000, unrenewed 1",              "wait 1000",         "renew 1"),
        ("join 1, lead 1",                                      "retry & wait 0",    "renew 1"), // Under a new inbox.
        ("join 1, lead 1, wait 2000",                           "lost 1",            "keep followers 1; leave table"), // The key may have been invalidated.
        ("join 1, lead 1, wait 2000, lost 1",                   "value",             "[1] Value(Uncoordinated(Superseded)); hand over 1"),
        ("join 1 strict, lead 1, wait 2000, lost 1",            "value",             "[1] Refused(Superseded); hand over 1"),
        ("join 1, lead 1, wait 2000, lost 1",                   "join 2 strict",     "[2] Outdated"),
        ("join 1, lead 1, leave 1",                             "value",             "complete 1"),
        ("join 1, lead 1, leave 1, join 2",                     "value & stored 1",  "complete 1; [2] Value(Computed(1))"),
        ("join 1, lead 1, leave 1, join 2",                     "evict",             ""),
        ("join 1, lead 1, leave 1",                             "evict",             "cancel; abort 1 Abandon"),
        ("join 1, lead 1, leave 1, wait 2000, held 1",          "wait 1000",         "cancel; abort 1 Abandon"),
        ("join 1, lead 1, leave 1",                             "error",             "abort 1 Error"),
        ("join 1, lead 1, leave 1",                             "unshareable",       "abort 1 Uncacheable"),
        // Work that takes too long: another caller runs its work as well.
        ("join 1 & join 2 & join 3, lead 1",                    "wait 60000",        "work 3"),
        ("join 1, lead 1, wait 57000, held 1, wait 2000, leave 1, wait 1000","wait 1500", ""), // The lease ends, and the work continues.
        ("join 1, lead 1, wait 57000, held 1, wait 2000, leave 1, wait 1000","wait 2000", "cancel; abort 1 Abandon"),
        ("join 1 & join 2 & join 3, lead 1, wait 60000",        "value",             "[1, 2] Value(Computed(1)); complete 1"),
        ("join 1 & join 2 & join 3, lead 1, wait 60000",        "error",             "[1] NotShared"), // The other one continues.
        ("join 1 & join 2 & join 3, lead 1, wait 60000",        "failure of 3",      "[3] NotShared; abort 1 Retry"),
        ("join 1 & join 2, follow 1, impatient 1, wait 60000",  "value",             "[1] Value(Uncoordinated(WaitTimeout))"), // Caller 2 receives its own result.
        ("join 1 & join 2, lead 1, wait 60000",                 "wait 0",            "renew 1"),
        // Without one, the lease ends. Its result is still stored, unless another replica leads.
        ("join 1, lead 1, wait 60000",                          "wait 50000",        ""),
        ("join 1, lead 1, wait 60000",                          "value",             "[1] Value(Computed(1)); complete 1"),
        ("join 1, lead 1, wait 60000",                          "join 2 & wait 0 & wait 0", "work 2; renew 1"),
        ("join 1 strict & join 2, lead 1, wait 60000",          "wait 0",            "renew 1"),
        ("join 1 strict & join 2, lead 1, leave 1",             "wait 60000",        "work 2"), // A warm-up is no job.
        ("join 1 & join 2 strict, lead 1",                      "wait 60000",        "[2] Refused(WaitTimeout)"),
        // A caller that does not want to wait any longer.
        ("join 1 & join 2 & join 3, lead 1",                    "impatient 2",       "work 2"),
        ("join 1 & join 2 & join 3, lead 1, impatient 2",       "impatient 3",       ""),
        ("join 1 & join 2 & join 3, lead 1, impatient 2",       "value",             "[1, 3] Value(Computed(1)); complete 1"),
        ("join 1 & join 2 & join 3, lead 1, impatient 2, error", "impatient 3",       "work 3"),
        ("join 1 & join 2, lead 1",                             "impatient 2 & value", "[1, 2] Value(Computed(1)); complete 1"),
        ("join 1 & join 2, lead 1",                             "impatient 2 & value & leave 2", "[1, 2] Value(Computed(1)); complete 1"),
        ("join 1 & join 2 strict & join 3, lead 1",             "impatient 3",       ""),
        ("join 1, lead 1",                                      "impatient 1",       ""),
        ("join 1 & join 2, follow 1",                           "impatient 1",       "work 1"),
        ("join 1 & join 2, follow 1, impatient 1",              "impatient 2",       ""),
        ("join 1 & join 2 & join 3, follow 1, impatient 1, wait 300, error", "follow 2", ""), // One failure releases nobody.
        ("join 1 & join 2 & join 3, follow 1, impatient 1, wait 300, error", "impatient 2 & follow 2", ""),
        // Nor does it after a failure that only earlier callers have seen.
        ("join 9, follow 1, retry, join 1 & join 2 & join 3, hit 2 fresh, follow 3 fence 6, impatient 1, wait 300, error", "follow 4 fence 6", ""),
        ("join 1 & join 2 & join 3, follow 1, impatient 1, wait 300, error, follow 2, impatient 2, wait 300, error", "follow 3", "[3] Uncoordinated(Poisoned)"),
        ("join 1 & join 2, follow 1, impatient 1",              "landed 5 record",   "[2] Value(Elsewhere); release"),
        ("join 1 & join 2, follow 1, impatient 1",              "landed 5",          "release; begin 2 following 5"),
        ("join 1 & join 2, follow 1, impatient 1",              "value",             "[1] Value(Uncoordinated(WaitTimeout)); [2] Value(Computed(1))"),
        ("join 1",                                              "impatient 1",       "work 1"),
        // Refreshing a stale record.
        ("join 1 & join 2",                                     "lead 1 stale 4",    "work 1; [1, 2] Stale"),
        ("join 1, lead 1 stale 4",                              "join 2 & held 1",   "renew 1; [2] Stale"),
        ("join 1, lead 1 stale 2, wait 2000",                   "join 2",            ""),
        ("join 1, lead 1 stale 4",                              "value",             "complete 1"),
        ("join 1, lead 1 stale 4",                              "failure",           "abort 1 Retry"), // Caller 1 has its answer.
        ("join 1, lead 1 stale 4",                              "for-waiters",       "abort 1 Abandon"), // The stored record stays.
        ("join 1, lead 1 stale 2, wait 2000, join 2",           "for-waiters & stored 1", "complete 1 for waiters; [2] Value(Computed(1))"),
        ("join 1, lead 1 failures 1 stale 4",                   "failure",           "abort 1 Retry"),
        ("join 1, lead 1 stale 4, join 2",                      "impatient 2 & held 1", "[2] Stale"),
        ("join 1, lead 1 stale 1, wait 500, join 2, wait 500",  "impatient 2",       "work 2"),
        ("join 1, lead 1 stale 1, wait 500, join 2, wait 500, impatient 2", "evict", ""), // Caller 2 waits for its work.
        // Refreshing a fresh record early. The work runs only if it replaces this record.
        ("",                                                    "refresh 1",         "begin 1"),
        ("refresh 1",                                           "lead 1 stale 4",    "work 1; [1] Stale"),
        ("refresh 1, lead 1 stale 4",                           "failure",           "abort 1 Abandon"),
        ("refresh 1, lead 1 stale 4",                           "unshareable evicts", "abort 1 Abandon"),
        ("refresh 1",                                           "lead 1",            "give back 1; [1] NotShared"),
        ("refresh 1",                                           "follow 1",          "[1] NotShared"),
        ("refresh 1",                                           "unanswered 1 maybe", "give back 1; [1] NotShared"),
        ("refresh 1",                                           "wait 1000",         "[1] Refused(Unavailable)"),
        ("refresh 1, wait 1000",                                "lead 1 stale 4",    "give back 1"),
        ("join 1 within 6 & join 2 within 5",                   "hit 1 fresh",       "[1] Uncoordinated(Nested); [2] Value(Stored)"),
        // Invalidated while leading.
        ("join 1, lead 1",                                      "invalidated",       "keep followers 1; leave table"), // The notice may be older than the lease.
        ("join 1, lead 1, invalidated",                         "invalidated",       ""),
        ("join 1 & join 2, lead 1, invalidated",                "value",             "[1] Value(Uncoordinated(Superseded)); [2] Value(Computed(1)); hand over 1"),
        ("join 1 strict, lead 1, supersede",                    "value",             "[1] Refused(Superseded); hand over 1"),
        ("join 1, lead 1 stale 4, invalidated",                 "join 2",            "[2] Outdated"),
        ("join 1, lead 1 stale 4",                              "declined",          "abort 1 Abandon"),
        ("join 1 & join 2, lead 1",                             "declined",          "[1] NotShared; abort 1 Abandon"),
        ("join 1 & join 2, lead 1, declined",                   "aborted 1",         "begin 2"),
        ("join 1 & join 2, lead 1",                             "delegated",         "[1, 2] NotShared; abort 1 Abandon"),
        ("join 1 & join 2, lead 1, delegated, join 3",          "aborted 1",         "begin 2"),
        // A flight of another replica that offers a stream.
        ("join 1 & join 2 & join 3 strict, follow 1",           "offered 5",         "[1, 2] Offered"),
        ("join 1, follow 1",                                    "offered 4",         ""),
        ("join 1, offered 5",                                   "follow 1",          "[1] Offered"),
        ("join 1, offered 5",                                   "follow 1 fence 6",  ""),
        ("join 1, follow 1, join 2",                            "offered 5",         "begin 2 following 5"),
        ("join 1, follow 1, join 2, offered 5",                 "follow 2",          "[1, 2] Offered"),
        ("join 1, follow 1, join 2, offered 5, join 3",         "follow 2",          "[1, 2] Offered; begin 3 following 5"),
        ("join 1 strict, follow 1, offered 5",                  "join 2",            "begin 2 following 5"),
        // Work that announces its result before its end.
        ("join 1, lead 1 alone, announced open",                "join 2 & held 1",   "renew 1; [2] Announced"),
        ("join 1 & join 2, lead 1",                             "announced",         "[1] Running(None)"),
        ("join 1 & join 2 & join 3 strict, lead 1",             "announced open",    "[1] Running(None); [2] Announced"),
        ("join 1 strict & join 2, lead 1",                      "announced open",    "[2] Announced"),
        ("join 1 strict, lead 1, announced, value",             "stored 1",          "[1] Value(Landed)"),
        ("join 1 & join 2, lead 1, announced",                  "announced open",    "[2] Announced"),
        ("join 1, wait 1000",                                   "announced",         "[1] Running(Some(Unavailable))"),
        ("join 1",                                              "announced open",    ""),
        ("join 1, lead 1 stale 4",                              "announced open",    ""), // Caller 1 has its answer.
        ("join 1, lead 1 stale 4, announced open",              "join 2 & held 1",   "renew 1; [2] Stale"),
        ("join 1, lead 1, announced",                           "join 2",            ""),
        ("join 1, lead 1, announced open",                      "join 2 & held 1",   "renew 1; [2] Announced"),
        ("join 1, lead 1, announced open",                      "join 2 strict",     ""),
        ("join 1, lead 1, announced open, announced",           "join 2",            ""),
        ("join 1, lead 1, announced open, join 2, held 1, announced, leave 1","evict",       ""), // Caller 2 keeps the work alive.
        ("join 1, lead 1, leave 1, announced open",             "join 2 & held 1",   "renew 1; [2] Announced"),
        ("join 1 & join 2, lead 1, announced",                  "value",             "[2] Value(Computed(1)); complete 1"),
        ("join 1 & join 2, lead 1, announced",                  "error",             "abort 1 Error"),
        ("join 1, lead 1, announced open, join 2, held 1",            "error",             "abort 1 Error"), // Caller 2 has its answer.
        ("join 1, lead 1, announced open, join 2, held 1, error",       "aborted 1",         ""),
        ("join 1, lead 1, announced",                           "evict",             ""),
        ("join 1, lead 1, announced, leave 1",                  "evict",             "cancel; abort 1 Abandon"),
        ("join 1, lead 1, announced open, join 2, held 1, leave 1",     "evict",             ""),
        ("join 1, lead 1, announced open, leave 1, join 2, held 1",     "evict",             ""),
        ("join 1, lead 1, announced open, join 2, held 1, leave 1, leave 2","evict",         "cancel; abort 1 Abandon"),
        ("join 1 & join 2, lead 1, announced, error, aborted 1, lead 2, leave 2", "evict",             "cancel; abort 2 Abandon"), // The audience of the first work does not count.
        // Leading without a lease.
        ("join 1, wait 1000, join 2",                           "value",             "[1] Value(Uncoordinated(Unavailable)); [2] Value(Computed(1))"),
        ("join 1 & join 2, poisoned 1",                         "value",             "[1] Value(Uncoordinated(Poisoned)); [2] Value(Computed(1))"),
        ("join 1 & join 2, unanswered 1",                       "error",             "[1] NotShared; begin 2"),
        ("join 1 & join 2, unanswered 1, error, unanswered 2",  "failure",           "[2] NotShared"),
        ("join 1 & join 2 & join 3, unanswered 1, error, unanswered 2", "failure",           "[3] NotShared; begin 3"),
        ("join 1, unanswered 1, leave 1",                       "wait 3000",         "cancel"),
        // A late lease is given back, because an invalidation before it would go unnoticed.
        ("join 1, wait 1000",                                   "lead 1",            "give back 1"),
        ("join 1, wait 1000, lead 1",                           "value",             "[1] Value(Uncoordinated(Unavailable))"),
        ("join 1, wait 1000, value",                            "lead 1",            "give back 1"),
        ("join 1, wait 1000",                                   "unanswered 1 maybe", "give back 1"),
        ("join 1, wait 1000, follow 1",                         "value",             "[1] Value(Uncoordinated(Unavailable))"),
        ("join 1 & join 2 & join 3, lead 1 failures 2, unshareable", "failure",           "[2] NotShared; abort 1 Retry"),
        ("join 1 & join 2 & join 3, lead 1 failures 2, declined", "failure",           "[2] NotShared; abort 1 Retry"),
        // A caller that joins after a command was sent needs the next one.
        ("join 1, join 2, join 3",                              "hit 1 fresh",       "[1] Value(Stored); begin 2"),
        ("join 1, join 2, join 3, hit 1 fresh",                 "hit 2 fresh",       "[2, 3] Value(Stored)"),
        ("join 1, wait 900, join 2, hit 1 fresh",               "wait 900",          ""), // Its budget starts again.
        ("join 1, join 2 again",                                "hit 1 fresh",       "[1, 2] Value(Stored)"),
        ("join 1, join 2",                                      "stale 1",           "[1] Stale; begin 2"),
        ("join 1, lead 1, join 2",                              "value",             "[1] Value(Computed(1)); complete 1"),
        ("join 1, lead 1, join 2, value",                       "stored 1",          "[2] Value(Computed(1))"),
        ("join 1, lead 1, join 2, value",                       "unstorable 1",      "[2] Value(Computed(1))"),
        ("join 1, lead 1, join 2, value, join 3",               "superseded 1",      "leave table; [2, 3] Outdated; hand over 1"),
        ("join 1, lead 1, join 2, value, leave 2",              "stored 1",          ""),
        ("join 1, lead 1, join 2, wait 2000, join 3, held 1 asked 2", "value",       "[1, 2] Value(Computed(1)); complete 1"),
        ("join 1, join 2",                                      "lead 1 stale 4",    "work 1; [1] Stale; renew 1"),
        ("join 1, join 2, leave 1",                             "lead 1 stale 4",    "abort 1 Abandon"),
        ("join 1, lead 1 stale 4, join 2, join 3",              "held 1 asked 2",    "[2] Stale; renew 1"),
        ("join 1, lead 1 stale 4, join 2",                      "lost 1",            "keep followers 1; leave table; [2] Outdated"),
        ("join 1, lead 1, join 2",                              "announced open",    "[1] Running(None); renew 1"),
        ("join 1, lead 1, join 2, announced open",              "held 1",            "[2] Announced"),
        ("join 1, follow 1, join 2",                            "landed 5 record",   "[1] Value(Elsewhere); begin 2 following 5"),
        ("join 1, follow 1, join 2, landed 5 record",           "hit 2",             "[2] Value(Elsewhere)"),
        ("join 1, follow 1, wait 3000, join 2, landed 5 record", "hit 2",            "begin 3 following 5"),
        ("join 1, poisoned 1, join 2",                          "value",             "[1] Value(Uncoordinated(Poisoned)); begin 2"),
        // Unless the store does not answer.
        ("join 1, follow 1, join 2, landed 5 record, join 3",   "unanswered 2",      "[2] Value(Elsewhere); work 3"),
        ("join 1, lead 1, join 2, value",                       "wait 1000",         "[2] Value(Computed(1))"),
        ("join 1, lead 1, join 2, value",                       "uncompleted 1",     "[2] Value(Computed(1))"),
        ("join 1, lead 1 stale 4, join 2",                      "wait 1000",         "[2] Stale"),
        ("join 1, lead 1 stale 4, join 2, unrenewed 1",         "join 3",            "[3] Stale"),
        // Confirmed callers keep a flight that is superseded, and the others join another one.
        ("join 1 & join 2, lead 1, join 3",                     "invalidated",       "keep followers 1; leave table; [3] Outdated"),
        ("join 1, lead 1, invalidated, awaited 1",              "wait 2000",         "keep followers 1"),
        ("join 1, lead 1, invalidated, unawaited 1",            "value",             "[1] Value(Uncoordinated(Superseded))"),
        ("join 1, lead 1, invalidated",                         "error",             "[1] NotShared; abort 1 Error"),
        ("join 1, lead 1",                                      "supersede & value", "leave table; [1] Value(Uncoordinated(Superseded)); hand over 1"),
        ("join 1 & join 2, unanswered 1 full, join 3",          "value",             "[1] Value(Uncoordinated(Unavailable)); [2] Value(Computed(1)); begin 2"),
        ("join 1, unanswered 1 full, join 2",                   "supersede",         "leave table; [2] Outdated"),
        ("join 1, unanswered 1 full, announced open",           "join 2",            "leave table; [2] Outdated"),
        ("join 1, follow 1, join 2, landed 5 record",           "unanswered 2 full", "work 2"),
        ("join 1, unanswered 1, join 2, supersede",             "value",             "[1] Value(Uncoordinated(Superseded)); [2] Value(Computed(1))"),
        ("join 1 & join 2 strict, follow 1, join 3",            "invalidated",       "leave table; [2, 3] Outdated; begin 2 awaiting 5"),
        ("join 1, follow 1, invalidated, follow 2",             "invalidated",       ""),
        ("join 1, follow 1, invalidated, follow 2",             "landed 5 record",   "[1] Value(Elsewhere)"),
        ("join 1, follow 1, invalidated",                       "lead 2",            "work 1"), // No result will come.
        // A job asks the store, because a purge of everything sends the same notice.
        ("join 1 strict, lead 1",                               "invalidated & wait 0", "renew 1"),
        // Following.
        ("join 1 within 5 & join 2",                            "follow 1",          "[1] Uncoordinated(Nested)"),
        ("join 1 within 5",                                     "follow 1",          "[1] Uncoordinated(Nested)"),
        ("join 1 within 5, follow 1",                           "join 2",            "begin 2"),
        ("join 1, follow 1",                                    "join 2 within 5",   "[2] Uncoordinated(Nested)"),
        ("join 1, follow 1",                                    "join 2 within 4",   ""),
        ("join 1, lead 1",                                      "join 2 within 10",  "[2] Uncoordinated(Nested)"),
        ("join 1 within 18446744073709551615",                  "follow 1",          "[1] Uncoordinated(Nested)"), // `UNKNOWN_FLIGHT`.
        ("join 1, lead 1 stale 4",                              "join 2 within 10",  "[2] Uncoordinated(Nested)"),
        ("join 1 within 6 & join 2",                            "stale 1",           "[1] Uncoordinated(Nested); [2] Stale"),
        ("join 1 within 5 & join 2",                            "stale 1",           "[1, 2] Stale"),
        ("join 1, follow 1",                                    "landed 5 record",   "[1] Value(Elsewhere)"),
        ("join 1, follow 1",                                    "landed 4 record",   ""),
        ("join 1, follow 1",                                    "landed 5",          "begin 2 following 5"),
        ("join 1, follow 1, wait 900, join 2, landed 5, wait 50","hit 2 age 500",    "[1, 2] Value(Elsewhere)"),
        ("join 1, follow 1",                                    "retry",             "begin 2 following 5"),
        ("join 1, follow 1",                                    "invalidated",       "leave table; begin 2 awaiting 5"),
        ("join 1 & join 2 strict, follow 1",                    "released",          "[2] Refused(Uncacheable); [1] Uncoordinated(Uncacheable)"),
        ("join 1, follow 1",                                    "wait 4000",         "begin 2 following 5"),
        ("join 1, wait 900, follow 1, wait 4000, wait 900, follow 2, wait 4000","wait 900", ""), // The answers do not use up the budget.
        ("join 1, follow 1, wait 4000",                         "hit 2 age 100",     "[1] Value(Elsewhere)"),
        ("join 1, follow 1, wait 2000, join 2, wait 2000",      "hit 2 age 3000",    "[1] Value(Elsewhere); begin 3"),
        ("join 1, follow 1",                                    "wait 3000",         "begin 2 following 5"), // The leader may have died.
        // The store does not answer: the leader is still trusted for a while.
        ("join 1, follow 1, wait 3000",                         "unanswered 2",      ""),
        ("join 1, follow 1, wait 3000",                         "unanswered 2 maybe", "give back 2"),
        ("join 1, follow 1, wait 3000, unanswered 2",           "wait 375",          "begin 3 following 5"),
        ("join 1, follow 1, wait 3000, unanswered 2",           "landed 5 record",   "[1] Value(Elsewhere)"),
        ("join 1, follow 1, wait 3000",                         "wait 2900",         ""),
        ("join 1, follow 1, wait 3000",                         "wait 3000",         "work 1"),
        ("join 1, follow 1, wait 5700",                         "unanswered 2",      "work 1"),
        ("join 1, follow 1, wait 3000",                         "landed 5 record",   "[1] Value(Elsewhere)"),
        ("join 1, follow 1, wait 3000, landed 5 record",        "lead 2",            "give back 2"),
        ("join 1, follow 1, wait 7000",                         "wait 900",          ""), // The timer fired late.
        ("join 1 & join 2 strict, follow 1, wait 3000",         "wait 3000",         "[2] Refused(Unavailable); work 1"),
        ("join 1, follow 1, leave 1",                           "wait 4000",         ""),
        ("join 1, follow 1, leave 1",                           "join 2",            "begin 2"),
        // Finishing.
        ("join 1, lead 1, value",                               "join 2",            ""),
        ("join 1, lead 1, value, join 2",                       "stored 1",          "begin 2"),
        ("join 1, lead 1, value, join 2",                       "wait 1000",         "give back 1; work 2"),
        ("join 1 strict, lead 1, value",                        "stored 1",          "[1] Value(Landed)"),
        ("join 1 strict, lead 1, value",                        "superseded 1",      "[1] Refused(Superseded); hand over 1"),
        ("join 1 strict, lead 1, value, join 2",                "wait 1000",         "give back 1; [1] Refused(Unavailable); work 2"),
        ("join 1 strict, lead 1, value, leave 1",               "stored 1",          ""),
        ("join 1, lead 1, value, uncompleted 1",                "wait 250",          "complete 1"),
        ("join 1, lead 1, value, uncompleted 1, wait 250, uncompleted 1","wait 250", ""),
        ("join 1, lead 1, value, uncompleted 1, wait 250, uncompleted 1","wait 500", "complete 1"),
        ("join 1 strict, lead 1, value, wait 12000",             "uncompleted 1",     "[1] Refused(Unavailable)"),
        ("join 1 & join 2, lead 1, error",                      "aborted 1",         "begin 2"),
        ("join 1 & join 2, lead 1, error, unaborted 1",         "wait 250",          "abort 1 Error"),
        ("join 1, lead 1, error",                               "stored 1",          ""),
    ];
    let mut wrong = Vec::new();
    for (before, now, commands) in rows {
        let (mut flight, mut clock) = (Flight::new(TIMING), Instant::from_micros(1_000_000));
        for command in before.split(", ").filter(|command| !command.is_empty()) {
            run(&mut flight, &mut clock, command);
        }
        let actual = run(&mut flight, &mut clock, now);
        if actual != commands {
            wrong.push(format!("after [{before}]: {now}\n    expected {commands}\n    but got  {actual}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Fails if a replica does not notify others after a lost answer, because its own callers have much time.
#[test]
fn end_of_work_is_reported_again_within_the_lease() {
    let (mut flight, mut clock) =
        (Flight::new(Timing { budget: Duration::MAX, ..TIMING }), Instant::from_micros(1_000_000));
    for (event, commands) in [
        ("join 1", "begin 1"),
        ("lead 1", "work 1"),
        ("value", "[1] Value(Computed(1)); complete 1"),
        ("uncompleted 1", ""),
        ("wait 1500", "complete 1"),
    ] {
        assert_eq!(run(&mut flight, &mut clock, event), commands, "{event}");
    }
}

/// Fails if a caller whose work has started receives the stale record. Threads read the clock before they lock the flight, so an event
/// from within the stale window can follow one from after its end.
#[test]
fn runner_takes_no_stale_record_when_clock_readings_are_reordered() {
    let mut flight = Flight::new(TIMING);
    let mut early = Instant::ZERO;
    for event in ["join 1", "lead 1 stale 1", "wait 999", "join 2"] {
        run(&mut flight, &mut early, event);
    }

    let mut late = early.after(Duration::from_millis(1));
    assert_eq!(run(&mut flight, &mut late, "impatient 2"), "work 2");
    assert_eq!(run(&mut flight, &mut early, "held 1"), "");
}

/// Fails if work that keeps failing runs more than three at a time, or more than one at a time for a crowd.
#[test]
fn failing_work_runs_three_at_a_time_if_at_most_eight_wait() {
    for (waiting, runners) in [(2, 2), (3, 3), (8, 3), (9, 1), (100, 1)] {
        let mut flight = Flight::new(TIMING);
        let mut now = Instant::from_micros(1_000_000);
        for command in ["join 1", "follow 1", "retry"] {
            run(&mut flight, &mut now, command);
        }
        for caller in 2..=waiting {
            run(&mut flight, &mut now, &format!("join {caller}"));
        }

        let commands = run(&mut flight, &mut now, "lead 2 failures 9");
        assert_eq!(commands.matches("work").count(), runners, "{waiting} wait: {commands}");
    }
}

/// Fails if the short lease that a departing leader leaves to its hedge expires, because the notice came before the grant.
#[test]
fn hedge_renews_immediately_if_a_notice_has_overtaken_its_grant() {
    for (meanwhile, commands) in [("wait 0", "work 1"), ("retry, follow 3", "work 1; renew 2")] {
        let mut flight = Flight::new(Timing { hedges: true, ..TIMING });
        let mut now = Instant::ZERO;
        run(&mut flight, &mut now, "join 1");
        flight.handle(now, Input::GivenUp(1, Fence(5)));
        run(&mut flight, &mut now, "follow 1");
        flight.handle(now, Input::RoomForHedge);
        assert_eq!(run(&mut flight, &mut now, "wait 0"), "hedge 2 of 5");

        for event in meanwhile.split(", ") {
            run(&mut flight, &mut now, event);
        }
        flight.handle(now, Input::Hedged(2, Some(true)));
        assert_eq!(run(&mut flight, &mut now, "wait 0"), commands);
    }
}
