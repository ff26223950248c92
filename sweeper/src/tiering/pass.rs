//! One pass: upload, publish the catalog, evict, delete.

use super::logs::{self, Listed};
use super::owner::{Owner, Publisher, invalid};
use super::report::{SharedStatus, TierError, TierReport, TierStatus};
use super::{leftovers, upload};
use crate::decide::{LeftoverSightings, Mode, Now};
use crate::inputs::clock::SharedClock;
use crate::orphans::OrphanLimits;
use crate::runtime::stopping::Stopping;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline::format::remote_entry::{RemoteEntry, Tier};
use strandline::id::{SegmentId, StoreId, Uid};
use strandline::manifest::state::State;
use strandline::policy::{DefaultRetention, FORMAT_3_LEVEL, Policies};
use strandline::remote::{Bucket, Location};
use strandline::shard::protocol::Uploaded;
use strandline::{Tiers, VerbError};

/// Requests, and operations on logs, that run at once.
const AT_ONCE: usize = 16;
const UNREADABLE_RETRY_MS: u64 = 60_000;
const WATERMARK_RETRY_MS: u64 = 1_000;

/// Settings of a tiering pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierLimits {
    /// Segments that a pass uploads, that it evicts and that it deletes. Default 256 each.
    pub segments_per_pass: usize,
    /// A pass starts no upload after this many bytes. Default 512 MiB.
    pub upload_bytes_per_pass: u64,
    /// How long an object stays after the catalog has dropped it, for reads and restores in progress. Default 60 s,
    /// and at most an eighth of `erase_within`.
    pub delete_delay: Duration,
    /// The guards for leftover objects.
    pub leftovers: OrphanLimits,
    /// The time between listings of the whole prefix. Default an hour.
    pub leftover_interval: Duration,
}

impl Default for TierLimits {
    fn default() -> TierLimits {
        TierLimits {
            segments_per_pass: 256,
            upload_bytes_per_pass: 512 << 20,
            delete_delay: Duration::from_secs(60),
            leftovers: OrphanLimits::default(),
            leftover_interval: Duration::from_secs(3_600),
        }
    }
}

/// What a pass needs of its store, so that a simulation can run it.
#[derive(Clone, Copy)]
#[allow(missing_docs)]
pub struct PassInput<'a> {
    pub tiers: &'a Tiers,
    pub bucket: &'a dyn Bucket,
    pub policies: &'a Policies,
    pub defaults: DefaultRetention,
    pub now: Now,
    pub boot_ms: &'a dyn Fn() -> u64,
    pub is_short_of_space: bool,
    pub limits: &'a TierLimits,
}

impl PassInput<'_> {
    fn logs<'a>(&'a self, state: &'a State) -> impl Iterator<Item = Listed<'a>> {
        logs::list(state, self.policies, self.defaults)
    }
}

/// Runs tiering passes over one store.
#[derive(Debug)]
pub struct TierSweep {
    pub(super) clock: SharedClock,
    pub(super) stopping: Stopping,
    pub(crate) status: SharedStatus,
    pub(crate) trigger: super::Trigger,
    /// The boot time in ms at which something is due even if the store does not change.
    pub(super) due_ms: u64,
    /// What local limits cannot evict until it is uploaded, without segments that cannot be.
    pub(super) awaited_bytes: u64,
    publisher: Publisher,
    /// Since when the published catalog has lacked each segment that is to be deleted.
    unlisted: BTreeMap<Uid, u64>,
    /// Segments that could not be read, and when to try again.
    unreadable: BTreeMap<Uid, (u64, VerbError)>,
    sightings: LeftoverSightings,
    listed_at_ms: Option<u64>,
}

impl TierSweep {
    /// Creates a sweep. Pass the store's clock guard, [`SharedClock::of`]. A store must have only one at a time.
    pub fn new(clock: impl Into<SharedClock>) -> TierSweep {
        let (stopping, status, trigger, publisher, unlisted, unreadable, sightings) = Default::default();
        let clock = clock.into();
        TierSweep {
            clock,
            stopping,
            status,
            trigger,
            due_ms: u64::MAX,
            awaited_bytes: 0,
            publisher,
            unlisted,
            unreadable,
            sightings,
            listed_at_ms: None,
        }
    }

    /// The status as of the latest pass.
    #[must_use]
    pub fn status(&self) -> TierStatus {
        self.status.lock().clone()
    }

    /// Dropping the future at any point is safe.
    #[doc(hidden)]
    pub async fn run(&mut self, input: PassInput<'_>) -> TierReport {
        let mut report = TierReport::default();
        self.due_ms = u64::MAX;
        let result = self.steps(input, &mut report).await;
        let unreadable = self.unreadable.values().next().map(|(_, error)| error.clone().into());
        report.error = result.err().or(report.error).or(unreadable);
        self.status.lock().error = report.error.as_ref().map(ToString::to_string);
        report
    }

    async fn steps(&mut self, input: PassInput<'_>, report: &mut TierReport) -> Result<(), TierError> {
        let (store, mut state) = self.read_state(input).await?;
        if state.policies.levels.fields < FORMAT_3_LEVEL {
            return Err(TierError::NotFinalized);
        }
        if state.remote.claim.as_ref().is_some_and(|claim| claim.is_read_only) {
            let forgotten = state.remote.deletions.keys().take(16_384).copied().map(RemoteEntry::Deleted);
            return Ok(input.tiers.commit(forgotten).await?);
        }
        let wanted = self.choose_uploads(input, &state, report).await?;
        if !self.publisher.has_published() {
            self.publisher.publish((input.tiers, input.bucket), (store, &state), input.boot_ms).await?;
            state = self.read_state(input).await?.1;
        } else if !wanted.is_empty() {
            Owner::verify(input.bucket, store, &state).await?;
        }
        if !wanted.is_empty() {
            let term = state.remote.claim.as_ref().map_or(0, |claim| claim.term);
            self.upload(input, wanted, term, report).await?;
            state = self.read_state(input).await?.1;
        }
        self.awaited_bytes =
            input.logs(&state).map(|listed| listed.awaited_bytes(|uid| self.unreadable.contains_key(uid))).sum();
        if !self.publisher.is_current(store, &state) {
            self.publisher.publish((input.tiers, input.bucket), (store, &state), input.boot_ms).await?;
            // With the new token. The rest stays as it was published.
            state.remote.claim = input.tiers.state().await?.1.remote.claim;
        }
        self.evict(input, (store, &state), report).await?;
        self.delete(input, (store, &state), report).await?;
        if report.evicted + report.deleted > 0 {
            self.read_state(input).await?;
        }
        self.sweep_leftovers(input, (store, &state), report).await
    }

    async fn read_state(&self, input: PassInput<'_>) -> Result<(StoreId, State), VerbError> {
        let (store, state) = input.tiers.state().await?;
        let (next, mut status) = (TierStatus::of(&state, input.policies, input.defaults), self.status.lock());
        *status = TierStatus {
            url: input.bucket.url().to_owned(),
            leftovers: status.leftovers,
            error: status.error.take(),
            ..next
        };
        Ok((store, state))
    }

    /// Seals quiet logs, and returns the oldest part of the backlog.
    async fn choose_uploads(
        &mut self,
        input: PassInput<'_>,
        state: &State,
        report: &mut TierReport,
    ) -> Result<Vec<(SegmentId, Uid)>, VerbError> {
        let (boot_ms, most, mut wanted, mut quiet) =
            ((input.boot_ms)(), input.limits.segments_per_pass, Vec::new(), Vec::new());
        let mut unreadable = std::mem::take(&mut self.unreadable);
        for Listed { id, record, log, segments } in input.logs(state) {
            quiet.extend(log.needs_seal(&input.now).then_some(id));
            let is_replicated = record.replica.high_watermark.is_some() && log.backlog().next().is_some();
            let watermark = if is_replicated { input.tiers.high_watermark(id).await? } else { None };
            let mut since_ms = 0;
            for (tiered, (seq, segment)) in
                log.backlog().take(most + 1).map(|index| (log.segments[index], segments[index]))
            {
                if let Some(failure) = unreadable.remove(&segment.uid).filter(|(retry_ms, _)| *retry_ms > boot_ms) {
                    self.unreadable.insert(segment.uid, failure);
                } else if watermark.is_some_and(|watermark| watermark < tiered.end) {
                    // Records that are not committed may yet be truncated.
                    self.due_ms = boot_ms + WATERMARK_RETRY_MS;
                } else {
                    since_ms = tiered.sealed_at_ms.max(since_ms);
                    wanted.push((since_ms, SegmentId { log: id.clone(), seq }, segment.uid, tiered.bytes));
                }
            }
        }
        // A log that cannot be sealed now is tried again by the next pass.
        stream::iter(quiet).take(most).map(|id| input.tiers.seal(id)).buffer_unordered(AT_ONCE).count().await;
        wanted.sort_unstable();
        let (all, mut bytes) = (wanted.len(), 0);
        let chosen = wanted.into_iter().take(most).map_while(|(_, segment, uid, size)| {
            bytes += size;
            (bytes - size < input.limits.upload_bytes_per_pass).then_some((segment, uid))
        });
        let chosen = Vec::from_iter(chosen);
        report.has_more |= chosen.len() < all;
        Ok(chosen)
    }

    async fn upload(
        &mut self,
        input: PassInput<'_>,
        wanted: Vec<(SegmentId, Uid)>,
        term: u16,
        report: &mut TierReport,
    ) -> Result<(), TierError> {
        input.tiers.commit(wanted.iter().map(|(segment, uid)| upload_started(segment, *uid, term))).await?;
        // Only this shows which of them were still there, and so have their objects deleted when they go.
        let (store, state) = input.tiers.state().await?;
        let memory = upload::memory();
        let exports = wanted.iter().filter_map(|(segment, uid)| {
            Tiers::export((store, &state), segment, &memory).filter(|export| export.objects.uid == *uid)
        });
        let exports = exports.collect();
        drop(state);
        let uploads = upload::upload(input.tiers, input.bucket, exports, || self.stopping.note_progress()).await;
        input.tiers.commit(uploads.done.iter().map(|(entry, _)| entry.clone())).await?;
        (report.uploaded, report.uploaded_bytes) =
            (uploads.done.len() as u64, uploads.done.iter().map(|(_, bytes)| bytes).sum());
        if !uploads.unreadable.is_empty() {
            // A segment that expired or was rewritten meanwhile is no failure.
            let (state, retry_ms) = (input.tiers.state().await?.1, (input.boot_ms)() + UNREADABLE_RETRY_MS);
            let failed = uploads.unreadable.into_iter().filter(|(uid, _)| !state.remote.deletions.contains_key(uid));
            self.unreadable.extend(failed.map(|(uid, error)| (uid, (retry_ms, error))));
        }
        uploads.error.map_or(Ok(()), Err)
    }

    /// The published catalog must be that of `state`.
    async fn evict(
        &self,
        input: PassInput<'_>,
        (store, state): (StoreId, &State),
        report: &mut TierReport,
    ) -> Result<(), TierError> {
        let due = input.logs(state).flat_map(|Listed { id, log, segments, .. }| {
            log.evictions(&input.now, input.is_short_of_space).into_iter().map(move |index| (id, segments[index]))
        });
        let due = Vec::from_iter(due.take(input.limits.segments_per_pass));
        if due.is_empty() {
            return Ok(());
        }
        Owner::verify(input.bucket, store, state).await?;
        let checks = due
            .iter()
            .filter_map(|(_, (_, segment))| segment.objects())
            .map(|objects| upload::is_present(input.bucket, objects));
        let are_present: Vec<bool> = stream::iter(checks).buffered(AT_ONCE).try_collect().await?;
        let (mut logs, mut missing) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (&(id, (seq, segment)), is_present) in due.iter().zip(are_present) {
            match is_present {
                true => logs.entry(id).or_default().push(Uploaded { seq, uid: segment.uid, tier: segment.tier }),
                false => missing.push((SegmentId { log: id.clone(), seq }, segment)),
            }
        }
        if let Some((segment, _)) = missing.first() {
            let why = format_args!(
                "objects of segment {segment} have vanished and are uploaded again: check the bucket's lifecycle rules"
            );
            report.error = Some(invalid(input.bucket, why).into());
            input
                .tiers
                .commit(missing.iter().map(|(id, segment)| upload_started(id, segment.uid, segment.tier.term)))
                .await?;
        }
        let mut evictions =
            stream::iter(logs).map(|(id, segments)| input.tiers.evict(id, segments)).buffer_unordered(AT_ONCE);
        while let Some(result) = evictions.next().await {
            match result {
                Ok(count) => report.evicted += count as u64,
                Err(VerbError::NoSuchLog { .. }) => {}
                Err(error) => report.error = Some(error.into()),
            }
        }
        report.has_more |= report.evicted as usize == input.limits.segments_per_pass;
        Ok(())
    }

    /// Deletes what the published catalog, that of `state`, has lacked for long enough.
    async fn delete(
        &mut self,
        input: PassInput<'_>,
        (store, state): (StoreId, &State),
        report: &mut TierReport,
    ) -> Result<(), TierError> {
        let (boot_ms, most, delay_ms) =
            ((input.boot_ms)(), input.limits.segments_per_pass, input.limits.delete_delay.as_millis() as u64);
        let since_ms = |uid: &Uid| (*uid, self.unlisted.get(uid).copied().unwrap_or(boot_ms));
        self.unlisted = state.remote.deletions.keys().map(since_ms).collect();
        let is_due = |since_ms: &u64| since_ms.saturating_add(delay_ms) <= boot_ms;
        let segments = Vec::from_iter(
            self.unlisted.iter().filter(|(_, since_ms)| is_due(since_ms)).map(|(uid, _)| *uid).take(most),
        );
        let pages = self.publisher.superseded.iter().filter(|(_, since_ms)| is_due(since_ms));
        let pages = Vec::from_iter(pages.map(|(key, _)| key.clone()).take(most));
        if !segments.is_empty() || !pages.is_empty() {
            Owner::verify(input.bucket, store, state).await?;
            let keys = segments.iter().flat_map(|uid| state.remote.deletions[uid].objects.keys());
            input.bucket.delete(keys.chain(pages.iter().cloned()).collect()).await?;
            input.tiers.commit(segments.iter().copied().map(RemoteEntry::Deleted)).await?;
            segments.iter().for_each(|uid| _ = self.unlisted.remove(uid));
            pages.iter().for_each(|key| _ = self.publisher.superseded.remove(key));
            report.deleted = segments.len() as u64;
            report.has_more |= segments.len() == most || pages.len() == most;
        }
        let oldest_ms = self.unlisted.values().chain(self.publisher.superseded.values()).min();
        self.due_ms = self.due_ms.min(oldest_ms.map_or(u64::MAX, |since_ms| since_ms.saturating_add(delay_ms)));
        Ok(())
    }

    async fn sweep_leftovers(
        &mut self,
        input: PassInput<'_>,
        (store, state): (StoreId, &State),
        report: &mut TierReport,
    ) -> Result<(), TierError> {
        let (boot_ms, TierLimits { leftovers: limits, leftover_interval, .. }) = ((input.boot_ms)(), input.limits);
        let is_early =
            self.listed_at_ms.is_some_and(|at_ms| boot_ms < at_ms.saturating_add(leftover_interval.as_millis() as u64));
        // Uploads go first, since a listing can take minutes.
        if is_early
            || report.has_more
            || limits.review.mode == Mode::Off
            || input.tiers.is_degraded()
            || input.now.held.is_some()
        {
            return Ok(());
        }
        self.listed_at_ms = Some(boot_ms);
        let found = leftovers::find(input.bucket, state, || self.stopping.note_progress()).await?;
        self.status.lock().leftovers = found.0.len() as u64;
        let keys = match self.sightings.review(
            found,
            (&input.now, boot_ms),
            (&limits.review, limits.age_min_ms, limits.hold_ms),
        ) {
            Ok(keys) if keys.is_empty() => return Ok(()),
            Ok(keys) => keys,
            Err(_) => {
                let why = "too many leftover segments to delete safely: check them, then set orphans.mass_confirmed";
                return Err(invalid(input.bucket, why).into());
            }
        };
        // After the listing, so that a new owner's uploads cannot be among them.
        Owner::verify(input.bucket, store, state).await?;
        let count = keys.len() as u64;
        input.bucket.delete(keys).await?;
        report.leftovers_deleted = count;
        Ok(())
    }
}

fn upload_started(segment: &SegmentId, uid: Uid, term: u16) -> RemoteEntry {
    let tier = Tier { location: Location::Uploading, term, ..Tier::default() };
    RemoteEntry::Moved { segment: segment.clone(), uid, tier, releases_file: false }
}
