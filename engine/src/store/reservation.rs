//! The engine's part of atomic writes: reserving logs, and appending at the reserved offsets.

use super::{Appending, Log};
use crate::batch::Batch;
use crate::error::AppendError;
use crate::format::batch::{BatchHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX};
use crate::id::{Offset, Uid};
use crate::log::access::{ChangeNumber, Reservation};
use crate::log::{AppendPosition, Level, Order};
use crate::pending::pair;
use crate::shard::protocol::Room;
use crate::shard::protocol::{Command, Proposal, Queue, Reserved, Tentative};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use strandline_disk::Position;

/// Groups the indexes of `logs` by shard. Each group comes with its first log, which gives access to the queue.
fn by_queue<'a>(logs: impl Iterator<Item = &'a Log>) -> Vec<(&'a Log, Vec<usize>)> {
    let mut groups: Vec<(&Log, Vec<usize>)> = Vec::new();
    for (index, log) in logs.enumerate() {
        match groups.iter_mut().find(|(first, _)| Arc::ptr_eq(&first.queue, &log.queue)) {
            Some((_, indexes)) => indexes.push(index),
            None => groups.push((log, vec![index])),
        }
    }
    groups
}

fn stopped_error(queue: &Queue) -> AppendError {
    if queue.is_closed() { AppendError::Closed } else { AppendError::ShardGone }
}

impl Log {
    /// How the log is reserved for atomic writes.
    pub fn reservation(&self) -> Reservation {
        self.shared.access.reservation()
    }

    /// Sets [`Reservation::Blocked`] without a request to the shard. The log must have no active reservation.
    pub fn block_for_atomic_write(&self) {
        self.queue.has_reservations.store(true, SeqCst);
        self.shared.access.set_reservation(Reservation::Blocked, ChangeNumber::next());
    }

    /// Changes reservations, with one handoff per shard. For a reservation that becomes active, the result says what
    /// the log can take. All earlier appends are durable, and its end stays at [`Log::latest`].
    pub async fn reserve(changes: &[(&Log, Reservation)]) -> Vec<Result<Room, AppendError>> {
        let mut results = vec![Ok(Room::default()); changes.len()];
        let mut waiting = Vec::from_iter(0..changes.len());
        let change = ChangeNumber::next();
        while !waiting.is_empty() {
            let mut requests = Vec::new();
            for (first, positions) in by_queue(waiting.iter().map(|index| changes[*index].0)) {
                let indexes = Vec::from_iter(positions.into_iter().map(|position| waiting[position]));
                let logs = indexes.iter().map(|index| (changes[*index].0.number, changes[*index].1)).collect();
                let (reply, response) = pair();
                first.queue.has_reservations.store(true, SeqCst);
                first.queue.push(Command::Reserve { logs, change, reply });
                requests.push((first, indexes, response));
            }
            waiting.clear();
            for (first, indexes, response) in requests {
                let mut states = first.unless_offline(response).await.and_then(Result::ok).into_iter().flatten();
                for index in indexes {
                    let (log, reservation) = changes[index];
                    match states.next() {
                        Some(Reserved::Ready(room)) => results[index] = Ok(room),
                        Some(Reserved::Refused(error)) => results[index] = Err(error),
                        Some(Reserved::Draining(drained)) => {
                            log.unless_offline(drained).await;
                            waiting.push(index);
                        }
                        // The shard has stopped or hangs. The shard that replaces it must find the new reservation.
                        None => {
                            log.shared.access.set_reservation(reservation, change);
                            results[index] = Err(stopped_error(&log.queue));
                        }
                    }
                }
            }
        }
        results
    }

    /// Reserves the log without waiting for its shard, which has yet to [confirm](Log::append_behind_first) that. The log
    /// must have no reservation.
    pub fn reserve_tentatively(&self) -> Tentative {
        self.queue.has_reservations.store(true, SeqCst);
        // In this order, a command either waits for the reservation, or has effects that the shard will find in the log.
        self.shared.access.set_reservation(Reservation::Active, ChangeNumber::next());
        let revision = self.shared.access.revision();
        Tentative { log: self.number, revision, end: self.latest() }
    }

    /// Ends the log's reservation without waiting. Its shard gets a request only if it holds commands back.
    pub fn unreserve(&self) {
        let change = ChangeNumber::next();
        if self.shared.access.set_reservation(Reservation::None, change) {
            self.queue.push(Command::Reserve { logs: vec![(self.number, Reservation::None)], change, reply: pair().0 });
        }
    }

    /// Fails as an append would now, if that did not wait for space.
    pub async fn check_room(&self) -> Result<(), AppendError> {
        if !self.is_available() {
            return Err(stopped_error(&self.queue));
        }
        let (reply, response) = pair();
        self.queue.push(Command::Room { log: self.number, reply });
        let room =
            self.unless_offline(response).await.and_then(Result::ok).ok_or_else(|| stopped_error(&self.queue))??;
        room.check_disk(self.id(), crate::claimant::Claimant::Producer, 0, 0)?;
        room.check_backlog(self.id(), 0, 1)
    }

    /// Checks a batch and encrypts it if need be, for [`Log::append_reserved`].
    pub fn prepare_reserved(&self, mut batch: Batch) -> Result<Batch, AppendError> {
        self.prepare(&mut batch, AppendPosition::Next).map_or(Ok(batch), Err)
    }

    /// Durably appends batches as they are, each at exactly its offset. They ignore the limits of the queue, which the
    /// appends that wait for them may have filled.
    pub fn append_reserved(batches: Vec<(&Log, Offset, Batch)>) -> Vec<Appending> {
        let groups = by_queue(batches.iter().map(|(log, ..)| *log));
        let mut appends = Vec::from_iter(batches.iter().map(|_| None));
        let mut batches = Vec::from_iter(batches.into_iter().map(Some));
        for (first, indexes) in groups {
            first.queue.submit(|submission| {
                for index in indexes {
                    let (log, offset, batch) = batches[index].take().expect("each is in one group");
                    appends[index] = submission
                        .append(log.number, batch, Level::Durable, AppendPosition::Reserved(offset, Order::Free))
                        .ok();
                }
            });
        }
        appends.into_iter().map(|append| append.expect("a reserved append is never overloaded")).collect()
    }

    /// Whether one shard writes both logs.
    pub fn shares_shard_with(&self, other: &Log) -> bool {
        Arc::ptr_eq(&self.queue, &other.queue)
    }

    /// Like [`Log::append_reserved`], for logs of one shard, in one disk commit. No crash or failure keeps a batch without
    /// the first. From a batch on for which the shard cannot ensure that, they fail with [`AppendError::Overtaking`] and
    /// are not written.
    ///
    /// With a `proposal` for logs of that shard, none is written unless the shard confirms it.
    pub fn append_behind_first(batches: Vec<(&Log, Offset, Batch)>, proposal: Option<Arc<Proposal>>) -> Vec<Appending> {
        let Some(&(first, ..)) = batches.first() else { return Vec::new() };
        assert!(batches.iter().all(|(log, ..)| log.shares_shard_with(first)), "only one journal orders them");
        let mut appends = Vec::with_capacity(batches.len());
        first.queue.submit(|submission| {
            if let Some(proposal) = proposal {
                submission.confirm(proposal);
            }
            for (log, offset, batch) in batches {
                let order = if appends.is_empty() { Order::Leads } else { Order::Follows };
                let place = AppendPosition::Reserved(offset, order);
                appends.push(submission.append(log.number, batch, Level::Durable, place).ok());
            }
        });
        appends.into_iter().map(|append| append.expect("a reserved append is never overloaded")).collect()
    }

    /// Its incarnation and its count of truncations and restores. While both stay the same, an offset means one record.
    pub fn history(&self) -> [u64; 2] {
        [self.identity().1, self.shared.lineage.epoch().0]
    }

    /// Equal for the handles that are [the same](Log::is_same), while one of them exists.
    pub fn handle_id(&self) -> usize {
        Arc::as_ptr(&self.shared).addr()
    }

    /// The largest batch payload that the log accepts.
    pub fn batch_bytes_max(&self) -> usize {
        self.limits.bytes_max as usize
    }
}

impl Batch {
    /// Adds the batch to `bytes`, as it would be stored at `first`.
    pub fn encode_at(&self, first: Offset, bytes: &mut Vec<u8>) {
        bytes.extend(self.header(first).encode(Uid(0), Position(0)));
        bytes.extend_from_slice(self.payload());
    }

    /// Takes a batch and its first offset from the front of `bytes`.
    pub fn decode_from(bytes: &mut &[u8]) -> Option<(Offset, Batch)> {
        let header = BatchHeader::decode(bytes, Uid(0), Position(0), PAYLOAD_BYTES_MAX).ok()?;
        if header.has_too_many_offsets() {
            return None;
        }
        let stored = bytes.split_off(..HEADER_BYTES + header.payload_bytes as usize)?;
        Some((header.first, Batch::copy(&header, &stored[HEADER_BYTES..])))
    }
}
