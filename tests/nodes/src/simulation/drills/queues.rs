//! Retention by consumption, as groups join, commit and leave, and the limit on a backlog.

use super::rig::{DAY, Rig};
use super::watched::{Draft, Name, Watched};
use crate::simulation::clients::value_of;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::collections::{BTreeMap, BTreeSet};
use strandline::Offset;
use strandline_embed::{AtomicWrite, ErrorKind, Policy, Record};
use strandline_sweeper::decide::Pin;
use strandline_testkit::Random;

const GROUPS: [&str; 3] = ["audit", "billing", "workers"];
const JOB_BYTES: u64 = 8_000;
const JOBS: Name = Name("jobs", 0);

struct Queue {
    topic: &'static str,
    is_queue: bool,
    members: BTreeSet<&'static str>,
    offsets: BTreeMap<(&'static str, usize), u64>,
    /// The same, but 0 for a commit past the end, which says nothing about later records.
    positions: BTreeMap<(&'static str, usize), u64>,
    logs: Vec<Watched>,
    pinned_from: Vec<u64>,
    is_held: bool,
    /// The most that was consumed in each partition at any time.
    released: Vec<u64>,
}

impl Queue {
    fn create(rig: &Rig, topic: &'static str, is_queue: bool, random: &mut Random) -> Queue {
        let count = random.pick(&[1, 2, 3]);
        let members = Vec::from_iter(GROUPS.into_iter().filter(|_| is_queue && random.one_in(2)));
        let declared = members.clone();
        if is_queue {
            rig.call(move |store| store.create_queue(topic, count, &Policy::default(), &declared).map(drop));
        } else {
            rig.call(move |store| store.create_topic(topic, count, &Policy::default()).map(drop));
        }
        Queue {
            topic,
            is_queue,
            members: members.into_iter().collect(),
            offsets: BTreeMap::new(),
            positions: BTreeMap::new(),
            logs: (0..count).map(|partition| Watched::new(Name(topic, partition))).collect(),
            pinned_from: vec![u64::MAX; count as usize],
            is_held: false,
            released: vec![0; count as usize],
        }
    }

    /// A member holds a partition in which it has not committed.
    fn consumed(&self, partition: usize) -> u64 {
        let position = |group: &&'static str| self.positions.get(&(*group, partition)).copied().unwrap_or(0);
        let lowest = self.members.iter().map(position).min().filter(|_| self.is_queue && !self.is_held);
        lowest.unwrap_or(0).min(self.pinned_from[partition])
    }

    fn commit(&mut self, rig: &Rig, group: &'static str, partition: usize, random: &mut Random) {
        let log = &self.logs[partition];
        let name = log.name;
        let any = random.below_u64(log.end() + 1);
        let offset = random.pick(&[log.end(), any, log.end() * 3 / 4, log.end() + 3]);
        let is_atomic = random.one_in(3);
        trace!("  {group} commits {offset} in {name:?}");
        let result = rig.try_call(move |store| {
            let log = name.log(store)?;
            if !is_atomic {
                return store.commit(group, &log, offset);
            }
            let mut write = AtomicWrite::default();
            write.commit(group, &log, offset);
            store.write(write).map(drop)
        });
        match result {
            Ok(()) => {
                self.members.insert(group);
                self.offsets.insert((group, partition), offset);
                self.positions.insert((group, partition), if offset > log.end() { 0 } else { offset });
            }
            Err(_) if offset > log.end() => {}
            Err(error) => Rule::UnexpectedError.fail(format!("a commit in {name:?} fails: {error}")),
        }
    }

    fn forget(&mut self, group: &'static str) {
        self.members.remove(group);
        self.offsets.retain(|(own, _), _| *own != group);
        self.positions.retain(|(own, _), _| *own != group);
    }

    fn pin(&mut self, rig: &mut Rig, partition: usize) {
        let log = &self.logs[partition];
        let name = log.name;
        let id = log.id(rig);
        let pin = Pin { holder: "export".to_owned(), from: Offset(log.end() + 1), bytes_max: 1 << 30 };
        if self.pinned_from[partition] == u64::MAX {
            self.pinned_from[partition] = pin.from.0;
            rig.pins.push((id.clone(), pin.clone()));
            rig.call(move |store| store.with_drive_of(name.0, name.1, |_, sweeper| sweeper.pins().hold(&id, pin)));
        }
    }

    fn note_released(&mut self) {
        for partition in 0..self.logs.len() {
            self.released[partition] = self.released[partition].max(self.consumed(partition));
        }
    }

    /// Checks each partition after the passes have run.
    fn check(&mut self, rig: &Rig) {
        for partition in 0..self.logs.len() {
            let before = self.logs[partition].view.start;
            self.logs[partition].observe(rig);
            let log = &self.logs[partition];
            let consumed = self.consumed(partition);
            // A pin holds a consumed segment back whole, and the trim with it.
            let least = if consumed == self.pinned_from[partition] { 0 } else { consumed };
            let offsets = Vec::from_iter(self.members.iter().map(|group| self.offsets.get(&(*group, partition))));
            Check::Consumed.note_if(least > before);
            Check::IdleMember.note_if(self.is_queue && offsets.contains(&None) && offsets.iter().any(Option::is_some));
            log.check_start(least, self.released[partition], (&self.members, &self.offsets, &self.pinned_from));
            log.check_whole(rig);
            for group in GROUPS {
                let name = log.name;
                let found = rig.call(move |store| store.committed(group, &name.log(store)?));
                if found != self.offsets.get(&(group, partition)).copied() {
                    Rule::LostCommit.fail(format!("{group} has {found:?} in {name:?}, after {:?}", self.offsets));
                }
            }
        }
    }
}

fn take_step(rig: &mut Rig, queues: &mut [Queue; 2], random: &mut Random) {
    let queue = &mut queues[random.pick(&[0, 0, 1])];
    let topic = queue.topic;
    let partition = random.below(queue.logs.len());
    let group = random.pick(&GROUPS);
    match random.below(32) {
        0..10 => queue.logs[partition].append(rig, &[Draft::of(400); 3][..1 + random.below(3)]),
        10..13 => queue.logs[partition].seal(rig),
        13..19 => queue.commit(rig, group, partition, random),
        19..25 => {
            for member in queue.members.clone() {
                queue.commit(rig, member, partition, random);
                queue.note_released();
            }
        }
        25 if queue.is_queue => {
            trace!("  {group} joins {topic}");
            rig.call(move |store| store.register_consumer_group(group, topic));
            queue.members.insert(group);
        }
        26 if queue.is_queue => {
            trace!("  {group} leaves {topic}");
            rig.call(move |store| store.unregister_consumer_group(group, topic));
            queue.forget(group);
        }
        27 => {
            trace!("  {group} is deleted");
            rig.call(move |store| store.delete_consumer_group(group));
            for queue in queues.iter_mut() {
                queue.forget(group);
            }
        }
        28 if !queue.is_queue => {
            trace!("  {topic} becomes a queue");
            rig.call(move |store| store.update_policy(topic, |policy| policy.with_expires_consumed(true)));
            queue.is_queue = true;
        }
        29 if random.one_in(3) => queue.pin(rig, partition),
        30 if !rig.is_steady => rig.interrupt(),
        // That only feeds the metrics.
        30 => {
            let name = queue.logs[partition].name;
            rig.call(move |store| store.report_consumer_offset("observer", &name.log(store)?, 0));
        }
        31 if random.one_in(8) => rig.advance(DAY * 8),
        31 if queue.is_held || random.one_in(2) => {
            let is_held = !queue.is_held;
            rig.hold(is_held.then(Policy::default));
            for queue in queues.iter_mut() {
                queue.is_held = is_held;
            }
        }
        _ => {}
    }
    for queue in queues {
        queue.note_released();
    }
}

pub(crate) fn run(random: &mut Random) {
    let mut rig = Rig::draw(random);
    rig.open();
    let mut queues = [Queue::create(&rig, "jobs", true, random), Queue::create(&rig, "mail", random.one_in(2), random)];
    for _ in 0..4 {
        for _ in 0..15 {
            take_step(&mut rig, &mut queues, random);
        }
        rig.rest();
        for queue in &mut queues {
            queue.check(&rig);
        }
    }
    rig.close();
}

/// Tries an atomic write that appends so many jobs to the full partition, and commits past one job of `input`.
fn requeue(rig: &Rig, log: &mut Watched, jobs: u64, input: Name, offset: u64) -> bool {
    let first = log.id_at(log.end());
    let result = rig.try_call(move |store| {
        let output = JOBS.log(store)?;
        let mut batch = output.batch();
        for id in first..first + jobs {
            batch.push(&Record::new(&value_of(id, JOB_BYTES as usize)))?;
        }
        let mut write = AtomicWrite::default();
        write.append(&output, batch).commit("workers", &input.log(store)?, offset + 1);
        store.write(write)
    });
    match result {
        Ok(_) => log.records.extend(vec![log.records[0].clone(); jobs as usize]),
        Err(ref error) if error.kind() == ErrorKind::BacklogFull => {}
        Err(error) => Rule::UnexpectedError.fail(format!("a requeue fails: {error}")),
    }
    log.id_at(log.end()) > first
}

/// A full partition takes only an atomic write that consumes what it adds to that queue.
fn check_admission(rig: &Rig, log: &mut Watched, committed: u64) {
    let mut mail = Watched::new(Name("mail", 0));
    rig.call(|store| store.create_queue("mail", 1, &Policy::default(), &["workers"]).map(drop));
    mail.append(rig, &[Draft::of(JOB_BYTES as usize)]);
    let admitted = [
        requeue(rig, log, 1, mail.name, 0),
        requeue(rig, log, 2, JOBS, committed),
        requeue(rig, log, 1, JOBS, committed),
    ];
    if admitted != [false, false, true] {
        Rule::WrongBacklog
            .fail(format!("of a transfer, two retries for one job and a retry, {admitted:?} are admitted"));
    }
}

/// Appends until the partition refuses, which it has to while its backlog is at the limit, and only then.
fn fill(rig: &Rig, log: &mut Watched, committed: u64, jobs_max: u64) {
    loop {
        let backlog = log.end() - committed;
        // The share of a partly consumed segment is estimated.
        match log.try_append(rig, &[Draft::of(JOB_BYTES as usize)]) {
            Ok(()) if backlog <= jobs_max => {}
            Err(error) if error.kind() == ErrorKind::BacklogFull && backlog + 1 + jobs_max / 8 >= jobs_max => break,
            other => Rule::WrongBacklog.fail(format!("with {backlog} of {jobs_max} jobs, an append gets {other:?}")),
        }
    }
    Check::Backlog.note();
}

/// A limit that is set, changed or removed applies to the next append.
pub(crate) fn run_new_backlog(random: &mut Random) {
    let mut rig = Rig::draw(random);
    rig.open();
    rig.call(|store| store.create_queue("jobs", 1, &Policy::default(), &["workers"]).map(drop));
    let mut log = Watched::new(JOBS);
    for _ in 0..4 {
        let jobs_max = random.pick(&[None, None, Some(2), Some(log.end() + 3), Some(log.end() + 100)]);
        let change = move |policy: Policy| match jobs_max {
            Some(jobs) => policy.with_backlog_max_bytes(jobs * JOB_BYTES),
            None => policy.without_backlog_max_bytes(),
        };
        rig.call(move |store| store.update_policy("jobs", change));
        match jobs_max {
            Some(jobs) if jobs < log.end() + 100 => fill(&rig, &mut log, 0, jobs),
            _ => log.append(&rig, &[Draft::of(JOB_BYTES as usize); 2]),
        }
    }
    rig.close();
}

/// Commits free a full partition, which does not hold up the others.
pub(crate) fn run_backlog(random: &mut Random) {
    let mut rig = Rig::draw(random);
    rig.open();
    let jobs_max = random.pick(&[4, 10, 24]);
    let policy = Policy::default().with_backlog_max_bytes(jobs_max * JOB_BYTES);
    rig.call(move |store| store.create_queue("jobs", 2, &policy, &["workers"]).map(drop));
    let mut log = Watched::new(JOBS);
    let mut other = Watched::new(Name("jobs", 1));
    let mut committed = 0;
    for round in 0..3 {
        if !rig.is_steady && random.one_in(2) {
            rig.interrupt();
        }
        fill(&rig, &mut log, committed, jobs_max);
        other.append(&rig, &[Draft::of(16)]);
        if round == 0 {
            check_admission(&rig, &mut log, committed);
        }
        // From half of the limit on, a commit frees its records before it returns.
        committed = log.end() - random.below_u64(jobs_max / 2);
        rig.call(move |store| store.commit("workers", &JOBS.log(store)?, committed));
        log.observe(&rig);
        log.check_start(committed, committed, "a commit at the backlog limit");
    }
    rig.close();
}
