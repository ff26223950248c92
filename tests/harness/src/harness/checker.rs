//! Checks the guarantees of docs/internals/durability.md, one per function, by comparing the store with the model.

use super::files::Disk;
use super::model::{LogModel, Seen};
use super::violation::{Checked, broken, ensure};
use strandline::batch::StoredBatch;
use strandline::format::batch::{BatchHeader, PAYLOAD_BYTES_MAX, verify_payload};
use strandline::format::index::{INDEX_ENTRY_BYTES, Index, IndexEntry};
use strandline::format::scan::find_batches;
use strandline::format::segment::{SegmentFooter, SegmentHeader, SegmentState};
use strandline::id::Uid;
use strandline::layout;
use strandline::manifest::state::Stage;
use strandline::{Offset, Receipt};
use strandline_disk::{BLOCK, Position};

/// How far a log's last timestamp may be ahead of the clock before the log returns to clock time, in milliseconds.
const STAMP_AHEAD_MAX_MS: u64 = 10 * 60 * 1000;

/// Guarantee 1: acknowledged records are readable.
///
/// # Errors
/// If an acknowledged batch is missing.
pub fn acknowledged_is_readable(log: &LogModel, read: &[StoredBatch]) -> Checked {
    is_there(log, read, true, "a record acknowledged as durable is readable after any crash")
}

/// Guarantee 2: records that were readable once stay readable.
///
/// # Errors
/// If such a batch is missing.
pub fn what_was_read_stays_readable(log: &LogModel, read: &[StoredBatch]) -> Checked {
    is_there(log, read, false, "what was once read stays readable")
}

fn is_there(log: &LogModel, read: &[StoredBatch], acknowledged: bool, promise: &'static str) -> Checked {
    for (index, held) in log.held.iter().enumerate().filter(|(_, held)| held.acknowledged == acknowledged) {
        let same = read.get(index).is_some_and(|found| is_same(found, held.first, &held.sent.payload));
        ensure(same, promise, || {
            let found = read.get(index).map(|found| (found.first(), found.end(), found.payload().len()));
            let wanted = (held.first, held.end(), held.sent.payload.len());
            format!("log {} has {found:?} where batch {} = {wanted:?} must be", log.id, held.sent.serial)
        })?;
    }
    Ok(())
}

fn is_same(found: &StoredBatch, first: Offset, payload: &[u8]) -> bool {
    found.first() == first && found.payload() == payload
}

/// Guarantee 3: the required batches are followed only by a gapless prefix of the later ones, each complete.
///
/// # Errors
/// At the first unexpected batch.
pub fn exact_prefix_in_staged_order(log: &LogModel, read: &[StoredBatch]) -> Checked {
    const PROMISE: &str = "offsets are contiguous, batches are whole or absent, and what was dropped never returns";
    let mut next = log.end();
    for (index, found) in read.iter().skip(log.held.len()).enumerate() {
        let sent = log.waiting.get(index);
        let same = sent.is_some_and(|sent| is_same(found, next, &sent.payload));
        ensure(same, PROMISE, || {
            let wanted = sent.map(|sent| (sent.serial, sent.payload.len()));
            format!(
                "log {}: {} to {} ({} bytes) stands where {next} of {wanted:?} may be",
                log.id,
                found.first(),
                found.end(),
                found.payload().len()
            )
        })?;
        next = found.end();
    }
    Ok(())
}

/// A log's start, end, epoch and fence are those from before a pending change, or those from after it.
///
/// # Errors
/// If they differ from the model's.
pub fn bounds_are_old_or_new(log: &LogModel, read: &[StoredBatch], seen: &Seen) -> Checked {
    let end = read.last().map_or(log.start, StoredBatch::end);
    let wanted = Seen { start: log.start, end, epoch: log.epoch, fence: log.fence };
    ensure(*seen == wanted, "a change that was answered stays, and one that was not is whole or absent", || {
        format!("log {}: {seen:?} is none of the states it may be in, one of which is {wanted:?}", log.id)
    })
}

/// A log whose creation was acknowledged exists, unless its deletion was requested.
///
/// # Errors
/// If the log should not be missing.
pub fn created_log_exists(log: &LogModel, may_be_deleted: bool) -> Checked {
    ensure(!log.made || may_be_deleted, "a log that was made stays", || {
        format!("log {} is not in the manifest", log.id)
    })
}

/// Batches acknowledged as written survive a process crash, as do all earlier ones.
///
/// # Errors
/// If any are missing.
pub fn what_was_written_outlives_the_process(log: &LogModel, read: &[StoredBatch]) -> Checked {
    let needed = log.held.len() + log.kept_by_kill;
    ensure(read.len() >= needed, "what was answered as written outlives the process", || {
        format!("log {} has {} batches, of which {needed} had been written", log.id, read.len())
    })
}

/// Guarantees 3 and 5: a receipt continues the offsets of earlier batches, and never follows a failure.
///
/// # Errors
/// If the receipt is wrong.
pub fn acknowledged_in_order(log: &LogModel, serial: u64, receipt: &Receipt) -> Checked {
    ensure(!log.failed, "after a failed write nothing is acknowledged until the store is opened again", || {
        format!("log {}: batch {serial} was acknowledged behind a failure", log.id)
    })?;
    let sent = log.waiting.iter().find(|sent| sent.serial == serial);
    let (records, first) = match (sent, log.offset_of(serial)) {
        (Some(sent), Some(first)) => (sent.records, first),
        // A durable batch made the earlier ones durable too, and their responses arrive in the same turn.
        _ => match log.held.iter().find(|held| held.sent.serial == serial) {
            Some(held) => (held.sent.records, held.first),
            None => return broken("every answer is for what was asked", format!("log {}: batch {serial}", log.id)),
        },
    };
    let end = first.plus(records);
    ensure(receipt.first == first && receipt.end == end, "offsets are contiguous and never reused", || {
        format!("log {}: batch {serial} was given {} to {}, not {first} to {end}", log.id, receipt.first, receipt.end)
    })
}

/// A read past the durable end returns only batches that were sent, in order.
///
/// # Errors
/// At the first batch that differs.
pub fn bytes_read_past_the_end_equal_bytes_sent(log: &LogModel, offset: Offset, read: &[StoredBatch]) -> Checked {
    const PROMISE: &str = "bytes read past the durable end equal bytes sent";
    let mut next = log.end();
    let mut known: Vec<(Offset, Offset, &[u8])> =
        log.held.iter().map(|held| (held.first, held.end(), &held.sent.payload[..])).collect();
    for sent in &log.waiting {
        known.push((next, next.plus(sent.records), &sent.payload));
        next = next.plus(sent.records);
    }
    let start = known.partition_point(|(_, end, _)| *end <= offset);
    for (index, found) in read.iter().enumerate() {
        let same = known.get(start + index).is_some_and(|(first, _, payload)| is_same(found, *first, payload));
        ensure(same, PROMISE, || format!("log {}: a read from {offset} gave {}", log.id, found.first()))?;
    }
    Ok(())
}

/// Guarantee 4: a read returns exactly the model's batches at that offset, and nothing past the durable end.
///
/// # Errors
/// At the first batch that differs.
pub fn bytes_read_equal_bytes_appended(log: &LogModel, offset: Offset, read: &[StoredBatch]) -> Checked {
    const PROMISE: &str = "bytes read equal bytes appended";
    let start = log.held.partition_point(|held| held.end() <= offset);
    for (index, found) in read.iter().enumerate() {
        let held = log.held.get(start + index);
        ensure(held.is_some_and(|held| is_same(found, held.first, &held.sent.payload)), PROMISE, || {
            format!("log {}: a read from {offset} gave {} to {}", log.id, found.first(), found.end())
        })?;
        let records = found.records().count() as u64;
        ensure(records == found.end().since(found.first()), PROMISE, || {
            format!("log {}: {} has {records} records that can be decoded", log.id, found.first())
        })?;
    }
    Ok(())
}

/// Store times never decrease within a log, except after a timestamp that was far ahead of the clock.
///
/// # Errors
/// If one decreases.
pub fn store_times_never_go_backwards(read: &[StoredBatch]) -> Checked {
    for pair in read.windows(2) {
        let (earlier, later) = (pair[0].store_time_ms(), pair[1].store_time_ms());
        let kept = later >= earlier || earlier - later > STAMP_AHEAD_MAX_MS;
        ensure(kept, "store times never go backwards", || {
            format!("{later} ms of {} comes after {earlier} ms", pair[1].first())
        })?;
    }
    Ok(())
}

/// Every file is accounted for by the manifest, or is in a directory that was reported as a stray.
///
/// # Errors
/// If a file is unaccounted for, or a segment has no file.
pub fn files_are_explained(disk: &Disk, strays: &[String]) -> Checked {
    const PROMISE: &str = "files on disk are those of the manifest and reported strays";
    for path in disk.paths() {
        let explained = disk.explains(path)
            || is_spare(disk, path)
            || is_being_recycled(disk, path)
            || strays.iter().any(|stray| path.starts_with(&format!("{stray}/")));
        ensure(explained, PROMISE, || format!("nothing explains {path}; strays are {strays:?}"))?;
    }
    for segment in disk.segments() {
        let there = disk.bytes(&segment.path).is_some();
        let gone = || {
            let released = &disk.state().released;
            format!("the manifest names {} and it is not there: {:?}, {released:?}", segment.path, segment.record)
        };
        ensure(there, PROMISE, gone)?;
    }
    Ok(())
}

/// Whether a file is in the spare pool and has a matching header.
fn is_spare(disk: &Disk, path: &str) -> bool {
    let uid = path.strip_prefix("spare/").and_then(|rest| rest.strip_suffix("/data.0"));
    let block = disk.bytes(path).and_then(|bytes| bytes.get(..BLOCK));
    let header = block.and_then(|block| SegmentHeader::decode(block).ok());
    uid.and_then(layout::uid_of_directory)
        .zip(header)
        .is_some_and(|(uid, header)| header.state == SegmentState::Spare && header.uid == uid)
}

/// Whether a file is being recycled: its header marks it as spare, and the manifest lists its segment as released.
/// A rewritten file has been renamed back to `data.0` by then.
fn is_being_recycled(disk: &Disk, path: &str) -> bool {
    let block = disk.bytes(path).filter(|_| path.ends_with("/data.0")).and_then(|bytes| bytes.get(..BLOCK));
    let header = block.and_then(|block| SegmentHeader::decode(block).ok());
    header.filter(|header| header.state == SegmentState::Spare).is_some_and(|header| {
        let in_place = path.strip_suffix("/data.0") == Some(layout::directory_name(&header.segment).as_str());
        in_place && disk.state().released.values().any(|record| record.segment == header.segment)
    })
}

/// Released files are eventually removed: none is pending removal, and no sealed segment precedes its log's start.
///
/// # Errors
/// If any is left.
pub fn released_files_are_removed(disk: &Disk) -> Checked {
    const PROMISE: &str = "what was given up is removed in the end";
    let released = &disk.state().released;
    ensure(released.is_empty(), PROMISE, || format!("{released:?}"))?;
    for segment in disk.segments() {
        let start = disk.state().logs[&segment.id.log].start;
        let lies_before = matches!(segment.record.stage, Stage::Sealed { closing, .. } if closing.end <= start);
        ensure(!lies_before, PROMISE, || format!("{} and the log starts at {start}", segment.path))?;
    }
    Ok(())
}

/// After recovery, no valid batch lies past the end of a log, so dropped data cannot reappear.
///
/// # Errors
/// If there is such a batch.
pub fn no_batch_past_the_end(disk: &Disk) -> Checked {
    for segment in disk.segments().iter().filter(|segment| segment.is_last) {
        let Some(bytes) = disk.bytes(&segment.path) else { continue };
        let start = Position(BLOCK as u64);
        let end = match segment.record.stage {
            Stage::Live(_) => {
                walk(bytes, segment.record.uid).last().map_or(start, |(at, header)| at.plus(header.total_length()))
            }
            Stage::Prepared => start,
            Stage::Sealed { .. } | Stage::Fenced { .. } => continue,
        };
        let behind = bytes.get(end.0 as usize..).unwrap_or_default();
        let behind = find_batches(behind, end, segment.record.uid, PAYLOAD_BYTES_MAX);
        ensure(behind.is_empty(), "what recovery dropped never returns", || {
            format!("{} ends at {end} and batches verify behind it: {behind:?}", segment.path)
        })?;
    }
    Ok(())
}

/// The index of a sealed segment matches a scan of its data.
///
/// # Errors
/// If an index or footer differs.
pub fn indexes_equal_scans(disk: &Disk) -> Checked {
    const PROMISE: &str = "the index of a sealed segment agrees with a scan";
    for segment in disk.segments() {
        let Stage::Sealed { opening, closing } = segment.record.stage else { continue };
        let Some(bytes) = disk.bytes(&segment.path) else { continue };
        let footer = match SegmentFooter::decode(footer_of(bytes, segment.record.size)) {
            Ok(footer) => footer,
            Err(why) => return broken(PROMISE, format!("{}: the footer does not verify: {why}", segment.path)),
        };
        let same = (footer.base, footer.end) == (opening.base, closing.end)
            && footer.logical_bytes() == closing.logical_bytes
            && footer.last_store_time_ms == closing.last_store_time_ms;
        ensure(same, PROMISE, || format!("{}: the footer says {footer:?}, the manifest {closing:?}", segment.path))?;
        let from = footer.index_at.0 as usize;
        let stored = &bytes[from..from + footer.index_entries as usize * INDEX_ENTRY_BYTES];
        let stored = Index::decode(stored, footer.index_entries, footer.index_crc);
        // The index may be sparse, but it must start with the first batch and every entry must be correct.
        let (mut scanned, mut client_time_max_ms, mut end) = (Vec::new(), None, Position(BLOCK as u64));
        for (position, header) in walk(bytes, segment.record.uid) {
            if !header.is_mark() {
                client_time_max_ms = client_time_max_ms.max(header.client_time_max_ms);
                let (first_offset, store_time_ms) = (header.first, header.store_time_ms);
                scanned.push(IndexEntry { position, first_offset, store_time_ms, client_time_max_ms });
            }
            end = position.plus(header.total_length());
        }
        let is_right = |stored: &Index| {
            stored.entries().first() == scanned.first() && stored.entries().iter().all(|entry| scanned.contains(entry))
        };
        let equal = stored.as_ref().is_ok_and(is_right)
            && (end, client_time_max_ms) == (footer.data_end, footer.client_time_max_ms);
        ensure(equal, PROMISE, || format!("{}: {stored:?} of {footer:?}, a scan gives {scanned:?}", segment.path))?;
    }
    Ok(())
}

/// The footer block of a segment of `size` bytes. A file that is being shrunk may still be longer.
fn footer_of(bytes: &[u8], size: u64) -> &[u8] {
    let size = size as usize;
    bytes.get(size.saturating_sub(BLOCK)..size).unwrap_or_default()
}

/// The batches and durable markers of a file, in order, up to the first invalid one.
#[must_use]
pub fn walk(bytes: &[u8], uid: Uid) -> Vec<(Position, BatchHeader)> {
    let mut at = Position(BLOCK as u64);
    let mut found = Vec::new();
    while let Some(rest) = bytes.get(at.0 as usize..)
        && let Ok(header) = BatchHeader::decode(rest, uid, at, PAYLOAD_BYTES_MAX)
    {
        let start = strandline::format::batch::HEADER_BYTES;
        let payload = rest.get(start..start + header.payload_bytes as usize);
        if !payload.is_some_and(|payload| verify_payload(&header, payload)) {
            break;
        }
        found.push((at, header));
        at = at.plus(header.total_length());
    }
    found
}
