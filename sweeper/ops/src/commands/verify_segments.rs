//! Verifies segments in parallel without locking the store.

use super::key_usage;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::offline_inventory::per_segment;
use crate::service::no_such_topic;
use crate::topic_text::show;
use crate::wire::{Damage, DamageKind};
use antidote::Mutex;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::available_parallelism;
use strandline::is_missing;
use strandline::layout::directory_name;
use strandline::remote::{Bucket, Location};
use strandline::view::{ListedSegment, View};

/// Upper limit for `--jobs`; fewer are enough to saturate a drive.
const JOBS_MAX: usize = 64;
/// Default jobs per core. Jobs spend most of their time waiting for I/O.
const JOBS_PER_CORE: usize = 4;

/// The result of a verification.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct ScanReport {
    pub(super) segments: u64,
    pub(super) batches: u64,
    pub(super) bytes: u64,
    /// Segments deleted or rewritten during the scan. Not an error.
    pub(super) gone: u64,
    /// Segments that are only in the bucket and were not read.
    pub(super) remote_skipped: u64,
    pub(super) damage: Vec<Damage>,
    /// Damage confined to one manifest copy.
    pub(super) manifest: Vec<String>,
    /// Corrupt journal frames or headers. Any offsets known to be lost are in `damage`.
    pub(super) journal: Vec<String>,
    /// Topic keys that are damaged, or missing although records need them.
    pub(super) keys: Vec<String>,
    /// Damage to the catalog, and to the objects of segments that are also local.
    pub(super) bucket: Vec<String>,
}

impl ScanReport {
    pub(super) fn is_intact(&self) -> bool {
        self.damage.is_empty()
            && self.manifest.is_empty()
            && self.journal.is_empty()
            && self.keys.is_empty()
            && self.bucket.is_empty()
    }
}

/// Verifies the given topics under `root`, or all topics if none are given. Remote segments need `bucket`.
pub(super) fn verify_segments(
    globals: &Globals,
    root: &Path,
    topics: &[String],
    jobs: Option<usize>,
    bucket: Option<&Arc<dyn Bucket>>,
) -> Result<ScanReport, OpsError> {
    let listing = crate::metadata::read(root)?;
    let topics: Vec<String> = topics.iter().map(|name| crate::service::canonical(name)).collect();
    if let Some(name) = topics.iter().find(|name| !listing.logs.iter().any(|log| show(&log.id.topic) == **name)) {
        return Err(no_such_topic(name));
    }
    let logs = listing.logs.into_iter();
    let logs = logs.filter(|log| topics.is_empty() || topics.contains(&show(&log.id.topic)));
    let (segments, skipped): (Vec<_>, Vec<_>) =
        logs.flat_map(|log| log.segments).partition(|segment| bucket.is_some() || segment.location != Location::Remote);
    let bar = if globals.json { ProgressBar::hidden() } else { bar(&segments) };
    let mut found = verify_all((root, bucket), &segments, job_count(jobs)?, &bar)?;
    bar.finish_and_clear();
    found.damage.sort_by(|one, other| (&one.segment, one.position).cmp(&(&other.segment, other.position)));
    let keys = key_usage::problems(globals, root, &topics)?;
    let others = listing.damage.into_iter().filter(|line| !keys.contains(line));
    let (journal, manifest) = others.partition(|line| crate::metadata::is_about_journal(line));
    let bucket =
        bucket.map(|bucket| super::bucket::problems(&**bucket, root, &topics)).transpose()?.unwrap_or_default();
    Ok(ScanReport { manifest, journal, keys, bucket, remote_skipped: skipped.len() as u64, ..found })
}

fn default_jobs(cores: usize) -> usize {
    (cores * JOBS_PER_CORE).min(JOBS_MAX)
}

fn job_count(jobs: Option<usize>) -> Result<usize, OpsError> {
    let jobs = jobs.unwrap_or_else(|| available_parallelism().map_or(1, |cores| default_jobs(cores.get())));
    if (1..=JOBS_MAX).contains(&jobs) {
        return Ok(jobs);
    }
    Err(OpsError::new(Exit::Usage, "bad_jobs", format!("--jobs {jobs} is out of range: expected 1 to {JOBS_MAX}")))
}

/// A progress bar, drawn only if standard error is a terminal.
fn bar(segments: &[ListedSegment]) -> ProgressBar {
    let bar =
        ProgressBar::new(segments.iter().map(|segment| segment.logical_bytes.unwrap_or(segment.file_bytes)).sum());
    let style = ProgressStyle::with_template("{bar:40} {bytes} of {total_bytes}, {binary_bytes_per_sec}, {eta} left");
    style.map_or_else(|_| bar.clone(), |style| bar.clone().with_style(style))
}

/// Verifies the segments on `jobs` threads, which share one work queue.
fn verify_all(
    (root, bucket): (&Path, Option<&Arc<dyn Bucket>>),
    segments: &[ListedSegment],
    jobs: usize,
    bar: &ProgressBar,
) -> Result<ScanReport, OpsError> {
    let (next, all) = (AtomicUsize::new(0), Mutex::new(ScanReport::default()));
    let work = || -> Result<(), OpsError> {
        let view = bucket.cloned().into_iter().fold(View::open(root)?, View::with_bucket);
        while let Some(segment) = segments.get(next.fetch_add(1, Ordering::Relaxed)) {
            let found = verify_one(&view, segment, bar)?;
            let mut all = all.lock();
            all.add(found);
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, work).ok();
        let threads: Vec<_> = (0..jobs.min(segments.len())).map_while(spawn).collect();
        if threads.is_empty() {
            return work();
        }
        let broke =
            |_| OpsError::new(Exit::Failed, "broke_down", "a verification thread panicked: please report this bug");
        threads.into_iter().try_for_each(|thread| thread.join().map_err(broke)?)
    })?;
    Ok(all.into_inner())
}

fn verify_one(view: &View, segment: &ListedSegment, bar: &ProgressBar) -> Result<ScanReport, OpsError> {
    let name = directory_name(&segment.id).to_string();
    let (from_offset, to_offset) = (segment.base.0, segment.end.unwrap_or(segment.base).0);
    let segment_damage = |kind, to_offset, reason: String| Damage {
        segment: name.clone(),
        kind,
        position: None,
        until: None,
        from_offset,
        to_offset,
        reason,
    };
    let found = match per_segment(view.verify(segment, |bytes| bar.inc(bytes)))? {
        Ok(Some(found)) => found,
        Ok(None) => return Ok(ScanReport { gone: 1, ..ScanReport::default() }),
        // An outage, an expired token or an archived object is not corruption.
        Err(error) if segment.location == Location::Remote && !is_missing(&error) => {
            return Err(OpsError::new(Exit::Failed, "remote", error.to_string()));
        }
        Err(error) => {
            let damage = vec![segment_damage(DamageKind::File, to_offset, error.to_string())];
            return Ok(ScanReport { segments: 1, damage, ..ScanReport::default() });
        }
    };
    let index = found.index.map(|why| segment_damage(DamageKind::Index, from_offset, why.to_owned()));
    let mut damage = Vec::from_iter(found.damage.into_iter().map(|damage| Damage::of(&name, damage)).chain(index));
    if segment.location == Location::Both {
        damage
            .iter_mut()
            .for_each(|damage| damage.reason += " (in the local file; reads and repair use the bucket's copy)");
    }
    Ok(ScanReport { segments: 1, batches: found.batches, bytes: found.bytes, damage, ..ScanReport::default() })
}

impl ScanReport {
    fn add(&mut self, one: ScanReport) {
        self.segments += one.segments;
        self.batches += one.batches;
        self.bytes += one.bytes;
        self.gone += one.gone;
        self.damage.extend(one.damage);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_job_count_is_valid_on_large_machines() {
        assert_eq!([2, 17, 256].map(|cores| job_count(Some(default_jobs(cores)))), [Ok(8), Ok(64), Ok(64)]);
    }
}
