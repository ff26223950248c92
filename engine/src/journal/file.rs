//! Creates, opens and removes the files in the journal directory.

use crate::config::CheckedConfig;
use crate::format::journal::{FRAME_BYTES_MAX, JournalHeader, RING_START};
use crate::id::{StoreId, StoreIncarnation, Uid};
use crate::layout;
use crate::segment::source::SegmentSource;
use crate::segment::stream::ByteStream;
use strandline_disk::{
    Access, BLOCK, Buffer, Directory, Disk, DiskError, Errno, File, Name, OpenFile, OperationKind, Position, files,
    transfer,
};

/// A journal is a ring. Its tail advances in steps of this fraction (1/n) of it.
pub(crate) const CHECKPOINT_FRACTION: u64 = 8;
/// The default size is this many write-back buffers, within the limits below.
const BUFFERS_PER_JOURNAL: u64 = 4;
/// Until a store gets busy, its journal is this fraction (1/n) of a write-back buffer.
const INITIAL_FRACTION: u64 = 8;
/// With this much of the ring per log, write-back is efficient.
const BYTES_PER_BACKLOG: u64 = 512 << 10;
/// A spill file holds batches that await write-back and were moved out of memory. Its size is this much per log, up to
/// `BUFFERS_PER_SPILL_FILE` write-back buffers.
const SPILL_BYTES_PER_LOG: u64 = 128 << 10;
const BUFFERS_PER_SPILL_FILE: u64 = 16;
/// All journals together take at most this fraction (1/n) of the disk, and of its free space.
const DISK_FRACTION: u64 = 32;
const FREE_FRACTION: u64 = 8;

/// A file's role, which is the prefix of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A shard's journal.
    Ring,
    /// Batches that were moved out of a journal: a shard's spill file, or those of a log whose write-back failed.
    Rescue,
    /// Either of those while it is being created.
    New,
}

impl Kind {
    fn name(self, uid: Uid) -> Name {
        let prefix = match self {
            Kind::Ring => "ring",
            Kind::Rescue => "rescue",
            Kind::New => "new",
        };
        Name::new(&format!("{prefix}.{uid}")).expect("a plain name")
    }
}

#[derive(Clone, Debug)]
pub(crate) struct JournalFile {
    pub file: File,
    pub header: JournalHeader,
}

impl JournalFile {
    pub(crate) fn name(&self) -> Name {
        layout::plain(self.file.path().rsplit('/').next().unwrap_or_default())
    }

    /// Whether frames may have been cut off.
    pub(crate) fn is_truncated(&self) -> bool {
        !self.header.closed && self.file.length() < self.header.file_bytes()
    }
}

pub(super) fn uid_of(name: &str) -> Option<Uid> {
    layout::uid_of_directory(name.split_once('.')?.1)
}

fn directory_name() -> Name {
    Name::new(layout::JOURNAL_DIRECTORY).expect("a plain name")
}

async fn directory<D: Disk>(disk: &D) -> Result<Directory, DiskError> {
    transfer::open_directory(disk, &disk.root(), &directory_name()).await
}

/// The store's own files in the journal directory.
pub(crate) async fn list<D: Disk>(disk: &D) -> Result<Vec<(Kind, Name)>, DiskError> {
    let entries = match directory(disk).await {
        Err(error) if error.is_absent() => return Ok(Vec::new()),
        opened => disk.list(&opened?)?,
    };
    let parse = |text: &str| {
        let uid = uid_of(text)?;
        [Kind::Ring, Kind::Rescue, Kind::New]
            .into_iter()
            .map(|kind| (kind, kind.name(uid)))
            .find(|(_, name)| name.as_str() == text)
    };
    Ok(entries.iter().filter_map(|entry| parse(entry.name.to_str()?)).collect())
}

/// Opens a journal. `None` if both headers can be read and neither is valid for this store.
pub(crate) async fn open<D: Disk>(
    disk: &D,
    store: StoreId,
    name: &Name,
    how: OpenFile,
) -> Result<Option<JournalFile>, DiskError> {
    let file = transfer::open(disk, &disk.root(), &directory_name().of(name), how, Access::Auto).await?;
    let mut stream = ByteStream::new(SegmentSource::new(disk, &file), RING_START);
    let blocks = stream.slice(Position(0)..RING_START).await?;
    let headers = blocks.chunks(BLOCK).filter_map(JournalHeader::decode).filter(|header| header.store == store);
    match headers.max_by_key(|header| (header.store_incarnation, header.tail)) {
        Some(header) => Ok(Some(JournalFile { file, header })),
        None => stream.unread_in(Position(0)..RING_START).map_or(Ok(None), |error| Err(error.clone())),
    }
}

/// Creates an empty file without a name. If a crash leaves its name, the next open removes it.
pub(super) async fn create_unnamed<D: Disk>(disk: &D) -> Result<File, DiskError> {
    let directory = directory(disk).await?;
    let name = Kind::New.name(Uid(disk.random()));
    let file = transfer::open(disk, &directory, &name, OpenFile::New, Access::Auto).await?;
    transfer::unlink(disk, &directory, &name).await?;
    Ok(file)
}

/// Needs no sync: replaying the file once more would be harmless.
pub(crate) async fn remove<D: Disk>(disk: &D, name: &Name) {
    let result = async { files::remove(disk, &directory(disk).await?, name).await }.await;
    if let Some(error) = result.err().filter(|error| !error.is_absent()) {
        tracing::warn!(%error, "cannot remove an unused journal file");
    }
}

/// Removes a file durably, so that a power failure cannot bring deleted records back.
pub(crate) async fn erase<D: Disk>(disk: &D, name: &Name) -> Result<(), DiskError> {
    let directory = directory(disk).await?;
    match files::remove(disk, &directory, name).await {
        Err(error) if !error.is_absent() => Err(error),
        _ => transfer::sync_directory(disk, &directory).await,
    }
}

/// Both copies of a header.
pub(crate) async fn header_buffer<D: Disk>(disk: &D, header: &JournalHeader) -> Buffer {
    transfer::buffer_of(disk, [header.encode(); 2].as_flattened()).await
}

/// Creates a file whose frames `fill` writes. It gets its name last, so an invalid header always means corruption.
pub(crate) async fn create<D: Disk>(
    disk: &D,
    kind: Kind,
    fill: impl AsyncFnOnce(&File) -> Result<JournalHeader, DiskError>,
) -> Result<Name, DiskError> {
    let directory = transfer::open_or_create_directory(disk, &disk.root(), &directory_name()).await?;
    let uid = Uid(disk.random());
    let (temporary, name) = (Kind::New.name(uid), kind.name(uid));
    let created = async {
        let file = transfer::open(disk, &directory, &temporary, OpenFile::New, Access::Auto).await?;
        let header = fill(&file).await?;
        transfer::write(disk, &file, header_buffer(disk, &header).await, Position(0), false).await.1?;
        transfer::sync(disk, &file).await?;
        transfer::rename(disk, &directory, &temporary, &name).await?;
        sync_names(disk, &directory).await
    }
    .await;
    if created.is_err() {
        for name in [&temporary, &name] {
            let _ = files::remove(disk, &directory, name).await;
        }
    }
    created.map(|()| name)
}

/// Without this a power failure could take a journal away with its acknowledged frames.
async fn sync_names<D: Disk>(disk: &D, directory: &Directory) -> Result<(), DiskError> {
    transfer::sync_directory(disk, directory).await?;
    transfer::sync_directory(disk, &disk.root()).await
}

/// Starts an empty journal for this incarnation, in the `replayed` file if its size still suits.
pub(crate) async fn start<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    (store, store_incarnation): (StoreId, StoreIncarnation),
    replayed: Option<Name>,
) -> Result<JournalFile, DiskError> {
    let header_for = |bytes| header(disk, config, (store, store_incarnation), bytes);
    if let Some(name) = replayed {
        if let Ok(Some(JournalFile { file, header: old })) = open(disk, store, &name, OpenFile::Existing).await
            && let (least, most) = size_range(disk, config, file.length())?
            && (least.min(initial_bytes(config, most))..=most).contains(&file.length())
        {
            let header = JournalHeader { filled: old.filled, ..header_for(file.length()) };
            // Replay finds the new frames only under the new salt.
            transfer::write(disk, &file, header_buffer(disk, &header).await, Position(0), true).await.1?;
            sync_names(disk, &directory(disk).await?).await?; // Its creator may have been killed before that.
            return Ok(JournalFile { file, header });
        }
        remove(disk, &name).await;
    }
    let (least, most) = size_range(disk, config, 0)?;
    if most < least {
        return Err(DiskError::new(OperationKind::Allocate, layout::JOURNAL_DIRECTORY, Errno::NOSPC));
    }
    create_ring(disk, Kind::Ring, header_for(initial_bytes(config, most))).await
}

/// Creates a journal of up to `wanted` bytes to replace `current` at LSN `head`. `None` if that would gain little.
pub(crate) async fn successor<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    current: JournalHeader,
    (head, wanted): (u64, u64),
) -> Result<Option<JournalFile>, DiskError> {
    let most = size_range(disk, config, 0)?.1.min(wanted);
    if most < current.file_bytes() / 4 * 5 {
        return Ok(None);
    }
    let header = header(disk, config, (current.store, current.store_incarnation), most);
    // The new journal starts at the beginning of its ring, above any LSN that the current one can reach without another
    // checkpoint.
    let tail = (head + current.file_bytes()).next_multiple_of(header.capacity);
    create_ring(disk, Kind::Ring, JournalHeader { tail, ..header }).await.map(Some)
}

/// Creates the spill file of a shard with this many logs.
pub(crate) async fn create_spill<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    owner: (StoreId, StoreIncarnation),
    logs: usize,
) -> Result<JournalFile, DiskError> {
    let buffer = config.write_back_bytes() as u64;
    let bytes = (logs as u64 * SPILL_BYTES_PER_LOG)
        .min(buffer * BUFFERS_PER_SPILL_FILE)
        .min(disk.space()?.free / FREE_FRACTION / config.shards as u64)
        .min(disk.capabilities().limits.file_bytes.unwrap_or(u64::MAX));
    if bytes < (2 * buffer).max(crate::config::JOURNAL_BYTES_MIN) {
        return Err(DiskError::new(OperationKind::Allocate, layout::JOURNAL_DIRECTORY, Errno::NOSPC));
    }
    create_ring(disk, Kind::Rescue, header(disk, config, owner, bytes)).await
}

/// The journal size for a busy shard on which `backlogs` logs await write-back. A larger ring would only take longer to
/// write through once, and to search after a crash. With a write cache, it also holds what waits for a checkpoint.
pub(crate) fn busy_bytes(config: &CheckedConfig, backlogs: usize, has_write_cache: bool) -> u64 {
    let buffer = config.write_back_bytes() as u64;
    let unsynced = if has_write_cache { buffer / 2 } else { 0 };
    let bytes = (backlogs as u64 * BYTES_PER_BACKLOG + unsynced).next_power_of_two();
    bytes.clamp(buffer / 2, bytes_max(config, backlogs)).next_multiple_of(BLOCK as u64)
}

/// The largest journal size. The ring reaches back to the oldest backlog, which is twice as old as the average one. So
/// a write-back buffer that has grown needs a ring of twice its size.
fn bytes_max(config: &CheckedConfig, backlogs: usize) -> u64 {
    let usual = config.write_back_bytes() as u64 * BUFFERS_PER_JOURNAL;
    if config.grows_journal() && 2 * config.write_back_bytes_for(backlogs) as u64 > usual { 2 * usual } else { usual }
}

fn header<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    (store, store_incarnation): (StoreId, StoreIncarnation),
    bytes: u64,
) -> JournalHeader {
    let most =
        FRAME_BYTES_MAX.min(config.commit_bytes_max as usize).min(disk.pool().largest() / 8).min(bytes as usize / 8);
    let frame_bytes = (most / BLOCK).max(1) * BLOCK;
    let capacity = Position(bytes - RING_START.0 - frame_bytes as u64).block_floor(BLOCK).0;
    JournalHeader {
        store,
        store_incarnation,
        salt: disk.random() as u64,
        capacity,
        frame_bytes,
        ..JournalHeader::default()
    }
}

/// The size of a new journal that may reach `most` bytes. With `erase_within` it is never replaced.
fn initial_bytes(config: &CheckedConfig, most: u64) -> u64 {
    let quiet = (config.write_back_bytes() as u64 / INITIAL_FRACTION).next_multiple_of(BLOCK as u64);
    if config.grows_journal() { quiet.max(crate::config::JOURNAL_BYTES_MIN).min(most) } else { most }
}

async fn create_ring<D: Disk>(disk: &D, kind: Kind, header: JournalHeader) -> Result<JournalFile, DiskError> {
    let allocate = async |file: &File| files::reserve(disk, file, header.file_bytes()).await.map(|()| header);
    let name = create(disk, kind, allocate).await?;
    let opened = open(disk, header.store, &name, OpenFile::Existing).await.and_then(|opened| {
        opened.ok_or_else(|| DiskError::new(OperationKind::Read, layout::JOURNAL_DIRECTORY, Errno::IO))
    });
    if opened.is_err() {
        remove(disk, &name).await;
    }
    opened
}

/// The smallest and the preferred size for a journal that now has `held` bytes.
fn size_range<D: Disk>(disk: &D, config: &CheckedConfig, held: u64) -> Result<(u64, u64), DiskError> {
    if let Some(bytes) = config.journal_bytes() {
        return Ok((bytes, bytes));
    }
    let (space, shards) = (disk.space()?, config.shards as u64);
    let of_disk = (space.total / DISK_FRACTION / shards).min((space.free / FREE_FRACTION / shards).max(held));
    let most =
        bytes_max(config, usize::MAX).min(of_disk).min(disk.capabilities().limits.file_bytes.unwrap_or(u64::MAX));
    Ok(((most / 2).max(crate::config::JOURNAL_BYTES_MIN), Position(most).block_floor(BLOCK).0))
}
