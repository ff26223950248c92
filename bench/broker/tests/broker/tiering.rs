//! Tiered storage with kcat and MinIO.

use crate::common::{config, create, fetch, name, produce, start, start_configured};
use crate::kcat::{SHORT_POLL, kcat};
use crate::producers::{numbered, producer};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use std::time::{Duration, Instant};
use strandline::Topic;
use strandline::layout::{FORMAT_FILE, SNAPSHOT_FILE};
use strandline_broker::limits::Limits;
use strandline_remote::Remote;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::tiering::{RestoreMode, TierSweep, restore};
use strandline_testkit::minio::{BUCKET, KEY_ID, Minio, SECRET};

const LOCAL_BYTES: u64 = 4 << 20;

#[test]
fn ten_times_the_local_limit_survives_an_outage_and_the_loss_of_the_store() {
    let dir = tempfile::tempdir().expect("a directory");
    let Some(minio) = Minio::start(dir.path()) else { return };
    let remote = Remote::new(format!("s3://{BUCKET}/broker")).endpoint(&minio.endpoint).credentials(KEY_ID, SECRET);
    let root = dir.path().join("store");
    let options = || config(&root).remote(remote.connect().expect("a bucket"));
    let broker = start_configured(options(), Limits::default(), None, None);
    let sweeper = Sweeper::start(broker.store.clone(), Schedule::default()).expect("a sweeper");
    let configs = [
        ("remote.storage.enable", "true"),
        ("local.retention.bytes", &LOCAL_BYTES.to_string()),
        ("local.retention.ms", "-2"),
    ];
    assert_eq!(create(&mut broker.client(), "t", 1, &configs), 0);
    let compacted = [configs[0], ("cleanup.policy", "compact")];
    assert_eq!(create(&mut broker.client(), "c", 1, &compacted), ResponseError::InvalidConfig.code());

    let lines: String = (0..10 * LOCAL_BYTES / 1_000).map(|number| format!("{number:999}\n")).collect();
    minio.freeze(true);
    let Some(_) = kcat(broker.address, &["-P", "-t", "t"], &lines) else { return };
    let log = broker.store.log(&Topic::new("t").expect("a name"), Default::default()).expect("a log");
    log.seal().wait().expect("a seal");
    let local_bytes = || {
        log.stats()
            .wait()
            .expect("stats")
            .segments
            .iter()
            .filter(|segment| !segment.is_remote())
            .map(|segment| segment.byte_size)
            .sum::<u64>()
    };
    assert!(local_bytes() > 10 * LOCAL_BYTES);
    minio.freeze(false);
    let started = Instant::now();
    while local_bytes() > LOCAL_BYTES || sweeper.tier_status().is_some_and(|status| status.total.backlog_bytes > 0) {
        assert!(started.elapsed() < Duration::from_secs(180), "{:?}", sweeper.tier_status());
        std::thread::sleep(Duration::from_millis(50));
    }
    minio.freeze(true);
    assert_eq!(fetch(&mut broker.client(), "t", 0).records.unwrap_or_default().len(), 0, "the fetch does not hang");
    let wanted = ListOffsetsPartition::default().with_timestamp(1);
    let topic = ListOffsetsTopic::default().with_name(name("t")).with_partitions(vec![wanted]);
    let lookup = ListOffsetsRequest::default().with_topics(vec![topic]);
    let mut clients = Vec::from_iter((0..8).map(|_| broker.client()));
    clients.iter_mut().for_each(|client| client.send(5, &lookup).expect("sent"));
    assert!(kcat(broker.address, &["-P", "-t", "other", "-z", "gzip"], &lines[..100_000]).is_some());
    for mut client in clients {
        let listed = client.receive::<ListOffsetsRequest>(5).expect("the lookup ends");
        assert_eq!(listed.topics[0].partitions[0].error_code, ResponseError::KafkaStorageError.code());
    }
    minio.freeze(false);
    let consume = ["-C", "-t", "t", "-o", "beginning", "-e", "-q", SHORT_POLL];
    assert!(kcat(broker.address, &consume, "").is_some_and(|read| read == lines));

    drop((log, sweeper, broker));
    std::fs::remove_dir_all(&root).expect("a removal");
    restore(options(), RestoreMode::TakeOver).expect("a restore");
    let broker = start_configured(options(), Limits::default(), None, None);
    kcat(broker.address, &["-P", "-t", "t"], "more\n");
    assert!(kcat(broker.address, &consume, "").is_some_and(|read| read == lines + "more\n"));
}

#[test]
fn without_a_bucket_remote_storage_can_be_disabled_but_not_enabled() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let codes =
        ["true", "false"].map(|value| create(&mut broker.client(), value, 1, &[("remote.storage.enable", value)]));
    assert_eq!(codes, [ResponseError::InvalidConfig.code(), 0]);
}

#[test]
fn a_retry_of_an_evicted_batch_is_stored_once_after_a_kill() {
    let dir = tempfile::tempdir().expect("a directory");
    let bucket = tempfile::tempdir().expect("a directory");
    let remote = Remote::new(format!("file://{}", bucket.path().display())).connect().expect("a bucket");
    let [root, copy] = ["store", "copy"].map(|name| dir.path().join(name));
    let broker = start_configured(config(&root).remote(remote), Limits::default(), None, None);
    let client = &mut broker.client();
    assert_eq!(create(client, "t", 1, &[("local.retention.bytes", "0")]), 0);
    let batch = numbered(producer(client), 0, "v");
    produce(client, "t", batch.clone());
    let store = &broker.store;
    store.log(&Topic::new("t").expect("a name"), Default::default()).expect("a log").seal().wait().expect("a seal");
    let mut sweep = TierSweep::new(SharedClock::of(store));
    assert!((0..600).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        sweep.pass(store, read_of(store), &Default::default()).expect("a pass").evicted == 1
    }));
    // Like a kill, this saves no producer state. The copy has no bucket either.
    store.snapshot("killed", "test").expect("a snapshot");
    let copied = std::process::Command::new("cp").arg("-a").args([&root.join("snapshots/killed"), &copy]).status();
    assert!(copied.expect("cp").success());
    std::fs::rename(copy.join(SNAPSHOT_FILE), copy.join(FORMAT_FILE)).expect("a store");
    assert_eq!(produce(&mut start(&copy).client(), "t", batch).base_offset, 0);
}
