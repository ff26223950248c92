//! Whole stores of format 1, written by release 0.1.0 (commit 4a5e91d), and of format 2. Every later release must open
//! them and accept appends.
//!
//! The archives are never regenerated. The ignored tests record how they were made.

use super::store::tar;
use rustix::process::{Signal, getpid, kill_process};
use std::ops::Range;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use strandline::{Batch, Bound, Cleanup, Codec, Config, Header, Level, Log, Offset, Policy, Record, Store};
use strandline_sweeper::clock;
use strandline_sweeper::compact::{CompactLimits, CompactSweep};
use strandline_sweeper::decide::ClockGuard;
use strandline_testkit::child::{child_at, root_of_child};
use strandline_tests::real::{append, log_of, one, open, read_from, small, temp_dir, topic};

const CLOSED: &str = "golden/store-1-closed.tar.gz";
const KILLED: &str = "golden/store-1-killed.tar.gz";
const CLOSED_2: &str = "golden/store-2-closed.tar.gz";
/// Its journal has wrapped, and the last [`JOURNALLED`] records of `busy` are nowhere else.
const KILLED_2: &str = "golden/store-2-killed.tar.gz";
const JOURNALLED: u64 = 6;

const CODECS: [Codec; 3] = [Codec::None, Codec::Lz4, Codec::Zstd];
const HEADERS: [Header<'_>; 2] =
    [Header { name: b"source", value: Some(b"golden") }, Header { name: b"null", value: None }];
/// The offset at which every log has a tombstone.
const TOMBSTONE: u64 = 24;
/// Fills the record whose write is torn.
const TORN: &str = "TORN";

/// Each topic with its start offset and the offsets of its acknowledged records.
const LOGS: [(&str, u64, Range<u64>); 9] = [
    ("busy", 0, 0..20),
    ("compacted", 0, 17..28),
    ("compressed", 0, 0..60),
    ("empty", 0, 0..0),
    ("fenced", 0, 0..5),
    ("rolled", 0, 0..600),
    ("torn", 0, 0..5),
    ("trimmed", 15, 15..30),
    ("truncated", 0, 0..14),
];

fn config(root: &Path) -> Config {
    // No rolling by age: the result must not depend on today's date.
    Config { segment_max_age: None, reserve_bytes: 0, audit_bytes: 64 << 10, ..small(root) }
}

/// Policies by the topic that they are bound to and named after.
fn policies() -> [(&'static str, Policy); 2] {
    let compact =
        Policy { cleanup: Some(Cleanup::Compact), min_cleanable_dirty_ratio: Bound::Is(0), ..Policy::default() };
    [("compacted", compact), ("rolled", Policy { max_age_ms: Bound::Is(3_600_000), ..Policy::default() })]
}

fn global_policy() -> Policy {
    Policy { max_bytes: Bound::Is(1 << 30), ..Policy::default() }
}

/// The key, value and timestamp of a record.
fn content(log: &Log, offset: u64) -> (Vec<u8>, Option<Vec<u8>>, Option<i64>) {
    let value = [log.id().topic.as_bytes(), format!(" {offset:<500}").as_bytes()].concat();
    let key = format!("key {}", offset % 8).into_bytes();
    (key, (offset != TOMBSTONE).then_some(value), Some(1_700_000_000_000 + offset as i64))
}

fn batch(log: &Log, offsets: Range<u64>, codec: Codec) -> Batch {
    let mut builder = log.batch();
    for (key, value, timestamp_ms) in offsets.map(|offset| content(log, offset)) {
        builder
            .push(&Record { key: Some(&key), value: value.as_deref(), headers: &HEADERS, timestamp_ms })
            .expect("fits");
    }
    builder.build_compressed(codec).expect("a batch")
}

/// Appends the next `records` records as one batch.
fn extend(log: &Log, records: u64, codec: Codec) {
    log.append_blocking(batch(log, log.latest().0..log.latest().0 + records, codec)).expect("appended");
}

fn check_log(log: &Log, start: u64, offsets: Range<u64>) {
    assert_eq!((log.earliest().0, log.latest().0), (start, offsets.end), "{}", log.id());
    let mut found = Vec::new();
    for batch in read_from(log, Offset(start)).expect("readable") {
        for record in batch.records().map(|record| record.expect("a record")).filter(|record| record.offset.0 >= start)
        {
            let (key, value, timestamp_ms) = content(log, record.offset.0);
            assert_eq!(
                (record.key, record.value, record.timestamp_ms),
                (Some(&key[..]), value.as_deref(), timestamp_ms)
            );
            assert_eq!(record.headers().collect::<Vec<_>>(), HEADERS);
            found.push(record.offset.0);
        }
    }
    assert_eq!(found, offsets.collect::<Vec<_>>(), "{}", log.id());
    assert!(log.verify(None).wait().expect("verified").corruption.is_empty(), "{}", log.id());
}

fn check(archive: &str) {
    let root = temp_dir();
    tar(&["-xzf"], Path::new(archive), root.path());
    let mut store = open(config(root.path()));
    let report = store.report();
    assert_eq!(report.torn_bytes > 0, archive == KILLED, "{report:?}");
    let mut logs = LOGS;
    if archive == KILLED {
        // Appends that were in flight may have survived.
        logs[0].2.end = log_of(&store, "busy").latest().0.max(logs[0].2.end);
    } else if archive == KILLED_2 {
        logs[0].2.end += JOURNALLED;
    }
    let compressed = read_from(&log_of(&store, "compressed"), Offset(0)).expect("readable");
    assert_eq!(compressed.iter().map(|batch| batch.codec()).collect::<Vec<_>>(), CODECS.repeat(2));
    assert!(log_of(&store, "compacted").stats().wait().expect("stats").cleaned.is_some());
    assert_eq!(log_of(&store, "fenced").stats().wait().expect("stats").fence, Some(Offset(5)));
    log_of(&store, "fenced").unfence().wait().expect("unfenced");

    for _ in 0..3 {
        assert!(root.path().join("journal").exists());
        assert!(store.report().damaged.is_empty() && store.report().strays.is_empty(), "{:?}", store.report());
        assert_eq!(store.topics().expect("topics").into_keys().collect::<Vec<_>>(), LOGS.map(|log| topic(log.0)));
        assert_eq!(store.policies().list().expect("policies").global, global_policy());
        for (name, policy) in policies() {
            assert_eq!(store.policies().get(&topic(name)).expect("bound").fields, policy);
        }
        for (name, start, offsets) in &mut logs {
            let log = log_of(&store, name);
            check_log(&log, *start, offsets.clone());
            extend(&log, 2, Codec::None);
            log.seal().wait().expect("sealed");
            extend(&log, 1, Codec::None);
            offsets.end += 3;
            check_log(&log, *start, offsets.clone());
        }
        store.close().expect("closed");
        store = open(config(root.path()));
    }
}

#[test]
fn a_closed_store_opens_whole_and_accepts_appends() {
    check(CLOSED);
}

#[test]
fn a_store_killed_mid_write_opens_whole_and_accepts_appends() {
    check(KILLED);
}

#[test]
fn a_closed_store_of_format_2_opens_whole_and_accepts_appends() {
    check(CLOSED_2);
}

#[test]
fn a_killed_store_of_format_2_gets_its_records_back_from_the_journal() {
    check(KILLED_2);
    let root = temp_dir();
    tar(&["-xzf"], Path::new(KILLED_2), root.path());
    std::fs::remove_dir_all(root.path().join("journal")).expect("a journal");
    assert_eq!(log_of(&open(config(root.path())), "busy").latest().0, LOGS[0].2.end);
}

fn populate(root: &Path) -> Store {
    let store = Store::open(config(root).journal_bytes(256 << 10)).expect("a store");
    let [busy, compacted, compressed, _, fenced, rolled, torn, trimmed, truncated] =
        LOGS.map(|log| log_of(&store, log.0));
    let seal = |log: &Log| drop(log.seal().wait().expect("sealed"));
    store.policies().set_global(global_policy(), "golden").expect("set");
    for (name, policy) in policies() {
        store.policies().define(name, policy, "golden").expect("defined");
        store.policies().bind(&topic(name), name, "golden").expect("bound");
    }
    for (log, records) in [(&busy, 20), (&fenced, 5), (&torn, 5), (&truncated, 10)] {
        extend(log, records, Codec::None);
    }
    fenced.fence(None).wait().expect("fenced");
    (0..30).for_each(|_| extend(&rolled, 20, Codec::None));

    CODECS.into_iter().for_each(|codec| extend(&compressed, 10, codec));
    seal(&compressed);
    CODECS.into_iter().for_each(|codec| extend(&compressed, 10, codec));

    for (records, codec) in [10, 10, 5].into_iter().zip(CODECS) {
        extend(&compacted, records, codec);
        seal(&compacted);
        extend(&trimmed, 10, codec);
        seal(&trimmed);
    }
    let mut compaction = CompactSweep::new(ClockGuard::open(clock::read(), None));
    compaction.pass(&store, clock::read(), &CompactLimits::default()).expect("compacted");
    extend(&compacted, 3, Codec::None);
    trimmed.trim(Offset(15)).wait().expect("trimmed");

    append(&truncated, b"cut from a sealed segment");
    seal(&truncated);
    append(&truncated, b"cut with its segment");
    truncated.truncate_to(Offset(10)).wait().expect("truncated");
    extend(&truncated, 4, Codec::None);

    append(&log_of(&store, "deleted"), b"deleted with its topic");
    store.delete_topic(&topic("deleted")).expect("deleted");
    store
}

fn die_while_writing(store: &Store) {
    let (torn, busy) = (log_of(store, "torn"), log_of(store, "busy"));
    let written = torn.append_with(one(&torn, TORN.repeat(3000).as_bytes()), Level::Written);
    written.expect("queued").wait().expect("written");
    let mut in_flight = Vec::new();
    for offset in 20..120 {
        std::thread::sleep(Duration::from_micros(20));
        in_flight.push(busy.append(batch(&busy, offset..offset + 1, Codec::None)));
    }
    kill_process(getpid(), Signal::KILL).expect("killed");
}

/// The kernel finishes the writes of a killed process, so drop the last block of an unflushed one as a power cut would.
fn tear_last_write(root: &Path) {
    let found = Command::new("grep").args(["-rl", &TORN.repeat(4)]).arg(root).output().expect("grep runs");
    let path = String::from_utf8(found.stdout).expect("a path");
    let mut bytes = std::fs::read(path.trim()).expect("exactly one segment");
    let last = bytes.windows(TORN.len()).rposition(|window| window == TORN.as_bytes()).expect("the record");
    bytes[last / 4096 * 4096..][..4096].fill(0);
    std::fs::write(path.trim(), bytes).expect("written");
}

/// Writes the archives that are missing. For `killed`, the current test runs again in a child that calls `die`.
fn write_stores([closed, killed]: [&str; 2], die: fn(&Store), after_kill: fn(&Path)) {
    if let Some(root) = root_of_child() {
        return die(&populate(&root));
    }
    for archive in [closed, killed].into_iter().filter(|archive| !Path::new(archive).exists()) {
        let root = temp_dir();
        if archive == closed {
            populate(root.path()).close().expect("closed");
        } else {
            let test = std::thread::current().name().expect("named after the test").to_owned();
            let status = child_at(&test, root.path(), false, |child| child.arg("--ignored"));
            assert_eq!(status.expect("the child ran").signal(), Some(libc::SIGKILL));
            after_kill(root.path());
        }
        tar(&["--sparse", "--owner=0", "--group=0", "--sort=name", "-czf"], Path::new(archive), root.path());
    }
}

#[test]
#[ignore = "writes into the source tree"]
fn write_released_stores() {
    write_stores([CLOSED, KILLED], die_while_writing, tear_last_write);
}

#[test]
#[ignore = "writes into the source tree"]
fn write_format_2_stores() {
    let die = |store: &Store| {
        CODECS.into_iter().for_each(|codec| extend(&log_of(store, "busy"), JOURNALLED / 3, codec));
        kill_process(getpid(), Signal::KILL).expect("killed");
    };
    write_stores([CLOSED_2, KILLED_2], die, |_| {});
}
