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

/// The size of one zero-fill write.
const FILL_PIECE_BYTES: u64 = 1 << 20;

/// The largest zero-fill burst. It can delay an append by about 45 ms.
pub const BURST_BYTES_MAX: u64 = 24 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrepareError {
    Disk(DiskError),
    Manifest(ManifestError),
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
    /// Reopens the prepared file, or creates `next`. A prepared file that fails to open is released together with its
    /// replacement's edit, because recovery could not tell that it is empty.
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
                Err(error) => tracing::warn!(%error, "cannot open a prepared segment; creating another"),
            }
            drop(permit);
        }
        self.make(next.ok_or(PrepareError::Exhausted)?, ahead).await
    }

    /// Creates a segment and releases `replaced`.
    async fn make(&self, mut segment: SegmentId, replaced: Option<Unopened>) -> Result<PreparedFile, PrepareError> {
        // A failed manifest may still have recorded the previous attempt's file, so that file must not be replaced.
        if let Some(error) = self.env.edits.refusal() {
            return Err(PrepareError::Manifest(error));
        }
        // The claim stops the directory being treated as an orphan before the manifest lists it.
        let ((header, file, written), _claim) = loop {
            let claim = self.env.siblings.claim(vec![segment.clone()]);
            let made = match (&claim, self.env.siblings.removal.going.newest(&segment)) {
                (Ok(_), None) => self.make_file(&segment).await?,
                _ => None, // A stray or a deleted log's directory is being removed under this name.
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

    /// Durably creates the file, from a spare if possible, and reports whether it is fully written. `None` if the
    /// segment number is unusable.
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
        // Register first: a segment that the application does not know is an orphan.
        self.env.register(segment).await.map_err(PrepareError::Host)?;
        // The segment's directory and file, and the pool's.
        let permit = self.env.descriptors.reserve(4).await?;
        // Sample free space even when reusing a spare, since other programs may fill the disk.
        self.env.siblings.removal.note_use(false);
        if let Some((file, written)) =
            reuse::reuse(&self.env.disk, &self.env.config, &self.env.siblings.removal.spares, &self.env.syncs, &header)
                .await?
        {
            // The pool may need refilling.
            self.env.siblings.removal.inbox.nudge();
            return Ok(Some((header, file, written)));
        }
        let removal = &self.env.siblings.removal;
        removal.miss(header.size, segment);
        if removal.gauge.stage() == Stage::Hard {
            // Leave the remaining space for work that frees some.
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
        // Otherwise a crash could lose the length, extents or header under an acknowledged record.
        transfer::sync(&self.env.disk, &file).await?;
        // Otherwise a power failure could lose the file or its directory.
        if !sabotaged!(self.env.config, SkipDirectorySync) {
            transfer::sync_directory(&self.env.disk, &directory).await?;
            self.env.syncs.root.sync(&self.env.disk, &self.env.disk.root()).await?;
        }
        Ok(Some((header, file, written)))
    }

    /// Whether free space was below the hard threshold before this allocation. The cached sample is up to a second old,
    /// and many rolls since could use up the space that compaction needs.
    fn has_taken_too_much(&self) -> bool {
        let hard = self.env.siblings.removal.gauge.read().marks.hard;
        hard > 0 && self.env.disk.space().is_ok_and(|space| space.free.saturating_add(self.size) < hard)
    }

    /// Creates the segment's directory. `None` if an unlisted live segment or a foreign entry has the name, which is
    /// then left alone and its number skipped.
    async fn make_directory(&self, segment: &SegmentId) -> Result<Option<Directory>, DiskError> {
        let (root, name) = (self.env.disk.root(), layout::directory_name(segment));
        match transfer::create_directory(&self.env.disk, &root, &name).await {
            Ok(()) => return transfer::open_directory(&self.env.disk, &root, &name).await.map(Some),
            Err(error) if error.errno != Errno::EXIST => return Err(error),
            Err(_) => {}
        }
        // Left by a crash or a failed attempt. If it came from the spare pool, a power failure must not move it back.
        let foreign = |error: DiskError| {
            tracing::warn!(%error, "skipping a segment name used by an unrecognized entry");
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
                    tracing::warn!(directory = %name, "skipping a live segment that the manifest does not list");
                    return Ok(None);
                }
            }
        }
        transfer::unlink(&self.env.disk, &directory, &file_name).await?;
        Ok(Some(directory))
    }

    /// Writes the header and, with `preallocate = written`, zero-fills in bursts paced by the active segment's usage.
    /// Stops early if appends are waiting. Returns the file and whether it is fully written.
    async fn fill(
        &self,
        (mut directory, mut file): (Directory, File),
        header: &SegmentHeader,
    ) -> Result<(Directory, File, bool), DiskError> {
        let whole = self.env.config.preallocate == Preallocate::Written;
        let end = if whole { header.size } else { BLOCK as u64 };
        let mut position = Position(0);
        while position.0 < end && (position.0 == 0 || !self.fill.is_hurried()) {
            // Hold no buffer here: a log may stay half full for a long time.
            let filled_per_mille = (position.0.saturating_mul(1000) / header.size) as u32;
            if self.fill.wanted(filled_per_mille, true).await == FillStep::CloseFile {
                // Sync before closing, or a writeback error could be lost.
                transfer::sync(&self.env.disk, &file).await?;
                drop((directory, file));
                self.fill.wanted(filled_per_mille, false).await;
                let _permit = self.env.descriptors.reserve(2).await?;
                (directory, file) = open_file(&self.env.disk, &header.segment, header.generation).await?;
                continue;
            }
            // Leave part of the arena for appends and reads.
            let most = BURST_BYTES_MAX.min(self.env.disk.pool().largest() as u64 * 3 / 4);
            let burst = self.fill.burst_bytes().clamp(FILL_PIECE_BYTES.min(most), most);
            // Use equal bursts, since even a small one delays a commit.
            let left = end - position.0;
            let stop =
                position.plus(left.div_ceil(left.div_ceil(burst)) as usize).block_ceiling(BLOCK).min(Position(end));
            self.burst(&file, header, position, stop).await?;
            position = stop;
        }
        Ok((directory, file, position.0 >= header.size))
    }

    /// Fills `from..to` with concurrent writes, including the header block if in range.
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
                // Finish our own writes before waiting for a buffer, to avoid deadlock.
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
