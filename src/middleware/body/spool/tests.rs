use std::{path::Path, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    super::storage::{Space, WINDOW},
    demand::{FREE, MAX_STALL, SETTLE},
    reader::{Next, READ_AHEAD, Reader},
    *,
};
use crate::middleware::limits::Limits;

const CHUNK: usize = 50_000;

const HOUR: Duration = Duration::from_secs(3600);

fn space(limits: Limits) -> Space {
    Space::new(&Arc::default(), &limits)
}

/// Returns bytes in which no two blocks are equal.
fn content(length: usize) -> Bytes {
    let pattern: Vec<_> = (0..=250).collect();
    Bytes::from(pattern.repeat(length / 251 + 1)).slice(..length)
}

/// Fills a spool as a source does. Returns the most bytes that it has had in memory.
fn fill(hold: &Hold, space: &Space, chunks: Vec<Bytes>) -> JoinHandle<usize> {
    let (spool, space) = (Arc::clone(hold.spool()), space.clone());
    tokio::spawn(async move {
        let mut peak = 0;
        for chunk in chunks {
            spool.demand(&space).await;
            peak = peak.max(spool.state().kept());
            spool.push(chunk, SizeHint::new());
        }
        spool.complete();
        peak
    })
}

fn chunks(body: &Bytes) -> Vec<Bytes> {
    body.chunks(CHUNK).map(|chunk| body.slice_ref(chunk)).collect()
}

/// Reads with a pause after each part, and compares with `body`. Returns the number of bytes, and what has ended them.
async fn read(mut reader: Reader, body: Bytes, pause: Duration) -> (usize, Next) {
    loop {
        let position = reader.position() as usize;
        match reader.next(usize::MAX).await {
            Next::Data(data) => assert!(body[position..].starts_with(&data), "wrong bytes at {position}"),
            end => return (position, end),
        }
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

fn assert_free(space: &Space) {
    assert_eq!((space.storage.memory.used(), space.storage.disk.used()), (0, 0));
}

/// Fails if the fast reader waits, if memory grows with the body, or if the slow one loses anything.
#[tokio::test(start_paused = true)]
async fn spool_keeps_the_rest_for_a_slow_reader_on_disk() {
    let (space, body) = (space(Limits::new()), content(3 * WINDOW));
    let hold = Hold::new(SizeHint::new());
    let (fast, slow) = (hold.reader(), hold.reader());
    let source = fill(&hold, &space, chunks(&body));
    drop(hold);

    let start = Instant::now();
    assert_eq!(read(fast, body.clone(), Duration::ZERO).await, (body.len(), Next::End));
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert!(source.await.unwrap() <= WINDOW);
    assert!(space.storage.disk.used() >= body.len() - WINDOW - 2 * CHUNK);

    assert_eq!(read(slow, body.clone(), Duration::ZERO).await, (body.len(), Next::End));
    assert_free(&space);
}

/// Fails if a body is read faster than its fastest client reads it.
#[tokio::test(start_paused = true)]
async fn source_waits_for_the_fastest_reader() {
    let hold = Hold::new(SizeHint::new());
    let reader = hold.reader();
    let source = fill(&hold, &space(Limits::new()), chunks(&content(WINDOW)));
    assert!(timeout(HOUR, source).await.is_err());
    assert_eq!(reader.unread(), READ_AHEAD.next_multiple_of(CHUNK as u64));
}

/// Fails if a reader above the minimum rate is given up, or if one that reads nothing holds up the others for longer than stated.
#[tokio::test(start_paused = true)]
async fn spool_without_room_gives_up_only_readers_below_the_minimum_rate() {
    let small = || Limits::new().max_buffered(8 << 20);
    let without_room =
        [small().max_spooled(0), small().max_spooled(4 * BLOCK), small().spool_dir(Path::new("/dev/null/missing"))];
    for limits in without_room {
        let (space, body) = (space(limits), content(6 << 20));
        let hold = Hold::new(SizeHint::new());
        // 500 kB/s.
        let readers = [Duration::ZERO, Duration::from_millis(100)]
            .map(|pause| tokio::spawn(read(hold.reader(), body.clone(), pause)));
        let stalled = hold.reader();
        let source = fill(&hold, &space, chunks(&body));
        drop(hold);

        let start = Instant::now();
        for reader in readers {
            assert_eq!(reader.await.unwrap(), (body.len(), Next::End));
        }
        assert!(start.elapsed() <= SETTLE + MAX_STALL + Duration::from_secs(13), "{:?}", start.elapsed());
        assert!(source.await.unwrap() <= 1 << 20);
        assert_eq!(read(stalled, body, Duration::ZERO).await, (0, Next::Lost));
        assert_free(&space);
    }
}

/// Fails if readers that have stopped at different positions each cost the others another wait.
#[tokio::test(start_paused = true)]
async fn stalled_readers_are_given_up_together() {
    let (space, body) = (space(Limits::new().max_buffered(32 << 20).max_spooled(0)), content(10 << 20));
    let hold = Hold::new(SizeHint::new());
    let fast = tokio::spawn(read(hold.reader(), body.clone(), Duration::ZERO));
    let mut stalled = [(); 3].map(|()| hold.reader());
    let _source = fill(&hold, &space, chunks(&body));
    drop(hold);

    let start = Instant::now();
    for (number, reader) in (0..).zip(&mut stalled) {
        while reader.position() < number * 1_500_000 {
            reader.next(CHUNK).await;
        }
    }
    assert_eq!((fast.await.unwrap(), start.elapsed()), ((body.len(), Next::End), SETTLE + MAX_STALL));
}

/// Fails if the start is dropped while a reader can still begin, or if it is kept although there is no room.
#[tokio::test(start_paused = true)]
async fn spool_without_room_asks_for_its_holds() {
    let (space, body) = (space(Limits::new().max_buffered(1).max_spooled(0)), content(4 * FREE));
    let hold = Hold::new(SizeHint::new());
    let early = tokio::spawn(read(hold.reader(), body.clone(), Duration::ZERO));
    let _source = fill(&hold, &space, chunks(&body));
    hold.spool().until_closing().await;
    assert!(!hold.spool().is_complete());

    sleep(MAX_STALL / 2).await;
    let late = hold.reader();
    drop(hold);
    assert_eq!(read(late, body.clone(), Duration::ZERO).await, (body.len(), Next::End));
    assert_eq!(early.await.unwrap(), (body.len(), Next::End));
}

/// Fails if a request that has an announcement, and is never polled again, stalls all readers.
#[tokio::test(start_paused = true)]
async fn spool_without_room_gives_up_a_hold_that_stays() {
    let (space, body) = (space(Limits::new().max_buffered(1).max_spooled(0)), content(4 * FREE));
    let hold = Hold::new(SizeHint::new());
    let reader = read(hold.reader(), body.clone(), Duration::ZERO);
    let _source = fill(&hold, &space, chunks(&body));
    assert_eq!(timeout(HOUR, reader).await, Ok((body.len(), Next::End)));
    assert_eq!(hold.reader().next(1).await, Next::Lost);
}

/// A sender labels its data with the position of its reader. Fails if that stands still when the reader is detached during a read, or if
/// the reader then counts as attached again.
#[tokio::test(start_paused = true)]
async fn detached_reader_keeps_counting_and_stays_lost() {
    let (space, body) = (space(Limits::new().max_buffered(1).max_spooled(0)), content(4 * FREE));
    let hold = Hold::new(SizeHint::new());
    let (fast, mut stalled) = (hold.reader(), hold.reader());
    let _source = fill(&hold, &space, chunks(&body));
    drop(hold);
    read(fast, body.clone(), Duration::ZERO).await;

    stalled.skip_to(body.len() as u64);
    assert_eq!((stalled.position(), stalled.is_at_end()), (body.len() as u64, false));
    assert_eq!((stalled.fork().next(1).await, stalled.next(1).await), (Next::Lost, Next::Lost));
}

/// Fails if each token of a long stream takes a part.
#[test]
fn small_chunks_are_merged() {
    let hold = Hold::new(SizeHint::new());
    for _ in 0..100_000 {
        hold.spool().push(Bytes::from_static(b"token"), SizeHint::new());
    }
    assert!(hold.spool().state().parts.len() < 2 * MANY_PARTS);
    assert_eq!(hold.join().0, b"token".repeat(100_000));
}

/// Fails if a boundary between chunks, blocks and trimmed parts loses or repeats a byte.
#[tokio::test(start_paused = true)]
async fn readers_receive_the_body_in_chunks_of_any_size() {
    for seed in 0..40 {
        let mut random = StdRng::seed_from_u64(seed);
        let space = space(Limits::new().max_buffered(random.random_range(1..2 << 20)));
        let body = content(random.random_range(0..4 << 20));
        let mut rest = body.clone();
        let mut chunks = Vec::new();
        while !rest.is_empty() {
            let most = [10, 5000, BLOCK, 8 * BLOCK][random.random_range(0..4)];
            chunks.push(rest.split_to(random.random_range(1..=most).min(rest.len())));
        }

        let hold = Hold::new(SizeHint::new());
        let mut reader = || read(hold.reader(), body.clone(), Duration::from_millis(random.random_range(0..4)));
        let readers = [(); 4].map(|()| tokio::spawn(reader()));
        let _source = fill(&hold, &space, chunks);
        drop(hold);
        for reader in readers {
            assert_eq!(reader.await.unwrap(), (body.len(), Next::End), "seed {seed}");
        }
        sleep(HOUR).await;
        assert_free(&space);
    }
}

/// Fails if a moment without readers closes the spool for good, so that later requests run again although others still read.
#[tokio::test(start_paused = true)]
async fn spool_stays_open_if_a_reader_begins_after_the_first_has_left() {
    let hold = Hold::new(SizeHint::new());
    let spool = Arc::clone(hold.spool());
    let _source = tokio::spawn(async move { spool.until_unshared().await });
    sleep(HOUR).await;

    let follower = hold.reader();
    assert!(timeout(HOUR, hold.spool().until_closing()).await.is_err(), "it closes although somebody reads");
    drop(follower);
    assert!(timeout(HOUR, hold.spool().until_closing()).await.is_ok(), "it stays open although nobody reads");
}
