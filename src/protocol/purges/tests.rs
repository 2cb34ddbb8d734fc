use super::*;

fn tags(names: &[&str], last_purge: PurgeNumber) -> Tags {
    Tags { tags: names.iter().map(Tag::new).collect(), last_purge }
}

fn purge(names: &[&str]) -> Purge {
    Purge::Tags(names.iter().map(Tag::new).collect())
}

#[test]
fn purge_concerns_older_results_with_the_tag() {
    let mut list = PurgeList::of_store();
    let before = list.last();
    list.purge(5, &purge(&["a", "b"]));
    for (names, is_purged) in [(&["a"][..], true), (&["c", "b"], true), (&["c"], false), (&[], false)] {
        assert_eq!(list.is_purged(&tags(names, before), None), is_purged, "{names:?}");
        assert!(!list.is_purged(&tags(names, list.last()), None), "{names:?}");
    }
    list.purge(5, &Purge::All);
    assert!(list.is_purged(&tags(&[], before), None) && !list.is_purged(&tags(&["a"], list.last()), None));
}

/// Fails if a copy that has missed an update believes to be complete.
#[test]
fn copy_needs_each_update() {
    let (mut list, mut copy) = (PurgeList::of_store(), PurgeList::of_store());
    let updates = ["a", "b", "c"].map(|tag| list.purge(0, &purge(&[tag])));
    let of_a = tags(&["a"], PurgeNumber::default());
    assert!(!copy.apply(&updates[1]));
    assert!(!copy.is_purged(&of_a, None));
    assert_eq!(updates.each_ref().map(|update| copy.apply(update)), [true; 3]);
    assert!(copy.apply(&updates[0]));
    assert_eq!(copy.last(), list.last());
    assert!(copy.is_purged(&of_a, None));
    list.purge(0, &purge(&["d"]));
    assert!(!copy.apply(&list.purge(0, &Purge::All)), "a job may have the tag");
    assert!(copy.apply(&PurgeUpdate::restart(list.last())));
}

/// Fails if a result returns after its purge was forgotten, or if forgetting concerns results without tags.
#[test]
fn forgotten_purges_stay_valid() {
    let mut list = PurgeList::of_store();
    let old = tags(&["0"], list.last());
    for number in 0..=PurgeList::CAPACITY + PurgeList::CAPACITY / 8 {
        list.purge(0, &purge(&[&number.to_string()]));
    }
    assert!(list.tags.len() == PurgeList::CAPACITY && !list.tags.contains_key(&Tag::new("0")));
    assert!(!list.is_purged(&tags(&[], old.last_purge), None));
    assert!(list.is_purged(&old, None) && !list.is_purged(&tags(&["0"], list.last()), None));
}

/// Fails if a result outlives the loss of the list that may have purged it, if a job without tags runs again, or if keys miss twice.
#[test]
fn restarted_list_purges_everything_but_jobs_without_tags() {
    let mut list = PurgeList::of_store();
    let before = list.last();
    assert!(list.apply(&PurgeUpdate::restart(PurgeNumber(100))));

    let tag = Tag::new("a");
    for (tags, is_purged) in [(vec![], true), (vec![tag], true), (vec![Tag::JOB, tag], true), (vec![Tag::JOB], false)] {
        let old = Tags { tags, last_purge: before };
        assert_eq!(list.is_purged(&old, None), is_purged, "{old:?}");
        assert!(!list.is_purged(&Tags { last_purge: list.last(), ..old }, None));
    }
}

/// Fails if a flush closes a window, or if a failing write after it expires nothing.
#[test]
fn restarted_list_keeps_windows() {
    let tag = Tag::new("a");
    for kind in [WriteKind::Removed, WriteKind::Accepted, WriteKind::Expired, WriteKind::Unknown] {
        let mut list = PurgeList::of_store();
        list.purge(100, &Purge::Tags(tag.entries(kind).collect()));
        let before = list.writes([tag]);
        assert!(list.apply(&PurgeUpdate::restart(PurgeNumber(200))));
        assert_eq!(list.writes([tag]), before, "{kind:?}");

        let result = tags(&["a"], list.last());
        let expires = |list: &PurgeList| list.expiry(&result, None, Instant::from_micros(400)).is_some();
        assert!(!list.is_purged(&result, None) && !expires(&list), "{kind:?}");
        list.purge(300, &Purge::Tags(tag.entries(WriteKind::Unknown).collect()));
        assert!(expires(&list), "{kind:?}");
    }
}
