//! The I/O of write-back: a backlog goes to its segment, or to a rescue file if that has failed.

use crate::config::sabotaged;
use crate::format::journal::{Entry, FrameBuilder, JournalHeader, RING_START};
use crate::journal::file::{self, Kind};
use crate::log::backlog::Image;
use crate::scheduler::write_back::Ticket;
use crate::shard::context::Env;
use strandline_disk::{BLOCK, Disk, DiskError, File, Name, transfer};

const PIECE_BYTES_MAX: usize = 1 << 20;

/// Returns false if the flush of another file failed meanwhile, which may have dropped these writes.
pub async fn write_back<D: Disk>(env: &Env<D>, file: &File, image: &Image, ticket: &Ticket) -> Result<bool, DiskError> {
    let (disk, seen) = (&env.disk, env.siblings.failures.count());
    let (mut at, end) = (image.span.start, image.span.end.block_ceiling(BLOCK));
    while at < end {
        let length = ticket
            .take(
                (end.since(at) as usize).min(PIECE_BYTES_MAX).min((disk.pool().largest() / 32).next_multiple_of(BLOCK)),
            )
            .await;
        let mut buffer = transfer::take_buffer(disk, length).await;
        image.copy_to(at, &mut buffer);
        ticket.after_commit().await;
        transfer::write(disk, file, buffer, at, false).await.1?;
        at = at.plus(length);
    }
    // After this the journal's tail may pass these batches.
    if !sabotaged!(env.config, TailBeforeSync) {
        ticket.after_commit().await;
        transfer::sync(disk, file).await?;
    }
    env.flushes.wait().await;
    Ok(env.siblings.failures.count() == seen)
}

/// Copies a backlog into a journal file of its own, which the next open replays.
pub async fn rescue<D: Disk>(env: &Env<D>, journal: JournalHeader, image: &Image) -> Result<Name, DiskError> {
    let (disk, seen, salt) = (&env.disk, env.siblings.failures.count(), env.disk.random() as u64);
    let _permit = env.descriptors.reserve(2).await?;
    let name = file::create(disk, Kind::Rescue, async |file| {
        let (mut chunks, mut builder, mut lsn) = (image.chunks.iter().peekable(), FrameBuilder::default(), 0);
        loop {
            // An empty last frame shows that those before it were complete.
            let is_last = chunks.peek().is_none();
            let mut buffer = transfer::take_buffer(disk, journal.frame_bytes).await;
            while let Some(chunk) = chunks.next_if(|chunk| chunk.length() <= builder.space(&mut buffer).len()) {
                let (position, length) = (chunk.span().start, chunk.length());
                image.copy_to(position, &mut builder.space(&mut buffer)[..length]);
                builder.push(Entry {
                    uid: image.uid,
                    position,
                    length,
                    epoch: chunk.batches()[0].header.epoch,
                    end: chunk.end(),
                });
            }
            let length = builder.finish(&mut buffer, salt, lsn, lsn);
            buffer.set_length(length);
            transfer::write(disk, file, buffer, RING_START.plus(lsn as usize), false).await.1?;
            lsn += length as u64;
            if is_last {
                break;
            }
        }
        let header = JournalHeader { salt, capacity: lsn.max(journal.frame_bytes as u64), tail: 0, ..journal };
        transfer::truncate(disk, file, header.file_bytes()).await.map(|()| header)
    })
    .await?;
    env.flushes.wait().await;
    let Some((_, source)) = env.siblings.failures.since(seen) else { return Ok(name) };
    file::remove(disk, &name).await;
    Err(source)
}
