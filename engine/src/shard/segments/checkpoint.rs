//! Bounds the memory of unsealed segments' indexes, and decides when to save them.

use super::Segments;
use crate::log::Log;
use crate::log::preallocation::BYTES_MIN;

use crate::segment::{checkpoint, index};
use crate::shard::context::Mailbox;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, shard_of};
use std::rc::Rc;
use std::sync::Arc;
use strandline_disk::{BLOCK, Disk, DiskError};

/// A checkpoint is due once the appended bytes reach both this many write-back buffers and this many checkpoint sizes.
const BUFFERS_APART: u64 = 2;
const SIZES_APART: u64 = 128;
/// A running store saves one index entry per this many bytes.
const INTERVAL_BYTES: u64 = 256 << 10;
/// Indexes collected per turn, few enough to delay no commit.
const LOGS_PER_TURN: usize = 16;

#[derive(Default)]
pub(crate) struct Checkpoints {
    /// The writer's byte count at the start of the last checkpoint.
    appended: u64,
    /// What a restart would have to scan beyond the appends since then.
    scanned: u64,
    size: u64,
    slot: bool,
    /// Whether the last checkpoint left entries out.
    was_sparse: bool,
    state: State,
    mailbox: Mailbox<Result<(), DiskError>>,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// The next log, and the records so far.
    Collecting(usize, Vec<u8>),
    Writing,
}

impl Segments {
    pub(crate) fn note_scanned(&mut self, bytes: u64) {
        self.checkpoints.scanned += bytes;
    }

    /// Takes a step towards the next checkpoint, given the bytes appended so far.
    pub(crate) fn checkpoint<D: Disk>(&mut self, core: &Core<D>, appended: u64) {
        let this = &mut self.checkpoints;
        let apart = || (BUFFERS_APART * core.cx.config.write_back_bytes() as u64).max(SIZES_APART * this.size);
        if matches!(this.state, State::Idle)
            && appended - this.appended + this.scanned >= apart()
            && !core.cx.is_closing()
        {
            (this.appended, this.scanned, this.was_sparse) = (appended, 0, true);
            this.state = State::Collecting(0, Vec::new());
        }
        let State::Collecting(next, records) = &mut this.state else { return };
        let end = (*next + LOGS_PER_TURN).min(core.logs.slots());
        (std::mem::replace(next, end)..end)
            .for_each(|slot| encode(records, &core.logs[core.logs.number_in(slot)], INTERVAL_BYTES));
        if end == core.logs.slots() {
            let records = std::mem::take(records);
            this.write(core, records);
        } else if !core.cx.has_tasks() {
            core.cx.woken().set();
        }
    }

    /// Saves the complete indexes, if anything has changed.
    pub(crate) fn checkpoint_for_close<D: Disk>(&mut self, core: &Core<D>, appended: u64) {
        let this = &mut self.checkpoints;
        if appended > this.appended || this.scanned > 0 || this.was_sparse {
            (this.appended, this.scanned, this.was_sparse) = (appended, 0, false);
            let mut records = Vec::new();
            core.logs.iter().for_each(|log| encode(&mut records, log, BLOCK as u64));
            this.write(core, records);
        }
    }

    pub(crate) fn checkpoint_completion(&mut self) -> Option<Result<(), DiskError>> {
        let result = self.checkpoints.mailbox.take()?;
        self.checkpoints.state = State::Idle;
        Some(result.inspect_err(|error| tracing::warn!(%error, "cannot save indexes; the next open will scan more")))
    }
}

impl Checkpoints {
    fn write<D: Disk>(&mut self, Core { cx, logs, .. }: &Core<D>, records: Vec<u8>) {
        (self.size, self.state) = (records.len() as u64, State::Idle);
        let Some(log) = logs.iter().next().filter(|_| !records.is_empty()) else { return };
        (self.slot, self.state) = (!self.slot, State::Writing);
        let (env, name, is_paced) = (cx.env(), (shard_of(&log.id, cx.config.shards), self.slot), !cx.is_closing());
        cx.spawn(&self.mailbox, async move {
            if env.disk.space()?.free
                < env.common.services.gauge.read().marks.soft + 2 * records.len() as u64 + BYTES_MIN
            {
                return Ok(()); // Records need the space more.
            }
            let _permit = env.descriptors.reserve(2).await?;
            checkpoint::write(&env.disk, is_paced.then_some(&env.common.services.scheduler), name, records).await
        });
    }
}

fn encode(records: &mut Vec<u8>, log: &Log<Admitted>, interval: u64) {
    if log.health.is_failed() || log.gate.is_truncating() {
        return; // The epoch on disk may differ.
    }
    let (epoch, idle) = (log.meta.epoch(), log.segments.idle_entry());
    if let Some(active) = log.segments.active() {
        checkpoint::encode(records, (active.uid, epoch), &active.index, Some(active.durable_end()), interval);
    } else if let Some((idle, known)) = idle.and_then(|idle| Some((idle, idle.known.as_deref()?))) {
        checkpoint::encode(records, (idle.uid, epoch), &known.index, known.end, interval);
    }
}

/// Lowers the limit of all indexes if the number of logs calls for it.
pub(crate) fn limit_indexes<D>(Core { cx, logs, .. }: &mut Core<D>) {
    let entries_max = index::entries_max(logs.len());
    if entries_max >= cx.index_entries_max.replace(entries_max) {
        return;
    }
    for number in logs.numbers() {
        let segments = &mut logs[number].segments;
        segments.active_mut().into_iter().for_each(|active| active.index.set_entries_max(entries_max));
        for known in segments.closed_mut().filter_map(|closed| closed.known.as_mut()) {
            Arc::make_mut(&mut Rc::make_mut(known).index).set_entries_max(entries_max);
        }
    }
}
