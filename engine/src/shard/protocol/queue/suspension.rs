//! A queue outlives its shard. Between two shards it is suspended, and fails every request with `ShardGone`.

use super::{Issuer, Queue};
use crate::shard::protocol::Command;
use crate::shard::protocol::handover::Handover;
use antidote::{Mutex, MutexGuard};
use event_listener::Event;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use strandline_disk::Doorbell;

#[derive(Default)]
pub(super) struct Suspension {
    /// It changes only under the inbox's lock.
    is_on: AtomicBool,
    /// Whether a new shard runs already, so that only appends are rejected. It changes under the same lock.
    is_preparing: AtomicBool,
    /// Whether a supervisor reopens the store after a failure.
    is_supervised: AtomicBool,
    /// Whether it is also suspended while its drive hangs, so that callers have to stop waiting.
    may_hang: AtomicBool,
    pub changed: Event,
    handover: Mutex<Handover>,
}

impl Queue {
    #[inline]
    pub fn is_suspended(&self) -> bool {
        self.suspension.is_on.load(SeqCst)
    }

    pub fn set_supervised(&self) {
        self.suspension.is_supervised.store(true, SeqCst);
    }

    pub fn set_may_hang(&self) {
        self.suspension.may_hang.store(true, SeqCst);
    }

    #[inline]
    pub fn may_hang(&self) -> bool {
        self.suspension.may_hang.load(SeqCst)
    }

    /// Whether a shard that stops now has a successor.
    pub(crate) fn outlives_shard(&self) -> bool {
        !self.is_closed() && (self.is_suspended() || self.suspension.is_supervised.load(SeqCst))
    }

    pub(crate) fn handover(&self) -> MutexGuard<'_, Handover> {
        self.suspension.handover.lock()
    }

    /// Rejects new requests. The shard still completes those that are queued.
    pub fn suspend(&self) {
        self.fill(|_| {
            self.suspension.is_on.store(true, SeqCst);
            self.suspension.is_preparing.store(false, SeqCst);
        });
        self.wake_waiters();
    }

    /// Fails the appends that a hung shard holds. Only a new shard may resume the queue afterwards.
    pub fn fail_overdue_appends(&self) {
        let blocks = self.inbox().tickets.blocks();
        blocks.iter().for_each(|block| block.mark_overdue());
    }

    /// Accepts all requests except appends, until the queue is resumed or suspended again.
    pub fn begin_preparing(&self) {
        self.fill(|_| self.suspension.is_preparing.store(true, SeqCst));
    }

    pub(super) fn admits_while_suspended(&self, command: &Command) -> bool {
        match command {
            Command::Close { .. } => true,
            Command::Append { .. } => false,
            _ => self.suspension.is_preparing.load(SeqCst),
        }
    }

    /// Connects a new shard, after the last one has abandoned the queue.
    pub fn attach(&self, doorbell: Doorbell) {
        *self.doorbell.write() = doorbell;
        self.faults.clear();
        let mut inbox = self.inbox();
        inbox.tickets = Issuer::new(self.limit, self.waiters.clone());
        inbox.is_gone = false;
    }

    /// Accepts requests again, unless the new shard has died already.
    pub fn resume(&self) {
        let mut handover = self.handover();
        if !handover.is_adopted {
            return;
        }
        let logs = std::mem::take(&mut handover.logs);
        self.fill(|_| {
            // Under the lock, or an append could overtake one that the suspension has rejected.
            logs.values().for_each(|log| log.shared.note_refusal());
            self.suspension.is_on.store(false, SeqCst);
        });
        drop(handover);
        logs.values().for_each(|log| log.shared.wake_tailing_readers());
        self.wake_waiters();
    }

    /// Waits until the queue is in this state, or closed.
    pub(crate) async fn until_suspended(&self, wanted: bool) {
        while let changed = self.suspension.changed.listen()
            && self.is_suspended() != wanted
            && !self.is_closed()
        {
            changed.await;
        }
    }
}
