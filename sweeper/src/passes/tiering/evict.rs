//! Releases local files whose objects are published and have been checked.

use super::input::{AT_ONCE, PassInput};
use super::logs::ListedLog;
use super::objects::{is_intact, is_present};
use super::report::TierReport;
use super::upload::{Uploader, upload_again};
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, HashMap};
use strandline::id::{SegmentId, Uid};
use strandline::manifest::state::{SegmentRecord, State};
use strandline::outlined;
use strandline::remote::{Location, RemoteErrorKind};
use strandline::{OperationError, Uploaded};

const HOLD_RETRY_MS: u64 = 500;
/// Maximum concurrent read-backs. Each needs 5 MiB.
const DOWNLOADS_MAX: usize = 8;

pub(super) struct Due<'a> {
    segment: SegmentId,
    record: &'a SegmentRecord,
    is_fresh: bool,
}

#[derive(Debug, Default)]
pub(super) struct Evictor {
    /// When the check of a segment last failed, in ms since boot. Such segments come last.
    failed_ms: HashMap<Uid, u64>,
}

impl Evictor {
    pub(crate) async fn choose<'a>(
        &mut self,
        input: PassInput<'_>,
        state: &'a State,
        catalog: &State,
        uploader: &Uploader,
        report: &mut TierReport,
    ) -> Result<Vec<Due<'a>>, OperationError> {
        let mut due = Vec::new();
        for ListedLog { id, log, segments, .. } in input.logs(state, catalog) {
            let indexes = log.evictions(&input.now, input.is_short_of_space);
            let Some(wanted) = indexes.last().map(|last| log.segments[*last].end) else { continue };
            let allowed = input.tiers.evictable_end(id, wanted).await?;
            if allowed < wanted {
                report.note_due((input.boot_ms)() + HOLD_RETRY_MS);
            }
            due.extend(indexes.into_iter().filter(|index| log.segments[*index].end <= allowed).filter_map(|index| {
                let segment = SegmentId { log: id.clone(), seq: segments[index].0 };
                state.record(&segment).map(|record| Due { segment, record, is_fresh: uploader.is_fresh(&record.uid) })
            }));
        }
        self.failed_ms = due.iter().filter_map(|due| self.failed_ms.remove_entry(&due.record.uid)).collect();
        outlined::sort_by_key(&mut due, |due| self.failed_ms.get(&due.record.uid).copied());
        let mut bytes = 0;
        let fits = |due: &&Due<'_>| {
            let is_within = bytes < input.limits.upload_bytes_per_pass;
            bytes += due.record.objects().filter(|_| !due.is_fresh).map_or(0, |objects| objects.logical_bytes);
            is_within
        };
        let count = due.iter().take(input.limits.segments_per_pass).take_while(fits).count();
        report.has_more |= count < due.len();
        due.truncate(count);
        Ok(due)
    }

    pub(crate) async fn evict(
        &mut self,
        input: PassInput<'_>,
        due: Vec<Due<'_>>,
        catalog: &State,
        report: &mut TierReport,
    ) {
        let at_once = match &due[..] {
            [first, ..] if self.failed_ms.contains_key(&first.record.uid) => 1, // The link may be slow.
            all if all.iter().all(|due| due.is_fresh) => AT_ONCE,
            _ => DOWNLOADS_MAX,
        };
        let checks = stream::iter(due).map(|Due { segment, record, is_fresh }| async move {
            let result =
                if is_fresh { is_present(input.bucket, record).await } else { is_intact(input.bucket, record).await };
            (segment, record, result)
        });
        let mut checks = checks.buffered(at_once);
        let mut logs = BTreeMap::<_, Vec<_>>::new();
        let mut damaged = Vec::new();
        while let Some((segment, record, result)) = checks.next().await {
            match result {
                Ok(true) => {
                    assert_evictable(input, &segment, record, catalog);
                    let uploaded = Uploaded { seq: segment.seq, uid: record.uid, tier: record.tier };
                    logs.entry(segment.log).or_default().push(uploaded);
                }
                Ok(false) => damaged.push((segment, record)),
                Err(error) => {
                    let is_outage = error.kind == RemoteErrorKind::Unavailable;
                    report.fail(error);
                    self.failed_ms.insert(record.uid, (input.boot_ms)());
                    if is_outage {
                        break;
                    }
                }
            }
        }
        upload_again(input, &damaged, report).await;
        let mut evictions =
            stream::iter(logs).map(|(id, segments)| input.tiers.evict(&id, segments)).buffer_unordered(AT_ONCE);
        while let Some(result) = evictions.next().await {
            match result {
                Ok(count) => report.evicted += count as u64,
                Err(OperationError::NoSuchLog { .. }) => {}
                Err(error) => report.fail(error),
            }
        }
    }
}

/// Panics unless the bucket may hold the only copy of a segment.
fn assert_evictable(input: PassInput<'_>, segment: &SegmentId, record: &SegmentRecord, catalog: &State) {
    assert_eq!(record.tier.location, Location::Both, "the upload of {segment} is complete");
    let listed = catalog.record(segment).map(|listed| listed.uid);
    assert_eq!(listed, Some(record.uid), "a restore would find this file of {segment}");
    let topic = &segment.log.topic;
    assert!(!input.policies.cleanup(topic).compacts(), "{segment} is not compacted");
    assert!(input.policies.tiering(topic, input.defaults).is_enabled, "{segment} has a policy that tiers it");
}
