//! Opens a store after a power cut and checks its contents against the allowed states.

use crate::archive;
use crate::clock::Clock;
use crate::consumer;
use crate::content::{self, AFTER_RECOVERY, ALL, is_table};
use crate::features::Feature;
use crate::history::{LogContents, LogState, after_recovery};
use crate::job::{CheckProgress, CheckResult, Job, SecondCut, Task};
use crate::table;
use crate::work::open;
use std::collections::BTreeSet;
use strandline::id::SegmentId;
use strandline::{Log, Offset, RangeNumber, ReadError, Store, layout};
use strandline_tests::tiers::promise::{Broken, Promise};

const READ_BYTES: usize = 256 << 10;

/// Runs the job's check. Violations are part of the result; an error means that the check could not run.
pub(crate) fn check(job: &Job) -> Result<CheckResult, String> {
    let Task::Check { allowed_states, position, again } = &job.task else {
        return Err("this job is no check".to_owned());
    };
    let clock = Clock::open(&job.clock).map_err(|error| format!("the clock: {error}"))?;
    let expected = Expected { allowed_states, again: again.as_ref(), clock };
    let mut checked = CheckResult::default();
    match open(job, archive::bucket_at(job, *position).map_err(|error| format!("the bucket: {error}"))?) {
        Ok(store) => {
            let store = std::sync::Arc::new(store);
            if let Err(error) = archive::check(job, &store) {
                checked.add_violation(Promise::Kept, error.to_string());
            }
            check_store(&store, &expected, &mut checked);
            if job.shape.has(Feature::Node)
                && let Err(error) = consumer::check(job, &store, *position)
            {
                checked.add_violation(Promise::Kept, format!("the node: {error}"));
            }
            // The process is about to exit, so a clean close would only waste time.
            std::mem::forget(store);
        }
        Err(error) => checked.violations.push(Broken::new(Promise::GoesOn, error)),
    }
    Ok(checked)
}

/// The states that the store's logs may be in.
struct Expected<'a> {
    allowed_states: &'a [Vec<LogState>],
    again: Option<&'a SecondCut>,
    clock: Clock,
}

impl Expected<'_> {
    fn now(&self) -> Result<u64, String> {
        self.clock.read().map(|time| time.events).map_err(|error| format!("the clock: {error}"))
    }

    /// Checks that a log matches at least one of its allowed states.
    fn compare(&self, which: usize, read: Option<&Read>) -> Result<(), Broken> {
        let mut found = read.map(|read| read.found.clone());
        let left = read.map_or(&[][..], |read| &read.offsets[..]);
        let again = self.again.and_then(|again| Some((again, again.seen.iter().find(|seen| seen.log == which)?)));
        if let (Some(found), Some((again, seen))) = (&mut found, again) {
            let was = (seen.read <= again.position, seen.appended.is_some_and(|at| at <= again.position));
            after_recovery(found, seen.end, was, AFTER_RECOVERY)?;
        }
        let allowed_states = &self.allowed_states[which];
        let allows = |state: &LogState| match is_table(which) {
            true => table::allows(state, which, found.as_ref(), left),
            false => state.allows(found.as_ref()),
        };
        let mismatches: Vec<Broken> = allowed_states.iter().filter_map(|state| allows(state).err()).collect();
        // If no state matches, report the most severe violation.
        match mismatches.iter().map(|broken| broken.promise).min() {
            Some(promise) if mismatches.len() == allowed_states.len() => {
                let seen: Vec<String> = mismatches.into_iter().map(|broken| broken.seen).collect();
                Err(Broken::new(promise, seen.join("; or ")))
            }
            _ => Ok(()),
        }
    }
}

fn check_store(store: &Store, expected: &Expected, checked: &mut CheckResult) {
    let report = store.report();
    checked.torn_bytes = report.torn_bytes;
    for damaged in &report.damaged {
        checked.add_violation(Promise::Readable, format!("opening says that something is damaged: {damaged}"));
    }
    for log in 0..ALL {
        match find(store, log) {
            Ok(found) => check_log(found.as_ref(), expected, log, checked),
            Err(error) => checked.add_violation(Promise::GoesOn, format!("log {log}: {error}")),
        }
    }
    if let Ok(Some(replica)) = store.find(&content::replica_topic(), RangeNumber::default())
        && let Err(error) = read_all(&replica, 0)
    {
        checked.violations.push(error.broken().of(format_args!("the replica")));
    }
    for wrong in misplaced(store).unwrap_or_else(|error| vec![error]) {
        checked.add_violation(Promise::Placed, wrong);
    }
}

impl CheckResult {
    fn add_violation(&mut self, promise: Promise, seen: String) {
        self.violations.push(Broken::new(promise, seen));
    }
}

fn find(store: &Store, log: usize) -> Result<Option<Log>, String> {
    store.find(&content::topic(log), RangeNumber::default()).map_err(|error| error.to_string())
}

fn check_log(log: Option<&Log>, expected: &Expected, which: usize, checked: &mut CheckResult) {
    let found = match log.map(|log| read_all(log, which)).transpose() {
        Ok(found) => found,
        Err(error) => return checked.violations.push(error.broken().of(format_args!("log {which}"))),
    };
    checked.batches += found.as_ref().map_or(0, |read| read.found.batches.len() as u64);
    if let Err(broken) = expected.compare(which, found.as_ref()) {
        checked.violations.push(broken.of(format_args!("log {which}")));
    }
    let (Some(log), Some(Read { found, .. })) = (log, found) else { return };
    match check_append(log, which, &found, expected) {
        Ok(seen) => checked.seen.push(seen),
        Err(error) => checked.add_violation(Promise::GoesOn, format!("log {which}: {error}")),
    }
}

/// Why a log could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadFailure {
    /// The store returned an error.
    #[error("reading at {0}: {1}")]
    Refused(Offset, ReadError),
    /// The store returned data that was never appended.
    #[error("{0}")]
    Wrong(String),
}

impl ReadFailure {
    /// The corresponding violation.
    pub(crate) fn broken(&self) -> Broken {
        let promise = match self {
            ReadFailure::Refused(..) => Promise::Readable,
            ReadFailure::Wrong(_) => Promise::Right,
        };
        Broken::new(promise, self.to_string())
    }
}

/// The result of reading a whole log.
pub(crate) struct Read {
    pub found: LogContents,
    /// The record offsets, which have gaps in a compacted log.
    pub offsets: Vec<u64>,
}

/// Reads a whole log, and stops at the first failed read or wrong batch.
pub(crate) fn read(log: &Log, which: usize) -> Result<LogContents, ReadFailure> {
    read_all(log, which).map(|read| read.found)
}

/// Like [`read`], and also returns the record offsets.
pub(crate) fn read_all(log: &Log, which: usize) -> Result<Read, ReadFailure> {
    let (bounds, mut offsets) = (log.bounds(), Vec::new());
    let mut found = LogContents { start: bounds.start.0, end: bounds.end.0, batches: Vec::new() };
    let mut next = bounds.start;
    while next < bounds.end {
        let read = log.read(next, READ_BYTES).wait().map_err(|error| ReadFailure::Refused(next, error))?;
        next = match read.batches.last() {
            Some(last) => last.end(),
            None if is_table(which) && read.next > next => read.next,
            None => {
                return Err(ReadFailure::Wrong(format!("nothing is read at {next}, before the end {}", bounds.end)));
            }
        };
        for batch in &read.batches {
            let held = content::recognize(which, batch).map_err(ReadFailure::Wrong)?;
            if !is_table(which) && found.batches.last().is_some_and(|before| before.end != held.first) {
                return Err(ReadFailure::Wrong(format!("there is a gap before {held:?}")));
            }
            found.batches.push(held);
            offsets.extend(batch.records().flatten().map(|record| record.offset.0));
        }
    }
    // More records may have become durable during the scan.
    found.end = found.end.max(next.0);
    Ok(Read { found, offsets })
}

/// Checks that verification finds no corruption in the log.
pub(crate) fn verify(log: &Log) -> Result<(), String> {
    let verified = log.verify(None).wait().map_err(|error| format!("verifying: {error}"))?;
    match verified.corruption.first() {
        Some(corruption) => Err(format!("verifying finds {corruption:?}")),
        None => Ok(()),
    }
}

/// Checks that the log accepts another batch at its end offset, and that the batch can be read back.
fn check_append(log: &Log, which: usize, found: &LogContents, expected: &Expected) -> Result<CheckProgress, String> {
    let (end, read) = (found.end, expected.now()?);
    verify(log)?;
    let number = AFTER_RECOVERY + u64::from(expected.again.is_some());
    let batch = content::batch(log, which, number);
    let receipt = log.append_blocking(batch).map_err(|error| format!("the append after it: {error}"))?;
    if receipt.first.0 != end {
        return Err(format!("the append after it went to {}, not to the end {end}", receipt.first));
    }
    let appended = Some(expected.now()?);
    let back = log.read(receipt.first, READ_BYTES).wait().map_err(|error| format!("reading it: {error}"))?;
    let held = back.batches.first().ok_or("the append after it is not there")?;
    content::recognize(which, held)?;
    Ok(CheckProgress { log: which, end, read, appended })
}

/// The directory names of the segments in the manifest.
struct Listed {
    live: BTreeSet<String>,
    others: BTreeSet<String>,
}

fn listed(store: &Store) -> Result<Listed, String> {
    let listed = store.listed_segments().map_err(|error| format!("which segments there are: {error}"))?;
    let name = |segment: &SegmentId| layout::directory_name(segment).as_str().to_owned();
    let live = listed.segments.iter().map(|(segment, _)| name(segment)).collect();
    Ok(Listed { live, others: listed.leaving.iter().chain(&listed.making).map(name).collect() })
}

/// Reports live segments without a directory, and directories that are neither segments nor known strays. The manifest
/// is listed before and after the scan, so that concurrent changes are not reported.
pub(crate) fn misplaced(store: &Store) -> Result<Vec<String>, String> {
    let before = listed(store)?;
    let entries = store.survey_root().map_err(|error| format!("what lies below the root: {error}"))?;
    let after = listed(store)?;
    // Without a journal, e2fsck can turn a half-created directory into a file. The store skips such a name.
    let names: BTreeSet<String> = entries
        .iter()
        .filter(|entry| entry.kind == strandline::EntryKind::Directory)
        .map(|entry| entry.name.to_string_lossy().into_owned())
        .collect();
    let gone = before.live.intersection(&after.live).filter(|name| !names.contains(*name));
    let mut wrong: Vec<String> = gone.map(|name| format!("the manifest lists {name}, and it is gone")).collect();
    let strays = &store.report().strays;
    let is_known = |name: &String| {
        let of = |listed: &Listed| listed.live.contains(name) || listed.others.contains(name);
        of(&before) || of(&after) || strays.iter().any(|stray| stray.contains(name.as_str()))
    };
    let unknown = names.iter().filter(|name| !layout::candidate_ids(name).is_empty() && !is_known(name));
    wrong.extend(unknown.map(|name| {
        let (report, others) = (store.report(), &before.others);
        format!("{name} is no segment, and is left there; made or removed: {others:?}; opening said {report:?}")
    }));
    Ok(wrong)
}
