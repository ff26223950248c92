//! The faults that lose no stored data, and what a cluster's controller does about them.

use super::application::HOUR;
use super::cluster::Cluster;
use super::oracle::{Partition, Topic};
use super::plan::{Action, Fault};
use crate::kernel::{Drive, Health, leap, sleep, with_drive};
use std::time::Duration;
use strandline_harness::bucket::Failure;
use strandline_testkit::Random;

/// Lets time pass in leaps, after each of which the background work can finish.
pub(crate) fn pass_time(leaps: u32, each: Duration) {
    for _ in 0..leaps {
        leap(each);
        sleep(Duration::from_millis(400));
    }
}

impl Cluster {
    /// Returns `None` if the fault does not apply.
    pub(crate) fn inject(&'static self, fault: Fault, random: &mut Random) -> Option<()> {
        let node = random.below(self.configuration.nodes);
        let machine = &self.machines[node];
        let drive = random.pick(&machine.drives);
        if !matches!(fault, Fault::IdleWeek | Fault::Corruption | Fault::Restore) && !random.one_in(3) {
            self.start_burst(random);
        }
        trace!("{fault:?}, aimed at node {node} and drive /{drive}");
        match fault {
            Fault::Restart => self.stop(node),
            Fault::Kill => self.kill(node),
            Fault::PowerCut if random.one_in(3) => {
                for node in self.nodes() {
                    self.cut_power(node);
                    self.start(node);
                }
                // What only the old leader has made durable is then lost.
                if self.is_replicated() && random.one_in(2) {
                    self.elect(node, random);
                }
            }
            Fault::PowerCut => self.cut_power(node),
            Fault::FullDrive => self.fill(drive, random.pick(&[0, 100 << 10, 600 << 10, 1_100 << 10])),
            Fault::Flood => self.flood(node, random)?,
            Fault::AbsentDrive => with_drive(drive, |drive| {
                drive.cut_power();
                drive.health = Health::Absent;
            }),
            Fault::FailingDrive => with_drive(drive, |drive| drive.health = Health::Failing),
            Fault::HungDrive => with_drive(drive, |drive| drive.health = Health::Hung),
            Fault::BucketOutage => {
                machine.bucket.fail(("", random.pick(&[Failure::Refused, Failure::ResponseLost, Failure::Repeated])))
            }
            Fault::Corruption => self.corrupt(node, random)?,
            Fault::Restore => self.restore(node, random)?,
            Fault::LostMessages => {
                machine.loss_percent.set(random.pick(&[20, 100]));
                machine.is_uninformed.set(random.one_in(2));
            }
            Fault::Election => self.elect(node, random)?,
            Fault::IdleWeek => self.idle_for_a_week(),
        }
        // Something that the node may miss.
        if machine.is_uninformed.get() || random.one_in(3) {
            self.take_step(
                random.pick(&[Action::ChangePolicy, Action::ChangePolicy, Action::Evict, Action::RegisterGroup]),
                Random::new(random.bits()),
            );
            if random.one_in(if machine.is_uninformed.get() { 2 } else { 6 }) {
                sleep(Duration::from_millis(50));
                pass_time(2, random.pick(&[HOUR / 50, HOUR * 2, HOUR * 80]));
            }
        }
        if matches!(fault, Fault::Restart | Fault::Kill | Fault::PowerCut) && !random.one_in(3) {
            self.start(node);
        }
        self.note_fault(fault);
        Some(())
    }

    /// Leaves some calls in flight.
    fn start_burst(&'static self, random: &mut Random) {
        for _ in 0..3 {
            let action = random.pick(&[
                Action::Append,
                Action::AppendAtomically,
                Action::Process,
                Action::WriteRow,
                Action::Read,
            ]);
            self.take_step(action, Random::new(random.bits()));
        }
        let time_us = random.pick(&[1_000, 5_000, 20_000]);
        sleep(Duration::from_micros(random.below_u64(time_us)));
        // Whatever a tailing consumer gets to see now has to survive.
        for (partition, assignment) in self.snapshot().partitions {
            if partition.topic != Topic::State {
                self.spawn(assignment.leader, move |own| {
                    for _ in 0..3 {
                        own.read(partition, own.log(partition)?.offsets().end.saturating_sub(1), 1)?;
                        sleep(Duration::from_millis(2));
                    }
                    Ok(())
                });
            }
        }
    }

    pub(crate) fn cut_power(&self, node: usize) {
        self.kill(node);
        for drive in &self.machines[node].drives {
            with_drive(*drive, Drive::cut_power);
        }
    }

    pub(crate) fn fill(&self, drive: usize, free_bytes: usize) {
        trace!("drive /{drive} has {free_bytes} bytes left");
        self.oracle().was_full = true;
        with_drive(drive, |drive| drive.foreign_bytes += drive.free_bytes().saturating_sub(free_bytes));
    }

    pub(crate) fn troubled_node(&self, random: &mut Random) -> usize {
        let mut nodes = Vec::from_iter(self.nodes().filter(|node| !self.machines[*node].is_healthy()));
        if nodes.is_empty() {
            nodes.extend(self.nodes());
        }
        random.pick(&nodes)
    }

    pub(crate) fn heal(&'static self, node: usize) {
        let machine = &self.machines[node];
        if !machine.is_healthy() {
            trace!("the faults of node {node} end");
        }
        machine.is_uninformed.set(false);
        machine.loss_percent.set(0);
        machine.bucket.fail(None);
        for drive in &machine.drives {
            with_drive(*drive, |drive| {
                drive.health = Health::Good;
                drive.foreign_bytes = 0;
            });
        }
        self.start(node);
    }

    fn elect(&'static self, preferred: usize, random: &mut Random) -> Option<()> {
        let mut moved = self.snapshot().partitions;
        if self.configuration.splits_leaders && random.one_in(2) {
            moved.retain(|_, _| random.one_in(2));
            self.may_tear.set(true);
        }
        let old = moved.values().next()?.leader;
        let candidates = self.nodes().filter(|node| moved.values().all(|own| own.can_elect(*node)));
        let node =
            candidates.max_by_key(|node| (self.machines[*node].is_healthy(), *node != old, *node == preferred))?;
        self.move_leaders(moved.into_keys(), node);
        self.has_failed_over.update(|has_failed_over| has_failed_over || node != old);
        // The old leader is often the last to learn of an election.
        if node != old && random.one_in(3) {
            self.machines[old].is_uninformed.set(true);
            self.evict(old);
        }
        Some(())
    }

    pub(crate) fn move_leaders(&self, partitions: impl IntoIterator<Item = Partition>, node: usize) {
        let metadata = &mut *self.change();
        let partitions = Vec::from_iter(partitions);
        trace!("node {node} is elected for {partitions:?} in epoch {}", metadata.version);
        for partition in partitions {
            metadata.partitions.get_mut(&partition).expect("it exists").elect(node, metadata.version);
        }
    }

    pub(crate) fn evict(&self, node: usize) {
        trace!("node {node} leaves the in-sync sets");
        for assignment in self.change().partitions.values_mut() {
            assignment.evict(node);
        }
    }

    /// Starts to take the replicas back that have caught up. Fails unless all are in sync already.
    pub(crate) fn readmit(&'static self) -> Result<(), String> {
        let mut result = Ok(());
        for (partition, assignment) in self.snapshot().partitions {
            for node in self.nodes().filter(|node| !assignment.can_elect(*node)) {
                result = Err(format!("node {node} does not catch up in {partition:?}"));
                self.spawn(assignment.leader, move |own| {
                    let lag = own.log(partition)?.replica_lag().map_err(|error| error.to_string())?;
                    let has_caught_up = lag.get(&(node as u64)) == Some(&0);
                    let version = self
                        .change()
                        .begin_joining(partition, assignment.epoch, node, has_caught_up)
                        .ok_or("it cannot join")?;
                    while own.version.get() < version {
                        sleep(Duration::from_millis(10));
                    }
                    let confirmed = own.confirm(partition);
                    self.change().end_joining(partition, version, node, confirmed.is_ok());
                    confirmed
                });
            }
        }
        result
    }

    /// Then idle groups expire as on the Kafka broker.
    fn idle_for_a_week(&self) {
        pass_time(4, HOUR * 42);
        if self.check_calls_ended().is_err() {
            return;
        }
        self.metadata.borrow_mut().groups.retain(|_, topic| *topic == Topic::Jobs);
        for node in self.nodes() {
            self.spawn(node, |own| {
                let node = own.store()?.node().map_err(|error| error.to_string())?;
                let mut expired = node.groups();
                expired.retain(|group| !node.holds_queue(group));
                drop(node);
                expired.iter().try_for_each(|group| own.delete_group(group))
            });
        }
        sleep(Duration::from_millis(100));
        self.add_group(Topic::Events);
    }
}
