//! Keeps what a drive acknowledges while it runs without a majority of the drives.
//!
//! Such a drive cannot know that a topic was deleted in its absence, and takes appends to it. So it first records the end
//! of each log. When it learns of a deletion, a log whose end has moved stays, and is reported like one that a restore has
//! brought back.

use crate::node::catalog::Catalog;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use strandline::Log;

const FILE: &str = "strandline.drives.ends";

/// The ends of a drive's logs from before it ran without a majority. `None` if the record is damaged.
pub(super) struct Ends(Option<BTreeMap<String, u64>>);

fn key(log: &Log) -> String {
    format!("{} {}", log.id(), log.identity().1)
}

impl Ends {
    /// Durably records the ends of `logs`, unless an earlier record is still there.
    pub(super) fn record(root: &Path, logs: &Catalog) -> io::Result<()> {
        if root.join(FILE).try_exists()? {
            return Ok(());
        }
        let logs = logs.topics().flat_map(|(_, entry)| entry.partitions.values());
        write(root, &logs.map(|log| (key(log), log.latest().0)).collect())
    }

    /// `None` if the drive has had a majority since.
    pub(super) fn read(root: &Path) -> io::Result<Option<Ends>> {
        match fs::read(root.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Ok(Some(Ends(serde_json::from_slice(&bytes?).ok()))),
        }
    }

    /// Whether the log may have taken appends since.
    pub(super) fn has_moved(&self, log: &Log) -> bool {
        self.0.as_ref().is_none_or(|ends| ends.get(&key(log)).is_some_and(|end| *end != log.latest().0))
    }

    /// Forgets all logs but `kept`, so that the others can be deleted again.
    pub(super) fn narrow(&self, root: &Path, kept: &[Log]) -> io::Result<()> {
        // No log has this end.
        let ends = BTreeMap::from_iter(kept.iter().map(|log| (key(log), u64::MAX)));
        if ends.is_empty() {
            return Ends::remove(root);
        }
        if self.0.as_ref() == Some(&ends) { Ok(()) } else { write(root, &ends) }
    }

    pub(super) fn remove(root: &Path) -> io::Result<()> {
        match fs::remove_file(root.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            // If the record came back, it would keep topics that are deleted later.
            removed => removed.and_then(|()| File::open(root)?.sync_all()),
        }
    }
}

/// A write that is cut short leaves a damaged record, which keeps every log.
fn write(root: &Path, ends: &BTreeMap<String, u64>) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(root.join(FILE))?;
    file.write_all(&serde_json::to_vec(ends)?)?;
    // Both are durable before the drive's first append.
    file.sync_all()?;
    File::open(root)?.sync_all()
}
