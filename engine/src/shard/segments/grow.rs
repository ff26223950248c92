//! Extends the allocation of an active segment. A batch is staged only into allocated space, so a full disk rejects it
//! before it is acknowledged.

use super::idle::schedule_mark;
use super::roll::{NoSpace, rejection, schedule_age_check};
use super::{RETRY_NS, SegmentCompletion, Segments};
use crate::config::Preallocate;
use crate::format::index::reserve_bytes;
use crate::id::Uid;
use crate::log::Growth;
use crate::log::preallocation::{self, BYTES_MIN};
use crate::removal::space::pressure::Stage;
use crate::segment::active::Active;
use crate::segment::source::open_to_truncate;
use crate::segment::unopened::Unopened;

use crate::shard::core::Core;
use crate::shard::file_cache;
use crate::shard::protocol::LogNumber;
use strandline_disk::{BLOCK, Disk, DiskError, Errno, OperationKind, files};

const SHARE_BYTES_MIN: u64 = 32 << 10;
const RELEASE_INTERVAL_NS: u64 = 1_000_000_000;

const RELEASED_PER_TURN: usize = 512;
/// No file grows ahead of need beside this many others, since an append that has to wait would queue behind them all.
const GROWING_AHEAD_MAX: usize = 32;

impl Segments {
    /// Makes sure that `length` more bytes of the active segment are allocated.
    pub(super) fn allocate<D: Disk>(
        &self,
        core: &mut Core<D>,
        number: LogNumber,
        length: usize,
    ) -> Result<(), NoSpace> {
        let log = &mut core.logs[number];
        let Some(active) = log.segments.active_mut().filter(|active| !active.is_allocated(length)) else {
            return Ok(());
        };
        if core.cx.config.preallocate == Preallocate::Off {
            active.set_allocated(active.size);
            return Ok(());
        }
        match log.segments.growth() {
            Growth::Running => {}
            // A producer may have been refused.
            Growth::Failed(_, at_ns)
                if log.appends.queued().front().is_some_and(|first| first.is_reserved && first.start_ns > *at_ns) =>
            {
                self.grow(core, number, length)
            }
            Growth::Failed(source, at_ns) if core.cx.now().boot_ns.saturating_sub(*at_ns) < RETRY_NS => {
                return Err(rejection(&core.cx, log.id.clone(), (**source).clone()));
            }
            _ => self.grow(core, number, length),
        }
        Err(NoSpace::Preparing)
    }

    pub(super) fn grow_ahead<D: Disk>(&self, core: &mut Core<D>, number: LogNumber) {
        let segments = &core.logs[number].segments;
        if let (Some(active), Growth::None) = (segments.active(), segments.growth())
            && active.allocated() < active.size
            && is_nearly_used(active)
            && self.growing.get() < GROWING_AHEAD_MAX
            && active.allocated().saturating_sub(active.staged_end().0)
                < active
                    .staggered(preallocation::headroom(&core.logs[number], core.logs.len()).min(active.last_step()) / 2)
            && core.cx.config.preallocate != Preallocate::Off
        {
            self.grow(core, number, 0);
        }
    }

    fn grow<D: Disk>(&self, core: &mut Core<D>, number: LogNumber, length: usize) {
        let (logs, env) = (core.logs.len() as u64, core.cx.env());
        let step = preallocation::headroom(&core.logs[number], core.logs.len());
        let claimant = core.logs[number].claimant();
        let segments = &mut core.logs[number].segments;
        let Some(active) = segments.active() else { return };
        let (uid, size, allocated, end) =
            (active.uid, active.size, active.allocated(), active.staged_end().plus(length).0);
        // A sparse copy can hold more than it has allocated, and a durable marker may follow.
        let kept = allocated.max(active.staged_end().block_ceiling(BLOCK).plus(BLOCK).0).min(size);
        let from = allocated.min(active.staged_end().block_floor(BLOCK).0);
        let file = file_cache::open_active(&env, active);
        segments.set_growth(Growth::Running);
        self.growing.update(|count| count + 1);
        let grow = async move {
            let (file, services) = (file.await?, &env.common.services);
            services.note_space_use(false);
            let choose = |available| {
                let wanted = (end + step.min(share_of(available, logs))) / BLOCK as u64 * BLOCK as u64;
                wanted.max(least_for(end)).max(allocated + BLOCK as u64).min(size).saturating_sub(allocated)
            };
            let Some(grant) = services.gauge.grant(&env.disk, claimant, choose) else {
                return Err(DiskError::new(OperationKind::Allocate, file.path().clone(), Errno::NOSPC));
            };
            let bytes = allocated + grant.bytes;
            files::grow_or_undo(&env.disk, &file.allocated_up_to(from), kept, bytes).await.map(|()| bytes)
        };
        self.spawn(core, number, async move { SegmentCompletion::Grown(uid, grow.await) });
    }

    /// Frees what logs have allocated far ahead of their data, if the disk is short of space.
    pub(crate) fn release_unused<D: Disk>(&mut self, core: &mut Core<D>) {
        let now_ns = core.cx.now().boot_ns;
        if core.cx.common.services.gauge.stage() == Stage::Calm
            || now_ns < self.release_after_ns
            || !self.to_release.is_empty()
            || core.cx.is_closing()
        {
            return;
        }
        self.release_after_ns = now_ns + RELEASE_INTERVAL_NS;
        self.to_release = 0..core.logs.slots();
        self.continue_release(core);
    }

    /// Continues [`Segments::release_unused`] with some logs.
    pub(crate) fn continue_release<D: Disk>(&mut self, core: &mut Core<D>) {
        if self.to_release.len() > RELEASED_PER_TURN {
            core.cx.woken().set();
        }
        for _ in 0..RELEASED_PER_TURN {
            let Some(slot) = self.to_release.next().filter(|_| !core.cx.is_closing()) else { return };
            let number = core.logs.number_in(slot);
            let log = &mut core.logs[number];
            let is_busy = log.gate.is_exclusive()
                || log.gate.has_waiting()
                || log.gate.has_background_tasks()
                || log.health.is_failed();
            let active = log
                .active_in_manifest()
                .map(|active| (Unopened::from(active), active.staged_end(), active.allocated()));
            let idle = log.segments.idle().zip(log.segments.idle_entry());
            let idle = idle.map(|(idle, closed)| (closed.file(), idle.end_position, closed.allocated));
            let Some((file, end, allocated)) = active.or(idle).filter(|(file, ..)| !is_busy && !file.prewritten) else {
                continue;
            };
            let (bytes, env) = (least_for(end.0) + SHARE_BYTES_MIN, core.cx.env());
            if allocated < bytes + 2 * BYTES_MIN {
                continue;
            }
            // First, so that nothing is staged into the space that is being freed.
            log.segments.set_allocated(file.uid, bytes);
            log.segments.set_growth(Growth::Running);
            self.growing.update(|count| count + 1);
            self.spawn(core, number, async move {
                let release = async {
                    let _permit = env.descriptors.reserve(1).await?;
                    let opened = open_to_truncate(&env.disk, &file.id, file.generation, file.uid).await?;
                    files::release(&env.disk, &opened, bytes).await
                };
                if let Err(error) = release.await {
                    tracing::warn!(segment = %file.id, %error, "cannot free unused allocation");
                }
                env.common.services.note_space_use(true);
                SegmentCompletion::Grown(file.uid, Ok(bytes))
            });
        }
    }

    pub(super) fn complete_grow<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        uid: Uid,
        result: Result<u64, DiskError>,
    ) {
        let segments = &mut core.logs[number].segments;
        segments.set_growth(Growth::None);
        self.growing.update(|count| count - 1);
        match (segments.active_mut().filter(|active| active.uid == uid), result) {
            (_, Ok(bytes)) => segments.set_allocated(uid, bytes),
            (Some(active), Err(error)) => {
                tracing::warn!(segment = %active.id, %error, "cannot allocate more of the active segment");
                core.cx.common.services.note_space_use(error.is_full());
                segments.set_growth(Growth::Failed(Box::new(error), core.cx.now().boot_ns));
            }
            (None, Err(_)) => {}
        }
        core.logs.schedule(number);
        if core.logs[number].segments.idle().is_some() {
            // A durable marker or an age roll may have tried to reopen the segment meanwhile.
            schedule_mark(core, number);
            schedule_age_check(core, number);
        }
        self.release_unused(core);
    }
}

/// The allocation for data up to `end` and its index.
pub(super) fn least_for(end: u64) -> u64 {
    (end + 2 * reserve_bytes(end) + BLOCK as u64).next_multiple_of(BLOCK as u64)
}

/// One log's share of the `available` bytes, so that the disk fills with data and not with reservations.
fn share_of(available: u64, logs: u64) -> u64 {
    (available / (2 * logs.max(1))).max(SHARE_BYTES_MIN)
}

/// A cheap test that precedes the exact one.
fn is_nearly_used(active: &Active) -> bool {
    let (end, allocated) = (active.staged_end().0, active.allocated());
    end > allocated / 2 && allocated.saturating_sub(end) < active.last_step() / 2
}
