//! Decides whether a page is old.
//!
//! Each write changes one *part*, the text of an article or its latest comment, and puts the stamp `~PART.VERSION~` into it. A page is
//! old if it shows a version that another write has certainly replaced: that write was sent after the version was acknowledged, and was
//! itself acknowledged before the read began. Concurrent writes can commit in either order, and one without a response can commit at any
//! time, so neither makes a page old.

use std::collections::HashMap;

use tokio::time::Instant;

#[derive(Default)]
pub struct Oracle {
    /// The writes to each part, from version 1. Version 0 is in the database from the start.
    writes: HashMap<String, Vec<Write>>,
}

struct Write {
    sent: Instant,
    acknowledged: Option<Instant>,
}

impl Oracle {
    /// Records a write that is about to be sent, and returns its version.
    pub fn begin(&mut self, part: &str, now: Instant) -> usize {
        let writes = self.writes.entry(part.to_owned()).or_default();
        writes.push(Write { sent: now, acknowledged: None });
        writes.len()
    }

    pub fn acknowledge(&mut self, part: &str, version: usize, now: Instant) {
        self.writes.get_mut(part).expect("the write has begun")[version - 1].acknowledged = Some(now);
    }

    /// Returns the first acknowledgement of a write that this page lacks. The page is old for each read that began later.
    pub fn outdated_at(&self, page: &str) -> Option<Instant> {
        let stamps = page.split('~').skip(1).step_by(2).map(|stamp| stamp.split_once('.').expect("it is a stamp"));
        // Comments are listed newest first, and only the first one is the current version of their part.
        let count = if page.starts_with('[') { 1 } else { usize::MAX };
        let replaced_at = |(part, version): (_, &str)| self.replaced_at(part, version.parse().expect("it is a number"));
        stamps.take(count).filter_map(replaced_at).min()
    }

    fn replaced_at(&self, part: &str, version: usize) -> Option<Instant> {
        let (earlier, later) = self.writes.get(part)?.split_at(version);
        let committed_by = match earlier.last() {
            Some(shown) => Some(shown.acknowledged?),
            None => None,
        };
        let successors = later.iter().filter(|write| committed_by.is_none_or(|time| time < write.sent));
        successors.filter_map(|write| write.acknowledged).min()
    }
}

pub fn stamp(part: &str, version: usize) -> String {
    format!("~{part}.{version}~")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns an oracle with writes to `part`, each with the second at which it was sent and acknowledged, and its clock.
    fn history(part: &str, writes: &[(u64, Option<u64>)]) -> (Oracle, impl Fn(u64) -> Instant + use<>) {
        let start = Instant::now();
        let at = move |second| start + Duration::from_secs(second);
        let mut oracle = Oracle::default();
        for &(sent, acknowledged) in writes {
            let version = oracle.begin(part, at(sent));
            if let Some(second) = acknowledged {
                oracle.acknowledge(part, version, at(second));
            }
        }
        (oracle, at)
    }

    #[test]
    fn list_is_outdated_by_the_first_write_that_it_lacks() {
        let (oracle, at) = history("a1", &[(0, Some(1)), (2, Some(3))]);
        assert_eq!(oracle.outdated_at("{~a0.0~, ~a1.0~}"), Some(at(1)));
        assert_eq!(oracle.outdated_at("{~a0.0~, ~a1.1~}"), Some(at(3)));
        assert_eq!(oracle.outdated_at("{~a0.0~, ~a1.2~}"), None);
    }

    #[test]
    fn page_is_current_if_the_order_of_writes_is_unknown() {
        let (oracle, _) = history("a1", &[(0, None), (1, Some(4)), (2, Some(3)), (5, None)]);
        for version in 1..=4 {
            assert_eq!(oracle.outdated_at(&stamp("a1", version)), None);
        }
    }

    #[test]
    fn comments_are_judged_by_the_newest() {
        let (oracle, at) = history("c1", &[(0, Some(1))]);
        assert_eq!(oracle.outdated_at("[~c1.1~, ~c1.0~]"), None);
        assert_eq!(oracle.outdated_at("[~c1.0~, ~c1.0~]"), Some(at(1)));
    }
}
