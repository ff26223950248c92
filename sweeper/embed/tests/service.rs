//! What a service does besides appending and reading, without the engine's types.

use futures_util::FutureExt;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use strandline_embed::{Bound, Builder, Cleanup, Codec, Error, Log, Policy, Record, Strandline};

type Test = Result<(), Box<dyn std::error::Error>>;

const HOUR: Duration = Duration::from_secs(3600);

fn builder(directory: &Path) -> Builder {
    Strandline::builder(directory.join("data")).options(|options| options.journal_bytes(1 << 20))
}

fn append_timestamps(log: &Log, timestamps_ms: &[i64]) -> strandline_embed::Result<std::ops::Range<u64>> {
    let mut batch = log.batch().compressed(Codec::Lz4);
    for &time in timestamps_ms {
        batch.push(&Record { value: Some(&[7; 200]), timestamp_ms: Some(time), ..Record::default() })?;
    }
    assert_eq!(batch.len(), timestamps_ms.len());
    log.append_batch(batch)
}

#[test]
fn topics_are_listed_and_a_mistyped_name_creates_nothing() -> Test {
    let directory = tempfile::tempdir()?;
    let store = builder(directory.path()).open()?;
    let logs = store.create_topic("orders", 2, &Policy::default())?;
    store.log("a b", 7)?;
    logs[1].append("v")?;
    let log = store.existing_log("orders", 1)?;
    assert_eq!((log.topic().as_str(), log.partition(), log.offsets()), ("orders", 1, 0..1));
    for (topic, partition) in [("order", 0), ("orders", 2)] {
        assert!(matches!(store.existing_log(topic, partition), Err(Error::NotFound { .. })));
    }
    assert_eq!(store.topics()?, [("a b".into(), vec![7]), ("orders".into(), vec![0, 1])].into());
    assert_eq!(store.policy("a b")?, Policy::default());
    assert!(store.policy("order").is_err());
    Ok(())
}

#[test]
fn an_invalid_topic_or_policy_creates_nothing() -> Test {
    let directory = tempfile::tempdir()?;
    let (store, valid) = (builder(directory.path()).open()?, Policy::default().with_max_age(HOUR));
    for (topic, partitions, policy, cause) in [
        ("t", 0, &valid, "at least one partition"),
        ("t", u32::MAX, &valid, "logs_max"),
        ("t ", 1, &valid, "trailing space"),
        ("t", 1, &valid.clone().with_segment_max_age(Duration::from_secs(1)), "segment_max_age_ms"),
    ] {
        let error = store.create_topic(topic, partitions, policy).expect_err(cause);
        assert!(error.to_string().contains(cause), "{error}");
    }
    assert!(store.topics()?.is_empty() && store.with(|store, _| store.policies().stored().definitions.is_empty())?);
    Ok(())
}

#[test]
fn a_new_topic_starts_with_its_policy_and_keeps_a_change_after_a_restart() -> Test {
    let directory = tempfile::tempdir()?;
    let store = builder(directory.path()).open()?;
    let first = Policy::default()
        .with_cleanup(Cleanup::CompactDelete)
        .with_max_age(HOUR)
        .with_min_compaction_lag(2 * HOUR)
        .with_max_compaction_lag(3 * HOUR)
        .with_delete_retention(4 * HOUR);
    let times = [first.max_age_ms, first.min_compaction_lag_ms, first.max_compaction_lag_ms, first.delete_retention_ms];
    assert_eq!(times, [1, 2, 3, 4].map(|hours| Bound::Is(hours * 3_600_000)));
    // Cancelled at a later point each time.
    for polls in 1..20 {
        let mut creating = Box::pin(store.create_topic_async("t", 3, &first));
        for _ in 0..polls {
            store.topics()?; // Lets the shard make progress.
            if creating.as_mut().now_or_never().is_some() {
                break;
            }
        }
    }
    let logs = store.create_topic("t", 3, &first)?;
    assert_eq!((logs.len(), &store.policy("t")?), (3, &first));
    assert!(logs[2].append("no key").is_err_and(|error| error.to_string().contains("compacted")));
    let changed = first.clone().with_max_bytes(1 << 30).with_max_age(Duration::MAX);
    store.set_policy("t", &changed)?;
    store.close()?;
    let store = builder(directory.path()).open()?;
    assert_eq!((store.create_topic("t", 4, &first)?.len(), store.policy("t")?), (4, changed));
    Ok(())
}

#[test]
fn every_topic_can_have_a_policy_of_its_own() -> Test {
    const TOPICS: u64 = strandline::policy::POLICIES_MAX as u64 + 10;
    let directory = tempfile::tempdir()?;
    let (store, policy) = (builder(directory.path()).open()?, |n| Policy::default().with_max_bytes(n));
    for number in 0..TOPICS {
        store.create_topic(&format!("t{number}"), 1, &policy(number))?;
    }
    store.close()?;
    let store = builder(directory.path()).open()?;
    for number in 0..TOPICS {
        assert_eq!(store.policy(&format!("t{number}"))?, policy(number));
    }
    Ok(())
}

#[test]
fn batches_are_appended_searched_by_time_and_trimmed() -> Test {
    let directory = tempfile::tempdir()?;
    let log = builder(directory.path()).open()?.log("t", 0)?;
    assert_eq!((append_timestamps(&log, &[10, 20, 30])?, append_timestamps(&log, &[40])?), (0..3, 3..4));
    assert!(matches!(append_timestamps(&log, &[]), Err(Error::Record(_))));
    let mut batch = log.batch();
    assert!(batch.push(&Record { value: Some(&vec![0; 2 << 20]), ..Record::default() }).is_err() && batch.is_empty());
    batch.push(&Record { value: Some(b"last"), ..Record::default() })?;
    std::thread::sleep(Duration::from_millis(2)); // Gives it an append time of its own.
    assert_eq!(log.submit_batch(batch)?.wait()?.first.0, 4);

    assert_eq!([log.offset_at_timestamp(15)?, log.offset_at_timestamp(40)?, log.offset_at_timestamp(41)?], [1, 3, 5]);
    let appended_ms = log.records(4).next().expect("a record")?.timestamp_ms();
    let times = [UNIX_EPOCH - HOUR, UNIX_EPOCH + Duration::from_millis(appended_ms as u64), SystemTime::now() + HOUR];
    assert_eq!(times.map(|time| log.offset_at(time).ok()), [0, 4, 5].map(Some));

    assert!(log.trim(6).is_err_and(|error| error.is_out_of_range()));
    assert_eq!(log.trim(2)?, 2);
    drop(log);
    let log = builder(directory.path()).open()?.existing_log("t", 0)?;
    assert_eq!((log.offsets(), log.offset_at_timestamp(0)?), (2..5, 2));
    assert!(log.records(1).next().expect("an error").is_err_and(|error| error.is_out_of_range()));
    Ok(())
}

#[test]
fn consumer_lag_reaches_both_exporters() -> Test {
    let directory = tempfile::tempdir()?;
    let store = builder(directory.path()).open()?;
    let (log, other) = (store.log("t", 3)?, store.log("other", 0)?);
    append_timestamps(&log, &[0; 10])?;
    log.trim(2)?;
    for (group, log, offset) in [("a", &log, 1), ("a", &log, 6), ("b", &log, 0), ("c", &other, 9)] {
        store.report_consumer_offset(group, log, offset)?;
    }
    let lags = || store.consumer_lag().map(|lags| lags.iter().map(|lag| lag.lag).collect::<Vec<_>>());
    assert_eq!(lags()?, [4, 8, 0]);
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || store.publish_metrics())?;
    for text in [store.metrics()?, recorder.handle().render()] {
        for line in [r#"strandline_consumer_lag{group="a",topic="t",partition="3"} 4"#, "strandline_logs 2"] {
            assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
        }
    }
    store.forget_consumer_group("a").and_then(|()| store.delete_topic("other"))?;
    assert_eq!(lags()?, [8]);
    // Neither the reported logs nor the exporters keep the store open.
    drop((store, log, other));
    assert!(builder(directory.path()).open()?.consumer_lag()?.is_empty());
    Ok(())
}

#[test]
fn distinct_groups_and_topics_have_distinct_lag_series() -> Test {
    let directory = tempfile::tempdir()?;
    let store = builder(directory.path()).open()?;
    for topic in [&b"a\\b"[..], b"a\\\\b", b"\xfe", b"\xff"] {
        let topic = strandline_embed::engine::Topic::new(topic)?;
        let log = Log::from(store.with(|store, _| store.log(&topic, Default::default()))??);
        for group in [r"g\h", r"g\\h"] {
            store.report_consumer_offset(group, &log, 0)?;
        }
    }
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || store.publish_metrics())?;
    let [scraped, published]: [BTreeSet<_>; 2] = [store.metrics()?, recorder.handle().render()].map(|text| {
        text.lines().filter(|line| line.starts_with("strandline_consumer_lag{")).map(str::to_owned).collect()
    });
    assert_eq!((published.len(), published), (8, scraped));
    Ok(())
}

#[test]
fn a_reload_applies_the_file_in_the_same_order_as_an_open() -> Test {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("store.toml");
    let limits = |store: &Strandline| {
        store.with(|store, _| store.policies().default_retention()).map(|limits| (limits.max_age_ms, limits.max_bytes))
    };
    std::fs::write(&file, "")?;
    let store = builder(directory.path()).retention(HOUR).config_file(&file).open()?;
    std::fs::write(&file, "logs_max = 99\n[retention]\nmax_bytes = 200")?;
    let reloaded = store.reload()?;
    assert_eq!((reloaded.applied[0].name, reloaded.after_a_restart[0].name), ("retention.max_bytes", "logs_max"));
    std::fs::write(&file, "[retention]\nmax_bytes = 300\nmax_agee = 1")?;
    assert!(store.reload().is_err_and(|error| error.to_string().contains("max_agee")));
    assert_eq!(limits(&store)?, (Some(3_600_000), Some(200)));
    let fixed = store.with(|store, _| store.policies().default_retention())?;
    store.close()?;

    std::fs::write(&file, "[retention]\nmax_age_ms = 5")?;
    let store = builder(directory.path()).options(move |options| options.default_retention(fixed));
    let store = store.config_file(&file).open()?;
    store.reload()?;
    assert_eq!(limits(&store)?, (Some(3_600_000), Some(200)));
    Ok(())
}

#[test]
fn is_closed_is_true_for_the_error_of_every_call_on_a_closed_store() -> Test {
    let directory = tempfile::tempdir()?;
    builder(directory.path()).open()?.log("t", 0)?.append("on disk")?;
    let store = builder(directory.path()).open()?;
    let log = store.log("t", 0)?;
    // A close that is cancelled still finishes, and the next open waits for it.
    store.clone().close_async().now_or_never();
    let reopened = builder(directory.path()).open()?;
    let errors = [
        log.append("v").err(),
        append_timestamps(&log, &[1]).err(),
        log.submit(&Record::default())?.wait().err(),
        log.trim(1).err(),
        log.offset_at(UNIX_EPOCH).err(),
        log.records(0).find_map(Result::err),
        store.topics().err(),
        store.policy("t").err(),
        store.metrics().err(),
        store.reload().err(),
        store.close().err(),
    ];
    assert!(errors.iter().all(|error| error.as_ref().is_some_and(Error::is_closed)), "{errors:?}");
    assert!(!reopened.existing_log("u", 0).expect_err("missing").is_closed());
    reopened.close()?;
    // Likewise, a cancelled open does not count as open.
    let mut opening = Box::pin(builder(directory.path()).open_async());
    for _ in 0..3 {
        std::thread::sleep(Duration::from_millis(1));
        if opening.as_mut().now_or_never().is_some() {
            break;
        }
    }
    drop(opening);
    Ok(builder(directory.path()).open()?.close()?)
}

#[test]
fn under_overload_submit_fails_recognisably_and_append_waits() -> Test {
    let directory = tempfile::tempdir()?;
    let log = builder(directory.path()).configure(|config| config.outstanding_max = 16).open()?.log("t", 0)?;
    let mut batch = log.batch();
    batch.push(&Record::default())?;
    let (accepted, error) =
        (0..100_000).find_map(|count| Some((count, log.submit_batch(batch.clone()).err()?))).expect("overload");
    assert!(error.is_overloaded(), "{error}");
    assert_eq!(log.append_batch(batch)?, accepted..accepted + 1);
    Ok(())
}
