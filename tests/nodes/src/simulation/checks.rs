//! The checks that need all faults to have stopped.

use super::application::{Application, HOUR, SEGMENT_BYTES};
use super::cluster::{Cluster, eventually};
use super::coverage::Check;
use super::faults::pass_time;
use super::oracle::{PROCESSOR, Partition, Records, Rule, Topic};
use crate::kernel::now;
use std::collections::BTreeMap;
use strandline_embed::{DriveStatus, ErrorKind};
use strandline_testkit::Random;

/// What a node without topics may keep for each shard. Most of the heap is pools of buffers.
const IDLE_HEAP_BYTES: usize = 4 << 20;
/// The spare buffers for reads from the bucket.
const TIERED_HEAP_BYTES: usize = 8 << 20;
/// Compaction waits until half of a log is dirty.
const IDLE_ROWS: usize = 200;
/// The POSIX backend's pools grow to a limit, and do not shrink.
const IDLE_THREADS: usize = 256;
const IDLE_DESCRIPTORS: usize = 30;
const IDLE_FILE_BYTES: u64 = 2 << 20;

const CHURN_TOPICS: usize = 16;
/// What each deleted topic may add to the bounded lists of recent changes.
const CHURN_BYTES: usize = 256;
/// By then, the caches are full.
const CHURN_ROUNDS_MAX: usize = 100;

/// One node's copy of a partition.
#[derive(Debug, PartialEq)]
struct Contents {
    end: u64,
    commits: BTreeMap<String, Option<u64>>,
    /// By offset, or by key in a table.
    records: Records,
}

impl Application {
    /// Returns them with the offset of the log's start.
    fn contents(&self, partition: Partition) -> Result<(Contents, u64), String> {
        let log = self.log(partition)?;
        let end = log.offsets().end;
        let mut commits = BTreeMap::new();
        for group in self.cluster.snapshot().groups_of(partition.topic) {
            let committed = self.store()?.committed(&group, &log.local());
            commits.insert(group.clone(), self.report(format_args!("committed({group:?}, {partition:?})"), committed)?);
        }
        if partition.topic == Topic::State {
            return Ok((Contents { end, commits, records: self.read_rows()? }, 0));
        }
        let (records, _) = self.read(partition, 0, usize::MAX)?;
        Ok((Contents { end, commits, records }, log.offsets().start))
    }

    /// Waits for cancelled calls, and until the replicas have everything.
    fn flush(&self) -> Result<(), String> {
        let store = self.store()?;
        if let Some(drive) = store.drives().into_iter().flatten().find(|drive| drive.status != DriveStatus::Online) {
            return Err(format!("node {} has {drive:?}", self.node));
        }
        self.report("write()", store.write(Default::default()))?;
        for log in self.all_logs()? {
            log.local().flush().map_err(|error| format!("node {}: {error}", self.node))?;
            if log.engine().reservation() == strandline::Reservation::Blocked {
                return Err(format!("node {}: {} waits for an atomic write", self.node, log.topic()));
            }
        }
        let problems = store.node().map_err(|error| error.to_string())?.failures();
        if let Some(problem) = problems.iter().find(|problem| problem.code == "recovery_incomplete") {
            return Err(problem.message.clone());
        }
        for (partition, assignment) in self.cluster.snapshot().partitions {
            if assignment.leader == self.node {
                self.confirm(partition)?;
            }
        }
        Ok(())
    }

    fn has_space(&self) -> bool {
        let stages = self.store().map(|store| store.with_each_drive(|store, _| store.pressure().stage));
        matches!(stages, Ok(Ok(stages)) if stages.iter().all(|stage| matches!(stage, Ok(strandline::Stage::Calm))))
    }

    /// Deletes the groups that were removed, and the one that stands in for lost offsets.
    fn delete_unknown_groups(&self) -> Result<(), String> {
        let store = self.store()?;
        self.report("hold_queues()", store.node().and_then(|node| Ok(node.hold_queues()?)))?;
        for group in self.report("consumer_groups()", store.consumer_groups())?.into_keys() {
            if group != PROCESSOR && !self.cluster.snapshot().groups.contains_key(&group) {
                match store.delete_consumer_group(&group) {
                    Err(error) if error.kind() == ErrorKind::NotLeader => {}
                    result => self.report(format_args!("delete_consumer_group({group:?})"), result)?,
                }
            }
        }
        Ok(())
    }

    /// Uses a topic and a group under a new name, and deletes them.
    fn churn(&self) -> Result<(), String> {
        let store = self.store()?;
        let name = format!("events{}", self.cluster.next_id());
        let used = store.log(&name, 0).and_then(|log| store.commit(&name, &log, log.append("record")? + 1));
        self.report(format_args!("delete_topic({name:?})"), used.and_then(|()| store.delete_topic(&name)))
    }

    fn check_leaks(&self) -> Result<(), String> {
        let shards = self.cluster.configuration.drives * self.cluster.configuration.shards;
        for log in self.all_logs()? {
            let rows = Vec::from_iter(log.records(log.offsets().start).flatten());
            let mut live =
                BTreeMap::from_iter(rows.iter().map(|row| (row.key().map(String::from_utf8_lossy), row.value())));
            live.retain(|_, value| value.is_some() && log.topic() == strandline_sweeper::node::OFFSETS_TOPIC);
            if rows.len() > IDLE_ROWS || !live.is_empty() {
                return Err(format!(
                    "node {} keeps {} rows in {}, with the keys {:?}",
                    self.node,
                    rows.len(),
                    log.topic(),
                    live.keys()
                ));
            }
        }
        let mut bytes = 0;
        let mut directories = Vec::from_iter(self.machine().paths().into_iter().map(std::path::PathBuf::from));
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                if ["events", "jobs", "results", "state"].iter().any(|topic| name.starts_with(topic)) {
                    return Err(format!("{:?} is left", entry.path()));
                }
                bytes += entry.metadata().map_or(0, |file| file.len());
                // Only the operator deletes the originals of repaired segments.
                if name != "aside" && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.push(entry.path());
                }
            }
        }
        self.machine().bucket.lock().requests = Vec::new();
        let objects = self.machine().bucket.lock().objects.len();
        let usage = [
            ("bytes in files", bytes as usize, IDLE_FILE_BYTES as usize),
            (
                "bytes of heap",
                self.process.heap_bytes(),
                IDLE_HEAP_BYTES + if objects > 0 { TIERED_HEAP_BYTES } else { 0 },
            ),
            ("descriptors", self.process.descriptors(), IDLE_DESCRIPTORS),
            ("threads", self.process.threads(), IDLE_THREADS),
            ("objects", objects, 16),
        ];
        trace!("node {} with {shards} shards uses {usage:?}", self.node);
        match usage.iter().find(|(_, used, limit)| *used > limit * shards) {
            Some((what, used, _)) => Err(format!("node {} keeps {used} {what} for {shards} shards", self.node)),
            None => Ok(()),
        }
    }
}

impl Cluster {
    pub(crate) fn await_metadata(&self) {
        for application in self.machines.iter().filter_map(|machine| machine.application.get()) {
            eventually(Rule::NoProgress, || {
                if application.version.get() == self.metadata.borrow().version {
                    return Ok(());
                }
                Err(format!("node {} does not apply the metadata: {}", application.node, application.error.borrow()))
            });
        }
    }

    /// Ends all faults, waits until all nodes are in sync, and checks all data.
    pub(crate) fn settle(&'static self) {
        trace!("the cluster settles");
        for node in self.nodes() {
            self.heal(node);
        }
        self.await_metadata();
        eventually(Rule::NoProgress, || self.check_calls_ended().and_then(|()| self.readmit()));
        self.await_metadata();
        for node in self.nodes() {
            eventually(Rule::NoProgress, || self.run(node, Application::flush));
        }
        let mut processed = BTreeMap::new();
        for partition in self.snapshot().partitions.into_keys() {
            let (contents, start) = eventually(Rule::UnequalCopies, || self.compare_copies(partition));
            Check::Durable.note_if(self.has_crashed.get() && !contents.records.is_empty());
            Check::Failover.note_if(self.has_failed_over.get() && !contents.records.is_empty());
            self.oracle().check_commits(partition, &contents.commits, start);
            processed.extend(contents.commits.get(PROCESSOR).map(|offset| (partition, offset.unwrap_or(0))));
        }
        let first = self.settled_id.replace(self.last_id.get());
        if self.may_tear.take() {
            self.oracle().may_tear.extend(first..=self.last_id.get());
        }
        self.oracle().check_writes(&processed);
        self.has_crashed.set(false);
        self.has_failed_over.set(false);
        if self.nodes().all(|node| self.run(node, Application::has_space)) {
            self.restrict().was_full = false;
        }
    }

    fn contents(&self, node: usize, partition: Partition) -> (Contents, u64) {
        eventually(Rule::NoProgress, || self.run(node, move |own| own.contents(partition)))
    }

    /// Their starts may differ, since an earlier leader may have deleted more. Returns the leader's, and the highest start.
    fn compare_copies(&self, partition: Partition) -> Result<(Contents, u64), String> {
        let leader = self.leader_of(partition);
        let (original, start) = self.contents(leader, partition);
        let mut highest_start = start;
        for node in self.nodes().filter(|node| *node != leader) {
            let (mut copy, own_start) = self.contents(node, partition);
            highest_start = highest_start.max(own_start);
            copy.records = copy.records.split_off(&start.max(own_start));
            let expected = Contents {
                records: original.records.clone().split_off(&start.max(own_start)),
                commits: original.commits.clone(),
                ..original
            };
            if copy != expected {
                return Err(format!("node {node} has {copy:?} of {partition:?}, and its leader {expected:?}"));
            }
        }
        Ok((original, highest_start))
    }

    pub(crate) fn register_groups(&self) {
        for partition in self.snapshot().of(Topic::Jobs) {
            for group in self.snapshot().groups_of(Topic::Jobs) {
                eventually(Rule::NoProgress, || {
                    let group = group.clone();
                    self.run(self.leader_of(partition), move |own| own.register(&group))
                });
            }
        }
    }

    /// Leaves the queue with just the groups that read it.
    pub(crate) fn release_queue(&self) {
        self.register_groups();
        for node in self.nodes() {
            eventually(Rule::NoProgress, || self.run(node, Application::delete_unknown_groups));
        }
    }

    fn drain(&self, group: &str, partition: Partition, random: &mut Random) {
        eventually(Rule::NoProgress, || {
            let group = group.to_owned();
            let mut random = Random::new(random.bits());
            self.run(self.leader_of(partition), move |own| {
                while own.consume(&group, partition, 64, &mut random)? {}
                Ok(())
            })
        });
    }

    fn check_deleted(&self, partition: Partition) -> Result<(), String> {
        let limits = self.snapshot().limits;
        for node in self.nodes() {
            let records = self.contents(node, partition).0.records;
            let bytes = self.oracle().of(partition).bytes_of(&records);
            let allowed = match limits.bytes {
                _ if partition.topic == Topic::Jobs || limits.age.is_some() => 0,
                Some(limit) => limit + SEGMENT_BYTES,
                None => u64::MAX,
            };
            if bytes > allowed {
                return Err(format!(
                    "node {node} keeps {bytes} bytes of {partition:?} at {:?}, under {limits:?}",
                    now()
                ));
            }
        }
        Ok(())
    }

    /// Drains the queue, lets the policies take effect, and then deletes everything.
    pub(crate) fn finish(&'static self, random: &mut Random) {
        self.settle();
        trace!("the history ends");
        let metadata = self.snapshot();
        self.move_leaders(metadata.partitions.keys().copied(), random.below(self.configuration.nodes));
        self.await_metadata();
        for partition in metadata.partitions.keys().copied().filter(|partition| partition.topic == Topic::Events) {
            eventually(Rule::NoProgress, || {
                let mut random = Random::new(random.bits());
                self.run(self.leader_of(partition), move |own| own.append(partition, 16, &mut random))
            });
        }
        for group in metadata.groups_of(Topic::Jobs) {
            for partition in metadata.of(Topic::Jobs) {
                self.drain(&group, partition, random);
            }
            // The other groups must hold their records.
            pass_time(1, HOUR / 50);
        }
        // A clock hold lasts an hour. A segment rolls within its age limit, and expires that long afterwards.
        pass_time(2, HOUR + HOUR / 50);
        self.release_queue();
        pass_time(3, metadata.limits.age.unwrap_or_default() + HOUR / 50);
        for partition in [metadata.of(Topic::Events), metadata.of(Topic::Jobs)].concat() {
            eventually(Rule::LateDeletion, || self.check_deleted(partition));
        }
        self.settle();
        self.change().partitions.clear();
        self.await_metadata();
        self.await_cleanup();
        if !self.is_replicated() && random.one_in(16) {
            self.check_churn();
        }
        for node in self.nodes() {
            self.stop(node);
        }
    }

    /// A history is too short for a small leak to exceed the caches, so this repeats some work until the heap levels off.
    fn check_churn(&self) {
        let mut sizes = Vec::new();
        for _ in 0..CHURN_ROUNDS_MAX {
            self.run(0, |own| (0..CHURN_TOPICS).try_for_each(|_| own.churn()))
                .unwrap_or_else(|why| Rule::NoProgress.fail(why));
            self.await_cleanup();
            sizes.push(self.run(0, |own| own.process.heap_bytes()));
            if let [.., before, after] = sizes[..]
                && after < before + CHURN_TOPICS * CHURN_BYTES
            {
                return trace!("the heap levels off: {sizes:?}");
            }
        }
        Rule::Leak.fail(format!("the heap grows with each {CHURN_TOPICS} deleted topics: {sizes:?}"));
    }

    /// Each stage takes up to a week: the tombstones, a roll, compaction, the tombstones' expiry and the bucket.
    fn await_cleanup(&self) {
        let mut result = Ok(());
        for _ in 0..8 {
            pass_time(2, HOUR * 24 * 8);
            result = self.nodes().try_for_each(|node| self.run(node, Application::check_leaks));
            if result.is_ok() {
                break;
            }
        }
        result.unwrap_or_else(|why| Rule::Leak.fail(why));
    }
}
