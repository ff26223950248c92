//! Runs the writes of one round together: they share the reservation, one record on each drive, and the commits.

mod lone;

pub(super) use lone::LoneRound;

use super::admission::{self, Admission};
use super::intents::{NotStored, Part, Storing, Unfinished};
use super::record::{self, RoundId};
use super::{Addition, Drives, Participant, Write, WriteError};
use crate::defect::Defect;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use strandline::outlined;
use strandline::pending::block_on;
use strandline::{AppendError, Appending, Batch, Log, Offset, Receipt, Reservation, Room, Stage};

/// A log of the round.
struct Target {
    log: Log,
    /// The index of its drive, or why it rejects writes.
    drive: Result<usize, AppendError>,
    is_reserved: bool,
    history: [u64; 2],
    room: Room,
    /// The log's end offset, including the writes admitted so far.
    end: Offset,
}

/// A write whose conditions hold.
struct Admitted {
    write: Write,
    /// For each part: its target, and its offsets.
    places: Vec<(usize, std::ops::Range<u64>)>,
    /// How many of the parts are the write's own. Its check has added the rest.
    own_parts: usize,
    on_end: Option<Box<dyn FnOnce(bool) + Send>>,
}

/// A round's records on their way to the drives.
#[derive(Default)]
struct Submitted {
    /// By drive.
    records: Vec<(usize, Result<Storing, AppendError>)>,
    /// The parts, if they are meant to share the record's disk commit.
    parts: Vec<Appending>,
}

/// The outcome of storing a round's records.
struct Stored {
    /// By drive.
    failures: BTreeMap<usize, NotStored>,
    /// The outcomes of the first parts, if they have shared the record's disk commit.
    parts: Vec<Result<Receipt, AppendError>>,
}

#[derive(Default)]
struct Round {
    id: RoundId,
    drives: Vec<Participant>,
    targets: Vec<Target>,
    /// Indexes into `targets`, by [`Log::handle_id`].
    indexes: HashMap<usize, usize>,
    changed_keys: HashSet<(usize, Vec<u8>)>,
    admitted: Vec<Admitted>,
    admission: Admission,
    postponed: Vec<Write>,
    /// Whether the condition of one write holds only with the parts of another.
    has_dependent_write: bool,
}

/// Returns the writes that have to wait for another round.
pub(super) fn run(id: RoundId, writes: Vec<Write>, all: &impl Drives) -> Vec<Write> {
    let mut round = Round { id, drives: all.list(), ..Round::default() };
    round.reserve(&writes);
    writes.into_iter().for_each(|write| round.admit(write));
    let records = round.encode();
    let submitted = if round.needs_records() { round.submit(&records) } else { Submitted::default() };
    let stored = round.wait_for(&records, submitted);
    round.conclude(&records, stored, all)
}

/// Why a log cannot be reserved. An earlier write may be waiting for space.
fn why_unavailable(log: &Log) -> AppendError {
    if log.is_deleted() {
        return AppendError::Deleted { log: log.id().clone() };
    }
    block_on(log.check_room()).err().unwrap_or(AppendError::ShardGone)
}

fn outcome(log: &Log, mut append: Appending) -> Result<Receipt, AppendError> {
    append.try_take().unwrap_or_else(|| block_on(log.outcome(append)))
}

/// `own` has the target of each of the write's logs.
fn parts_of<'a>(write: &'a Write, own: &[usize], targets: &'a [Target]) -> Vec<admission::Part<'a>> {
    let part = |(index, batch): &'a (usize, _)| {
        let Target { log, drive, room, .. } = &targets[own[*index]];
        admission::Part {
            log,
            target: own[*index],
            drive: *drive.as_ref().expect("it is reserved"),
            room: *room,
            batch,
        }
    };
    write.parts.iter().map(part).collect()
}

impl Round {
    /// The index of a log's drive, if the log can be reserved.
    fn drive_to_reserve(&self, log: &Log) -> Option<usize> {
        let drive = self.drives.iter().position(|drive| drive.store.owns(log))?;
        (self.drives[drive].intents.state().is_some() && log.reservation() == Reservation::None).then_some(drive)
    }

    fn add_target(&mut self, log: &Log, drive: Result<usize, AppendError>) -> &mut Target {
        self.indexes.insert(log.handle_id(), self.targets.len());
        let is_reserved = drive.is_ok();
        let room = Room::default();
        self.targets.push_mut(Target { log: log.clone(), drive, is_reserved, history: [0; 2], room, end: Offset(0) })
    }

    fn reserve(&mut self, writes: &[Write]) {
        for log in writes.iter().flat_map(|write| &write.logs) {
            if !self.indexes.contains_key(&log.handle_id()) {
                self.add_target(log, self.drive_to_reserve(log).ok_or_else(|| why_unavailable(log)));
            }
        }
        let reserved = self.targets.iter().filter(|target| target.is_reserved);
        let results =
            block_on(Log::reserve(&Vec::from_iter(reserved.map(|target| (&target.log, Reservation::Active)))));
        for (target, result) in self.targets.iter_mut().filter(|target| target.is_reserved).zip(results) {
            match result {
                Ok(room) => target.room = room,
                Err(error) => target.drive = Err(error),
            }
            target.history = target.log.history();
            target.end = target.log.latest();
        }
    }

    /// Checks a write's conditions, and assigns its offsets if they hold.
    fn admit(&mut self, mut write: Write) {
        let own = Vec::from_iter(write.logs.iter().map(|log| self.indexes[&log.handle_id()]));
        if let Some(error) = own.iter().find_map(|target| self.targets[*target].drive.clone().err()) {
            return (write.done)(Err(WriteError::Refused(error)));
        }
        // A condition may fail only against stored data, so postpone a write that depends on an earlier one of this
        // round. An empty write waits for all earlier ones.
        let is_overtaken = |(log, expected): &(usize, Offset)| {
            let Target { log, end, .. } = &self.targets[own[*log]];
            end != expected && *end != log.latest()
        };
        if write.read_keys.iter().any(|(log, key)| self.changed_keys.contains(&(own[*log], key.clone())))
            || write.expected_ends.iter().any(is_overtaken)
            || (own.is_empty() && !self.postponed.is_empty())
        {
            return self.postponed.push(write);
        }
        for &(log, expected) in &write.expected_ends {
            let Target { log, end, .. } = &self.targets[own[log]];
            self.has_dependent_write |= *end != log.latest();
            if *end != expected {
                let error = AppendError::OutOfSync { log: log.id().clone(), expected, end: *end };
                return (write.done)(Err(WriteError::Refused(error)));
            }
        }
        if let Err(error) = self.admission.check(&parts_of(&write, &own, &self.targets), &write) {
            // Waiting for room would not end a conflict.
            if let Err(conflict) = (write.check)(None) {
                return (write.done)(Err(WriteError::Check(conflict)));
            }
            let done = std::mem::replace(&mut write.done, Box::new(drop));
            return done(Err(WriteError::NoRoom(Box::new(write), error)));
        }
        let mut spans =
            Vec::from_iter(own.iter().map(|target| self.targets[*target].end.0..self.targets[*target].end.0));
        for (log, batch) in &write.parts {
            spans[*log].end += u64::from(batch.record_count());
        }
        match (write.check)(Some(&spans)) {
            Ok(Some(addition)) => self.assign(write, &own, addition),
            Ok(None) => {
                let done = std::mem::replace(&mut write.done, Box::new(drop));
                done(Err(WriteError::NotReady(Box::new(write))));
            }
            Err(error) => (write.done)(Err(WriteError::Check(error))),
        }
    }

    /// Gives a write its offsets. `own` has the target of each of its logs.
    fn assign(&mut self, mut write: Write, own: &[usize], Addition { parts, on_end }: Addition) {
        self.admission.add(&parts_of(&write, own, &self.targets));
        let own_parts = write.parts.len();
        write.parts.extend(parts);
        self.changed_keys.extend(write.changed_keys.iter().map(|(log, key)| (own[*log], key.clone())));
        let places = Vec::from_iter(write.parts.iter().map(|(log, batch)| {
            let end = &mut self.targets[own[*log]].end;
            let first = std::mem::replace(end, end.plus(batch.record_count().into()));
            (own[*log], first.0..end.0)
        }));
        self.admitted.push(Admitted { write, places, own_parts, on_end });
    }

    fn drive_of(&self, target: usize) -> usize {
        *self.targets[target].drive.as_ref().expect("its write was admitted")
    }

    fn peers(&self, drive: usize, members: impl Iterator<Item = usize>) -> Vec<usize> {
        members.filter(|other| *other != drive).map(|other| self.drives[other].number).collect()
    }

    /// The record of each drive that has a part.
    fn encode(&self) -> BTreeMap<usize, Vec<u8>> {
        let parts = || self.admitted.iter().flat_map(|admitted| admitted.places.iter().zip(&admitted.write.parts));
        let mut sizes = BTreeMap::<usize, usize>::new();
        for ((target, _), (_, batch)) in parts() {
            *sizes.entry(self.drive_of(*target)).or_default() += batch.payload().len() + 192;
        }
        let mut records: BTreeMap<_, _> = outlined::collect(sizes.iter().map(|(drive, size)| {
            let mut record = record::begin(self.id, false, &self.peers(*drive, sizes.keys().copied()));
            record.reserve(*size);
            (*drive, record)
        }));
        for ((target, offsets), (_, batch)) in parts() {
            let record = records.get_mut(&self.drive_of(*target)).expect("it has a part");
            let Target { log, history, .. } = &self.targets[*target];
            record::add_part(record, log.id(), *history, Offset(offsets.start), batch);
        }
        records
    }

    /// A single batch is whole or absent by itself. On a disk that is filling up, though, a record that does not fit
    /// refuses its round, whereas a part that does not fit would block its log.
    fn needs_records(&self) -> bool {
        let is_multipart = |admitted: &Admitted| admitted.places.len() > 1 && !Defect::SkipRecords.is_injected();
        self.has_dependent_write
            || self.admitted.iter().any(is_multipart)
            || self.drives.iter().any(|drive| drive.store.pressure().stage != Stage::Calm)
    }

    fn parts(&self) -> Vec<(&Log, Offset, &Batch)> {
        let parts = self.admitted.iter().flat_map(|admitted| admitted.places.iter().zip(&admitted.write.parts));
        parts
            .map(|((target, offsets), (_, batch))| (&self.targets[*target].log, Offset(offsets.start), batch))
            .collect()
    }

    fn submit(&self, records: &BTreeMap<usize, Vec<u8>>) -> Submitted {
        let mut submitted = Submitted::default();
        let parts = self.parts();
        for (drive, record) in records {
            let intents = &self.drives[*drive].intents;
            let Some((record, appends)) = intents.append_with(record, &parts, None) else {
                submitted.records.push((*drive, intents.append(&[record])));
                continue;
            };
            assert_eq!(records.len(), 1, "no part precedes the record of another drive");
            submitted = Submitted { records: vec![(*drive, Ok(record))], parts: appends };
        }
        submitted
    }

    fn wait_for(&self, records: &BTreeMap<usize, Vec<u8>>, submitted: Submitted) -> Stored {
        let outcomes = self.parts().into_iter().zip(submitted.parts).map(|((log, ..), append)| outcome(log, append));
        let parts = outcomes.take_while(|outcome| !matches!(outcome, Err(AppendError::Overtaking { .. }))).collect();
        let mut failures = BTreeMap::new();
        for (drive, storing) in submitted.records {
            let result = storing.map_err(|error| NotStored { error, is_uncertain: false }).and_then(Storing::wait);
            failures.extend(result.err().map(|failure| (drive, failure)));
            self.note_record(drive, &records[&drive]);
        }
        Stored { failures, parts }
    }

    fn note_record(&self, drive: usize, record: &[u8]) {
        let mut state = self.drives[drive].intents.state().expect("its logs were reserved");
        state.needs_trim = true;
        state.unsealed_bytes += record.len() as u64;
    }

    /// Commits or abandons the round. Returns the writes that have to wait for another.
    fn conclude(mut self, records: &BTreeMap<usize, Vec<u8>>, stored: Stored, all: &impl Drives) -> Vec<Write> {
        if stored.failures.is_empty() || !stored.parts.is_empty() {
            self.commit(records, stored, all)
        } else {
            self.abandon(records, &stored.failures)
        }
        self.postponed
    }

    /// Appends the parts that have no outcome yet, and returns the outcomes of all.
    fn append_parts(&mut self, Stored { failures, parts: mut outcomes }: Stored) -> Vec<Result<Receipt, AppendError>> {
        let mut batches = Vec::new();
        for Admitted { write, places, .. } in &mut self.admitted {
            for ((target, offsets), (_, batch)) in places.iter().zip(write.parts.drain(..)) {
                batches.push((&self.targets[*target].log, Offset(offsets.start), batch));
            }
        }
        let rest = batches.split_off(outcomes.len());
        if let Some((drive, failure)) = failures.first_key_value() {
            // A part may be on the drive with the record, so the round can no longer be abandoned.
            let mut state = self.drives[*drive].intents.state().expect("its logs were reserved");
            state.is_end_uncertain = true;
            state.lacks_record = true;
            outcomes.extend(rest.iter().map(|_| Err(failure.error.clone())));
        } else {
            let logs = Vec::from_iter(rest.iter().map(|(log, ..)| *log));
            outcomes.extend(logs.into_iter().zip(Log::append_reserved(rest)).map(|(log, append)| outcome(log, append)));
        }
        outcomes
    }

    /// Stores the parts. Those that fail are retried later, and block their logs until then.
    fn commit(&mut self, records: &BTreeMap<usize, Vec<u8>>, stored: Stored, all: &impl Drives) {
        let mut outcomes = self.append_parts(stored).into_iter();
        let mut errors = Vec::new();
        for Admitted { places, .. } in &self.admitted {
            let mut first_error = None;
            for ((_, offsets), outcome) in places.iter().zip(&mut outcomes) {
                match outcome {
                    Ok(receipt) => assert_eq!(receipt.first.0..receipt.end.0, *offsets, "a part has its offsets"),
                    Err(error) => _ = first_error.get_or_insert(error),
                }
            }
            errors.push(first_error);
        }
        let is_complete = errors.iter().all(Option::is_none);
        if !is_complete {
            records.iter().for_each(|(drive, record)| self.keep_unfinished(*drive, record));
        }
        for drive in records.keys() {
            all.note_applied(self.drives[*drive].number);
            self.note_production(*drive);
        }
        // A caller that gets an error must find its logs blocked.
        if !is_complete {
            self.release();
        }
        for (Admitted { write, places, on_end, .. }, error) in
            std::mem::take(&mut self.admitted).into_iter().zip(errors)
        {
            if let Some(on_end) = on_end {
                on_end(error.is_none());
            }
            let offsets = || places.into_iter().map(|(_, offsets)| offsets).collect();
            (write.done)(error.map_or_else(|| Ok(offsets()), |error| Err(WriteError::InDoubt(error))));
        }
        if is_complete {
            self.unreserve();
        }
    }

    /// Tells a drive's scheduler if the round has more than consumers' commits and their output.
    fn note_production(&self, drive: usize) {
        if self.admitted.iter().any(|own| own.write.consumed.is_empty() && !own.places.is_empty()) {
            let store = &self.drives[drive].store;
            let now_ns = store.now().boot_ns;
            store.scheduler().note_production(now_ns, now_ns);
        }
    }

    fn keep_unfinished(&self, drive: usize, record: &[u8]) {
        let record = record::decode(record).expect("it was just encoded");
        let own = self.targets.iter().filter(|target| target.drive.as_ref().is_ok_and(|own| *own == drive));
        let logs = HashMap::<_, _>::from_iter(own.map(|target| (target.log.id(), &target.log)));
        let parts = record.parts.into_iter().filter(|part| logs[&part.log].latest() <= part.first);
        let parts = parts.map(|part| Part {
            log: logs[&part.log].clone(),
            history: part.history,
            first: part.first,
            batch: part.batch,
        });
        let round = Unfinished { is_committed: true, peers: record.peers, parts: parts.collect() };
        self.drives[drive].intents.state().expect("its logs were reserved").unfinished.insert(self.id, round);
    }

    /// Rolls the round back. Writes that need no failed drive are retried in a later round.
    fn abandon(&mut self, records: &BTreeMap<usize, Vec<u8>>, failures: &BTreeMap<usize, NotStored>) {
        let written: BTreeSet<_> =
            outlined::collect(self.admitted.iter().flat_map(|admitted| &admitted.places).map(|(target, _)| *target));
        // One drive without the record is enough to keep a recovery from committing the round.
        let mut is_final = false;
        for &drive in records.keys() {
            if failures.get(&drive).is_some_and(|failure| !failure.is_uncertain) {
                is_final = true;
                continue;
            }
            let intents = &self.drives[drive].intents;
            let mut state = intents.state().expect("its logs were reserved");
            state.is_end_uncertain |= failures.contains_key(&drive);
            let own = written.iter().filter(|target| self.drive_of(**target) == drive);
            state.abandoned.extend(own.map(|target| self.targets[*target].log.clone()));
            is_final |= intents.trim(&mut state).is_ok();
        }
        self.release();
        let mut repeated = Vec::new();
        for Admitted { mut write, places, own_parts, on_end } in std::mem::take(&mut self.admitted) {
            write.parts.truncate(own_parts);
            if let Some(on_end) = on_end {
                on_end(false);
            }
            let own = places.iter().find_map(|(target, _)| failures.get(&self.drive_of(*target)));
            match own.or(failures.values().next().filter(|_| !is_final && !places.is_empty())) {
                Some(failure) if is_final => (write.done)(Err(WriteError::Refused(failure.error.clone()))),
                Some(failure) => (write.done)(Err(WriteError::InDoubt(failure.error.clone()))),
                None => repeated.push(write),
            }
        }
        self.postponed.splice(..0, repeated);
    }

    /// Lets other appends go on, after a round that has left nothing to recover. Does not block.
    fn unreserve(&self) {
        for target in self.targets.iter().filter(|target| target.is_reserved) {
            target.log.unreserve();
        }
    }

    /// Lets other appends go on, except in the logs that an interrupted round still needs.
    fn release(&self) {
        let mut blocked = HashSet::new();
        for mut state in self.drives.iter().filter_map(|drive| drive.intents.state()) {
            let is_own =
                |log: &&Log| self.indexes.get(&log.handle_id()).is_some_and(|index| self.targets[*index].is_reserved);
            let own =
                Vec::from_iter(state.reserved().filter(is_own).filter(|log| blocked.insert(log.handle_id())).cloned());
            state.blocked.extend(own);
        }
        let reserved = self.targets.iter().filter(|target| target.is_reserved).map(|target| &target.log);
        let next =
            |log: &Log| if blocked.contains(&log.handle_id()) { Reservation::Blocked } else { Reservation::None };
        block_on(Log::reserve(&Vec::from_iter(reserved.map(|log| (log, next(log))))));
    }
}
