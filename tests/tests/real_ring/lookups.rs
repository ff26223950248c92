//! Small reads at random offsets. The caller's thread repeats them from the page cache, and never sees outdated records.

use rustix::io::{ReadWriteFlags, preadv2};
use std::io::IoSliceMut;
use std::path::Path;
use std::sync::LazyLock;
use strandline::pending::block_on;
use strandline::{Config, Log, Offset, ReadError, ReadOptions, Record, Store, Time};
use strandline_tests::real::{bytes_of, log_of, open, small, temp_dir};

const RECORDS: u64 = 300;
const ONE_BATCH: ReadOptions = ReadOptions { bytes: 1, past_durable: false };

/// Appends one batch for each number. Its timestamp is ten times that number.
fn fill(log: &Log, numbers: std::ops::Range<u64>, bytes: usize) {
    let appends = Vec::from_iter(numbers.map(|number| {
        let (value, mut batch) = (bytes_of(number, bytes), log.batch());
        batch.push(&Record { timestamp_ms: Some(10 * number as i64), ..Record::new(&value) }).expect("it fits");
        log.append(batch.build().expect("it has a record")).expect("the queue has space")
    }));
    for append in appends {
        append.wait().expect("it is stored");
    }
}

/// On a file system that cannot read without waiting, such as an overlay, the shard serves every lookup.
static HAS_NOWAIT: LazyLock<bool> = LazyLock::new(|| {
    let directory = temp_dir();
    std::fs::write(directory.path().join("probe"), "x").expect("written");
    let probe = std::fs::File::open(directory.path().join("probe")).expect("opened");
    preadv2(probe, &mut [IoSliceMut::new(&mut [0])], 0, ReadWriteFlags::NOWAIT).is_ok()
});

/// A store whose records are only in their segments.
fn reopened(root: &Path) -> (Store, Log) {
    let config = small(root);
    let store = open(config.clone());
    fill(&log_of(&store, "events"), 0..RECORDS, 3_000);
    store.close().expect("a clean close");
    let store = open(config);
    let log = log_of(&store, "events");
    (store, log)
}

fn value_at(log: &Log, offset: u64) -> Result<Vec<u8>, ReadError> {
    let read = log.read(Offset(offset), 1).wait()?;
    assert_eq!((read.batches.len(), read.next), (1, Offset(offset + 1)));
    let record = read.batches[0].records().next().expect("a record").expect("it decodes");
    Ok(record.value.expect("a value").to_vec())
}

/// Reads a record until it needs no shard any more.
fn warm(log: &Log, offset: u64) {
    for attempt in 0..10_000 {
        value_at(log, offset).expect("it is readable");
        if log.read_cached(Offset(offset), ONE_BATCH).is_some() || (attempt > 3 && !*HAS_NOWAIT) {
            return;
        }
    }
    panic!("offset {offset} is never read from the page cache");
}

#[test]
fn a_repeated_lookup_by_offset_or_time_needs_no_shard() {
    let directory = temp_dir();
    let (store, log) = reopened(directory.path());
    // This shows the store the timestamps of all segments.
    assert_eq!(log.offset_at(Time::Client(i64::MAX)).wait().expect("it is searched"), Offset(RECORDS));
    for offset in (0..RECORDS).rev() {
        warm(&log, offset);
    }
    let reads = store.counters().reads;
    for offset in (0..RECORDS).map(|step| step * 7 % RECORDS) {
        assert_eq!(value_at(&log, offset).expect("it is readable"), bytes_of(offset, 3_000));
        for time_ms in [10 * offset as i64 - 9, 10 * offset as i64] {
            assert_eq!(log.offset_at(Time::Client(time_ms)).wait().expect("it is found"), Offset(offset));
        }
    }
    // The kernel may evict a page at any time.
    let reads = store.counters().reads - reads;
    assert!(reads < RECORDS / 4 || !*HAS_NOWAIT, "{reads} reads have gone to the shard");
}

#[test]
fn a_search_by_time_among_large_and_small_batches_finds_each_whether_or_not_it_is_cached() {
    let directory = temp_dir();
    let config = Config { segment_bytes: 1 << 20, ..small(directory.path()) };
    let size = |offset: u64| [14_000, 14_000, 100, 14_000, 100, 100, 5_000][offset as usize % 7];
    let store = open(config.clone());
    for offset in 0..RECORDS {
        fill(&log_of(&store, "events"), offset..offset + 1, size(offset));
    }
    store.close().expect("a clean close");
    let store = open(config);
    let log = log_of(&store, "events");
    assert_eq!(log.offset_at(Time::Client(i64::MAX)).wait().expect("it is searched"), Offset(RECORDS));
    for offset in (0..3 * RECORDS).map(|step| step * 11 % RECORDS) {
        // Only a blocking call polls for the pages.
        let found = block_on(async { log.offset_at(Time::Client(10 * offset as i64 - 9)).await });
        assert_eq!(found.expect("it is found"), Offset(offset));
        let read = block_on(log.read_when_room(Offset(offset), ONE_BATCH)).expect("it is readable");
        let record = read.batches[0].records().next().expect("a record").expect("it decodes");
        assert_eq!(record.value, Some(&bytes_of(offset, size(offset))[..]));
    }
}

#[test]
fn small_reads_in_sequence_return_to_read_ahead() {
    let directory = temp_dir();
    let config = Config { segment_bytes: 4 << 20, ..small(directory.path()) };
    let store = open(config.clone());
    fill(&log_of(&store, "events"), 0..2_000, 100);
    store.close().expect("a clean close");
    let store = open(config);
    let log = log_of(&store, "events");
    warm(&log, 100);
    for offset in 100..1_000 {
        assert_eq!(value_at(&log, offset).expect("it is readable"), bytes_of(offset, 100));
    }
    // Read-ahead bypasses the page cache.
    assert!(log.read_cached(Offset(900), ONE_BATCH).is_none() || !store.capabilities().direct.effective);
}

#[test]
fn a_lookup_finds_nothing_that_was_truncated_trimmed_or_deleted() {
    let directory = temp_dir();
    let (store, log) = reopened(directory.path());
    for offset in [RECORDS - 1, 150, 20] {
        warm(&log, offset);
    }

    log.truncate_to(Offset(140)).wait().expect("truncated");
    assert!(matches!(value_at(&log, 150), Err(ReadError::OutOfRange { .. })));
    fill(&log, 1_140..1_160, 3_000);
    log.seal().wait().expect("sealed");
    warm(&log, 150);
    assert_eq!(value_at(&log, 150).expect("it is readable"), bytes_of(1_150, 3_000));
    assert_eq!(log.offset_at(Time::Client(1_500)).wait().expect("it is found"), Offset(140));

    warm(&log, 20);
    log.trim(Offset(21)).wait().expect("trimmed");
    assert!(matches!(value_at(&log, 20), Err(ReadError::OutOfRange { .. })));
    warm(&log, 22);
    assert_eq!(log.offset_at(Time::Client(200)).wait().expect("it is found"), Offset(21));

    store.delete_topic(&log.id().topic).expect("deleted");
    assert!(matches!(value_at(&log, 150), Err(ReadError::Deleted { .. })));
}

#[test]
fn the_batch_that_a_search_has_found_is_returned_only_for_its_own_log_and_offset_while_it_exists() {
    let directories = [temp_dir(), temp_dir()];
    let [(_store, log), (_other_store, other)] = directories.each_ref().map(|directory| reopened(directory.path()));
    let replace = |log: &Log, first: u64| {
        log.truncate_to(Offset(140)).wait().expect("truncated");
        fill(log, first..first + 20, 3_000);
        log.seal().wait().expect("sealed");
        warm(log, 150);
    };
    let search = |time_ms| assert_eq!(log.offset_at(Time::Client(time_ms)).wait().expect("found"), Offset(150));
    replace(&other, 2_140);
    search(1_500);
    for offset in [152, 150, 148] {
        warm(&log, offset);
    }
    for (reader, offset, number) in [(&log, 150, 150), (&log, 148, 148), (&log, 152, 152), (&other, 150, 2_150)] {
        search(1_500);
        assert_eq!(value_at(reader, offset).expect("it is readable"), bytes_of(number, 3_000));
    }
    search(1_500);
    assert!(log.read(Offset(150), 8_000).wait().expect("it is readable").batches.len() > 1, "more than one fits");

    // Another thread makes the changes, so that this one keeps its batch.
    search(1_500);
    std::thread::scope(|scope| drop(scope.spawn(|| replace(&log, 1_140))));
    assert_eq!(value_at(&log, 150).expect("it is readable"), bytes_of(1_150, 3_000));
    search(11_500);
    log.trim(Offset(151)).wait().expect("trimmed");
    assert!(matches!(value_at(&log, 150), Err(ReadError::OutOfRange { .. })));
}

#[test]
fn a_closed_store_keeps_no_descriptor_for_lookups() {
    let directory = temp_dir();
    let (store, log) = reopened(directory.path());
    warm(&log, 150);
    store.close().expect("a clean close");
    assert!(matches!(value_at(&log, 150), Err(ReadError::Closed)));
    let open = std::fs::read_dir("/proc/self/fd").expect("listed").flatten();
    let mut targets = open.filter_map(|entry| std::fs::read_link(entry.path()).ok());
    assert_eq!(targets.find(|path| path.starts_with(directory.path()) && path.ends_with("data.0")), None);
}
