//! Samples free space and keeps the reserve. An idle store with enough space is not sampled.

use crate::removal::space::pressure::{Stage, WatermarkConfig};
use crate::removal::space::reserve::Reserve;
use crate::removal::workers::services::StoreServices;
use crate::scheduler::backlog::Work;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use strandline_disk::{Disk, DiskError};

const INTERVAL_NS: u64 = 1_000_000_000;
/// The sampling interval while appends may be waiting for space.
const SHORT_INTERVAL_NS: u64 = 50_000_000;

pub(super) struct SpaceMonitor<D> {
    disk: D,
    services: Arc<StoreServices>,
    marks: WatermarkConfig,
    maintained_ns: Cell<Option<u64>>,

    lacks_reserve: Cell<bool>,
    has_warned: Cell<bool>,
}

impl<D: Disk> SpaceMonitor<D> {
    pub(crate) fn new(disk: D, services: Arc<StoreServices>, marks: WatermarkConfig) -> SpaceMonitor<D> {
        SpaceMonitor {
            disk,
            services,
            marks,
            maintained_ns: Cell::new(None),

            lacks_reserve: Cell::new(false),
            has_warned: Cell::new(false),
        }
    }

    /// When [`SpaceMonitor::maintain`] is due; `None` while nothing has changed.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        let Some(last_ns) = self.maintained_ns.get().filter(|_| !self.services.gauge.needs_reserve.load(Relaxed))
        else {
            return Some(0);
        };
        if self.marks.is_off() && !self.lacks_reserve.get() {
            return None;
        }
        let gauge = &self.services.gauge;
        let is_urgent = match gauge.stage() {
            Stage::Calm => gauge.ran_out_of_space(),
            Stage::Soft => false,
            Stage::Hard => self.services.is_freeing_space(Work::Removal, last_ns),
        };
        let interval_ns = if is_urgent { SHORT_INTERVAL_NS } else { INTERVAL_NS };
        (gauge.is_stale() || gauge.stage() > Stage::Calm).then_some(last_ns + interval_ns)
    }

    /// Requests the release of the emergency reserve, because removal itself has run out of space.
    pub(crate) fn request_reserve(&self) {
        self.services.request_reserve();
    }

    /// Samples free space after a removal, so that a shortage ends as soon as enough was freed.
    pub(crate) fn note_freed(&self) {
        if self.services.gauge.stage() > Stage::Calm {
            self.sample(self.services.gauge.ran_out_of_space());
            self.services.inbox.nudge();
        }
        if self.lacks_reserve.get() {
            self.services.note_space_use(false);
        }
    }

    /// If it is due, samples free space, and releases or restores the reserve.
    ///
    /// # Errors
    /// A flush failed. Other failures are only logged.
    pub(crate) async fn maintain(&self, reserve: &mut Reserve) -> Result<(), DiskError> {
        let now_ns = self.disk.now().boot_ns;
        if self.due_ns().is_none_or(|due_ns| due_ns > now_ns) {
            return Ok(());
        }
        let was_refused = self.services.gauge.begin_sample();
        if self.maintained_ns.replace(Some(now_ns)).is_none() {
            self.report(reserve.find(&self.disk).await)?;
        }
        self.sample(was_refused);
        let mut result = Ok(());
        if self.services.gauge.needs_reserve.swap(false, Relaxed) {
            let released = reserve.spend(&self.disk).await;
            if released == Ok(true) {
                tracing::warn!("the work that frees space has run out of it; released the reserve");
            }
            result = self.report(released.map(drop));
        } else if reserve.is_missing() && reserve.fits(&self.services.gauge.read()) {
            result = self.report(reserve.create(&self.disk).await);
        }
        self.lacks_reserve.set(reserve.is_missing());
        result
    }

    fn sample(&self, was_refused: bool) {
        if self.marks.is_off() {
            return;
        }
        let space = match self.disk.space() {
            Ok(space) => space,
            Err(error) => return self.warn(&error),
        };
        let marks = self.marks.marks(space.total);
        let before = self.services.gauge.read();
        let found = before.after(space, marks, was_refused);
        if found.stage != before.stage {
            tracing::warn!(stage = ?found.stage, free = found.free, soft = marks.soft, hard = marks.hard, "disk space pressure changed");
        }
        self.services.spares.set_open(found.stage == Stage::Calm);
        self.services.scheduler.set_free_bytes(space.free);
        self.services.gauge.publish(found);
    }

    fn report(&self, result: Result<(), DiskError>) -> Result<(), DiskError> {
        match result {
            Ok(()) => self.has_warned.set(false),
            Err(error) if error.is_failed_flush() => return Err(error),
            Err(error) => self.warn(&error),
        }
        Ok(())
    }

    /// Logs a failure, once until something succeeds.
    pub(crate) fn warn(&self, error: &DiskError) {
        if !self.has_warned.replace(true) {
            tracing::warn!(%error, "free space maintenance failed");
        }
    }
}
