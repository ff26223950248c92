//! The limits and state of one compaction pass, from which each log's task is built.

use super::cleaning::{Ended, Outcome, Task, clean_keeping};
use super::filters::Tombstones;
use super::floor::initial_floor;
use super::storage::LogStorage;
use crate::internal::{LINK_KEY_PREFIX, OFFSETS_TOPIC};
use crate::passes::decide::{
    self, CleanablePrefix, ClockReading, Effective, GROUP_SEGMENTS_MAX, GroupLimits, KeptLog, Now, Terms,
};
use crate::passes::inputs::authority;
use crate::passes::inputs::logs::Source;
use crate::passes::inputs::pins::{PIN_BYTES_MAX, PinBoard};
use crate::passes::runtime::stopping::Stopping;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::{Duration, Instant};
use strandline::policy::RetentionRules;
use strandline::{OperationError, Store};

/// Settings of a compaction pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactLimits {
    /// Memory limit of the key map, which needs about 21 bytes per key. Logs are compacted one at a time, so this
    /// bounds the whole store. A small map only costs extra passes. Default 128 MiB.
    pub map_bytes: u64,
    /// Maximum bytes that a [`PinBoard`] pin protects per log. Default 16 GiB.
    pub pin_bytes_max: u64,
    /// Timeout for a request to the application's segment registry. Default 15 s.
    pub deadline: Duration,
    /// Report what would be removed, and write nothing.
    pub dry_run: bool,
}

impl Default for CompactLimits {
    fn default() -> CompactLimits {
        CompactLimits {
            map_bytes: 128 << 20,
            pin_bytes_max: PIN_BYTES_MAX,
            deadline: Duration::from_secs(15),
            dry_run: false,
        }
    }
}

impl CompactLimits {
    pub(crate) fn source<'a>(
        &self,
        store: &'a Store,
        pins: &'a PinBoard,
    ) -> Result<Source<'a>, crate::passes::inputs::logs::Skip> {
        Source::new(store, pins, self.pin_bytes_max, None)
    }
}

pub(crate) struct PassContext<'a> {
    store: &'a Store,
    pins: &'a PinBoard,
    limits: &'a CompactLimits,
    stopping: &'a Stopping,
    begun: Instant,
    now: Now,
    boot_ms: u64,
    /// The registry timeout, or `None` if the application has no segment registry.
    registry_timeout: Option<Duration>,
}

impl<'a> PassContext<'a> {
    pub(crate) fn begin(
        (store, pins): (&'a Store, &'a PinBoard),
        (at, now): (ClockReading, Now),
        limits: &'a CompactLimits,
        stopping: &'a Stopping,
    ) -> PassContext<'a> {
        let begun = Instant::now();
        let has_no_registry = matches!(authority::lookup(store, &[], begun + limits.deadline), Ok(None));
        let registry_timeout = (!has_no_registry).then_some(limits.deadline);
        PassContext { store, pins, limits, stopping, begun, now, boot_ms: at.boot_ms, registry_timeout }
    }

    /// The current wall and boot time. A pass can take hours.
    pub(crate) fn now(&self) -> (Now, u64) {
        let passed_ms = self.begun.elapsed().as_millis() as u64;
        (Now { ms: self.now.ms + passed_ms, ..self.now }, self.boot_ms + passed_ms)
    }

    pub(crate) fn is_dry(&self) -> bool {
        self.limits.dry_run
    }

    /// Re-reads a log and compacts the prefix that `reach` selects, if any. Also returns its dirty bytes.
    pub(crate) fn compact(
        &self,
        kept: &KeptLog,
        reach: impl FnOnce(&KeptLog) -> Option<CleanablePrefix>,
    ) -> Result<Option<(Outcome, u64)>, OperationError> {
        let (compacting, info) = match self.store.compacting(&kept.id) {
            Err(OperationError::NoSuchLog { .. }) => return Ok(None),
            other => other?,
        };
        // Include pins set since the pass started.
        let pins = self.pins.of(&kept.id, self.limits.pin_bytes_max);
        let log = KeptLog { pins, stage: kept.stage, ..KeptLog::new(info, kept.effective) };
        let policies = self.store.policies();
        let defaults = policies.default_retention();
        let mut dated = log.clone();
        if policies.list().is_ok_and(|all| all.rules(&log.id.topic, defaults) == RetentionRules::Kafka) {
            crate::passes::inputs::timestamps::apply(self.store, self.now().0.ms, [&mut dated])?;
        }
        let Some(mut reach) = reach(&dated) else { return Ok(None) };
        // A preview ignores the policy's cleanup and lag.
        if !self.is_dry() {
            reach.assert_allowed(&dated, &self.now().0);
        }
        // Merging uses the real seal times, not the record timestamps in `dated`.
        reach.segments = log.segments[..reach.segments.len()].to_vec();
        let compacting = compacting.up_to(reach.end());
        let (dirty_bytes, dry) = (reach.dirty_bytes, self.limits.dry_run);
        let Some(handle) = self.store.find(&kept.id.topic, kept.id.partition)? else { return Ok(None) };
        let mut task = self.task(&log, reach, handle.segment_bytes().wait()?);
        if handle.holds_tombstones() {
            task.terms.delete_retention_ms = None;
        }
        let mut tombstones = Tombstones::default();
        if log.id.topic.as_bytes() == OFFSETS_TOPIC.as_bytes() {
            tombstones.transient_prefix = Some(LINK_KEY_PREFIX);
        }
        let mut storage = LogStorage {
            store: self.store,
            log: &handle,
            dropped_end: tombstones.dropped_end.clone(),
            initial_floor: initial_floor(&handle, &log.info),
            compacting: &compacting,
            stopping: self.stopping,
            dry,
            registry_timeout: self.registry_timeout,
        };
        // Some Kafka clients never reach the end of a log whose last offset has no record.
        let keeps_last = defaults.rolls_within_a_minute && self.store.config().erase_within().is_none();
        tombstones.kept_end = keeps_last.then_some(log.info.bounds.end);
        let mut outcome = clean_keeping(&mut storage, &task, self.stopping, tombstones);
        // Opaque batches stay dirty, unless the key map filled up and must first advance past them.
        if let Ended::Through(cleaned) = &mut outcome.ended
            && outcome.tally.opaque > 0
            && !outcome.was_full
        {
            cleaned.to = cleaned.map_from;
        }
        // Even without a rewrite, or the next pass would take the whole compacted part to have lost tombstones.
        if let (Ended::Through(cleaned), false) = (&outcome.ended, dry)
            && let Err(error) = storage.record_dropped_tombstones().and_then(|()| compacting.keep_cleaned(*cleaned))
        {
            outcome.ended = Ended::Failed(error);
        }
        Ok(Some((outcome, dirty_bytes)))
    }

    fn task(&self, log: &KeptLog, reach: CleanablePrefix, bytes_max: u64) -> Task {
        let Effective { cleanup, max_age_ms, delete_retention_ms, .. } = &log.effective;
        let expires = cleanup.value.deletes() && max_age_ms.value.is_some();
        Task {
            segments: reach.segments,
            before: log.cleaned,
            terms: Terms { now: self.now().0, delete_retention_ms: delete_retention_ms.value },
            groups: GroupLimits {
                bytes_max,
                segments_max: GROUP_SEGMENTS_MAX,
                lasts_at_most_ms: expires.then(|| decide::roll_timer_ms(&log.effective).unwrap_or_default()),
            },
            map_bytes_max: self.limits.map_bytes.min(self.store.memory_beside().unwrap_or(u64::MAX)),
            secret: secret(),
        }
    }
}

/// An unpredictable secret, from the standard library's hash seeds.
fn secret() -> [u8; 16] {
    let half = || RandomState::new().build_hasher().finish();
    (u128::from(half()) << 64 | u128::from(half())).to_le_bytes()
}
