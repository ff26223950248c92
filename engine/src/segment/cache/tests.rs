//! The cache on a simulated file.

use super::*;
use crate::config::Config;
use crate::segment::source::SegmentSource;
use crate::segment::stream::ByteStream;
use strandline_disk::sim::{SimDisk, SimWorld, drive};
use strandline_disk::{Access, Name, OpenFile};

const CAPACITY: usize = 1 << 20;
const FILE_BYTES: usize = 4 * CAPACITY;
const STEP: usize = 12 * BLOCK;

struct Fixture {
    disk: SimDisk,
    file: File,
    cached: CachedFile,
    bytes: Vec<u8>,
}

impl Fixture {
    fn new(capacity: usize) -> Fixture {
        let (world, bytes) = (SimWorld::new(1), Vec::from_iter((0..FILE_BYTES).map(|at| (at / 7) as u8)));
        world.put_file("f", &bytes);
        let (disk, name) = (world.open(), Name::new("f").expect("a name"));
        let file = drive(&disk, transfer::open(&disk, &disk.root(), &name, OpenFile::ToRead, Access::Auto));
        let scheduler = Arc::new(Scheduler::new(&Config::new("x").check().expect("defaults")));
        Fixture {
            cached: BlockCache::new(capacity, scheduler).file((Uid(1), 0), SharedNeed::default()),
            file: file.expect("open"),
            disk,
            bytes,
        }
    }

    async fn read(&self, from: usize, length: usize) -> Vec<Arc<Extent>> {
        let source = SegmentSource::new(&self.disk, &self.file).cached(self.cached.clone());
        let (mut stream, span) = (ByteStream::new(source, Position(FILE_BYTES as u64)), Position(0).plus(from));
        let span = span..span.plus(length);
        let extents = stream.preload(span.clone()).await;
        assert!(stream.slice(span.clone()).await.expect("read") == &self.bytes[from..from + length]);
        self.cached.note_consumed(span);
        extents
    }

    /// The number of disk operations that a sequential read takes.
    fn scan(&self, range: Range<usize>) -> u64 {
        let before = self.disk.world().operations();
        range.step_by(STEP).for_each(|at| drop(drive(&self.disk, self.read(at, STEP))));
        self.disk.world().operations() - before
    }
}

#[test]
fn data_that_was_read_twice_survives_a_long_scan() {
    let fixture = Fixture::new(CAPACITY);
    let (hot, once) = (0..4 * STEP, 6 * STEP..10 * STEP);
    assert!([&hot, &once, &hot].into_iter().all(|range| fixture.scan(range.clone()) > 0));
    fixture.scan(12 * STEP..FILE_BYTES - STEP);
    assert_eq!(fixture.scan(hot), 0);
    assert!(fixture.scan(once) > 0);
}

#[test]
fn concurrent_readers_share_one_disk_read() {
    let fixture = Fixture::new(CAPACITY);
    let before = fixture.disk.world().operations();
    drive(&fixture.disk, join_all((0..4).map(|_| fixture.read(5_000, STEP))));
    assert_eq!(fixture.disk.world().operations() - before, 1);
}

#[test]
fn reads_work_without_memory_and_leave_the_arena_free() {
    for capacity in [0, CAPACITY] {
        let fixture = Fixture::new(capacity);
        let held = Vec::from_iter((0..60).map(|step| drive(&fixture.disk, fixture.read(step * STEP, STEP))));
        assert_eq!(fixture.disk.pool().free_bytes(), fixture.disk.pool().largest(), "{} results held", held.len());
    }
}

#[test]
fn a_distrusted_extent_is_read_again() {
    let fixture = Fixture::new(CAPACITY);
    drive(&fixture.disk, fixture.read(0, STEP)).iter().for_each(|extent| extent.distrust());
    assert_eq!([fixture.scan(0..STEP), fixture.scan(0..STEP)], [1, 0]);
}

#[test]
fn a_reader_that_falls_behind_still_shares_the_reads_of_the_one_ahead() {
    const BYTES: usize = 256 << 10;
    let fixture = Fixture::new(8 * CAPACITY);
    let before = fixture.disk.world().operations();
    for step in [0, 0, 1, 1, 2, 2].into_iter().chain(3..11).chain(3..11) {
        drive(&fixture.disk, fixture.read(step * BYTES, BYTES));
    }
    assert_eq!(fixture.disk.world().operations() - before, 11);
}

#[test]
fn one_repeated_read_does_not_make_a_scan_wait_for_another_reader() {
    const BYTES: usize = 256 << 10;
    let fixture = Fixture::new(32 * CAPACITY);
    for step in [0].into_iter().chain(0..FILE_BYTES / BYTES) {
        drive(&fixture.disk, fixture.read(step * BYTES, BYTES));
    }
    let cached: usize = fixture.cached.cache.entries.borrow().queues.iter().map(|(_, bytes)| bytes).sum();
    assert!(cached <= FILE_BYTES / 2, "{cached} bytes");
}

#[test]
fn an_abandoned_extent_is_evicted_once_the_cache_has_turned_over() {
    let fixture = Fixture::new(CAPACITY);
    let is_cached = || fixture.cached.cache.entries.borrow_mut().find(fixture.cached.key, Position(0)).is_some();
    drive(&fixture.disk, fixture.read(0, 100));
    fixture.scan(STEP..CAPACITY / 2);
    assert!(is_cached());
    fixture.scan(CAPACITY..2 * CAPACITY);
    assert!(!is_cached());
}
