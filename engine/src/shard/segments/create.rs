//! Creates a segment's file, or takes a spare one.
//!
//! The file and its names become durable first, then the manifest records it as prepared, and only then may it take
//! records. Otherwise an acknowledged record could be in a file that nothing refers to.

use super::release::release_unused;
use crate::config::{Preallocate, sabotaged};
use crate::format::manifest::Edit;
use crate::format::segment::{SegmentHeader, SegmentState};
use crate::host::Refusal;
use crate::id::{Epoch, Generation, Offset, SegmentId, Uid};
use crate::layout;
use crate::log::{FillControl, FillStep};
use crate::manifest::ManifestError;
use crate::removal::pool::recycle;
use crate::removal::pool::reuse;
use crate::removal::space::pressure::Stage;
use crate::segment::active::PreparedFile;
use crate::segment::closed::open_file;
use crate::segment::survey;
use crate::segment::unopened::Unopened;
use crate::shard::context::Env;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::rc::Rc;
use strandline_disk::{Access, BLOCK, Directory, Disk, DiskError, Errno, File, OpenFile, Position, Verb, transfer};

/// How much one write of a burst fills with zeros, in bytes.
const FILL_PIECE_BYTES: u64 = 1 << 20;

/// The largest burst, in bytes: an append that meets it waits for about 45 ms.
pub const BURST_BYTES_MAX: u64 = 24 << 20;

/// Why the next segment could not be made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrepareError {
    /// The disk failed.
    Disk(DiskError),
    /// The manifest did not take it.
    Manifest(ManifestError),
    /// The host did not want it.
    Host(Refusal),
    /// There are no segment numbers left.
    Exhausted,
}

impl From<DiskError> for PrepareError {
    fn from(source: DiskError) -> PrepareError {
        PrepareError::Disk(source)
    }
}

pub struct Creator<D> {
    pub env: Rc<Env<D>>,
    pub epoch: Epoch,
    pub size: u64,
    pub fill: Rc<FillControl>,
}

impl<D: Disk> Creator<D> {
    /// Opens the file that was made ahead and let go of; makes `next` where there is none. One that cannot be opened holds nothing: another is
    /// made, and it is given up with the edit of that: the next open could not tell that it holds nothing.
    pub async fn open_or_create(
        &self,
        ahead: Option<Unopened>,
        next: Option<SegmentId>,
    ) -> Result<PreparedFile, PrepareError> {
        if let Some(ahead) = &ahead {
            let permit = self.env.descriptors.reserve(2).await?;
            match ahead.open(&self.env.disk).await {
                Ok(prepared) => return Ok(prepared),
                Err(error) if error.is_out_of_descriptors() => return Err(error.into()),
                Err(error) => tracing::warn!(%error, "a file that was made ahead cannot be opened: another is made"),
            }
            drop(permit);
        }
        self.make(next.ok_or(PrepareError::Exhausted)?, ahead).await
    }

    /// Makes a segment in place of another, if there is one.
    async fn make(&self, mut segment: SegmentId, replaced: Option<Unopened>) -> Result<PreparedFile, PrepareError> {
        // It may know the file that the last attempt made, whatever it answered: then the next open uses that, and its name has to last.
        if let Some(error) = self.env.edits.refusal() {
            return Err(PrepareError::Manifest(error));
        }
        // Until the manifest knows it, nobody may take its directory for a stray.
        let ((header, file, written), _claim) = loop {
            let claim = self.env.siblings.claim(vec![segment.clone()]);
            let made = match (&claim, self.env.siblings.removal.going.newest(&segment)) {
                (Ok(_), None) => self.make_file(&segment).await?,
                _ => None, // A stray, or of a log of this name that was deleted: it is on its way out.
            };
            if let (Some(made), Ok(claim)) = (made, claim) {
                break (made, claim);
            }
            segment.seq = segment.seq.next().ok_or(PrepareError::Exhausted)?;
        };
        let SegmentHeader { uid, generation, size, look_ahead, .. } = header;
        let edit = Edit::Prepared { segment: segment.clone(), uid, generation, size, look_ahead, written };
        let durable = self.env.edits.submit(replaced.as_ref().map(release_unused).into_iter().chain([edit]).collect());
        if !sabotaged!(self.env.config, RecordBeforeEdit) {
            durable.await.map_err(PrepareError::Manifest)?;
        }
        Ok(PreparedFile { id: segment, uid, generation, size, look_ahead, anchored: written, file })
    }

    /// Takes a spare file for the segment, or makes one: durably there, with its header block, and whether all of it was written. `None`
    /// when the segment's number cannot be used.
    async fn make_file(&self, segment: &SegmentId) -> Result<Option<(SegmentHeader, File, bool)>, PrepareError> {
        let header = SegmentHeader {
            uid: Uid(self.env.disk.random()),
            store: self.env.store,
            state: SegmentState::Prepared,
            segment: segment.clone(),
            generation: Generation(0),
            base: Offset(0),
            opened_at_ms: 0,
            epoch: self.epoch,
            size: self.size,
            look_ahead: self.env.config.look_ahead(),
        };
        // The host knows of a segment before there is anything of it: what it does not know is an orphan.
        self.env.register(segment).await.map_err(PrepareError::Host)?;
        // Directory and file, and those of the pool.
        let permit = self.env.descriptors.reserve(4).await?;
        // Also where no room is used here: a store that is written looks how much the others leave.
        self.env.siblings.removal.note_use(false);
        if let Some((file, written)) =
            reuse::reuse(&self.env.disk, &self.env.config, &self.env.siblings.removal.spares, &self.env.syncs, &header)
                .await?
        {
            // Another may be wanted in its place.
            self.env.siblings.removal.inbox.nudge();
            return Ok(Some((header, file, written)));
        }
        let removal = &self.env.siblings.removal;
        removal.miss(header.size, segment);
        if removal.gauge.stage() == Stage::Hard {
            // What little room there is is left to what frees some.
            return Err(DiskError::new(Verb::Allocate, layout::directory_name(segment).as_str(), Errno::NOSPC).into());
        }
        let Some(directory) = self.make_directory(segment).await? else { return Ok(None) };
        let name = layout::data_file_name(header.generation);
        let file = transfer::open(&self.env.disk, &directory, &name, OpenFile::New, Access::Auto).await?;
        let written =
            self.env.config.preallocate == Preallocate::Written && self.env.disk.capabilities().can_write_zeroes();
        if written {
            transfer::write_zeroes(&self.env.disk, &file, Position(0), self.size).await?;
            recycle::write_header(&self.env.disk, &file, &header).await?;
        } else if self.env.config.preallocate != Preallocate::Off {
            transfer::allocate(&self.env.disk, &file, self.size).await?;
        }
        drop(permit);
        if self.has_taken_too_much() {
            transfer::truncate(&self.env.disk, &file, 0).await?;
            removal.note_use(true);
            return Err(DiskError::new(Verb::Allocate, name.as_str(), Errno::NOSPC).into());
        }
        let (directory, file, written) = match written {
            true => (directory, file, true),
            false => self.fill((directory, file), &header).await?,
        };
        // Without this sync the length, the extents and the header could be lost under a record that was acknowledged.
        transfer::sync(&self.env.disk, &file).await?;
        // Without these two the file, or its directory, could be gone after a power cut.
        if !sabotaged!(self.env.config, SkipDirectorySync) {
            transfer::sync_directory(&self.env.disk, &directory).await?;
            self.env.syncs.root.sync(&self.env.disk, &self.env.disk.root()).await?;
        }
        Ok(Some((header, file, written)))
    }

    /// Whether there was less room than the hard mark before the file took its part. What is known of the disk is up to a second old, and many logs may have rolled
    /// since: together they would take what a compaction needs to free any.
    fn has_taken_too_much(&self) -> bool {
        let hard = self.env.siblings.removal.gauge.read().marks.hard;
        hard > 0 && self.env.disk.space().is_ok_and(|space| space.free.saturating_add(self.size) < hard)
    }

    /// Makes the segment's directory. `None` when under this name stands a live segment that the manifest does not know, or something that no
    /// store makes: it is left alone, and its number is not used.
    async fn make_directory(&self, segment: &SegmentId) -> Result<Option<Directory>, DiskError> {
        let (root, name) = (self.env.disk.root(), layout::directory_name(segment));
        match transfer::create_directory(&self.env.disk, &root, &name).await {
            Ok(()) => return transfer::open_directory(&self.env.disk, &root, &name).await.map(Some),
            Err(error) if error.errno != Errno::EXIST => return Err(error),
            Err(_) => {}
        }
        // Left over from a process that died before the manifest knew the segment, or from an attempt that failed, and took it from the pool:
        // what is built here must not go back there at a power cut.
        let foreign = |error: DiskError| {
            tracing::warn!(%error, "what is not ours has the name of a segment: it is left alone");
            Ok(None)
        };
        let directory = match transfer::open_directory(&self.env.disk, &root, &name).await {
            Err(error) if error.is_foreign() => return foreign(error),
            opened => opened?,
        };
        let pool = recycle::pool(&self.env.disk).await?;
        self.env.syncs.pool.sync(&self.env.disk, &pool).await?;
        let file_name = layout::data_file_name(Generation(0));
        match transfer::open(&self.env.disk, &directory, &file_name, OpenFile::Existing, Access::Auto).await {
            Err(error) if error.is_absent() => return Ok(Some(directory)),
            Err(error) if error.is_foreign() => return foreign(error),
            Err(error) => return Err(error),
            Ok(file) => {
                let header = survey::read_header(&self.env.disk, &file).await?;
                if header.is_ok_and(|header| header.state == SegmentState::Live) {
                    tracing::warn!(directory = %name, "a live segment that the manifest does not know is left alone");
                    return Ok(None);
                }
            }
        }
        transfer::unlink(&self.env.disk, &directory, &file_name).await?;
        Ok(Some(directory))
    }

    /// Writes the header block, and with `preallocate = written` zeros behind it, in bursts, pacing itself by how full the active segment
    /// is. In a hurry the rest stays unwritten: those appends cost more, but none waits for the filling. Gives the open file, and whether
    /// the whole of it was written.
    async fn fill(
        &self,
        (mut directory, mut file): (Directory, File),
        header: &SegmentHeader,
    ) -> Result<(Directory, File, bool), DiskError> {
        let whole = self.env.config.preallocate == Preallocate::Written;
        let end = if whole { header.size } else { BLOCK as u64 };
        let mut position = Position(0);
        while position.0 < end && (position.0 == 0 || !self.fill.is_hurried()) {
            // Waits without a buffer: a log may stay half full for long.
            let filled_per_mille = (position.0.saturating_mul(1000) / header.size) as u32;
            if self.fill.wanted(filled_per_mille, true).await == FillStep::CloseFile {
                // Durable before it is closed: what its pages have failed to write would be forgotten with them.
                transfer::sync(&self.env.disk, &file).await?;
                drop((directory, file));
                self.fill.wanted(filled_per_mille, false).await;
                let _permit = self.env.descriptors.reserve(2).await?;
                (directory, file) = open_file(&self.env.disk, &header.segment, header.generation).await?;
                continue;
            }
            // Appends and reads keep the rest of the arena.
            let most = BURST_BYTES_MAX.min(self.env.disk.pool().largest() as u64 * 3 / 4);
            let burst = self.fill.burst_bytes().clamp(FILL_PIECE_BYTES.min(most), most);
            // Equal bursts: a small last one would cost a commit as well.
            let left = end - position.0;
            let stop =
                position.plus(left.div_ceil(left.div_ceil(burst)) as usize).block_ceiling(BLOCK).min(Position(end));
            self.burst(&file, header, position, stop).await?;
            position = stop;
        }
        Ok((directory, file, position.0 >= header.size))
    }

    /// Fills `from..to`, all of it in flight at once; the header block goes first where it is in there.
    async fn burst(&self, file: &File, header: &SegmentHeader, from: Position, to: Position) -> Result<(), DiskError> {
        let mut pieces = FuturesUnordered::new();
        let mut at = from;
        while at < to {
            let length = to.since(at).min(FILL_PIECE_BYTES).min(self.env.disk.pool().largest() as u64 / 4) as usize;
            let buffer = match self.env.disk.pool().take(length) {
                Some(buffer) => Some(buffer),
                None if pieces.is_empty() => Some(transfer::take_buffer(&self.env.disk, length).await),
                None => None,
            };
            let Some(mut buffer) = buffer else {
                // Nobody holds pieces of his own while waiting for a buffer: they are written first.
                if let Some((_, result)) = pieces.next().await {
                    result?;
                }
                continue;
            };
            buffer.fill(0);
            if at.0 == 0 {
                buffer[..BLOCK].copy_from_slice(&header.encode());
            }
            pieces.push(transfer::write(&self.env.disk, file, buffer, at, false));
            at = at.plus(length);
        }
        while let Some((_, result)) = pieces.next().await {
            result?;
        }
        Ok(())
    }
}
