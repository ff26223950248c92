//! `repair --from`: replaces damaged segments of a stopped store with their intact copies in a backup.

use crate::backups::{SegmentFile, remove};
use crate::error::{Exit, OpsError};
use crate::restoring::sync;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use strandline::SegmentState;
use strandline::layout::{ASIDE_DIRECTORY, SNAPSHOT_FILE, directory_name, uid_directory_name};
use strandline::view::{ListedSegment, View};
use strandline_disk::host::RootLock;

/// The damaged segments that a backup has intact.
pub(super) struct Copies {
    backup: PathBuf,
    /// Each with the size of its file in the store.
    segments: Vec<(ListedSegment, u64)>,
}

impl Copies {
    /// `backup` is of the store at `root`, or of its node.
    pub(crate) fn find(root: &Path, backup: &Path, damaged: &BTreeSet<&str>) -> Result<Copies, OpsError> {
        let own = crate::metadata::read(root)?;
        let unreadable = |error| OpsError::new(Exit::Failed, "unreadable", format!("{}: {error}", backup.display()));
        let parts = fs::read_dir(backup).map_err(unreadable)?.flatten().map(|entry| entry.path());
        let parts =
            parts.filter(|path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"drive-")));
        let mut parts =
            std::iter::once(backup.to_owned()).chain(parts).filter(|part| part.join(SNAPSHOT_FILE).exists());
        let read =
            |part: PathBuf| Some((crate::metadata::read(&part).ok().filter(|copy| copy.store == own.store)?, part));
        let (copy, backup) = parts.find_map(read).ok_or_else(|| {
            OpsError::new(Exit::Refused, "no_snapshot", format!("{} is not a backup of this store", backup.display()))
        })?;
        let view = View::open(&backup)?;
        let is_intact = |segment: &ListedSegment| {
            view.verify(segment, drop)
                .is_ok_and(|found| found.is_some_and(|found| found.damage.is_empty() && found.index.is_none()))
        };
        let sealed = BTreeSet::from_iter(
            own.logs
                .iter()
                .flat_map(|log| &log.segments)
                .filter(|own| own.state == SegmentState::Sealed)
                .map(|own| (own.uid, own.end)),
        );
        let usable = copy.logs.into_iter().flat_map(|log| log.segments).filter(|segment| {
            damaged.contains(directory_name(&segment.id).as_str())
                && sealed.contains(&(segment.uid, segment.end))
                && is_intact(segment)
        });
        let segments =
            usable.filter_map(|segment| own.state.record(&segment.id).map(|record| (segment, record.size))).collect();
        Ok(Copies { backup, segments })
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.segments.iter().map(|(segment, _)| directory_name(&segment.id).to_string()).collect()
    }

    /// Replaces the damaged files. After a crash, each segment has its old file or its new one.
    pub(crate) fn apply(&self, root: &Path) -> Result<(), OpsError> {
        let failed = |error: io::Error| {
            OpsError::new(Exit::Failed, "disk", format!("cannot take a segment from the backup: {error}"))
        };
        self.segments.iter().try_for_each(|(segment, size)| self.replace(root, segment, *size)).map_err(failed)
    }

    fn replace(&self, root: &Path, segment: &ListedSegment, size: u64) -> io::Result<()> {
        let (name, path) = (directory_name(&segment.id), SegmentFile::path(root, segment));
        let (directory, aside) = (root.join(name.as_str()), root.join(ASIDE_DIRECTORY).join(name.as_str()));
        [&directory, &aside].into_iter().try_for_each(fs::create_dir_all)?;
        let (new, kept) = (aside.join("new"), aside.join(uid_directory_name(segment.uid).as_str()));
        remove(&new)?;
        SegmentFile::open(&self.backup, segment)?.copy(&new, size, |_| Ok(()))?;
        if path.exists() && !kept.exists() {
            fs::hard_link(&path, kept).and_then(|()| sync(&aside))?;
        }
        fs::rename(new, path)?;
        sync(&directory).and_then(|()| sync(root))
    }
}

/// Locks the store, since a running one would go on reading the old files.
pub(super) fn lock(root: &Path) -> Result<std::sync::Arc<RootLock>, OpsError> {
    RootLock::acquire(root, Duration::from_secs(1)).map_err(|error| {
        OpsError::new(Exit::Refused, "busy", format!("--apply with --from needs a stopped store: {error}"))
    })
}
