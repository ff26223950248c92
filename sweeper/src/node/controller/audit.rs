//! Copies the audit records of each drive to all drives, so that they survive the loss of any.

use crate::node::clock;
use crate::node::drive::Drive;
use crate::node::error::Result;
use crate::passes::inputs::audit::{self, Content, Files, KINDS, Line, Trail};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};
use strandline::Store;
use strandline::layout::AUDIT_DIRECTORY;

/// The pause after a copy has failed, as on a full drive.
const RETRY: Duration = Duration::from_secs(10);
/// A file's time is coarse, and is set before its write completes. So a file is read again for this long.
const SETTLING: Duration = Duration::from_secs(2);

/// Copies one kind of record.
pub(super) struct Mirror {
    files: Files,
    trail: Trail,
    /// The drives that took part in the last round, by number.
    drives: BTreeMap<usize, Progress>,
}

#[derive(Default)]
struct Progress {
    /// Identifies the store and its opening. Another one may have other files.
    opening: (usize, u64),
    /// The times of its files when they were last read.
    modified: [Option<SystemTime>; 4],
    /// Its last record that was read.
    seq: u64,
    has_trail: bool,
    failed_at: Option<Instant>,
}

/// What a round has read on a drive.
struct Reading {
    progress: Progress,
    new: Vec<Line>,
    /// The records in its copy, if it has to catch up.
    copy: Option<BTreeSet<Line>>,
}

impl Mirror {
    pub(crate) fn all() -> [Mirror; 2] {
        KINDS.map(|files| Mirror { files, trail: Trail::default(), drives: BTreeMap::new() })
    }

    pub(crate) fn sync(&mut self, online: &[Drive]) {
        let files = self.files;
        let mut known = std::mem::take(&mut self.drives);
        let mut added = Vec::new();
        let mut readings = Vec::new();
        for drive in online {
            let opening = (std::sync::Arc::as_ptr(&drive.store).addr(), drive.opens().0);
            let progress = known.remove(&drive.number).filter(|progress| progress.opening == opening);
            let progress = progress.unwrap_or(Progress { opening, ..Progress::default() });
            let Ok(reading) = drive.call(move |drive| read(drive, files, progress)) else { continue };
            for line in reading.new.iter().chain(reading.copy.iter().flatten()) {
                if self.trail.insert(line, drive.store.config().audit_bytes) {
                    added.push(line.clone());
                }
            }
            readings.push((drive, reading));
        }
        for (drive, Reading { mut progress, copy, .. }) in readings {
            let missing = match copy {
                Some(copy) => Some(audit::join(self.trail.lines.difference(&copy))),
                None => progress.has_trail.then(|| audit::join(&added)),
            };
            if let Some(missing) = missing {
                let result = self.write(drive, missing);
                if let (Err(error), None) = (&result, progress.failed_at) {
                    tracing::warn!(%error, "cannot copy audit records to {}; retrying", drive.name());
                }
                progress.has_trail = result.is_ok();
                progress.failed_at = result.is_err().then(clock::now);
            }
            self.drives.insert(drive.number, progress);
        }
    }

    fn write(&self, drive: &Drive, text: String) -> Result<()> {
        if text.is_empty() {
            return Ok(());
        }
        let name = self.files.copy;
        let size = drive.call(move |drive| Ok(audit::append(mounted(drive)?, name, &text)?))?;
        if size > 2 * drive.store.config().audit_bytes {
            let text = audit::join(&self.trail.lines);
            drive.call(move |drive| Ok(audit::replace(mounted(drive)?, name, &text)?))?;
        }
        Ok(())
    }
}

/// The drive's directory, unless it was unmounted a moment ago.
fn mounted(drive: &Drive) -> Result<&std::path::Path> {
    let root = &drive.store.config().root;
    if Store::id_at(root)? == Some(drive.store.id()) { Ok(root) } else { Err(drive.offline()) }
}

fn read(drive: &Drive, files: Files, mut progress: Progress) -> Result<Reading> {
    let root = &drive.store.config().root;
    let mut new = Vec::new();
    for (name, known) in files.own.into_iter().zip(&mut progress.modified) {
        let modified = root.join(AUDIT_DIRECTORY).join(name).metadata().and_then(|file| file.modified()).ok();
        if modified != *known {
            *known = modified.filter(|time| clock::age_of(*time).is_none_or(|age| age >= SETTLING));
            new.extend(Content::read(root, name)?.lines().rev().flatten().take_while(|line| line.seq > progress.seq));
        }
    }
    // A record that was written between the reads of two files may be missing. The next round then finds it.
    let last = new.iter().map(|line| line.seq).max().unwrap_or(progress.seq);
    if progress.seq == 0 || last - progress.seq <= new.len() as u64 {
        progress.seq = last;
    }
    let mut copy = None;
    if !progress.has_trail && progress.failed_at.is_none_or(|at| clock::since(at) >= RETRY) {
        copy = Some(Content::read(root, files.copy)?.lines().flatten().collect());
    }
    Ok(Reading { progress, new, copy })
}
