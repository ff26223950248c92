//! Three nodes whose fetches the drill carries one by one, so that it knows what each copy has.

use super::rig::{MINUTE, Rig};
use super::watched::{Draft, Name, Watched};
use crate::kernel::{leap, sleep};
use crate::simulation::clients::value_of;
use crate::simulation::cluster::PATIENCE;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::ops::Range;
use std::time::Duration;
use strandline_embed::{Error, ErrorKind, Policy, Record, Result, Strandline};
use strandline_testkit::Random;

pub(crate) const NAME: Name = Name("copied", 0);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for the leader to read from its drive.
const FETCH_WAIT: Duration = Duration::from_millis(30);

pub(crate) struct Trio {
    pub nodes: [Rig; 3],
    pub leader: usize,
    pub epoch: u64,
    /// What the leader has.
    pub log: Watched,
    /// The byte limit of a response.
    pub fetch_bytes: usize,
}

pub(crate) fn expect_refusal<T: std::fmt::Debug>(what: &str, kind: Option<ErrorKind>, result: Result<T>) {
    Check::Role.note();
    if !result.as_ref().is_err_and(|error| kind.is_none_or(|kind| error.kind() == kind)) {
        Rule::WrongRole.fail(format!("{what} gets {result:?}, instead of {kind:?}"));
    }
}

impl Trio {
    pub(crate) fn open(is_queue: bool, random: &mut Random) -> Trio {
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
        let mut trio = Trio { nodes, leader: 0, epoch: 0, log: Watched::new(NAME), fetch_bytes: 1 << 20 };
        trio.elect(0);
        for _ in 0..3 {
            trio.log.append(&trio.nodes[0], &[Draft { key: Some(0), ..Draft::of(400) }; 2]);
            trio.log.seal(&trio.nodes[0]);
        }
        trio.fetch_all();
        trio
    }

    pub(crate) fn replicas(&self) -> [usize; 2] {
        [(self.leader + 1) % 3, (self.leader + 2) % 3]
    }

    pub(crate) fn lead(&self, in_sync: &[usize]) {
        let epoch = self.epoch;
        let in_sync = Vec::from_iter(in_sync.iter().map(|node| *node as u64));
        self.nodes[self.leader].call(move |store| NAME.log(store)?.become_leader(epoch, &in_sync));
    }

    pub(crate) fn follow(&self, node: usize) {
        let epoch = self.epoch;
        let leader = self.leader as u64;
        self.nodes[node].call(move |store| NAME.log(store)?.become_replica(epoch, leader));
    }

    pub(crate) fn elect(&mut self, node: usize) {
        trace!("node {node} is elected");
        self.leader = node;
        self.epoch += 1;
        self.lead(&self.replicas());
        for replica in self.replicas() {
            self.follow(replica);
        }
    }

    /// Carries one exchange, and returns the error of the partition.
    pub(crate) fn fetch(&self, node: usize) -> Option<Error> {
        let leader = self.leader as u64;
        let request = self.nodes[node].call(move |store| store.fetch_request(node as u64, leader));
        let bytes = self.fetch_bytes;
        let response = self.nodes[self.leader].call(move |store| store.serve_fetch(&request, bytes, FETCH_WAIT));
        let error = self.nodes[node].call(move |store| Ok(store.apply_fetch(response)?.pop().map(|(_, error)| error)));
        sleep(Duration::from_millis(2));
        error
    }

    pub(crate) fn fetch_by(&self, nodes: &[usize]) {
        for _ in 0..8 {
            for node in nodes {
                self.fetch(*node);
            }
        }
    }

    /// Until all replicas have everything, and know that.
    pub(crate) fn fetch_all(&self) {
        self.fetch_by(&self.replicas());
        let confirm = |store: &Strandline| NAME.log(store).and_then(|log| log.append_replicated(log.batch(), TIMEOUT));
        succeed(self.call(&self.replicas(), confirm));
        self.fetch_by(&self.replicas());
    }

    /// Runs a call on the leader while these replicas fetch.
    pub(crate) fn call<T: 'static>(
        &self,
        nodes: &[usize],
        call: impl FnOnce(&Strandline) -> Result<T> + 'static,
    ) -> Result<T> {
        let task = self.nodes[self.leader].spawn(call);
        for node in nodes.iter().cycle().take(40) {
            if !task.has_ended() {
                self.fetch(*node);
            }
        }
        task.join(PATIENCE).unwrap_or_else(|| Rule::NoProgress.fail("a call of the leader does not end"))
    }

    pub(crate) fn append_replicated(&mut self, nodes: &[usize]) -> Result<Range<u64>> {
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

    pub(crate) fn commit(&self, nodes: &[usize], group: &'static str, offset: u64) -> Result<()> {
        self.call(nodes, move |store| store.commit(group, &NAME.log(store)?, offset))
    }

    /// Lets passes run while these replicas keep fetching.
    pub(crate) fn rest(&self, nodes: &[usize]) {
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

    /// Lets one pass run on each node, so soon that no replica counts as silent.
    pub(crate) fn run_passes(&self) {
        for rig in &self.nodes {
            rig.call(|store| store.with(|_, sweeper| sweeper.nudge()));
        }
        sleep(Duration::from_millis(400));
    }

    /// The end of a node's copy, including what is not readable.
    pub(crate) fn end_of(&self, node: usize) -> u64 {
        self.nodes[node].call(|store| Ok(NAME.log(store)?.engine().bounds().end.0))
    }

    /// Checks where a node's copy starts, and that it has all records up to `end`.
    pub(crate) fn check(&self, node: usize, starts: Range<u64>, end: u64, why: &str) {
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

    pub(crate) fn set_policy(&self, node: usize, policy: Policy) {
        self.nodes[node].call(move |store| store.force_policy(NAME.0, &policy));
    }

    pub(crate) fn check_committed(&self, node: usize, group: &'static str, expected: u64) {
        let found = self.nodes[node].call(move |store| store.committed(group, &NAME.log(store)?.local()));
        if found != Some(expected) {
            Rule::LostCommit.fail(format!("{group} has {found:?} on node {node}, after {expected}"));
        }
    }
}

pub(crate) fn succeed<T>(result: Result<T>) -> T {
    result.unwrap_or_else(|error| Rule::UnexpectedError.fail(format!("a call with all replicas fails: {error}")))
}
