//! The catalog in the bucket: the manifest of a store that has only the uploaded segments, as pages of one frame each.

use super::segment_map::SegmentMap;
use super::state::{LogRecord, SegmentRecord, Stage, State};
use crate::format::manifest::{self as format, Edit, FramePlace};
use crate::format::remote_edit::{RemoteEdit, UploadState};
use crate::id::{Seq, StoreId};
use crate::remote::Location;
use std::ops::RangeInclusive;
use strandline_disk::Position;

/// A page ends at each uid that is a multiple of this, so a change moves no other page's boundaries.
const UIDS_PER_PAGE: u128 = 1_024;

/// A restore raises a log's epoch by this much, which exceeds the truncations that the original can have had while it
/// was being copied.
pub const RESTORED_EPOCH_STEP: u64 = 1 << 16;

impl LogRecord {
    /// The segments that the catalog lists: a run of consecutive uploaded ones. It is the run at the log's start,
    /// unless a later run has an evicted segment.
    #[must_use]
    pub fn cataloged(&self) -> Option<RangeInclusive<Seq>> {
        let (mut found, mut first, mut is_wanted) = (None, None, true);
        for (seq, record) in self.segments.iter().filter(|(_, record)| self.is_readable(record)) {
            if record.tier.location.is_uploaded() {
                is_wanted |= record.is_remote();
                let first = *first.get_or_insert(*seq);
                found = if is_wanted { Some(first..=*seq) } else { found };
            } else {
                (first, is_wanted) = (None, false);
            }
        }
        found
    }

    /// Whether a segment has been written to and is not trimmed away.
    #[must_use]
    pub fn is_readable(&self, record: &SegmentRecord) -> bool {
        match record.stage {
            Stage::Prepared => false,
            Stage::Sealed { opening, closing } => closing.end > self.start || opening.base >= self.start,
            Stage::Live(_) | Stage::Fenced { .. } => true,
        }
    }

    /// Keeps the catalog's version (`published`) of each segment whose rewrite is not uploaded yet.
    pub fn keep_published(&mut self, published: &LogRecord) {
        let waiting =
            self.segments.iter().filter(|(_, record)| !record.tier.location.is_uploaded() && self.is_readable(record));
        let pairs = waiting.filter_map(|(seq, record)| Some((*seq, *record, *published.segments.get(seq)?)));
        for (seq, new, old) in Vec::from_iter(pairs) {
            let is_same_segment =
                old.opening() == new.opening() && (old.uid == new.uid || old.generation != new.generation);
            let Some((old_offsets, new_offsets)) = old.offsets().zip(new.offsets()) else { continue };
            if !is_same_segment || !old.is_remote() || old_offsets.end < new_offsets.end {
                continue;
            }
            let is_truncated = old_offsets.end > new_offsets.end;
            if is_truncated && self.segments.iter().any(|(later, record)| *later > seq && record.is_remote()) {
                continue;
            }
            self.segments.insert(seq, old);
            if is_truncated {
                // The log stays as it was before, since later segments would overlap this one.
                self.segments = self
                    .segments
                    .iter()
                    .filter(|(other, _)| **other <= seq)
                    .map(|(seq, record)| (*seq, *record))
                    .collect();
                self.replica = published.replica.clone();
                return;
            }
        }
    }

    /// The end of its sealed segments, or its start.
    #[must_use]
    pub fn sealed_end(&self) -> crate::id::Offset {
        let ends = self.segments.values().rev().filter_map(|record| match record.stage {
            Stage::Sealed { closing, .. } => Some(closing.end),
            _ => None,
        });
        ends.take(1).fold(self.start, std::cmp::max)
    }

    /// Marks it as restored, so that what is appended from now on differs from anything that the original had.
    pub fn begin_restored_epoch(&mut self) {
        self.epoch.0 += RESTORED_EPOCH_STEP;
    }

    /// The log as a restore would create it.
    #[must_use]
    pub fn for_catalog(&self) -> LogRecord {
        let listed = self.cataloged();
        let segments =
            self.segments.iter().filter(|(seq, _)| listed.as_ref().is_some_and(|listed| listed.contains(seq)));
        let segments = SegmentMap::from_iter(segments.map(|(seq, record)| {
            let (size, tier) = (record.objects().map_or(0, |objects| objects.size()), record.tier);
            (
                *seq,
                SegmentRecord {
                    size,
                    written: false,
                    tier: UploadState { location: Location::Remote, ..tier },
                    ..*record
                },
            )
        }));
        let first = segments.values().next().and_then(SegmentRecord::opening);
        let start = first.map_or(self.start, |first| first.base.max(self.start));
        let end = match segments.values().next_back().map(|last| last.stage) {
            Some(Stage::Sealed { closing, .. }) => closing.end,
            _ => start,
        };
        let mut replica = self.replica.clone();
        replica.truncate(end);
        replica.trim(start);
        LogRecord {
            start,
            epoch: self.epoch,
            fence: self.fence.map(|until| until.max(end)),
            cleaned: self.cleaned.map(|cleaned| cleaned.below(end)),
            last_seq: listed.map(|listed| *listed.end()),
            segments,
            replica,
            incarnation: self.incarnation,
            ..LogRecord::default()
        }
    }
}

fn place(store: StoreId) -> FramePlace {
    FramePlace { store, sequence: 0, position: Position(0) }
}

/// Encodes one page at a time. The logs come from [`LogRecord::for_catalog`].
pub fn pages(store: StoreId, state: &State) -> impl Iterator<Item = Vec<u8>> {
    let logs = state.logs.iter().flat_map(|(id, log)| {
        let entries = log.snapshot(id).chain(log.replication_edits(id));
        Vec::from_iter(entries.chain(log.upload_edits(id, |_| false)))
    });
    let opened = std::iter::once(Edit::Opened { store_incarnation: state.store_incarnation });
    let keys = state.keys.iter().map(|record| Edit::Key(Box::new(record.clone())));
    let mut entries = opened.chain(logs).chain(state.policy_edits()).chain(keys);
    std::iter::from_fn(move || {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for entry in entries.by_ref() {
            let is_boundary = matches!(&entry, Edit::Prepared { uid, .. } | Edit::Remote(RemoteEdit::Moved { uid, .. })
                if uid.0.is_multiple_of(UIDS_PER_PAGE));
            bytes += entry.encoded_bytes();
            page.push(entry);
            if is_boundary || bytes > format::FRAME_BYTES_MAX / 2 {
                break;
            }
        }
        (!page.is_empty()).then(|| format::encode_frame(&page, 0, place(store)))
    })
}

/// Applies the next page. If an earlier page was unreadable, it applies as many entries as it can.
///
/// # Errors
/// A description of the first problem in the page.
pub fn apply_page(store: StoreId, state: &mut State, page: &[u8]) -> Result<(), String> {
    let (frame, _) = format::decode_frame(page, 0, place(store)).map_err(|error| error.to_string())?;
    let errors = Vec::from_iter(frame.edits.iter().filter_map(|edit| state.apply(edit).err()));
    errors.into_iter().next().map_or(Ok(()), Err)
}
