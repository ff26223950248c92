//! The two marker files that identify a store. They are written last and read first.

use crate::config::CheckedConfig;
use crate::error::OpenError;
use crate::format::block::{StoreFormat, StoreIdentity};
use crate::id::StoreId;
use crate::layout;
use crate::manifest::load;
use crate::manifest::state::State;
use strandline_disk::{Access, BLOCK, Directory, Disk, DiskError, EntryKind, File, Name, OpenFile, Position, transfer};

/// The name under which the format marker is written before it is renamed into place.
const FORMAT_FILE_NEW: &str = "strandline.format.new";

/// The prefix of the temporary files that grow a new root directory.
pub const PADDING_PREFIX: &str = "strandline.padding.";

/// Reads the store's ID, or creates a store if the directory is empty.
///
/// # Errors
/// [`OpenError::NotAStore`], [`OpenError::Identity`], or a disk error.
pub async fn identify<D: Disk>(disk: &D, config: &CheckedConfig) -> Result<StoreId, OpenError> {
    match read(disk, layout::FORMAT_FILE).await? {
        Some(store) => Ok(store),
        None => create(disk, config).await,
    }
}

/// Like [`identify`], and records the result in `known`. If that is set, the directory must hold that store.
pub(crate) async fn identify_as<D: Disk>(
    disk: &D,
    config: &CheckedConfig,
    known: &std::sync::OnceLock<StoreId>,
) -> Result<StoreId, OpenError> {
    let Some(&expected) = known.get() else {
        return identify(disk, config).await.map(|found| *known.get_or_init(|| found));
    };
    let found = read(disk, layout::FORMAT_FILE).await?;
    found.filter(|found| *found == expected).ok_or_else(|| another_store(expected, found))
}

pub(crate) fn another_store(expected: StoreId, found: Option<StoreId>) -> OpenError {
    let reason = match found {
        Some(found) => format!("it names store {found} instead of {expected}"),
        None => "it is missing: is the drive mounted?".to_owned(),
    };
    OpenError::Identity { file: layout::FORMAT_FILE, reason }
}

/// Reads the ID of a store or snapshot. Returns `None` if `marker` is missing, as it is until creation completes.
///
/// # Errors
/// [`OpenError::Identity`], or a disk error.
pub async fn read<D: Disk>(disk: &D, marker: &'static str) -> Result<Option<StoreId>, OpenError> {
    let root = disk.root();
    let format_file = plain(marker);
    let file = match transfer::open(disk, &root, &format_file, OpenFile::Existing, Access::Buffered).await {
        Ok(file) => file,
        Err(error) if error.is_absent() => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let block = read_block(disk, &file).await?;
    let format =
        StoreFormat::decode(&block).map_err(|why| OpenError::Identity { file: marker, reason: why.to_string() })?;
    let refuse = |reason: String| OpenError::Identity { file: layout::ID_FILE, reason };
    let file = transfer::open(disk, &root, &plain(layout::ID_FILE), OpenFile::Existing, Access::Buffered).await?;
    let identity = StoreIdentity::decode(&read_block(disk, &file).await?).map_err(|why| refuse(why.to_string()))?;
    if identity.store != format.store {
        return Err(refuse(format!("it names store {} and {marker} names {}", identity.store, format.store)));
    }
    Ok(Some(identity.store))
}

/// Creates a store. The format marker comes last, so a directory without it holds no acknowledged data.
async fn create<D: Disk>(disk: &D, config: &CheckedConfig) -> Result<StoreId, OpenError> {
    prepare_root(disk, config).await?;
    let store = StoreId::checksummed(disk.random());
    let mut state = State::of_a_new_store();
    std::sync::Arc::make_mut(&mut state.policies).levels = crate::policy::Levels::CURRENT;
    make(disk, &disk.root(), layout::FORMAT_FILE, store, (&state, config.manifest_bytes)).await?;
    Ok(store)
}

/// Readies a directory for [`make`].
///
/// # Errors
/// [`OpenError::NotAStore`] if it holds anything but the remains of an interrupted creation, or a disk error.
pub async fn prepare_root<D: Disk>(disk: &D, config: &CheckedConfig) -> Result<(), OpenError> {
    let root = disk.root();
    let ours = [
        layout::ID_FILE,
        layout::PROBE_FILE,
        layout::MANIFEST_DIRECTORY,
        layout::RESTORING_FILE,
        FORMAT_FILE_NEW,
        "lost+found",
    ];
    let mut padding = Vec::new();
    for other in disk.list(&root)?.iter().filter(|entry| !ours.iter().any(|name| entry.name == **name)) {
        let entry = other.name.to_string_lossy().into_owned();
        match Name::new(&entry) {
            Ok(name) if entry.starts_with(PADDING_PREFIX) && other.kind == EntryKind::File => padding.push(name),
            _ => return Err(OpenError::NotAStore { root: config.root.clone(), entry }),
        }
    }
    // Left by an interrupted creation. The root is synced before the format marker is written.
    for name in &padding {
        transfer::unlink_unsynced(disk, &root, name).await?;
    }
    transfer::pregrow_directory(disk, &root, &plain(PADDING_PREFIX)).await?;
    Ok(())
}

/// Writes a store's identity and manifest to a directory, and then the marker that declares it complete.
///
/// # Errors
/// Any I/O error. Without the marker, the directory is not a store.
pub async fn make<D: Disk>(
    disk: &D,
    root: &Directory,
    marker: &str,
    store: StoreId,
    (state, manifest_bytes): (&State, u64),
) -> Result<(), DiskError> {
    // Written in place, because the store lock is held on this file.
    let file = open_or_create(disk, root, layout::ID_FILE).await?;
    write_block(disk, &file, &StoreIdentity { store }.encode()).await?;
    let manifest = plain(layout::MANIFEST_DIRECTORY);
    match transfer::create_directory(disk, root, &manifest).await {
        Err(error) if error.errno != strandline_disk::Errno::EXIST => return Err(error),
        _ => {}
    }
    let directory = transfer::open_directory(disk, root, &manifest).await?;
    load::create(disk, &directory, store, (state, manifest_bytes)).await?;
    if !state.keys.is_empty() {
        let files = super::key_files::KeyFiles::open(disk, &(), store, root).await?;
        for record in &state.keys {
            files.create(disk.random(), record).await?;
        }
    }
    // The entries must be durable before the marker declares them complete.
    transfer::sync_directory(disk, root).await?;
    let file = open_or_create(disk, root, FORMAT_FILE_NEW).await?;
    let format = StoreFormat { store, release: env!("CARGO_PKG_VERSION").to_owned() };
    write_block(disk, &file, &format.encode()).await?;
    transfer::rename(disk, root, &plain(FORMAT_FILE_NEW), &plain(marker)).await?;
    // Otherwise a crash could lose the whole store after records were acknowledged.
    transfer::sync_directory(disk, root).await
}

async fn open_or_create<D: Disk>(disk: &D, root: &Directory, name: &str) -> Result<File, DiskError> {
    match transfer::open(disk, root, &plain(name), OpenFile::Existing, Access::Buffered).await {
        Err(error) if error.is_absent() => {
            transfer::open(disk, root, &plain(name), OpenFile::New, Access::Buffered).await
        }
        opened => opened,
    }
}

async fn read_block<D: Disk>(disk: &D, file: &File) -> Result<Vec<u8>, DiskError> {
    let buffer = transfer::take_buffer(disk, BLOCK).await;
    let (buffer, result) = transfer::read(disk, file, buffer, Position(0)).await;
    Ok(buffer.get(..result?).unwrap_or_default().to_vec())
}

async fn write_block<D: Disk>(disk: &D, file: &File, block: &[u8; BLOCK]) -> Result<(), DiskError> {
    let buffer = transfer::buffer_of(disk, block).await;
    transfer::write(disk, file, buffer, Position(0), false).await.1?;
    // The block and the file's length must be durable before anything refers to the file.
    transfer::sync(disk, file).await
}

#[expect(clippy::expect_used, reason = "the store's own names")]
fn plain(name: &str) -> Name {
    Name::new(name).expect("the store's own names are plain")
}
