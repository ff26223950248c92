//! A drive's intent log, which records the rounds of atomic writes that may be unfinished, and the logs that they
//! block.

use super::record::{self, Record, RoundId, StoredPart};
use super::votes::Vote;
use crate::internal::{self, ATOMIC_TOPIC};
use antidote::{Mutex, MutexGuard};
use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use strandline::Stage;
use strandline::pending::block_on;
use strandline::{AppendError, Appending, Batch, Log, Offset, OperationError, Proposal, RangeNumber, ReadError, Store};

/// A record is stored in chunks, each a batch of its own. Its key has these flags.
const FIRST_CHUNK: u8 = 1;
const LAST_CHUNK: u8 = 2;
const SEAL_BYTES_MIN: u64 = 64 << 10;
const CHUNK_BYTES_MIN: usize = 16 << 10;
const CHUNK_BYTES_MAX: usize = 512 << 10;
/// Larger parts would take longer to pass through the journal than a second flush does.
pub(super) const SHARED_COMMIT_BYTES_MAX: usize = 256 << 10;

/// A batch that a round has yet to append.
pub(super) struct Part {
    pub log: Log,
    pub history: [u64; 2],
    pub first: Offset,
    pub batch: Batch,
}

/// This drive's share of a round that is not complete on all its drives.
pub(super) struct Unfinished {
    pub is_committed: bool,
    pub peers: Vec<usize>,
    pub parts: Vec<Part>,
}

impl Unfinished {
    /// Drops the parts that are stored, and those whose log was truncated, restored or deleted.
    pub(crate) fn refresh(&mut self, store: &Store) {
        // The logs of a shard that has died are closed too.
        let is_deleted = |log: &Log| !log.is_open() && store.find(&log.id().topic, log.id().partition).is_ok();
        self.parts.retain(|part| part.log.history() == part.history && !is_deleted(&part.log));
        let is_stored = |part: &Part| part.log.latest() > part.first;
        self.is_committed |= self.parts.iter().any(is_stored);
        self.parts.retain(|part| !is_stored(part));
    }

    fn encode(&self, id: RoundId) -> Vec<u8> {
        let mut bytes = record::begin(id, self.is_committed, &self.peers);
        self.parts
            .iter()
            .for_each(|part| record::add_part(&mut bytes, part.log.id(), part.history, part.first, &part.batch));
        bytes
    }
}

#[derive(Default)]
pub(super) struct State {
    pub unfinished: BTreeMap<RoundId, Unfinished>,
    /// The logs of abandoned rounds. Until the record is trimmed, a crash could still commit them.
    pub abandoned: Vec<Log>,
    /// Whether a failed record may yet appear in the log.
    pub is_end_uncertain: bool,
    /// Whether an unfinished round may have no record. No part is appended until a trim has stored it.
    pub lacks_record: bool,
    /// Whether the log has records that are no longer needed.
    pub needs_trim: bool,
    /// An upper bound of the bytes in its active segment, which a trim does not free.
    pub unsealed_bytes: u64,
    /// The logs that reject appends now.
    pub blocked: Vec<Log>,
}

impl State {
    pub(crate) fn vote(&self, id: RoundId) -> Vote {
        match self.unfinished.get(&id) {
            Some(round) if round.is_committed => Vote::Committed,
            Some(_) => Vote::Prepared,
            None => Vote::Missing,
        }
    }

    /// The logs that must reject all other appends.
    pub(crate) fn reserved(&self) -> impl Iterator<Item = &Log> {
        self.unfinished.values().flat_map(|round| &round.parts).map(|part| &part.log).chain(&self.abandoned)
    }

    /// Whether the records take much of the free space that is left.
    pub(crate) fn is_crowding(&self, store: &Store) -> bool {
        let pressure = store.pressure();
        pressure.stage != Stage::Calm && self.unsealed_bytes > SEAL_BYTES_MIN.max(pressure.free / 8)
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.unfinished.is_empty() && self.blocked.is_empty() && !self.needs_trim
    }
}

/// One drive's intent log and unfinished rounds. It lives as long as the handles of its store's logs.
#[derive(Default)]
pub struct IntentLog {
    is_loaded: AtomicBool,
    log: Mutex<Option<Log>>,
    state: Mutex<State>,
    problem: Mutex<Option<String>>,
}

impl std::fmt::Debug for IntentLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("IntentLog")
    }
}

impl IntentLog {
    /// Whether its topic exists.
    pub fn is_open(&self) -> bool {
        self.log.lock().as_ref().is_some_and(Log::is_open)
    }

    /// Sets the underlying log, once its topic exists.
    pub fn set_log(&self, log: &Log) {
        *self.log.lock() = Some(log.clone());
    }

    /// Why some of the drive's logs reject appends, or why a round is still unfinished. Does not block.
    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// Whether one of the drive's logs lacks its part of a write. Waits for a running round.
    pub fn has_missing_parts(&self) -> bool {
        self.state().is_some_and(|state| state.unfinished.values().any(|round| !round.parts.is_empty()))
    }

    pub(super) fn set_problem(&self, problem: Option<String>) {
        *self.problem.lock() = problem;
    }

    /// Locks the state. Returns `None` before [`IntentLog::load`] has succeeded.
    pub(super) fn state(&self) -> Option<MutexGuard<'_, State>> {
        self.is_loaded.load(SeqCst).then(|| self.state.lock())
    }

    /// Finds the unfinished rounds and blocks their logs, unless that was done. Call it before the store takes appends.
    /// Returns whether there is anything to complete, abandon or trim.
    pub fn load(&self, store: &Store) -> Result<bool, Box<dyn Error + Send + Sync>> {
        if self.is_loaded.load(SeqCst) {
            return Ok(false);
        }
        let mut state = State::default();
        if let Some(log) = store.find(&internal::topic(ATOMIC_TOPIC), RangeNumber::default())? {
            read_records(&log, |record| {
                let id = record.id;
                let round = resolve(record, store)?;
                state.unfinished.remove(&id);
                state.unfinished.extend((!round.parts.is_empty() || !round.peers.is_empty()).then_some((id, round)));
                Ok(())
            })?;
            state.needs_trim = log.earliest() < log.latest();
            state.unsealed_bytes = log.stats().wait()?.segments.last().map_or(0, |last| last.byte_size);
            self.set_log(&log);
        }
        state.blocked = state.reserved().cloned().collect();
        state.blocked.iter().for_each(Log::block_for_atomic_write);
        let is_settled = state.is_settled();
        *self.state.lock() = state;
        self.is_loaded.store(true, SeqCst);
        Ok(!is_settled)
    }

    fn log(&self) -> Result<Log, AppendError> {
        self.log.lock().clone().ok_or(AppendError::ShardGone)
    }

    /// Cuts records into batches, each with its offset. Nothing else may be in flight.
    fn chunks(&self, records: &[&[u8]]) -> Result<(Log, Vec<(Offset, Batch)>), AppendError> {
        let log = self.log()?;
        // Any segment fits a batch of the configured limit, and one of the least size.
        let fitting_bytes = (log.batch_bytes_max() / 2).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
        let log = log.for_stored_records();
        let chunk_bytes = fitting_bytes.min(log.batch_bytes_max() / 2);
        let end = log.latest();
        let mut batches = Vec::new();
        for record in records {
            let count = record.len().div_ceil(chunk_bytes);
            for (index, chunk) in record.chunks(chunk_bytes).enumerate() {
                let flags =
                    [if index == 0 { FIRST_CHUNK } else { 0 } | if index + 1 == count { LAST_CHUNK } else { 0 }];
                let mut batch = log.batch();
                let pushed =
                    batch.push(&strandline::Record { key: Some(&flags), value: Some(chunk), ..Default::default() });
                let batch = pushed.and_then(|()| batch.build()).expect("a chunk fits");
                batches.push((end.plus(batches.len() as u64), batch));
            }
        }
        Ok((log, batches))
    }

    /// Starts to append records. Nothing else may be in flight.
    pub(super) fn append(&self, records: &[&[u8]]) -> Result<Storing, AppendError> {
        let (log, chunks) = self.chunks(records)?;
        let batches = chunks.into_iter().map(|(offset, batch)| (&log, offset, batch)).collect();
        Ok(Storing { appends: Log::append_reserved(batches), log })
    }

    /// Starts to append a small record, and in the same disk commit the `parts` of its round. `None` if the record is
    /// larger, or another shard has one of the parts. The `proposal` goes to [`Log::append_behind_first`].
    pub(super) fn append_with(
        &self,
        record: &[u8],
        parts: &[(&Log, Offset, &Batch)],
        proposal: Option<Arc<Proposal>>,
    ) -> Option<(Storing, Vec<Appending>)> {
        let shard = self.log().ok()?;
        if record.len() > SHARED_COMMIT_BYTES_MAX || !parts.iter().all(|(log, ..)| log.shares_shard_with(&shard)) {
            return None;
        }
        let (log, chunks) = self.chunks(&[record]).ok()?;
        let [(offset, chunk)] = <[_; 1]>::try_from(chunks).ok()?;
        let mut batches = vec![(&log, offset, chunk)];
        batches.extend(parts.iter().map(|(log, offset, batch)| (*log, *offset, Batch::clone(batch))));
        let mut appends = Log::append_behind_first(batches, proposal);
        let parts = appends.split_off(1);
        Some((Storing { appends, log }, parts))
    }

    /// Lets the next trim free the finished records, if the disk needs their space.
    pub(super) fn seal_if_crowding(&self, state: &mut State, store: &Store) {
        if state.is_crowding(store)
            && let Ok(log) = self.log()
        {
            // After a failure, further records lead to another attempt.
            _ = block_on(log.unless_offline(log.seal()));
            state.unsealed_bytes = 0;
            state.needs_trim = true;
        }
    }

    /// Durably drops all records but those of the unfinished rounds, which move to the end of the log.
    pub(super) fn trim(&self, state: &mut State) -> Result<(), Box<dyn Error + Send + Sync>> {
        let log = self.log()?;
        let start = log.latest();
        let mut kept = Vec::from_iter(state.unfinished.iter().map(|(id, round)| round.encode(*id)));
        // Only a successful append shows where the log ends.
        kept.extend((kept.is_empty() && state.is_end_uncertain).then(|| record::begin(0, false, &[])));
        self.append(&Vec::from_iter(kept.iter().map(Vec::as_slice)))?.wait().map_err(|failure| failure.error)?;
        block_on(log.unless_offline(log.trim(start))).unwrap_or(Err(OperationError::ShardGone))?;
        state.is_end_uncertain = false;
        state.lacks_record = false;
        state.needs_trim = false;
        state.abandoned.clear();
        Ok(())
    }
}

/// Records on their way to an intent log.
pub(super) struct Storing {
    log: Log,
    pub appends: Vec<Appending>,
}

pub(super) struct NotStored {
    pub error: AppendError,
    /// Whether the records may be in the log despite the error.
    pub is_uncertain: bool,
}

impl Storing {
    pub(crate) fn wait(self) -> Result<(), NotStored> {
        let results = self.appends.into_iter().map(|append| block_on(self.log.outcome(append)));
        let errors = Vec::from_iter(results.filter_map(Result::err));
        let is_uncertain =
            errors.iter().any(|error| matches!(error, AppendError::Failed { .. } | AppendError::ShardGone));
        errors.into_iter().next().map_or(Ok(()), |error| Err(NotStored { error, is_uncertain }))
    }
}

/// Opens the logs of a record, and keeps the parts that are not yet appended to them.
pub(super) fn resolve(record: Record, store: &Store) -> Result<Unfinished, strandline::OperationError> {
    let mut round = Unfinished { is_committed: record.is_committed, peers: record.peers, parts: Vec::new() };
    let mut logs = HashMap::new();
    for StoredPart { log, history, first, batch } in record.parts {
        if !logs.contains_key(&log) {
            logs.insert(log.clone(), store.find(&log.topic, log.partition)?);
        }
        round.parts.extend(logs[&log].clone().map(|log| Part { log, history, first, batch }));
    }
    round.refresh(store);
    Ok(round)
}

/// Calls `found` with each record that has all its chunks.
fn read_records(
    log: &Log,
    mut found: impl FnMut(Record) -> Result<(), OperationError>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut next = log.earliest();
    let mut partial: Option<Vec<u8>> = None;
    loop {
        // Also read at the end of the log: that read fails if recovery could not find the end.
        let read = match log.read(next, 1 << 20).wait() {
            Err(error @ ReadError::Corrupt { to, .. }) if to > next => {
                tracing::error!(%error, "the record of an atomic write is corrupt, so that write may be incomplete");
                (partial, next) = (None, to);
                continue;
            }
            // Reading again would not help, and must not keep the drive from opening.
            Err(ReadError::Disk { source, .. }) if !source.is_device_failure() => {
                tracing::error!(%source, "the records of atomic writes are lost, so the latest writes may be incomplete");
                return Ok(());
            }
            Err(ReadError::Key { source, .. }) => {
                tracing::error!(%source, "the records of atomic writes lack their key, so the latest writes may be incomplete");
                return Ok(());
            }
            read => read?,
        };
        if read.next <= next {
            return Ok(());
        }
        for chunk in read.batches.iter().flat_map(|batch| batch.records().map_while(Result::ok)) {
            let (Some(&[flags]), Some(bytes)) = (chunk.key, chunk.value) else { continue };
            if flags & FIRST_CHUNK != 0 {
                partial = Some(Vec::new());
            }
            partial.iter_mut().for_each(|partial| partial.extend_from_slice(bytes));
            let complete = partial.take_if(|_| flags & LAST_CHUNK != 0);
            complete.and_then(|bytes| record::decode(&bytes)).map_or(Ok(()), &mut found)?;
        }
        next = read.next;
    }
}
