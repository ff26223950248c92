//! Chooses the drive for a partition: the partitions of each topic, and of the whole node, are spread in proportion to
//! free space.

use super::{Change, Layout};
use std::cmp::Reverse;
use std::collections::HashMap;
use strandline::Topic;

#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub drive: usize,
    pub free_bytes: u64,
    /// The free space that partitions may use.
    pub usable_bytes: u64,
}

pub struct Placement<'a> {
    layout: &'a Layout,
    candidates: Vec<Candidate>,
    /// The partitions on each candidate, in all and by topic.
    totals: Vec<u128>,
    by_topic: HashMap<Topic, Vec<u128>>,
}

impl<'a> Placement<'a> {
    /// Uses the drive states in `change`. A drive with pending deletions is left out, since it might delete a new
    /// partition.
    pub fn new(layout: &'a Layout, change: &Change, mut candidates: Vec<Candidate>) -> Placement<'a> {
        candidates.retain(|candidate| {
            let record = &change.drives[candidate.drive];
            !record.is_cordoned && !record.is_retired && !record.pending.has_deletions()
        });
        let totals = candidates.iter().map(|candidate| layout.count_on(candidate.drive) as u128).collect();
        Placement { layout, candidates, totals, by_topic: HashMap::new() }
    }

    /// Chooses the drive for one more partition, which already holds `bytes` of data.
    pub fn next(&mut self, topic: &Topic, bytes: u64) -> Option<usize> {
        let Placement { layout, candidates, totals, by_topic } = self;
        let counts = by_topic.entry(topic.clone()).or_insert_with(|| {
            let placed = || layout.topics.get(topic).into_iter().flat_map(|record| record.partitions.values());
            candidates.iter().map(|own| placed().filter(|drive| **drive == own.drive).count() as u128).collect()
        });
        let most = candidates.iter().map(|candidate| candidate.free_bytes).max()?;
        // Drives with about the same free space get the same weight.
        let weight =
            |own: &Candidate| u128::from(if own.free_bytes > most / 5 * 4 { most } else { own.free_bytes }) + 1;
        let weights: u128 = candidates.iter().map(weight).sum();
        let partitions = counts.iter().sum::<u128>() + 1;
        let fitting = (0..candidates.len()).filter(|index| candidates[*index].usable_bytes >= bytes);
        let best = fitting.min_by_key(|index| {
            let weight = weight(&candidates[*index]);
            let has_its_share = counts[*index] * weights >= partitions * weight;
            (has_its_share, ((2 * totals[*index] + 1) << 64) / weight, Reverse(weight))
        })?;
        counts[best] += 1;
        totals[best] += 1;
        candidates[best].usable_bytes -= bytes;
        candidates[best].free_bytes -= bytes;
        Some(candidates[best].drive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::layout::DriveRecord;

    /// Each entry of `drives` is a drive's free MiB and its partition count.
    fn spread(drives: [(u64, usize); 3], topics: usize, partitions: usize) -> [usize; 3] {
        let counts = drives.map(|(_, count)| count).to_vec();
        let layout = Layout { drives: vec![DriveRecord::default(); 3], counts, ..Layout::default() };
        let candidate = |drive: usize| Candidate { drive, free_bytes: drives[drive].0 << 20, usable_bytes: 0 };
        let mut placement = Placement::new(&layout, &layout.propose(), (0..3).map(candidate).collect());
        let mut counts = [0; 3];
        for index in 0..topics * partitions {
            let topic = Topic::new(format!("t{}", index / partitions)).expect("a name");
            counts[placement.next(&topic, 0).expect("a drive")] += 1;
        }
        counts
    }

    #[test]
    fn a_new_drive_gets_its_share_of_a_topic_and_not_all_of_it() {
        assert_eq!(spread([(90, 500), (95, 500), (100, 0)], 1, 6), [2, 2, 2]);
    }

    #[test]
    fn shares_follow_free_space_however_the_partitions_form_topics() {
        for (topics, partitions) in [(1, 42), (14, 3), (42, 1)] {
            assert_eq!(spread([(8_192, 0), (2_048, 0), (512, 0)], topics, partitions), [32, 8, 2], "{topics} topics");
        }
    }
}
