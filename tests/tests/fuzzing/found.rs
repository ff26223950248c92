//! Regression tests for bugs found by fuzzing or while writing the fuzz targets.

use super::{check_named, folder};
use std::time::{Duration, Instant};
use strandline::format::batch::BatchHeader;
use strandline::format::checksum::crc32c;
use strandline::id::{Offset, StoreId, Uid};
use strandline::manifest::page::{Page, merge};
use strandline::simulation::{Expected, SegmentSource, scan};
use strandline_disk::sim::{SimWorld, drive};
use strandline_disk::{Access, BLOCK, Disk, Name, OpenFile, Position, transfer};
use strandline_tests::fuzzing::TARGETS;

fn replay(target: &str, name: &str) {
    let found = TARGETS.iter().find(|found| found.name == target).expect("a target");
    check_named(found, &std::fs::read(folder(target).join(name)).expect("it is kept"), name);
}

/// Recovery allocated a buffer of the declared look-ahead, however large.
#[test]
fn a_declared_look_ahead_does_not_allocate_beyond_the_file() {
    replay("recovery", "found-a-window-larger-than-memory");
}

/// Subtracting the space reserved for the index from a size of zero underflowed.
#[test]
fn a_file_with_a_declared_size_of_zero_is_scanned() {
    replay("recovery", "found-a-size-of-nothing");
}

/// The search for batches after corruption advanced by zero bytes and never ended.
#[test]
fn a_search_without_look_ahead_comes_to_an_end() {
    replay("recovery", "found-a-look-ahead-of-nothing");
}

/// The search continued to the declared size, far past the end of the file.
#[test]
fn a_search_ends_with_the_file_whatever_its_declared_size() {
    replay("recovery", "found-a-size-that-no-file-has");
}

/// The position of the index's next entry overflowed.
#[test]
fn an_index_entry_beyond_the_largest_file_is_invalid() {
    replay("checkpoint", "found-a-position-that-no-file-has");
}

/// The next line's sequence number overflowed.
#[test]
fn the_audit_log_continues_after_the_largest_sequence_number() {
    replay("audit", "found-a-number-without-a-next-one");
}

/// The end of a run of Raft entries overflowed, as did the index after a purged one.
#[test]
fn a_raft_record_with_the_largest_index_is_invalid() {
    replay("raft", "found-an-index-without-a-next-one");
}

/// The number of offsets was truncated to 32 bits.
#[test]
fn an_atomic_part_with_more_offsets_than_a_batch_can_have_is_invalid() {
    let mut bytes = std::fs::read(folder("atomic").join("two-parts")).expect("it is kept");
    let start = bytes.windows(4).position(|bytes| bytes == b"SLB1").expect("a batch");
    let header = BatchHeader::decode(&bytes[start..], Uid(0), Position(0), u32::MAX).expect("a header");
    let forged = BatchHeader { end: header.first.plus(1 << 32), ..header }.encode(Uid(0), Position(0));
    bytes[start..][..forged.len()].copy_from_slice(&forged);
    assert!(strandline_sweeper::node::atomic::record::decode(&bytes).is_none());
}

/// Overlapping frame candidates, each with its own length to checksum, made the scan quadratic. Topic names can produce
/// such bytes, and the remains of an older manifest page are scanned after a newer one, so this is not corruption.
#[test]
fn scanning_a_manifest_region_is_not_quadratic() {
    let mut region = vec![0; BLOCK];
    region.extend(Page::snapshot(StoreId(1), 2, &Default::default()).bytes);
    while region.len() < 4 << 20 {
        region.extend_from_slice(b"SLMF\0\0\0\0\0\0\x10\0\0\0\0\0");
    }
    let read = merge([&region, &region], StoreId(1), 2);
    assert!(read.expect("an empty page").damage.is_empty());
}

/// After each corrupt batch the whole look-ahead was scanned again. This 8 MiB file took 91 seconds instead of 0.1.
#[test]
fn a_file_with_every_other_batch_corrupt_is_scanned_once() {
    let (uid, mut content) = (Uid(7), vec![0; BLOCK]);
    let mut batches = 0;
    while content.len() < 8 << 20 {
        let (payload, first) = (*b"seashore", Offset(batches));
        let (payload_bytes, payload_crc) = (payload.len() as u32, crc32c(&payload));
        let header = BatchHeader {
            payload_bytes,
            payload_crc,
            uncompressed_bytes: payload_bytes,
            first,
            end: first.plus(1),
            durable_to: first,
            records: 1,
            ..BatchHeader::default()
        };
        let mut header = header.encode(uid, Position(content.len() as u64));
        header[9] ^= (batches % 2) as u8;
        content.extend_from_slice(&header);
        content.extend_from_slice(&payload);
        batches += 1;
    }
    let world = SimWorld::new(1);
    world.put_file("data", &content);
    let disk = world.open();
    let name = Name::new("data").expect("a plain name");
    let expected = Expected {
        uid,
        base: Offset(0),
        end: None,
        size: content.len() as u64 + (1 << 20),
        look_ahead: 4 << 20,
        cut: None,
    };
    let begun = Instant::now();
    let scanned = drive(&disk, async {
        let file = transfer::open(&disk, &disk.root(), &name, OpenFile::Existing, Access::Auto).await?;
        scan(SegmentSource::new(&disk, &file), &expected).await
    });
    let scanned = scanned.expect("a disk without faults");
    // The last batch proven durable is the one before the last valid batch.
    assert!(
        scanned.damage.len() as u64 >= batches / 2 - 2 && scanned.batches >= batches / 2 - 1,
        "{} damages",
        scanned.damage.len()
    );
    assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", begun.elapsed());
}
