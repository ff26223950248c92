//! One flush of the drive for all the writes that a shard has completed.
//!
//! Where [barriers](strandline_disk::Operation::Barrier) are allowed, a sync of any file also makes the completed
//! overwrites of other files durable. So the commits that are in flight together share one flush, a *round*, and
//! background writes wait for the next round instead of flushing.

use futures_channel::oneshot;
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use strandline_disk::{Buffer, Disk, DiskError, File, OperationKind, Position, transfer};

/// Commits count as running until this fraction (1/n) of the longest wait has passed without one.
const PAUSE_FRACTION: u64 = 4;
/// The measured limit is far too high if a shard's only commits have met a stall.
const WAIT_MAX_NS: u64 = 20_000_000;

/// The result of a round.
struct Outcome {
    /// The number of the file that it has synced.
    synced: u32,
    result: Result<(), DiskError>,
}

/// The writes that wait for the next flush.
pub(crate) struct Round {
    /// The file to sync.
    file: File,
    members: Vec<oneshot::Sender<Rc<Outcome>>>,
    opened_ns: u64,
    /// Once a commit has joined: the value of `ended_writes` at which those that were in flight beside it have too.
    full_at: Option<u64>,
}

#[derive(Default)]
struct State {
    next: Option<Round>,
    is_flushing: bool,
    /// The last round's result, until all members have seen it. They would otherwise have to wait for the next flush too.
    unseen: Weak<Outcome>,
    /// When the write of a direct commit last ended.
    direct_ns: Option<u64>,
    /// Count the writes of commits.
    started_writes: u64,
    ended_writes: u64,
    /// The other writes in flight, such as that to the manifest's second copy.
    background_writes: u64,
    write_ended_ns: u64,
    commit_ended_ns: u64,
    /// The longest that a round waits for anything.
    wait_ns: u64,
}

#[derive(Default)]
pub(crate) struct SharedFlush(RefCell<State>);

impl SharedFlush {
    /// Records the end of any commit, and the longest that one takes without a queue.
    pub(crate) fn note_commit(&self, now_ns: u64, limit_ns: u64) {
        let mut state = self.0.borrow_mut();
        state.commit_ended_ns = now_ns;
        state.wait_ns = limit_ns.min(WAIT_MAX_NS);
    }

    /// Whether another commit is likely to come soon.
    pub(crate) fn expects_commit(&self, now_ns: u64) -> bool {
        let state = self.0.borrow();
        state.started_writes > state.ended_writes || now_ns < state.commit_ended_ns + state.wait_ns
    }

    /// Whether writes are waiting for the next round.
    pub(crate) fn has_members(&self) -> bool {
        self.0.borrow().next.is_some()
    }

    /// Whether a frame that starts now is likely to have company in a round.
    pub(crate) fn is_in_use(&self, now_ns: u64) -> bool {
        let state = self.0.borrow();
        let expects_direct = state.direct_ns.is_some_and(|at_ns| now_ns < at_ns + state.wait_ns);
        state.next.is_some() || state.started_writes > state.ended_writes || expects_direct
    }

    /// A durable write, of a commit or in the background.
    pub(crate) async fn write<D: Disk>(
        &self,
        disk: &D,
        file: &File,
        buffer: Buffer,
        at: Position,
        is_commit: bool,
    ) -> (Buffer, Result<(), DiskError>) {
        if is_commit {
            self.0.borrow_mut().started_writes += 1;
        } else {
            self.0.borrow_mut().background_writes += 1;
        }
        let (buffer, written) = transfer::write(disk, file, buffer, at, false).await;
        if is_commit {
            self.end_write(file, disk.now().boot_ns);
        } else {
            self.0.borrow_mut().background_writes -= 1;
        }
        match written {
            Ok(()) => (buffer, self.sync(disk, file, is_commit).await),
            // Its failure has the same consequences, however the write was to be flushed.
            Err(mut error) => {
                error.kind = OperationKind::DurableWrite;
                (buffer, Err(error))
            }
        }
    }

    fn end_write(&self, file: &File, now_ns: u64) {
        let mut state = self.0.borrow_mut();
        state.ended_writes += 1;
        state.write_ended_ns = now_ns;
        if file.uses_barriers() {
            state.direct_ns = Some(now_ns);
        }
    }

    /// Makes the completed writes to `file` durable. As after [`transfer::sync`], the caller has to check for the failed
    /// flushes of other files.
    pub(crate) async fn sync<D: Disk>(&self, disk: &D, file: &File, is_commit: bool) -> Result<(), DiskError> {
        if let Ok(outcome) = self.join(file, is_commit, disk.now().boot_ns).await
            && (outcome.synced == file.number() || (outcome.result.is_ok() && file.is_covered_by_barriers()))
        {
            return outcome.result.clone();
        }
        // The round did not cover this file, or has failed on another.
        transfer::sync(disk, file).await
    }

    fn join(&self, file: &File, is_commit: bool, now_ns: u64) -> oneshot::Receiver<Rc<Outcome>> {
        let state = &mut *self.0.borrow_mut();
        let open = || Round { file: file.clone(), members: Vec::new(), opened_ns: now_ns, full_at: None };
        let round = state.next.get_or_insert_with(open);
        if !file.is_covered_by_barriers() {
            round.file = file.clone();
        }
        if is_commit {
            round.full_at.get_or_insert(state.started_writes);
        }
        let (member, outcome) = oneshot::channel();
        round.members.push(member);
        outcome
    }

    /// When the next round starts, unless a write completes first.
    #[inline]
    pub(crate) fn due_ns(&self, is_committing: bool) -> u64 {
        let state = self.0.borrow();
        let Some(round) = &state.next else { return u64::MAX };
        if state.is_flushing || state.unseen.strong_count() > 0 {
            return u64::MAX;
        }
        match round.full_at {
            Some(full_at) if state.ended_writes >= full_at => 0,
            // A write that hangs holds up no other.
            Some(_) => state.write_ended_ns + state.wait_ns,
            None if is_committing || state.background_writes > 0 => {
                round.opened_ns.max(state.write_ended_ns) + state.wait_ns
            }
            None => state.commit_ended_ns + state.wait_ns / PAUSE_FRACTION,
        }
    }

    /// Closes the next round. Writes that complete from now on go to a later one.
    pub(crate) fn take_round(&self) -> Option<Round> {
        let mut state = self.0.borrow_mut();
        assert!(!state.is_flushing, "one round flushes at a time");
        state.is_flushing = state.next.is_some();
        state.next.take()
    }

    /// Flushes for a round from [`SharedFlush::take_round`].
    pub(crate) async fn flush<D: Disk>(&self, disk: &D, round: Round) {
        // The flush that the acknowledgements and the background steps of all members rely on.
        let result = transfer::barrier(disk, &round.file).await;
        let outcome = Rc::new(Outcome { synced: round.file.number(), result });
        let mut state = self.0.borrow_mut();
        state.is_flushing = false;
        state.unseen = Rc::downgrade(&outcome);
        for member in round.members {
            _ = member.send(outcome.clone());
        }
    }
}
