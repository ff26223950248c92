//! `du`: reports disk usage.

use super::key_usage;
use crate::cli::Globals;
use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::offline_inventory::per_segment;
use crate::print::{print, titled};
use crate::request::AdminRequest;
use crate::store_handle::StoreHandle;
use crate::text::{bytes, duration};
use crate::topic_text::show;
use clap::Args;
use serde::Serialize;
use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use strandline::is_name_reused;
use strandline::layout::{
    ASIDE_DIRECTORY, JOURNAL_DIRECTORY, MANIFEST_DIRECTORY, SNAPSHOTS_DIRECTORY, SPARE_DIRECTORY, TRASH_DIRECTORY,
    data_file_name, directory_name,
};
use strandline::view::{StoreListing, View};

/// Arguments of `du`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Du {}

/// The depth of the store's deepest path, `snapshots/NAME/SEGMENT/data.G`. Deeper entries are foreign and not counted.
const DEPTH: u32 = 3;

/// Disk usage in bytes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Space {
    /// Record bytes, without header blocks, preallocation or padding. Zero for anything but segments.
    logical_bytes: u64,
    /// What the file system has allocated.
    allocated_bytes: u64,
}

#[derive(Debug, Default, Serialize)]
struct Usage {
    topics: BTreeMap<String, Space>,
    spare: Space,
    trash: Space,
    manifest: Space,
    /// Files that only snapshots link to.
    snapshots: Space,
    /// Corrupt original files that `repair` has kept.
    aside: Space,
    /// Everything else: the audit log, the reserve, and directories that belong to no segment.
    other: Space,
    /// The journal's share of `other`. It is no category of its own, because scripts add those up to `total`.
    journal_bytes: u64,
    /// The share of `other` that is expired or deleted and not yet freed.
    pending_removal_bytes: u64,
    /// A lower bound on the age of the oldest pending removal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending_removal_age_ms: Option<u64>,
    total: Space,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<key_usage::KeyUsage>,
    /// Errors for the active segments whose size could not be determined.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unreadable: Vec<String>,
}

impl Du {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        let root = globals.root()?;
        let bucket = globals.settings().ok().and_then(|settings| settings.bucket().cloned());
        let view = bucket.into_iter().fold(View::open(root)?, View::with_bucket);
        let listing = view.read()?;
        let mut usage = Usage { keys: key_usage::measure(root, &view, &listing)?, ..usage(root, &view, &listing)? };
        if usage.pending_removal_bytes > 0 {
            usage.pending_removal_age_ms = pending_age_ms(root);
        }
        print(
            globals,
            &crate::wire::WithRemote {
                report: &usage,
                remote: crate::offline_inventory::tiers(globals, Some(&listing), None)?,
            },
        )?;
        Ok(if usage.unreadable.is_empty() { Exit::Well } else { Exit::Found })
    }
}

/// Queries the running server. For a stopped store, the manifest's last write gives a lower bound on the age.
fn pending_age_ms(root: &Path) -> Option<u64> {
    if let Some(client) = Client::find(root) {
        return StoreHandle::Socket(client).request(AdminRequest::PendingRemovalAge {}).ok();
    }
    let copies = fs::read_dir(root.join(MANIFEST_DIRECTORY)).ok()?;
    let written = copies.filter_map(|copy| copy.ok()?.metadata().ok()?.modified().ok()).max()?;
    Some(written.elapsed().ok()?.as_millis() as u64)
}

/// The files pending removal, by segment directory.
fn released_files(listing: &StoreListing) -> BTreeMap<String, Vec<String>> {
    let mut files = BTreeMap::<_, Vec<_>>::new();
    for record in listing.state.released.values().filter(|record| !is_name_reused(&listing.state, record)) {
        files
            .entry(directory_name(&record.segment).to_string())
            .or_default()
            .push(data_file_name(record.generation).to_string());
    }
    files
}

fn usage(root: &Path, view: &View, listing: &StoreListing) -> Result<Usage, OpsError> {
    let (mut usage, mut topic_of) = (Usage::default(), BTreeMap::new());
    for log in &listing.logs {
        let topic = show(&log.id.topic);
        let space = usage.topics.entry(topic.clone()).or_default();
        for segment in &log.segments {
            topic_of.insert(directory_name(&segment.id).to_string(), topic.clone());
            match per_segment(view.measure(segment))? {
                Ok(measured) => {
                    space.logical_bytes += measured.and_then(|segment| segment.logical_bytes).unwrap_or_default();
                }
                Err(error) => usage.unreadable.push(error.to_string()),
            }
        }
    }
    // Preallocated segments already have their final names, but `listing.logs` omits them because they are empty.
    for (id, log) in &listing.state.logs {
        for seq in log.segments.keys() {
            let segment = strandline::id::SegmentId { log: id.clone(), seq: *seq };
            topic_of.entry(directory_name(&segment).to_string()).or_insert_with(|| show(&id.topic));
        }
    }
    let failed = |error: io::Error| {
        OpsError::new(Exit::Failed, "unreadable", format!("cannot list {}: {error}", root.display()))
    };
    let mut entries = fs::read_dir(root).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(failed)?;
    // It belongs to the file system, and only root can read it.
    entries.retain(|entry| entry.file_name() != "lost+found");
    // Visit these last, so that a hard-linked file counts towards the topic that uses it.
    entries.sort_by_key(|entry| [SNAPSHOTS_DIRECTORY, ASIDE_DIRECTORY].iter().any(|name| entry.file_name() == *name));
    let mut counted = HashSet::new();
    let released = released_files(listing);
    for entry in entries {
        let allocated_bytes = allocated(&entry.path(), DEPTH, &mut counted).map_err(failed)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let files = released.get(&name).into_iter().flatten();
        let files = files.filter_map(|file| fs::symlink_metadata(entry.path().join(file)).ok());
        let pending_bytes = files.map(|file| file.blocks() * 512).sum::<u64>().min(allocated_bytes);
        usage.pending_removal_bytes += pending_bytes;
        usage.other.allocated_bytes += pending_bytes;
        let space = match (name.as_str(), topic_of.get(&name)) {
            (_, Some(topic)) => usage.topics.entry(topic.clone()).or_default(),
            (SPARE_DIRECTORY, _) => &mut usage.spare,
            (TRASH_DIRECTORY, _) => &mut usage.trash,
            (MANIFEST_DIRECTORY, _) => &mut usage.manifest,
            (JOURNAL_DIRECTORY, _) => {
                usage.journal_bytes = allocated_bytes;
                &mut usage.other
            }
            (SNAPSHOTS_DIRECTORY, _) => &mut usage.snapshots,
            (ASIDE_DIRECTORY, _) => &mut usage.aside,
            _ => &mut usage.other,
        };
        space.allocated_bytes += allocated_bytes - pending_bytes;
        usage.total.allocated_bytes += allocated_bytes;
    }
    usage.total.logical_bytes = usage.topics.values().map(|space| space.logical_bytes).sum();
    Ok(usage)
}

/// The bytes allocated to a file or a directory tree. Symlinks are not followed, files deleted during the scan count as
/// zero, and hard-linked files count once.
fn allocated(path: &Path, depth: u32, counted: &mut HashSet<u64>) -> io::Result<u64> {
    let of = |metadata: &Metadata| metadata.blocks() * 512;
    let result = fs::symlink_metadata(path).and_then(|metadata| {
        if metadata.is_file() && metadata.nlink() > 1 && !counted.insert(metadata.ino()) {
            return Ok(0);
        }
        let mut sum = of(&metadata);
        if metadata.is_dir() && depth > 0 {
            for entry in fs::read_dir(path)? {
                sum += allocated(&entry?.path(), depth - 1, counted)?;
            }
        }
        Ok(sum)
    });
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        result => result,
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row =
            |name: &str, space: &Space| [bytes(space.logical_bytes), bytes(space.allocated_bytes), name.to_owned()];
        let topics = self.topics.iter().map(|(topic, space)| row(&format!("topic {topic}"), space));
        let rest = [("spare", &self.spare), ("trash", &self.trash), ("manifest", &self.manifest)];
        let journal = Space { allocated_bytes: self.journal_bytes, ..Space::default() };
        let pending = Space { allocated_bytes: self.pending_removal_bytes, ..Space::default() };
        let age = self.pending_removal_age_ms.map(|ms| format!(", the oldest for at least {}", duration(ms)));
        let pending_label = format!("pending removal{}", age.unwrap_or_default());
        let other = Space {
            allocated_bytes: self.other.allocated_bytes - self.journal_bytes - self.pending_removal_bytes,
            ..self.other
        };
        let kept = [
            (pending_label.as_str(), &pending),
            ("journal", &journal),
            ("snapshots", &self.snapshots),
            ("aside", &self.aside),
        ];
        // Omit these categories when they are empty.
        let kept = kept.into_iter().filter(|(_, space)| space.allocated_bytes > 0);
        let rest = rest.into_iter().chain(kept).chain([("other", &other), ("total", &self.total)]);
        let rows = topics.chain(rest.map(|(name, space)| row(name, space)));
        f.write_str(&(titled(["LOGICAL", "ALLOCATED", ""], rows) + &key_usage::text(&self.keys)))?;
        self.unreadable.iter().try_for_each(|why| writeln!(f, "not counted: {why}"))
    }
}
