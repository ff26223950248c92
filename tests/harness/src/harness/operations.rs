//! Submits operations other than appends and reads, and checks their responses against the model.

use super::change::{Change, PendingChange};
use super::files::Disk;
use super::machine::Machine;
use super::model::Model;
use super::running::{OperationResponse, PendingOperation, Running};
use super::step::{At, LogOp};
use super::violation::{Checked, broken, ensure};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use strandline::format::segment::SegmentFooter;
use strandline::id::Seq;
use strandline::manifest::ManifestError;
use strandline::manifest::state::Stage;
use strandline::pending::pair;
use strandline::simulation::{Operation, OperationResult};
use strandline::{LogInfo, Offset, OperationError, Repaired, Sealed, SegmentState};
use strandline_disk::BLOCK;

impl Machine {
    /// Submits an operation.
    pub(super) fn submit_operation(&mut self, log: usize, op: LogOp) -> Checked {
        let (running, model) = (self.running.as_mut().expect("the store is open"), &mut self.model);
        if !running.knows(log) || model.log(log).is_being_deleted() {
            return Ok(());
        }
        let (start, end) = (model.log(log).start, model.log(log).sent_end());
        let offset = |at: At| match at {
            At::PerMille(per_mille) => Offset(start.0 + end.since(start) * per_mille / 1000),
            At::Back(back) => Offset(end.0.saturating_sub(back).max(start.0)),
            At::Past(past) => end.plus(past),
            At::Start => start,
        };
        let (operation, reply, changes) = operation_of(op, offset);
        self.serial += 1;
        let serial = self.serial;
        if running.try_submit(log, operation) {
            let of_log = model.log(log);
            of_log.version += u64::from(changes.iter().any(|change| change.removes_data()));
            of_log.changes.extend(changes.iter().map(|change| PendingChange {
                serial,
                change: *change,
                failed: false,
            }));
            running.operations.push(PendingOperation { log, serial, changes: changes.len(), reply });
        }
        Ok(())
    }

    /// Processes completed operations, in submission order for each log.
    pub(super) fn collect_operations(&mut self) -> Checked {
        let Some(running) = self.running.as_mut() else { return Ok(()) };
        let mut request = std::mem::take(&mut running.operations);
        let (mut outcome, mut waits) = (Ok(()), Vec::new());
        request.retain_mut(|request| {
            if outcome.is_err() || waits.contains(&request.log) {
                return true;
            }
            match self.take_response(request) {
                Ok(true) => false,
                Ok(false) => {
                    waits.push(request.log);
                    true
                }
                Err(violation) => {
                    outcome = Err(violation);
                    true
                }
            }
        });
        if let Some(running) = self.running.as_mut() {
            running.operations = request;
        }
        outcome
    }

    /// Processes an operation's response. Returns false if it has not arrived.
    fn take_response(&mut self, request: &mut PendingOperation) -> Checked<bool> {
        let (log, serial) = (request.log, request.serial);
        match &mut request.reply {
            OperationResponse::Truncate(pending) => {
                let Some(reply) = pending.try_take() else { return Ok(false) };
                self.resolve_failed((log, serial), &reply, |cut| Some(cut.end.plus(cut.dropped)));
                let before = self.model.log(log).clone();
                let Some(cut) = self.apply_result(request, reply)? else { return Ok(true) };
                let after = &self.model.logs[log];
                let dropped = end_before(&before, serial).since(after.end());
                let right = (cut.end, cut.dropped, cut.epoch.0) == (after.end(), dropped, after.epoch);
                ensure(right, "a truncation drops whole batches and says so", || {
                    format!("log {}: {cut:?} and not {} ({dropped}, {})", after.id, after.end(), after.epoch)
                })?;
                self.forget_receipt(log, dropped > 0);
            }
            OperationResponse::Trim(pending) => {
                let Some(reply) = pending.try_take() else { return Ok(false) };
                let Some(start) = self.apply_result(request, reply)? else { return Ok(true) };
                let wanted = self.model.logs[log].start;
                ensure(start == wanted, "a trim says where the log starts", || format!("{start} and not {wanted}"))?;
            }
            OperationResponse::Seal(pending) => {
                let Some(reply) = pending.try_take() else { return Ok(false) };
                self.resolve_failed((log, serial), &reply, |sealed| Some(sealed.end.plus(sealed.dropped)));
                let before = self.model.log(log).clone();
                let Some(sealed) = self.apply_result(request, reply)? else { return Ok(true) };
                self.forget_receipt(log, sealed.dropped > 0);
                // Appends after a plain seal go to the next segment, and may be acknowledged before the seal.
                let sent_before = end_before(&before, serial);
                let end = if request.changes == 0 { sent_before } else { self.model.logs[log].end() };
                self.check_sealed(&sealed, end, sent_before.since(end))?;
            }
            OperationResponse::Fence(pending) => {
                let Some(reply) = pending.try_take() else { return Ok(false) };
                self.resolve_failed((log, serial), &reply, |_| None);
                let Some(until) = self.apply_result(request, reply)? else { return Ok(true) };
                let wanted = self.model.logs[log].fence;
                let describe = || format!("{until} and not {wanted:?}");
                ensure(Some(until) == wanted, "a fence says how far repairs go", describe)?;
            }
            OperationResponse::Delete(pending) => {
                let Some(reply) = pending.try_take() else { return Ok(false) };
                let responded = self.apply_result(request, reply)?;
                let running = self.running();
                running.receipts.remove(&log);
                if responded.is_some() {
                    running.opened.remove(&log);
                }
            }
            OperationResponse::Unfence(pending)
            | OperationResponse::DeleteSegment(pending)
            | OperationResponse::RebuildIndex(pending) => {
                let Some(reply) = pending.try_take() else { return Ok(false) };
                self.resolve_failed((log, serial), &reply, |_| None);
                self.apply_result(request, reply)?;
            }
            OperationResponse::Stats(pending) => {
                let Some(reply) = pending.try_take() else { return Ok(false) };
                let Some(info) = self.apply_result(request, reply)? else { return Ok(true) };
                check_info(&self.model, log, &info, self.tolerant)?;
            }
            OperationResponse::Verify(pending) => {
                let Some(reply) = pending.try_take() else { return Ok(false) };
                let Some(verified) = self.apply_result(request, reply)? else { return Ok(true) };
                check_verified(&verified)?;
            }
        }
        Ok(true)
    }

    /// Applies an operation's result to the model. Returns `None` if it was rightly rejected, or hit a fault.
    fn apply_result<T>(&mut self, request: &PendingOperation, result: OperationResult<T>) -> Checked<Option<T>> {
        let published_end = self.running().opened.get(&request.log).map(|(_, opened)| opened.shared.bounds().end);
        let (tolerant, log) = (self.tolerant, self.model.log(request.log));
        let wanted: Vec<PendingChange> =
            log.changes.iter().copied().filter(|change| change.serial == request.serial).collect();
        let mut after = log.clone();
        after.changes.retain(|change| change.serial != request.serial);
        let can_be_made = wanted.iter().all(|change| after.make(change));
        match result {
            Ok(reply) => {
                // A failed log also reports statistics, without its failed batches.
                if wanted.is_empty() && !tolerant {
                    after.hold_before(request.serial);
                }
                ensure(can_be_made, "an offset that is not in the log is refused", || {
                    format!("log {}: {wanted:?} of {} to {}", log.id, log.start, log.end())
                })?;
                *log = after;
                Ok(Some(reply))
            }
            Err(error) => {
                if std::env::var_os("STRANDLINE_STEPS").is_some() {
                    eprintln!("{wanted:?}: {error}");
                }
                let out_of_range = matches!(error, OperationError::OutOfRange { .. }) && !can_be_made;
                let gone = matches!(error, OperationError::NoSuchLog { .. }) && log.gone;
                ensure(tolerant || out_of_range || gone, "an operation fails only when something failed", || {
                    format!("log {}: {wanted:?}: {error}", log.id)
                })?;
                // Of two changes, the first may have been applied before the second failed.
                let half =
                    wanted.len() > 1 && matches!(&error, OperationError::Manifest(_) | OperationError::Damaged { .. });
                // A truncation that fails while it clears the dropped bytes has taken effect.
                let has_shrunk = published_end == Some(after.end())
                    && after.epoch > log.epoch
                    && !log.waiting.iter().any(|sent| sent.failed);
                if let Some(cut) = wanted.first()
                    && has_shrunk
                    && (half || matches!(error, OperationError::Disk(_)))
                {
                    log.make(cut);
                    log.changes.retain(|other| (other.serial, other.change) != (cut.serial, cut.change));
                }
                if half || matches!(&error, OperationError::Disk(_) | OperationError::Manifest(ManifestError::Disk(_)))
                {
                    let until = after.fence.unwrap_or_default();
                    // The change may be durable despite the error.
                    for change in log.changes.iter_mut().filter(|change| change.serial == request.serial) {
                        change.failed = true;
                        if let Change::Fence(_) = change.change {
                            change.change = Change::FencedUntil(until);
                        }
                    }
                } else {
                    log.changes.retain(|change| change.serial != request.serial);
                }
                Ok(None)
            }
        }
    }

    /// Resolves a log's failed batches after a successful operation, which shows that the log has resumed.
    /// The end that it resumed at comes from the response, or else from the log's published bounds.
    fn resolve_failed<T>(
        &mut self,
        (log, serial): (usize, u64),
        result: &OperationResult<T>,
        end: impl FnOnce(&T) -> Option<Offset>,
    ) {
        let Ok(reply) = result else { return };
        let published_end = self.running().opened.get(&log).map(|(_, opened)| opened.shared.bounds().end);
        if let Some(end) = end(reply).or(published_end) {
            self.model.log(log).resolve_failed_before(serial, end);
        }
    }

    fn forget_receipt(&mut self, log: usize, dropped: bool) {
        if dropped {
            self.running().receipts.remove(&log);
        }
    }

    /// Checks a seal's response against the manifest and the footer.
    fn check_sealed(&mut self, sealed: &Sealed, end: Offset, dropped: u64) -> Checked {
        const PROMISE: &str = "a seal answers what the manifest and the footer say";
        let same = sealed.end == end && sealed.dropped == dropped;
        ensure(same, PROMISE, || format!("{sealed:?}, and the log ended at {end}, {dropped} dropped"))?;
        let Some(segment) = &sealed.segment else { return Ok(()) };
        let disk = Disk::inspect(&self.world, &self.config)?;
        let Some(found) = disk.segments().iter().find(|found| found.id == *segment) else {
            // A later operation may have completed in the same turn.
            let has_changes = self.model.logs.iter().any(|log| log.id == segment.log && !log.changes.is_empty());
            let start = disk.state().logs.get(&segment.log).map_or(sealed.end, |log| log.start);
            // So may a compaction that merged it into another segment.
            let is_merged = !self.running().compactions.is_empty()
                && disk.segments().iter().any(|other| {
                    let Stage::Sealed { opening, closing } = other.record.stage else { return false };
                    let covers = opening.base < sealed.end && sealed.end <= closing.end;
                    other.id.log == segment.log && other.record.generation.0 > 0 && covers
                });
            return ensure(has_changes || is_merged || start >= sealed.end, PROMISE, || {
                format!("{segment} is not in the manifest")
            });
        };
        let Stage::Sealed { closing, .. } = found.record.stage else {
            return broken(PROMISE, format!("{segment} is {:?}", found.record.stage));
        };
        let bytes = disk.bytes(&found.path).unwrap_or_default();
        let footer = SegmentFooter::decode(bytes.get(bytes.len().saturating_sub(BLOCK)..).unwrap_or_default());
        // A compaction that is still in progress may have replaced the file since the response.
        let is_replaced = found.record.generation.0 > 0 && !self.running().compactions.is_empty();
        let expected = (sealed.end, if is_replaced { closing.logical_bytes } else { sealed.byte_size });
        let right = (closing.end, closing.logical_bytes) == expected
            && footer.is_ok_and(|footer| (footer.end, footer.logical_bytes()) == expected);
        ensure(right, PROMISE, || format!("{sealed:?}, {closing:?}, {footer:?}"))
    }

    /// Fetches a log's current statistics. Returns `None` if a fault prevented that.
    ///
    /// # Errors
    /// If the request never completes, or another response contradicts the model.
    pub fn info(&mut self, log: usize) -> Checked<Option<LogInfo>> {
        self.await_responses()?;
        if !self.running().knows(log) {
            return Ok(None);
        }
        let (reply, mut pending) = pair::<OperationResult<LogInfo>>();
        if !self.running().try_submit(log, Operation::Stats { reply }) {
            return Ok(None);
        }
        for _ in 0..super::running::TURNS_MAX {
            match pending.try_take() {
                Some(reply) => return Ok(reply.ok()),
                None => self.turn()?,
            }
        }
        broken("every command is answered", "statistics")
    }

    /// Sets the age at which a log's segments are rolled, and waits for the response.
    ///
    /// # Errors
    /// If the request never completes.
    ///
    /// # Panics
    /// When the queue is full.
    pub fn set_segment_max_age(&mut self, log: usize, age: Option<Duration>) -> Checked<OperationResult<()>> {
        let id = self.model.logs[log].id.clone();
        let mut pending = self.running().segment_max_age(&id, age).expect("queue capacity");
        for _ in 0..super::running::TURNS_MAX {
            match pending.try_take() {
                Some(reply) => return Ok(reply),
                None => self.turn()?,
            }
        }
        broken("every command is answered", "an age of segments")
    }

    /// Tries to delete a segment, and checks that this succeeds only for the oldest.
    pub(super) fn delete_segment(&mut self, log: usize, place: usize) -> Checked {
        let Some(info) = self.info(log)? else { return Ok(()) };
        let Some(segment) = info.segments.get(place % info.segments.len().max(1)).cloned() else { return Ok(()) };
        let oldest = info.segments.first().is_some_and(|oldest| oldest.seq == segment.seq);
        let may = segment.state == SegmentState::Sealed && oldest;
        let (reply, pending) = pair();
        // An idle segment may be sealed by age before the operation runs.
        // Segments that a trim has emptied may be released before then.
        let is_next = info.segments.iter().all(|other| other.seq >= segment.seq || other.end <= info.bounds.start);
        let changes = if is_next { vec![Change::Trim(segment.end)] } else { Vec::new() };
        let request = OperationResponse::DeleteSegment(pending);
        // Pass the expected end, as retention does after choosing a segment.
        let operation = Operation::DeleteSegment { seq: segment.seq, end: Some(segment.end), reply };
        let Some(reply) = self.submit_and_wait(log, operation, changes, request)? else { return Ok(()) };
        let right = match &reply {
            Ok(()) => is_next || segment.end <= self.model.logs[log].start,
            // The segment may have been merged or truncated before the operation ran.
            Err(OperationError::SegmentChanged { end, .. }) => *end != segment.end,
            Err(OperationError::NotSealed { .. }) => !may,
            Err(OperationError::NotOldest { .. }) => !oldest,
            Err(_) => self.tolerant,
        };
        ensure(right, "only the oldest segment can be deleted, and only a sealed one", || {
            format!("{reply:?}: {info:?}")
        })
    }

    /// Rebuilds a segment's index.
    pub(super) fn rebuild_index(&mut self, log: usize, place: usize) -> Checked {
        let Some(info) = self.info(log)? else { return Ok(()) };
        let Some(segment) = info.segments.get(place % info.segments.len().max(1)).cloned() else { return Ok(()) };
        let (reply, pending) = pair();
        let request = OperationResponse::RebuildIndex(pending);
        let operation = Operation::RebuildIndex { seq: segment.seq, reply };
        let Some(reply) = self.submit_and_wait(log, operation, Vec::new(), request)? else { return Ok(()) };
        let right = match &reply {
            Ok(()) => true, // It may have been sealed by age meanwhile.
            Err(OperationError::NotSealed { .. }) => segment.state != SegmentState::Sealed,
            // A segment before the log's start is removed once it has no readers.
            Err(OperationError::NoSuchSegment { .. }) => {
                segment.state != SegmentState::Sealed || segment.end <= info.bounds.start
            }
            Err(_) => self.tolerant,
        };
        ensure(right, "the index of a sealed segment can be built again", || format!("{reply:?}: {info:?}"))
    }

    /// Repairs a segment that is no longer active.
    ///
    /// # Errors
    /// The first violation while it waited.
    pub fn repair(&mut self, log: usize, seq: Seq) -> Checked<Option<OperationResult<Repaired>>> {
        let ((reply, pending), (done, waiting)) = (pair(), pair());
        let result = Arc::new(Mutex::new(None));
        let result_slot = result.clone();
        pending.on_ready(move |verdict: OperationResult<Repaired>| {
            let ended = verdict.as_ref().map(drop).map_err(Clone::clone);
            *result_slot.lock().expect("an unpoisoned lock") = Some(verdict);
            done.give(ended);
        });
        let request = OperationResponse::RebuildIndex(waiting);
        self.submit_and_wait(
            log,
            Operation::Repair {
                seq,
                loss: strandline::simulation::Loss::Accepted,
                predecessors: Box::default(),
                reply,
            },
            Vec::new(),
            request,
        )?;
        Ok(result.lock().expect("an unpoisoned lock").take())
    }

    /// Submits an operation and turns until it completes. Returns `None` if the queue was full.
    fn submit_and_wait(
        &mut self,
        log: usize,
        operation: Operation,
        changes: Vec<Change>,
        mut request: OperationResponse,
    ) -> Checked<Option<OperationResult<()>>> {
        if !self.running().try_submit(log, operation) {
            return Ok(None);
        }
        self.serial += 1;
        let serial = self.serial;
        let of_log = self.model.log(log);
        of_log.version += u64::from(!changes.is_empty());
        of_log.changes.extend(changes.iter().map(|change| PendingChange { serial, change: *change, failed: false }));
        for _ in 0..super::running::TURNS_MAX {
            let (OperationResponse::DeleteSegment(pending) | OperationResponse::RebuildIndex(pending)) = &mut request
            else {
                return Ok(None);
            };
            let Some(reply) = pending.try_take() else {
                self.turn()?;
                continue;
            };
            let refused = matches!(reply, Err(OperationError::NotSealed { .. } | OperationError::NotOldest { .. }));
            let refused = refused || matches!(reply, Err(OperationError::NoSuchSegment { .. }));
            if refused {
                self.model.log(log).changes.retain(|change| change.serial != serial);
            } else {
                let request = PendingOperation { log, serial, changes: changes.len(), reply: request };
                self.apply_result(&request, reply.clone())?;
            }
            return Ok(Some(reply));
        }
        broken("every command is answered", "an operation on a segment")
    }
}

impl OperationResponse {
    /// Discards the response. Returns `None` if it has not arrived.
    #[must_use]
    pub fn take_any(self) -> Option<()> {
        match self {
            OperationResponse::Truncate(mut pending) => pending.try_take().map(drop),
            OperationResponse::Trim(mut pending) | OperationResponse::Fence(mut pending) => {
                pending.try_take().map(drop)
            }
            OperationResponse::Seal(mut pending) => pending.try_take().map(drop),
            OperationResponse::Stats(mut pending) => pending.try_take().map(drop),
            OperationResponse::Verify(mut pending) => pending.try_take().map(drop),
            OperationResponse::Unfence(mut pending)
            | OperationResponse::Delete(mut pending)
            | OperationResponse::DeleteSegment(mut pending)
            | OperationResponse::RebuildIndex(mut pending) => pending.try_take().map(drop),
        }
    }
}

/// The end of the last batch that was sent before `serial`.
fn end_before(log: &super::model::LogModel, serial: u64) -> Offset {
    let mut log = log.clone();
    log.hold_before(serial);
    let of_before = log.held.iter().rfind(|held| held.sent.serial < serial);
    of_before.map_or(log.start, |held| held.end())
}

/// Builds the shard operation, its pending response, and its changes to the model.
fn operation_of(op: LogOp, offset: impl Fn(At) -> Offset) -> (Operation, OperationResponse, Vec<Change>) {
    match op {
        LogOp::Truncate(at) => {
            let (end, (reply, pending)) = (offset(at), pair());
            (Operation::Truncate { end, reply }, OperationResponse::Truncate(pending), vec![Change::Truncate(end)])
        }
        LogOp::Trim(at) => {
            let (start, (reply, pending)) = (offset(at), pair());
            (Operation::Trim { start, reply }, OperationResponse::Trim(pending), vec![Change::Trim(start)])
        }
        LogOp::Seal => {
            let (reply, pending) = pair();
            (Operation::Seal { at: None, reply }, OperationResponse::Seal(pending), Vec::new())
        }
        LogOp::SealAt(at) => {
            let (end, (reply, pending)) = (offset(at), pair());
            let changes = vec![Change::Truncate(end), Change::Fence(None)];
            (Operation::Seal { at: Some(end), reply }, OperationResponse::Seal(pending), changes)
        }
        LogOp::Fence(at) => {
            let (until, (reply, pending)) = (at.map(offset), pair());
            (Operation::Fence { until, reply }, OperationResponse::Fence(pending), vec![Change::Fence(until)])
        }
        LogOp::Unfence => {
            let (reply, pending) = pair();
            (Operation::Unfence { reply }, OperationResponse::Unfence(pending), vec![Change::Unfence])
        }
        LogOp::Delete => {
            let (reply, pending) = pair();
            (Operation::Delete { reply }, OperationResponse::Delete(pending), vec![Change::Delete])
        }
        LogOp::Stats => {
            let (reply, pending) = pair();
            (Operation::Stats { reply }, OperationResponse::Stats(pending), Vec::new())
        }
        LogOp::Verify => {
            let (reply, pending) = pair();
            (Operation::Verify { seq: None, reply }, OperationResponse::Verify(pending), Vec::new())
        }
    }
}

/// Checks a log's statistics against the model.
fn check_info(model: &Model, log: usize, info: &LogInfo, tolerant: bool) -> Checked {
    const PROMISE: &str = "statistics say what the log holds";
    let log = &model.logs[log];
    let reported = (info.bounds.start, info.bounds.end, info.epoch.0, info.fence);
    let wanted = (log.start, log.end(), log.epoch, log.fence);
    ensure(tolerant || reported == wanted, PROMISE, || format!("log {}: {reported:?} and not {wanted:?}", log.id))?;
    ensure(tolerant || info.failed.is_none(), PROMISE, || format!("{:?}", info.failed))?;
    let mut next: Option<(Seq, Offset)> = None;
    for segment in info.segments.iter().filter(|segment| segment.end > info.bounds.start) {
        let follows = next.is_none_or(|(seq, end)| seq < segment.seq && end == segment.base);
        let starts = next.is_some() || segment.base <= info.bounds.start;
        ensure(follows && starts, PROMISE, || format!("log {}: {:?}", log.id, info.segments))?;
        next = Some((segment.seq, segment.end));
    }
    let end = next.map_or(info.bounds.start, |(_, end)| end);
    ensure(end == info.bounds.end, PROMISE, || format!("log {}: {:?} for {reported:?}", log.id, info.segments))
}

impl Running {
    /// Whether this log has an outstanding operation.
    #[must_use]
    pub fn has_pending_operation(&self, log: usize) -> bool {
        self.operations.iter().any(|request| request.log == log)
    }
}

fn check_verified(verified: &strandline::Verified) -> Checked<()> {
    ensure(verified.corruption.is_empty(), "verification finds no corruption", || format!("{:?}", verified.corruption))
}
