//! Leading, following, and storing results.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::{
    super::{Backend, Begin, Begun, Completed, Fence, Notice, Reason, Record, Renewed},
    support::{LONG, ask, complete, follow, hit, key, lead, notice, owner, record},
};

/// Fails if the follower receives the result neither with the notice nor with the next begin.
pub async fn flight_returns_result_to_follower<B: Backend>([a, b]: [B; 2]) {
    let key = key("flight");
    let (fence, failures, stale, _watch) = lead(&a, &key, ask(1)).await;
    assert!(fence > Fence::NONE && failures == 0 && stale.is_none());
    let (followed, left, mut watch) = follow(&b, &key, ask(2)).await;
    assert_eq!(followed, fence);
    assert!(left <= LONG && left > LONG / 2);
    let completed = complete(&a, &key, owner(1), fence, record("body", LONG, Duration::ZERO)).await;
    assert_eq!(completed, Completed::Stored);
    let Notice::Landed(landed, found) = notice(&mut watch).await else { panic!("expected the notice of a result") };
    assert_eq!(landed, fence);
    if let Some(found) = found {
        assert_eq!((found.fence, &found.payload[..]), (fence, &b"body"[..]));
    }
    assert_eq!(&hit(&b, &key, ask(3)).await.payload[..], b"body");
}

/// Fails if a fresh record is not returned to every caller.
pub async fn fresh_record_is_a_hit<B: Backend>([a, b]: [B; 2]) {
    let key = key("hit");
    let (fence, ..) = lead(&a, &key, ask(1)).await;
    complete(&a, &key, owner(1), fence, record("body", LONG, Duration::ZERO)).await;
    for number in 2..5 {
        for replica in [&a, &b] {
            let found = hit(replica, &key, ask(number)).await;
            assert_eq!((found.fence, &found.payload[..]), (fence, &b"body"[..]));
            assert!(found.is_fresh());
        }
    }
}

/// Fails if the record does not reach a follower, or if it reaches a later caller.
pub async fn record_without_ttl_is_a_hit_for_followers_only<B: Backend>([a, b]: [B; 2]) {
    let key = key("followers");
    let (fence, ..) = lead(&a, &key, ask(1)).await;
    let (followed, ..) = follow(&b, &key, ask(2)).await;
    complete(&a, &key, owner(1), fence, record("body", Duration::ZERO, Duration::ZERO)).await;
    let found = hit(&b, &key, Begin { followed, ..ask(3) }).await;
    assert_eq!(&found.payload[..], b"body");
    let (next, ..) = lead(&b, &key, ask(4)).await;
    assert!(next > fence);
}

/// Fails if a result is stored that no replica waits for, or if a waiting replica that missed the notice does not find it.
pub async fn result_without_lifetime_is_stored_for_waiting_replicas<B: Backend>([a, b]: [B; 2]) {
    for (name, payload) in [("small", "body".into()), ("large", Bytes::from(vec![1; 100_000]))] {
        let key = key(name);
        let (lifetimes, cost, trace, tags) = Default::default();
        let unkept = Record { lifetimes, cost, trace, tags, payload: payload.clone() };
        let (fence, ..) = lead(&a, &key, ask(1)).await;
        assert_eq!(complete(&a, &key, owner(1), fence, unkept.clone()).await, Completed::Stored);
        assert!(b.get(&key).await.unwrap().is_none());
        let (fence, ..) = lead(&a, &key, ask(2)).await;
        let (followed, ..) = follow(&b, &key, ask(3)).await;
        assert_eq!(complete(&a, &key, owner(2), fence, unkept).await, Completed::Stored);
        assert_eq!(hit(&b, &key, Begin { followed, ..ask(4) }).await.payload, payload);
    }
}

/// Fails if two callers refresh a stale record, or if a failed refresh deletes it.
pub async fn stale_record_is_refreshed_by_one_caller<B: Backend>([a, b]: [B; 2]) {
    let key = key("stale");
    let (fence, ..) = lead(&a, &key, ask(1)).await;
    complete(&a, &key, owner(1), fence, record("old", Duration::ZERO, LONG)).await;
    let (next, _, stale, _watch) = lead(&a, &key, ask(2)).await;
    assert_eq!(&stale.expect("the leader receives the old record").payload[..], b"old");
    match b.begin(&key, ask(3)).await.unwrap() {
        Begun::Stale(found) => assert_eq!((found.fence, &found.payload[..]), (fence, &b"old"[..])),
        other => panic!("expected the stale record, got {other:?}"),
    }
    // The refresh fails.
    a.abort(&key, owner(2), Reason::Retry).await.unwrap();
    let (last, _, stale, _watch) = lead(&b, &key, ask(4)).await;
    assert!(stale.is_some() && last > next);
    complete(&b, &key, owner(4), last, record("new", LONG, Duration::ZERO)).await;
    assert_eq!(&hit(&a, &key, ask(5)).await.payload[..], b"new");
}

/// Fails if two callers refresh a fresh record, if others do not receive it meanwhile, or if it is refreshed after it was replaced.
pub async fn fresh_record_is_refreshed_early_by_one_caller<B: Backend>([a, b]: [B; 2]) {
    let key = key("early");
    let (refreshes, ..) = lead(&a, &key, ask(1)).await;
    complete(&a, &key, owner(1), refreshes, record("old", LONG, Duration::ZERO)).await;
    let (fence, _, previous, _watch) = lead(&a, &key, Begin { refreshes, ..ask(2) }).await;
    assert_eq!(&previous.expect("the leader receives the old record").payload[..], b"old");
    assert!(matches!(b.begin(&key, Begin { refreshes, ..ask(3) }).await.unwrap(), Begun::Stale(_)));
    assert_eq!(&hit(&b, &key, ask(4)).await.payload[..], b"old");
    complete(&a, &key, owner(2), fence, record("new", LONG, Duration::ZERO)).await;
    assert_eq!(&hit(&b, &key, Begin { refreshes, ..ask(5) }).await.payload[..], b"new");
}

/// Fails if a begin whose answer was lost gets another answer when it is retried.
pub async fn retried_begin_leads_again<B: Backend>([a, b]: [B; 2]) {
    let key = key("retried begin");
    let (fence, ..) = lead(&a, &key, ask(1)).await;
    assert_eq!(lead(&a, &key, ask(1)).await.0, fence);
    assert_eq!(follow(&b, &key, ask(2)).await.0, fence);
}

/// Fails if a retried completion sends its notice twice, or if it affects a newer flight.
pub async fn retried_completion_is_stored_once<B: Backend>([a, b]: [B; 2]) {
    let key = key("retried completion");
    let (fence, ..) = lead(&a, &key, ask(1)).await;
    let body = record("body", Duration::ZERO, Duration::ZERO);
    assert_eq!(complete(&a, &key, owner(1), fence, body.clone()).await, Completed::Stored);
    let (next, ..) = lead(&b, &key, ask(2)).await;
    let (_, _, mut watch) = follow(&a, &key, ask(3)).await;
    assert_eq!(complete(&a, &key, owner(1), fence, body.clone()).await, Completed::Stored);
    // The first notice of the newer flight is its own end.
    assert_eq!(complete(&b, &key, owner(2), next, body).await, Completed::Stored);
    assert!(matches!(notice(&mut watch).await, Notice::Landed(landed, _) if landed == next));
}

/// Fails if a result is stored without a lease, or with the fence of another flight.
pub async fn completion_without_lease_is_superseded<B: Backend>([a, b]: [B; 2]) {
    let key = key("without lease");
    let body = || record("body", LONG, Duration::ZERO);
    assert_eq!(complete(&a, &key, owner(1), Fence(9), body()).await, Completed::Superseded);
    let (fence, ..) = lead(&a, &key, ask(1)).await;
    assert_eq!(complete(&b, &key, owner(2), fence, body()).await, Completed::Superseded);
    assert_eq!(complete(&a, &key, owner(1), fence.next(), body()).await, Completed::Superseded);
    assert!(b.get(&key).await.unwrap().is_none());
    assert_eq!(complete(&a, &key, owner(1), fence, body()).await, Completed::Stored);
}

/// Fails if a replaced leader can store its result.
pub async fn replaced_leader_is_superseded<B: Backend>([a, b]: [B; 2]) {
    let key = key("old leader");
    let (old, ..) = lead(&a, &key, Begin { lease: Duration::from_micros(1), ..ask(1) }).await;
    sleep(Duration::from_millis(2)).await;
    let (new, ..) = lead(&b, &key, ask(2)).await;
    assert!(new > old);
    let stale = record("old", LONG, Duration::ZERO);
    assert_eq!(complete(&a, &key, owner(1), old, stale.clone()).await, Completed::Superseded);
    assert_eq!(complete(&b, &key, owner(2), new, record("new", LONG, Duration::ZERO)).await, Completed::Stored);
    assert_eq!(complete(&a, &key, owner(1), old, stale).await, Completed::Superseded);
    assert_eq!(&hit(&a, &key, ask(3)).await.payload[..], b"new");
}

/// Fails if a leader without a successor cannot store its result after its deadline.
pub async fn leader_after_deadline_stores_its_result<B: Backend>([a, b]: [B; 2]) {
    let key = key("late leader");
    let (fence, ..) = lead(&a, &key, Begin { lease: Duration::from_micros(1), ..ask(1) }).await;
    sleep(Duration::from_millis(2)).await;
    assert_eq!(complete(&a, &key, owner(1), fence, record("late", LONG, Duration::ZERO)).await, Completed::Stored);
    assert_eq!(&hit(&b, &key, ask(2)).await.payload[..], b"late");
}

/// Fails if another owner can renew a lease, or if a lease outlives its flight.
pub async fn lease_is_renewed_by_its_leader_only<B: Backend>([a, b]: [B; 2]) {
    let key = key("renew");
    assert_eq!(a.renew(&key, owner(1), LONG).await.unwrap(), Renewed::Lost);
    let (fence, ..) = lead(&a, &key, Begin { lease: Duration::from_micros(1), ..ask(1) }).await;
    assert_eq!(a.renew(&key, owner(1), LONG).await.unwrap(), Renewed::Held);
    assert_eq!(b.renew(&key, owner(2), LONG).await.unwrap(), Renewed::Lost);
    let (followed, left, _watch) = follow(&b, &key, ask(2)).await;
    assert!(followed == fence && left > LONG / 2);
    a.abort(&key, owner(1), Reason::Abandon).await.unwrap();
    assert_eq!(a.renew(&key, owner(1), LONG).await.unwrap(), Renewed::Lost);
}
