//! Completes or abandons the rounds that a crash or a failure has interrupted, and trims the finished ones.

use super::intents::{State, Unfinished};
use super::record::RoundId;
use super::votes::{Outcome, Vote, decide};
use super::{Drives, Participant};
use antidote::MutexGuard;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use strandline::outlined;
use strandline::pending::block_on;
use strandline::{AppendError, Log, Reservation};

/// The drives whose intent logs are loaded, by number.
type Loaded<'a> = BTreeMap<usize, (&'a Participant, MutexGuard<'a, State>)>;

/// Returns whether nothing is left to do for the drives that have been online.
pub(super) fn settle(drives: &impl Drives) -> bool {
    let all = drives.list();
    let mut is_settled = true;
    for drive in all.iter().filter(|drive| drive.store.is_available()) {
        if let Err(error) = drive.intents.load(&drive.store) {
            drive.intents.set_problem(Some(format!("their log cannot be read: {error}")));
            is_settled = false;
        }
    }
    let mut loaded: Loaded<'_> =
        outlined::collect(all.iter().filter_map(|drive| Some((drive.number, (drive, drive.intents.state()?)))));
    let mut causes = HashMap::new();
    for (number, (drive, state)) in &mut loaded {
        if state.lacks_record
            && drive.store.is_available()
            && let Err(error) = drive.intents.trim(state)
        {
            causes.insert(*number, error.to_string());
        }
    }
    let ids: BTreeSet<_> = outlined::collect(loaded.values().flat_map(|(_, state)| state.unfinished.keys().copied()));
    for id in ids {
        settle_round(id, &mut loaded, drives, &mut causes);
    }
    for (number, (drive, state)) in &mut loaded {
        drive.intents.seal_if_crowding(state, &drive.store);
        if state.needs_trim
            && drive.store.is_available()
            && let Err(error) = drive.intents.trim(state)
            && !state.abandoned.is_empty()
        {
            causes.insert(*number, error.to_string());
        }
        unblock(drive, state, drives);
        let waiting: BTreeSet<_> = outlined::collect(state.blocked.iter().map(|log| log.id().to_string()));
        let waiting = Vec::from_iter(waiting.into_iter().take(5)).join(", ");
        drive.intents.set_problem(causes.remove(number).map(|cause| match waiting.is_empty() {
            true => cause,
            false => format!("{cause}; until then, partitions such as {waiting} reject appends"),
        }));
        is_settled &= state.is_settled();
    }
    is_settled
}

/// Completes or abandons one round. If it stays unfinished on a drive, the reason is added to `causes`.
fn settle_round(id: RoundId, loaded: &mut Loaded<'_>, drives: &impl Drives, causes: &mut HashMap<usize, String>) {
    let mut members = BTreeSet::new();
    for (number, (drive, state)) in loaded.iter_mut() {
        if let Some(round) = state.unfinished.get_mut(&id) {
            if drive.store.is_available() {
                round.refresh(&drive.store);
            }
            members.extend(round.peers.iter().chain([number]));
        }
    }
    let vote = |number: &usize| match loaded.get(number) {
        Some((_, state)) => state.vote(id),
        None if drives.is_retired(*number) => Vote::Retired,
        None => Vote::Unknown,
    };
    let votes = Vec::from_iter(members.iter().map(vote));
    let outcome = decide(&votes);
    let mut awaited = members.iter().zip(&votes).find(|(_, vote)| **vote == Vote::Unknown).map(|(number, _)| *number);
    for (number, (drive, state)) in loaded.iter_mut() {
        let lacks_record = state.lacks_record;
        let Some(round) = state.unfinished.get_mut(&id) else { continue };
        match outcome {
            Some(Outcome::Abandon) => {
                assert!(!round.is_committed, "a round with a stored part is never abandoned");
                let logs = Vec::from_iter(round.parts.drain(..).map(|part| part.log));
                state.abandoned.extend(logs);
            }
            Some(Outcome::Commit) => {
                round.is_committed = true;
                if !lacks_record {
                    causes.extend(append_parts(round, drive).err().map(|error| (*number, error.to_string())));
                }
                awaited = awaited.or((!round.parts.is_empty()).then_some(*number));
            }
            None => {}
        }
    }
    for (number, (_, state)) in loaded.iter_mut().filter(|(_, (_, state))| state.unfinished.contains_key(&id)) {
        match awaited.filter(|_| outcome != Some(Outcome::Abandon)) {
            Some(awaited) => _ = causes.entry(*number).or_insert(format!("it waits for drive {awaited}")),
            None => {
                let round = state.unfinished.remove(&id);
                assert!(round.is_some_and(|round| round.parts.is_empty()), "a record stays until its parts are stored");
                state.needs_trim = true;
            }
        }
    }
}

fn append_parts(round: &mut Unfinished, drive: &Participant) -> Result<(), AppendError> {
    let logs = Vec::from_iter(round.parts.iter().map(|part| part.log.for_stored_records()));
    let batches = round.parts.iter().zip(&logs).map(|(part, log)| (log, part.first, part.batch.clone()));
    let mut seen = HashSet::new();
    let mut result = Ok(());
    for (append, log) in Log::append_reserved(batches.collect()).into_iter().zip(&logs) {
        let outcome = block_on(log.outcome(append));
        let is_first = seen.insert(log.handle_id());
        match outcome {
            // Only damage shortens a log without a truncation.
            Err(AppendError::OutOfSync { expected, end, .. }) if is_first && end < expected => {
                tracing::error!(log = %log.id(), %expected, %end, "the log has lost records, and with them its part of an atomic write");
                round.parts.retain(|part| !part.log.is_same(log));
            }
            outcome => result = result.and(outcome.map(drop)),
        }
    }
    if drive.store.is_available() {
        round.refresh(&drive.store);
    }
    result
}

/// Frees the logs that no round needs any more.
fn unblock(drive: &Participant, state: &mut State, drives: &impl Drives) {
    let reserved = HashSet::<usize>::from_iter(state.reserved().map(Log::handle_id));
    let freed = Vec::from_iter(state.blocked.extract_if(.., |log| !reserved.contains(&log.handle_id())));
    if !freed.is_empty() {
        drives.note_applied(drive.number);
        block_on(Log::reserve(&Vec::from_iter(freed.iter().map(|log| (log, Reservation::None)))));
    }
}
