//! Stores the latest snapshot of a group's state machine in an atomically replaced file.

use antidote::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAGIC: [u8; 8] = *b"strsnap1";

/// The header holds the magic, a CRC32C of the rest of the file, the metadata's length and the snapshot's index.
const HEADER_BYTES: usize = 24;

/// The checksum covers the file from this position on.
const CHECKED_FROM: usize = 12;

/// A corrupt or truncated snapshot file.
#[derive(Debug, thiserror::Error)]
#[error("snapshot {} is corrupt ({reason}) and cannot be rebuilt from the log: remove this node from its group, clear its directory and add it under a new node ID", path.display())]
pub struct SnapshotError {
    path: PathBuf,
    reason: String,
}

/// The index, metadata and data of a snapshot.
type Parts = (u64, Vec<u8>, Vec<u8>);

/// Stores the latest snapshot of one group in a dedicated directory outside the store. Open it once and clone it to
/// share it between threads.
#[derive(Clone, Debug)]
pub struct Snapshots {
    directory: PathBuf,
    /// Serializes writes, since a node may build one snapshot while it receives another.
    write_lock: Arc<Mutex<()>>,
}

impl Snapshots {
    /// Opens the directory, creating it if necessary.
    ///
    /// # Errors
    /// Any file system error.
    pub fn open(directory: &Path) -> io::Result<Snapshots> {
        let missing = directory.ancestors().take_while(|path| !path.exists()).count();
        std::fs::create_dir_all(directory)?;
        // The directory must survive a power cut, since openraft purges the entries that a snapshot covers.
        for parent in directory.ancestors().skip(1).take(missing.max(1)) {
            let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            File::open(parent)?.sync_all()?;
        }
        Ok(Snapshots { directory: directory.to_owned(), write_lock: Arc::default() })
    }

    /// Atomically replaces the stored snapshot, unless that has a higher `index`. Blocks until it is durable.
    ///
    /// # Errors
    /// Any file system error. A partial write never replaces the previous snapshot.
    pub fn keep(&self, index: u64, meta: &impl Serialize, data: &[u8]) -> io::Result<()> {
        let _guard = self.write_lock.lock();
        // A corrupt snapshot is always replaced.
        if self.parts().is_ok_and(|last| last.is_some_and(|(last, ..)| last > index)) {
            return Ok(());
        }
        let index = index.to_le_bytes();
        let meta = rmp_serde::to_vec_named(meta).map_err(io::Error::other)?;
        let length = (meta.len() as u32).to_le_bytes();
        let checksum = [&length[..], &index, &meta, data].iter().fold(0, |sum, part| crc32c::crc32c_append(sum, part));
        let new = self.directory.join("new");
        let mut file = File::create(&new)?;
        for part in [&MAGIC[..], &checksum.to_le_bytes(), &length, &index, &meta, data] {
            file.write_all(part)?;
        }
        file.sync_all()?;
        std::fs::rename(new, self.file())?;
        File::open(&self.directory)?.sync_all()
    }

    /// Reads the metadata and data of the latest snapshot, if there is one. Blocks.
    ///
    /// # Errors
    /// A file system error or a [`SnapshotError`].
    pub fn last<M: DeserializeOwned>(&self) -> io::Result<Option<(M, Vec<u8>)>> {
        let Some((_, meta, data)) = self.parts()? else { return Ok(None) };
        let meta = rmp_serde::from_slice(&meta).map_err(|error| self.corrupt(error.to_string()))?;
        Ok(Some((meta, data)))
    }

    /// Reads and verifies the snapshot file.
    fn parts(&self) -> io::Result<Option<Parts>> {
        let bytes = match std::fs::read(self.file()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let parts = bytes.split_at_checked(HEADER_BYTES).filter(|(header, _)| header.starts_with(&MAGIC));
        let (header, rest) = parts.ok_or_else(|| self.corrupt("invalid header"))?;
        let number = |at: usize, length: usize| {
            header[at..at + length].iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
        };
        if u64::from(crc32c::crc32c(&bytes[CHECKED_FROM..])) != number(8, 4) {
            return Err(self.corrupt("checksum mismatch"));
        }
        let (meta, data) =
            rest.split_at_checked(number(CHECKED_FROM, 4) as usize).ok_or_else(|| self.corrupt("truncated"))?;
        Ok(Some((number(16, 8), meta.to_vec(), data.to_vec())))
    }

    fn corrupt(&self, reason: impl Into<String>) -> io::Error {
        io::Error::other(SnapshotError { path: self.file(), reason: reason.into() })
    }

    fn file(&self) -> PathBuf {
        self.directory.join("snapshot")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_snapshot_is_kept_and_corruption_is_detected() {
        let dir = tempfile::tempdir().expect("a directory");
        let snapshots = Snapshots::open(&dir.path().join("of-a-group")).expect("a directory");
        assert!(snapshots.last::<String>().expect("read").is_none());
        snapshots.keep(1, &"first", b"1").expect("kept");
        snapshots.keep(9, &"second", &[7; 100_000]).expect("kept");
        snapshots.keep(8, &"late", b"8").expect("left out");
        assert_eq!(snapshots.last::<String>().expect("read"), Some(("second".to_owned(), vec![7; 100_000])));
        let whole = std::fs::read(snapshots.file()).expect("read");
        for length in (0..64).chain([whole.len() - 1]) {
            std::fs::write(snapshots.file(), &whole[..length]).expect("written");
            snapshots.last::<String>().expect_err("it is not whole");
        }
        for at in (0..64).chain([whole.len() - 1]) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            std::fs::write(snapshots.file(), damaged).expect("written");
            let error = snapshots.last::<String>().expect_err("it is damaged");
            assert!(error.to_string().contains("add it under a new node ID"), "{error}");
        }
    }
}
