//! The I/O of write-back: a backlog goes to its segment, to the spill file, or to a rescue file.

use super::spill::Member;
use crate::config::sabotaged;
use crate::format::journal::{Entry, FrameBuilder, JournalHeader};
use crate::journal::extents;
use crate::journal::file::{self, JournalFile, Kind};
use crate::journal::rescue::RescueWriter;
use crate::journal::roster;
use crate::log::backlog::Image;
use crate::log::spilled::{Extent, Spilled};
use crate::route::Destination;
use crate::scheduler::window::WritePermit;
use crate::scheduler::write_back::Ticket;
use crate::segment::source::SegmentSource;
use crate::shard::context::{Env, Turn};
use futures_channel::oneshot;
use futures_util::future::{Either, select};
use std::pin::pin;
use strandline_disk::{BLOCK, Disk, DiskError, File, Name, Position, transfer};

const PIECE_BYTES_MAX: usize = 1 << 20;
const SMALL_BYTES: usize = 128 << 10;

/// Waits for the commit in flight. A small write does not delay it on a drive that has no cache to flush.
async fn yield_to_commit<D: Disk>(env: &Env<D>, ticket: &Ticket, image: &Image) {
    if env.has_volatile_cache() || image.bytes() > SMALL_BYTES {
        ticket.after_commit().await;
    }
}

/// Waits for space in the window. A job that is hurried meanwhile moves to the urgent one.
async fn admit<D>(env: &Env<D>, ticket: &Ticket, bytes: usize) -> WritePermit {
    if let Either::Right((permit, _)) = select(pin!(ticket.hurried()), pin!(env.window.admit(bytes))).await {
        return permit;
    }
    env.urgent_window.admit(bytes).await
}

/// Waits for credit, and returns the length of the write at `at`. Pieces are about equal, and
/// end on the file system's blocks if they can.
async fn next_piece<D: Disk>(env: &Env<D>, image: &Image, ticket: &Ticket, at: Position) -> usize {
    let left = image.span.end.block_ceiling(BLOCK).since(at) as usize;
    let buffer_max = PIECE_BYTES_MAX.min((env.disk.pool().largest() / 32).next_multiple_of(BLOCK));
    let window = if ticket.is_hurried() { &env.urgent_window } else { &env.window };
    let pieces = left.div_ceil(window.piece_bytes(image.bytes()));
    let granted = ticket.take(left.div_ceil(pieces).next_multiple_of(BLOCK).min(buffer_max)).await;
    let end = at.plus(granted).block_ceiling(env.disk.block_bytes());
    (end.since(at) as usize).min(left).min(buffer_max)
}

/// Returns false if the flush of another file failed meanwhile, which may have dropped these writes.
pub(crate) async fn write_back<D: Disk>(
    env: &Env<D>,
    file: &File,
    is_prewritten: bool,
    image: &Image,
    ticket: &Ticket,
) -> Result<bool, DiskError> {
    let (disk, seen) = (&env.disk, env.common.failures.count());
    let (mut at, end) = (image.span.start, image.span.end.block_ceiling(BLOCK));
    // After the sync, the journal's tail may pass these batches.
    let mut needs_sync = !sabotaged!(env.config, TailBeforeSync);
    // Only a flush, or the file system's commit of converted extents, is worth sharing.
    let shares_sync = env.has_volatile_cache() || (!is_prewritten && disk.commits_in_order());
    while at < end {
        let length = next_piece(env, image, ticket, at).await;
        let _permit = admit(env, ticket, length).await;
        let mut buffer = transfer::take_buffer(disk, length).await;
        image.copy_to(at, &mut buffer);
        env.offload.apply(&mut buffer);
        yield_to_commit(env, ticket, image).await;
        // A durable write covers only its own bytes, so it replaces the sync only if it is the only piece.
        let is_whole = !shares_sync && at == image.span.start && at.plus(length) == end;
        transfer::write(disk, file, buffer, at, is_whole && std::mem::take(&mut needs_sync)).await.1?;
        env.queue.counters.writes.note(Destination::WriteBack, length);
        at = at.plus(length);
    }
    if needs_sync && shares_sync {
        ticket.unsynced(image.bytes(), sync(env, file, ticket)).await?;
    } else if needs_sync {
        yield_to_commit(env, ticket, image).await;
        transfer::sync(disk, file).await?;
    }
    Ok(env.confirm_flushes_since(seen).await.is_ok())
}

/// Syncs a job's file, and does not wait for the periodic checkpoint once the job is hurried.
async fn sync<D: Disk>(env: &Env<D>, file: &File, ticket: &Ticket) -> Result<(), DiskError> {
    match select(pin!(env.sync_in_background(file, Turn::Any)), pin!(ticket.hurried())).await {
        Either::Left((result, _)) => result,
        Either::Right(((), synced)) => {
            env.checkpoint.hurry();
            synced.await
        }
    }
}

/// Writes the frame at `lsn` of the spill file, after its new tail if there is one. Returns the file's header and the
/// frame's length.
pub(crate) async fn spill<D: Disk>(
    env: &Env<D>,
    JournalFile { file, mut header }: JournalFile,
    (tail, lsn): (Option<u64>, u64),
    members: &[Member],
    ticket: &Ticket,
) -> Result<(JournalHeader, usize), DiskError> {
    let (disk, seen) = (&env.disk, env.common.failures.count());
    if let Some(tail) = tail {
        header.tail = tail;
        // Durable before the freed space is reused, or replay would start at an overwritten frame.
        transfer::write(disk, &file, file::header_buffer(disk, &header).await, Position(0), true).await.1?;
        env.confirm_flushes_since(seen).await?;
    }
    let bytes: usize = members.iter().map(|member| member.entry.length).sum();
    let mut unpaid = bytes;
    while unpaid > 0 {
        unpaid -= ticket.take(unpaid).await;
    }
    let _permit = admit(env, ticket, bytes).await;
    let (mut buffer, mut builder) = (transfer::take_buffer(disk, header.frame_bytes).await, FrameBuilder::default());
    for Member { entry, image, .. } in members {
        image.copy_to(entry.position, &mut builder.space(&mut buffer)[..entry.length]);
        builder.push(*entry);
    }
    let length = builder.finish(&mut buffer, header.salt, lsn, lsn);
    buffer.set_length(length);
    ticket.after_commit().await;
    // After this the journal's tail may pass these batches.
    transfer::write(disk, &file, buffer, header.position(lsn), !sabotaged!(env.config, TailBeforeSpill)).await.1?;
    env.queue.counters.writes.note(Destination::Spill, length);
    env.confirm_flushes_since(seen).await.map(|()| (header, length))
}

/// A backlog's spilled extents with their bytes.
pub(crate) type Loaded = Result<Vec<(Extent, Vec<u8>)>, DiskError>;

/// Reads the spilled parts of several backlogs together, and sends each to its job.
pub(crate) async fn load_spilled<D: Disk>(disk: &D, requests: Vec<(Spilled, oneshot::Sender<Loaded>)>) {
    let ranges = Vec::from_iter(requests.iter().flat_map(|(spilled, _)| &spilled.extents).map(Extent::range));
    let Some((Spilled { file, .. }, _)) = requests.first() else { return };
    let mut parts = extents::read_all(&SegmentSource::new(disk, file), &ranges).await.into_iter();
    for (spilled, job) in requests {
        let loaded = Vec::from_iter(spilled.extents.into_iter().zip(&mut parts));
        let _ = job.send(loaded.into_iter().map(|(extent, bytes)| Ok((extent, bytes?))).collect());
    }
}

/// Copies a log's backlogs into a journal file of its own, which the next open replays.
pub(crate) async fn rescue<D: Disk>(env: &Env<D>, journal: JournalHeader, images: &[Image]) -> Result<Name, DiskError> {
    let (disk, seen) = (&env.disk, env.common.failures.count());
    let _permit = env.descriptors.reserve(2).await?;
    let name = file::create(disk, Kind::Rescue, async |file| {
        let mut writer = RescueWriter::new(disk, file, journal);
        for image in images {
            for (position, header) in image.batches() {
                let length = header.total_length();
                let entry = Entry { uid: image.uid, position, length, epoch: header.epoch, end: header.end };
                writer.push(entry, |space| image.copy_to(position, space)).await?;
            }
        }
        writer.finish().await
    })
    .await?;
    if let Err(source) = env.confirm_flushes_since(seen).await {
        file::remove(disk, &name).await;
        return Err(source);
    }
    // The file keeps the records even if the manifest has failed too.
    _ = roster::list(&env.edits, &name).await;
    Ok(name)
}
