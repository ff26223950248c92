//! Creates the manifest, and loads it after a clean close or a crash.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::copies::{self, Copies, REGION_BYTES_MAX};
use super::page::{self, Unreadable};
use super::runtime::Manifest;
use super::state::State;
use crate::error::OpenError;
use crate::format::block::BlockError;
use crate::format::manifest::RegionHeader;
use crate::id::StoreId;
use strandline_disk::files;
use strandline_disk::{Access, BLOCK, Directory, Disk, DiskError, File, Name, OpenFile, Position, transfer};

/// The sequence number of a new manifest's first page (a checkpoint and its later edits).
const FIRST_SEQUENCE: u64 = 1;

/// The names of the copies.
const COPIES: [&str; 2] = ["a", "b"];

/// The result of [`load`].
#[derive(Debug)]
pub struct Loaded<D> {
    /// The manifest. It must write a checkpoint before its first edit.
    pub manifest: Manifest<D>,
    /// A message for each corruption for which the other copy was used.
    pub damage: Vec<String>,
}

/// Creates both copies, with `state` as their checkpoint.
///
/// # Errors
/// Any I/O error.
pub async fn create<D: Disk>(
    disk: &D,
    directory: &Directory,
    store: StoreId,
    (state, mut bytes): (&State, u64),
) -> Result<(), DiskError> {
    let frames = page::Page::snapshot(store, FIRST_SEQUENCE, state).take();
    // The state of a snapshot can be larger than that of its store.
    while bytes / 2 < frames.0.plus(frames.1.len()).0 {
        bytes = bytes.saturating_mul(2);
    }
    let [a, b] = COPIES;
    let files = [create_copy(disk, directory, a, bytes).await?, create_copy(disk, directory, b, bytes).await?];
    let copies = Copies::new(files, bytes / 2);
    copies.switch_region(disk, &(), store, FIRST_SEQUENCE, &frames).await?;
    transfer::sync_directory(disk, directory).await
}

/// Creates one copy, which reads as zeros.
async fn create_copy<D: Disk>(disk: &D, directory: &Directory, copy: &str, bytes: u64) -> Result<File, DiskError> {
    let name = copy_name(copy);
    match files::remove(disk, directory, &name).await {
        Err(error) if !error.is_absent() => return Err(error),
        _ => {}
    }
    let file = files::create(disk, directory, &name, bytes).await?;
    copies::allocate(disk, &file, bytes).await?;
    Ok(file)
}

#[expect(clippy::expect_used, reason = "the store's own names")]
fn copy_name(copy: &str) -> Name {
    Name::new(copy).expect("a copy's name is a plain one")
}

/// The merged contents of both copies, and their files.
#[derive(Debug)]
pub struct Contents {
    /// The state that their edits build.
    pub state: State,
    /// The sequence of the current page.
    pub sequence: u64,
    /// A message for each corruption for which the other copy was used.
    pub damage: Vec<String>,
    found: [Option<File>; 2],
    region_bytes: u64,
}

/// Loads the manifest of `store`. A missing or truncated copy is recreated after the other has been read.
///
/// # Errors
/// As [`read`].
pub async fn load<D: Disk>(disk: &D, directory: &Directory, store: StoreId) -> Result<Loaded<D>, OpenError> {
    let Contents { state, sequence, mut damage, found, region_bytes } = read(disk, directory, store).await?;
    let ([a, b], [found_a, found_b]) = (COPIES, &found);
    let files = [
        restore_copy(disk, directory, a, found_a, region_bytes, &mut damage).await?,
        restore_copy(disk, directory, b, found_b, region_bytes, &mut damage).await?,
    ];
    // After `cp -a` on XFS the blocks are shared, so edits would fail once the disk is full. Unsharing is skipped if it
    // would use up the last free space.
    for file in files.iter().filter(|file| disk.space().is_ok_and(|space| space.free / 2 > file.length())) {
        if let Err(error) = disk.unshare(file) {
            tracing::warn!(%error, "the manifest may share blocks with a copy; it then needs free space for edits");
        }
    }
    let copies = Copies::new(files, region_bytes);
    copies.make_durable(disk, sequence).await?;
    copies.clear_abandoned(disk, store, sequence.saturating_add(1)).await?;
    Ok(Loaded { manifest: Manifest::new(disk.clone(), copies, store, sequence, state), damage })
}

/// Reads the manifest of `store` without changing it.
///
/// # Errors
/// [`OpenError::ManifestLost`], [`OpenError::ManifestDamaged`], [`OpenError::ManifestHeadersDamaged`],
/// [`OpenError::ManifestContradiction`], or a disk error.
pub async fn read<D: Disk>(disk: &D, directory: &Directory, store: StoreId) -> Result<Contents, OpenError> {
    let mut damage = Vec::new();
    let [a, b] = COPIES;
    let found = [open_copy(disk, directory, a).await?, open_copy(disk, directory, b).await?];
    // The other copy stands in for a missing one, but its region is not read twice.
    let first = found.iter().flatten().next().ok_or(OpenError::ManifestLost)?.clone();
    let files = found.clone().map(|file| file.unwrap_or_else(|| first.clone()));
    let region_bytes = region_bytes(disk, &files, store).await?;
    let copies = Copies::new(files, region_bytes);
    let sequences = newest_sequences(disk, &copies, store).await?;
    let sequence = sequences.iter().flatten().max().copied().ok_or(OpenError::ManifestLost)?;
    if has_lost_a_page(disk, &copies, store, sequence).await? {
        return Err(OpenError::ManifestHeadersDamaged { sequence: sequence.saturating_add(1) });
    }
    let mut regions = [Vec::new(), Vec::new()];
    for (copy, (region, newest)) in regions.iter_mut().zip(sequences).enumerate() {
        match (found.get(copy), newest, COPIES.get(copy)) {
            (Some(Some(_)), Some(newest), _) if newest == sequence => {
                *region = copies.read_region(disk, copy, sequence % 2).await?;
            }
            (Some(Some(_)), None, Some(name)) => {
                damage.push(format!("manifest/{name} has no valid checkpoint; the other copy was used"));
            }
            _ => {} // The copy is missing, or a crash interrupted its switch to the new region.
        }
    }
    let merged =
        page::merge(regions.each_ref().map(Vec::as_slice), store, sequence).map_err(|unreadable| match unreadable {
            Unreadable::Damaged(position) => OpenError::ManifestDamaged { position },
            Unreadable::Contradiction(text) => OpenError::ManifestContradiction(text),
        })?;
    damage.extend(merged.damage.iter().filter_map(|(copy, position)| {
        let name = COPIES.get(*copy)?;
        Some(format!("manifest/{name} is damaged at {position} of its region; the other copy was used"))
    }));
    Ok(Contents { state: merged.state, sequence, damage, found, region_bytes })
}

async fn open_copy<D: Disk>(disk: &D, directory: &Directory, copy: &str) -> Result<Option<File>, DiskError> {
    match transfer::open(disk, directory, &copy_name(copy), OpenFile::Existing, Access::Auto).await {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.is_absent() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns a copy's file, recreating it if it is missing or shorter than two regions. The other copy has been read by
/// now, and the next checkpoint writes its contents to both.
async fn restore_copy<D: Disk>(
    disk: &D,
    directory: &Directory,
    copy: &str,
    found: &Option<File>,
    region_bytes: u64,
    damage: &mut Vec<String>,
) -> Result<File, DiskError> {
    let bytes = region_bytes.saturating_mul(2);
    let what = match found {
        Some(file) if file.length() >= bytes => return Ok(file.clone()),
        Some(_) => "truncated",
        None => "missing",
    };
    damage.push(format!("manifest/{copy} is {what}; rebuilding it from the other copy"));
    let file = create_copy(disk, directory, copy, bytes).await?;
    transfer::sync_directory(disk, directory).await?;
    Ok(file)
}

/// The region size, from the newest header. If the first region has no valid header, it is derived from the file
/// length.
async fn region_bytes<D: Disk>(disk: &D, files: &[File; 2], store: StoreId) -> Result<u64, DiskError> {
    let by_length = files.iter().map(File::length).max().unwrap_or_default() / 2;
    let (copies, mut fronts) = (Copies::new(files.clone(), by_length), Vec::new());
    for copy in 0..2 {
        let block = copies.read_header(disk, copy, 0).await?;
        if let Ok(header) = RegionHeader::decode(&block)
            && header.store == store
            && header.region_bytes.is_multiple_of(BLOCK as u64)
            && header.region_bytes <= REGION_BYTES_MAX
        {
            if header.region_bytes == by_length {
                return Ok(by_length);
            }
            fronts.push(header);
        }
    }
    let Some(mut newest) = fronts.into_iter().max_by_key(|header| header.sequence) else {
        return Ok(Position(by_length).block_floor(BLOCK).0);
    };
    while let Some(header) = after_growth(disk, files, &newest).await? {
        newest = header;
    }
    Ok(newest.region_bytes)
}

/// The first header written after the manifest doubled from the size in `before`. After a crash, the header at the
/// start of the file may still have the old size.
async fn after_growth<D: Disk>(
    disk: &D,
    files: &[File; 2],
    before: &RegionHeader,
) -> Result<Option<RegionHeader>, DiskError> {
    let bytes = before.region_bytes.saturating_mul(2);
    let doubled = Copies::new(files.clone(), bytes);
    for (copy, _) in files.iter().enumerate().filter(|(_, file)| file.length() > bytes && bytes <= REGION_BYTES_MAX) {
        if let Ok(header) = RegionHeader::decode(&doubled.read_header(disk, copy, 1).await?)
            && (header.store, header.region_bytes) == (before.store, bytes)
            && header.sequence > before.sequence
        {
            return Ok(Some(header));
        }
    }
    Ok(None)
}

/// For each copy the larger sequence of its two regions that has a valid header.
async fn newest_sequences<D: Disk>(disk: &D, copies: &Copies, store: StoreId) -> Result<[Option<u64>; 2], DiskError> {
    let mut sequences = [None, None];
    for (copy, newest) in sequences.iter_mut().enumerate() {
        for half in 0..2 {
            let block = copies.read_header(disk, copy, half).await?;
            let header = RegionHeader::decode(&block).ok().filter(|header| header.store == store);
            *newest = (*newest).max(header.map(|header| header.sequence).filter(|sequence| sequence % 2 == half));
        }
    }
    Ok(sequences)
}

/// Whether the page after `sequence` was once current and both of its headers are now corrupt. Falling back to
/// `sequence` would then lose acknowledged edits.
///
/// A crash during a region switch also leaves valid frames without their header. In that case an intact copy still has
/// the header of the overwritten page before them, or zeros if that region was never used.
async fn has_lost_a_page<D: Disk>(disk: &D, copies: &Copies, store: StoreId, sequence: u64) -> Result<bool, DiskError> {
    let half = sequence.saturating_add(1) % 2;
    for copy in 0..2 {
        match RegionHeader::decode(&copies.read_header(disk, copy, half).await?) {
            Ok(header) if header.store == store && header.sequence < sequence => return Ok(false),
            Err(BlockError::Empty) if sequence == FIRST_SEQUENCE => return Ok(false),
            _ => {}
        }
    }
    for copy in 0..2 {
        let region = copies.read_start(disk, copy, half, page::FIRST_FRAME_END_MAX).await?;
        if page::begins(&region, store, sequence.saturating_add(1)) {
            return Ok(true);
        }
    }
    Ok(false)
}
