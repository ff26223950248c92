//! Holds back the appends and operations of the logs that an atomic write has reserved. A waiting append has no offsets
//! yet, so the write can still be abandoned.

use super::Shard;
use crate::claimant::Claimant;
use crate::error::{AppendError, OperationError};
use crate::log::access::{ChangeNumber, Reservation};
use crate::log::{AppendPosition, Log};
use crate::pending::pair;
use crate::shard::protocol::Room;
use crate::shard::protocol::{Admitted, Class, Command, LogNumber, Operation, Proposal, Reserved, Tentative};
use crate::shard::writer::{almost_full, lacks_space, room};
use std::collections::BTreeMap;
use strandline_disk::Disk;

/// The commands that wait for each log, in order.
pub(super) type Deferred = BTreeMap<LogNumber, Vec<Command>>;

/// Whether all its appends are durable, and no operation is waiting or running.
fn is_quiet(log: &Log<Admitted>) -> bool {
    log.gate.is_idle() && log.appends.end() == log.shared.bounds().end
}

impl<D: Disk> Shard<D> {
    /// Returns the command, unless a reservation defers or rejects it.
    #[inline(never)]
    pub(super) fn apply_reservation(&mut self, command: Command) -> Option<Command> {
        let number = match command {
            Command::Append { place: AppendPosition::Reserved(..), .. } => return Some(command),
            Command::Append { log, .. } | Command::Operation { log, .. } => log,
            _ => return Some(command),
        };
        let shared = &self.core.logs[number].shared;
        let reservation = shared.access.await_reservation();
        // A caller clears the reservation directly, so commands may still be deferred. Later ones must queue behind them.
        let has_deferred = !self.deferred.is_empty() && self.deferred.contains_key(&number);
        match (if has_deferred { Reservation::Active } else { reservation }, command) {
            (Reservation::Active, command) if !self.core.cx.is_closing() => {
                self.deferred.entry(number).or_default().push(command);
            }
            (Reservation::None, command) | (Reservation::Blocked, command @ Command::Operation { .. }) => {
                return Some(command);
            }
            (_, Command::Append { batch, ticket, .. }) => {
                shared.note_refusal();
                let error = self.why_blocked(number);
                self.core.cx.ledger().refuse(ticket, batch.payload().len(), &error);
            }
            (_, Command::Operation { operation, .. }) => operation.refuse(OperationError::ShardGone),
            _ => unreachable!("only appends and operations get here"),
        }
        None
    }

    fn why_blocked(&self, number: LogNumber) -> AppendError {
        let log = &self.core.logs[number];
        if lacks_space(&self.core.cx, log) { almost_full(&self.core.cx, log) } else { AppendError::ShardGone }
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.core.cx.common.services.gauge.free_now(&self.core.cx.env().disk)
    }

    pub(super) fn room(&mut self, number: LogNumber, free: u64) -> Result<Room, AppendError> {
        if self.core.logs[number].health.is_resumable() {
            self.writer.try_resume(&mut self.core, number);
        }
        if self.core.logs[number].shared.access.reservation() == Reservation::Blocked {
            return Err(self.why_blocked(number));
        }
        room(&self.core.cx, &self.core.logs[number], free)
    }

    pub(super) fn reserve_all(&mut self, logs: Vec<(LogNumber, Reservation)>, change: ChangeNumber) -> Vec<Reserved> {
        let free = if logs.iter().any(|(_, new)| *new == Reservation::Active) { self.free_bytes() } else { 0 };
        logs.into_iter().map(|(log, new)| self.reserve(log, new, change, free)).collect()
    }

    fn reserve(&mut self, number: LogNumber, reservation: Reservation, change: ChangeNumber, free: u64) -> Reserved {
        self.core.logs[number].shared.access.set_reservation(reservation, change);
        if reservation != Reservation::Active {
            self.deferred.remove(&number).into_iter().flatten().for_each(|command| self.dispatch(command));
            return Reserved::Ready(Room::default());
        }
        let log = &self.core.logs[number];
        if is_quiet(log) || log.health.is_failed() || log.meta.is_deleted() {
            return self.room(number, free).map_or_else(Reserved::Refused, Reserved::Ready);
        }
        // Its appends stop waiting for space.
        self.core.logs.schedule(number);
        // Only a barrier: any operation waits for earlier ones, and makes earlier appends durable.
        let (reply, drained) = pair();
        let admitted = self.core.cx.queue.admit_beyond_limit(Class::Control);
        let (control, parts) = self.control();
        control.enqueue(parts, number, Operation::SegmentBytes { reply }, admitted);
        Reserved::Draining(drained)
    }

    /// A tentative reservation holds if one through the shard would have found the same, and no limit in the way.
    pub(super) fn confirm(&mut self, proposal: &Proposal) {
        let free = self.free_bytes();
        let holds = |&Tentative { log: number, revision, end }: &Tentative| {
            let Ok(room) = self.room(number, free) else { return false };
            let log = &self.core.logs[number];
            is_quiet(log)
                // Such a command may have been submitted before the write.
                && !self.deferred.contains_key(&number)
                && (log.shared.access.revision(), log.appends.end()) == (revision, end)
                && room.check_disk(&log.id, Claimant::Producer, proposal.bytes, 0).is_ok()
                && room.check_backlog(&log.id, 0, 1).is_ok()
        };
        if !proposal.reservations.iter().all(holds) || !proposal.confirm() {
            self.writer.refuse_next_leader();
        }
    }

    /// Fails all deferred commands. Call it only once the shard is closing.
    pub(super) fn reject_deferred(&mut self) {
        std::mem::take(&mut self.deferred).into_values().flatten().for_each(|command| self.dispatch(command));
    }
}
