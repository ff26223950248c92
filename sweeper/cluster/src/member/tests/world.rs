//! The members of the seeded test, their metadata, and the writes that were acknowledged.

use super::node::Node;
use crate::member::recovery::stored_topics;
use crate::metadata::{Command, Metadata, TopicConfig, numbered};
use crate::rules::recovery::{GroupLoss, Inventory};
use crate::rules::status::{ClusterStatus, Health, Observation, Presence};
use crate::rules::voters::Step;
use crate::rules::{balance, voters};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::{Log, Role, Strandline};
use strandline_testkit::Random;
use tempfile::TempDir;

pub(crate) const GROUPS: [&str; 3] = ["p", "q", "r"];
const FETCH_BYTES: usize = 1 << 20;
const STEPS_MAX: usize = 6_000;

/// A record that its leader has, and that waits for the replicas.
struct Write {
    group: &'static str,
    log: Log,
    role: Role,
    offset: u64,
    value: u64,
}

pub(crate) struct World {
    pub random: Random,
    nodes: BTreeMap<String, Node>,
    history: Vec<Arc<Metadata>>,
    proposals: Vec<Command>,
    pending: Vec<Write>,
    /// The value at each acknowledged offset, by group.
    acknowledged: BTreeMap<String, BTreeMap<u64, u64>>,
    /// Numbers the nodes, processes and values.
    counter: u64,
}

async fn exchange(replica: &(u64, Strandline), leader: &(u64, Strandline), bytes: usize) {
    let request = replica.1.fetch_request(replica.0, leader.0).expect("a request");
    let response = leader.1.serve_fetch_async(&request, bytes, Duration::ZERO).await.expect("a response");
    replica.1.apply_fetch_async(response).await.expect("applied");
}

impl World {
    pub(crate) async fn new(random: Random) -> World {
        let mut world = World {
            random,
            nodes: BTreeMap::new(),
            history: vec![Arc::default()],
            proposals: Vec::new(),
            pending: Vec::new(),
            acknowledged: BTreeMap::new(),
            counter: 0,
        };
        let names = ["a", "b", "c", "d"].map(str::to_owned);
        for name in &names {
            world.admit(name, None);
        }
        assert!(
            world.commit(Command::FirstRoster(names.iter().map(|name| (name.clone(), format!("{name}:1"))).collect()))
        );
        for group in GROUPS {
            assert!(world.commit(Command::CreateTopic(group.to_owned(), TopicConfig::new(1).with_copies(3))));
        }
        for name in &names {
            world.start(name).await;
        }
        world
    }

    fn count(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    pub(crate) fn node(&mut self, name: &str) -> &mut Node {
        self.nodes.get_mut(name).expect("a member")
    }

    pub(crate) fn metadata(&self) -> Arc<Metadata> {
        self.history.last().expect("it is never empty").clone()
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Metadata) -> T) -> T {
        let mut metadata = Metadata::clone(&self.metadata());
        metadata.index += 1;
        let result = change(&mut metadata);
        self.history.push(Arc::new(metadata));
        result
    }

    pub(crate) fn commit(&mut self, command: Command) -> bool {
        self.change(|metadata| metadata.apply(command).is_ok())
    }

    fn set_nodes(&mut self) {
        let nodes = BTreeMap::from_iter(self.nodes.iter().map(|(name, node)| (node.id, name.clone())));
        let voters = nodes.keys().copied().collect();
        self.change(|metadata| metadata.set_membership(nodes, voters));
    }

    fn admit(&mut self, name: &str, image: Option<TempDir>) {
        let node = Node::new(self.count(), image);
        self.nodes.insert(name.to_owned(), node);
        self.set_nodes();
    }

    /// A member that is not leaving: half of the time the leader of `group`.
    pub(crate) fn pick_member(&mut self, group: &str) -> String {
        let metadata = self.metadata();
        let staying = Vec::from_iter(metadata.roster.staying());
        let leader = metadata.nodes.get(&metadata.placements[group].leader).filter(|name| staying.contains(name));
        leader.filter(|_| self.random.one_in(2)).unwrap_or(self.random.pick(&staying)).clone()
    }

    pub(crate) async fn start(&mut self, name: &str) {
        let id = self.node(name).id;
        self.commit(Command::Started(id));
        let metadata = self.metadata();
        let process = self.count();
        self.node(name).position = self.history.len() - 1;
        self.node(name).start(&metadata, process).await;
    }

    pub(crate) async fn stop(&mut self, name: &str) {
        self.node(name).stop().await;
        self.note_acknowledgements();
    }

    pub(crate) async fn replace_disk(&mut self, name: &str, image: Option<TempDir>) {
        self.stop(name).await;
        self.admit(name, image);
        self.start(name).await;
    }

    /// At most one copy of a group is corrupt at a time.
    pub(crate) fn corrupt(&mut self, name: &str, group: &str) -> bool {
        let is_possible = self.metadata().in_sync(group).contains(name)
            && self.nodes.values().all(|node| !node.corrupt.contains(group));
        is_possible && self.node(name).corrupt.insert(group.to_owned())
    }

    pub(crate) async fn add_or_remove(&mut self, name: &str) -> bool {
        if self.nodes.len() > 4 {
            return self.commit(Command::RemoveMember(name.to_owned()));
        }
        let name = format!("m{}", self.count());
        assert!(self.commit(Command::AddMember { name: name.clone(), endpoint: format!("{name}:1") }));
        self.admit(&name, None);
        self.start(&name).await;
        true
    }

    pub(crate) async fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.step(true).await;
        }
    }

    pub(crate) async fn run_until(&mut self, is_done: impl Fn(&World) -> bool) -> bool {
        for _ in 0..STEPS_MAX / 10 {
            if is_done(self) {
                return true;
            }
            self.step(true).await;
        }
        false
    }

    /// Runs without writes until the cluster is whole and balanced.
    pub(crate) async fn settle(&mut self) {
        for _ in 0..STEPS_MAX {
            let status = self.status();
            let has_repaired = self.nodes.values().all(|node| node.corrupt.is_empty());
            if status.health == Health::Whole && status.is_balanced && has_repaired && self.proposals.is_empty() {
                return;
            }
            self.step(false).await;
        }
        panic!("the cluster does not settle: {:#?}\n{:#?}", self.status(), self.metadata().placements);
    }

    async fn step(&mut self, may_write: bool) {
        let name = self.nodes.keys().nth(self.random.below(self.nodes.len())).expect("a member").clone();
        match self.random.below(10) {
            0..=2 => self.control(&name).await,
            3..=5 => self.fetch(&name).await,
            6 | 7 if !self.proposals.is_empty() => {
                let late = self.proposals.swap_remove(self.random.below(self.proposals.len()));
                self.commit(late);
            }
            8 => self.plan().await,
            _ if may_write => self.write(&name).await,
            _ => {}
        }
        self.note_acknowledgements();
        self.check_in_sync();
    }

    fn stores(&self) -> Vec<(u64, Strandline)> {
        self.nodes.values().filter_map(|node| Some((node.id, node.reachable()?.store.clone()))).collect()
    }

    /// Each node acts on the latest metadata, and its proposals stay in flight.
    pub(crate) async fn let_all_step(&mut self) {
        for name in Vec::from_iter(self.nodes.keys().cloned()) {
            self.node(&name).position = self.history.len() - 1;
            self.control(&name).await;
        }
    }

    async fn control(&mut self, name: &str) {
        let mut pongs = BTreeMap::from_iter(self.nodes.values().filter_map(Node::pong).map(|pong| (pong.node, pong)));
        let stores = self.stores();
        let node = self.nodes.get_mut(name).expect("a member");
        if node.is_isolated {
            pongs.clear();
        } else if !self.random.one_in(4) {
            node.position += self.random.below(self.history.len() - node.position);
            node.position = (node.position + 1).min(self.history.len() - 1);
        }
        pongs.remove(&node.id);
        if let Some(running) = node.running.as_mut().filter(|own| own.pongs.is_empty() || !self.random.one_in(4)) {
            running.pongs = pongs;
        }
        let own = stores.iter().find(|(id, _)| *id == node.id);
        let serve = async {
            loop {
                tokio::time::sleep(Duration::from_millis(3)).await;
                for (replica, leader) in stores.iter().zip(own.into_iter().cycle()).filter(|(one, own)| one.0 != own.0)
                {
                    exchange(replica, leader, FETCH_BYTES).await;
                }
            }
        };
        let proposals = tokio::select! {
            biased;
            proposals = node.step(&self.history[node.position]) => proposals,
            proposals = serve => proposals,
        };
        if !node.is_isolated {
            self.proposals.extend(proposals);
        }
    }

    async fn fetch(&mut self, name: &str) {
        let stores = self.stores();
        let Some(replica) = stores.iter().find(|(id, _)| *id == self.nodes[name].id) else { return };
        for leader in stores.iter().filter(|(id, _)| *id != replica.0) {
            if !self.random.one_in(4) {
                // With one batch at a time, a replica stays behind for long.
                let bytes = if self.random.one_in(8) { FETCH_BYTES } else { 1 };
                exchange(replica, leader, bytes).await;
            }
        }
    }

    async fn plan(&mut self) {
        let metadata = self.metadata();
        let is_available = |node: &Node| node.reachable().is_some() && node.corrupt.is_empty();
        let available =
            BTreeSet::from_iter(self.nodes.iter().filter(|own| is_available(own.1)).map(|own| own.0.clone()));
        self.proposals.extend(balance::next(&metadata, &available));
        let running = BTreeSet::from_iter(self.stores().into_iter().map(|(id, _)| id));
        match running.first().and_then(|leader| voters::next(&metadata, *leader, &running)) {
            Some(Step::SetVoters(voters)) => self.change(|own| own.set_membership(metadata.nodes.clone(), voters)),
            Some(Step::RemoveLearners(gone)) => {
                for id in gone {
                    self.stop(&metadata.nodes[&id]).await;
                    self.nodes.remove(&metadata.nodes[&id]);
                }
                self.set_nodes();
            }
            Some(Step::Forget(name)) => assert!(self.commit(Command::ForgetMember(name))),
            None => {}
        }
    }

    /// Any node that takes itself for the leader gets writes, even if it was deposed.
    async fn write(&mut self, name: &str) {
        for group in GROUPS {
            let value = self.count();
            let Some(log) = self.nodes[name].running.as_ref().map(|running| running.logs[group].clone()) else {
                return;
            };
            let Some(role @ Role::Leader(_)) = log.role() else { continue };
            let offset = log.append_async(value.to_be_bytes()).await.expect("appended");
            self.pending.push(Write { group, log, role, offset, value });
        }
    }

    /// As for `append_replicated`: the watermark has passed the record, with enough copies in sync.
    fn note_acknowledgements(&mut self) {
        for write in std::mem::take(&mut self.pending) {
            let has_log = |store: &&Strandline| {
                store.existing_log(&write.log.topic(), 0).is_ok_and(|log| log.engine().is_same(write.log.engine()))
            };
            let stores = self.nodes.values().filter_map(|node| Some(&node.running.as_ref()?.store));
            let Some(store) = stores.into_iter().find(has_log).filter(|_| write.log.role() == Some(write.role)) else {
                continue;
            };
            let statuses = store.replication_status().expect("listed");
            let status = statuses.iter().find(|status| status.topic == write.log.topic()).expect("it has a role");
            if status.high_watermark <= write.offset {
                self.pending.push(write);
            } else if status.replicas.iter().any(|replica| replica.in_sync) {
                let earlier =
                    self.acknowledged.entry(write.group.to_owned()).or_default().insert(write.offset, write.value);
                assert_eq!(earlier, None, "offset {} of {} is acknowledged twice", write.offset, write.group);
            }
        }
    }

    /// A node that can be elected has every acknowledged record.
    fn check_in_sync(&self) {
        let metadata = self.metadata();
        for (group, values) in &self.acknowledged {
            let Some((last, _)) = values.last_key_value() else { continue };
            for name in metadata.in_sync(group) {
                let Some(running) = &self.nodes[&name].running else { continue };
                let log = running.logs[group].engine();
                let can_lead = log.provenance().recopy_end.is_none();
                assert!(!can_lead || log.latest().0 > *last, "{name} is in sync without offset {last} of {group}");
            }
        }
    }

    /// Checks that the holders have every acknowledged record, and the others none. Returns the number of those records.
    pub(crate) async fn check_copies(&mut self) -> usize {
        for _ in 0..4 {
            self.let_all_step().await;
            for name in Vec::from_iter(self.nodes.keys().cloned()) {
                let stores = self.stores();
                let replica = stores.iter().find(|(id, _)| *id == self.nodes[&name].id).expect("it runs");
                for leader in stores.iter().filter(|(id, _)| *id != replica.0) {
                    exchange(replica, leader, FETCH_BYTES).await;
                }
            }
        }
        let metadata = self.metadata();
        for (group, acknowledged) in &self.acknowledged {
            let mut copies = BTreeSet::new();
            for (name, node) in &self.nodes {
                let log = &node.running.as_ref().expect("it runs").logs[group];
                if !metadata.holders(group).contains(name) {
                    assert_eq!(log.engine().latest().0, 0, "{name} keeps a copy of {group}");
                    continue;
                }
                let mut copy = BTreeMap::new();
                for offset in log.offsets() {
                    let read = log.read_async(offset, 1, 1).await.expect("read");
                    let value = read[0].value().and_then(|value| value.try_into().ok()).expect("8 bytes");
                    copy.insert(offset, u64::from_be_bytes(value));
                }
                for (offset, value) in acknowledged {
                    assert_eq!(copy.get(offset), Some(value), "offset {offset} of {group} on {name}");
                }
                copies.insert(copy);
            }
            assert_eq!(copies.len(), 1, "the copies of {group} differ");
        }
        let loads = metadata.loads();
        let held = BTreeSet::from_iter(self.nodes.keys().map(|name| loads.held(name)));
        assert!(held.last().zip(held.first()).is_some_and(|(most, least)| most - least <= 1), "{held:?}");
        self.acknowledged.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn status(&self) -> ClusterStatus {
        let metadata = self.metadata();
        let mut running = BTreeMap::new();
        for (name, node) in &self.nodes {
            if let Some(own) = node.reachable() {
                let flaws = own.report.flaws.clone();
                let presence =
                    Presence { node: node.id, is_ready: true, is_healthy: true, flaws, ..Presence::default() };
                running.insert(name.clone(), presence);
            }
        }
        let (reporter, own) = running.first_key_value().expect("one member runs");
        let roster = &metadata.roster;
        Observation { reporter, metadata: &metadata, roster, raft_leader: Some(own.node), running: running.clone() }
            .status()
    }

    pub(crate) async fn inventories(&self) -> Vec<Inventory> {
        let mut all = Vec::new();
        for (name, node) in &self.nodes {
            let Some(running) = node.reachable() else { continue };
            all.push(Inventory {
                name: name.clone(),
                process: node.process,
                node: node.id,
                cluster: None,
                is_finalized: true,
                metadata: Metadata::default(),
                flaws: running.report.flaws.clone(),
                faults: BTreeMap::new(),
                topics: stored_topics(&running.store.node().expect("open")).expect("listed").topics,
            });
        }
        all
    }

    /// Forgets the records that the report of a loss gives up. No running member may have had more of them.
    pub(crate) fn give_up(&mut self, group: &str, loss: &GroupLoss, inventories: &[Inventory]) {
        let stored = numbered(group, self.metadata().topics[group].id);
        let end = loss.partitions[0].end;
        for extent in inventories.iter().filter_map(|own| own.topics.get(&stored)?.partitions.get(&0)) {
            assert!(extent.watermark.min(extent.end) <= end, "a better copy of {group} is left: {extent:?}, {loss:?}");
        }
        self.acknowledged.entry(group.to_owned()).or_default().split_off(&loss.partitions[0].certain_end);
        self.pending.retain(|write| write.group != group);
    }
}
