//! Statistics, verification and index rebuilds.

use super::runner::{Blocks, Outcome, Reply, Runner};
use crate::config::CheckedConfig;
use crate::error::OperationError;
use crate::format::segment::DATA_START;
use crate::id::Seq;
use crate::log::Log;
use crate::log::shared::Bounds;
use crate::segment::closed::Closed;
use crate::segment::index::{ENTRIES_MIN, SegmentIndex};
use crate::segment::scan::Scanner;
use crate::segment::scrub::Target;
use crate::segment::seal;
use crate::segment::source::{SegmentSource, open_file};
use crate::segment::unopened::Unopened;
use crate::shard::context::descriptors::Descriptors;
use crate::shard::protocol::{Admitted, Corruption, LogInfo, OperationResult, SegmentInfo, SegmentState, Verified};
use strandline_disk::{Disk, OpenFile};

pub(crate) fn log_info(log: &Log<Admitted>, config: &CheckedConfig) -> LogInfo {
    let idle_bytes =
        |seq| log.segments.idle().filter(|idle| idle.seq == seq).map(|idle| idle.end_position.since(DATA_START));
    let closed = log.segments.closed().iter().map(|closed| SegmentInfo {
        seq: closed.id.seq,
        generation: closed.generation,
        state: state_of(log, closed),
        base: closed.base,
        end: closed.end,
        byte_size: idle_bytes(closed.id.seq).unwrap_or(closed.logical_bytes),
        file_bytes: if closed.evicted.is_some() {
            0
        } else if closed.sealed {
            closed.size
        } else {
            closed.allocated
        },
        opened_at_ms: closed.opened_at_ms,
        sealed_at_ms: closed.sealed.then_some(closed.sealed_at_ms),
    });
    let end = log.appends.durable_end();
    let active = log.segments.active().map(|active| SegmentInfo {
        seq: active.id.seq,
        generation: active.generation,
        state: SegmentState::Active,
        base: active.base,
        end,
        byte_size: active.logical_bytes(),
        file_bytes: active.allocated(),
        opened_at_ms: active.opened_at_ms,
        sealed_at_ms: None,
    });
    LogInfo {
        id: log.id.clone(),
        bounds: Bounds { start: log.meta.start(), end, written_end: log.appends.written_end() },
        epoch: log.meta.epoch(),
        fence: log.meta.fence(),
        pinned: log.held_from(),
        failed: log.health.failure().cloned(),
        cleaned: log.meta.cleaned(),
        segment_max_age_ms: log.segment_max_age(config).map(|age| age.as_millis().try_into().unwrap_or(u64::MAX)),
        segments: closed.chain(active).collect(),
    }
}

/// The size at which the newest segment rolls, or else that of the next one.
pub(crate) fn segment_bytes(log: &Log<Admitted>, config: &CheckedConfig) -> u64 {
    let idle = log.segments.closed().iter().next_back().filter(|closed| !closed.sealed).map(|closed| closed.size);
    let current = log.segments.active().map(|active| active.size).or(idle);
    current.unwrap_or_else(|| log.next_segment_bytes(config))
}

pub(crate) fn state_of(log: &Log<Admitted>, closed: &Closed) -> SegmentState {
    match closed.sealed {
        true => SegmentState::Sealed,
        false if log.segments.is_idle(closed.id.seq) => SegmentState::Active,
        false if closed.is_damaged() => SegmentState::Damaged,
        false => SegmentState::Closed,
    }
}

/// A segment's file. The scrubber asks again after reading it, in case it was removed or replaced.
pub(crate) fn scrub_target(log: &Log<Admitted>, seq: Seq) -> OperationResult<Target> {
    if log.meta.is_deleted() {
        return Err(OperationError::NoSuchLog { log: log.id.clone() });
    }
    let closed = stored_parts(log).find(|part| part.id.seq == seq).or_else(|| log.segments.get(seq).cloned());
    let closed = closed.ok_or_else(|| OperationError::NoSuchSegment { segment: log.segment_id(seq) })?;
    Ok(Target { unsealed: (!closed.sealed).then(|| log.meta.epoch()), ..Target::from(&closed) })
}

/// What the files of the rolled segment with a backlog, and of the active segment, hold durably.
fn stored_parts(log: &Log<Admitted>) -> impl Iterator<Item = Closed> {
    let segments = log.rolled.iter().map(|rolled| &rolled.segment).chain(log.segments.active());
    segments.map(|segment| {
        let (backlog, end) = log.backlog_of(segment, log.appends.durable_end());
        let (position, end) = backlog.start().unwrap_or((segment.durable_end(), end));
        let empty = Closed::empty(&Unopened::from(segment), segment.base, segment.opened_at_ms);
        Closed { end, logical_bytes: position.since(DATA_START), ..empty }
    })
}

impl<D: Disk> Runner<'_, D> {
    pub(super) fn verify(&mut self, seq: Option<Seq>, reply: Reply<Verified>) {
        let (log, env) = (self.log(), self.core.cx.env());
        let is_stored = |closed: &&Closed| log.rolled.as_ref().is_none_or(|rolled| rolled.segment.uid != closed.uid);
        let segments = log.segments.closed().iter().filter(is_stored).map(Closed::unopened).chain(stored_parts(log));
        let targets: Vec<_> =
            segments.filter(|closed| seq.map_or(closed.evicted.is_none(), |seq| seq == closed.id.seq)).collect();
        if let Some(seq) = seq.filter(|_| targets.is_empty()) {
            return reply.give(Err(OperationError::NoSuchSegment { segment: log.segment_id(seq) }));
        }
        self.spawn(Blocks::AppendsAndOperations, async move {
            Outcome::Verified(verify_all(&env.disk, &env.descriptors, targets).await, reply)
        });
    }

    pub(super) fn rebuild_index(&mut self, seq: Seq, reply: Reply<()>) {
        let (closed, env) = match self.log().local_segment(seq) {
            Ok(closed) => (closed.unopened(), self.core.cx.env()),
            Err(error) => return reply.give(Err(error)),
        };
        self.spawn(Blocks::AppendsAndOperations, async move {
            Outcome::Reindexed(seq, write_index(&env.disk, &env.descriptors, &closed).await, reply)
        });
    }
}

async fn verify_all<D: Disk>(disk: &D, descriptors: &Descriptors, targets: Vec<Closed>) -> OperationResult<Verified> {
    let mut verified = Verified::default();
    for closed in targets {
        let _permit = descriptors.reserve(2).await?;
        let source = closed.source(disk).await?;
        let scanner = Scanner::new(source, &closed.expected(), SegmentIndex::new(ENTRIES_MIN));
        let found = scanner.ending_at(closed.data_end()).run().await?;
        verified.segments += 1;
        verified.batches += found.batches;
        verified.corruption.extend(found.damage.into_iter().map(|damage| Corruption::of(&closed.id, damage)));
    }
    Ok(verified)
}

async fn write_index<D: Disk>(disk: &D, descriptors: &Descriptors, closed: &Closed) -> OperationResult<()> {
    let _permit = descriptors.reserve(2).await?;
    let file = open_file(disk, &closed.id, closed.generation, OpenFile::Existing).await?;
    let found = closed.scan(SegmentSource::new(disk, &file)).await?;
    if let Some(damage) = found.damage.first() {
        return Err(OperationError::Damaged { segment: closed.id.clone(), position: damage.position });
    }
    let footer = closed.footer(&found, closed.sealed_at_ms);
    Ok(seal::write(disk, (&file, closed.size), &found.index, footer, true).await?)
}
