//! Merges adjacent sealed segments concurrently with other work on their log. A merge that keeps every record must
//! leave all guarantees intact.

use super::machine::Machine;
use super::running::Running;
use super::violation::{Checked, broken};
use antidote::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use strandline::format::batch::BatchHeader;
use strandline::id::{Offset, Seq};
use strandline::pending::{Pending, pair};
use strandline::simulation::{
    Basis, CompactRequest, CompactResponse, Compacted, CompactionTask, Group, Operation, OperationResult, Swapped,
};
use strandline::{CompactionFilter, LogInfo, Merge, OperationError, SegmentState, SharedFilter, StoredRecord};

/// A compaction filter that keeps every record.
#[derive(Debug)]
pub struct KeepAll;

impl CompactionFilter for KeepAll {
    fn begin(&mut self, _: &BatchHeader, _: bool) {}

    fn keeps(&mut self, _: &StoredRecord<'_>) -> bool {
        true
    }
}

/// A compaction in progress.
pub struct PendingCompaction {
    log: usize,
    /// The index of the first input segment, counted from the oldest.
    place: usize,
    count: usize,
    filter: SharedFilter,
    merge: Merge,
    stage: Stage,
}

/// The request that a compaction is waiting for.
enum Stage {
    Stats(Pending<OperationResult<LogInfo>>),
    Grouped(Pending<OperationResult<Option<Group>>>),
    Written(Group, Pending<CompactResponse>),
    Swapped(Pending<OperationResult<Option<Swapped>>>),
}

/// The result of polling a stage.
enum Next {
    Pending,
    Stage(Stage),
    Done(Result<Option<Swapped>, OperationError>),
}

impl Machine {
    /// Starts compacting segments of a log into one with this filter, without waiting.
    pub fn submit_compaction(
        &mut self,
        log: usize,
        (place, count): (usize, usize),
        filter: SharedFilter,
        merge: Merge,
    ) {
        if !self.running().knows(log) || self.model.log(log).is_being_deleted() {
            return;
        }
        let (reply, pending) = pair();
        if self.running().try_submit(log, Operation::Stats { reply }) {
            let stage = Stage::Stats(pending);
            self.running().compactions.push(PendingCompaction { log, place, count, filter, merge, stage });
        }
    }

    /// Starts a compaction that keeps every record.
    pub(super) fn submit_merge(&mut self, log: usize, place: usize, count: usize) {
        self.submit_compaction(log, (place, count), Arc::new(Mutex::new(KeepAll)), Merge::Always);
    }

    /// Advances each compaction whose last request has completed.
    pub(super) fn collect_compactions(&mut self) -> Checked {
        let Some(running) = self.running.as_mut() else { return Ok(()) };
        let mut outcome = Ok(());
        for mut request in std::mem::take(&mut running.compactions) {
            loop {
                match running.next_stage(&mut request) {
                    Next::Pending => {
                        running.compactions.push(request);
                        break;
                    }
                    Next::Stage(stage) => request.stage = stage,
                    Next::Done(Ok(swapped)) => {
                        running.compacted.extend(swapped);
                        break;
                    }
                    // The log was deleted, or the store is closing.
                    Next::Done(Err(
                        OperationError::NoSuchLog { .. } | OperationError::Closed | OperationError::ShardGone,
                    )) => break,
                    Next::Done(Err(_)) if self.tolerant => break,
                    Next::Done(Err(error)) => {
                        outcome = broken("segments become one unless something failed", error.to_string());
                        break;
                    }
                }
            }
        }
        outcome
    }
}

impl Running {
    fn next_stage(&mut self, request: &mut PendingCompaction) -> Next {
        match &mut request.stage {
            Stage::Stats(pending) => match pending.try_take() {
                None => Next::Pending,
                Some(Err(error)) => Next::Done(Err(error)),
                Some(Ok(info)) => {
                    let sealed = info.segments.iter().filter(|segment| segment.state == SegmentState::Sealed);
                    let seqs: Vec<Seq> = sealed.map(|segment| segment.seq).collect();
                    let place = request.place % seqs.len().max(1);
                    let seqs: Vec<Seq> = seqs.into_iter().skip(place).take(request.count).collect();
                    let (reply, pending) = pair();
                    // No record is dropped, so later segments do not matter.
                    let basis = Basis { epoch: info.epoch, to: Offset(0) };
                    let operation = Operation::Group { seqs, basis, reply };
                    self.submit(request.log, operation, Stage::Grouped(pending))
                }
            },
            Stage::Grouped(pending) => match pending.try_take() {
                None => Next::Pending,
                Some(Err(error)) => Next::Done(Err(error)),
                Some(Ok(None)) => Next::Done(Ok(None)),
                Some(Ok(Some(group))) => {
                    let (reply, pending) = pair();
                    let wanted = CompactionTask::Rewrite(group.clone(), request.merge);
                    let (filter, stops) = (request.filter.clone(), Arc::new(AtomicBool::new(false)));
                    self.compaction_queue().put([CompactRequest { wanted, filter, layout: None, stops, reply }]);
                    Next::Stage(Stage::Written(group, pending))
                }
            },
            Stage::Written(group, pending) => match pending.try_take() {
                None => Next::Pending,
                // An input file was removed meanwhile. A retry would find that the segment has changed.
                Some(Err(error)) if is_file_error(&error) => Next::Done(Ok(None)),
                Some(Err(error)) => Next::Done(Err(error)),
                Some(Ok(Compacted::FilterCounts(_) | Compacted::Stopped)) => Next::Done(Ok(None)),
                Some(Ok(Compacted::Written(written))) => {
                    let (reply, pending) = pair();
                    let operation = Operation::Swap { group: group.clone(), written, reply };
                    self.submit(request.log, operation, Stage::Swapped(pending))
                }
            },
            Stage::Swapped(pending) => pending.try_take().map_or(Next::Pending, Next::Done),
        }
    }

    fn submit(&mut self, log: usize, operation: Operation, stage: Stage) -> Next {
        if self.knows(log) && self.try_submit(log, operation) { Next::Stage(stage) } else { Next::Done(Ok(None)) }
    }
}

fn is_file_error(error: &OperationError) -> bool {
    matches!(error, OperationError::Damaged { .. } | OperationError::Disk(_) | OperationError::NoSuchSegment { .. })
}
