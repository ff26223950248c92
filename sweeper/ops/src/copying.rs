//! Copies a snapshot at a limited rate. A segment file whose size and modification time match an earlier copy is shared
//! with it through a hard link.

use crate::restoring::sync;
use indicatif::{ProgressBar, ProgressStyle};
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};
use strandline::layout::{SNAPSHOT_FILE, candidate_ids};

const PIECE_BYTES: usize = 1 << 20;

pub(crate) struct Copier {
    pub copied_bytes: u64,
    pub shared_bytes: u64,
    /// Bytes per second, or 0 for no limit.
    rate: u64,
    started: Instant,
    progress: ProgressBar,
}

fn size(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_dir() { fs::read_dir(path)?.map(|entry| size(&entry?.path())).sum() } else { Ok(metadata.len()) }
}

fn is_copy_of(original: &Metadata, path: &Path) -> bool {
    let key = |file: &Metadata| (file.is_file(), file.len(), file.modified().ok());
    fs::symlink_metadata(path).is_ok_and(|copy| key(&copy) == key(original))
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

impl Copier {
    pub fn new(rate: u64, shows_progress: bool) -> Copier {
        let progress = if shows_progress { ProgressBar::new(0) } else { ProgressBar::hidden() };
        if let Ok(style) = ProgressStyle::with_template("{bar:40} {bytes} of {total_bytes}, {eta} left") {
            progress.set_style(style);
        }
        Copier { copied_bytes: 0, shared_bytes: 0, rate, started: Instant::now(), progress }
    }

    /// Durably makes `to` a copy of `snapshot`. What an interrupted copy has left there is kept if it is unchanged.
    pub fn mirror(&mut self, snapshot: &Path, to: &Path, earlier: Option<&Path>) -> io::Result<()> {
        self.progress.set_length(size(snapshot)?);
        // The marker says that the copy is whole, so it goes first and comes last.
        remove(&to.join(SNAPSHOT_FILE))?;
        self.directory(snapshot, to, earlier, false)?;
        self.copy(&snapshot.join(SNAPSHOT_FILE), &to.join(SNAPSHOT_FILE))?;
        self.progress.finish_and_clear();
        sync(to)
    }

    /// Replaces the copy of a segment's directory with one that shares nothing.
    pub fn copy_again(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if !from.try_exists()? {
            return Ok(());
        }
        self.shared_bytes = self.shared_bytes.saturating_sub(size(from)?);
        self.directory(from, to, None, false)
    }

    fn directory(&mut self, from: &Path, to: &Path, earlier: Option<&Path>, is_segment: bool) -> io::Result<()> {
        DirBuilder::new().mode(0o700).recursive(true).create(to)?;
        for entry in fs::read_dir(to)? {
            let entry = entry?;
            if !from.join(entry.file_name()).try_exists()? {
                remove(&entry.path())?;
            }
        }
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let (name, metadata) = (entry.file_name(), entry.metadata()?);
            let (copy, earlier) = (to.join(&name), earlier.map(|earlier| earlier.join(&name)));
            if metadata.is_dir() {
                let is_segment = !candidate_ids(name.as_encoded_bytes()).is_empty();
                self.directory(&entry.path(), &copy, earlier.as_deref(), is_segment)?;
            } else if is_segment && share(&metadata, &copy, earlier.as_deref())? {
                self.shared_bytes += metadata.len();
                self.progress.inc(metadata.len());
            } else if name != SNAPSHOT_FILE {
                self.copy(&entry.path(), &copy)?;
            }
        }
        sync(to)
    }

    fn copy(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        // It may be a link to a file of an earlier backup.
        remove(to)?;
        let mut from = File::open(from)?;
        let modified = from.metadata()?.modified()?;
        let mut to = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to)?;
        let mut piece = vec![0; PIECE_BYTES];
        while let read @ 1.. = from.read(&mut piece)? {
            to.write_all(&piece[..read])?;
            self.copied_bytes += read as u64;
            self.progress.inc(read as u64);
            let due = Duration::try_from_secs_f64(self.copied_bytes as f64 / self.rate as f64).unwrap_or_default();
            std::thread::sleep(due.saturating_sub(self.started.elapsed()));
        }
        // The time marks the copy as whole, so the data is durable first.
        to.sync_data()?;
        to.set_modified(modified)?;
        to.sync_all()
    }
}

/// Whether `copy` has the original's bytes already, or has them now through a link to `earlier`.
fn share(original: &Metadata, copy: &Path, earlier: Option<&Path>) -> io::Result<bool> {
    if is_copy_of(original, copy) {
        return Ok(true);
    }
    remove(copy)?;
    // Some file systems have no hard links.
    Ok(earlier.is_some_and(|earlier| is_copy_of(original, earlier) && fs::hard_link(earlier, copy).is_ok()))
}
