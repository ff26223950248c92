//! The backup of a node with several drives: a directory for each, and copies of the drive layout.

use super::part_name;
use std::io;
use std::path::{Path, PathBuf};
use strandline::layout::SNAPSHOT_FILE;
use strandline_sweeper::node::SavedLayout;

pub(crate) struct NodeBackup {
    path: PathBuf,
    pub layout: SavedLayout,
    /// The copies of the layout that are corrupt or missing.
    pub damage: Vec<String>,
}

impl NodeBackup {
    /// Returns `None` if `path` is anything else, and an error if no copy of the layout is intact.
    pub(crate) fn read(path: &Path) -> io::Result<Option<NodeBackup>> {
        let mut directories = vec![path.to_owned()];
        for entry in std::fs::read_dir(path).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let number = name.to_str().and_then(|name| name.rsplit_once('-')?.1.parse().ok());
            if number.is_some_and(|number| name == *part_name(number)) && entry.path().join(SNAPSHOT_FILE).exists() {
                directories.push(entry.path());
            }
        }
        if directories.len() == 1 {
            return Ok(None);
        }
        let found = latest_layout(&directories)?;
        Ok(found.map(|(layout, damage)| NodeBackup { path: path.to_owned(), layout, damage }))
    }

    /// The number of each drive, and the directory that it should have.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (usize, PathBuf)> {
        self.layout.0.active().map(|(number, _)| (number, self.path.join(part_name(number))))
    }
}

/// The latest intact layout in these directories, and what is wrong with the others. `None` if none has the file.
pub(crate) fn latest_layout(directories: &[PathBuf]) -> io::Result<Option<(SavedLayout, Vec<String>)>> {
    let mut intact = Vec::new();
    let mut damage = Vec::new();
    let mut failure = None;
    for directory in directories {
        let file = directory.join(SavedLayout::FILE);
        match SavedLayout::read(directory) {
            Ok(Some(layout)) => intact.push(layout),
            Ok(None) => damage.push(format!("{} is missing, so another copy is used", file.display())),
            Err(error) => {
                damage.push(format!("{} is corrupt or unreadable, so another copy is used", file.display()));
                failure = Some(error);
            }
        }
    }
    match intact.into_iter().max_by_key(|saved| saved.0.number()) {
        Some(layout) => Ok(Some((layout, damage))),
        None => failure.map_or(Ok(None), Err),
    }
}
