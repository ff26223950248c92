//! The I/O of write-back: a backlog goes to its segment, or to a rescue file if that has failed.

use crate::config::sabotaged;
use crate::format::journal::{Entry, JournalHeader};
use crate::journal::file::{self, Kind};
use crate::journal::rescue::RescueWriter;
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
    let (disk, seen) = (&env.disk, env.siblings.failures.count());
    let _permit = env.descriptors.reserve(2).await?;
    let name = file::create(disk, Kind::Rescue, async |file| {
        let mut writer = RescueWriter::new(disk, file, journal);
        for (position, header) in image.batches() {
            let entry =
                Entry { uid: image.uid, position, length: header.total_length(), epoch: header.epoch, end: header.end };
            writer.push(entry, |space| image.copy_to(position, space)).await?;
        }
        writer.finish().await
    })
    .await?;
    env.flushes.wait().await;
    let Some((_, source)) = env.siblings.failures.since(seen) else { return Ok(name) };
    file::remove(disk, &name).await;
    Err(source)
}
