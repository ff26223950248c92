//! The tiering pass, which repairs, uploads, publishes the catalog, evicts and deletes.
//!
//! A step that fails does not stop the others. Only losing ownership of the bucket prefix, or access to the store, ends
//! a pass early.

use super::delete::Deleter;
use super::evict::Evictor;
use super::heal::{Healer, scrub_objects};
use super::input::{AT_ONCE, PassInput};
use super::objects::{Listing, assert_deletable};
use super::owner::{Owner, invalid};
use super::publisher::CatalogPublisher;
use super::report::{SharedStatus, TierError, TierReport, TierStatus};
use super::upload::{Uploader, upload_again};
use crate::passes::decide::{LeftoverSightings, Mode};
use crate::passes::inputs::clock::SharedClock;
use crate::passes::runtime::stopping::Stopping;
use futures_util::{StreamExt, stream};
use strandline::OperationError;
use strandline::format::remote_edit::RemoteEdit;
use strandline::id::StoreId;
use strandline::manifest::state::State;

/// Runs tiering passes over one store.
#[derive(Debug)]
pub struct TierSweep {
    pub(super) clock: SharedClock,
    pub(super) stopping: Stopping,
    pub(crate) status: SharedStatus,
    pub(crate) trigger: super::Trigger,
    healer: Healer,
    uploader: Uploader,
    publisher: CatalogPublisher,
    evictor: Evictor,
    deleter: Deleter,
    sightings: LeftoverSightings,
    /// Boot times of the last listing, and of when the next was first postponed.
    listed_at_ms: Option<u64>,
    postponed_ms: Option<u64>,
}

impl TierSweep {
    /// Creates a sweep. Pass the store's clock guard, [`SharedClock::of`]. A store must have only one at a time.
    pub fn new(clock: impl Into<SharedClock>) -> TierSweep {
        TierSweep {
            clock: clock.into(),
            stopping: Stopping::default(),
            status: SharedStatus::default(),
            trigger: super::Trigger::default(),
            healer: Healer::default(),
            uploader: Uploader::default(),
            publisher: CatalogPublisher::default(),
            evictor: Evictor::default(),
            deleter: Deleter::default(),
            sightings: LeftoverSightings::default(),
            listed_at_ms: None,
            postponed_ms: None,
        }
    }

    /// The status as of the latest pass.
    #[must_use]
    pub fn status(&self) -> TierStatus {
        self.status.lock().clone()
    }

    /// Runs one pass. Dropping the future at any point is safe.
    pub async fn run(&mut self, input: PassInput<'_>) -> TierReport {
        let mut report = TierReport::default();
        let result = self.steps(input, &mut report).await;
        report.error = result.err().or(report.error).or(self.uploader.read_error().map(Into::into));
        self.status.lock().error = report.error.as_ref().map(ToString::to_string);
        report
    }

    /// Only publishes what has changed, for a store that is about to close.
    pub(super) async fn run_last(&mut self, input: PassInput<'_>) -> TierReport {
        let mut report = TierReport::default();
        let publish = async {
            let (store, mut state) = self.read_state(input).await?;
            if is_read_only(&state) || self.is_published(input, store, &state) {
                return Ok(());
            }
            self.publish(input, store, &mut state, &mut report).await
        };
        let result = publish.await;
        report.note(result);
        report
    }

    async fn steps(&mut self, input: PassInput<'_>, report: &mut TierReport) -> Result<(), TierError> {
        let (store, mut state) = self.read_state(input).await?;
        if is_read_only(&state) {
            while input.tiers.damaged_files().pop().or(input.tiers.unscrubbed_objects().pop()).is_some() {}
            let forgotten = state.remote.deletions.keys().take(16_384).copied().map(RemoteEdit::Deleted);
            return Ok(input.tiers.commit(forgotten).await?);
        }
        // A log that cannot be sealed now is tried again by the next pass.
        let quiet = input.logs(&state, &state).filter(|listed| listed.log.needs_seal(&input.now));
        let seals = stream::iter(quiet).take(input.limits.segments_per_pass).map(|listed| input.tiers.seal(listed.id));
        seals.buffer_unordered(AT_ONCE).count().await;
        let copied = input.logs(&state, &state).filter(|listed| listed.log.is_copied);
        if let Some(wait_ms) = copied.filter_map(|listed| listed.log.seal_in_ms(&input.now)).filter(|ms| *ms > 0).min()
        {
            report.note_due((input.boot_ms)() + wait_ms);
        }
        // Uploads must not take the space that deletion has freed for the catalog.
        if !self.publisher.is_owner() || self.publisher.is_full() {
            self.publish(input, store, &mut state, report).await?;
        }
        if self.publisher.is_owner() && !self.publisher.is_full() {
            self.heal(input, store, &mut state, report).await?;
            self.upload(input, store, &mut state, report).await?;
            if self.publisher.is_check_due(input) || !self.is_published(input, store, &state) {
                self.publish(input, store, &mut state, report).await?;
            }
        }
        self.measure_backlog(input, &state);
        if let Some(catalog) = self.publisher.restorable() {
            let due = self.evictor.choose(input, &state, catalog, &self.uploader, report).await?;
            if !due.is_empty() {
                Owner::verify(input.bucket, store, &state).await?;
                self.evictor.evict(input, due, catalog, report).await;
            }
        }
        self.deleter.delete(input, store, &state, &mut self.publisher, report).await?;
        if report.evicted + report.deleted > 0 {
            state = self.read_state(input).await?.1;
        }
        self.audit(input, store, &state, report).await?;
        if report.error.is_some() {
            self.read_state(input).await?; // Segments may have returned to the backlog.
        }
        Ok(())
    }

    async fn read_state(&mut self, input: PassInput<'_>) -> Result<(StoreId, State), OperationError> {
        let (store, state) = input.tiers.state().await?;
        self.uploader.retain(&state, (input.boot_ms)());
        let next = TierStatus::of(&state, input.policies, input.defaults);
        let mut status = self.status.lock();
        *status = TierStatus {
            url: input.bucket.url().to_owned(),
            leftovers: status.leftovers,
            missing: status.missing,
            error: status.error.take(),
            ..next
        };
        Ok((store, state))
    }

    async fn heal(
        &mut self,
        input: PassInput<'_>,
        store: StoreId,
        state: &mut State,
        report: &mut TierReport,
    ) -> Result<(), TierError> {
        if !self.healer.is_due(input) {
            return Ok(());
        }
        // A repair blocks other operations on its log, so it must not wait for a bucket that is down.
        Owner::verify(input.bucket, store, state).await?;
        self.healer.heal_files(input, state, self.publisher.catalog(), report).await;
        scrub_objects(input, state, report).await;
        *state = self.read_state(input).await?.1;
        Ok(())
    }

    async fn upload(
        &mut self,
        input: PassInput<'_>,
        store: StoreId,
        state: &mut State,
        report: &mut TierReport,
    ) -> Result<(), TierError> {
        // The first pass after an outage shows whether it is over.
        if self.status.lock().error.is_none() || super::upload::is_progressing(input.tiers.scheduler(), input.boot_ns())
        {
            self.measure_backlog(input, state);
        }
        let wanted = self.uploader.choose(input, state, self.publisher.catalog(), report).await?;
        if !wanted.is_empty() {
            let term = Owner::verify(input.bucket, store, state).await?.map_or(0, |owner| owner.term);
            let result = self.uploader.upload(input, wanted, term, self.publisher.catalog(), report).await;
            report.note(result);
            *state = self.read_state(input).await?.1;
        }
        Ok(())
    }

    /// Reports to the scheduler the bytes whose eviction awaits their upload. Seals and uploads then update the figure.
    fn measure_backlog(&self, input: PassInput<'_>, state: &State) {
        let bytes = input.logs(state, state).map(|listed| listed.awaited_bytes(|uid| !self.uploader.can_upload(uid)));
        input.tiers.scheduler().set_upload_backlog(Some(bytes.sum()), input.boot_ns());
    }

    fn draft(&self, input: PassInput<'_>, state: &State) -> State {
        let mut state = state.clone();
        self.uploader.unpublished().for_each(|entry| state.apply_remote(entry));
        self.publisher.draft(state, input.policies, input.defaults, &self.uploader.copies)
    }

    fn is_published(&self, input: PassInput<'_>, store: StoreId, state: &State) -> bool {
        self.uploader.published(self.publisher.catalog()).is_empty()
            && self.publisher.is_current(store, &self.draft(input, state))
    }

    /// Checks and updates the catalog. Only then does the manifest mark a segment as uploaded.
    async fn publish(
        &mut self,
        input: PassInput<'_>,
        store: StoreId,
        state: &mut State,
        report: &mut TierReport,
    ) -> Result<(), TierError> {
        let previous = Owner::verify(input.bucket, store, state).await?;
        let publish = async {
            self.publisher.check(input, previous.as_ref(), report).await?;
            // The next catalog must not drop the last copy of a key.
            if !self.publisher.is_owner() {
                for topic in input.tiers.restore_keys(self.publisher.catalog()).await? {
                    tracing::warn!(%topic, "restored a lost topic key from the bucket");
                }
                *state = input.tiers.state().await?.1;
            }
            let draft = self.draft(input, state);
            if !self.publisher.is_current(store, &draft) {
                self.publisher.publish(input.tiers, input.bucket, store, draft, previous.as_ref()).await?;
            }
            input.tiers.commit(self.uploader.published(self.publisher.catalog())).await?;
            Ok::<(), TierError>(())
        };
        let result = publish.await;
        report.note(result);
        *state = self.read_state(input).await?.1;
        Ok(())
    }

    /// Periodically lists all objects, to find missing and leftover ones.
    async fn audit(
        &mut self,
        input: PassInput<'_>,
        store: StoreId,
        state: &State,
        report: &mut TierReport,
    ) -> Result<(), TierError> {
        let boot_ms = (input.boot_ms)();
        let interval_ms = input.limits.leftover_interval.as_millis() as u64;
        let is_early = self.listed_at_ms.is_some_and(|at_ms| boot_ms < at_ms.saturating_add(interval_ms));
        if is_early || !self.publisher.is_owner() {
            return Ok(());
        }
        // Other work goes first for a while, since a listing can take minutes.
        if report.has_more && boot_ms <= self.postponed_ms.get_or_insert(boot_ms).saturating_add(interval_ms) {
            return Ok(());
        }
        self.postponed_ms = None;
        if self.listed_at_ms.replace(boot_ms).is_some() {
            self.publisher.reread_pages();
        }
        let listing = Listing::of(input.bucket, state, self.publisher.catalog()).await?;
        let (lost, local): (Vec<_>, Vec<_>) = listing.missing(state).partition(|(_, record)| record.is_remote());
        self.status.lock().missing = lost.len() as u64;
        upload_again(input, &local, report).await;
        let limits = &input.limits.leftovers;
        if limits.review.mode == Mode::Off || input.tiers.is_degraded() || input.now.held.is_some() {
            return Ok(());
        }
        self.status.lock().leftovers = listing.leftovers.len() as u64;
        let known = listing.known();
        let review = self.sightings.review(
            (listing.leftovers, known),
            (&input.now, boot_ms),
            (&limits.review, limits.age_min_ms, limits.hold_ms),
        );
        let why = "too many leftover segments to delete safely: check them, then set orphans.mass_confirmed";
        let keys = review.map_err(|_| invalid(input.bucket, why))?;
        if !keys.is_empty() {
            // Check ownership after the listing, so that a new owner's uploads cannot be among them.
            Owner::verify(input.bucket, store, state).await?;
            assert_eq!(limits.review.mode, Mode::Delete, "leftovers are only reported in other modes");
            assert_deletable(&keys, state.records().chain(self.publisher.catalog().records()));
            let count = keys.len() as u64;
            input.bucket.delete(keys).await?;
            report.leftovers_deleted = count;
        }
        Ok(())
    }
}

fn is_read_only(state: &State) -> bool {
    state.remote.claim.as_ref().is_some_and(|claim| claim.is_read_only)
}
