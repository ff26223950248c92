//! Lets the parts of an atomic write share a disk commit with its record, which they must never outlive.
//!
//! The record leads, and the parts follow it into the journal. Replay applies a prefix of the frames, so it finds no part
//! without the record. Write-back starts only after a frame has completed, and
//! [never](super::write_back::WriteBack::withhold) for a part whose frame has failed.

use super::Writer;
use super::route::Route;
use crate::batch::Batch;
use crate::config::sabotaged;
use crate::error::AppendError;
use crate::format::batch::total_length;
use crate::id::Offset;
use crate::log::acks::Ticket;
use crate::log::{AppendPosition, Level, Order};
use crate::removal::space::pressure::Stage;
use crate::shard::core::Core;
use crate::shard::protocol::LogNumber;
use crate::shard::segments::Segments;
use strandline_disk::Disk;

impl Writer {
    /// Refuses the next ordered append, and with it those that follow it.
    pub(crate) fn refuse_next_leader(&mut self) {
        self.refuses_leader = true;
    }

    pub(crate) fn append_in_order<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        segments: &mut Segments,
        number: LogNumber,
        batch: Batch,
        (offset, order): (Offset, Order),
        ticket: Ticket,
    ) {
        let follows = order == Order::Follows;
        // A frame that fails takes all later ones with it, until the journal has recovered.
        let is_led = self.leader.take().is_some_and(|failures| failures == self.journal.failures())
            || sabotaged!(core.cx.config, FollowWithoutLeader);
        let length = total_length(batch.payload().len());
        let is_refused = std::mem::take(&mut self.refuses_leader);
        let is_journalled = !is_refused && (is_led || !follows) && self.can_journal_now(core, segments, number, length);
        if is_refused || (follows && !is_journalled) {
            let error = AppendError::Overtaking { log: core.logs[number].id.clone() };
            return core.cx.ledger().refuse(ticket, batch.payload().len(), &error);
        }
        self.append(core, number, batch, (Level::Durable, AppendPosition::Reserved(offset, order)), ticket);
        let log = &mut core.logs[number];
        if !is_journalled || !log.appends.has_queued() {
            return;
        }
        let queued_bytes = log.appends.queued_bytes();
        self.write_back.follow_roll(log, number);
        self.encode_entry(&core.cx, log, number);
        assert!(!log.appends.has_queued(), "an ordered append takes no other route");
        if follows {
            self.journal.note_follower(number);
        }
        self.note_staged(Route::Journal, queued_bytes);
        self.router.note_write(number);
        segments.prepare_ahead(core, number);
        self.leader = Some(self.journal.failures());
    }

    /// Whether a batch of this `length` can go into the open frame without any wait. It then has space there.
    fn can_journal_now<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        segments: &Segments,
        number: LogNumber,
        length: usize,
    ) -> bool {
        let (cx, log) = (&core.cx, &core.logs[number]);
        let is_ready = log.gate.is_idle()
            && !log.health.is_failed()
            && !log.meta.is_deleted()
            && !log.appends.has_queued()
            && !log.has_direct_writes()
            && !log.segments.needs_reopen()
            && !self.write_back.is_awaited(number)
            // Otherwise the batch may have to start a segment.
            && log.appends.last_store_time_ms() <= cx.now().wall_ms;
        let is_allowed = cx.config.linger.is_zero()
            && !cx.is_closing()
            && !self.throttle.is_limited()
            && cx.common.services.gauge.stage() == Stage::Calm
            && self.router.plan.direct_share < 1.0
            && length <= self.entry_bytes_max();
        is_ready && is_allowed && segments.fits_now(core, number, length) && self.reserve_entry(core, length)
    }
}
