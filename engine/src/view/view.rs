//! Reads the manifest and verifies segment files.

use super::journals::JournalIndex;
use super::listed::{ListedLog, ListedSegment, listed};
use crate::error::OpenError;
use crate::format::segment::{DATA_START, SegmentState as FileState};
use crate::id::{Generation, Uid};
use crate::id::{SegmentId, StoreId};
use crate::journal::{patch, roster};
use crate::layout;
use crate::manifest::state::{Opening, Stage, State};
use crate::manifest::{identity, load};
use crate::outlined::boxed;
use crate::remote::Bucket;
use crate::segment::remote::RemoteCache;
use crate::segment::scan::{Expected, Scanned, scan};
use crate::segment::scrub::{ScrubResult, check_metadata, scrub};
use crate::segment::source::{Backing, SegmentSource, open_file};
use crate::segment::stream::IoSize;
use crate::shard::protocol::SegmentState;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use strandline_disk::reader::ReadDisk;
use strandline_disk::{Disk, DiskError, File, Name, OpenFile, Wait, transfer};

const ARENA_BYTES: usize = 16 << 20;

/// A write in progress looks like corruption, so a read is tried this often, with a pause, before that is reported.
const ATTEMPTS_MAX: u32 = 4;
const PAUSE: Duration = Duration::from_millis(20);

/// An error inspecting a store.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ViewError {
    /// The directory is neither a store nor a complete snapshot.
    #[error("{} is not a store or a complete snapshot: it has neither strandline.format nor strandline.snapshot. Check the path", root.display())]
    NoStore {
        /// The directory.
        root: PathBuf,
    },
    /// The manifest or a marker file is unreadable.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// An I/O operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// An encryption key is unavailable or wrong.
    #[error(transparent)]
    Key(#[from] crate::encryption::KeyError),
}

/// A read-only view of a store. Each thread must open its own.
///
/// ```
/// # use strandline::{Config, Store, view::View};
/// # let directory = tempfile::tempdir()?;
/// # let root = directory.path().join("store");
/// # let store = Store::open(Config { segment_bytes: 4 << 20, ..Config::new(&root) })?;
/// let view = View::open(&root)?; // Works even while another process has the store open.
/// for segment in view.read()?.logs.iter().flat_map(|log| &log.segments) {
///     let found = view.verify(segment, |_read| {})?;
///     assert!(found.is_none_or(|found| found.damage.is_empty()));
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct View {
    store: StoreId,
    pub(super) disk: ReadDisk,
    /// As of the last [`View::read`].
    journals: RefCell<Option<Rc<JournalIndex>>>,
    remote: Arc<RemoteCache>,
    pub(super) keyring: Option<Arc<crate::encryption::Keyring>>,
}

/// The manifest's contents at one point in time.
#[derive(Debug)]
pub struct StoreListing {
    /// The store.
    pub store: StoreId,
    /// The full manifest state.
    pub state: State,
    /// The logs, in order, with their non-empty segments.
    pub logs: Vec<ListedLog>,
    /// Descriptions of manifest corruption for which the other copy was used, and of journal corruption.
    pub damage: Vec<String>,
}

/// Whether `root` holds a store or snapshot of an earlier format, which opening the store would migrate.
#[must_use]
pub fn needs_migration(root: &Path) -> bool {
    View::open(root).and_then(|view| view.read()).is_ok_and(|listing| listing.state.migration().is_some())
}

impl View {
    /// Opens the store or snapshot at `root`.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn open(root: &Path) -> Result<View, ViewError> {
        let disk = ReadDisk::open(root, ARENA_BYTES).map_err(|error| match error.is_absent() {
            true => ViewError::NoStore { root: root.to_owned() },
            false => error.into(),
        })?;
        let view = View {
            store: StoreId(0),
            disk,
            journals: RefCell::default(),
            keyring: None,
            remote: Arc::new(RemoteCache::new(None, "a bucket")),
        };
        let store = match view.run(identity::read(&view.disk, layout::FORMAT_FILE))? {
            None => view.run(identity::read(&view.disk, layout::SNAPSHOT_FILE))?,
            store => store,
        };
        let store = store.ok_or_else(|| ViewError::NoStore { root: root.to_owned() })?;
        Ok(View { store, ..view })
    }

    /// Reads evicted segments from `bucket`. Without one, that fails.
    #[must_use]
    pub fn with_bucket(self, bucket: Arc<dyn Bucket>) -> View {
        View { remote: Arc::new(RemoteCache::new(Some(bucket), "")), ..self }
    }

    /// Runs a read-only future to completion.
    pub(super) fn run<F: Future>(&self, future: F) -> F::Output {
        let mut future = boxed(future);
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return output;
            }
            if self.disk.in_flight() == 0 && self.remote.is_downloading() {
                std::thread::sleep(Duration::from_micros(500));
            }
            // Only individual operations fail on this disk, never the turn.
            let _ = self.disk.turn(Wait::No);
        }
    }

    /// Reads the manifest. Retries on apparent corruption, which a concurrent write can cause.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn read(&self) -> Result<StoreListing, ViewError> {
        let mut attempts = 1;
        loop {
            match self.run(self.read_once()) {
                Ok(listing) if listing.damage.is_empty() || attempts == ATTEMPTS_MAX => return Ok(listing),
                Err(error) if attempts == ATTEMPTS_MAX => return Err(error),
                _ => std::thread::sleep(PAUSE),
            }
            attempts = attempts.saturating_add(1);
        }
    }

    async fn read_once(&self) -> Result<StoreListing, ViewError> {
        let name = Name::new(layout::MANIFEST_DIRECTORY)
            .map_err(|error| OpenError::ManifestContradiction(error.to_string()))?;
        let directory = transfer::open_directory(&self.disk, &self.disk.root(), &name).await?;
        let load::Contents { mut state, mut damage, .. } = load::read(&self.disk, &directory, self.store).await?;
        let journals =
            JournalIndex::build(&self.disk, self.store, Rc::new(patch::targets(&state)), &mut damage).await?;
        self.journals.replace(Some(Rc::new(journals)));
        let mut missing = roster::missing(&self.disk, &state).await?;
        if !missing.is_empty() {
            // A running store may have unlisted and removed them meanwhile.
            let listed = load::read(&self.disk, &directory, self.store).await?.state.journals;
            missing.retain(|uid| listed.contains(uid));
        }
        damage.extend(missing.into_iter().map(roster::describe_missing));
        self.apply_unrecorded_rolls(&mut state).await;
        // A file that is not sealed grows with its data.
        let allocated = |id: &SegmentId, generation| {
            let name = layout::directory_name(id).of(&layout::data_file_name(generation));
            self.disk.stat(&self.disk.root(), &name).ok().map(|stat| stat.bytes)
        };
        Ok(StoreListing { store: self.store, logs: listed(&state, &allocated), state, damage })
    }

    /// Applies rolls that only the header of the preallocated next segment records so far, since the manifest edit
    /// follows the roll.
    async fn apply_unrecorded_rolls(&self, state: &mut State) {
        for (id, log) in state.logs.iter_mut().filter(|(_, log)| log.clean.is_none()) {
            let prepared =
                std::sync::Arc::make_mut(log).segments.iter_mut().filter(|(_, record)| record.stage == Stage::Prepared);
            for (seq, record) in prepared {
                let segment = SegmentId { log: id.clone(), seq: *seq };
                let Ok(file) = self.open_replayed(&segment, record.uid, record.generation).await else { continue };
                let Ok(Ok(header)) = SegmentSource::new(&self.disk, &file).read_header().await else { continue };
                if header.uid == record.uid && header.segment == segment && header.state == FileState::Live {
                    record.stage = Stage::Live(Opening { base: header.base, opened_at_ms: header.opened_at_ms });
                }
            }
        }
    }

    /// Opens a file so that reads include its journalled batches, until the next call.
    async fn open_replayed(&self, id: &SegmentId, uid: Uid, generation: Generation) -> Result<File, DiskError> {
        let journals = self.journals.borrow().clone().unwrap_or_default();
        let (mut patch, mut is_current) = journals.load(&self.disk, uid).await?;
        let mut attempts = 1;
        while !is_current
            && attempts < ATTEMPTS_MAX
            && let Some(fresh) = journals.refresh(&self.disk, self.store).await?
        {
            (patch, is_current) = fresh.load(&self.disk, uid).await?;
            self.journals.replace(Some(Rc::new(fresh)));
            attempts = attempts.saturating_add(1);
        }
        let file = open_file(&self.disk, id, generation, OpenFile::ToRead).await?;
        self.disk.set_overlay(file.path(), patch);
        Ok(file)
    }

    async fn scan_unsealed(&self, segment: &ListedSegment) -> Result<(File, Scanned), DiskError> {
        // The segment may come from another thread's view.
        if self.journals.borrow().is_none()
            && let Err(ViewError::Disk(error)) = self.read_once().await
        {
            return Err(error);
        }
        let file = self.open_replayed(&segment.id, segment.uid, segment.generation).await?;
        let durable = self.journals.borrow().as_ref().and_then(|journals| journals.durable_end(segment.uid));
        let cut = segment.cut.into_iter().chain(durable).max_by_key(|cut| (cut.epoch, cut.end));
        scan(SegmentSource::new(&self.disk, &file), &Expected { cut, ..segment.expected() })
            .await
            .map(|found| (file, found))
    }

    /// The segment's current manifest entry, or `None` if it was deleted or its file was replaced.
    fn current_entry(&self, segment: &ListedSegment) -> Result<Option<ListedSegment>, ViewError> {
        let logs = self.read()?.logs;
        let same = |now: &ListedSegment| now.id == segment.id && now.uid == segment.uid;
        Ok(logs.into_iter().flat_map(|log| log.segments).find(same))
    }

    /// Scans an active segment to find its end. Returns `None` if it no longer exists.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn measure(&self, segment: &ListedSegment) -> Result<Option<ListedSegment>, ViewError> {
        if segment.end.is_some() {
            return Ok(Some(segment.clone()));
        }
        match self.run(self.scan_unsealed(segment)) {
            Ok((_, found)) => {
                let logical_bytes = found.end.since(DATA_START);
                Ok(Some(ListedSegment {
                    end: Some(found.end_offset),
                    logical_bytes: Some(logical_bytes),
                    ..segment.clone()
                }))
            }
            Err(_) if self.current_entry(segment)?.is_none() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Verifies a whole segment and reports corruption, calling `read` with byte counts as it goes. Returns `None` if
    /// the segment was deleted or rewritten meanwhile.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn verify(&self, segment: &ListedSegment, mut read: impl FnMut(u64)) -> Result<Option<ScrubResult>, ViewError> {
        let (mut segment, mut attempts) = (segment.clone(), 1);
        loop {
            let found = self.run(self.verify_once(&segment, &mut read));
            let is_intact = found.as_ref().is_ok_and(|found| found.damage.is_empty() && found.index.is_none());
            if is_intact {
                return Ok(found.ok());
            }
            // The cause may be corruption, a recycled file or a partly written batch.
            let Some(now) = self.current_entry(&segment)? else { return Ok(None) };
            if attempts == ATTEMPTS_MAX || (attempts > 1 && segment.state == SegmentState::Sealed && now == segment) {
                return Ok(Some(found?));
            }
            (segment, attempts) = (now, attempts.saturating_add(1));
            std::thread::sleep(PAUSE);
        }
    }

    async fn verify_once(&self, segment: &ListedSegment, read: &mut impl FnMut(u64)) -> Result<ScrubResult, DiskError> {
        if segment.state != SegmentState::Sealed {
            let (file, Scanned { batches, end, damage, .. }) = self.scan_unsealed(segment).await?;
            let (header, _) =
                check_metadata(&SegmentSource::new(&self.disk, &file), &segment.target(&self.remote).closed()).await?;

            let damage = header.into_iter().chain(damage).collect();
            read(end.0);
            return Ok(ScrubResult { bytes: end.0, batches, damage, index: None });
        }
        self.disk.set_overlay("", Vec::new());
        let mut counted = 0;
        let pace = async |bytes| {
            counted += bytes;
            read(bytes);
            Some(IoSize::single(IoSize::FAST.bytes))
        };
        let found = scrub(&self.disk, segment.target(&self.remote), pace).await?.unwrap_or_default();
        read(found.bytes.saturating_sub(counted));
        Ok(found)
    }

    /// Opens a segment's file. Also returns the position of a batch at or before `from`, and the end of the data.
    pub(super) async fn open_batches(
        &self,
        segment: &ListedSegment,
        from: crate::id::Offset,
    ) -> Result<(Backing, strandline_disk::Position, strandline_disk::Position), DiskError> {
        if segment.state == SegmentState::Sealed {
            self.disk.set_overlay("", Vec::new());
            let loaded = segment.target(&self.remote).closed().load(&self.disk).await?;
            return Ok((loaded.file, loaded.index.locate(from), loaded.data_end));
        }
        let (file, found) = self.scan_unsealed(segment).await?;
        Ok((file.into(), found.index.locate(from), found.end))
    }
}
