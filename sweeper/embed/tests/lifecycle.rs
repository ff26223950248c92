//! Opening, closing and reading under pressure.

use std::path::Path;
use std::time::Duration;
use strandline::pending::block_on;
use strandline_embed::{Builder, Codec, Header, Record, Strandline};

type Test = Result<(), Box<dyn std::error::Error>>;

fn builder(directory: &Path) -> Builder {
    Strandline::builder(directory).options(|options| options.journal_bytes(1 << 20))
}

#[test]
fn missing_parent_directories_are_created_unless_the_settings_are_invalid() -> Test {
    let directory = tempfile::tempdir()?;
    let root = directory.path().join("a/b/data");
    assert!(builder(&root).configure(|config| config.shards = 0).open().is_err());
    assert!(!directory.path().join("a").exists());
    assert_eq!(builder(&root).open()?.log("t", 0)?.append("v")?, 0);
    let error = builder(&root.join("strandline.id/below/data")).open().expect_err("a file is in the way");
    assert!(error.to_string().contains("strandline.id/below"), "{error}");
    Ok(())
}

#[test]
fn a_second_open_in_this_process_is_reported_even_through_a_symlink() -> Test {
    let directory = tempfile::tempdir()?;
    let (root, link) = (directory.path().join("data"), directory.path().join("link"));
    std::os::unix::fs::symlink(directory.path(), &link)?;
    let log = builder(&root).open()?.log("t", 0)?;
    for path in [root.clone(), link.join("data")] {
        let error = builder(&path).configure(|config| config.lock_wait = Duration::ZERO).open().expect_err("open");
        assert!(error.to_string().contains("already open in this process"), "{error}");
    }
    drop(log);
    builder(&root).open()?.close()?;
    Ok(builder(&root).open()?.close()?)
}

#[test]
fn closing_ends_tailing_streams_without_an_error() -> Test {
    let directory = tempfile::tempdir()?;
    let store = builder(&directory.path().join("data")).open()?;
    let log = store.log("t", 0)?;
    log.append("a")?;
    let (mut waiting, unread) = (log.follow(0).blocking(), log.follow(0).blocking());
    waiting.next().expect("a record")?;
    let consumer = std::thread::spawn(move || waiting.collect::<Result<Vec<_>, _>>());
    store.close()?;
    assert!(consumer.join().expect("no panic")?.is_empty());
    unread.collect::<Result<Vec<_>, _>>()?;
    Ok(())
}

#[test]
fn streams_outlast_overload() -> Test {
    let directory = tempfile::tempdir()?;
    let open = || builder(&directory.path().join("data")).configure(|config| config.outstanding_max = 2).open();
    let old = open()?.log("old", 0)?;
    old.append("on disk")?;
    drop(old);
    let store = open()?;
    // The sweeper's first passes may hold the queue.
    let log = |topic| std::iter::repeat_with(|| store.log(topic, 0)).take(1_000_000).find_map(Result::ok);
    let (old, busy) = (log("old").expect("a log"), log("busy").expect("a log"));
    std::thread::scope(|scope| {
        let producers = [(); 8].map(|()| scope.spawn(|| (0..100).try_for_each(|_| busy.append("v").map(drop))));
        while producers.iter().any(|producer| !producer.is_finished()) {
            assert_eq!(block_on(old.follow(0).next()).expect("a record")?.value(), Some(&b"on disk"[..]));
        }
        Ok(producers.into_iter().try_for_each(|producer| producer.join().expect("no panic"))?)
    })
}

/// Decoding the batch again for each record would take minutes here.
#[test]
fn every_accessor_works_on_a_batch_of_160_000_records() -> Test {
    const RECORDS: u64 = 160_000;
    let directory = tempfile::tempdir()?;
    let log = builder(&directory.path().join("data"))
        .configure(|config| (config.batch_records_max, config.batch_bytes_max) = (RECORDS as u32, 12 << 20))
        .configure(|config| (config.commit_bytes_max, config.arena_bytes) = (16 << 20, 128 << 20))
        .open()?
        .log("t", 0)?;
    let mut batch = log.engine().batch();
    for number in 0..RECORDS {
        let bytes = &number.to_le_bytes()[..];
        let headers = [Header { name: b"n", value: Some(bytes) }];
        batch.push(&Record { key: Some(bytes), value: Some(bytes), headers: &headers, timestamp_ms: Some(7) })?;
    }
    log.engine().append_blocking(batch.build_compressed(Codec::Lz4)?)?;
    let mut next = 1_u64;
    for entry in log.records(next) {
        let (entry, bytes) = (entry?, Some(&next.to_le_bytes()[..]));
        assert_eq!((entry.offset(), entry.key(), entry.value(), entry.timestamp_ms()), (next, bytes, bytes, 7));
        assert!(entry.headers().eq([Header { name: b"n", value: bytes }]));
        next += 1;
    }
    assert_eq!(next, RECORDS);
    Ok(())
}

#[test]
fn calls_that_race_with_a_close_succeed_or_report_it() -> Test {
    let directory = tempfile::tempdir()?;
    for _ in 0..10 {
        let store = builder(&directory.path().join("data")).open()?;
        let (log, clone) = (store.log("t", 0)?, store.clone());
        let calls: [&(dyn Fn() -> strandline_embed::Result<()> + Sync); 4] = [
            &|| log.append("v").map(drop),
            &|| log.records(0).try_for_each(|entry| entry.map(drop)).and(log.trim(0).map(drop)),
            &|| log.offset_at_timestamp(0).map(drop),
            &|| clone.topics().map(drop),
        ];
        std::thread::scope(|scope| {
            let callers = calls.map(|call| scope.spawn(move || std::iter::repeat_with(call).find_map(Result::err)));
            let consumer = scope.spawn(|| log.follow(0).blocking().find_map(Result::err));
            log.append("v").and(store.close()).expect("an orderly close");
            for error in callers.map(|caller| caller.join().expect("no panic").expect("an error")) {
                assert!(error.is_closed(), "{error:?}");
            }
            assert!(consumer.join().expect("no panic").is_none());
        });
    }
    Ok(())
}

#[test]
fn a_topic_deletion_delays_only_the_creation_of_the_same_name() -> Test {
    for drives in [1, 2] {
        // A busy machine may let the deletion finish before the creation starts.
        let has_overtaken = (0..20).any(|_| creation_overtakes_deletion(drives).expect("both succeed"));
        assert!(has_overtaken, "the creation has waited for the deletion");
    }
    Ok(())
}

fn creation_overtakes_deletion(drives: usize) -> Result<bool, Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    // With so few requests at once, the logs are deleted one by one. The deletion and the creation take two each,
    // and background work the rest.
    let mut builder = builder(&directory.path().join("0")).configure(|config| config.outstanding_max = 7);
    for drive in 1..drives {
        builder = builder.drive(directory.path().join(drive.to_string()));
    }
    let store = builder.open()?;
    let old = store.create_topic("large", 400, &Default::default())?;
    let deletion = std::thread::spawn({
        let store = store.clone();
        move || store.delete_topic("large")
    });
    while old.iter().all(|log| log.engine().is_open()) {
        std::thread::yield_now();
    }
    store.create_topic("other", 1, &Default::default())?;
    let has_overtaken = old.iter().any(|log| log.engine().is_open());
    let new = store.log("large", 0)?;
    assert_eq!(new.append("kept")?, 0);
    deletion.join().expect("no panic")?;
    assert_eq!((store.topics()?["large"].len(), new.records(0).count()), (1, 1));
    Ok(has_overtaken)
}
