//! A drive's sweeper, and its thread that retries recovery, releases queues, rolls short-lived segments and backs up offsets.

use super::rolling::Followed;
use super::{Drive, backup, intent, migrate};
use crate::node::background::{Background, Worker};
use crate::node::clock;
use crate::node::error::Result;
use crate::passes::inputs::pins::PinBoard;
use crate::passes::schedule::{Schedule, Sweeper};
use std::sync::Arc;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_secs(1);
/// Recovery and failed reads are retried once per this many ticks.
const RETRY_TICKS: u64 = 5;
/// A commit's caller has this long to release its queue itself.
const RELEASE_DELAY: Duration = Duration::from_millis(5);

/// Dropping them stops them, in this order.
#[derive(Debug, Default)]
pub(super) struct Workers {
    maintenance: Option<Background>,
    sweeper: Option<Arc<Sweeper>>,
}

impl Workers {
    pub(crate) fn wake(&self) {
        if let Some(maintenance) = &self.maintenance {
            maintenance.wake();
        }
    }
}

impl Drive {
    /// Notes a sweeper that the caller keeps.
    pub(in crate::node) fn set_sweeper(&self, sweeper: &Arc<Sweeper>) {
        *self.state.sweeper.lock() = Arc::downgrade(sweeper);
    }

    /// Starts the threads that do not run yet, with a sweeper if it has a `schedule`.
    pub(in crate::node) fn start(&self, schedule: Option<(Schedule, PinBoard)>) -> Result<()> {
        let mut sweeper = self.sweeper();
        if let Some((schedule, pins)) = schedule.filter(|_| sweeper.is_none()) {
            self.set_sweeper(sweeper.insert(Arc::new(Sweeper::start_with_pins(self.store.clone(), schedule, pins)?)));
        }
        self.state.workers.lock().sweeper = sweeper;
        if self.state.workers.lock().maintenance.is_some() {
            return Ok(());
        }
        let mut followed = Followed::default();
        self.follow_policies(&mut followed)?;
        let thread = Background::spawn(Maintenance {
            drive: self.clone(),
            ticks: 0,
            tick_at: clock::now() + TICK,
            release_at: None,
            followed,
        })?;
        self.state.workers.lock().maintenance = Some(thread);
        Ok(self.watch()?)
    }

    pub(in crate::node) fn is_started(&self) -> bool {
        self.state.workers.lock().maintenance.is_some()
    }

    pub(in crate::node) fn stop_workers(&self) {
        let workers = std::mem::take(&mut *self.state.workers.lock());
        drop(workers);
    }
}

struct Maintenance {
    drive: Drive,
    ticks: u64,
    tick_at: Instant,
    release_at: Option<Instant>,
    followed: Followed,
}

impl Worker for Maintenance {
    const NAME: &'static str = "strandline-drive";
    const FIRST_PAUSE: Duration = TICK;

    fn step(&mut self, now: Instant) -> Option<Duration> {
        if self.release_at.take_if(|at| *at <= now).is_some() {
            self.drive.release_commits();
        }
        if now >= self.tick_at {
            self.ticks += 1;
            if self.drive.store.is_available() {
                self.maintain(self.ticks.is_multiple_of(RETRY_TICKS));
            }
            self.tick_at = clock::now() + TICK;
        }
        if self.drive.has_commits_to_release() {
            self.release_at.get_or_insert(now + RELEASE_DELAY);
        }
        Some(self.tick_at.min(self.release_at.unwrap_or(self.tick_at)).saturating_duration_since(clock::now()))
    }

    fn finish(&mut self) {
        if let Err(error) = backup::upload_last(&self.drive) {
            tracing::warn!(%error, "the bucket may lack the latest consumer offsets");
        }
    }
}

impl Maintenance {
    fn maintain(&mut self, retries: bool) {
        let drive = &self.drive;
        if retries {
            drive.probe_reads();
            drive.forget_resolved_damage();
            drive.check_host();
            if drive.state.lifecycle.error.lock().is_some()
                || drive.has_void_offsets()
                || intent::all(&drive.store.policies().stored()).next().is_some()
            {
                drive.recover();
            }
        }
        if drive.has_offsets()
            && let Err(error) = drive.follow_offsets().and_then(|()| drive.store_truncations())
        {
            tracing::debug!(%error, "cannot read the latest consumer offsets; retrying");
        }
        if let Err(error) = drive.hold_queues() {
            tracing::debug!(%error, "cannot add the group that stands in for lost offsets; retrying");
        }
        drive.release_all();
        if let Err(error) = drive.follow_policies(&mut self.followed) {
            tracing::debug!(%error, "cannot apply segment sizes; retrying");
        }
        if let Err(error) = migrate::discard_offset_copies(drive) {
            tracing::debug!(%error, "cannot delete the copies of the consumer offsets; retrying");
        }
        drive.roll_early(&Vec::from_iter(self.followed.short.values().flatten().cloned()));
    }
}
