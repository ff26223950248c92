//! A round of one small write on one shard, which takes no more thread wakeups than an append.
//!
//! The caller's own thread reserves the logs tentatively, checks the conditions and submits the batches. The shard refuses
//! them all unless it finds the logs as the caller saw them. Once they are stored, the shard's thread responds. Every
//! other outcome is left to the coordinator's thread.

use super::super::intents::SHARED_COMMIT_BYTES_MAX;
use super::super::record::RoundId;
use super::super::{Addition, Drives, Participant, Write};
use super::{Admitted, Round, Submitted};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline::{Appending, Log, Proposal, Tentative};

/// A round whose batches are submitted.
pub(in super::super) struct LoneRound {
    round: Round,
    /// The index of its drive.
    drive: usize,
    records: BTreeMap<usize, Vec<u8>>,
    proposal: Arc<Proposal>,
    submitted: Submitted,
}

impl LoneRound {
    /// Whether a write is small, is on one shard, and can be checked without blocking.
    pub(crate) fn suits(write: &Write) -> bool {
        write.holds_now.is_some()
            && !write.parts.is_empty()
            && write.payload_bytes() <= SHARED_COMMIT_BYTES_MAX
            && write.logs.iter().all(|log| log.shares_shard_with(&write.logs[0]))
    }

    /// Starts a write that [suits](LoneRound::suits), without blocking. Returns it if it needs an ordinary round, which
    /// also reports any error.
    pub(crate) fn start(id: RoundId, write: Write, drives: Vec<Participant>) -> Result<LoneRound, Write> {
        let mut round = Round { id, drives, ..Round::default() };
        let reservations = round.reserve_tentatively(&write.logs);
        let is_ready = reservations.len() == write.logs.len()
            && write.expected_ends.iter().all(|(log, end)| reservations[*log].end == *end)
            && write.holds_now.as_ref().is_some_and(|holds| holds());
        if !is_ready {
            round.unreserve();
            return Err(write);
        }
        let own = Vec::from_iter(0..write.logs.len());
        round.assign(write, &own, Addition::default());
        let drive = round.drive_of(0);
        let records = if round.needs_records() { round.encode() } else { BTreeMap::new() };
        let proposal = Proposal::new(reservations, round.admission.total_bytes());
        match round.propose(drive, records.get(&drive), proposal.clone()) {
            Some(submitted) => Ok(LoneRound { round, drive, records, proposal, submitted }),
            None => Err(round.withdraw()),
        }
    }

    /// Calls `ended` once its last append has an outcome, on the shard's thread or at once. [`LoneRound::finish`] cancels
    /// that.
    pub(crate) fn on_end(&self, ended: impl FnOnce() + Send + 'static) {
        match self.submitted.parts.last().and_then(Appending::duplicate) {
            Some(last) => last.on_ready(|_| ended()),
            None => ended(),
        }
    }

    /// Whether all its batches are known to be durable.
    pub(crate) fn is_stored(&self) -> bool {
        let Submitted { records, parts } = &self.submitted;
        let records = records.iter().flat_map(|(_, record)| record).flat_map(|record| &record.appends);
        records.chain(parts).all(|append| matches!(append.duplicate().and_then(|mut own| own.try_take()), Some(Ok(_))))
    }

    pub(crate) fn drive_number(&self) -> usize {
        self.round.drives[self.drive].number
    }

    /// Ends a round that [is stored](LoneRound::is_stored), and returns the call that responds. Neither blocks, and so
    /// neither [applies](Drives::note_applied) the parts.
    pub(crate) fn complete(mut self) -> impl FnOnce() {
        if let Some(record) = self.records.get(&self.drive) {
            self.round.note_record(self.drive, record);
        }
        self.round.note_production(self.drive);
        self.round.unreserve();
        let Admitted { write, places, .. } = self.round.admitted.remove(0);
        let done = write.done;
        move || done(Ok(places.into_iter().map(|(_, offsets)| offsets).collect()))
    }

    /// Waits for the round, and concludes it like any other. Returns the write if it needs another round.
    pub(crate) fn finish(self, all: &impl Drives) -> Vec<Write> {
        let LoneRound { round, records, proposal, submitted, .. } = self;
        let stored = round.wait_for(&records, submitted);
        // Recovery must not complete a round whose offsets and conditions the shard has not confirmed.
        if proposal.withdraw() {
            assert!(stored.parts.iter().all(Result::is_err), "no part is stored without the confirmation");
            return vec![round.withdraw()];
        }
        // A part that has failed is repeated from its record, even if that was not needed before.
        let records = round.encode();
        round.conclude(&records, stored, all)
    }
}

impl Round {
    /// Stops at the first log that cannot be reserved.
    fn reserve_tentatively(&mut self, logs: &[Log]) -> Vec<Tentative> {
        let mut reservations = Vec::new();
        for log in logs {
            let Some(drive) = self.drive_to_reserve(log) else { break };
            let reservation = log.reserve_tentatively();
            let target = self.add_target(log, Ok(drive));
            target.history = log.history();
            target.end = reservation.end;
            // A shard that is being opened may still change the log.
            if !log.is_available() {
                break;
            }
            reservations.push(reservation);
        }
        reservations
    }

    /// `None` if the record cannot share a disk commit with the parts.
    fn propose(&self, drive: usize, record: Option<&Vec<u8>>, proposal: Arc<Proposal>) -> Option<Submitted> {
        let parts = self.parts();
        let Some(record) = record else {
            let batches = parts.into_iter().map(|(log, offset, batch)| (log, offset, batch.clone())).collect();
            let parts = Log::append_behind_first(batches, Some(proposal));
            return Some(Submitted { records: Vec::new(), parts });
        };
        let (record, parts) = self.drives[drive].intents.append_with(record, &parts, Some(proposal))?;
        Some(Submitted { records: vec![(drive, Ok(record))], parts })
    }

    /// Ends the reservations and returns the only write, of which nothing is stored.
    fn withdraw(mut self) -> Write {
        self.unreserve();
        self.admitted.remove(0).write
    }
}
