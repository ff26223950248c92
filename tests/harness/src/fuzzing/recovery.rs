//! Fuzzes the recovery of a segment, with arbitrary file contents and arbitrary manifest metadata.

use super::{INPUT_BYTES_MAX, UID, choices, cut, sign};
use strandline::Damage;
use strandline::format::batch::HEADER_BYTES;
use strandline::format::segment::DATA_START;
use strandline::id::{Cut, Epoch, Generation, LogId, Offset, RangeNumber, SegmentId, Seq, Topic};
use strandline::simulation::{Expected, IoSize, Scanned, SegmentSource, Target, open_file, scan};
use strandline_disk::sim::{SimDisk, SimWorld, drive};
use strandline_disk::{BLOCK, File, OpenFile, Position};

/// The simulated disk's buffers, in bytes.
const POOL_BYTES: usize = 1 << 20;

/// The input is sixteen bytes of manifest metadata, then the file's contents from its first batch on.
pub fn check(bytes: &[u8]) {
    let (metadata, file) = choices::<16>(cut(bytes));
    let mut content = vec![0; BLOCK];
    content.extend_from_slice(file);
    check_scan(&content, &expected(metadata, content.len()));
    sign::batches(&mut content[BLOCK..], UID, DATA_START, |batch| batch == usize::from(metadata[15]) % 32);
    check_scan(&content, &expected(metadata, content.len()));
}

/// Derives the manifest's metadata. Each field is either plausible for a file of this length, or arbitrary.
fn expected(metadata: [u8; 16], length: usize) -> Expected {
    let number = |at: usize| {
        u64::from_le_bytes([0, 1, 2, 3, 4, 5, 6, 7].map(|byte| metadata.get(at + byte).copied().unwrap_or(0)))
    };
    let blocks = length.div_ceil(BLOCK) as u64;
    let small = |byte: u8| u64::from(byte >> 2);
    let is = |byte: usize, bit: u8| metadata[byte] & 1 << bit != 0;
    let size =
        if is(0, 0) { (blocks + 2 + small(metadata[1])) * BLOCK as u64 } else { number(1) << (metadata[1] % 40) };
    let look_ahead = if is(0, 1) { small(metadata[2]) * BLOCK as u64 } else { number(2) };
    let base = Offset(if is(0, 2) { small(metadata[3]) } else { number(3) });
    let end =
        is(0, 3).then(|| Offset(if is(0, 4) { base.0.saturating_add(u64::from(metadata[4])) } else { number(4) }));
    let cut = is(0, 5).then(|| Cut { end: base.plus(u64::from(metadata[5])), epoch: Epoch(small(metadata[6])) });
    Expected { uid: UID, base, end, size, look_ahead, cut }
}

fn segment() -> SegmentId {
    let log = LogId { topic: Topic::new("t0").expect("short"), partition: RangeNumber::default() };
    SegmentId { log, seq: Seq::default() }
}

/// A disk with one segment.
fn disk_of(content: &[u8]) -> (SimDisk, File) {
    let world = SimWorld::new(1);
    world.set_pool_bytes(POOL_BYTES);
    world.put_directory("t0-r0-s0");
    world.put_file("t0-r0-s0/data.0", content);
    let disk = world.open();
    let file = drive(&disk, open_file(&disk, &segment(), Generation(0), OpenFile::ToRead));
    (disk, file.expect("the file is there"))
}

fn check_scan(content: &[u8], expected: &Expected) {
    let (disk, file) = disk_of(content);
    let before = disk.world().operations();
    let scanned = drive(&disk, scan(SegmentSource::new(&disk, &file), expected)).expect("no I/O error");
    let reads = disk.world().operations() - before;
    check_bounds(&scanned, content.len() as u64, expected);
    // The forward scan, its checks of the ranges that may have been in flight, and the search past the end each read
    // the file at most a few times.
    let most = 64 + 16 * (content.len() / BLOCK) as u64;
    assert!(reads <= most, "{reads} reads of a file of {} bytes, {} damages", content.len(), scanned.damage.len());
    scrub(&disk, &file, expected, &scanned);
}

/// Treats the file as a sealed segment, and checks that a piecewise scrub finds the same as a full scan.
fn scrub(disk: &SimDisk, file: &File, expected: &Expected, scanned: &Scanned) {
    let size = file.length().next_multiple_of(BLOCK as u64) + BLOCK as u64;
    let (base, end, look_ahead) = (expected.base, scanned.end_offset, expected.look_ahead);
    let target = Target {
        evicted: None,
        segment: segment(),
        uid: UID,
        generation: Generation(0),
        size,
        look_ahead,
        base,
        end,
        logical_bytes: 0,
        unsealed: None,
    };
    let closed = target.clone().closed();
    let whole = drive(disk, scan(SegmentSource::new(disk, file), &closed.expected())).expect("no I/O error");
    let found = drive(disk, strandline::simulation::scrub(disk, target, async |_| Some(IoSize::single(3 * BLOCK))));
    let found = found.expect("no I/O error").expect("not stopped");
    // The scan leaves the header block to its caller. Messages may differ for a file that ends within a block.
    let locations = |damage: &[Damage]| {
        let behind = damage.iter().filter(|damage| damage.position >= DATA_START);
        behind.map(|damage| (damage.position, damage.until, damage.from, damage.to)).collect::<Vec<_>>()
    };
    assert_eq!((found.batches, locations(&found.damage)), (whole.batches, locations(&whole.damage)));
}

/// The furthest valid end of a file's last batch. Its padding may be missing, since padding is not checked.
fn padded(length: u64) -> u64 {
    length.next_multiple_of(8)
}

/// Checks that every reported position lies in the file, and that the reported numbers are consistent.
fn check_bounds(scanned: &Scanned, length: u64, expected: &Expected) {
    let end = padded(length);
    assert!(scanned.end >= DATA_START && scanned.end.0 <= end.max(DATA_START.0), "{} of {length} bytes", scanned.end);
    assert!(scanned.end_offset >= expected.base);
    assert!(scanned.batches as usize <= INPUT_BYTES_MAX / HEADER_BYTES);
    assert!(scanned.index.entries().len() as u64 <= scanned.batches);
    assert!(scanned.index.entries().iter().all(|entry| entry.position < scanned.end));
    let mut from = expected.base;
    for damage in &scanned.damage {
        assert!(damage.position >= DATA_START && damage.position <= scanned.end, "{damage:?}");
        assert!(damage.from >= from && damage.to >= damage.from, "{damage:?}");
        from = damage.to;
    }
    if let Some(torn) = &scanned.torn {
        assert!(torn.end > scanned.end && torn.end.0 <= end, "{torn:?}");
        assert!(torn.batches <= INPUT_BYTES_MAX / HEADER_BYTES);
    }
    let dropped_to = scanned.truncated_to.unwrap_or(scanned.end);
    assert!(dropped_to.0 <= Position(expected.size).max(scanned.end).0);
    assert_eq!(scanned.tail.end(), scanned.end);
}
