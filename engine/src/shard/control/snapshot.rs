//! Hard-links a log's closed segments into a snapshot. From then on those files are only read and unlinked.

use super::runner::{Blocks, Outcome, Reply, Runner};
use crate::error::OperationError;
use crate::format::remote_edit::UploadState;
use crate::format::segment::DATA_START;
use crate::id::{Offset, Seq};
use crate::layout;
use crate::log::Log;
use crate::manifest::segment_map::SegmentMap;
use crate::manifest::state::{Closing, LogRecord, Opening, SegmentRecord, Stage};
use crate::remote::Location;
use crate::segment::closed::Closed;
use crate::shard::catalog::snapshot::open_snapshot;
use crate::shard::context::descriptors::Descriptors;
use crate::shard::protocol::{Linked, OperationResult};
use std::ops::Range;
use strandline_disk::{Directory, Disk, DiskError, Errno, Name, transfer};

impl<D: Disk> Runner<'_, D> {
    pub(crate) fn link(&mut self, snapshot: Name, earlier: SegmentMap, reply: Reply<Linked>) {
        self.segments.cancel_shrinks(self.number, |_| true);
        let ((closed, stopped_by), env) = (self.linkable(), self.core.cx.env());
        let Log { meta, shared, appends, next, gate, .. } = self.log_mut();
        gate.set_linking(true);
        let written_end = appends.written_end();
        let last_seq = next.seq().and_then(|next| next.get().checked_sub(1)).and_then(Seq::new);
        let replica = shared.replica.with(|replica| replica.clone());
        let (start, epoch, fence, cleaned) = (meta.start(), meta.epoch(), meta.fence(), meta.cleaned());
        let incarnation = shared.lineage.incarnation();
        let mut record = LogRecord { start, epoch, fence, last_seq, replica, incarnation, ..LogRecord::default() };
        record.begin_restored_epoch();
        self.spawn(Blocks::Operations, async move {
            let linked = link_all(&env.disk, &env.descriptors, &snapshot, &closed, &earlier).await.map(|run| {
                let Range { start: base, end } = run.offsets.unwrap_or(start..start);
                record.segments = run.segments;
                record.start = start.max(base);
                record.cleaned = cleaned.map(|cleaned| cleaned.below(end));
                record.replica.truncate(end);
                record.replica.trim(record.start);
                let unreadable = run.unreadable.map(|error| match base > start {
                    true => error.with_note(format!("so the copy starts only at offset {base}")),
                    false => error,
                });
                Linked {
                    record,
                    end,
                    stopped_by: unreadable.map(OperationError::from).or(stopped_by),
                    has_more: end < written_end,
                }
            });
            Outcome::Linked(linked, reply)
        });
    }

    /// The longest contiguous run of oldest segments that can be linked, and what ended it early.
    fn linkable(&self) -> (Vec<Closed>, Option<OperationError>) {
        let (log, mut run) = (self.log(), Vec::<Closed>::new());
        for closed in log
            .segments
            .closed()
            .iter()
            .filter(|closed| !log.segments.is_idle(closed.id.seq) && closed.end > log.meta.start())
        {
            if closed.base > run.last().map_or(log.meta.start(), |last| last.end) {
                break; // Recovery could not read the segment in between.
            }
            // Its footer is still to be written.
            if !closed.sealed && !closed.fenced {
                let error = self.segments.seal_error(self.number, &closed.id);
                return (run, error.or(Some(OperationError::NotSealed { segment: closed.id.clone() })));
            }
            run.push(closed.unopened());
        }
        (
            run,
            log.health
                .unreadable()
                .map(|failure| OperationError::LogFailed { log: log.id.clone(), failure: Box::new(failure.clone()) }),
        )
    }
}

/// The segments that were linked.
#[derive(Default)]
struct Run {
    segments: SegmentMap,
    offsets: Option<Range<Offset>>,
    /// Why the other segments were not linked.
    unreadable: Option<DiskError>,
}

impl Run {
    fn push(&mut self, closed: &Closed, record: SegmentRecord) {
        self.segments.insert(closed.id.seq, record);
        self.offsets = Some(self.offsets.as_ref().map_or(closed.base, |offsets| offsets.start)..closed.end);
    }
}

/// Whether a segment is unchanged since it was linked as `record`.
fn is_current(record: &SegmentRecord, closed: &Closed) -> bool {
    let Stage::Sealed { opening, closing } = record.stage else { return false };
    closed.sealed
        && (record.uid, record.generation, record.size) == (closed.uid, closed.generation, closed.size)
        && (opening.base, closing.end) == (closed.base, closed.end)
}

/// Links the oldest run of readable segments. A log cannot have a hole.
async fn link_all<D: Disk>(
    disk: &D,
    descriptors: &Descriptors,
    snapshot: &Name,
    closed: &[Closed],
    earlier: &SegmentMap,
) -> OperationResult<Run> {
    // The snapshot directory and its parent, both segment directories, and the file.
    let _permit = descriptors.reserve(5).await?;
    let snapshot_dir = open_snapshot(disk, snapshot).await?;
    let mut run = Run::default();
    for closed in closed {
        if let Some(record) = earlier.get(&closed.id.seq).filter(|record| is_current(record, closed)) {
            run.push(closed, *record);
            continue;
        }
        let mut staged = stage(disk, closed).await;
        let copy = match &staged {
            Err(error) if !error.is_out_of_descriptors() => readable_copy(disk, closed).await,
            _ => None,
        };
        if let Some(copy) = &copy {
            staged = stage(disk, copy).await;
        }
        let closed = copy.as_ref().unwrap_or(closed);
        match staged {
            Ok(stage) => run.push(closed, link_one(disk, &snapshot_dir, closed, stage).await?),
            Err(error) if error.is_out_of_descriptors() => return Err(error.into()),
            Err(error) => {
                run.unreadable.get_or_insert(error);
                if run.offsets.is_some() {
                    break;
                }
            }
        }
    }
    match run.unreadable {
        Some(error) if run.offsets.is_none() => Err(error.into()),
        _ => Ok(run),
    }
}

/// The segment as it is in the bucket, to which reads fall back too.
async fn readable_copy<D: Disk>(disk: &D, closed: &Closed) -> Option<Closed> {
    let mut copy = closed.remote_copy()?;
    copy.latest.client_ms = Some(copy.load(disk).await.ok()?.index.client_time_max_ms());
    Some(copy)
}

async fn link_one<D: Disk>(
    disk: &D,
    snapshot_dir: &Directory,
    closed: &Closed,
    stage: Stage,
) -> Result<SegmentRecord, DiskError> {
    let Closed { uid, generation, size, look_ahead, .. } = *closed;
    // A restored copy may have different extents.
    let record =
        SegmentRecord { uid, generation, size, look_ahead, written: false, stage, tier: UploadState::default() };
    if let Some(evicted) = &closed.evicted {
        let client_time_max_ms = closed.latest.client_ms.flatten().unwrap_or(i64::MIN);
        return Ok(SegmentRecord {
            tier: UploadState { location: Location::Remote, term: evicted.term, client_time_max_ms },
            ..record
        });
    }
    let (name, file) = (layout::directory_name(&closed.id), layout::data_file_name(closed.generation));
    let from = transfer::open_directory(disk, &disk.root(), &name).await?;
    // It exists if an earlier version of the segment, or of its log, was linked.
    let exists = match transfer::create_directory(disk, snapshot_dir, &name).await {
        Err(error) if error.errno == Errno::EXIST => true,
        created => created.map(|()| false)?,
    };
    let to = transfer::open_directory(disk, snapshot_dir, &name).await?;
    if exists
        && let Err(error) = transfer::unlink(disk, &to, &file).await
        && !error.is_absent()
    {
        return Err(error);
    }
    transfer::link(disk, (&from, &file), (&to, &file)).await?;
    // The link must be durable before the snapshot marker. The parent is synced when the snapshot ends.
    transfer::sync_directory(disk, &to).await?;
    Ok(record)
}

/// The manifest stage of a closed segment.
async fn stage<D: Disk>(disk: &D, closed: &Closed) -> Result<Stage, DiskError> {
    let opening = Opening { base: closed.base, opened_at_ms: closed.opened_at_ms };
    let Closed { end, logical_bytes, sealed_at_ms, latest, .. } = *closed;
    if let Some(last_store_time_ms) = latest.store_ms.filter(|_| closed.evicted.is_some()) {
        // A snapshot must not need the bucket, and nothing depends on the exact first time.
        let first_store_time_ms = opening.opened_at_ms.min(last_store_time_ms);
        let closing = Closing { end, logical_bytes, first_store_time_ms, last_store_time_ms, sealed_at_ms };
        return Ok(Stage::Sealed { opening, closing });
    }
    let loaded = closed.load(disk).await?;
    if !closed.sealed {
        return Ok(Stage::Fenced { opening, end: closed.end, position: loaded.data_end });
    }
    let (first_store_time_ms, last_store_time_ms) = loaded.index.store_times_ms();
    let closing = Closing {
        end,
        logical_bytes: loaded.data_end.since(DATA_START),
        first_store_time_ms,
        last_store_time_ms,
        sealed_at_ms,
    };
    Ok(Stage::Sealed { opening, closing })
}
