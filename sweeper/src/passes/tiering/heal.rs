//! Repairs a segment's local file from the bucket, and its objects from the local file.

use super::input::{AT_ONCE, PassInput};
use super::objects;
use super::report::TierReport;
use super::upload::upload_again;
use std::collections::BTreeMap;
use strandline::OperationError;
use strandline::format::object::Objects;
use strandline::id::SegmentId;
use strandline::manifest::state::State;
use strandline::remote::Location;

const RETRY_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Healer {
    /// Damaged files, and the boot time in ms of the next attempt.
    waiting: BTreeMap<SegmentId, u64>,
}

impl Healer {
    pub(crate) fn is_due(&mut self, input: PassInput<'_>) -> bool {
        while let Some(segment) = input.tiers.damaged_files().pop() {
            self.waiting.entry(segment).or_default();
        }
        self.waiting.values().any(|due_ms| *due_ms <= (input.boot_ms)()) || !input.tiers.unscrubbed_objects().is_empty()
    }

    pub(crate) async fn heal_files(
        &mut self,
        input: PassInput<'_>,
        state: &State,
        catalog: &State,
        report: &mut TierReport,
    ) {
        let boot_ms = (input.boot_ms)();
        for (segment, _) in Vec::from_iter(self.waiting.extract_if(.., |_, due_ms| *due_ms <= boot_ms).take(AT_ONCE)) {
            match input.tiers.heal(&segment, predecessor(&segment, state, catalog)).await {
                Ok(healed) if healed.corruption.is_empty() => {}
                Ok(_) => tracing::warn!(%segment, "rebuilt a corrupt segment from its copy in the bucket"),
                Err(error @ OperationError::Damaged { .. }) => report.fail(error),
                Err(error @ (OperationError::Disk(_) | OperationError::Overloaded { .. })) => {
                    self.waiting.insert(segment, boot_ms + RETRY_MS);
                    report.fail(error);
                }
                Err(error) => tracing::debug!(%segment, %error, "nothing to heal"),
            }
        }
    }
}

/// The cataloged objects that a rewritten segment is about to replace.
pub(super) fn predecessor(segment: &SegmentId, state: &State, catalog: &State) -> Option<Objects> {
    let own = state.record(segment).filter(|own| !own.tier.location.is_uploaded())?;
    let listed = catalog.record(segment).filter(|listed| listed.opening() == own.opening())?;
    // In a compacted topic, the old objects would restore records that compaction removed.
    listed.objects().filter(|_| !state.policies.cleanup(&segment.log.topic).compacts())
}

/// Verifies the objects of segments that were just scrubbed, so this runs at the scrub's rate.
pub(super) async fn scrub_objects(input: PassInput<'_>, state: &State, report: &mut TierReport) {
    let unscrubbed = input.tiers.unscrubbed_objects();
    let mut bytes = 0;
    while bytes < input.limits.upload_bytes_per_pass
        && let Some(segment) = unscrubbed.pop()
    {
        let Some(record) = state.record(&segment).filter(|record| record.tier.location == Location::Both) else {
            continue;
        };
        bytes += record.size.max(input.limits.upload_bytes_per_pass / AT_ONCE as u64);
        match report.note(objects::is_intact(input.bucket, record).await) {
            Some(true) => {}
            Some(false) => upload_again(input, &[(segment, record)], report).await,
            None => break,
        }
    }
    report.has_more |= !unscrubbed.is_empty();
}
