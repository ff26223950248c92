//! Fuzzes a journal's header and frames, and their replay into a store with one live and one sealed segment.

use super::{STORE, UID, choices, cut, sign};
use crate::harness::machine::small;
use strandline::format::checksum::crc32c;
use strandline::format::journal::{ENTRY_BYTES, FRAME_HEADER_BYTES, Frame, JournalHeader};
use strandline::format::manifest::Edit;
use strandline::id::{Generation, LogId, Offset, RangeNumber, SegmentId, Seq, Topic, Uid};
use strandline::layout;
use strandline::manifest::{identity, state::State};
use strandline_disk::sim::{SimWorld, drive};
use strandline_disk::{BLOCK, Disk, Position};

/// The part of a header block that holds its fields.
pub const HEADER_FIELD_BYTES: usize = 80;

const SEGMENT_BYTES: u64 = 64 << 10;
/// The journal file is cut off here, whatever its header says.
const FILE_BYTES_MAX: u64 = 256 << 10;
const SEALED: &str = "t0-r0-s0/data.0";
const LIVE: &str = "t0-r0-s1/data.0";

/// The input's first two bytes select a frame and an entry whose checksums are not corrected. A header's fields and
/// unpadded frames follow.
pub fn check(bytes: &[u8]) {
    if let Some(header) = JournalHeader::decode(bytes) {
        assert_eq!(JournalHeader::decode(&header.encode()), Some(header));
    }
    check_frame(bytes, 0, 0);
    let _ = replayed(bytes);
}

/// Replays an input. Returns the live segment's file and the reported damage.
///
/// # Panics
/// If the store does not open, or replay is not idempotent or writes outside the live segment.
#[must_use]
pub fn replayed(bytes: &[u8]) -> (Vec<u8>, Vec<String>) {
    let (journal, world, config) = (signed(cut(bytes)), store(), small().check().expect("a valid configuration"));
    world.put_file(&format!("journal/ring.{UID}"), &journal);
    let [first, second] = [(); 2].map(|()| {
        let (disk, before) = (world.open(), world.operations());
        let opened = drive(&disk, strandline::simulation::open_manifest(&disk, &config))
            .expect("no journal keeps a store from opening");
        let operations = world.operations() - before;
        assert!(operations <= 2_000 + bytes.len() as u64, "{operations} operations");
        (world.durable_file(LIVE).expect("the live segment"), opened.report.damaged)
    });
    assert!(first == second, "replay is not idempotent");
    assert!(first.0.len() as u64 <= SEGMENT_BYTES);
    assert_eq!(world.read_file(SEALED), Some(Vec::new()));
    first
}

fn store() -> SimWorld {
    let log = LogId { topic: Topic::new("t0").expect("short"), partition: RangeNumber::default() };
    let segment = |seq| SegmentId { log: log.clone(), seq: Seq::new(seq).expect("small") };
    let (generation, size, look_ahead) = (Generation(0), SEGMENT_BYTES, 16 << 10);
    let mut edits = vec![Edit::LogCreated { log: log.clone() }];
    for (seq, uid, base) in [(0, Uid(UID.0 ^ 1), Offset(0)), (1, UID, Offset(10))] {
        edits.push(Edit::Prepared { segment: segment(seq), uid, generation, size, look_ahead, written: false });
        edits.push(Edit::Live { segment: segment(seq), base, opened_at_ms: 1 });
    }
    edits.push(Edit::Sealed {
        segment: segment(0),
        end: Offset(10),
        logical_bytes: 900,
        first_store_time_ms: 1,
        last_store_time_ms: 1,
        sealed_at_ms: 1,
    });
    let (world, mut state) = (SimWorld::new(1), State::of_a_new_store());
    for edit in &edits {
        state.apply(edit).expect("a valid history");
    }
    world.set_pool_bytes(small().arena_bytes);
    let (disk, manifest) = (world.open(), (&state, small().manifest_bytes));
    drive(&disk, identity::make(&disk, &disk.root(), layout::FORMAT_FILE, STORE, manifest)).expect("a store");
    [SEALED, LIVE].into_iter().for_each(|path| world.put_file(path, &[]));
    world
}

/// Lays an input out as a journal file with valid checksums, salts and LSNs.
fn signed(bytes: &[u8]) -> Vec<u8> {
    let ([unsigned_frame, unsigned_entry], rest) = choices::<2>(bytes);
    let (fields, mut rest) = choices::<HEADER_FIELD_BYTES>(rest);
    let mut file = sign::versioned_block(*b"STRJOURN", 2, &fields);
    let Some(header) = JournalHeader::decode(&file) else { return file };
    assert_eq!(JournalHeader::decode(&header.encode()), Some(header));
    file.resize(header.file_bytes().min(FILE_BYTES_MAX) as usize, 0);
    let (mut lsn, mut frames, mut entries) = (header.tail, 0.., 0..);
    while rest.len() >= FRAME_HEADER_BYTES {
        let table_at = (FRAME_HEADER_BYTES + sign::number(rest, 32) as usize).min(rest.len());
        let mut frame = rest[..(table_at + sign::number(rest, 36) as usize).min(rest.len())].to_vec();
        rest = &rest[frame.len()..];
        let ((front, table), mut at) = (frame.split_at_mut(table_at), FRAME_HEADER_BYTES);
        for entry in table.chunks(ENTRY_BYTES) {
            let (position, length) = (Position(sign::number(entry, 16).into()), sign::number(entry, 20) as usize);
            let (Some(uid), Some(data)) = (entry.first_chunk(), front.get_mut(at..at + length)) else { break };
            if entries.next() != Some(usize::from(unsigned_entry)) {
                sign::batches(data, Uid(u128::from_le_bytes(*uid)), position, |_| false);
            }
            at += length;
        }
        sign::put(front, 0, b"SLJF");
        sign::put(front, 8, [header.salt, lsn].map(u64::to_le_bytes).as_flattened());
        if frames.next() != Some(usize::from(unsigned_frame)) {
            let checksum = crc32c(&[&front[8..FRAME_HEADER_BYTES], &table[..]].concat());
            sign::put(front, 4, &checksum.to_le_bytes());
        }
        check_frame(&frame, header.salt, lsn);
        sign::put(&mut file, header.position(lsn).0 as usize, &frame);
        lsn += frame.len().next_multiple_of(BLOCK) as u64;
    }
    file
}

fn check_frame(bytes: &[u8], salt: u64, lsn: u64) {
    let Some(frame) = Frame::decode(bytes, salt, lsn) else { return };
    assert!(frame.durable <= lsn && frame.bytes() <= bytes.len().next_multiple_of(BLOCK));
    assert!(frame.entries().all(|(entry, data)| entry.length == data.len()));
    assert!(Frame::decode(bytes, salt ^ 1, lsn).is_none(), "in another incarnation");
    assert!(Frame::decode(bytes, salt, lsn + BLOCK as u64).is_none(), "in another lap");
}
