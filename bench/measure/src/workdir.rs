//! The temporary directory of a run.

use anyhow::{Context, Result, ensure};
use rustix::fs::Advice;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// `f_type` of tmpfs and ramfs, from `linux/magic.h`.
const IN_MEMORY: [u64; 2] = [0x0102_1994, 0x8584_58f6];

/// Creates a directory in `parent`, by default `target/`, that is removed on drop. A memory file system is rejected
/// unless `allow_tmpfs` is true; `None` means that the tool has no `--allow-tmpfs` flag to suggest.
pub fn create(parent: Option<&Path>, prefix: &str, allow_tmpfs: Option<bool>) -> Result<TempDir> {
    let parent = parent.unwrap_or(Path::new("target"));
    let failed = || format!("cannot create a directory in {}", parent.display());
    let parent = std::fs::create_dir_all(parent).and_then(|()| parent.canonicalize()).with_context(failed)?;
    ensure!(
        allow_tmpfs == Some(true) || !is_in_memory(&parent).with_context(failed)?,
        "{} is on tmpfs, where writes are not durable: use --dir to choose a directory on a disk{}",
        parent.display(),
        allow_tmpfs.map_or("", |_| ", or pass --allow-tmpfs")
    );
    TempDir::with_prefix_in(prefix, parent).with_context(failed)
}

/// The directories that [`create`] left for other runs, which are still running or were killed.
pub fn leftovers(parent: Option<&Path>, prefix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(parent.unwrap_or(Path::new("target"))).into_iter().flatten().flatten();
    let paths = entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()));
    paths.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// Whether `path` is on tmpfs or ramfs.
pub fn is_in_memory(path: &Path) -> Result<bool> {
    Ok(IN_MEMORY.contains(&(rustix::fs::statfs(path)?.f_type as u64)))
}

/// The space that this user can still fill.
pub fn free_bytes(path: &Path) -> Result<u64> {
    let disk = rustix::fs::statvfs(path).context("cannot query the free space")?;
    Ok(disk.f_bavail * disk.f_frsize)
}

/// Removes a directory tree if it exists. Retries, since a process that was just killed can still add files.
pub fn remove(path: &Path) -> Result<()> {
    for attempts_left in (0..100).rev() {
        match std::fs::remove_dir_all(path) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty && attempts_left > 0 => {
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            removed => return removed.with_context(|| format!("cannot remove {}", path.display())),
        }
    }
    Ok(())
}

/// Creates a file of `bytes` that are allocated but unwritten, or sparse where the file system cannot allocate.
pub fn allocate(path: &Path, bytes: u64) -> Result<()> {
    let created = File::create_new(path).and_then(|file| {
        match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
            Err(rustix::io::Errno::OPNOTSUPP) => file.set_len(bytes)?,
            allocated => allocated?,
        }
        file.sync_all()
    });
    created.with_context(|| format!("cannot allocate {}", path.display()))
}

/// Flushes the file system that holds `path`.
pub fn sync(path: &Path) -> Result<()> {
    let synced = File::open(path).and_then(|file| Ok(rustix::fs::syncfs(file)?));
    synced.with_context(|| format!("cannot sync the file system of {}", path.display()))
}

/// Evicts a file, or all files below a directory, from the page cache.
pub fn drop_cached(path: &Path) -> Result<()> {
    let failed = || format!("cannot evict {} from the page cache", path.display());
    if path.is_dir() {
        return std::fs::read_dir(path).with_context(failed)?.try_for_each(|entry| drop_cached(&entry?.path()));
    }
    rustix::fs::fadvise(File::open(path).with_context(failed)?, 0, None, Advice::DontNeed).with_context(failed)
}

/// Writes a report, creating its directory if necessary.
pub fn write_report(file: &Path, text: &str) -> Result<()> {
    let created = file.parent().map_or(Ok(()), std::fs::create_dir_all);
    created.and_then(|()| std::fs::write(file, text)).with_context(|| format!("cannot write {}", file.display()))
}

/// Fails now if [`write_report`] would fail after the run. Leaves an earlier report as it is.
pub fn check_report(file: &Path) -> Result<()> {
    if file.symlink_metadata().is_err() {
        return write_report(file, "").and_then(|()| Ok(std::fs::remove_file(file)?));
    }
    // Opening a pipe would end its reader's input.
    if file.is_file() || file.is_dir() {
        std::fs::File::options().append(true).open(file).with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_report_detects_unwritable_paths_and_changes_no_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let [old, new] = ["old.json", "new.json"].map(|name| directory.path().join(name));
        write_report(&old, "kept").expect("written");
        check_report(&old).and_then(|()| check_report(&new)).expect("writable");
        assert_eq!((std::fs::read_to_string(&old).expect("readable").as_str(), new.exists()), ("kept", false));
        for file in [directory.path(), &old.join("below")] {
            assert!(check_report(file).expect_err("unwritable").to_string().starts_with("cannot write"));
        }
    }

    #[test]
    fn tmpfs_is_rejected_unless_allowed() {
        let memory = Path::new("/dev/shm");
        if !memory.is_dir() || !is_in_memory(memory).expect("statfs") {
            return strandline_testkit::skipped("there is no tmpfs at /dev/shm");
        }
        let error = create(Some(memory), "run-", Some(false)).expect_err("a refusal");
        assert!(error.to_string().contains("is on tmpfs"), "{error}");
        assert!(error.to_string().contains("--allow-tmpfs"));
        create(Some(memory), "run-", Some(true)).expect("allowed").close().expect("removed");
    }

    #[test]
    fn the_directory_is_removed_with_its_contents() {
        let parent = tempfile::tempdir().expect("a directory");
        for orderly in [true, false] {
            let scratch = create(Some(parent.path()), "run-", Some(true)).expect("a directory");
            std::fs::create_dir(scratch.path().join("deep")).expect("a directory");
            std::fs::write(scratch.path().join("deep/file"), "x").expect("a file");
            assert_eq!(leftovers(Some(parent.path()), "run-").len(), 1);
            drop_cached(scratch.path()).expect("advice");
            if orderly {
                scratch.close().expect("removed")
            } else {
                drop(scratch)
            }
            assert_eq!(std::fs::read_dir(parent.path()).expect("the parent").count(), 0);
        }
    }
}
