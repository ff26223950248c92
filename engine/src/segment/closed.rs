//! A closed segment: one that takes no appends, whether or not its file is open. The file is opened and indexed when it
//! is first read.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::active::Active;
use super::index::{self, SegmentIndex};
use super::remote::{Evicted, RemoteFile};
use super::scan::{Damage, Expected, Scanned, Scanner};
use super::source::{Backing, SegmentSource, open_file};
use super::time::Latest;
use super::unopened::Unopened;
use crate::format::index::{INDEX_ENTRY_BYTES, Index};
use crate::format::manifest::Edit;
use crate::format::object::Objects;
use crate::format::segment::SegmentFooter;
use crate::id::{Generation, Offset, SegmentId, Uid};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use strandline_disk::{BLOCK, Disk, DiskError, Errno, OpenFile, Position};

#[derive(Clone, Debug)]
pub struct Closed {
    pub id: SegmentId,
    pub uid: Uid,
    pub generation: Generation,
    pub size: u64,
    /// Until it is sealed, how much of `size` is allocated. An estimate if the file was not opened yet.
    pub allocated: u64,
    /// The most bytes that may have been in flight past its durable end.
    pub look_ahead: u64,
    /// Whether all its blocks were written and synced before it was used.
    pub prewritten: bool,
    pub base: Offset,
    pub end: Offset,
    pub opened_at_ms: u64,
    pub sealed: bool,
    /// Whether the manifest records it as corrupt. It gets no footer and is never written again.
    pub fenced: bool,
    /// Its bytes without header block, preallocation and padding.
    pub logical_bytes: u64,
    /// 0 until it is sealed.
    pub sealed_at_ms: u64,
    pub latest: Latest,
    pub loaded: Option<Rc<Loaded>>,
    pub known: Option<Rc<Known>>,
    /// Set once it has no local file. `size` is then that of its objects.
    pub evicted: Option<Evicted>,
    /// Where its copy in the bucket is. Set from the start of its upload until the local file is evicted.
    pub uploaded: Option<Evicted>,
}

/// The index of an unsealed segment, kept when its file was closed or loaded from a checkpoint.
#[derive(Clone, Debug)]
pub struct Known {
    pub index: Arc<SegmentIndex>,
    /// The end of the data, if the index covers all of it.
    pub end: Option<Position>,
    /// The checksum of the last block up to that end, if this process wrote it.
    pub tail_checksum: Option<u32>,
}

/// A segment's open file and its index.
#[derive(Debug)]
pub struct Loaded {
    pub file: Backing,
    pub index: Arc<SegmentIndex>,
    pub data_end: Position,
    /// Whether the index and the damage come from a scan of all the data.
    pub is_scanned: bool,
    pub damage: Vec<Damage>,
    /// The boot time of its last read.
    pub used_ns: Cell<u64>,
}

impl Loaded {
    #[must_use]
    pub fn new(file: impl Into<Backing>, index: Arc<SegmentIndex>, data_end: Position) -> Loaded {
        Loaded { file: file.into(), index, data_end, is_scanned: false, damage: Vec::new(), used_ns: Cell::new(0) }
    }

    #[must_use]
    pub fn scanned(file: impl Into<Backing>, Scanned { index, start, end, damage, .. }: Scanned) -> Loaded {
        Loaded { is_scanned: start.0 == BLOCK as u64, damage, ..Loaded::new(file, Arc::new(index), end) }
    }

    #[must_use]
    pub fn latest(&self) -> Latest {
        Latest::of_index(&self.index)
    }
}

impl Closed {
    /// A segment of which only the start is known.
    #[must_use]
    pub fn empty(file: &Unopened, base: Offset, opened_at_ms: u64) -> Closed {
        let Unopened { id, uid, generation, size, look_ahead, prewritten } = file.clone();
        Closed {
            id,
            uid,
            generation,
            size,
            look_ahead,
            prewritten,
            allocated: size,
            base,
            end: base,
            opened_at_ms,
            sealed: false,
            fenced: false,
            logical_bytes: 0,
            sealed_at_ms: 0,
            latest: Latest::default(),
            loaded: None,
            known: None,
            evicted: None,
            uploaded: None,
        }
    }

    /// Closes an active segment that is durable up to `end`. Nothing on disk changes.
    #[must_use]
    pub fn from_active(active: Active, end: Offset) -> Closed {
        let empty = Closed::empty(&Unopened::from(&active), active.base, active.opened_at_ms);
        let (logical_bytes, allocated, latest) =
            (active.logical_bytes(), active.allocated(), Latest::of_index(&active.index));
        let (data_end, tail_checksum, mut index) = (active.staged_end(), active.tail_checksum(), active.index);
        index.set_entries_max(index.entries_max());
        let known = Known { index: Arc::new(index), end: Some(data_end), tail_checksum };
        Closed { end, logical_bytes, allocated, latest, known: Some(Rc::new(known)), ..empty }
    }

    #[must_use]
    pub fn file(&self) -> Unopened {
        let Closed { uid, generation, size, look_ahead, prewritten, .. } = *self;
        Unopened { id: self.id.clone(), uid, generation, size, look_ahead, prewritten }
    }

    /// The position of the first known corruption.
    #[must_use]
    pub fn first_damage(&self) -> Option<Position> {
        self.loaded.as_ref()?.damage.first().map(|damage| damage.position)
    }

    /// Whether the manifest or a scan says that it is corrupt.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.fenced || self.first_damage().is_some()
    }

    /// The manifest edit that records it as sealed with `footer`.
    #[must_use]
    pub fn sealed_edit(&self, footer: &SegmentFooter) -> Edit {
        let SegmentFooter { end, first_store_time_ms, last_store_time_ms, sealed_at_ms, .. } = *footer;
        let (segment, logical_bytes) = (self.id.clone(), footer.logical_bytes());
        Edit::Sealed { segment, end, logical_bytes, first_store_time_ms, last_store_time_ms, sealed_at_ms }
    }

    /// A copy without the open file. A task that waits for a descriptor must not hold one that could be evicted for it.
    #[must_use]
    pub fn unopened(&self) -> Closed {
        Closed { loaded: None, ..self.clone() }
    }

    #[must_use]
    pub fn footer(&self, loaded: &Loaded, sealed_at_ms: u64) -> SegmentFooter {
        super::seal::footer(self.uid, self.base..self.end, (&loaded.index, loaded.data_end), sealed_at_ms)
    }

    /// The store time of its last batch (0 without one), if known.
    #[must_use]
    pub fn last_store_time_ms(&self) -> Option<u64> {
        self.latest.store_ms.or(self.loaded.as_ref().map(|loaded| loaded.index.store_times_ms().1))
    }

    /// Opens the file and gets its index, from the data if there is no valid one.
    pub async fn load<D: Disk>(&self, disk: &D) -> Result<Loaded, DiskError> {
        self.load_from(SegmentSource::new(disk, self.open(disk).await?), index::entries_max(0)).await
    }

    /// Like [`Closed::load`], for an open file and with a limit on the index.
    pub async fn load_from<D: Disk>(&self, source: SegmentSource<D>, entries_max: usize) -> Result<Loaded, DiskError> {
        if let Some(Known { index, end: Some(end), .. }) = self.known.as_deref() {
            return Ok(Loaded::new(source.file, index.clone(), *end));
        }
        if self.sealed {
            match self.read_index(&source).await? {
                Ok((index, footer)) => {
                    let index = Arc::new(SegmentIndex::sealed(index, &footer, entries_max));
                    return Ok(Loaded::new(source.file, index, footer.data_end));
                }
                Err(reason) => tracing::warn!(segment = %self.id, reason, "rebuilding the index from segment data"),
            }
        }
        self.scan_from(source, self.known_index(entries_max)).await
    }

    /// The index from which a scan can continue.
    #[must_use]
    pub fn known_index(&self, entries_max: usize) -> SegmentIndex {
        self.known.as_ref().map_or(SegmentIndex::new(entries_max), |known| (*known.index).clone())
    }

    /// Its objects, if it is evicted.
    #[must_use]
    pub fn remote_file(&self) -> Option<RemoteFile> {
        let (Evicted { cache, term }, Closed { uid, generation, logical_bytes, .. }) = (self.evicted.clone()?, self);
        Some(RemoteFile {
            cache,
            objects: Objects { uid: *uid, generation: *generation, term, logical_bytes: *logical_bytes },
        })
    }

    #[must_use]
    pub fn is_in_bucket(&self) -> bool {
        self.evicted.is_some() || self.uploaded.is_some()
    }

    /// The local file's copy in the bucket, as if it were evicted. Its objects may be incomplete.
    #[must_use]
    pub fn remote_copy(&self) -> Option<Closed> {
        let mut copy = self.unopened();
        copy.evict(self.uploaded.clone()?, i64::MIN);
        Some(Closed { latest: self.latest, ..copy })
    }

    /// Reads it from the bucket from now on. `client_time_max_ms` is `i64::MIN` for none.
    pub fn evict(&mut self, evicted: Evicted, client_time_max_ms: i64) {
        (self.evicted, self.loaded, self.known, self.prewritten) = (Some(evicted), None, None, false);
        self.uploaded = None;
        self.size = self.remote_file().map_or(self.size, |file| file.objects.size());
        self.latest.client_ms = Some(Some(client_time_max_ms).filter(|ms| *ms != i64::MIN));
    }

    /// Opens it only for reading.
    pub async fn source<D: Disk>(&self, disk: &D) -> Result<SegmentSource<D>, DiskError> {
        match self.remote_file() {
            Some(file) => Ok(SegmentSource::new(disk, Backing::Remote(file))),
            None => SegmentSource::open(disk, &self.id, self.generation).await,
        }
    }

    /// Opens the file: for writing if it still gets a footer, unless it has another hard link.
    pub async fn open<D: Disk>(&self, disk: &D) -> Result<Backing, DiskError> {
        if !self.sealed && !self.fenced {
            match open_file(disk, &self.id, self.generation, OpenFile::Existing).await {
                Err(error) if error.errno == Errno::MLINK => {}
                opened => return opened.map(Backing::Local),
            }
        }
        Ok(self.source(disk).await?.file)
    }

    /// Builds the index from all of the data, and finds any corruption.
    pub async fn scan<D: Disk>(&self, source: SegmentSource<D>) -> Result<Loaded, DiskError> {
        self.scan_from(source, SegmentIndex::default()).await
    }

    pub async fn scan_from<D: Disk>(&self, source: SegmentSource<D>, index: SegmentIndex) -> Result<Loaded, DiskError> {
        let (file, scanner) = (source.file.clone(), Scanner::new(source, &self.expected(), index));
        Ok(Loaded::scanned(file, scanner.ending_at(self.data_end()).run().await?))
    }

    /// The end of its data, if the manifest or the log knows it.
    #[must_use]
    pub fn data_end(&self) -> Option<Position> {
        (self.logical_bytes > 0).then(|| Position(self.logical_bytes).plus(BLOCK))
    }

    /// What a scan should expect. The end is known, so neither a torn tail nor a truncation matters.
    #[must_use]
    pub fn expected(&self) -> Expected {
        let Closed { uid, base, end, size, .. } = *self;
        Expected { uid, base, end: Some(end), size, look_ahead: 0, cut: None }
    }

    /// Reads its latest timestamps from the footer alone. `None` without a valid footer.
    pub async fn read_latest<D: Disk>(&self, disk: &D) -> Result<Option<Latest>, DiskError> {
        if !self.sealed {
            return Ok(None);
        }
        let source = self.source(disk).await?;
        Ok(self.read_footer(&source).await?.ok().map(|footer| Latest::of(&footer)))
    }

    async fn read_footer<D: Disk>(
        &self,
        source: &SegmentSource<D>,
    ) -> Result<Result<SegmentFooter, &'static str>, DiskError> {
        let Some(footer_at) = self.size.checked_sub(BLOCK as u64) else { return Ok(Err("the size is too small")) };
        let block = match source.read(Position(footer_at)..Position(self.size)).await {
            Err(error) if error.errno == Errno::IO => return Ok(Err("the footer cannot be read")),
            block => block?,
        };
        let Ok(footer) = SegmentFooter::decode(&block) else { return Ok(Err("the footer is invalid")) };
        if footer.uid != self.uid || footer.base != self.base || footer.end != self.end {
            return Ok(Err("the footer belongs to another file"));
        }
        if index_end(&footer).0 > footer_at || footer.data_end.0 > footer_at {
            return Ok(Err("the footer points past the end"));
        }
        Ok(Ok(footer))
    }

    /// The stored index and footer, or why they cannot be used.
    pub(super) async fn read_index<D: Disk>(
        &self,
        source: &SegmentSource<D>,
    ) -> Result<Result<(Index, SegmentFooter), &'static str>, DiskError> {
        let footer = match self.read_footer(source).await? {
            Ok(footer) => footer,
            Err(reason) => return Ok(Err(reason)),
        };
        let bytes = match source.read(footer.index_at..index_end(&footer)).await {
            Err(error) if error.errno == Errno::IO => return Ok(Err("the index cannot be read")),
            bytes => bytes?,
        };
        let index = Index::decode(&bytes, footer.index_entries, footer.index_crc);
        Ok(index.map(|index| (index, footer)).map_err(|_| "the index is invalid"))
    }
}

fn index_end(footer: &SegmentFooter) -> Position {
    footer.index_at.plus((footer.index_entries as usize).saturating_mul(INDEX_ENTRY_BYTES))
}
