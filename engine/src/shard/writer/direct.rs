//! Makes staged writes durable by writing each straight to its segment.
//!
//! A lone write uses `RWF_DSYNC`. Writes submitted together form a group that shares one barrier where that is safe.
//! Any other plain write is followed by a sync of its own file.

use super::WriterCompletion;
use super::stage::StagedWrite;
use crate::config::{SyncMode, sabotaged};
use crate::id::Offset;
use crate::log::{Flight, Level, Log};
use crate::segment::active::Active;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::{Admitted, LogNumber};
use std::sync::atomic::Ordering;
use strandline_disk::{Disk, DiskError, Position, transfer};

/// Commits in flight when barriers are used: one being flushed and one being written. New appends form the next.
const GROUPS_MAX: usize = 2;

pub struct WriteDone {
    pub number: LogNumber,
    pub at: Position,
    pub group: Option<u64>,
    pub result: Result<(), DiskError>,
    flight: u64,
}

pub struct FlushDone {
    /// Each log's written end when the flush started.
    pub covered: Vec<(LogNumber, Offset, Position)>,
    pub result: Result<(), DiskError>,
    barrier: bool,
    started_ns: u64,
}

struct WriteGroup {
    id: u64,
    size: usize,
    completed: Vec<LogNumber>,
}

#[derive(Default)]
pub struct DirectPath {
    uses_barriers: bool,
    next_flight: u64,
    writes_in_flight: usize,
    /// The number of logs with an `RWF_DSYNC` write in flight.
    syncing_logs: usize,
    groups: Vec<WriteGroup>,
    flush_requests: Vec<LogNumber>,
    barrier_in_flight: bool,
}

impl DirectPath {
    pub fn new<D: Disk>(cx: &Context<D>) -> DirectPath {
        let allowed = cx.disk.capabilities().barrier.allowed || sabotaged!(cx.config, BarrierForAll);
        DirectPath {
            uses_barriers: allowed && matches!(cx.config.sync, SyncMode::Auto | SyncMode::Barrier),
            ..DirectPath::default()
        }
    }

    /// Whether a log with nothing in flight may start a write.
    pub fn has_capacity(&self) -> bool {
        !self.uses_barriers || self.groups.len() + self.syncing_logs < GROUPS_MAX
    }

    pub fn is_busy(&self) -> bool {
        self.writes_in_flight > 0 || self.barrier_in_flight
    }

    pub fn has_flush_requests(&self) -> bool {
        !self.flush_requests.is_empty()
    }

    /// A barrier on another file covers only direct overwrites of blocks that this process wrote and synced.
    fn shares_barrier<D>(&self, cx: &Context<D>, log: &Log<Admitted>) -> bool {
        let qualifies = |active: &Active| {
            (active.anchored && !log.next.is_inherited(active.id.seq) && active.file.is_direct())
                || sabotaged!(cx.config, BarrierForAll)
        };
        self.uses_barriers && log.segments.active().is_some_and(qualifies)
    }

    pub fn submit<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        writes: &mut Vec<StagedWrite>,
    ) {
        let cx = &core.cx;
        let alone = writes.len() == 1 && self.groups.is_empty() && cx.config.sync != SyncMode::Barrier;
        let (id, mut size) = (self.next_flight, 0);
        for StagedWrite { number, file, buffer, at, level, mut flight } in writes.drain(..) {
            let log = &mut core.logs[number];
            let group = (level == Level::Durable && !alone && self.shares_barrier(cx, log)).then_some(id);
            // `RWF_DSYNC` does not cover earlier plain writes; those need a flush.
            let dsync = level == Level::Durable
                && group.is_none()
                && cx.config.sync != SyncMode::PerFile
                && !has_plain_writes(log);
            size += usize::from(group.is_some());
            self.syncing_logs += usize::from(dsync && !is_syncing(log));
            (flight.number, flight.durable, flight.started_ns) = (self.next_flight, dsync, cx.now().boot_ns);
            if sabotaged!(cx.config, AnswerBeforeCompletion) {
                for staged in &mut flight.staged {
                    if let Some(answer) = staged.answer.take() {
                        answer.give(Ok(staged.receipt));
                    }
                }
            }
            log.appends.begin_write(flight);
            let (disk, flight, dsync) = (cx.disk.clone(), self.next_flight, dsync && !sabotaged!(cx.config, SkipFlush));
            self.next_flight += 1;
            self.writes_in_flight += 1;
            cx.spawn(mailbox, async move {
                // With `dsync`, this is the flush that a durable acknowledgement relies on.
                let (_, result) = transfer::write(&disk, &file, buffer, at, dsync).await;
                WriterCompletion::Written(WriteDone { number, at, group, result, flight })
            });
        }
        if size > 0 {
            self.groups.push(WriteGroup { id, size, completed: Vec::with_capacity(size) });
        }
    }

    pub fn note_written<D: Disk>(&mut self, core: &mut Core<D>, done: &WriteDone) {
        self.writes_in_flight -= 1;
        let log = &mut core.logs[done.number];
        if let Some(&Flight { durable, started_ns, .. }) = log.appends.complete_write(done.flight) {
            core.cx.siblings.removal.latencies.note(core.cx.now().boot_ns.saturating_sub(started_ns));
            self.syncing_logs -= usize::from(durable && !is_syncing(log));
        }
    }

    /// Requests a group's barrier once all its writes have completed.
    pub fn advance_group(&mut self, logs: &mut LogTable, number: LogNumber, id: u64) {
        let Some(index) = self.groups.iter().position(|group| group.id == id) else { return };
        let group = &mut self.groups[index];
        group.completed.push(number);
        if group.completed.len() == group.size {
            self.groups.swap_remove(index).completed.into_iter().for_each(|number| self.request_flush(logs, number));
        }
    }

    pub fn request_flush(&mut self, logs: &mut LogTable, number: LogNumber) {
        let log = &mut logs[number];
        if !log.health.is_failed() && log.segments.active().is_some() && log.appends.request_flush() {
            self.flush_requests.push(number);
        }
    }

    pub fn start_flushes<D: Disk>(&mut self, core: &mut Core<D>, mailbox: &Mailbox<WriterCompletion>) -> bool {
        let (mut sharing, mut started) = (Vec::new(), false);
        for number in std::mem::take(&mut self.flush_requests) {
            let shares = self.shares_barrier(&core.cx, &core.logs[number]);
            // A flush in flight may have started before the last write completed.
            if core.logs[number].appends.is_flushing() || (shares && self.barrier_in_flight) {
                self.flush_requests.push(number);
            } else if shares {
                sharing.push(number);
            } else {
                started |= start_flush(core, mailbox, &[number], false);
            }
        }
        let barrier = start_flush(core, mailbox, &sharing, true);
        self.barrier_in_flight |= barrier;
        started || barrier
    }

    pub fn note_flushed<D: Disk>(&mut self, core: &mut Core<D>, done: &FlushDone) {
        core.cx.siblings.removal.latencies.note(core.cx.now().boot_ns.saturating_sub(done.started_ns));
        self.barrier_in_flight &= !done.barrier;
        done.covered.iter().for_each(|(number, ..)| core.logs[*number].appends.end_flush());
    }
}

/// Starts one flush for these logs. Returns false if none needs it.
fn start_flush<D: Disk>(
    core: &mut Core<D>,
    mailbox: &Mailbox<WriterCompletion>,
    logs: &[LogNumber],
    barrier: bool,
) -> bool {
    let (mut covered, mut file) = (Vec::with_capacity(logs.len()), None);
    for &number in logs {
        let log = &mut core.logs[number];
        let active = log.segments.active().filter(|active| active.unflushed_bytes() > 0);
        log.appends.take_flush_request(active.is_some());
        if let Some(active) = active {
            covered.push((number, log.appends.written_end(), active.written_end()));
            file = Some(active.file.clone());
        }
    }
    let Some(file) = file else { return false };
    let (env, started_ns) = (core.cx.env(), core.cx.now().boot_ns);
    env.queue.counters.flushes.fetch_add(1, Ordering::Relaxed);
    env.queue.counters.barriers.fetch_add(u64::from(barrier), Ordering::Relaxed);
    core.cx.spawn(mailbox, async move {
        // Plain writes are acknowledged as durable only after this.
        let result = match barrier {
            _ if sabotaged!(env.config, SkipFlush) => Ok(()),
            true => transfer::barrier(&env.disk, &file).await,
            false => transfer::sync(&env.disk, &file).await,
        };
        WriterCompletion::Flushed(FlushDone { covered, result, barrier, started_ns })
    });
    true
}

fn is_syncing(log: &Log<Admitted>) -> bool {
    log.appends.flights().iter().any(|flight| flight.durable && !flight.completed)
}

fn has_plain_writes(log: &Log<Admitted>) -> bool {
    log.appends.is_flushing() || log.has_unflushed() || log.appends.flights().iter().any(|flight| !flight.durable)
}
