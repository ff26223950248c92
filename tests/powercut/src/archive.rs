//! The workload's bucket. Changes are timestamped by the disk's clock, so that the bucket can be rewound to any cut.

use crate::check::read_all;
use crate::clock::Clock;
use crate::content::{self, LOGS};
use crate::features::Feature;
use crate::job::{Job, load, save};
use crate::server::lock;
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use strandline::id::SegmentId;
use strandline::remote::Location;
use strandline::{Log, RangeNumber, Store, layout};
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::tiering::{RestoreMode, TierLimits, TierSweep, restore};
use strandline_tests::bucket::{Objects, SimBucket};

/// The disk's event count, a key, and the span of its new value in the data file (`None` for a deletion).
type Change = (u64, String, Option<std::ops::Range<usize>>);
type Fallible<T> = Result<T, Box<dyn Error>>;

#[derive(Default)]
struct History {
    changes: Vec<Change>,
    data: Vec<u8>,
    latest: Objects,
}

impl History {
    fn note(&mut self, events: u64, objects: &Objects) {
        let deleted = self.latest.keys().filter(|key| !objects.contains_key(*key));
        self.changes.extend(deleted.map(|key| (events, key.clone(), None)));
        for (key, (bytes, _)) in objects {
            if self.latest.get(key).is_none_or(|(old, _)| !Arc::ptr_eq(old, bytes)) {
                self.changes.push((events, key.clone(), Some(self.data.len()..self.data.len() + bytes.len())));
                self.data.extend_from_slice(bytes);
            }
        }
        self.latest = objects.clone();
    }
}

pub(crate) struct Archive {
    pub bucket: SimBucket,
    history: Arc<Mutex<History>>,
    /// Locked while a file must not be evicted.
    sweep: Mutex<Option<TierSweep>>,
}

impl Archive {
    pub(crate) fn new(job: &Job) -> io::Result<Archive> {
        let bucket = SimBucket::new(job.shape.seed, Objects::new());
        let history = Arc::<Mutex<History>>::default();
        let recorder = history.clone();
        let clock = Clock::open(&job.clock)?;
        bucket.lock().observer =
            Some(Box::new(move |objects| lock(&recorder).note(clock.read().expect("the clock").events, objects)));
        bucket.lock().fails_one_in = if job.shape.has(Feature::BucketFaults) { 25 } else { 0 };
        bucket.lock().has_reliable_reads = true;
        Ok(Archive { bucket, history, sweep: Mutex::default() })
    }

    /// Runs a tiering pass, and returns whether it moved or deleted a segment.
    pub(crate) fn pass(&self, store: &Store, local_max_bytes: Option<u64>) -> Fallible<bool> {
        let mut defaults = store.policies().default_retention();
        defaults.tiering.local_max_bytes = local_max_bytes;
        store.policies().set_default_retention(defaults);
        let mut limits = TierLimits::default();
        limits.delete_delay = Duration::ZERO;
        let mut sweep = lock(&self.sweep);
        let report =
            sweep.get_or_insert_with(|| TierSweep::new(SharedClock::of(store))).pass(store, read_of(store), &limits)?;
        Ok(report.uploaded + report.evicted + report.deleted > 0)
    }

    /// Corrupts the file of an uploaded segment and repairs it. Returns whether the log had one.
    pub(crate) fn corrupt_and_repair(&self, store: &Store, log: &Log) -> Fallible<bool> {
        log.seal().wait()?;
        self.pass(store, None)?;
        let _no_eviction = lock(&self.sweep);
        let (_, state) = store.tiers().state_of(Some(log.id().clone())).wait()?;
        let mut whole = state
            .records()
            .filter(|(_, record)| record.offsets().is_some_and(|offsets| offsets.start >= log.earliest()));
        let Some((segment, record)) = whole.find(|(_, record)| record.tier.location == Location::Both) else {
            return Ok(false);
        };
        let directory = store.config().root.join(layout::directory_name(&segment).as_str());
        let file = std::fs::File::options()
            .write(true)
            .open(directory.join(layout::data_file_name(record.generation).as_str()))?;
        file.write_all_at(b"corrupt", 4096 + 20)?;
        file.sync_data()?;
        repair(store, &segment).map(|()| true)
    }

    pub(crate) fn save(&self, job: &Job) -> io::Result<()> {
        let history = lock(&self.history);
        std::fs::write(job.result_path.with_file_name("bucket.data"), &history.data)?;
        save(&job.result_path.with_file_name("bucket"), &history.changes)
    }
}

/// The bucket as it was after `position` disk events.
pub(crate) fn bucket_at(job: &Job, position: u64) -> io::Result<SimBucket> {
    let data = std::fs::read(job.result_path.with_file_name("bucket.data"))?;
    let changes: Vec<Change> = load(&job.result_path.with_file_name("bucket"))?;
    let mut latest = BTreeMap::new();
    latest.extend(changes.into_iter().filter(|(events, ..)| *events <= position).map(|(_, key, span)| (key, span)));
    Ok(SimBucket::new(1, latest.into_iter().filter_map(|(key, span)| Some((key, (data[span?].into(), 1)))).collect()))
}

fn repair(store: &Store, segment: &SegmentId) -> Fallible<()> {
    let lost = store
        .repair_segment(segment, None, "test")?
        .done
        .corruption
        .into_iter()
        .find(|corruption| corruption.from < corruption.to);
    lost.map_or(Ok(()), |corruption| Err(format!("a repair lost {corruption:?}").into()))
}

/// Finishes the repairs that a cut interrupted, and checks that a restore contains every segment marked as uploaded.
pub(crate) fn check(job: &Job, store: &Store) -> Fallible<()> {
    let (_, state) = store.tiers().state().wait()?;
    let uploaded = Vec::from_iter(state.records().filter(|(segment, record)| {
        record.tier.location.is_uploaded() && state.logs[&segment.log].is_readable(record)
    }));
    if uploaded.is_empty() {
        return Ok(());
    }
    for (segment, _) in uploaded.iter().filter(|(_, record)| !record.is_remote() && job.shape.has(Feature::Repair)) {
        repair(store, segment)?;
    }
    let temp_dir = tempfile::tempdir_in(job.result_path.parent().ok_or("no directory")?)?;
    let options = strandline::Config::from(store.config().clone())
        .configure(|config| config.root = temp_dir.path().join("restored"));
    restore(options.clone(), RestoreMode::ReadOnly)?;
    let restored = Arc::new(Store::open(options)?);
    crate::consumer::check_restored(&restored)?;
    for which in 0..LOGS {
        let topic = content::topic(which);
        let ends = uploaded
            .iter()
            .filter(|(segment, _)| segment.log.topic == topic)
            .filter_map(|(_, record)| record.offsets());
        let Some(end) = ends.map(|offsets| offsets.end.0).max() else { continue };
        let read = |store: &Store| -> Fallible<_> {
            Ok(read_all(&store.find(&topic, RangeNumber::default())?.ok_or("no log")?, which)?.found.batches)
        };
        let found = read(&restored)?;
        if let Some(lost) = read(store)?.iter().find(|held| held.end <= end && !found.contains(held)) {
            return Err(format!("a restore lacks {lost:?} of log {which}, which is uploaded up to {end}").into());
        }
    }
    Ok(())
}
