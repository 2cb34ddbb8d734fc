//! The transitions of a slot, as a table: the operations before, the operation now, and the answer of the store.
//!
//! Owners are letters, and each has its own inbox. Fences are numbered in the order of their issue. A lease lasts 6 s. A
//! record is fresh for 2 s, and stale for another 3 s.

use super::*;

const START: u64 = 1_000_000;

const LEASE: Duration = Duration::from_secs(6);

const STATE_RETENTION: Duration = Duration::from_secs(60);

const LIFETIMES: Lifetimes =
    Lifetimes { fresh: Duration::from_secs(2), stale: Duration::from_secs(3), keep: Duration::from_secs(7) };

struct Table {
    slot: Slot,
    now: Instant,
    fences: Vec<Fence>,
    led: std::collections::BTreeMap<char, Fence>,
    /// The inboxes of which it is known that they receive notices, or that they do not.
    receives: std::collections::BTreeMap<char, bool>,
}

impl Table {
    fn new() -> Self {
        let now = Instant::from_micros(START);
        Self { slot: Slot::default(), now, fences: Vec::new(), led: Default::default(), receives: Default::default() }
    }

    fn number(&mut self, fence: Fence) -> usize {
        let known = self.fences.iter().position(|known| *known == fence);
        1 + known.unwrap_or_else(|| {
            assert!(self.fences.iter().all(|known| *known < fence), "fence {fence} is not greater than all before");
            self.fences.push(fence);
            self.fences.len() - 1
        })
    }

    fn describe(notices: &Notices) -> String {
        notices
            .iter()
            .map(|(inbox, notice)| {
                let notice = match notice {
                    Notice::Landed(..) => "landed",
                    Notice::Retry => "retry",
                    Notice::Uncacheable(_) => "uncacheable",
                    Notice::Invalidated => "invalidated",
                };
                format!(", {} gets {notice}", char::from(inbox.0[0]))
            })
            .collect()
    }

    /// Runs operations that are separated by commas, and returns the answer to the last one.
    fn run_all(&mut self, commands: &str) -> String {
        commands.split(", ").fold(String::new(), |_, command| self.run(command))
    }

    fn run(&mut self, command: &str) -> String {
        let words: Vec<_> = command.split(' ').collect();
        let letter = words.get(1).and_then(|word| word.chars().next()).unwrap_or('-');
        let owner = Owner(letter as u128);
        let now = self.now;
        match words[0] {
            "begin" => {
                let fence_after = |word| match words.get(2..4) {
                    Some([name, number]) if *name == word => self.fences[number.parse::<usize>().unwrap() - 1],
                    _ => Fence::NONE,
                };
                let (followed, refreshes) = (fence_after("following"), fence_after("refreshing"));
                let inbox = Inbox([letter as u8; 12]);
                let begin = Begin { owner, lease: LEASE, followed, refreshes, expects_record: true };
                let receives = |inbox: Inbox| self.receives.get(&char::from(inbox.0[0])).copied();
                match self.slot.begin(now, inbox, begin, STATE_RETENTION, receives) {
                    Begun::Hit(record) => {
                        let fresh = if record.is_fresh() { " fresh" } else { "" };
                        format!("hit {}{fresh}", self.number(record.fence))
                    }
                    Begun::Lead { fence, failures, is_uncacheable, previous, .. } => {
                        self.led.insert(letter, fence);
                        let over = previous.map_or(String::new(), |old| format!(" over {}", self.number(old.fence)));
                        let failures = if failures > 0 { format!(" after {failures}") } else { String::new() };
                        let alone = if is_uncacheable { " alone" } else { "" };
                        format!("lead {}{failures}{over}{alone}", self.number(fence))
                    }
                    Begun::Follow { fence, left, .. } => {
                        format!("follow {} for {}", self.number(fence), left.as_secs())
                    }
                    Begun::Stale(record) => format!("stale {}", self.number(record.fence)),
                    Begun::Uncacheable(time) => format!("uncacheable for {}", time.as_secs()),
                    Begun::Poisoned => "poisoned".into(),
                }
            }
            "renew" => format!("{:?}", self.slot.renew(now, Inbox([letter as u8; 12]), owner, LEASE, STATE_RETENTION))
                .to_lowercase(),
            "complete" => {
                let fence = match words.get(3) {
                    Some(number) => self.fences[number.parse::<usize>().unwrap() - 1],
                    None => self.led[&letter],
                };
                let lifetimes = if words.contains(&"unkept") { Lifetimes::default() } else { LIFETIMES };
                let (completed, notices) = self.slot.complete(now, owner, fence, lifetimes);
                format!("{completed:?}").to_lowercase() + &Self::describe(&notices)
            }
            "abort" => {
                let reason = match words[2] {
                    "retry" => Reason::Retry,
                    "abandon" => Reason::Abandon,
                    _ => {
                        let (waited, evicts) = (words.contains(&"waited"), words.contains(&"evicts"));
                        Reason::Uncacheable(Uncacheable { ttl: Duration::from_secs(3), waited, evicts })
                    }
                };
                "done".to_owned() + &Self::describe(&self.slot.abort(now, owner, reason, STATE_RETENTION))
            }
            "invalidate" => "done".to_owned() + &Self::describe(&self.slot.invalidate(now, STATE_RETENTION)),
            "put" => {
                let (fence, notices) = self.slot.put(now, LIFETIMES, STATE_RETENTION);
                format!("put {}", self.number(fence)) + &Self::describe(&notices)
            }
            "get" => self.slot.get(now).map_or("nothing".into(), |record| {
                format!("{} of {}", self.number(record.fence), record.age.as_secs())
            }),
            "absent" | "present" => {
                self.receives.insert(letter, words[0] == "present");
                String::new()
            }
            "wait" => {
                self.now = now.after(Duration::from_secs(words[1].parse().unwrap()));
                String::new()
            }
            "back" => {
                self.now = now.before(Duration::from_secs(words[1].parse().unwrap()));
                String::new()
            }
            "evict" => {
                if words[1] != "record" {
                    self.slot.evict_state();
                }
                if words[1] != "state" {
                    self.slot.remove_record();
                }
                self.now = now.after(Duration::from_millis(1));
                String::new()
            }
            other => panic!("unknown operation: {other}"),
        }
    }
}

#[test]
fn slot_follows_its_transition_table() {
    #[rustfmt::skip]
    let rows = [
        // operations before                                   | operation now       | answer
        // A free key, and one that is led.
        ("",                                                    "begin a",            "lead 1"),
        ("begin a",                                             "begin a",            "lead 1"),
        ("begin a, wait 2",                                     "begin b",            "follow 1 for 4"),
        ("begin a, wait 2, renew a",                            "begin b",            "follow 1 for 6"),
        ("begin a, wait 5",                                     "begin b",            "follow 1 for 1"),
        // From its deadline on, a leader may be replaced.
        ("begin a, wait 6",                                     "begin b",            "lead 2 after 1"),
        ("begin a, wait 6",                                     "renew a",            "held"),
        ("begin a, wait 6",                                     "complete a",         "stored"),
        ("begin a, begin c, wait 6, begin b",                   "complete b",         "stored, c gets landed"),
        ("begin a, wait 6, begin b",                            "renew a",            "lost"),
        ("begin a, wait 6, begin b",                            "complete a",         "superseded"),
        ("begin a, wait 6, begin b",                            "abort a retry",      "done"),
        ("begin a, wait 6, begin b, abort a retry",             "renew b",            "held"),
        ("begin a, wait 6, begin b, wait 6",                    "begin c",            "lead 3 after 2"),
        ("begin a, wait 6, begin b, wait 6, begin c, wait 6",   "begin d",            "poisoned"),
        ("begin a, wait 6, begin b, wait 6, begin c, wait 6, begin d", "renew c",     "lost"),
        ("begin a, wait 6, begin b, wait 6, begin c, wait 6, begin d, wait 61", "begin e", "lead 4"),
        // The lease of a leader without an inbox ends soon, unless the leader has another one by then.
        ("begin a, absent a",                                   "begin b",            "follow 1 for 0"),
        ("begin a, absent a, begin b, wait 1",                  "begin b",            "lead 2 after 1"),
        ("begin a, absent a, begin b, renew a, present a, wait 1", "begin b",         "follow 1 for 5"),
        ("begin a, absent b, begin b, wait 1",                  "begin b",            "follow 1 for 5"),
        ("begin a, wait 6, absent a",                           "begin b",            "lead 2 after 1"),
        // One that is only late has not died.
        ("begin a, wait 6, present a",                          "begin b",            "lead 2"),
        ("begin a, wait 5, present a",                          "begin b",            "follow 1 for 1"),
        // The clock steps back.
        ("wait 300, begin a, back 300",                         "begin b",            "follow 1 for 6"),
        ("wait 300, begin a, back 300, begin b, wait 6",        "begin b",            "lead 2 after 1"),
        ("wait 300, begin a, abort a uncacheable waited, begin b, abort b uncacheable, back 300, begin c", "begin d", "uncacheable for 3"),
        // Completing.
        ("begin a",                                             "complete a",         "stored"),
        ("begin a, begin b, begin c",                           "complete a",         "stored, b gets landed, c gets landed"),
        ("begin a, begin b, complete a",                        "complete a",         "stored"),
        ("begin a, begin b",                                    "complete b under 1", "superseded"),
        ("begin a, abort a retry, begin a",                     "complete a under 1", "superseded"),
        ("begin a, evict state",                                "complete a",         "superseded"),
        ("begin a, evict all, begin b",                         "complete a",         "superseded"),
        ("begin a, complete a, wait 5, begin b",                "complete a",         "stored"),
        ("begin a, wait 6, begin b, complete b, wait 2",        "begin c",            "lead 3 over 2"),
        // Records that are fresh, stale or expired, and hits for followers.
        ("begin a, complete a, wait 1",                         "begin b",            "hit 1 fresh"),
        ("begin a, complete a, wait 2",                         "begin b",            "lead 2 over 1"),
        ("begin a, complete a, wait 2, begin b",                "begin c",            "stale 1"),
        ("begin a, complete a, wait 5",                         "begin b",            "lead 2 over 1"),
        ("begin a, complete a, wait 5",                         "begin b following 1", "hit 1"),
        ("begin a, complete a, wait 5, begin b",                "begin c following 2", "follow 2 for 6"),
        ("begin a, complete a, wait 6",                         "get",                "1 of 6"),
        ("begin a, complete a, wait 7",                         "get",                "nothing"),
        ("begin a, complete a, wait 7",                         "begin b following 1", "lead 2"),
        ("begin a, complete a, wait 2, begin b, begin c",       "complete b",         "stored"), // A caller with a stale record gets no notice.
        ("begin a, complete a, wait 2, begin b, abort b retry", "begin c",            "lead 3 after 1 over 1"),
        // Refreshing a fresh record: others receive it meanwhile, and a failure leaves it in place.
        ("begin a, complete a, wait 1",                         "begin b refreshing 1", "lead 2 over 1"),
        ("begin a, complete a, wait 1, begin b refreshing 1",   "begin b refreshing 1", "lead 2 over 1"),
        ("begin a, complete a, wait 1, begin b refreshing 1",   "begin c refreshing 1", "stale 1"),
        ("begin a, complete a, wait 1, begin b refreshing 1",   "begin c",            "hit 1 fresh"),
        ("begin a, complete a, wait 1, begin b refreshing 1, abort b retry", "begin c", "hit 1 fresh"),
        ("begin a, complete a, wait 1, begin b refreshing 1, invalidate", "complete b", "superseded"),
        ("begin a, complete a, wait 1, begin b refreshing 1, complete b", "begin c refreshing 1", "hit 2 fresh"),
        // Aborting.
        ("begin a, begin b",                                    "abort a retry",      "done, b gets retry"),
        ("begin a, begin b",                                    "abort a abandon",    "done, b gets retry"),
        ("begin a, begin b",                                    "abort a uncacheable", "done, b gets retry"),
        ("begin a, begin b, abort a uncacheable, begin b, begin c", "abort b uncacheable", "done, c gets uncacheable"),
        ("begin a, begin b",                                    "abort b retry",      "done"),
        ("begin a, abort a retry",                              "begin b",            "lead 2 after 1"),
        ("begin a, abort a abandon",                            "begin b",            "lead 2"),
        ("begin a, abort a retry, begin b, abort b retry, begin c", "begin d",        "follow 3 for 6"),
        ("begin a, abort a retry, begin b, abort b retry, begin c, abort c retry, begin d", "begin e", "poisoned"),
        ("begin a, abort a retry, begin b, abort b uncacheable", "begin c",          "lead 3"), // It ends a series of failures.
        // Two results in a row that cannot be shared make the key uncacheable. One caller at a time leads and checks.
        ("begin a, abort a uncacheable, begin b, abort b uncacheable", "begin c",     "lead 3"), // No caller waited.
        ("begin a, abort a uncacheable waited, begin b, abort b uncacheable", "begin c", "lead 3 alone"),
        ("begin a, abort a uncacheable waited, begin b, abort b uncacheable, wait 1, begin c", "begin d", "uncacheable for 2"),
        ("begin a, abort a uncacheable waited, begin b, abort b uncacheable, wait 3, begin c", "begin d", "follow 3 for 6"),
        ("begin a, abort a uncacheable waited, begin b, abort b uncacheable, begin c, wait 1, abort c uncacheable, begin d", "begin e", "uncacheable for 3"),
        ("begin a, abort a uncacheable waited, begin b, abort b uncacheable, begin c, complete c unkept, begin d", "begin e", "follow 4 for 6"),
        ("begin a, abort a uncacheable waited, begin b, complete b unkept, begin c, abort c uncacheable", "begin d", "lead 4"),
        ("begin a, complete a, wait 2, begin b, abort b uncacheable waited evicts", "get", "1 of 2"),
        ("begin a, complete a, wait 2, begin b, abort b uncacheable evicts", "get",   "1 of 2"), // A refresh.
        ("begin a, complete a, wait 2, begin b, abort b uncacheable, begin c, abort c uncacheable evicts", "begin d", "lead 4"),
        ("begin a, complete a, wait 5, begin b, abort b uncacheable evicts, begin c, abort c uncacheable evicts", "get", "1 of 5"),
        ("begin a, complete a, wait 2, begin b, abort b uncacheable waited evicts, begin c, abort c uncacheable evicts", "get", "nothing"),
        ("begin a, complete a, wait 2, begin b, abort b uncacheable", "get",          "1 of 2"),
        // A result without a lifetime is stored for waiting replicas only, until the lease ends and a second longer.
        ("begin a, complete a unkept",                          "get",                "nothing"),
        ("begin a, begin b, complete a unkept",                 "begin b following 1", "hit 1"),
        ("begin a, begin b, complete a unkept, wait 6",         "begin b following 1", "hit 1"),
        ("begin a, begin b, complete a unkept, wait 7",         "get",                "nothing"),
        ("begin a, complete a, wait 5, begin b, complete b unkept", "get",            "nothing"),
        ("begin a, abort a retry, begin b, complete b, wait 5, begin c", "begin d",   "follow 3 for 6"),
        // Invalidating and putting.
        ("",                                                    "invalidate",         "done"),
        ("begin a, begin b",                                    "invalidate",         "done, a gets invalidated, b gets invalidated"),
        ("begin a, invalidate",                                 "renew a",            "lost"),
        ("begin a, invalidate",                                 "complete a",         "superseded"),
        ("begin a, invalidate",                                 "begin b",            "lead 2"),
        ("begin a, invalidate, begin b",                        "complete a",         "superseded"),
        ("begin a, invalidate, begin a",                        "complete a under 1", "superseded"),
        ("begin a, complete a, invalidate",                     "begin b following 1", "lead 2"),
        ("begin a, complete a, invalidate",                     "complete a",         "stored"),
        ("begin a, begin b",                                    "put",                "put 2, a gets invalidated, b gets invalidated"),
        ("begin a, begin b, put",                               "begin b following 1", "hit 2 fresh"),
        ("begin a, put",                                        "complete a",         "superseded"),
        ("put, put, evict state, put",                          "get",                "3 of 0"),
        // Fences rise after every loss of data.
        ("begin a, complete a, wait 2, evict state",            "begin b",            "lead 2 over 1"),
        ("begin a, complete a, evict record",                   "begin b",            "lead 2"),
        ("begin a, complete a, evict all",                      "begin b",            "lead 2"),
        ("begin a, abort a uncacheable waited, begin b, abort b uncacheable, evict state", "begin c", "lead 3"),
        ("begin a, evict all",                                  "invalidate",         "done"),
    ];
    for (before, now, answer) in rows {
        let mut table = Table::new();
        for command in before.split(", ").filter(|command| !command.is_empty()) {
            table.run(command);
        }
        assert_eq!(table.run(now), answer, "after [{before}]: {now}");
    }
}

/// Fails if a leader that reconnects in time loses its lease, or if one that does not keeps it.
#[test]
fn absent_leader_has_300_ms_to_reconnect() {
    for (millis, follower, leader) in [(299, "follow 1 for 0", "held"), (300, "lead 2 after 1", "lost")] {
        let mut table = Table::new();
        table.run_all("begin a, absent a, begin b");
        table.now = table.now.after(Duration::from_millis(millis));
        assert_eq!([table.run("begin b"), table.run("renew a")], [follower, leader]);
    }
}

/// The third lease ends after 18 s.
///
/// Fails if the key is led again before a minute has passed since its last lease, or if a stored record prolongs that.
#[test]
fn poison_ends_a_minute_after_the_last_lease() {
    for keep in [0, 3600] {
        let mut table = Table::new();
        let start = table.now;
        table.slot.put(start, Lifetimes { keep: Duration::from_secs(keep), ..Lifetimes::default() }, STATE_RETENTION);
        assert_eq!(table.run_all("begin a, wait 6, begin b, wait 6, begin c, wait 6, begin d"), "poisoned");

        table.now = start.after(Duration::from_secs(18 + 60 - 1));
        assert_eq!(table.run("begin d"), "poisoned");
        assert!(table.run_all("wait 1, begin d").starts_with("lead"), "kept for {keep} s");
    }
}

/// The shorter jump ends the lease, and the longer one the whole state.
///
/// Fails if a jump lets more than one follower lead, lets the replaced leader store its result, or spares a result.
#[test]
fn forward_clock_jump_costs_one_more_leader() {
    for jump in ["wait 10", "wait 3600"] {
        let mut table = Table::new();
        table.run_all("begin a, begin b, begin c");

        table.run(jump);
        assert!(table.run("begin b").starts_with("lead 2"), "{jump}");
        assert_eq!(table.run("begin c"), "follow 2 for 6");
        assert_eq!(table.run("complete a"), "superseded");
        assert!(table.run("complete b").starts_with("stored"), "{jump}");

        table.run(jump);
        assert_eq!(table.run("begin c"), "lead 3");
    }
}

/// Fails if callers wait for a whole lease that a cancelled leader has left to a hedge which no longer runs.
#[test]
fn hedge_that_inherits_a_lease_has_300_ms_to_renew_it() {
    for is_running in [false, true] {
        let now = Instant::from_micros(START);
        let inbox = |replica| Inbox([replica; 12]);
        let begin = |slot: &mut Slot, at, replica: u8| {
            let owner = Owner(replica.into());
            let begin =
                Begin { owner, lease: LEASE, followed: Fence::NONE, refreshes: Fence::NONE, expects_record: true };
            slot.begin(at, inbox(replica), begin, STATE_RETENTION, |_| Some(true))
        };
        let mut slot = Slot::default();
        let Begun::Lead { fence, .. } = begin(&mut slot, now, 1) else { panic!("the key is free") };
        assert!(slot.hedge(now, inbox(2), Owner(2), fence));

        let notices = slot.abort(now, Owner(1), Reason::Abandon, STATE_RETENTION);
        assert!(notices.contains(&(inbox(2), Notice::Retry)));
        if is_running {
            slot.renew(now, inbox(2), Owner(2), LEASE, STATE_RETENTION);
        }
        assert_eq!(matches!(begin(&mut slot, now.after(ABSENCE), 3), Begun::Follow { .. }), is_running);
    }
}
