//! Copies a snapshot at a limited rate. Segments that are already in an earlier backup are hard-linked instead.

use super::{SegmentFile, evicted, remove};
use crate::restoring::sync;
use crate::text::bytes;
use indicatif::{ProgressBar, ProgressStyle};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline::layout::{KEYS_DIRECTORY, SNAPSHOT_FILE, candidate_ids, directory_name};
use strandline::remote::{Bucket, Location};
use strandline::view::{ListedSegment, StoreListing};

/// A snapshot, with its topic keys. Deleting a topic destroys its key in every snapshot, so they are read first.
pub(crate) struct Source {
    pub path: PathBuf,
    keys: Option<BTreeMap<OsString, Vec<u8>>>,
}

impl Source {
    pub(crate) fn read(path: PathBuf) -> io::Result<Source> {
        let Some(entries) = if_exists(fs::read_dir(path.join(KEYS_DIRECTORY)))? else {
            return Ok(Source { path, keys: None });
        };
        let mut keys = BTreeMap::new();
        for entry in entries {
            let entry = entry?;
            keys.extend(if_exists(fs::read(entry.path()))?.map(|key| (entry.file_name(), key)));
        }
        Ok(Source { path, keys: Some(keys) })
    }
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(None) } else { Err(error) })
}

pub(crate) struct Copier<'a> {
    pub copied_bytes: u64,
    pub shared_bytes: u64,
    /// The directories of the segments that an earlier backup has and that could not be shared.
    pub unshared: BTreeSet<String>,
    /// Where to get evicted segments. Without it, the backup only refers to them.
    pub bucket: Option<&'a dyn Bucket>,
    /// The evicted segments that could not be downloaded, and why.
    pub problems: Vec<String>,
    source: &'a Source,
    to: &'a Path,
    /// The free space to leave, if a store is on the same file system.
    reserve: Option<u64>,
    /// Bytes per second, or 0 for no limit.
    rate: u64,
    started: Instant,
    progress: ProgressBar,
}

impl<'a> Copier<'a> {
    pub(crate) fn new(
        source: &'a Source,
        to: &'a Path,
        reserve: Option<u64>,
        rate: u64,
        shows_progress: bool,
    ) -> Copier<'a> {
        let progress = if shows_progress { ProgressBar::new(0) } else { ProgressBar::hidden() };
        if let Ok(style) = ProgressStyle::with_template("{bar:40} {bytes} of {total_bytes}, {eta} left") {
            progress.set_style(style);
        }
        let (unshared, started) = (BTreeSet::new(), Instant::now());
        Copier {
            copied_bytes: 0,
            shared_bytes: 0,
            unshared,
            bucket: None,
            problems: Vec::new(),
            source,
            to,
            reserve,
            rate,
            started,
            progress,
        }
    }

    /// Durably copies the snapshot, whose manifest is `listing`. Segments that an interrupted run has copied are kept.
    pub(crate) fn mirror(&mut self, listing: &StoreListing, earlier: Option<&Path>) -> io::Result<()> {
        make_directory(self.to)?;
        let all = listing.logs.iter().flat_map(|log| &log.segments);
        let (mut evicted, segments): (Vec<_>, Vec<_>) = all.partition(|segment| segment.location == Location::Remote);
        if self.bucket.is_none() {
            evicted.clear();
        }
        let own =
            BTreeSet::from_iter(segments.iter().chain(&evicted).map(|segment| SegmentFile::path(self.to, segment)));
        // The marker declares the copy complete, so it is removed first and written last.
        remove(&self.to.join(SNAPSHOT_FILE))?;
        remove_others(self.to, &own)?;
        let (mut missing, mut missing_bytes) = (Vec::new(), 0);
        for segment in segments {
            // Verification reports a missing file.
            let Some(file) = if_exists(SegmentFile::open(&self.source.path, segment))? else { continue };
            if self.share(segment, &file, earlier)? {
                self.shared_bytes += file.live_bytes;
            } else {
                missing.push(segment);
                missing_bytes += file.live_bytes;
            }
        }
        self.check_space(missing_bytes)?;
        self.progress.set_length(missing_bytes);
        missing.into_iter().try_for_each(|segment| self.copy_segment(segment).map(drop))?;
        let mut fetched = Vec::new();
        for segment in evicted {
            if self.fetch(listing, segment, earlier)? {
                fetched.push(segment);
            }
        }
        self.copy_metadata(&self.source.path, self.to)?;
        if !fetched.is_empty() {
            evicted::record(self.to, listing, &fetched)?;
        }
        if let Some(keys) = &self.source.keys {
            let directory = self.to.join(KEYS_DIRECTORY);
            make_directory(&directory)?;
            keys.iter().try_for_each(|(name, key)| self.write(&directory.join(name), key))?;
            sync(&directory)?;
        }
        sync(self.to)?;
        self.write(&self.to.join(SNAPSHOT_FILE), &fs::read(self.source.path.join(SNAPSHOT_FILE))?)?;
        self.progress.finish_and_clear();
        sync(self.to)
    }

    /// Gets an evicted segment from an earlier backup or from the bucket. Returns whether the copy has it now.
    fn fetch(&mut self, listing: &StoreListing, segment: &ListedSegment, earlier: Option<&Path>) -> io::Result<bool> {
        let objects = listing.state.record(&segment.id).and_then(|record| record.objects());
        let (Some(bucket), Some(objects)) = (self.bucket, objects) else { return Ok(false) };
        let name = directory_name(&segment.id);
        let directory = self.to.join(name.as_str());
        make_directory(&directory)?;
        if !self.unshared.contains(name.as_str()) && evicted::share(self.to, segment, earlier)? {
            self.shared_bytes += objects.size();
            return sync(&directory).map(|()| true);
        }
        self.progress.inc_length(objects.size());
        let path = SegmentFile::path(self.to, segment);
        if let Err(error) = evicted::download(bucket, objects, &path, |bytes| self.admit(bytes))? {
            self.problems.push(format!("{name} is only in the bucket, and cannot be downloaded: {error}"));
            return remove(&directory).map(|()| false);
        }
        sync(&directory).map(|()| true)
    }

    /// Replaces the copies of these segments with ones that share nothing.
    pub(crate) fn copy_again(&mut self, listing: &StoreListing, is_damaged: impl Fn(&str) -> bool) -> io::Result<()> {
        let all = listing.logs.iter().flat_map(|log| &log.segments);
        let mut has_evicted = false;
        for segment in all.filter(|segment| is_damaged(directory_name(&segment.id).as_str())) {
            has_evicted |= segment.location == Location::Remote;
            self.copy_one_again(segment)?;
        }
        if !has_evicted {
            return Ok(());
        }
        // The manifest has the sizes of those files. This run keeps all the others.
        self.shared_bytes = 0;
        self.problems.clear();
        self.mirror(listing, None)
    }

    fn copy_one_again(&mut self, segment: &ListedSegment) -> io::Result<()> {
        self.unshared.insert(directory_name(&segment.id).to_string());
        let size = if_exists(self.copy_segment(segment))?.unwrap_or(0);
        self.shared_bytes = self.shared_bytes.saturating_sub(size);
        Ok(())
    }

    /// Whether the copy has the segment already, or has it now through a link to `earlier`.
    fn share(&mut self, segment: &ListedSegment, file: &SegmentFile, earlier: Option<&Path>) -> io::Result<bool> {
        let is_in = |root| SegmentFile::open(root, segment).is_ok_and(|copy| copy.is_same(file) && copy.is_clean());
        let (path, name) = (SegmentFile::path(self.to, segment), directory_name(&segment.id));
        make_directory(&self.to.join(name.as_str()))?;
        if !is_in(self.to) {
            remove(&path)?;
            // Some file systems have no hard links.
            if !earlier
                .is_some_and(|root| is_in(root) && fs::hard_link(SegmentFile::path(root, segment), &path).is_ok())
            {
                self.unshared
                    .extend(earlier.filter(|root| root.join(name.as_str()).exists()).map(|_| name.to_string()));
                return Ok(false);
            }
        }
        sync(&self.to.join(name.as_str())).map(|()| true)
    }

    fn copy_segment(&mut self, segment: &ListedSegment) -> io::Result<u64> {
        let (file, path) = (SegmentFile::open(&self.source.path, segment)?, SegmentFile::path(self.to, segment));
        // It may be a link to a file of an earlier backup.
        remove(&path)?;
        file.copy(&path, file.size, |bytes| self.admit(bytes))?;
        sync(&self.to.join(directory_name(&segment.id).as_str())).map(|()| file.live_bytes)
    }

    fn copy_metadata(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        for entry in fs::read_dir(from)? {
            let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
            if name == SNAPSHOT_FILE || name == KEYS_DIRECTORY || !candidate_ids(name.as_encoded_bytes()).is_empty() {
                continue;
            }
            let copy = to.join(name);
            if path.is_dir() {
                make_directory(&copy).and_then(|()| self.copy_metadata(&path, &copy)).and_then(|()| sync(&copy))?;
            } else {
                self.write(&copy, &fs::read(path)?)?;
            }
        }
        Ok(())
    }

    fn write(&mut self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.admit(content.len() as u64)?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(content).and_then(|()| file.sync_all())
    }

    /// Waits for the rate limit, accounts for a write of `size` bytes, and checks the free space.
    fn admit(&mut self, size: u64) -> io::Result<()> {
        let due = Duration::try_from_secs_f64(self.copied_bytes as f64 / self.rate as f64).unwrap_or_default();
        std::thread::sleep(due.saturating_sub(self.started.elapsed()));
        self.copied_bytes += size;
        self.progress.inc(size);
        self.check_space(size)
    }

    fn check_space(&self, needed: u64) -> io::Result<()> {
        let Some(reserve) = self.reserve else { return Ok(()) };
        let free = rustix::fs::statvfs(self.to).map(|space| space.f_bavail.saturating_mul(space.f_frsize))?;
        if needed <= free.saturating_sub(reserve) {
            return Ok(());
        }
        let [needed, free, reserve] = [needed, free, reserve].map(bytes);
        let message = format!(
            "it needs {needed} more on the store's file system, where {free} is free and the store needs {reserve}"
        );
        Err(io::Error::new(ErrorKind::StorageFull, message))
    }
}

fn make_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).recursive(true).create(path)
}

/// Removes everything below `directory` but the files in `kept`.
fn remove_others(directory: &Path, kept: &BTreeSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        match kept.range(path.clone()..).next() {
            Some(file) if *file == path => {}
            Some(file) if file.starts_with(&path) => remove_others(&path, kept)?,
            _ => remove(&path)?,
        }
    }
    Ok(())
}
