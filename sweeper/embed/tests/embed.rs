//! The facade, used as an application would.

use futures_util::{FutureExt, StreamExt};
use std::path::Path;
use std::time::{Duration, Instant};
use strandline::{Codec, Offset, Store, pending::block_on};
use strandline_embed::{Bound, Builder, Cleanup, Config, Error, Header, Log, Policy, Record, Strandline};

type Test = Result<(), Box<dyn std::error::Error>>;

fn builder(directory: &Path) -> Builder {
    Strandline::builder(directory.join("data")).options(|options| options.journal_bytes(1 << 20))
}

fn offsets(log: &Log, from: u64) -> Vec<u64> {
    log.records(from).map(|entry| entry.expect("a record").offset()).collect()
}

fn append_sealed(log: &Log, keys: &str) -> Test {
    for key in keys.as_bytes().chunks(1) {
        log.append_record(&Record { key: Some(key), value: Some(b"v"), ..Record::default() })?;
        log.engine().seal().wait()?;
    }
    Ok(())
}

#[track_caller]
fn sweep_until(store: &Strandline, is_done: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < Duration::from_secs(30), "timed out");
        store.with(|_, sweeper| sweeper.nudge()).expect("open");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn records_start_at_the_exact_offset_and_stop_at_the_end_or_an_error() -> Test {
    let directory = tempfile::tempdir()?;
    let log = builder(directory.path()).open()?.log("t", 0)?; // The log keeps the store open.
    let (mut batch, headers) = (log.engine().batch(), [Header { name: b"h", value: None }]);
    for value in [Some(&[1; 500][..]), Some(b""), None] {
        batch.push(&Record { key: Some(b"k"), value, headers: &headers, timestamp_ms: Some(7) })?;
    }
    log.engine().append_blocking(batch.build_compressed(Codec::Lz4)?)?;
    let records = log.records(1);
    assert_eq!(log.append("later")?, 3);
    let read = records.collect::<Result<Vec<_>, _>>()?;
    assert_eq!(
        read.iter().map(|entry| (entry.offset(), entry.value())).collect::<Vec<_>>(),
        [(1, Some(&b""[..])), (2, None)]
    );
    assert_eq!(
        (read[1].key(), read[1].timestamp_ms(), read[1].headers().collect()),
        (Some(&b"k"[..]), 7, headers.to_vec())
    );
    assert!(matches!(log.records(9).collect::<Vec<_>>()[..], [Err(Error::Read(_))]));
    Ok(())
}

#[test]
fn retention_is_enforced_and_the_file_overrides_it() -> Test {
    let directory = tempfile::tempdir()?;
    let (file, expiring) =
        (directory.path().join("store.toml"), || builder(directory.path()).retention(Duration::ZERO));
    std::fs::write(&file, "[retention]\nmax_age_ms = 'OFF'\nmax_bytes = 200")?;
    let store = expiring().config_file(&file).open()?;
    let (log, retention) = (store.log("t", 0)?, store.with(|store, _| store.policies().default_retention())?);
    assert_eq!((retention.max_age_ms, retention.max_bytes), (None, Some(200)));
    append_sealed(&log, "abc")?;
    sweep_until(&store, || log.offsets().start >= 2);
    store.close()?;
    let store = expiring().open()?;
    let log = store.log("t", 0)?;
    sweep_until(&store, || log.offsets() == (3..3));
    assert_eq!(store.with(|store, _| store.segment_max_age_ms())?, Some(60_000));
    Ok(())
}

#[test]
fn streams_wait_for_records_and_closing_ends_every_clone() -> Test {
    fn run<T>(future: impl Future<Output = T> + Send) -> T {
        block_on(future)
    }
    let directory = tempfile::tempdir()?;
    let store = run(builder(directory.path()).admin_socket().open_async())?;
    let log = run(store.log_async("t", 3))?;
    let (mut records, mut batches) =
        (log.follow(0), log.engine().follower(Offset(0)).map(|read| read.ok().map(|read| read.next)));
    assert!(records.next().now_or_never().is_none() && batches.next().now_or_never().is_none());
    run(log.append_async("a"))?;
    assert_eq!(
        (run(records.next()).expect("a record")?.value(), run(batches.next())),
        (Some(&b"a"[..]), Some(Some(Offset(1))))
    );
    run(store.clone().close_async())?;
    assert!(matches!(store.log("t", 3), Err(Error::Closed)) && log.append("b").is_err());
    assert_eq!((run(batches.collect::<Vec<_>>()), run(records.count())), (vec![None], 0));
    assert_eq!(offsets(&builder(directory.path()).open()?.log("t", 3)?, 0), [0]);
    Ok(())
}

#[test]
fn the_high_watermark_bounds_compaction_and_retention_and_a_replica_copies_the_result() -> Test {
    let directory = tempfile::tempdir()?;
    let store = builder(directory.path()).configure(|config| config.pin_bytes_max = 1).open()?;
    let (log, replica) = (store.log("t", 0)?, store.log("copy", 0)?);
    append_sealed(&log, "baaab")?;
    log.engine().set_high_watermark(Some(Offset(3))).wait()?;
    store.set_policy("t", &Policy { cleanup: Some(Cleanup::Compact), ..Policy::default() })?;
    sweep_until(&store, || offsets(&log, 0) == [0, 2]);
    for _ in 0..5 {
        let update = block_on(log.engine().fetch_for_replica(replica.engine().replica_position(), 1))?;
        block_on(replica.engine().replicate(&update))?;
    }
    assert_eq!((offsets(&replica, 0), replica.engine().latest()), (vec![0, 2], Offset(5)));
    store.set_policy("t", &Policy::default().with_max_bytes(0).with_cleanup(Cleanup::Delete))?;
    sweep_until(&store, || log.offsets().start == 3);
    let explained = store.with(|_, sweeper| sweeper.explain_log(log.engine().id()))??.expect("a log");
    assert!(explained.segments.iter().any(|segment| segment.to_string().contains("high watermark")), "{explained:?}");
    log.engine().advance_high_watermark(Offset(9));
    sweep_until(&store, || log.offsets() == (5..5));
    Ok(())
}

#[test]
fn a_bare_store_knows_that_nothing_enforces_its_policies() -> Test {
    let directory = tempfile::tempdir()?;
    let (store, policy) = (builder(directory.path()).open()?, Policy { max_bytes: Bound::Is(1), ..Policy::default() });
    assert!(
        store.set_policy("t", &policy).is_err()
            && store.with(|store, _| store.policies().stored().definitions.is_empty())?
    );
    store.log("t", 0).and_then(|_| store.set_policy("t", &policy))?;
    assert!(!store.with(|store, _| store.policies().are_unenforced())?);
    store.close()?;
    assert!(Store::open(Config::new(directory.path().join("data")))?.policies().are_unenforced());
    Ok(())
}

#[test]
fn deleting_a_topic_deletes_its_own_policy() -> Test {
    let directory = tempfile::tempdir()?;
    let store = builder(directory.path()).open()?;
    store.log("t", 0).and_then(|_| store.set_policy("t", &Policy::default()))?;
    store.delete_topic("t").and_then(|()| store.delete_topic("t"))?;
    assert!(store.with(|store, _| store.policies().stored().definitions.is_empty())?);
    Ok(())
}

#[test]
fn one_call_appends_to_many_logs_in_order_beyond_the_queues_capacity() -> Test {
    let directory = tempfile::tempdir()?;
    let store = builder(directory.path()).configure(|config| config.outstanding_max = 8).open()?;
    let logs = [store.log("t", 0)?, store.log("t", 1)?];
    let batches = (0..41u8).map(|number| {
        let (log, value) = (&logs[usize::from(number % 2)], [number]);
        let mut batch = log.batch();
        if number < 40 {
            batch.push(&Record { value: Some(&value), ..Record::default() }).expect("fits");
        }
        (log, batch)
    });
    let mut results = store.append_many(batches);
    assert!(results.pop().is_some_and(|empty| empty.is_err()));
    assert!(results.into_iter().map(|result| result.expect("durable").start).eq((0..40).map(|number| number / 2)));
    assert!(
        logs[1].records(0).map(|entry| entry.expect("a record").value().expect("a value")[0]).eq((1..40).step_by(2))
    );
    Ok(())
}

#[test]
fn batches_and_subscriptions_start_at_the_exact_offset_and_share_their_bytes() -> Test {
    let directory = tempfile::tempdir()?;
    let logs = builder(directory.path()).open()?.create_topic("t", 3, &Policy::default())?;
    let mut subscription = strandline_embed::Subscription::new();
    subscription.insert(0, &logs[0], 0);
    assert_eq!(subscription.ready(Some(Duration::ZERO)), [0; 0]);
    for codec in [Codec::None, Codec::Lz4] {
        let mut batch = logs[1].batch().compressed(codec);
        (0..3).try_for_each(|byte| {
            batch.push(&Record { key: Some(b"k"), value: Some(&[byte; 99]), ..Record::default() })
        })?;
        logs[1].append_batch(batch)?;
    }
    subscription.insert(1, &logs[1], 1);
    let mut follow = logs[1].follow(1);
    drop(logs);
    assert_eq!(subscription.ready(None), [1]);
    let followed = [(); 2].map(|()| block_on(follow.next_batch()).expect("a batch").expect("a read"));
    for batches in [subscription.read(&1)?, followed.into()] {
        assert_eq!(Vec::from_iter(batches.iter().map(ExactSizeIterator::len)), [2, 3]);
        for entry in batches.into_iter().flatten() {
            let value = entry.shared_value().expect("a value");
            assert_eq!(*value, [entry.offset() as u8 % 3; 99]);
            assert_eq!(entry.value().map(<[u8]>::as_ptr), Some(value.as_ptr()));
            assert_eq!(entry.shared_key().as_deref(), Some(&b"k"[..]));
        }
    }
    assert_eq!(subscription.remove(&1), Some(6));
    Ok(())
}

#[test]
fn a_subscription_decompresses_a_bounded_amount_per_read() -> Test {
    let directory = tempfile::tempdir()?;
    let log = builder(directory.path()).open()?.log("t", 0)?;
    let value = vec![0; 512 << 10];
    for _ in 0..40 {
        let mut batch = log.batch().compressed(Codec::Lz4);
        batch.push(&Record { value: Some(&value), ..Record::default() })?;
        log.append_batch(batch)?;
    }
    let mut subscription = strandline_embed::Subscription::new();
    subscription.insert((), &log, 0);
    for offsets in [0..31, 31..40] {
        assert_eq!(subscription.ready(Some(Duration::ZERO)).len(), 1);
        let entries = subscription.read(&())?.into_iter().flatten();
        assert_eq!(Vec::from_iter(entries.map(|entry| entry.offset())), Vec::from_iter(offsets));
    }
    Ok(())
}
