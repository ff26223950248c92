//! Applies a compaction filter to one batch. Records keep their offsets; the batch keeps its span, times and metadata.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::filter::{CompactionFilter, FilterCounts};
use crate::format::batch::{BatchHeader, Codec, Flags};
use crate::format::checksum::crc32c;
use crate::format::codec::{pack, unpack};
use crate::format::record::{Records, StoredRecord};
use crate::host::BatchLayout;
use std::borrow::Cow;
use std::ops::Range;
use strandline_disk::cooperate::{check_every, yield_if_due};

/// A few microseconds of work.
const RECORDS_PER_CHECK: usize = 32;

/// What a filter keeps of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Filtered {
    /// None of its records.
    Nothing,
    /// All of them, possibly with a new tombstone horizon.
    Whole(BatchHeader),
    /// Some of them, in this payload.
    Part(BatchHeader, Vec<u8>),
}

impl Filtered {
    /// Turns the result for a decrypted batch into that for the batch as it is `stored`.
    pub(crate) fn encrypted(self, stored: &BatchHeader, key: &crate::encryption::Key) -> Filtered {
        match self {
            Filtered::Nothing => Filtered::Nothing,
            Filtered::Whole(BatchHeader { tombstone_horizon_ms, .. }) => {
                Filtered::Whole(BatchHeader { tombstone_horizon_ms, ..*stored })
            }
            Filtered::Part(header, mut payload) => Filtered::Part(key.encrypt(header, &mut payload), payload),
        }
    }
}

/// Filters a batch, a foreign one through `layout`. A batch that cannot be decoded is kept whole and hidden from the
/// filter, since its records must not supersede readable ones.
pub(crate) fn filter_batch(
    filter: &mut dyn CompactionFilter,
    batch: &BatchHeader,
    payload: &[u8],
    layout: Option<&dyn BatchLayout>,
    stats: &mut FilterCounts,
) -> Filtered {
    stats.batches = stats.batches.saturating_add(1);
    let unpacked = match batch.codec {
        _ if batch.flags.is_foreign => None,
        Codec::None => Some(Cow::Borrowed(payload)),
        codec => unpack(codec, payload, batch.uncompressed_bytes).ok().map(Cow::Owned),
    };
    let layout = layout.filter(|_| batch.flags.is_foreign);
    let is_readable = match (&unpacked, layout) {
        (Some(unpacked), _) => Records::new(unpacked, batch.first, batch.end, batch.records)
            .inspect(check_every(RECORDS_PER_CHECK))
            .all(|record| record.inspect(|record| filter.expect(record)).is_ok()),
        (None, Some(layout)) => filter_foreign(layout, batch, payload, &mut |_| false).is_some(),
        (None, None) => false,
    };
    filter.begin(batch, !is_readable);
    if !is_readable {
        stats.opaque = stats.opaque.saturating_add(1);
        return Filtered::Whole(*batch);
    }
    let kept = match (&unpacked, layout) {
        (None, Some(layout)) => Kept::of_foreign(filter, batch, payload, layout),
        _ => Kept::of(filter, batch, unpacked.as_deref().unwrap_or_default()),
    };
    // The layout contradicted its first pass.
    let Some(kept) = kept else {
        stats.opaque = stats.opaque.saturating_add(1);
        return Filtered::Whole(*batch);
    };
    let records = u64::from(batch.records);
    stats.records = stats.records.saturating_add(records);
    stats.records_gone = stats.records_gone.saturating_add(records.saturating_sub(kept.records.into()));
    kept.finish(filter, batch, unpacked.as_deref().unwrap_or_default())
}

/// The payload that `layout` builds from the kept records. `None` if it cannot parse the batch or contradicts its header.
fn filter_foreign(
    layout: &dyn BatchLayout,
    batch: &BatchHeader,
    payload: &[u8],
    keeps: &mut dyn FnMut(&StoredRecord<'_>) -> bool,
) -> Option<Vec<u8>> {
    let (mut seen, mut next, span) = (0_u32, 0, batch.end.since(batch.first));
    let mut check = check_every(RECORDS_PER_CHECK);
    let left = layout.sift(payload, batch.codec, &mut |record| {
        check(&());
        let delta = record.offset.0;
        let is_in_order = delta >= next && delta < span;
        (seen, next) = (if is_in_order { seen.saturating_add(1) } else { u32::MAX }, delta.saturating_add(1));
        keeps(record)
    })?;
    (seen == batch.records).then_some(left)
}

/// The kept records of a batch.
#[derive(Default)]
struct Kept {
    records: u32,
    /// Their ranges in the payload, with adjacent ones merged.
    ranges: Vec<Range<usize>>,
    flags: Flags,
    client_time_max_ms: Option<i64>,
    /// The new payload of a foreign batch.
    payload: Option<Vec<u8>>,
}

impl Kept {
    /// `None` if the layout fails, or returns no payload for kept records.
    fn of_foreign(
        filter: &mut dyn CompactionFilter,
        batch: &BatchHeader,
        payload: &[u8],
        layout: &dyn BatchLayout,
    ) -> Option<Kept> {
        let mut kept = Kept { flags: Flags { is_foreign: true, ..Flags::default() }, ..Kept::default() };
        let left = filter_foreign(layout, batch, payload, &mut |record| {
            let mut shown = *record;
            shown.offset = batch.first.plus(record.offset.0);
            let is_kept = filter.keeps(&shown);
            if is_kept {
                kept.note(record);
            }
            is_kept
        })?;
        kept.payload = Some(left).filter(|left| !left.is_empty());
        (kept.payload.is_some() || kept.records == 0).then_some(kept)
    }

    fn note(&mut self, record: &StoredRecord<'_>) {
        self.records = self.records.saturating_add(1);
        self.flags.has_tombstones |= record.value.is_none();
        self.flags.has_keyless |= record.key.is_none();
        self.client_time_max_ms = self.client_time_max_ms.max(record.timestamp_ms);
    }

    /// `None` when the payload does not hold the records that its header says.
    fn of(filter: &mut dyn CompactionFilter, batch: &BatchHeader, payload: &[u8]) -> Option<Kept> {
        let (mut kept, mut start) = (Kept::default(), 0);
        let mut records = Records::new(payload, batch.first, batch.end, batch.records);
        let mut check = check_every(RECORDS_PER_CHECK);
        while let Some(record) = records.next().inspect(&mut check) {
            let record = record.ok()?;
            let end = payload.len().saturating_sub(records.left());
            if filter.keeps(&record) {
                match kept.ranges.last_mut() {
                    Some(last) if last.end == start => last.end = end,
                    _ => kept.ranges.push(start..end),
                }
                kept.note(&record);
            }
            start = end;
        }
        Some(kept)
    }

    fn finish(self, filter: &mut dyn CompactionFilter, batch: &BatchHeader, payload: &[u8]) -> Filtered {
        if self.records == 0 {
            return Filtered::Nothing;
        }
        let tombstone_horizon_ms = if self.flags.has_tombstones { filter.horizon_ms(batch) } else { 0 };
        let header = BatchHeader { tombstone_horizon_ms, ..*batch };
        if self.records == batch.records {
            return Filtered::Whole(header);
        }
        let (left, codec, uncompressed_bytes) = match self.payload {
            // Only the application knows the uncompressed length.
            Some(left) => {
                let uncompressed_bytes = if batch.codec == Codec::None { left.len() as u32 } else { 0 };
                (left, batch.codec, uncompressed_bytes)
            }
            None => {
                let mut left: Vec<u8> = Vec::with_capacity(self.ranges.iter().map(Range::len).sum());
                let ranges = self.ranges.into_iter().inspect(check_every(RECORDS_PER_CHECK));
                ranges.for_each(|range| left.extend_from_slice(payload.get(range).unwrap_or_default()));
                let uncompressed_bytes = left.len() as u32;
                let codec = if batch.codec == Codec::None { Codec::None } else { pack(batch.codec, &mut left) };
                (left, codec, uncompressed_bytes)
            }
        };
        yield_if_due();
        let header = BatchHeader {
            payload_bytes: left.len() as u32,
            payload_crc: crc32c(&left),
            client_time_max_ms: self.client_time_max_ms,
            records: self.records,
            flags: self.flags,
            codec,
            uncompressed_bytes,
            ..header
        };
        Filtered::Part(header, left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{Batch, BatchBuilder, BatchLimits, ForeignBatch, Header, Record, StoredBatch};
    use crate::format::codec::unpack_up_to;
    use crate::id::Offset;
    use proptest::prelude::*;
    use std::sync::Arc;
    use strandline_disk::Position;

    const LIMITS: BatchLimits = BatchLimits { records_max: 1_000, bytes_max: 1_000_000 };

    /// Keeps the records whose entry in `kept` is true, and sets a tombstone horizon.
    struct KeepIndexes {
        kept: Vec<bool>,
        next: usize,
        opaque: usize,
        /// Whether the current batch is readable.
        is_readable: bool,
    }

    impl KeepIndexes {
        fn new(kept: &[bool]) -> KeepIndexes {
            KeepIndexes { kept: kept.to_vec(), next: 0, opaque: 0, is_readable: false }
        }
    }

    impl CompactionFilter for KeepIndexes {
        fn begin(&mut self, _: &BatchHeader, opaque: bool) {
            self.opaque += usize::from(opaque);
            self.is_readable = !opaque;
        }

        fn keeps(&mut self, _: &StoredRecord<'_>) -> bool {
            assert!(self.is_readable, "a record of a batch that cannot be read");
            self.next += 1;
            self.kept[self.next - 1]
        }

        fn horizon_ms(&mut self, _: &BatchHeader) -> u64 {
            77
        }
    }

    /// Up to two headers, the second without a value.
    fn headers(index: usize) -> Vec<Header<'static>> {
        let all = [Header { name: b"trace", value: Some(b"7f") }, Header { name: b"seen", value: None }];
        all[..index % 3].to_vec()
    }

    fn batch(values: &[Option<Vec<u8>>], codec: Codec) -> (BatchHeader, Vec<u8>) {
        let mut builder = BatchBuilder::new(LIMITS);
        for (index, value) in values.iter().enumerate() {
            let (key, headers) = ([index as u8], headers(index));
            let record = Record {
                key: Some(&key),
                value: value.as_deref(),
                timestamp_ms: Some(index as i64),
                headers: &headers,
            };
            builder.push(&record).expect("space");
        }
        builder.set_host_bytes([9; 32]);
        let batch = builder.build_compressed(codec).expect("records");
        let header = BatchHeader { store_time_ms: 5, durable_to: Offset(40), ..batch.header(Offset(40)) };
        (header, batch.into_payload())
    }

    proptest! {
        #[test]
        fn kept_records_keep_their_offsets_bytes_and_batch_span(
            records in prop::collection::vec((any::<bool>(), prop::option::of(prop::collection::vec(any::<u8>(), 0..60))), 1..40),
            codec in prop::sample::select(vec![Codec::None, Codec::Lz4, Codec::Zstd]),
        ) {
            let (kept, values): (Vec<bool>, Vec<_>) = records.into_iter().unzip();
            let (before, payload) = batch(&values, codec);
            let mut stats = FilterCounts::default();
            let filtered = filter_batch(&mut KeepIndexes::new(&kept), &before, &payload, None, &mut stats);
            let indexes: Vec<usize> = (0..kept.len()).filter(|index| kept[*index]).collect();
            prop_assert_eq!((stats.records, stats.records_gone), (kept.len() as u64, (kept.len() - indexes.len()) as u64));
            let (header, payload) = match filtered {
                Filtered::Nothing => {
                    prop_assert!(indexes.is_empty());
                    return Ok(());
                }
                Filtered::Whole(header) => {
                    prop_assert_eq!(indexes.len(), kept.len());
                    (header, payload)
                }
                Filtered::Part(header, payload) => (header, payload),
            };
            prop_assert_eq!((header.first, header.end, header.store_time_ms), (before.first, before.end, 5));
            let horizon_ms = if header.flags.has_tombstones { 77 } else { 0 };
            prop_assert_eq!((header.host, header.tombstone_horizon_ms), ([9; 32], horizon_ms));
            prop_assert_eq!(header.client_time_max_ms, indexes.last().map(|last| *last as i64));
            prop_assert_eq!(header.flags.has_tombstones, indexes.iter().any(|index| values[*index].is_none()));
            let length = payload.len();
            let stored = StoredBatch::new(Position(0), header, Arc::new(payload.into()), 0..length).expect("it verifies");
            let read: Vec<_> = stored.records().map(|record| record.expect("a record")).collect();
            prop_assert_eq!(read.len(), indexes.len());
            for (record, index) in read.iter().zip(indexes) {
                prop_assert_eq!(record.offset, Offset(40 + index as u64));
                prop_assert_eq!((record.key, record.value), (Some(&[index as u8][..]), values[index].as_deref()));
                prop_assert_eq!((record.timestamp_ms, record.headers().collect()), (Some(index as i64), headers(index)));
            }
        }
    }

    #[test]
    fn an_unreadable_batch_is_kept_whole_and_reported_as_opaque() {
        let (good, payload) = batch(&[Some(vec![1; 40]), None], Codec::None);
        let foreign = BatchHeader { flags: Flags { is_foreign: true, ..good.flags }, ..good };
        let lying = BatchHeader { records: 1, ..good };
        for header in [foreign, lying] {
            let (mut filter, mut stats) = (KeepIndexes::new(&[false, false]), FilterCounts::default());
            assert_eq!(filter_batch(&mut filter, &header, &payload, None, &mut stats), Filtered::Whole(header));
            assert_eq!((filter.opaque, filter.next, stats.opaque, stats.records_gone), (1, 0, 1, 0));
        }
    }

    /// Lines of `key=value`, packed with gzip.
    struct Lines;

    fn packed(lines: &[&str]) -> Vec<u8> {
        use std::io::Write;
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(lines.join("\n").as_bytes()).expect("in memory");
        gzip.finish().expect("in memory")
    }

    impl BatchLayout for Lines {
        fn sift(
            &self,
            payload: &[u8],
            codec: Codec,
            keeps: &mut dyn FnMut(&StoredRecord<'_>) -> bool,
        ) -> Option<Vec<u8>> {
            let text = String::from_utf8(unpack_up_to(codec, payload, 1_000).ok()?).ok()?;
            let lines = text.lines().enumerate().filter(|(index, line)| {
                let (key, value) = line.split_once('=').unwrap_or((line, ""));
                let key = Some(key.as_bytes());
                keeps(&StoredRecord::of_a_host(*index as u32, None, key, Some(value.as_bytes())))
            });
            Some(packed(&lines.map(|(_, line)| line).collect::<Vec<_>>()))
        }
    }

    #[test]
    fn a_foreign_batch_is_filtered_through_the_applications_layout() {
        let foreign = |records| {
            let payload = packed(&["a=1", "b=1", "a=2"]);
            let foreign = ForeignBatch { payload, codec: Codec::Gzip, records, ..ForeignBatch::default() };
            let batch = Batch::foreign(foreign, LIMITS).expect("a batch");
            (batch.header(Offset(7)), batch.into_payload())
        };
        let (header, payload) = foreign(3);
        let mut stats = FilterCounts::default();
        let mut filter = KeepIndexes::new(&[false, true, true]);
        let filtered = filter_batch(&mut filter, &header, &payload, Some(&Lines), &mut stats);
        let Filtered::Part(left, payload) = filtered else { panic!("{filtered:?}") };
        assert_eq!((left.first, left.end, left.records, left.codec), (Offset(7), Offset(10), 2, Codec::Gzip));
        assert_eq!(unpack_up_to(Codec::Gzip, &payload, 100), Ok(b"b=1\na=2".to_vec()));
        assert_eq!((filter.opaque, stats.records_gone), (0, 1));
        // A batch whose record count contradicts its header is opaque.
        for records in [2, 4] {
            let (header, payload) = foreign(records);
            let mut filter = KeepIndexes::new(&[false; 3]);
            let filtered = filter_batch(&mut filter, &header, &payload, Some(&Lines), &mut stats);
            assert_eq!((filtered, filter.opaque, filter.next), (Filtered::Whole(header), 1, 0), "{records} records");
        }
    }
}
