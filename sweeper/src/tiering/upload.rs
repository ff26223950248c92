//! Uploads segments: one part is read while others are written.

use super::report::TierError;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use strandline::batch::ReadMemory;
use strandline::format::object::{Objects, PART_BYTES};
use strandline::format::remote_entry::{RemoteEntry, Tier};
use strandline::id::Uid;
use strandline::remote::{Bucket, Condition, Location, RemoteError};
use strandline::segment::export::Export;
use strandline::{Tiers, VerbError};

/// With the one being read, that is 48 MiB.
const PARTS_IN_FLIGHT: usize = 5;

/// Buffers for one pass. Reusing them saves a page fault for every 4 KiB.
pub(super) fn memory() -> ReadMemory {
    ReadMemory::new(PARTS_IN_FLIGHT, PART_BYTES as usize)
}

#[derive(Default)]
pub(super) struct Uploads {
    /// The entry for each complete upload, and its logical bytes.
    pub done: Vec<(RemoteEntry, u64)>,
    /// Segments that could not be read.
    pub unreadable: Vec<(Uid, VerbError)>,
    /// The failed request that ended the uploads.
    pub error: Option<TierError>,
}

pub(super) async fn upload(tiers: &Tiers, bucket: &dyn Bucket, exports: Vec<Export>, progress: impl Fn()) -> Uploads {
    let (mut uploads, mut exports) = (Uploads::default(), exports.into_iter());
    let start = |export: Export| {
        let (uid, key) = (export.objects.uid, export.next_key().unwrap_or_default());
        tiers.read_part(export).map(move |part| (uid, key, part))
    };
    let (mut reading, mut writes) = (exports.next().map(start), FuturesUnordered::new());
    // The parts that each segment has had written, and the segments that were read to their end.
    let (mut written, mut read) = (BTreeMap::<Uid, u64>::new(), Vec::new());
    loop {
        let event = match reading.as_mut().filter(|_| writes.len() < PARTS_IN_FLIGHT) {
            Some(part) if writes.is_empty() => Either::Right(part.await),
            Some(part) => match select(writes.next(), part).await {
                Either::Left((write, _)) => Either::Left(write),
                Either::Right((part, _)) => Either::Right(part),
            },
            None => Either::Left(writes.next().await),
        };
        progress();
        match event {
            Either::Left(None) => break,
            Either::Left(Some((uid, Ok(())))) => *written.entry(uid).or_default() += 1,
            Either::Left(Some((_, Err::<(), RemoteError>(error)))) => {
                (uploads.error, reading) = (Some(error.into()), None)
            }
            Either::Right((uid, key, Ok((export, bytes)))) => {
                writes.push(bucket.put(&key, bytes, Condition::Always).map(move |result| (uid, result)));
                reading = match export.next_key() {
                    Some(_) => Some(start(export)),
                    None => {
                        read.push((export.objects, uploaded(&export)));
                        exports.next().map(start)
                    }
                };
            }
            Either::Right((uid, _, Err(error))) => {
                uploads.unreadable.push((uid, error));
                reading = exports.next().map(start);
            }
        }
    }
    let complete = read.into_iter().filter(|(objects, _)| written.get(&objects.uid) == Some(&objects.parts()));
    Uploads { done: complete.map(|(objects, entry)| (entry, objects.logical_bytes)).collect(), ..uploads }
}

fn uploaded(export: &Export) -> RemoteEntry {
    let (Objects { uid, term, .. }, client_time_max_ms) =
        (export.objects, export.client_time_max_ms().unwrap_or(i64::MIN));
    let tier = Tier { location: Location::Both, term, client_time_max_ms };
    RemoteEntry::Moved { segment: export.segment.clone(), uid, tier, releases_file: false }
}

/// Whether the bucket has all of a segment's objects, at their sizes. Days may have passed since the upload.
pub(super) async fn is_present(bucket: &dyn Bucket, objects: Objects) -> Result<bool, RemoteError> {
    let listed: BTreeMap<_, _> =
        bucket.list(&objects.directory()).map_ok(|object| (object.key, object.bytes)).try_collect().await?;
    Ok((0..objects.parts())
        .all(|part| listed.get(&objects.key(part)) == Some(&(objects.span(part).end - objects.span(part).start))))
}
