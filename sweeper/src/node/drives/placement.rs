//! Chooses the drive for a partition: each topic is spread over the drives in proportion to their free space.

use super::Drives;
use super::layout::{Layout, Partition};
use crate::node::{Reason, Result};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use strandline::{LogId, Stage, Topic};

/// Free space counts in this many steps, so that drives with about the same get the same.
const STEPS: u64 = 4;

#[derive(Clone, Debug, Default)]
struct Candidate {
    drive: usize,
    free_bytes: u64,
    partitions: u64,
    by_topic: BTreeMap<Topic, u64>,
}

pub struct Placement(Vec<Candidate>);

impl Placement {
    /// The drive for one more partition, which brings `bytes` along.
    pub fn next(&mut self, topic: &Topic, bytes: u64) -> Result<usize> {
        let most = self.0.iter().map(|drive| drive.free_bytes).max().unwrap_or(0).max(1);
        let best = self.0.iter_mut().filter(|drive| drive.free_bytes >= bytes).min_by_key(|drive| {
            let weight = (drive.free_bytes * STEPS).div_ceil(most).max(1);
            let of_topic = drive.by_topic.get(topic).copied().unwrap_or(0);
            ((of_topic << 16) / weight, ((drive.partitions + 1) << 16) / weight, Reverse(weight))
        });
        let best = best.ok_or_else(|| {
            Reason::BadDrive.because("no drive can take the partition: all are offline, cordoned or too full")
        })?;
        best.free_bytes -= bytes;
        best.count(topic);
        Ok(best.drive)
    }
}

impl Candidate {
    fn count(&mut self, topic: &Topic) {
        self.partitions += 1;
        *self.by_topic.entry(topic.clone()).or_default() += 1;
    }
}

impl Drives {
    /// A drive that is filling up is used only if all are. One with pending work might delete what it gets.
    pub(super) fn placement(&self, layout: &Layout) -> Placement {
        let mut members = self.online();
        members.retain(|member| {
            let record = &layout.drives[member.number];
            !record.is_cordoned
                && !record.is_retired
                && record.pending.deleted_topics.is_empty()
                && record.pending.stale.is_empty()
                && member.drive.failure().is_none()
        });
        let best = members.iter().map(|member| member.drive.store.pressure().stage).min().unwrap_or(Stage::Calm);
        let candidates = members.iter().filter_map(|member| {
            let pressure = Some(member.drive.store.pressure()).filter(|pressure| pressure.stage <= best)?;
            let is_measured = pressure.total > 0;
            let free_bytes = if is_measured { pressure.free.saturating_sub(pressure.marks.hard) } else { 1 << 56 };
            let mut candidate = Candidate { drive: member.number, free_bytes, ..Candidate::default() };
            layout.logs_on(member.number).for_each(|log| candidate.count(&log.topic));
            Some(candidate)
        });
        Placement(candidates.collect())
    }

    /// Places partitions that start empty. `id` is that of their topic, if it is new.
    pub(super) fn place_new(&self, layout: &mut Layout, logs: Vec<LogId>, id: u128) -> Result<()> {
        let mut placement = self.placement(layout);
        for log in logs {
            let drive = placement.next(&log.topic, 0).map_err(|error| {
                let failed = self.members().into_iter().find(|member| member.drive.failure().is_some());
                failed.map_or(error, |member| member.offline())
            })?;
            layout.place(&log, drive, id);
            layout.drives[drive].pending.new.insert(Partition(log));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(drives: [(u64, u64); 3], topics: &[&str]) -> [usize; 3] {
        let candidate =
            |(drive, (free_bytes, partitions))| Candidate { drive, free_bytes, partitions, ..Candidate::default() };
        let mut placement = Placement(drives.into_iter().enumerate().map(candidate).collect());
        let mut counts = [0; 3];
        topics
            .iter()
            .for_each(|name| counts[placement.next(&Topic::new(name).expect("a name"), 0).expect("a drive")] += 1);
        counts
    }

    #[test]
    fn a_new_drive_gets_its_share_of_a_topic_and_not_all_of_it() {
        assert_eq!(spread([(90, 500), (95, 500), (100, 0)], &["a"; 6]), [2, 2, 2]);
    }

    #[test]
    fn shares_follow_free_space() {
        assert_eq!(spread([(100, 0), (50, 0), (10, 0)], &["a"; 14]), [8, 4, 2]);
        assert_eq!(spread([(100, 0), (50, 0), (10, 0)], &["a", "b", "c", "d", "e", "f", "g"]), [4, 2, 1]);
    }
}
