//! Random histories of a compacted keyed log, with crashes during compaction passes. The model is the list of all
//! appended records. A seed determines the whole case.

use super::tally::Tally;
use crate::harness::machine::{Machine, small};
use crate::harness::violation::{Checked, Violation, broken, ensure};
use crate::harness::workload::loss;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use strandline::batch::{Batch, BatchBuilder, BatchLimits, Codec, Record};
use strandline::id::{Offset, Seq};
use strandline::pending::{Pending, pair};
use strandline::simulation::{Basis, CompactRequest, Compacted, CompactionTask, Operation, OperationResult};
use strandline::{FilterCounts, LogInfo, Merge, OperationError, Rewritten, SegmentState, SharedFilter};
use strandline_disk::Disk;
use strandline_sweeper::cleaning::{CleanerStorage, Ended, Task, clean};
use strandline_sweeper::decide::{GROUP_SEGMENTS_MAX, GroupLimits, Now, Segment, Terms};
use strandline_sweeper::stopping::Stopping;
use strandline_testkit::Random;
use strandline_testkit::oracle::{CompactionError, KeyedRecord, check_compaction};

/// How many steps a history has.
pub const FULL: usize = 40;

/// How long tombstones stay, in milliseconds.
const DELETE_RETENTION_MS: u64 = 1_000;

/// A log, and what was appended to it.
struct Keyed {
    machine: Machine,
    random: Random,
    appended: Vec<KeyedRecord<Vec<u8>, Vec<u8>>>,
    tally: Tally,
    /// The machine crashes after this many turns of a pass.
    crashes_in: Option<usize>,
    broken: Option<Violation>,
}

/// Runs the history of a seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, steps: usize) -> Checked<Tally> {
    let mut random = Random::new(seed);
    let mut config = small();
    config.compaction_bytes_per_second = random.pick(&[None, Some(32 << 20)]);
    let mut machine = Machine::new(seed, config);
    machine.start(None)?;
    let mut keyed =
        Keyed { machine, random, appended: Vec::new(), tally: Tally::default(), crashes_in: None, broken: None };
    keyed.open_log()?;
    for _ in 0..steps {
        keyed.step()?;
    }
    keyed.compact()?;
    keyed.crash()?;
    Ok(keyed.tally)
}

impl Keyed {
    fn step(&mut self) -> Checked {
        match self.random.below(20) {
            0..10 => self.append(),
            10..13 => self.request(|reply| Operation::Seal { at: None, reply }).map(drop),
            13 => {
                self.machine.world.let_pass(self.random.below(2_000) as u64);
                Ok(())
            }
            14..18 => {
                self.crashes_in = self.random.chance(1, 3).then(|| self.random.below(120));
                self.compact()
            }
            18 => self.crash(),
            _ => self.check(),
        }
    }

    /// A batch of a few records, some of them tombstones.
    fn append(&mut self) -> Checked {
        let limits = BatchLimits { records_max: 100, bytes_max: 4_000 };
        let (mut builder, mut records) = (BatchBuilder::new(limits), Vec::new());
        for _ in 0..=self.random.below(5) {
            let key = vec![b'a' + self.random.below(8) as u8];
            let length = self.random.pick(&[0, 9, 300]);
            let value = (!self.random.chance(1, 4)).then(|| vec![self.random.bits() as u8; length]);
            let record = Record { key: Some(&key), value: value.as_deref(), ..Record::default() };
            builder.push(&record).expect("room for a few records");
            records.push((key, value));
        }
        let codec = self.random.pick(&[Codec::None, Codec::Lz4, Codec::Zstd]);
        let batch: Batch = builder.build_compressed(codec).expect("at least one record");
        let pending = self.machine.running().append_untracked(0, batch);
        let receipt = self.wait(pending)?.or_else(|error| broken("an append succeeds", error.to_string()))?;
        for ((key, value), offset) in records.into_iter().zip(receipt.first.0..) {
            self.appended.push(KeyedRecord { offset, key: Some(key), value });
        }
        Ok(())
    }

    /// Runs one compaction pass as the sweeper would, with a random key map size.
    fn compact(&mut self) -> Checked {
        let info: LogInfo = self.request(|reply| Operation::Stats { reply })?;
        let sealed = info.segments.iter().filter(|segment| segment.state == SegmentState::Sealed);
        let segments: Vec<Segment> = sealed.map(Segment::from).collect();
        let to = segments.last().map(|last| last.end).unwrap_or_default();
        let basis = Basis { epoch: info.epoch, to };
        let now = Now::trusted(self.machine.running().disks[0].now().wall_ms);
        let groups = GroupLimits {
            bytes_max: self.random.pick(&[1, 2_000, 60_000]),
            segments_max: GROUP_SEGMENTS_MAX,
            lasts_at_most_ms: None,
        };
        let task = Task {
            segments,
            before: info.cleaned.unwrap_or_default(),
            terms: Terms { now, delete_retention_ms: Some(DELETE_RETENTION_MS) },
            groups,
            map_bytes_max: self.random.pick(&[100, 200, 1 << 20]),
            secret: [7; 16],
        };
        let outcome = clean(&mut SimStorage { keyed: self, basis }, &task, &Stopping::default());
        if let Some(broken) = self.broken.take() {
            return Err(broken);
        }
        match outcome.ended {
            Ended::Through(cleaned) => {
                self.request(|reply| Operation::KeepCleaned { cleaned, reply })?;
                self.check()
            }
            _ if self.crashes_in == Some(0) => self.crash(),
            Ended::Changed if task.segments.is_empty() => Ok(()),
            ended => broken("a pass completes unless it is interrupted", format!("{ended:?}")),
        }
    }

    /// Cuts the power or kills the process, and checks that the log is unchanged.
    fn crash(&mut self) -> Checked {
        self.crashes_in = None;
        let loss = loss(&mut self.random);
        let by_power = self.random.chance(2, 3);
        self.machine.crash(|world| if by_power { world.power_failure(loss) } else { world.kill() })?;
        self.tally.crashes += 1;
        ensure(self.machine.start(None)?, "the store opens after any crash", String::new)?;
        self.open_log()?;
        self.check()
    }

    /// Checks that the log is a subsequence of what was appended, with the same final value for every key.
    fn check(&mut self) -> Checked {
        let read = self.machine.read_all(0, Offset(0))?.unwrap_or_default();
        let mut found = Vec::new();
        for record in read.iter().flat_map(|batch| batch.records()) {
            let record = record.or_else(|error| broken("bytes read equal bytes appended", error.to_string()))?;
            let key = record.key.map(<[u8]>::to_vec);
            let value = record.value.map(<[u8]>::to_vec);
            found.push(KeyedRecord { offset: record.offset.0, key, value });
        }
        let (promise, detail) = match check_compaction(&self.appended, &found) {
            Ok(()) => return Ok(()),
            Err(CompactionError::UnexpectedRecord(detail)) => ("what is left keeps its offsets and its order", detail),
            Err(CompactionError::TableDiffers(detail)) => {
                ("the newest value of every key survives, and a deleted key stays deleted", detail)
            }
        };
        broken(promise, format!("{detail}; found {found:?}, appended {:?}", self.appended))
    }

    fn open_log(&mut self) -> Checked {
        self.machine.apply(crate::harness::Step::OpenLog(0))?;
        self.machine.await_responses()
    }

    fn request<T>(
        &mut self,
        operation: impl FnOnce(strandline::pending::Answer<OperationResult<T>>) -> Operation,
    ) -> Checked<T> {
        let (reply, pending) = pair();
        ensure(self.machine.running().try_submit(0, operation(reply)), "there is room in the queue", String::new)?;
        self.wait(pending)?.or_else(|error| broken("an operation succeeds", error.to_string()))
    }

    fn wait<T>(&mut self, mut pending: Pending<T>) -> Checked<T> {
        for _ in 0..crate::harness::running::TURNS_MAX {
            if let Some(reply) = pending.try_take() {
                return Ok(reply);
            }
            self.machine.turn()?;
        }
        broken("every command is answered", "a pass hangs")
    }
}

/// Gives a compaction pass access to the simulated log. Its calls fail once the machine is due to crash.
struct SimStorage<'a> {
    keyed: &'a mut Keyed,
    basis: Basis,
}

impl SimStorage<'_> {
    /// Turns until the response arrives, or the machine is due to crash.
    fn wait<T>(&mut self, mut pending: Pending<T>) -> Result<T, OperationError> {
        for _ in 0..crate::harness::running::TURNS_MAX {
            if let Some(reply) = pending.try_take() {
                return Ok(reply);
            }
            match &mut self.keyed.crashes_in {
                Some(0) => return Err(OperationError::Closed),
                Some(turns) => *turns -= 1,
                None => {}
            }
            if let Err(violation) = self.keyed.machine.turn() {
                self.keyed.broken = Some(violation);
                return Err(OperationError::Closed);
            }
        }
        Err(OperationError::Closed)
    }

    fn request<T>(
        &mut self,
        operation: impl FnOnce(strandline::pending::Answer<OperationResult<T>>) -> Operation,
    ) -> OperationResult<T> {
        let (reply, pending) = pair();
        self.keyed.machine.running().try_submit(0, operation(reply));
        self.wait(pending)?
    }

    fn compact(&mut self, wanted: CompactionTask, filter: &SharedFilter) -> OperationResult<Compacted> {
        let (reply, pending) = pair();
        let (filter, stops) = (filter.clone(), Arc::new(AtomicBool::new(false)));
        self.keyed.machine.running().compaction_queue().put([CompactRequest {
            wanted,
            filter,
            layout: None,
            stops,
            reply,
        }]);
        self.wait(pending)?
    }
}

impl CleanerStorage for SimStorage<'_> {
    fn sift(
        &mut self,
        segment: Seq,
        from: Offset,
        filter: &SharedFilter,
    ) -> Result<Option<FilterCounts>, OperationError> {
        let (seqs, basis) = (vec![segment], self.basis);
        let Some(group) = self.request(|reply| Operation::Group { seqs, basis, reply })? else { return Ok(None) };
        match self.compact(CompactionTask::Sift(group.inputs, from), filter)? {
            Compacted::FilterCounts(sifted) => Ok(Some(sifted)),
            _ => Ok(None),
        }
    }

    fn rewrite(&mut self, segments: &[Seq], filter: &SharedFilter, merge: Merge) -> Result<Rewritten, OperationError> {
        let (seqs, basis) = (segments.to_vec(), self.basis);
        let group = self.request(|reply| Operation::Group { seqs, basis, reply })?;
        let Some(group) = group else { return Ok(Rewritten::Changed) };
        let written = match self.compact(CompactionTask::Rewrite(group.clone(), merge), filter)? {
            Compacted::Written(written) => written,
            Compacted::FilterCounts(sifted) => return Ok(Rewritten::Unchanged(sifted)),
            Compacted::Stopped => return Ok(Rewritten::Stopped),
        };
        let (sifted, segment) = (written.sifted, group.inputs[0].segment.clone());
        let swapped = self.request(|reply| Operation::Swap { group, written, reply })?;
        let Some(swapped) = swapped else { return Ok(Rewritten::Changed) };
        let last = strandline::id::SegmentId { seq: swapped.last, ..segment.clone() };
        let (bytes_before, bytes_after) = (swapped.bytes_before, swapped.bytes_after);
        Ok(Rewritten::Done { sifted, segment, last, bytes_before, bytes_after })
    }

    fn start(&mut self) -> Option<Offset> {
        self.request(|reply| Operation::Stats { reply }).ok().map(|info: LogInfo| info.bounds.start)
    }
}
