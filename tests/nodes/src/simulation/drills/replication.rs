//! Three nodes whose fetches the drill carries one by one, so that it knows what each copy has.

use super::rig::{DAY, MINUTE, Rig};
use super::watched::{Draft, Name, Watched};
use crate::simulation::clients::value_of;
use crate::simulation::cluster::PATIENCE;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::ops::Range;
use std::time::Duration;
use strandline_embed::{Cleanup, Error, ErrorKind, Policy, Record, Result, Strandline};
use strandline_kernel::{leap, sleep};
use strandline_testkit::Random;

const NAME: Name = Name("copied", 0);
const TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for the leader to read from its drive.
const FETCH_WAIT: Duration = Duration::from_millis(30);

struct Trio {
    nodes: [Rig; 3],
    leader: usize,
    epoch: u64,
    /// What the leader has.
    log: Watched,
}

fn expect_refusal<T: std::fmt::Debug>(what: &str, kind: Option<ErrorKind>, result: Result<T>) {
    Check::Role.note();
    if !result.as_ref().is_err_and(|error| kind.is_none_or(|kind| error.kind() == kind)) {
        Rule::WrongRole.fail(format!("{what} gets {result:?}, instead of {kind:?}"));
    }
}

impl Trio {
    fn open(is_queue: bool, random: &mut Random) -> Trio {
        let nodes = [(); 3].map(|()| {
            let mut rig = Rig::new(1, random);
            rig.is_steady = true;
            rig.copies_min = Some(2);
            rig.open();
            if is_queue {
                rig.call(|store| store.create_queue(NAME.0, 1, &Policy::default(), &["workers"]).map(drop));
            } else {
                rig.call(|store| store.create_topic(NAME.0, 1, &Policy::default()).map(drop));
            }
            rig
        });
        let mut trio = Trio { nodes, leader: 0, epoch: 0, log: Watched::new(NAME) };
        trio.elect(0);
        for _ in 0..3 {
            trio.log.append(&trio.nodes[0], &[Draft { key: Some(0), ..Draft::of(400) }; 2]);
            trio.log.seal(&trio.nodes[0]);
        }
        trio.fetch_all();
        trio
    }

    fn replicas(&self) -> [usize; 2] {
        [(self.leader + 1) % 3, (self.leader + 2) % 3]
    }

    fn lead(&self, in_sync: &[usize]) {
        let epoch = self.epoch;
        let in_sync = Vec::from_iter(in_sync.iter().map(|node| *node as u64));
        self.nodes[self.leader].call(move |store| NAME.log(store)?.become_leader(epoch, &in_sync));
    }

    fn follow(&self, node: usize) {
        let epoch = self.epoch;
        let leader = self.leader as u64;
        self.nodes[node].call(move |store| NAME.log(store)?.become_replica(epoch, leader));
    }

    fn elect(&mut self, node: usize) {
        trace!("node {node} is elected");
        self.leader = node;
        self.epoch += 1;
        self.lead(&self.replicas());
        for replica in self.replicas() {
            self.follow(replica);
        }
    }

    /// Carries one exchange, and returns the error of the partition.
    fn fetch(&self, node: usize) -> Option<Error> {
        let leader = self.leader as u64;
        let request = self.nodes[node].call(move |store| store.fetch_request(node as u64, leader));
        let response = self.nodes[self.leader].call(move |store| store.serve_fetch(&request, 1 << 20, FETCH_WAIT));
        let error = self.nodes[node].call(move |store| Ok(store.apply_fetch(response)?.pop().map(|(_, error)| error)));
        sleep(Duration::from_millis(2));
        error
    }

    fn fetch_by(&self, nodes: &[usize]) {
        for _ in 0..8 {
            for node in nodes {
                self.fetch(*node);
            }
        }
    }

    /// Until all replicas have everything, and know that.
    fn fetch_all(&self) {
        self.fetch_by(&self.replicas());
        let confirm = |store: &Strandline| NAME.log(store).and_then(|log| log.append_replicated(log.batch(), TIMEOUT));
        succeed(self.call(&self.replicas(), confirm));
        self.fetch_by(&self.replicas());
    }

    /// Runs a call on the leader while these replicas fetch.
    fn call<T: 'static>(&self, nodes: &[usize], call: impl FnOnce(&Strandline) -> Result<T> + 'static) -> Result<T> {
        let task = self.nodes[self.leader].spawn(call);
        for node in nodes.iter().cycle().take(40) {
            if !task.has_ended() {
                self.fetch(*node);
            }
        }
        task.join(PATIENCE).unwrap_or_else(|| Rule::NoProgress.fail("a call of the leader does not end"))
    }

    fn append_replicated(&mut self, nodes: &[usize]) -> Result<Range<u64>> {
        let value = value_of(self.log.id_at(self.log.end()), 400);
        let result = self.call(nodes, move |store| {
            let log = NAME.log(store)?;
            let mut batch = log.batch();
            batch.push(&Record::new(&value).with_key(&[0, 0]))?;
            log.append_replicated(batch, TIMEOUT)
        });
        if result.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::Unconfirmed) {
            self.log.records.push(self.log.records[0].clone());
        }
        result
    }

    fn commit(&self, nodes: &[usize], group: &'static str, offset: u64) -> Result<()> {
        self.call(nodes, move |store| store.commit(group, &NAME.log(store)?, offset))
    }

    /// Lets passes run while these replicas keep fetching.
    fn rest(&self, nodes: &[usize]) {
        for _ in 0..3 {
            leap(MINUTE);
            self.fetch_by(nodes);
            for rig in &self.nodes {
                rig.call(|store| store.with(|_, sweeper| sweeper.nudge()));
            }
            sleep(Duration::from_millis(200));
            self.fetch_by(nodes);
        }
    }

    /// Checks where a node's copy starts, and that it has all records up to `end`.
    fn check(&self, node: usize, starts: Range<u64>, end: u64, why: &str) {
        let start = self.nodes[node].call(|store| Ok(NAME.log(store)?.offsets().start));
        if start < starts.start || start > starts.end {
            let rule = if start > starts.end { Rule::EarlyDeletion } else { Rule::LateDeletion };
            rule.fail(format!("node {node} starts at {start}, instead of {starts:?}, {why}"));
        }
        match self.log.try_read(&self.nodes[node], start, usize::MAX) {
            Ok(found) if found.iter().copied().eq(start..end) => {}
            other => Rule::LostRecord.fail(format!("node {node} reads {other:?}, instead of {start}..{end}, {why}")),
        }
    }

    fn set_policy(&self, node: usize, policy: Policy) {
        self.nodes[node].call(move |store| store.set_policy(NAME.0, &policy));
    }

    fn check_committed(&self, node: usize, group: &'static str, expected: u64) {
        let found = self.nodes[node].call(move |store| store.committed(group, &NAME.log(store)?));
        if found != Some(expected) {
            Rule::LostCommit.fail(format!("{group} has {found:?} on node {node}, after {expected}"));
        }
    }
}

fn succeed<T>(result: Result<T>) -> T {
    result.unwrap_or_else(|error| Rule::UnexpectedError.fail(format!("a call with all replicas fails: {error}")))
}

/// Reads, acknowledgements and retention stop at what the slowest in-sync replica has.
fn lagging_replica(mut trio: Trio, random: &mut Random) {
    let quick = random.pick(&trio.replicas());
    let copied = trio.log.end();
    Check::Watermark.note();
    expect_refusal("an append that one replica lacks", Some(ErrorKind::Unconfirmed), trio.append_replicated(&[quick]));
    expect_refusal("a commit that one replica lacks", Some(ErrorKind::Unconfirmed), trio.commit(&[quick], "late", 1));
    trio.log.seal(&trio.nodes[0]);
    trio.check(0, 0..0, copied, "beside a lagging replica");
    for node in 0..3 {
        trio.set_policy(node, Policy::default().with_max_bytes(0));
    }
    trio.rest(&[quick]);
    trio.check(0, 0..copied, copied, "beside a lagging replica");
    trio.rest(&trio.replicas());
    for node in 0..3 {
        trio.check(node, trio.log.end()..trio.log.end(), trio.log.end(), "with all replicas");
    }
}

/// Only a leader that knows that it leads deletes, and its replicas follow its start.
fn only_the_leader_deletes(mut trio: Trio, random: &mut Random) {
    let end = trio.log.end();
    let replica = random.pick(&trio.replicas());
    trio.set_policy(replica, Policy::default().with_max_bytes(0));
    trio.rest(&trio.replicas());
    trio.check(replica, 0..0, end, "under a limit of its own");
    let start = random.below_u64(3);
    trio.nodes[0].call(move |store| NAME.log(store)?.trim(start));
    trio.rest(&trio.replicas());
    trio.check(replica, start..start, end, "after the leader's trim");
    match random.below(4) {
        0 => trio.nodes[0].interrupt(),
        3 => {
            // The successor still fetches, as it would for other partitions.
            let successor = 3 - replica;
            trio.nodes[0].interrupt();
            trio.nodes[successor].call(|store| NAME.log(store)?.become_leader(2, &[0]));
            trio.lead(&trio.replicas());
            trio.set_policy(0, Policy::default().with_max_bytes(0));
            trio.rest(&trio.replicas());
        }
        1 => {
            trio.nodes[0].interrupt();
            trio.lead(&trio.replicas());
            trio.fetch_by(&[replica]);
        }
        _ => {
            leap(Duration::from_secs(11));
            trio.fetch_by(&[replica]);
        }
    }
    Check::Watermark.note();
    trio.set_policy(0, Policy::default().with_max_bytes(0));
    trio.nodes[0].rest();
    trio.log.observe(&trio.nodes[0]);
    trio.log.check_start(start, start, "a leadership in doubt");
}

/// A replica compacts only under its leader's policy, and no node counts a record that a failover could lose.
fn compaction(mut trio: Trio, random: &mut Random) {
    let compact = Policy::default().with_cleanup(Cleanup::Compact);
    let replica = random.pick(&trio.replicas());
    let copied = trio.log.end();
    if random.one_in(2) {
        trio.set_policy(0, compact.clone().with_min_compaction_lag(DAY));
    }
    trio.nodes[replica].call(|store| Ok(NAME.log(store)?.engine().seal().wait().map(drop)?));
    trio.set_policy(replica, compact.clone());
    trio.rest(&trio.replicas());
    trio.check(replica, 0..0, copied, "under a policy of its own");
    expect_refusal("an append that one replica lacks", None, trio.append_replicated(&[replica]));
    trio.log.seal(&trio.nodes[0]);
    trio.set_policy(0, compact);
    trio.rest(&[replica]);
    Check::Watermark.note();
    for node in [0, replica] {
        let found = trio.log.try_read(&trio.nodes[node], 0, usize::MAX);
        if !found.as_ref().is_ok_and(|found| found.contains(&(copied - 1))) {
            Rule::EarlyDeletion.fail(format!("node {node} has {found:?}, without the last confirmed value"));
        }
    }
    trio.rest(&trio.replicas());
    trio.rest(&trio.replicas());
    Check::Superseded.note();
    for node in [0, replica] {
        let found = trio.log.try_read(&trio.nodes[node], 0, usize::MAX);
        if !found.as_ref().is_ok_and(|found| found.first() >= Some(&(copied - 1))) {
            Rule::LateDeletion.fail(format!("node {node} has {found:?}, under its leader's policy"));
        }
    }
}

/// What is acknowledged survives a power cut of all nodes and an election, and the rest is truncated.
fn failover(mut trio: Trio, random: &mut Random) {
    for _ in 0..2 {
        let replicas = trio.replicas();
        let committed = random.below_u64(trio.log.end());
        let appends_last = random.one_in(2);
        if appends_last {
            succeed(trio.commit(&replicas, "workers", committed));
        }
        succeed(trio.append_replicated(&replicas));
        if !appends_last {
            succeed(trio.commit(&replicas, "workers", committed));
        }
        let successor = random.pick(&replicas);
        if random.one_in(2) {
            trio.nodes[trio.leader].call(|store| NAME.log(store)?.append(value_of(1, 16)));
            trio.fetch_by(&[3 - trio.leader - successor]);
        }
        for rig in &mut trio.nodes {
            rig.cut_power();
        }
        for rig in &mut trio.nodes {
            rig.open();
        }
        let early = trio.nodes[trio.leader].try_call(|store| NAME.log(store)?.append("early"));
        expect_refusal("an append before the roles are back", Some(ErrorKind::NotLeader), early);
        trio.elect(successor);
        succeed(trio.append_replicated(&trio.replicas()));
        trio.fetch_all();
        Check::Failover.note();
        for node in 0..3 {
            trio.check(node, 0..0, trio.log.end(), "after a failover");
            trio.check_committed(node, "workers", committed);
        }
    }
}

/// A replica is read-only, epochs only rise, and a copy that is not whole does not lead.
fn roles(mut trio: Trio, random: &mut Random) {
    trio.elect(1);
    trio.fetch_all();
    let node = random.pick(&trio.replicas());
    let rig = &trio.nodes[node];
    let not_leader = Some(ErrorKind::NotLeader);
    expect_refusal("a replica's append", not_leader, rig.try_call(|store| NAME.log(store)?.append("no")));
    expect_refusal("a replica's trim", not_leader, rig.try_call(|store| NAME.log(store)?.trim(1)));
    expect_refusal("a replica's commit", not_leader, rig.try_call(|store| store.commit("no", &NAME.log(store)?, 1)));
    expect_refusal("an old epoch", None, rig.try_call(|store| NAME.log(store)?.become_leader(1, &[])));
    expect_refusal("an old leader", None, rig.try_call(|store| NAME.log(store)?.become_replica(1, 0)));
    trio.lead(&[]);
    if !matches!(trio.append_replicated(&[]), Err(Error::TooFewCopies { .. })) {
        Rule::WrongRole.fail("a leader without replicas ignores the minimum of copies");
    }
    let other = 2 - node;
    trio.lead(&[other]);
    succeed(trio.append_replicated(&[other]));
    trio.nodes[node].call(|store| NAME.log(store)?.reset_replica());
    if random.one_in(2) {
        trio.nodes[node].interrupt();
    }
    let promoted = trio.nodes[node].try_call(|store| NAME.log(store)?.become_leader(9, &[]));
    expect_refusal("the promotion of an emptied copy", None, promoted);
}

/// A replica keeps acknowledged records that a wrongly elected leader lacks.
fn conflict(mut trio: Trio, random: &mut Random) {
    trio.lead(&[1]);
    succeed(trio.append_replicated(&[1]));
    trio.fetch_by(&[1]);
    if random.one_in(2) {
        trio.nodes[1].close();
        trio.nodes[1].open();
    }
    trio.elect(2);
    let errors = Vec::from_iter((0..4).filter_map(|_| trio.fetch(1)));
    Check::Failover.note();
    let end = trio.nodes[1].call(|store| Ok(NAME.log(store)?.engine().bounds().end.0));
    if end != trio.log.end() || !errors.iter().any(|error| error.kind() == ErrorKind::Conflict) {
        Rule::LostRecord.fail(format!("the replica of a stale leader ends at {end}, and reports {errors:?}"));
    }
}

/// A queue waits for confirmed commits, and for a group that was declared only on an earlier leader.
fn queue(mut trio: Trio, random: &mut Random) {
    let end = trio.log.end();
    let replicas = trio.replicas();
    let quick = random.pick(&replicas);
    expect_refusal("a commit that one replica lacks", None, trio.commit(&[quick], "workers", 2));
    trio.nodes[0].call(|store| store.with(|_, sweeper| sweeper.nudge()));
    sleep(Duration::from_millis(200));
    Check::Watermark.note();
    trio.check(0, 0..0, end, "with an unconfirmed commit");
    trio.rest(&replicas);
    succeed(trio.call(&replicas, |store| store.register_consumer_group("audit", NAME.0)));
    trio.elect(quick);
    succeed(trio.commit(&trio.replicas(), "workers", end));
    trio.rest(&trio.replicas());
    Check::IdleMember.note();
    trio.check(quick, 2..2, end, "while a group has no offset");
    succeed(trio.commit(&trio.replicas(), "audit", end - 1));
    trio.rest(&trio.replicas());
    for node in 0..3 {
        trio.check(node, end - 1..end - 1, end, "after all groups have committed");
    }
    succeed(trio.call(&trio.replicas(), |store| store.unregister_consumer_group("audit", NAME.0)));
    trio.elect(random.pick(&trio.replicas()));
    trio.rest(&trio.replicas());
    trio.check(trio.leader, end..end, end, "after a group was removed");
}

pub fn run(random: &mut Random) {
    let scripts = [queue, lagging_replica, only_the_leader_deletes, compaction, failover, failover, roles, conflict];
    let number = random.below(scripts.len());
    let script: fn(Trio, &mut Random) = scripts[number];
    script(Trio::open(number == 0, random), random);
}
