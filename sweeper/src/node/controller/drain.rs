//! Moves a drive's partitions to the others. The drive layout always names one complete copy of each, and marks the
//! other as stale, so any start cleans up after an interruption.

use super::Session;
use crate::count::count;
use crate::node::drive::{Author, Drive};
use crate::node::error::{Reason, Result};
use crate::node::layout::Partition;
use crate::node::problem::{listed, name};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use strandline::pending::block_on;
use strandline::{Log, LogId};

/// The approximate bytes moved per step. After an interruption, only the current step is repeated.
const STEP_BYTES: u64 = 16 << 30;

impl Session<'_> {
    /// Returns how many partitions have moved. It fails after the others if one is missing or has failed.
    pub(crate) fn drain(&mut self, source: &Drive) -> Result<usize> {
        if self.workers.lock().is_some() {
            return Err(Reason::BadDrive.because("draining needs a stopped node: stop it, and run this again"));
        }
        source.check_atomic_writes()?;
        let steps = self.plan_drain(source)?;
        steps.iter().try_for_each(|((_, target), logs)| self.move_logs(source, &self.drive(*target)?, logs))?;
        let moved = steps.values().map(Vec::len).sum();
        let Some(left) = listed(self.layout().logs_on(source.number).map(|log| name(&log))) else { return Ok(moved) };
        Err(Reason::BadDrive.because(format!(
            "moved {}, but these are missing or have failed: {left}. Repair them, or give them up with `strandline drive retire {} --discard`",
            count(moved as u64, "partition"),
            source.number
        )))
    }

    /// A drive's partitions that work, with their sizes.
    pub(super) fn movable(&self, drive: &Drive) -> Result<Vec<(LogId, u64)>> {
        let catalog = self.view().catalog.clone();
        let is_own = |id: &LogId| {
            self.layout().drive_of(id).is_some() && catalog.log(id).is_some_and(|log| drive.store.owns(log))
        };
        let logs = drive.call(|drive| {
            let all = drive.inventory()?.into_values().flatten();
            Ok(Vec::from_iter(all.filter(|log| log.failed.is_none() && !drive.lacks_file(log))))
        })?;
        Ok(logs.iter().filter(|log| is_own(&log.id)).map(|log| (log.id.clone(), log.file_bytes())).collect())
    }

    /// Cordons the drive if everything fits elsewhere, and returns the logs by step and target.
    fn plan_drain(&mut self, source: &Drive) -> Result<BTreeMap<(u64, usize), Vec<LogId>>> {
        let mut change = self.begin()?;
        change.drives[source.number].is_cordoned = true;
        let layout = self.layout();
        let mut placement = self.placement(&layout, &change);
        let mut planned_bytes = HashMap::<usize, u64>::new();
        let mut steps = BTreeMap::<_, Vec<_>>::new();
        for (id, bytes) in self.movable(source)? {
            let target = placement.next(&id.topic, bytes).ok_or_else(|| self.no_drive())?;
            let total = planned_bytes.entry(target).or_default();
            *total += bytes;
            steps.entry((*total / STEP_BYTES, target)).or_default().push(id);
        }
        self.commit(change).map(|()| steps)
    }

    fn move_logs(&mut self, source: &Drive, target: &Drive, logs: &[LogId]) -> Result<()> {
        // A copy on the target, which a restore may have brought back, has to go first.
        let mark_stale = |session: &mut Session<'_>| {
            let mut change = session.begin()?;
            change.drives[target.number].pending.stale.extend(logs.iter().cloned().map(Partition));
            session.commit(change)
        };
        if logs.iter().any(|log| self.state.drives[&target.number].logs.log(log).is_some()) {
            mark_stale(self)?;
        }
        mark_stale(self)?;
        copy_logs(source, target, logs)?;
        let mut change = self.layout().propose();
        logs.iter().for_each(|log| self.layout().move_partition(&mut change, log, target.number));
        // After a failure either copy may be the one that counts. Nothing is deleted until a majority has decided.
        self.commit(change).inspect_err(|_| self.is_confirmed.store(false, SeqCst))
    }
}

/// Copies logs with their offsets and producer state. Nothing else may use either drive.
pub(in crate::node) fn copy_logs(source: &Drive, target: &Drive, logs: &[LogId]) -> Result<()> {
    // A store that has never uploaded must own its prefix before it has objects there.
    if target.store.config().bucket().is_some() && block_on(crate::passes::tiering::claim_of(&target.store))?.is_none()
    {
        crate::passes::tiering::move_to_bucket(&target.store).map_err(io::Error::other)?;
    }
    let paused = [source, target].map(|drive| (drive.store.supervise(), drive.pause_watching()));
    let copied = target.store.import_logs(&source.store, logs);
    let reopened = [source, target].map(|drive| drive.reopen().map(|()| drive.store.resume()));
    drop(paused);
    copied.map_err(|error| io::Error::other(format!("cannot copy to {}: {error}", target.name())))?;
    reopened.into_iter().try_for_each(|result| result)?;
    let (originals, copies) = (source.catalog()?, target.catalog()?);
    let is_whole = |(copy, original): (&Log, &Log)| {
        copy.bounds() == original.bounds() && copy.stats().wait().is_ok_and(|info| info.failed.is_none())
    };
    if let Some(id) = logs.iter().find(|id| !copies.log(id).zip(originals.log(id)).is_some_and(is_whole)) {
        return Err(io::Error::other(format!("the copy of {id} is incomplete: run `strandline verify`")).into());
    }
    let copies: HashMap<_, _> = HashMap::from_iter(logs.iter().filter_map(|id| Some((id, copies.log(id)?))));
    source.require_offsets()?;
    for group in source.groups(|_| true) {
        let moved = |(log, committed): (Log, _)| Some((Log::clone(copies.get(log.id())?), Some(committed)));
        let changes = Vec::from_iter(source.committed_by(&group).into_iter().filter_map(moved));
        block_on(futures_util::future::try_join_all(
            changes.chunks(1).map(|change| target.commit(&group, change, Author::Copy, &|| Ok(Vec::new()))),
        ))?;
    }
    let mut state_of = source.partition_states()?;
    let states = Vec::from_iter(copies.into_iter().filter_map(|(id, log)| Some((log.clone(), state_of(id)?))));
    if states.is_empty() { Ok(()) } else { target.save_partition_states(states) }
}
