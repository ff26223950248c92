//! Extends the allocation of an active segment. A batch is staged only into allocated space, so a full disk rejects it
//! before it is acknowledged.

use super::roll::{NoSpace, rejection};
use super::{RETRY_NS, SegmentCompletion, Segments};
use crate::config::Preallocate;
use crate::format::index::reserve_bytes;
use crate::id::Uid;
use crate::log::{Growth, preallocation};

use crate::shard::core::Core;
use crate::shard::file_cache;
use crate::shard::protocol::LogNumber;
use strandline_disk::{BLOCK, Disk, DiskError, Errno, Verb, files};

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
            && preallocation::is_nearly_used(active.staged_end().0, active.allocated())
            && active.allocated() < active.staged_end().0 + preallocation::step_max(core.logs.numbers().len()) / 4
            && core.cx.config.preallocate != Preallocate::Off
        {
            self.grow(core, number, 0);
        }
    }

    fn grow<D: Disk>(&self, core: &mut Core<D>, number: LogNumber, length: usize) {
        let step = preallocation::step_max(core.logs.numbers().len());
        let (segments, env) = (&mut core.logs[number].segments, core.cx.env());
        let Some(active) = segments.active() else { return };
        let (uid, allocated, end) = (active.uid, active.allocated(), active.staged_end().plus(length).0);
        let limit = (end + 2 * reserve_bytes(end) + step).next_multiple_of(BLOCK as u64);
        let wanted = preallocation::for_usage(end, active.size).min(limit);
        // On a nearly full disk: the batch and its index, and at least half as much again as before.
        let least = (end + 2 * reserve_bytes(end)).max(allocated / 2 * 3).next_multiple_of(BLOCK as u64).min(wanted);
        let file = file_cache::open_active(&env, active);
        segments.set_growth(Growth::Running);
        let grow = async move {
            let (file, removal) = (file.await?, &env.siblings.removal);
            removal.note_use(false);
            // The gauge is up to a second old, and many files can grow in that time.
            let (free, hard) = (env.disk.space().map_or(u64::MAX, |space| space.free), removal.gauge.read().marks.hard);
            if free < hard {
                return Err(DiskError::new(Verb::Allocate, file.path().clone(), Errno::NOSPC));
            }
            let bytes = if free - hard < wanted { least } else { wanted };
            files::grow(&env.disk, &file, bytes).await.map(|()| bytes)
        };
        self.spawn(core, number, async move { SegmentCompletion::Grown(uid, grow.await) });
    }

    pub(super) fn complete_grow<D: Disk>(
        &self,
        core: &mut Core<D>,
        number: LogNumber,
        uid: Uid,
        result: Result<u64, DiskError>,
    ) {
        let segments = &mut core.logs[number].segments;
        segments.set_growth(Growth::None);
        match (segments.active_mut().filter(|active| active.uid == uid), result) {
            (Some(active), Ok(bytes)) => active.set_allocated(bytes),
            (Some(active), Err(error)) => {
                tracing::warn!(segment = %active.id, %error, "cannot allocate more of the active segment");
                core.cx.siblings.removal.note_use(error.is_full());
                segments.set_growth(Growth::Failed(Box::new(error), core.cx.now().boot_ns));
            }
            (None, _) => {}
        }
        core.logs.schedule(number);
    }
}
