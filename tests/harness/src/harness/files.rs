//! Inspects the manifest and the files on the simulated disk, without a running store.

use super::violation::{Checked, Violation};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use strandline::config::CheckedConfig;
use strandline::id::SegmentId;
use strandline::layout;
use strandline::manifest::state::{SegmentRecord, State};
use strandline::manifest::{identity, load};
use strandline_disk::sim::{SimWorld, drive};
use strandline_disk::{Disk as _, Name, transfer};

/// A segment that the manifest lists.
#[derive(Clone, Debug)]
pub struct SegmentFile {
    /// Its ID.
    pub id: SegmentId,
    /// Its manifest record.
    pub record: SegmentRecord,
    /// The path of its file.
    pub path: String,
    /// Whether it is its log's newest written segment, or a preallocated one after that.
    pub is_last: bool,
}

/// A snapshot of a simulated disk.
#[derive(Debug)]
pub struct Disk {
    state: State,
    segments: Vec<SegmentFile>,
    /// Each is read from `world` on first use.
    files: BTreeMap<String, OnceCell<Vec<u8>>>,
    world: SimWorld,
}

impl Disk {
    /// Inspects a copy of the world, leaving the original unchanged.
    ///
    /// # Errors
    /// When the manifest cannot be read.
    pub fn inspect(world: &SimWorld, config: &CheckedConfig) -> Checked<Disk> {
        let copy = world.snapshot();
        copy.clear_faults();
        let state = state_of(&copy, config)?;
        let mut segments = Vec::new();
        for (log, record) in &state.logs {
            let opened = record.segments.iter().filter(|(_, record)| record.opening().is_some());
            let last = opened.map(|(seq, _)| *seq).max();
            for (seq, record) in record.segments.iter().filter(|(_, record)| !record.is_remote()) {
                let id = SegmentId { log: log.clone(), seq: *seq };
                let path = format!("{}/{}", layout::directory_name(&id), layout::data_file_name(record.generation));
                segments.push(SegmentFile { id, record: *record, path, is_last: Some(*seq) >= last });
            }
        }
        let files = world.files().into_iter().map(|(path, _)| (path, OnceCell::new())).collect();
        Ok(Disk { state, segments, files, world: world.snapshot() })
    }

    /// The paths of all files.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    /// The bytes of a file.
    #[must_use]
    pub fn bytes(&self, path: &str) -> Option<&[u8]> {
        Some(self.files.get(path)?.get_or_init(|| self.world.read_file(path).unwrap_or_default()))
    }

    /// The segments that the manifest lists, in order.
    #[must_use]
    pub fn segments(&self) -> &[SegmentFile] {
        &self.segments
    }

    /// The manifest's state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Whether the manifest or the store's layout accounts for this file.
    #[must_use]
    pub fn explains(&self, path: &str) -> bool {
        let own = [layout::FORMAT_FILE, layout::ID_FILE, layout::RESERVE_FILE, "manifest/a", "manifest/b"];
        if own.contains(&path)
            || path.starts_with("manifest/index.")
            || self.segments.iter().any(|segment| segment.path == path)
        {
            return true;
        }
        let Some((directory, name)) = path.split_once('/') else { return false };
        // Only an operator removes quarantined files and snapshots.
        if [layout::AUDIT_DIRECTORY, layout::JOURNAL_DIRECTORY, layout::ASIDE_DIRECTORY, layout::SNAPSHOTS_DIRECTORY]
            .contains(&directory)
        {
            return true;
        }
        // The trash holds each orphan under its UID.
        let waits = name.split_once('/').and_then(|(uid, _)| layout::uid_of_directory(uid));
        if directory == layout::TRASH_DIRECTORY && waits.is_some_and(|uid| self.state.released.contains_key(&uid)) {
            return true;
        }
        // A released file is pending removal, and so are the torn files next to it.
        let released = self.state.released.values().map(|released| (&released.segment, released.generation));
        let is_released = |(id, generation): (&SegmentId, _)| {
            layout::directory_name(id).as_str() == directory && layout::data_file_name(generation).as_str() == name
        };
        if released.clone().any(is_released) {
            return true;
        }
        let known = self.segments.iter().map(|segment| &segment.id).chain(released.map(|(id, _)| id));
        let known = known.map(layout::directory_name).any(|known| known.as_str() == directory);
        known && layout::torn_file_incarnation(name).is_some()
    }
}

fn state_of(world: &SimWorld, config: &CheckedConfig) -> Checked<State> {
    let disk = world.open();
    let work = Box::pin(async {
        let store = identity::identify(&disk, config).await?;
        let name = Name::new(layout::MANIFEST_DIRECTORY).expect("a plain name");
        let directory = transfer::open_directory(&disk, &disk.root(), &name).await?;
        load::read(&disk, &directory, store).await.map(|read| read.state)
    });
    drive(&disk, work).map_err(|error| Violation { promise: "the manifest can be read", seen: error.to_string() })
}

/// Copies the files of a simulated disk into a real directory.
///
/// # Panics
/// If one cannot be written.
pub fn export_to(world: &SimWorld, root: &std::path::Path) {
    for (path, _) in world.files() {
        let file = root.join(&path);
        std::fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
        std::fs::write(file, world.read_file(&path).expect("listed")).expect("written");
    }
}
