//! Reads match the disk: caches, tailing readers and time lookups track compaction, repair, truncation and trims.

use crate::cases::direct;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use strandline::format::batch::BatchHeader;
use strandline::id::Seq;
use strandline::{CompactionFilter, Config, Log, Merge, Offset, ReadError, Record, StoredRecord, Time};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Times};
use strandline_disk::{BLOCK, OperationKind};
use strandline_tests::harness::machine::small;
use strandline_tests::harness::{Machine, Step};

/// One log on a simulated machine, used through the public API.
pub(crate) struct Fixture {
    pub machine: Machine,
    pub log: Log,
}

impl Fixture {
    pub(crate) fn new(config: Config) -> Fixture {
        Fixture::start(Machine::new(1, config))
    }

    pub(crate) fn start(mut machine: Machine) -> Fixture {
        assert!(machine.start(None).expect("an open"));
        machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
        let (opened, queue) = (machine.running().opened[&0].1.clone(), machine.running().queues[0].clone());
        let log = Log::simulated(opened.shared.id.clone(), opened, &machine.config, queue);
        Fixture { machine, log }
    }

    pub(crate) fn wait<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        for _ in 0..20_000 {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return output;
            }
            self.machine.turn().expect("a turn");
        }
        panic!("no response");
    }

    /// Appends one batch with a record per timestamp, which is also its key.
    pub(crate) fn append(&mut self, timestamps: &[i64]) -> Result<strandline::Receipt, strandline::AppendError> {
        let mut batch = self.log.batch();
        for time in timestamps {
            let key = time.to_be_bytes();
            let record = Record { key: Some(&key), value: Some(&[7; 900]), timestamp_ms: Some(*time), headers: &[] };
            batch.push(&record).expect("it fits");
        }
        self.wait(self.log.append(batch.build().expect("a batch")).expect("admitted"))
    }

    pub(crate) fn fill(&mut self, timestamps: std::ops::Range<i64>) {
        for time in timestamps {
            self.append(&[time]).expect("an append");
        }
    }

    /// The offsets of all records, read one batch at a time.
    pub(crate) fn offsets(&mut self) -> Vec<u64> {
        let (mut next, mut offsets) = (self.log.earliest(), Vec::new());
        while next < self.log.latest() {
            let read = self.wait(self.log.read(next, 1)).expect("a read");
            let records = read.batches.iter().flat_map(|batch| batch.records());
            offsets.extend(records.map(|record| record.expect("a record").offset.0));
            next = read.next;
        }
        offsets
    }

    /// Injects a fault into operations on the first segment.
    pub(crate) fn inject(&mut self, kind: OperationKind, what: FaultEffect, times: Times) {
        self.machine.world.inject(Fault { when: FaultTrigger::KindOnPath(kind, "t0-r0-s0/".into()), what, times });
    }
}

/// Six records in a sealed segment and two in the active one, with and without the tail cache.
fn with_and_without_cache() -> [Fixture; 2] {
    [0, 1 << 20].map(|tail_cache_bytes| {
        let mut store = Fixture::new(Config { tail_cache_bytes, ..small() });
        store.fill(0..1);
        assert_eq!(store.offsets(), [0]); // Caching starts with the first read.
        store.fill(1..6);
        store.wait(store.log.seal()).expect("a seal");
        store.fill(6..8);
        assert_eq!(store.offsets().len(), 8);
        store
    })
}

struct KeepOdd;

impl CompactionFilter for KeepOdd {
    fn begin(&mut self, _: &BatchHeader, _: bool) {}

    fn keeps(&mut self, record: &StoredRecord<'_>) -> bool {
        record.offset.0 % 2 == 1
    }
}

#[test]
fn no_cache_serves_records_that_compaction_removed() {
    for mut store in with_and_without_cache() {
        store.machine.submit_compaction(0, (0, 1), Arc::new(antidote::Mutex::new(KeepOdd)), Merge::Always);
        store.machine.await_responses().expect("a compaction");
        assert_eq!(store.offsets(), [1, 3, 5, 6, 7]);
    }
}

#[test]
fn no_cache_serves_records_that_a_repair_removed() {
    for mut store in with_and_without_cache() {
        store.machine.world.corrupt("t0-r0-s0/data.0", BLOCK as u64 + 1_500, 1);
        store.machine.repair(0, Seq::default()).expect("turns").expect("admitted").expect("a repair");
        assert_eq!(store.offsets(), [0, 2, 3, 4, 5, 6, 7]);
    }
}

#[test]
fn a_follower_past_a_truncation_fails_until_it_seeks_even_if_the_log_grew_back() {
    for regrown_to in [5, 8, 12] {
        for mut store in with_and_without_cache() {
            let (mut past, mut at_cut) = (store.log.follower(Offset(8)), store.log.follower(Offset(5)));
            store.wait(store.log.truncate_to(Offset(5))).expect("a truncation");
            store.fill(5..regrown_to);
            for _ in 0..2 {
                let read = store.wait(past.next(1));
                assert!(matches!(read, Err(ReadError::OutOfRange { end: Offset(5), .. })), "{read:?}");
            }
            store.fill(20..22);
            past.seek(Offset(5));
            for next in [Offset(6), Offset(7)] {
                assert_eq!(store.wait(past.next(1)).expect("it has moved").next, next);
                assert_eq!(store.wait(at_cut.next(1)).expect("it read nothing truncated").next, next);
            }
        }
    }
}

#[test]
fn a_table_that_holds_truncated_keys_fails_until_it_restarts() {
    for regrown_to in [5, 10, 12] {
        let mut store = Fixture::new(Config { tail_cache_bytes: 1 << 20, ..small() });
        let (mut table, mut rows) = (store.log.table(), BTreeMap::<Vec<u8>, Vec<u8>>::new());
        store.fill(0..10);
        while table.position() < store.log.latest() {
            store.wait(table.next(&mut rows)).expect("a read");
        }
        store.wait(store.log.truncate_to(Offset(5))).expect("a truncation");
        store.fill(105..100 + regrown_to);
        let applied = table.catch_up(&mut rows);
        assert!(matches!(applied, Err(ReadError::OutOfRange { .. })), "{regrown_to}: {applied:?}");
        rows.clear();
        table.restart();
        while table.position() < store.log.latest() {
            store.wait(table.next(&mut rows)).expect("a read");
        }
        assert_eq!(rows.len() as i64, regrown_to);
    }
}

#[test]
fn a_time_lookup_ignores_the_trimmed_part_of_a_batch() {
    for sealed in [false, true] {
        let mut store = Fixture::new(small());
        store.append(&[900, 10, 20]).and(store.append(&[30, 800])).expect("appends");
        if sealed {
            store.wait(store.log.seal()).expect("a seal");
        }
        store.wait(store.log.trim(Offset(1))).expect("a trim");
        for (time, offset) in [(0, 1), (15, 2), (500, 4), (850, 5)] {
            assert_eq!(store.wait(store.log.offset_at(Time::Client(time))), Ok(Offset(offset)), "{time}");
        }
    }
}

#[test]
fn a_time_lookup_overtaken_by_a_truncation_or_trim_stays_within_the_new_bounds() {
    for (truncates, time) in [(true, 8), (true, 99), (false, 2)] {
        let mut store = Fixture::new(direct(small()));
        store.fill(0..10);
        store.inject(OperationKind::Read, FaultEffect::Delay(2_000), Times::Once);
        let lookup = store.log.offset_at(Time::Client(time));
        store.machine.turn().expect("the lookup starts");
        match truncates {
            true => assert!(store.wait(store.log.truncate_to(Offset(5))).is_ok()),
            false => assert!(store.wait(store.log.trim(Offset(5))).is_ok()),
        }
        assert_eq!(store.wait(lookup), Ok(Offset(5)), "{time}");
    }
}

/// Known corruption is reported without I/O, so repeating such a read at once would never let the truncation finish.
#[test]
fn reads_of_known_corruption_during_a_truncation_do_not_hang_the_shard() {
    let mut store = Fixture::new(small()); // Unread, so nothing is in the block cache.
    store.fill(0..6);
    store.wait(store.log.seal()).expect("a seal");
    store.fill(6..8);
    store.machine.world.corrupt("t0-r0-s0/data.0", BLOCK as u64 + 20, 1);
    store.machine.idle().expect("no shrink closes the segment later");
    store.wait(store.log.read(Offset(0), 1)).expect_err("a corrupt header");
    store.wait(store.log.verify(None)).expect("the log is open and has no background work");
    store.machine.world.keep_trace(true);
    let truncation = store.log.truncate_to(Offset(7));
    // Once it reads the active segment it is running, and its manifest edit is still to come.
    while !store.machine.world.trace().iter().any(|line| line.contains("Read t0-r0-s1/")) {
        store.machine.turn().expect("a turn");
    }
    let (mut read, lookup) = (store.log.read(Offset(0), 1), store.log.offset_at(Time::Client(0)));
    store.machine.turn().expect("a turn");
    assert_eq!(store.log.latest(), Offset(8), "the reads overlap the truncation");
    assert!(read.try_take().is_none(), "the read waits for the truncation");
    assert!(!store.machine.world.trace().iter().any(|line| line.contains("t0-r0-s0/")), "it needed no I/O");
    store.wait(truncation).expect("a truncation");
    assert!(matches!(store.wait(read), Err(ReadError::Corrupt { .. })));
    assert!(matches!(store.wait(lookup), Err(ReadError::Corrupt { .. })));
}

#[test]
fn a_pin_keeps_no_more_trimmed_data_than_its_limit() {
    let mut store = Fixture::new(Config { pin_bytes_max: 128 << 10, ..small() });
    store.machine.running().opened[&0].1.shared.pins.hold(Offset(0));
    store.fill(0..300);
    store.wait(store.log.trim(Offset(300))).expect("a trim");
    let segments = store.wait(store.log.stats()).expect("stats").segments;
    assert_eq!(segments.len(), 3, "two trimmed segments and the active one: {segments:?}");
}
