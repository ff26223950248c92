//! Creates a segment's file, or takes a spare one.
//!
//! The file and its names become durable first, then the manifest records it as prepared, and only then may it take
//! records. Otherwise an acknowledged record could be in a file that nothing refers to.

use super::release::release_unused;
use crate::claimant::Claimant;
use crate::config::{Preallocate, sabotaged};
use crate::format::manifest::Edit;
use crate::format::scan::last_nonzero;
use crate::format::segment::{DATA_START, SegmentHeader, SegmentState};
use crate::host::Refusal;
use crate::id::{Epoch, Generation, Offset, SegmentId, Uid};
use crate::layout;
use crate::log::preallocation::BYTES_MIN;
use crate::manifest::ManifestError;
use crate::manifest::flush_watch::FlushWatch;
use crate::outlined::boxed;
use crate::removal::pool::recycle;
use crate::removal::pool::reuse;
use crate::removal::space::gauge::Grant;
use crate::removal::space::pressure::Stage;
use crate::segment::active::PreparedFile;
use crate::segment::source::SegmentSource;
use crate::segment::unopened::Unopened;
use crate::shard::context::{Env, Turn};
use crate::shard::protocol::LogNumber;
use futures_util::future::join;
use std::rc::Rc;
use strandline_disk::{
    Access, BLOCK, Directory, Disk, DiskError, Errno, File, OpenFile, OperationKind, Position, files, transfer,
};

/// Any log may take a spare file up to this size. Larger ones go to logs that will fill them.
const SMALL_SPARE_BYTES: u64 = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PrepareError {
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

fn no_space(segment: &SegmentId) -> PrepareError {
    DiskError::new(OperationKind::Allocate, layout::directory_name(segment).as_str(), Errno::NOSPC).into()
}

pub(crate) struct Creator<D> {
    pub env: Rc<Env<D>>,
    pub number: LogNumber,
    pub epoch: Epoch,
    pub size: u64,
    /// How much of the file the log is likely to use.
    pub expected: u64,
    /// How much of a new file to allocate.
    pub allocation: u64,
    /// How much of that the waiting batch needs.
    pub needed: u64,
    pub claimant: Claimant,
}

impl<D: Disk> Creator<D> {
    /// Reopens the preallocated (prepared) file, or creates `next`. A prepared file that fails to open is released
    /// together with its replacement's edit, because recovery could not tell that it is empty.
    pub(crate) async fn open_or_create(
        &self,
        ahead: Option<Unopened>,
        next: Option<SegmentId>,
    ) -> Result<PreparedFile, PrepareError> {
        if let Some(ahead) = &ahead {
            let permit = self.env.descriptors.reserve(2).await?;
            match ahead.open(&self.env.disk).await {
                Ok(prepared) => {
                    let grant = if self.allocation > prepared.allocated { self.grant() } else { None };
                    let allocated =
                        prepared.allocated.max(grant.as_ref().map_or(0, |grant| grant.bytes).min(prepared.size));
                    if allocated < self.needed.min(self.allocation).min(prepared.size) {
                        return Err(no_space(&prepared.id));
                    }
                    if allocated > prepared.allocated && self.env.config.preallocate != Preallocate::Off {
                        let file = prepared.file.allocated_up_to(prepared.allocated);
                        files::grow_or_undo(&self.env.disk, &file, prepared.allocated, allocated).await?;
                    }
                    if prepared.prewritten {
                        files::use_barriers(&self.env.disk, &prepared.file);
                    }
                    return Ok(PreparedFile { allocated, ..prepared });
                }
                Err(error) if error.is_out_of_descriptors() => return Err(error.into()),
                Err(error) => tracing::warn!(%error, "cannot open a prepared segment; creating another"),
            }
            drop(permit);
            // A roll expects a parked file to need no checkpoint.
            self.env.checkpoint.hurry_for(self.number);
        }
        self.create_segment(next.ok_or(PrepareError::Exhausted)?, ahead).await
    }

    /// Creates a segment and releases `replaced`.
    async fn create_segment(
        &self,
        mut segment: SegmentId,
        replaced: Option<Unopened>,
    ) -> Result<PreparedFile, PrepareError> {
        // A failed manifest may still have recorded the previous attempt's file, so that file must not be replaced.
        if let Some(error) = self.env.edits.refusal() {
            return Err(PrepareError::Manifest(error));
        }
        // The claim stops the directory being treated as an orphan before the manifest lists it.
        let ((header, file, allocated), _claim) = loop {
            let claim = self.env.common.claim(vec![segment.clone()]);
            let created = match (&claim, self.env.common.services.pending.newest(&segment)) {
                (Ok(_), None) => self.create_file(&segment).await?,
                _ => None, // A stray or a deleted log's directory is being removed under this name.
            };
            if let (Some(created), Ok(claim)) = (created, claim) {
                break (created, claim);
            }
            segment.seq = segment.seq.next().ok_or(PrepareError::Exhausted)?;
        };
        let SegmentHeader { uid, generation, size, look_ahead, .. } = header;
        let written = allocated.is_none();
        let edit = Edit::Prepared { segment: segment.clone(), uid, generation, size, look_ahead, written };
        let durable = self.env.edits.submit(replaced.as_ref().map(release_unused).into_iter().chain([edit]).collect());
        if !sabotaged!(self.env.config, RecordBeforeEdit) {
            durable.await.map_err(PrepareError::Manifest)?;
        }
        let allocated = allocated.unwrap_or(size);
        Ok(PreparedFile { id: segment, allocated, uid, generation, size, look_ahead, prewritten: written, file })
    }

    /// Durably creates the file, from a spare if possible, and reports what it has allocated if not. `None` if the
    /// segment number is unusable.
    async fn create_file(
        &self,
        segment: &SegmentId,
    ) -> Result<Option<(SegmentHeader, File, Option<u64>)>, PrepareError> {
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
        self.env.common.services.note_space_use(false);
        self.env.common.services.spares.set_log_count(self.env.common.log_count());
        if self.size <= self.expected.max(SMALL_SPARE_BYTES)
            && let Some((file, pool)) = reuse::reuse(&self.env.disk, &self.env.common.services.spares, &header).await?
        {
            drop(permit);
            self.adopt_spare(&file, &pool, &header).await?;
            return Ok(Some((header, file, None)));
        }
        let Some(grant) = self.grant() else {
            return Err(no_space(segment));
        };
        let Some(directory) = self.create_directory(segment).await? else { return Ok(None) };
        let allocated = grant.bytes;
        let file = self.allocate(segment, &directory, grant).await?;
        drop(permit);
        let seen = self.env.common.failures.count();
        self.write_header(&file, &header).await?;
        self.sync_new(&file, &directory).await?;
        if self.env.failure_since(seen).await.is_some() {
            self.env.write_in_background(&file, Turn::Any, async || self.write_header(&file, &header).await).await?;
        }
        Ok(Some((header, file, Some(allocated))))
    }

    /// Otherwise a power failure could lose the file, its directory or its header under an acknowledged record.
    async fn sync_new(&self, file: &File, directory: &Directory) -> Result<(), DiskError> {
        let disk = &self.env.disk;
        if disk.capabilities().filesystem.is_ext4_without_journal() {
            // Syncing a neighbour writes these inodes too. Until their own blocks follow, e2fsck would read stale ones,
            // which may claim the blocks of live files.
            let contents = boxed(transfer::sync(disk, file));
            let (contents, entries) = join(contents, boxed(transfer::sync_directory(disk, directory))).await;
            contents.and(entries)?;
            return self.sync_names(&disk.root()).await;
        }
        let contents = boxed(self.env.sync_in_background(file, Turn::Full));
        let (contents, names) = join(contents, boxed(self.sync_names(directory))).await;
        contents.and(names)
    }

    /// Durably gives a file from the pool its new name and header.
    async fn adopt_spare(&self, file: &File, pool: &Directory, header: &SegmentHeader) -> Result<(), DiskError> {
        files::use_barriers(&self.env.disk, file);
        // Otherwise a power failure could move the directory back into the pool, along with acknowledged records. The
        // pool would not recognize it with the new header either.
        let names = boxed(self.sync_names(pool));
        // Barriers cover the file only once the addresses of its blocks are durable.
        let addresses = boxed(async {
            if file.uses_barriers() { self.env.sync_in_background(file, Turn::Full).await } else { Ok(()) }
        });
        let (names, addresses) = join(names, addresses).await;
        names.and(addresses)?;
        self.env.write_in_background(file, Turn::Any, async || self.write_header(file, header).await).await
    }

    async fn write_header(&self, file: &File, header: &SegmentHeader) -> Result<(), DiskError> {
        let disk = &self.env.disk;
        let buffer = transfer::buffer_of(disk, &header.encode()).await;
        transfer::write(disk, file, buffer, Position(0), false).await.1
    }

    /// Syncs the store's root and `directory` in the next checkpoint.
    async fn sync_names(&self, directory: &Directory) -> Result<(), DiskError> {
        let Env { disk, config, checkpoint, .. } = &*self.env;
        if sabotaged!(config, SkipDirectorySync) {
            return Ok(());
        }
        let root = disk.root();
        let sync = |directory| boxed(checkpoint.sync_directory(disk, directory));
        let (outer, inner) = join(sync(&root), sync(directory)).await;
        outer.and(inner)
    }

    /// Creates a segment's file. Without space for it, removes the directory too, so that a spare can take its name.
    async fn allocate(&self, segment: &SegmentId, directory: &Directory, grant: Grant<'_>) -> Result<File, DiskError> {
        let disk = &self.env.disk;
        let name = layout::data_file_name(Generation(0));
        let allocation = if self.env.config.preallocate == Preallocate::Off { 0 } else { grant.bytes };
        let error = match files::create(disk, directory, &name, allocation).await {
            Err(error) if error.is_full() => error,
            created => return created,
        };
        let file = files::remove(disk, directory, &name).await;
        let directory = transfer::remove_directory(disk, &disk.root(), &layout::directory_name(segment)).await;
        // The next attempt copes with whatever is left.
        Err([file, directory].into_iter().filter_map(Result::err).find(DiskError::is_failed_flush).unwrap_or(error))
    }

    /// Allocates ahead of the data only from the space above the hard threshold.
    fn grant(&self) -> Option<Grant<'_>> {
        let gauge = &self.env.common.services.gauge;
        if gauge.stage() == Stage::Hard && self.claimant == Claimant::Producer {
            return None;
        }
        let choose = |available: u64| {
            self.allocation.min((available / 2).next_multiple_of(BLOCK as u64).max(self.needed).max(BYTES_MIN))
        };
        gauge.grant(&self.env.disk, self.claimant, choose)
    }

    /// Creates the segment's directory. `None` if an unlisted live segment or a foreign entry has the name, which is
    /// then left alone and its number skipped.
    async fn create_directory(&self, segment: &SegmentId) -> Result<Option<Directory>, DiskError> {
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
        transfer::sync_directory(&self.env.disk, &pool).await?;
        let file_name = layout::data_file_name(Generation(0));
        match transfer::open(&self.env.disk, &directory, &file_name, OpenFile::Existing, Access::Auto).await {
            Err(error) if error.is_absent() => return Ok(Some(directory)),
            Err(error) if error.is_foreign() => return foreign(error),
            Err(error) => return Err(error),
            Ok(file) => {
                let source = SegmentSource::new(&self.env.disk, &file);
                let header = source.read_header().await?;
                let is_unused = match header {
                    Ok(header) => header.state != SegmentState::Live && header.store == self.env.store,
                    // Creation writes only the header, so anything after an invalid one may be records.
                    Err(_) => last_nonzero(&source.read(DATA_START..DATA_START.plus(BLOCK)).await?).is_none(),
                };
                if !is_unused {
                    tracing::warn!(directory = %name, "skipping a segment that the manifest does not list");
                    return Ok(None);
                }
            }
        }
        files::remove(&self.env.disk, &directory, &file_name).await?;
        Ok(Some(directory))
    }
}
