//! What the clients have asked for and seen, and the rules that follow. It uses nothing of the product.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// The group that turns jobs into results with atomic writes.
pub(crate) const PROCESSOR: &str = "processor";

/// An upper bound of the headers and padding of one record.
const OVERHEAD_BYTES: u64 = 8 << 10;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    /// A record that was acknowledged or read stays at its offset.
    LostRecord,
    /// A record was appended to its partition, once, by a call that was not refused.
    ForeignRecord,
    /// A record is deleted only if a policy or a call has allowed that.
    EarlyDeletion,
    /// It is deleted in time if a policy requires that.
    LateDeletion,
    /// A leader's scan has all that was acknowledged before it.
    ShortScan,
    /// A read of a cluster shows all that was acknowledged or read before it, on whichever member.
    StaleRead,
    /// A cluster is not called whole while it takes no writes.
    WrongHealth,
    /// A leader that was replaced confirms nothing.
    DeposedLeader,
    LostCommit,
    /// No offset passes a record that its group has not processed.
    SkippedInput,
    /// A consumer delivers a record again only after a failed write, a failover or a loss of commits.
    RepeatedInput,
    TornWrite,
    WrongRow,
    UnequalCopies,
    /// Once faults stop, every call ends and every queue drains.
    NoProgress,
    /// Files, rows and memory follow the live data.
    Leak,
    /// A call fails although no fault affects it.
    UnexpectedError,
    /// A sealed file has its footer, even after a power cut.
    LostFooter,
    /// A segment is sealed by age when its policy requires that, and not before.
    WrongRoll,
    /// A pass deletes no more than its cap.
    ExceededCap,
    /// The bucket has the segments that belong there, and in time nothing else of ours.
    WrongObjects,
    /// A partition refuses appends at its backlog limit, and only there.
    WrongBacklog,
    /// Only a leader with enough copies acknowledges, and only a whole copy leads.
    WrongRole,
    /// A topic is whole or absent.
    PartialTopic,
    /// Deleted records leave the files within `erase_within`.
    Unerased,
    Panic,
}

impl Rule {
    /// Ends the history.
    pub(crate) fn fail(self, what: impl fmt::Display) -> ! {
        eprintln!("{self:?}: {:.2000}", what.to_string());
        std::process::exit(1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// Limited by age and size.
    Events,
    /// A queue.
    Jobs,
    /// Two partitions that keep the output of atomic writes.
    Results,
    /// A table.
    State,
}

impl Topic {
    pub(crate) fn name(self) -> &'static str {
        ["events", "jobs", "results", "state"][self as usize]
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Partition {
    pub topic: Topic,
    /// Rises when the topic is recreated.
    pub generation: u32,
    pub index: u32,
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}[{}]", self.topic.name(), self.generation, self.index)
    }
}

pub(crate) const RESULTS: [Partition; 2] = [
    Partition { topic: Topic::Results, generation: 0, index: 0 },
    Partition { topic: Topic::Results, generation: 0, index: 1 },
];
pub(crate) const STATE: Partition = Partition { topic: Topic::State, generation: 0, index: 0 };

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    pub age: Option<Duration>,
    pub bytes: Option<u64>,
}

/// Identifies a value, or both parts of an atomic write.
pub(crate) type Id = u64;
pub(crate) type Records = BTreeMap<u64, Id>;

#[derive(Clone)]
struct Sent {
    at: Duration,
    bytes: u64,
    offset: Option<u64>,
    may_expire: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Group {
    /// Whether it is certain to hold the partition, and whether its removal has begun.
    holds: bool,
    pub is_removed: bool,
    attempted: u64,
    acknowledged: u64,
    /// The highest offset that a `Consumer` has committed.
    pub consumed: u64,
}

impl Group {
    pub(crate) fn attempt(&mut self, offset: u64) {
        self.attempted = self.attempted.max(offset);
    }

    pub(crate) fn acknowledge(&mut self, offset: u64) {
        self.holds = true;
        self.acknowledged = self.acknowledged.max(offset);
    }
}

#[derive(Clone, Default)]
pub(crate) struct History {
    sent: BTreeMap<Id, Sent>,
    /// The records that were acknowledged, or read on any node.
    pub known: Records,
    /// A trim or the groups have released the records below this offset.
    released: u64,
    /// The records that were deleted before the processing group came to them.
    missed: BTreeSet<u64>,
    pub groups: BTreeMap<String, Group>,
    /// The nodes that may take themselves for its leader.
    pub leaders: BTreeSet<usize>,
    /// The latest epoch whose leader was promoted.
    pub epoch: u64,
}

impl History {
    pub(crate) fn end(&self) -> u64 {
        self.known.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    pub(crate) fn group(&mut self, name: &str) -> &mut Group {
        self.groups.entry(name.to_owned()).or_default()
    }

    pub(crate) fn bytes_of(&self, records: &Records) -> u64 {
        records.values().map(|id| self.sent[id].bytes).sum()
    }

    pub(crate) fn release(&mut self, before: u64) {
        self.released = self.released.max(before);
    }

    /// Checks that a consumer may pass these offsets without a word, when the log starts at `start`.
    pub(crate) fn check_unskipped(&mut self, name: &str, offsets: Range<u64>, start: u64) {
        let Group { attempted, acknowledged, is_removed, .. } = *self.group(name);
        // A group without a commit begins at the log's start.
        let begins_at = if acknowledged == 0 || is_removed { start } else { 0 };
        let from = offsets.start.max(attempted).max(begins_at).min(offsets.end);
        if let Some((offset, _)) = self.known.range(from..offsets.end).next() {
            Rule::SkippedInput.fail(format!("the consumer of {name} passes {offset} on its way to {}", offsets.end));
        }
    }

    fn release_consumed(&mut self) {
        self.group(PROCESSOR).holds = true;
        let holding = self.groups.values().filter(|group| group.holds && !group.is_removed);
        let furthest = self.groups.values().map(|group| group.attempted).max();
        self.release(holding.map(|group| group.attempted).min().or(furthest).unwrap_or(0));
    }

    /// A size limit leaves at least half of itself, except on a full disk. The drills check it exactly.
    fn expire(&mut self, limits: Limits, now: Duration, was_full: bool) {
        let total: u64 = self.sent.values().map(|sent| sent.bytes + OVERHEAD_BYTES).sum();
        let mut newer = 0;
        for sent in self.sent.values_mut().rev() {
            sent.may_expire |= limits.age.is_some_and(|age| now >= sent.at + age);
            sent.may_expire |= limits.bytes.is_some_and(|limit| total > limit && (newer >= limit / 2 || was_full));
            newer += sent.bytes + OVERHEAD_BYTES;
        }
    }
}

/// A change to a table's key. Until it is acknowledged, it may take effect at any time.
#[derive(Clone)]
pub(crate) struct RowWrite {
    pub key: u8,
    pub value: Option<Id>,
    pub during: Range<Duration>,
}

#[derive(Clone, Default)]
pub(crate) struct Oracle {
    pub partitions: BTreeMap<Partition, History>,
    /// The limits on events that each node may be enforcing.
    pub limits: [Vec<Limits>; 3],
    pub rows: BTreeMap<Id, RowWrite>,
    /// The input of each write that processes jobs.
    inputs: BTreeMap<Id, (Partition, Range<u64>)>,
    /// The writes of which the replication guide promises only that no input is skipped.
    pub may_tear: BTreeSet<Id>,
    /// Whether a drive was full since the cluster last settled.
    pub was_full: bool,
    pub was_damaged: bool,
    pub commit_losses: u64,
}

impl Oracle {
    pub(crate) fn of(&mut self, partition: Partition) -> &mut History {
        self.partitions.entry(partition).or_default()
    }

    /// Notes what may be deleted by now. Call it before any change that allows less.
    pub(crate) fn allow_deletions(&mut self, now: Duration) {
        for (partition, history) in &mut self.partitions {
            if partition.topic == Topic::Jobs {
                history.release_consumed();
            } else if partition.topic == Topic::Events {
                for limits in history.leaders.clone().into_iter().flat_map(|node| &self.limits[node]) {
                    history.expire(*limits, now, self.was_full);
                }
            }
        }
    }

    /// Consumers then repeat their input. Their groups still hold the queues.
    pub(crate) fn lose_commits(&mut self) {
        self.may_tear.extend(self.inputs.keys());
        for group in self.partitions.values_mut().flat_map(|history| history.groups.values_mut()) {
            group.acknowledged = 0;
            group.consumed = 0;
        }
        self.commit_losses += 1;
    }

    pub(crate) fn note_sent(&mut self, partition: Partition, id: Id, bytes: u64, at: Duration) {
        self.of(partition).sent.insert(id, Sent { at, bytes, offset: None, may_expire: false });
    }

    /// The group was at `position`, and has found these offsets.
    pub(crate) fn note_input(&mut self, id: Id, partition: Partition, position: u64, offsets: Range<u64>) {
        self.of(partition).missed.extend(position..offsets.start);
        self.inputs.insert(id, (partition, offsets));
    }

    pub(crate) fn note_refused(&mut self, partition: Partition, id: Id) {
        if let Some(Sent { offset: Some(offset), .. }) = self.of(partition).sent.remove(&id) {
            Rule::ForeignRecord.fail(format!("{id} was refused, and is at {offset} of {partition:?}"));
        }
    }

    pub(crate) fn note_record(&mut self, partition: Partition, offset: u64, id: Id) {
        let history = self.of(partition);
        if let Some(old) = history.known.insert(offset, id)
            && old != id
        {
            Rule::LostRecord.fail(format!("{id} has replaced {old} at {offset} of {partition:?}"));
        }
        if history.sent.get_mut(&id).is_none_or(|sent| *sent.offset.get_or_insert(offset) != offset) {
            Rule::ForeignRecord.fail(format!("{id} is at {offset} of {partition:?}"));
        }
    }

    pub(crate) fn check_start(&mut self, partition: Partition, start: u64, now: Duration) {
        self.allow_deletions(now);
        let history = self.of(partition);
        for (offset, id) in history.known.range(history.released.min(start)..start) {
            if !history.sent[id].may_expire {
                Rule::EarlyDeletion
                    .fail(format!("{partition:?} starts at {start}, but nothing has released offset {offset}"));
            }
        }
    }

    /// Checks what a read of these offsets has returned.
    pub(crate) fn check_read(&mut self, partition: Partition, offsets: Range<u64>, records: &Records) {
        for (offset, id) in records {
            self.note_record(partition, *offset, *id);
        }
        if let Some((offset, id)) =
            self.of(partition).known.range(offsets).find(|(offset, _)| !records.contains_key(offset))
        {
            Rule::LostRecord.fail(format!("{id} is missing at {offset} of {partition:?}"));
        }
    }

    /// Checks a value that a leader has read, starting `at` this time.
    pub(crate) fn check_row(&self, key: u8, value: Option<Id>, at: Duration) {
        let writes = || self.rows.values().filter(|write| write.key == key);
        let latest = writes().filter(|write| write.during.end < at).map(|write| write.during.start).max();
        let is_possible = writes().any(|write| write.value == value && Some(write.during.end) >= latest);
        if !is_possible && (value.is_some() || latest.is_some()) {
            Rule::WrongRow.fail(format!("key {key} has the outdated value {value:?}"));
        }
    }

    /// Checks the offsets, once nothing is in flight. A consumer commits past deleted records by itself.
    pub(crate) fn check_commits(&mut self, partition: Partition, commits: &BTreeMap<String, Option<u64>>, start: u64) {
        for (name, offset) in commits {
            let Group { attempted, acknowledged, .. } = *self.of(partition).group(name);
            if offset.unwrap_or(0) < acknowledged {
                Rule::LostCommit.fail(format!("{name} has {offset:?} in {partition:?}, after {acknowledged}"));
            }
            let passed = attempted.max(start)..offset.unwrap_or(0);
            // A consumer also passes the records that a repair has dropped.
            if !passed.is_empty() && (!self.was_damaged || self.of(partition).known.range(passed).next().is_some()) {
                Rule::SkippedInput.fail(format!("{name} has {offset:?} in {partition:?}, and has read to {attempted}"));
            }
        }
    }

    /// Checks all atomic writes, once the results were read and nothing is in flight.
    pub(crate) fn check_writes(&mut self, processed: &BTreeMap<Partition, u64>) {
        let [first, second] = RESULTS.map(|partition| BTreeSet::from_iter(self.of(partition).known.values().copied()));
        for (partition, committed) in processed {
            let history = &self.partitions[partition];
            for offset in history.known.keys().filter(|offset| !history.missed.contains(offset)) {
                let has_input = |id: &&Id| {
                    self.inputs.get(id).is_some_and(|(from, offsets)| from == partition && offsets.contains(offset))
                };
                let mut outputs = Vec::from_iter(first.intersection(&second).filter(has_input));
                if offset < committed && outputs.is_empty() {
                    Rule::SkippedInput
                        .fail(format!("{partition:?} is committed to {committed}, and {offset} has no output"));
                }
                outputs.retain(|id| !self.may_tear.contains(id));
                if outputs.len() > usize::from(offset < committed) {
                    Rule::TornWrite.fail(format!(
                        "{partition:?} is committed to {committed}, and {offset} has the outputs {outputs:?}"
                    ));
                }
            }
        }
        if let Some(id) = first.symmetric_difference(&second).find(|id| !self.may_tear.contains(id)) {
            Rule::TornWrite.fail(format!("only one part of write {id} is stored"));
        }
    }
}
