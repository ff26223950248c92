//! The copy of the drive layout in each snapshot, backup and bucket, by which restored drives become a node again.

use super::discovery::read_all;
use super::{admin, files};
use crate::count::count;
use crate::node::error::Result;
use crate::node::layout::{Change, Layout, policies};
use crate::node::problem::{listed, name};
use futures_util::StreamExt;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use strandline::pending::block_on;
use strandline::policy::RETENTION_HOLD;
use strandline::remote::{Bucket, RemoteErrorKind};

/// The drive layout that a snapshot, a backup or a bucket holds.
#[derive(Clone, Debug)]
pub struct SavedLayout(pub Layout);

impl SavedLayout {
    /// Its name in a directory, and its key below the node's URL.
    pub const FILE: &str = "strandline.node";

    /// Marks the directories of a restore until all of them are complete.
    pub const INCOMPLETE_FILE: &str = strandline::layout::RESTORING_FILE;

    /// Reads the layout in a directory, if that has one.
    pub fn read(directory: &Path) -> io::Result<Option<SavedLayout>> {
        let path = directory.join(SavedLayout::FILE);
        match files::read_file(&path)? {
            None if path.exists() => Err(io::Error::other(format!("{} is corrupt", path.display()))),
            layout => Ok(layout.map(SavedLayout)),
        }
    }

    /// Reads the layout in a bucket, if that has one.
    pub fn download(bucket: &dyn Bucket) -> io::Result<Option<SavedLayout>> {
        match block_on(bucket.get(SavedLayout::FILE, None)) {
            Err(error) if error.kind == RemoteErrorKind::NotFound => Ok(None),
            object => Ok(files::decode_layout(&object.map_err(io::Error::other)?.bytes)?.map(SavedLayout)),
        }
    }

    /// Whether a bucket holds further drives below this URL. It may have them without a layout.
    pub fn has_drives_below(bucket: &dyn Bucket) -> bool {
        block_on(bucket.list("drives").next()).is_some_and(|object| object.is_ok())
    }

    /// Durably writes the layout into `directory`.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        write_text(directory, &files::encode_layout(&self.0)?.text)
    }

    /// Describes what a node with only this store lacks, if anything.
    #[must_use]
    pub fn lacking(&self, store: u128) -> Option<String> {
        let own = self.0.find(store)?;
        let others = Vec::from_iter(self.0.active().map(|(number, _)| number).filter(|number| *number != own));
        let logs = listed(others.iter().flat_map(|number| self.0.logs_on(*number)).map(|log| name(&log)))?;
        Some(format!(
            "only drive {own} of {}, and lacks these partitions: {logs}",
            count(others.len() as u64 + 1, "drive")
        ))
    }

    /// Makes restored directories the drives of this node. A drive that is not among them is offline.
    pub fn assemble(self, directories: &[PathBuf]) -> Result<()> {
        let SavedLayout(mut layout) = self;
        let found = read_all(directories);
        let mut change = Change { lineage: crate::passes::tiering::random() as u64, ..layout.propose() };
        let mut present = Vec::new();
        for drive in change.drives.iter_mut().filter(|drive| !drive.is_retired) {
            // The drive may have been copied after its pending deletions ran, and have new logs of those names.
            drive.pending.clear_deletions();
            match found.iter().find(|found| found.store == Some(drive.store)) {
                Some(found) => {
                    drive.path.clone_from(&found.path);
                    present.push(&found.path);
                    change
                        .policies
                        .extend(policies::definition(&admin::read_state(&found.path)?.policies, RETENTION_HOLD));
                }
                // The original must not be opened in its place.
                None => drive.path.as_mut_os_string().push(".not-restored"),
            }
        }
        if present.len() < layout.active().count() {
            change = layout.force(change, false);
        }
        layout.apply(&change);
        present.into_iter().try_for_each(|path| enrol(&layout, path))
    }
}

/// Gives a restored directory its copy of the layout.
pub(super) fn enrol(layout: &Layout, root: &Path) -> Result<()> {
    files::encode_layout(layout)?.write(root, None, Default::default())?;
    match std::fs::remove_file(root.join(SavedLayout::FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

pub(super) fn write_text(directory: &Path, text: &str) -> io::Result<()> {
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(directory.join(SavedLayout::FILE))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}
