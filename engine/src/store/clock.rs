//! Reads and confirms the store's clock, persists a trusted time or a jump, and corrects seal times.

use super::audited::{AuditEvent, Audited};
use super::log::Log;
use super::store::Store;
use crate::error::OperationError;
use crate::id::SegmentId;
use crate::pending::{Answer, NoResponse, Pending, pair};
use crate::shard::clock::StoreClock;
use crate::shard::protocol::{Admitted, Class, Command, Operation, OperationResult, Queue, Restamped};
use strandline_disk::Now;

impl Store {
    /// Reads the wall and boot clocks that the store uses.
    #[must_use]
    pub fn now(&self) -> Now {
        self.config().host_clock().now()
    }

    /// The state used to detect wall clock jumps.
    #[must_use]
    pub fn clock(&self) -> &StoreClock {
        &self.reopen_state.clock
    }

    /// Confirms that the wall clock is correct, which resumes age-based segment rolling. If a sweeper is running,
    /// confirm through the sweeper, which calls this.
    pub fn confirm_time(&self) {
        self.clock().confirm(self.now());
    }

    /// Persists a trusted wall time (Unix milliseconds) for the next open to check the clock against.
    ///
    /// # Errors
    /// [`OperationError::Manifest`], [`OperationError::Overloaded`], [`OperationError::Closed`], [`OperationError::ShardGone`].
    pub fn keep_sure_time(&self, wall_ms: u64) -> Result<(), OperationError> {
        let queue = self.manifest_queue();
        request(queue, queue.try_admit(Class::Maintenance)?, |reply, admitted| Command::SureTime {
            wall_ms,
            reply,
            admitted,
        })
        .wait()
    }

    /// Persists that the wall clock has jumped, so that the hold outlasts a crash, or that it is trusted again. It
    /// returns at once if the manifest has that already. A sweeper calls this every second, and so does closing.
    ///
    /// # Errors
    /// As [`Store::keep_sure_time`].
    pub fn save_clock(&self) -> Result<(), OperationError> {
        if self.clock().unsaved(self.now()).is_none() {
            return Ok(());
        }
        let queue = self.manifest_queue();
        request(queue, queue.try_admit(Class::Maintenance)?, |reply, admitted| Command::SaveClock { reply, admitted })
            .wait()
    }

    /// Durably resets a seal time that is over 10 minutes in the future to now, so that a past clock error does not
    /// block expiry. The attempt is audited under `actor`, even if rejected.
    ///
    /// # Errors
    /// [`OperationError::NoSuchLog`], [`OperationError::NoSuchSegment`], [`OperationError::NotSealed`], [`OperationError::ClockHeld`],
    /// [`OperationError::SealTimeNotAhead`]. After a manifest error, either time may apply.
    pub fn restamp_seal(&self, segment: &SegmentId, actor: &str) -> Result<Restamped, OperationError> {
        let event = |done: Option<&Restamped>| AuditEvent::SealRestamped {
            segment: segment.clone(),
            sealed_at_ms: done.map(|done| (done.before_ms, done.sealed_at_ms)),
        };
        let Audited { done, unaudited } =
            self.audited(actor, || self.restamp(segment), |done, base| event(done).record(base))?;
        Ok(Restamped { unaudited, ..done })
    }

    fn restamp(&self, segment: &SegmentId) -> OperationResult<Restamped> {
        self.log_of(segment)?.request(|reply| Operation::RestampSeal { seq: segment.seq, reply }).wait()
    }

    pub(super) fn log_of(&self, segment: &SegmentId) -> OperationResult<Log> {
        let log = self.find(&segment.log.topic, segment.log.partition)?;
        log.ok_or_else(|| OperationError::NoSuchLog { log: segment.log.clone() })
    }
}

pub(super) fn request<T: NoResponse>(
    queue: &Queue,
    permit: Admitted,
    command: impl FnOnce(Answer<T>, Admitted) -> Command,
) -> Pending<T> {
    let (reply, pending) = pair();
    queue.push(command(reply, permit));
    pending
}
