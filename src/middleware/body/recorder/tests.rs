use bytes::Bytes;
use http_body_util::BodyExt;

use super::*;
use crate::{
    middleware::{
        body::{
            follower::Follower,
            test_body::{End, TestBody, trailers},
        },
        response::{semantics::ResponseSemantics, stored::StoredResponse},
    },
    semantics::freshness::Freshness,
};

/// Returns a body with these chunks, with trailers and a declared length.
fn body<const N: usize>(chunks: [&'static str; N]) -> AnyBody {
    TestBody { has_length: true, ..TestBody::of(chunks, End::Trailers) }.erased()
}

fn setup(max_body: u64) -> (Config, Arc<Storage>) {
    let mut config = Config::new("test", ResponseSemantics::Http);
    config.limits.max_body = max_body;
    (config, Arc::default())
}

#[tokio::test]
async fn complete_body_is_one_chunk_with_its_trailers() {
    let (config, storage) = setup(3);
    let recorded = Recording::new(&config, &storage, body(["ab", "", "c"]), None).start().await;
    let Some(Recorded::Complete(complete)) = recorded else { panic!("{recorded:?}") };
    assert_eq!(complete, (Bytes::from_static(b"abc"), Some(trailers())));
}

/// Fails if the recorder polls a body after its announced end: the client may have left by then.
#[tokio::test(start_paused = true)]
async fn recording_ends_with_the_last_chunk() {
    let (config, storage) = setup(3);
    let recorded =
        Recording::new(&config, &storage, TestBody::of(["abc"], End::Announced).erased(), None).start().await;
    assert!(matches!(recorded, Some(Recorded::Complete(_))), "{recorded:?}");
}

#[tokio::test]
async fn frames_without_data_are_not_recorded() {
    let (config, storage) = setup(3);
    let mut recording = Recording::new(&config, &storage, body([""; 1000]), None);
    let mut body = recording.client(None);
    assert!(matches!(recording.finish().await, Recorded::Complete(_)));
    assert_eq!(body.frame().await.unwrap().unwrap().into_trailers().unwrap(), trailers());
}

/// Fails if data is lost between the recorded part and the rest, or if the length is that of one part.
#[tokio::test]
async fn leader_receives_the_whole_body_if_it_is_too_large() {
    for limit in 0..6 {
        let (config, storage) = setup(limit);
        let mut recording = Recording::new(&config, &storage, body(["ab", "c", "def"]), None);
        assert!(matches!(recording.finish().await, Recorded::OverLimit));
        let body = recording.client(None);
        drop(recording);

        assert_eq!(body.size_hint().exact(), Some(6), "{limit}");
        assert!(!body.is_end_stream() && !body.is_shared());
        let collected = body.collect().await.unwrap();
        assert_eq!(collected.trailers(), Some(&trailers()), "{limit}");
        assert_eq!(collected.to_bytes(), "abcdef", "{limit}");
    }
}

/// Fails if the chunk that exceeds a limit is lost, or if more than this chunk is read.
#[tokio::test]
async fn recorder_stops_reading_above_a_limit() {
    for (max_body, max_buffered, counted) in [(2, 9, 3), (9, 2, 2)] {
        let (mut config, storage) = setup(max_body);
        config.limits.max_buffered = max_buffered;
        let mut recording = Recording::new(&config, &storage, body(["ab", "c", "def"]), None);
        let recorded = recording.finish().await;
        assert!(matches!((&recorded, max_body), (Recorded::OverLimit, 2) | (Recorded::NoRoom, 9)), "{recorded:?}");
        assert_eq!((recording.open().0.length, storage.recorded.used()), (3, counted));

        let body = recording.client(None);
        drop(recording);
        assert_eq!(storage.recorded.used(), 0, "the client has not read the body yet");
        assert_eq!(body.collect().await.unwrap().to_bytes(), "abcdef");
    }
}

#[tokio::test]
async fn all_readers_fail_where_the_body_broke_off() {
    let (config, storage) = setup(9);
    let body = TestBody { has_length: true, ..TestBody::of(["ab"], End::Error) }.erased();
    let mut recording = Recording::new(&config, &storage, body, None);
    let (head, ()) = http::Response::new(()).into_parts();
    let head = StoredResponse::new(&head, Freshness::default(), &[], None, Bytes::new(), None);
    let mut follower = ReplyBody::following(Follower::new(head, recording.hold().reader(), None, None, None));
    assert!(matches!(recording.finish().await, Recorded::Broken));
    let mut leader = recording.client(None);

    let error = "the shared response broke off: send the request again";
    for (body, expected) in [(&mut leader, "gone"), (&mut follower, error)] {
        assert_eq!(body.size_hint().exact(), None);
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "ab");
        assert_eq!(body.size_hint().exact(), None);
        assert!(!body.is_end_stream());
        assert_eq!(body.frame().await.unwrap().unwrap_err().to_string(), expected);
        assert!(body.frame().await.is_none());
        assert!(!body.is_end_stream());
    }
}

/// Fails if a body that has panicked is polled again.
#[tokio::test]
async fn leader_receives_an_error_if_the_body_panics() {
    let (config, storage) = setup(9);
    let mut recording = Recording::new(&config, &storage, body(["ab"]), None);
    let mut body = recording.client(None);
    thread::scope(|scope| {
        let panicking = scope.spawn(move || {
            let _recording = recording;
            panic!("on purpose");
        });
        assert!(panicking.join().is_err());
    });
    assert!(body.frame().await.unwrap().unwrap_err().to_string().contains("panicked"));
}
