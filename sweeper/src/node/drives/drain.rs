//! Moves a drive's partitions to the others. The layout always names one whole copy of each, and marks the other as
//! stale, so any start cleans up after an interruption.

use super::layout::Partition;
use super::member::Member;
use super::{Drives, apply};
use crate::node::{Node, Reason, Result, lock};
use std::collections::BTreeMap;
use strandline::pending::block_on;
use strandline::{Audited, Log, LogId};

/// About so much moves in one step, which is what an interruption repeats.
const STEP_BYTES: u64 = 16 << 30;

impl Node {
    /// Cordons a drive and moves its partitions to the others, with their offsets, seal times, keys and objects. Returns
    /// their count. The node must not be started, and nothing may append. Repeat the call after an interruption.
    pub fn drain_drive(&self, number: usize, actor: &str) -> Result<Audited<usize>> {
        self.change_drive("drive_drained", number, actor, |drives| {
            if lock(&drives.workers).is_some() {
                return Err(Reason::BadDrive.because("draining needs a stopped node: stop it, and run this again"));
            }
            let source = drives.member(number)?;
            let steps = drives.plan_drain(&source)?;
            for (target, logs) in &steps {
                drives.move_logs(&source, &*drives.member(*target)?, logs)?;
            }
            Ok(steps.iter().map(|(_, logs)| logs.len()).sum())
        })
    }
}

impl Drives {
    /// Cordons the drive if everything fits elsewhere, and returns the target and the logs of each step.
    fn plan_drain(&self, source: &Member) -> Result<Vec<(usize, Vec<LogId>)>> {
        let mut next = self.begin()?;
        let inventory = source.call(|node| Ok(node.inventory()?))?;
        next.drives[source.number].is_cordoned = true;
        let mut placement = self.placement(&next);
        let mut planned_bytes = BTreeMap::<usize, u64>::new();
        let mut steps = BTreeMap::<(u64, usize), Vec<LogId>>::new();
        for id in next.logs_on(source.number) {
            let info = inventory.get(&id.topic).into_iter().flatten().find(|log| log.id == id && log.failed.is_none());
            let failed = || {
                Reason::BadDrive.because(format!("partition {id} is missing or has failed: run `strandline doctor`"))
            };
            let bytes = info.ok_or_else(failed)?.file_bytes();
            let target = placement.next(&id.topic, bytes)?;
            let total = planned_bytes.entry(target).or_default();
            *total += bytes;
            steps.entry((*total / STEP_BYTES, target)).or_default().push(id);
        }
        self.commit(next)?;
        Ok(steps.into_iter().map(|((_, target), logs)| (target, logs)).collect())
    }

    fn move_logs(&self, source: &Member, target: &Member, logs: &[LogId]) -> Result<()> {
        let partitions = || logs.iter().cloned().map(Partition);
        let mut next = self.begin()?;
        if let Some(log) = logs.iter().find(|log| target.logs().contains_key(log)) {
            return Err(Reason::BadDrive.because(format!("{} has another copy of {log}: cordon it", target.name())));
        }
        // A store that has never uploaded must own its prefix before it has objects there.
        let store = &target.drive.store;
        if store.config().bucket().is_some() && store.tiers().state().wait()?.1.remote.claim.is_none() {
            crate::tiering::move_to_bucket(store).map_err(std::io::Error::other)?;
        }
        next.drives[target.number].pending.stale.extend(partitions());
        self.commit(next.clone())?;
        copy_files(source, target, logs)?;
        copy_state(&source.node(), &target.node(), logs)?;
        next.drives[target.number].pending.stale.retain(|Partition(log)| !logs.contains(log));
        next.drives[source.number].pending.stale.extend(partitions());
        logs.iter().for_each(|log| next.place(log, target.number, 0));
        // After a failure either copy may be the one that counts. Nothing is deleted until a majority has decided.
        self.commit(next).inspect_err(|_| self.is_confirmed.store(false, std::sync::atomic::Ordering::SeqCst))
    }
}

fn copy_files(source: &Member, target: &Member, logs: &[LogId]) -> Result<()> {
    let _reopening = [source, target].map(|member| lock(&member.drive.state.watched.reopening));
    let copied = target.drive.store.import_logs(&source.drive.store, logs);
    let reopened = source.drive.reopen().and(target.drive.reopen());
    copied.map_err(|error| std::io::Error::other(format!("cannot copy to {}: {error}", target.name())))?;
    Ok(reopened?)
}

/// Checks the copies, and gives them the offsets and producer state of the originals.
fn copy_state(source: &Node, target: &Node, logs: &[LogId]) -> Result<()> {
    let originals = apply::list_logs(source)?;
    let mut copies = apply::list_logs(target)?;
    copies.retain(|id, _| logs.contains(id));
    for id in logs {
        let is_whole = |(copy, original): (&Log, &Log)| {
            copy.bounds() == original.bounds() && copy.stats().wait().is_ok_and(|info| info.failed.is_none())
        };
        if !copies.get(id).zip(originals.get(id)).is_some_and(is_whole) {
            return Err(
                std::io::Error::other(format!("the copy of {id} is incomplete: run `strandline verify`")).into()
            );
        }
    }
    source.require_offsets()?;
    for group in source.groups() {
        let moved = |(log, committed): (Log, _)| Some((copies.get(log.id())?.clone(), Some(committed)));
        let changes = Vec::from_iter(source.committed_by(&group).into_iter().filter_map(moved));
        let commits = changes.chunks(1).map(|change| target.commit(&group, change));
        block_on(futures_util::future::try_join_all(commits))?;
    }
    let mut state_of = source.partition_states()?;
    let states = Vec::from_iter(copies.into_iter().filter_map(|(id, log)| Some((log, state_of(&id)?))));
    if states.is_empty() { Ok(()) } else { target.save_partition_states(states) }
}
