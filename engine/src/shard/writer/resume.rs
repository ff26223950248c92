//! Resumes a log after a transient failure such as ENOSPC, without reopening the store.
//!
//! As in recovery, the active segment is scanned, valid batches are made durable and the rest is cleared. Batches of
//! the failed write that turn out complete stay; the error that their producers received allows for that.

use super::{Writer, WriterCompletion};
use crate::id::Offset;
use crate::segment::active::{Active, PreparedFile};
use crate::segment::scan::{Expected, Scanned, Scanner};
use crate::segment::source::SegmentSource;
use crate::segment::torn;
use crate::segment::unopened::Unopened;
use crate::shard::core::Core;
use crate::shard::file_cache;
use crate::shard::protocol::LogNumber;
use crate::shard::segments::idle::schedule_mark;
use crate::shard::segments::roll::schedule_age_check;
use crate::shard::segments::{RETRY_NS, Segments};
use strandline_disk::{Disk, DiskError};

pub(crate) enum Rescanned {
    Active {
        active: Box<Active>,
        end: Offset,
        marked_end: Offset,
    },
    /// The segment holds nothing, and becomes the prepared one again.
    Empty(PreparedFile),
    /// It is corrupt below the durable end. The next open reports that.
    Corrupt,
}

impl Writer {
    /// Tries to resume a log, unless it is busy, the disk is still full, or the last attempt was too recent.
    pub(crate) fn try_resume<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        let (log, env) = (&mut core.logs[number], core.cx.env());

        let is_busy =
            log.gate.is_exclusive() || log.gate.has_background_tasks() || log.appends.has_io() || core.cx.is_closing();
        let Some(active) = log.segments.active().filter(|_| !is_busy && !super::throttle::lacks_space(&core.cx, log))
        else {
            return;
        };
        if !log.health.take_attempt(core.cx.now().boot_ns, RETRY_NS) {
            return;
        }
        if log.has_backlog() {
            return self.write_back.retry(log, number);
        }
        let Active { uid, base, size, look_ahead, opened_at_ms, announced, .. } = *active;
        let expected = Expected { uid, base, end: None, size, look_ahead, cut: log.health.uncleared() };
        let (file, durable_end) = (Unopened::from(active), log.appends.durable_end());
        let rescan = async move {
            let _permit = env.descriptors.reserve(3).await?;
            let prepared = file.open(&env.disk).await?;
            let found =
                Scanner::new(SegmentSource::new(&env.disk, &prepared.file), &expected, env.new_index()).run().await?;
            if !found.damage.is_empty() || found.end_offset < durable_end {
                return Ok(Rescanned::Corrupt);
            }
            torn::make_durable(&env.disk, &prepared.file, &found, false).await?;
            torn::discard(&env.disk, &prepared, &found, env.config.torn_copy(env.store_incarnation)).await?;
            let Scanned { tail, index, end_offset: end, durable_to: marked_end, .. } = found;
            if end == base && !announced {
                return Ok(Rescanned::Empty(prepared));
            }
            let mut active = Box::new(Active::resume(prepared, base, opened_at_ms, (tail, index)));
            active.announced = announced;
            Ok(Rescanned::Active { active, end, marked_end })
        };
        core.spawn_background(number, &self.mailbox, async move { WriterCompletion::Rescanned(number, rescan.await) });
    }
}

pub(crate) fn complete<D: Disk>(
    core: &mut Core<D>,
    segments: &mut Segments,
    number: LogNumber,
    result: Result<Rescanned, DiskError>,
) {
    let log = &mut core.logs[number];
    let Some(base) = log.segments.active().map(|active| active.base) else { return };
    let end = match result {
        Ok(Rescanned::Active { active, end, marked_end }) => {
            log.segments.activate(*active);
            log.appends.set_marked_end(marked_end);
            end
        }
        Ok(Rescanned::Empty(prepared)) => {
            log.segments.take_active();
            log.next.set_ready(prepared);
            base
        }
        Ok(Rescanned::Corrupt) => {
            log.health.make_permanent();
            return tracing::error!(log = %log.id, "active segment is corrupt; reopen the store to resume appends");
        }
        Err(error) => {
            tracing::warn!(log = %log.id, %error, "cannot resume appends yet");
            if error.is_failed_flush() && !error.is_without_room() {
                log.health.make_permanent();
            }
            return core.fail_on_flush_error(&error);
        }
    };
    tracing::info!(log = %log.id, %end, "appends resumed");
    log.resume(end);
    core.cx.queue.faults.set_health(&log.shared, &log.health);
    core.logs[number].notify_waiters();
    segments.announce(core, number);
    schedule_age_check(core, number);
    schedule_mark(core, number);
    file_cache::schedule_close(&mut core.cx, number);
    segments.retry(core, number);
}
