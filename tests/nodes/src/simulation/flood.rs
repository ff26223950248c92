//! Producers fill a node's drives, and consumers have to empty them while no one else frees space.

use super::cluster::{Cluster, eventually};
use super::oracle::{PROCESSOR, Partition, Rule, Topic};
use crate::kernel::sleep;
use std::time::Duration;
use strandline_embed::AtomicWrite;
use strandline_testkit::Random;

/// Enough to end a shortage, and for a few segments.
const FREE_BYTES: usize = 1_600 << 10;

impl Cluster {
    pub(crate) fn flood(&'static self, node: usize, random: &mut Random) -> Option<()> {
        self.settle();
        let topic = if self.snapshot().of(Topic::Jobs).is_empty() { Topic::Events } else { Topic::Jobs };
        let (partition, _) = self.choose(&[topic], random)?;
        self.release_queue();
        for drive in &self.machines[node].drives {
            self.fill(*drive, FREE_BYTES);
        }
        for _ in 0..3 {
            let mut random = Random::new(random.bits());
            self.spawn(self.leader_of(partition), move |own| {
                for _ in 0..30 {
                    // The first error may be a cancellation.
                    own.append(partition, 10_000, &mut random)
                        .or_else(|_| own.append(partition, 10_000, &mut random))?;
                }
                Ok(())
            });
        }
        eventually(Rule::NoProgress, || self.check_calls_ended());
        let acknowledged = self.oracle().of(partition).end();
        if random.one_in(2) {
            let mut details = Random::new(random.bits());
            self.spawn(self.leader_of(partition), move |own| {
                own.skip(PROCESSOR, partition, acknowledged / 2, &mut details)
            });
            sleep(Duration::from_micros(random.below_u64(2_000)));
            if random.one_in(2) {
                self.kill(node)
            } else {
                self.cut_power(node)
            }
            self.start(node);
        }
        if self.is_replicated() && random.one_in(2) {
            self.move_leaders(self.snapshot().partitions.into_keys(), random.below(self.configuration.nodes));
        }
        self.await_metadata();
        self.empty(partition, acknowledged, random);
        self.heal(node);
        Some(())
    }

    fn empty(&self, partition: Partition, end: u64, random: &mut Random) {
        for group in self.snapshot().groups_of(partition.topic) {
            eventually(Rule::NoProgress, || {
                let group = group.clone();
                let mut random = Random::new(random.bits());
                self.run(self.leader_of(partition), move |own| own.skip(&group, partition, end, &mut random))
            });
        }
        if partition.topic == Topic::Events {
            self.oracle().of(partition).release(end);
            eventually(Rule::NoProgress, || {
                self.run(self.leader_of(partition), move |own| {
                    own.report(format_args!("{partition:?}.trim({end})"), own.log(partition)?.trim(end))
                })
            });
        }
        for node in self.nodes() {
            eventually(Rule::LateDeletion, || {
                let start = self.run(node, move |own| own.log(partition).map(|log| log.offsets().start))?;
                if start < end {
                    return Err(format!("after a flood, node {node} keeps {start}..{end} of {partition:?}"));
                }
                Ok(())
            });
        }
    }
}

impl super::application::Application {
    /// Commits without any output, plainly or atomically.
    fn skip(&self, group: &str, partition: Partition, end: u64, random: &mut Random) -> Result<(), String> {
        let store = self.store()?;
        let log = self.log(partition)?;
        let _overtaken = self.readers.borrow_mut().remove(&(group.to_owned(), partition));
        let committed =
            self.report(format_args!("committed({group:?}, {partition:?})"), store.committed(group, &log.local()))?;
        let position = committed.unwrap_or(0);
        let end = end.max(position);
        self.cluster.oracle().of(partition).group(group).attempt(end);
        if group == PROCESSOR {
            self.cluster.oracle().note_input(self.cluster.next_id(), partition, position, end..end);
        }
        if partition.topic == Topic::Jobs && random.one_in(2) {
            let mut write = AtomicWrite::default();
            write.expect_committed(group, &log, committed).commit(group, &log, end);
            self.report(format_args!("write(commit({group:?}, {partition:?}, {end}))"), store.write(write))?;
        } else {
            self.report(format_args!("commit({group:?}, {partition:?}, {end})"), store.commit(group, &log, end))?;
        }
        self.cluster.restrict().of(partition).group(group).acknowledge(end);
        Ok(())
    }
}
