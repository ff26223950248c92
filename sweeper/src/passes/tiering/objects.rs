//! Compares the bucket's objects with the segments that they should hold.

use super::owner::is_page_key;
use crate::passes::decide::Leftover;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, HashMap, HashSet};
use strandline::format::batch::{BatchHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX, verify_payload};
use strandline::format::object::{PART_BYTES, SEGMENTS_DIRECTORY, parse_key};
use strandline::format::segment::DATA_START;
use strandline::id::{SegmentId, Uid};
use strandline::manifest::state::{SegmentRecord, State};
use strandline::outlined;
use strandline::remote::{Bucket, RemoteError, RemoteErrorKind};

/// The size of a download. It divides the size of a part.
const PIECE_BYTES: u64 = 1 << 20;

/// All objects that are named like a segment's.
pub(super) struct Listing {
    /// The bytes found of each known segment, by uid and owner epoch (`term`).
    sizes: HashMap<(Uid, u16), u64>,
    /// The objects of unknown segments, by directory.
    pub leftovers: BTreeMap<String, Leftover>,
}

impl Listing {
    pub(crate) async fn of(bucket: &dyn Bucket, state: &State, catalog: &State) -> Result<Listing, RemoteError> {
        let listed = state.records().chain(catalog.records()).filter_map(|(_, record)| record.objects());
        let known = listed.chain(state.remote.deletions.values().map(|deletion| deletion.objects));
        let mut sizes: HashMap<_, _> = HashMap::from_iter(known.map(|objects| ((objects.uid, objects.term), 0)));
        let mut leftovers = BTreeMap::<String, Leftover>::new();
        let mut objects = bucket.list(SEGMENTS_DIRECTORY);
        while let Some(object) = objects.try_next().await? {
            let Some((segment, (directory, _))) = parse_key(&object.key).zip(object.key.rsplit_once('/')) else {
                continue;
            };
            if let Some(bytes) = sizes.get_mut(&segment) {
                *bytes += object.bytes;
            } else {
                let leftover = leftovers.entry(directory.to_owned()).or_default();
                leftover.modified_ms = leftover.modified_ms.max(object.modified_ms);
                leftover.keys.push(object.key);
            }
        }
        leftovers.values_mut().for_each(|leftover| outlined::sort(&mut leftover.keys));
        Ok(Listing { sizes, leftovers })
    }

    pub(crate) fn known(&self) -> usize {
        self.sizes.len()
    }

    /// The uploaded segments that lack an object, or part of one.
    pub(crate) fn missing<'a>(&self, state: &'a State) -> impl Iterator<Item = (SegmentId, &'a SegmentRecord)> {
        state.records().filter(|(_, record)| {
            let objects = record.objects().filter(|_| record.tier.location.is_uploaded());
            objects.is_some_and(|objects| self.sizes.get(&(objects.uid, objects.term)) < Some(&objects.size()))
        })
    }
}

/// Panics unless every key is named like Strandline's, and none belongs to a `needed` segment.
pub(super) fn assert_deletable<'a>(keys: &[String], needed: impl Iterator<Item = (SegmentId, &'a SegmentRecord)>) {
    let mut deleted = HashSet::new();
    for key in keys {
        match parse_key(key) {
            Some(file) => _ = deleted.insert(file),
            None => assert!(is_page_key(key), "{key} is one of Strandline's objects"),
        }
    }
    for (segment, record) in needed {
        if let Some(objects) = record.objects() {
            assert!(!deleted.contains(&(objects.uid, objects.term)), "the objects of {segment} stay");
        }
    }
}

/// Whether the bucket has all of a segment's objects, at their sizes.
pub(super) async fn is_present(bucket: &dyn Bucket, record: &SegmentRecord) -> Result<bool, RemoteError> {
    let Some(objects) = record.objects() else { return Ok(false) };
    let listed: HashMap<_, _> =
        bucket.list(&objects.directory()).map_ok(|object| (object.key, object.bytes)).try_collect().await?;
    let size = |part| objects.span(part).end - objects.span(part).start;
    Ok((0..objects.parts()).all(|part| listed.get(&objects.key(part)) == Some(&size(part))))
}

/// Whether a segment's objects are present and all their batches verify, which is all that reads need.
pub(super) async fn is_intact(bucket: &dyn Bucket, record: &SegmentRecord) -> Result<bool, RemoteError> {
    let Some((objects, mut offsets)) = record.objects().zip(record.offsets()) else { return Ok(false) };
    let get = |start: u64| {
        let range = start.max(DATA_START.0)..(start + PIECE_BYTES).min(objects.index_at().0);
        let part = start / PART_BYTES;
        let base = objects.span(part).start;
        bucket.get(&objects.key(part), Some(range.start - base..range.end - base))
    };
    let mut pieces = stream::iter((0..objects.data_end().0).step_by(PIECE_BYTES as usize)).map(get).buffered(4);
    let mut bytes = Vec::new();
    let mut position = DATA_START;
    while !offsets.is_empty() {
        match pieces.try_next().await {
            Ok(Some(piece)) => bytes.extend(piece.bytes),
            Err(error) if error.kind != RemoteErrorKind::NotFound => return Err(error),
            _ => return Ok(false),
        }
        let mut rest = &bytes[..];
        while rest.len() >= HEADER_BYTES && !offsets.is_empty() {
            let Ok(header) = BatchHeader::decode(rest, objects.uid, position, PAYLOAD_BYTES_MAX) else {
                return Ok(false);
            };
            let Some((batch, after)) = rest.split_at_checked(header.total_length()) else { break };
            if !verify_payload(&header, &batch[HEADER_BYTES..][..header.payload_bytes as usize]) {
                return Ok(false);
            }
            offsets.start = header.end;
            position = position.plus(batch.len());
            rest = after;
        }
        bytes.drain(..bytes.len() - rest.len());
    }
    is_present(bucket, record).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline::LogId;
    use strandline::format::object::{OWNER_KEY, Objects};
    use strandline::format::remote_edit::UploadState;
    use strandline::id::{Generation, Seq};
    use strandline::manifest::state::{Closing, Opening, Stage};
    use strandline::remote::Location;

    #[test]
    fn the_deletion_of_a_needed_or_foreign_object_panics() {
        let log = LogId { topic: crate::internal::topic("t"), partition: Default::default() };
        let segment = SegmentId { log, seq: Seq::new(0).expect("a small number") };
        let record = SegmentRecord {
            uid: Uid(1),
            generation: Generation(0),
            size: 0,
            look_ahead: 0,
            written: false,
            stage: Stage::Sealed { opening: Opening::default(), closing: Closing::default() },
            tier: UploadState { location: Location::Remote, term: 1, client_time_max_ms: 0 },
        };
        let objects = record.objects().expect("it is uploaded");
        for (key, is_allowed) in [
            (objects.key(0), false),
            (Objects { uid: Uid(2), ..objects }.key(0), true),
            (Objects { term: 0, ..objects }.key(0), true),
            (format!("catalog/{0:032x}.{0:032x}", 7), true),
            (OWNER_KEY.to_owned(), false),
            ("segments/notes.txt".to_owned(), false),
        ] {
            let check = || assert_deletable(std::slice::from_ref(&key), [(segment.clone(), &record)].into_iter());
            assert_eq!(std::panic::catch_unwind(check).is_ok(), is_allowed, "{key}");
        }
    }
}
