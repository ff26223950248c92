//! The model's application: it keeps the metadata, carries or loses the messages, and makes the calls.

use super::oracle::{Oracle, require};
use super::process::{Call, Command, Contents, GROUPS, INPUT, OUTPUTS, Process, QUEUE, Setup, TABLE, TOPICS};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline_sweeper::node::Defect;
use strandline_testkit::Random;

type Outcome<T = ()> = Result<T, String>;

const NODES: usize = 3;
const PARTITIONS: usize = TOPICS.len();
const STEPS: usize = 70;
/// A cluster that has not caught up by then has no way out.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, PartialEq)]
struct Assignment {
    epoch: u64,
    leader: usize,
    /// The nodes that the leader has to wait for, and those of them that can be elected. Both include the leader.
    awaited: BTreeSet<usize>,
    electable: BTreeSet<usize>,
    /// Rises with each election and each removal from the set.
    version: u64,
}

struct Node {
    process: Option<Process>,
    setup: Setup,
    filler: PathBuf,
    /// What it was last told, unless it has restarted since.
    roles: [Option<Assignment>; PARTITIONS],
    /// Its latest durable epochs.
    epochs: [u64; PARTITIONS],
}

struct Running {
    node: usize,
    call: Call,
    role: Option<Assignment>,
    /// Whether a replica of its in-sync set had a later epoch when it began.
    is_deposed: bool,
    /// What a scan has to reach.
    least: u64,
}

pub struct Cluster {
    random: Random,
    nodes: [Node; NODES],
    assignments: [Assignment; PARTITIONS],
    /// Whether all partitions always have one leader, which promotes them together.
    is_together: bool,
    can_fill: bool,
    /// A node that does not fetch.
    away: Option<usize>,
    running: BTreeMap<u64, Running>,
    /// The partitions whose last barrier has passed.
    confirmed: BTreeSet<usize>,
    /// Responses that are on their way, with their replicas.
    delayed: Vec<(usize, PathBuf)>,
    messages: tempfile::TempDir,
    oracle: Oracle,
    trace: Vec<String>,
}

impl Cluster {
    pub fn new(seed: u64, directories: [&Path; NODES], can_fill: bool, defect: Option<Defect>) -> Cluster {
        let mut random = Random::new(seed);
        let nodes = directories.map(|directory| {
            let drives = (0..random.pick(&[1, 1, 1, 2])).map(|drive| directory.join(drive.to_string())).collect();
            let setup = Setup { drives, defect };
            Node {
                process: Some(Process::start(&setup)),
                setup,
                filler: directory.join("filler"),
                roles: Default::default(),
                epochs: Default::default(),
            }
        });
        let all = BTreeSet::from_iter(0..NODES);
        let first = Assignment { epoch: 1, leader: 0, awaited: all.clone(), electable: all, version: 0 };
        Cluster {
            random,
            nodes,
            assignments: TOPICS.map(|_| first.clone()),
            is_together: seed.is_multiple_of(2),
            can_fill,
            away: None,
            running: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            delayed: Vec::new(),
            messages: tempfile::tempdir().expect("a directory"),
            oracle: Oracle::default(),
            trace: Vec::new(),
        }
    }

    pub fn run(mut self) -> Outcome {
        self.history()
            .map_err(|violation| format!("{violation}\n{}", self.trace[..self.trace.len().min(1_500)].join("\n")))
    }

    fn history(&mut self) -> Outcome {
        self.notify_all()?;
        for number in 0..16 {
            self.start(0, INPUT, Call::Append(INPUT, number.to_string()))?;
        }
        for key in ["x", "y", "z"] {
            self.start(0, TABLE, Call::Put(key.to_owned()))?;
        }
        self.fetch_rounds(3)?;
        for _ in 0..STEPS {
            self.step()?;
        }
        self.catch_up()?;
        self.elect_empty_leader()
    }

    fn send<T: DeserializeOwned>(&mut self, node: usize, command: &Command) -> Outcome<Result<T, String>> {
        let sent = self.nodes[node].process.as_mut().expect("it runs").send::<Value>(command);
        if !matches!(command, Command::Poll | Command::Contents | Command::Serve { .. }) {
            self.trace.push(format!("{node}: {command:?} -> {sent:?}"));
        }
        let result = sent.map_err(|error| format!("node {node} has died or hangs in {command:?}: {error}"))?;
        Ok(result.map(|value| serde_json::from_value(value).expect("the command's response")))
    }

    fn attempt(&mut self, node: usize, command: &Command) -> Outcome<bool> {
        Ok(self.send::<Value>(node, command)?.is_ok())
    }

    fn step(&mut self) -> Outcome {
        let node = self.random.below(NODES);
        let partition = self.random.below(PARTITIONS);
        match self.random.below(100) {
            0..34 => self.start_any(node)?,
            34..60 => self.exchange_badly(node, self.assignments[partition].leader)?,
            60..68 => self.fetch_rounds(1)?,
            68..75 => self.notify(node)?,
            75..78 => self.elect(node)?,
            78..81 => self.elect_during_writes(node)?,
            81..83 => self.kill(node)?,
            83..85 => self.shrink(partition, node),
            85..88 => self.expand()?,
            88..91 => {
                let trim = Command::Trim(self.random.below_u64(2));
                self.attempt(self.assignments[QUEUE].leader, &trim)?;
            }
            91 => _ = self.attempt(node, &Command::Expire)?,
            92 => self.compact_without(node)?,
            93 if self.can_fill => self.fill(node),
            94 => {
                if let Some((id, Running { node, .. })) = self.running.pop_last() {
                    self.attempt(node, &Command::Cancel(id))?;
                }
            }
            95 => {
                let any = self.random.below(NODES);
                self.exchange_badly(node, any)?;
            }
            _ => self.read(node)?,
        }
        Ok(())
    }

    fn read(&mut self, node: usize) -> Outcome {
        self.send::<Contents>(node, &Command::Contents)?.map_or(Ok(()), |contents| self.oracle.note_read(&contents))
    }

    fn fill(&mut self, node: usize) {
        self.trace.push(format!("{node}: full"));
        let mut filler = std::fs::File::create(&self.nodes[node].filler).expect("created");
        let zeros = vec![0; 1 << 20];
        while filler.write_all(&zeros).is_ok() {}
    }

    fn free(&mut self, node: usize) {
        _ = std::fs::remove_file(&self.nodes[node].filler);
    }

    fn kill(&mut self, node: usize) -> Outcome {
        self.trace.push(format!("{node}: killed"));
        self.nodes[node].process = None;
        self.free(node);
        self.nodes[node].process = Some(Process::start(&self.nodes[node].setup));
        self.nodes[node].roles = Default::default();
        self.running.retain(|_, running| running.node != node);
        self.read(node)
    }

    /// Gives a node its roles. A call may be cancelled or fail, and is then repeated, unless the node is killed.
    fn notify(&mut self, node: usize) -> Outcome {
        let mut commands = Vec::new();
        let mut led = Vec::new();
        for (partition, own @ Assignment { epoch, leader, awaited, .. }) in self.assignments.iter().enumerate() {
            if *leader == node {
                led.push((
                    partition,
                    *epoch,
                    awaited.iter().filter(|other| **other != node).map(|other| *other as u64).collect(),
                ));
            } else if self.nodes[node].roles[partition].as_ref() != Some(own) {
                commands.push(Command::Follow { partition, epoch: *epoch, leader: *leader as u64 });
            }
        }
        let at_once = if self.is_together || self.random.one_in(2) { PARTITIONS } else { 1 };
        commands.extend(led.chunks(at_once).map(|some| Command::Lead(some.to_vec())));
        for command in commands {
            if self.random.one_in(8) {
                let cancelled = Command::Within(self.random.below_u64(4_000), Box::new(command.clone()));
                if !self.attempt(node, &cancelled)? && self.random.one_in(4) {
                    self.kill(node)?;
                    return self.notify(node);
                }
            }
            let started = Instant::now();
            while let Err(error) = self.send::<Value>(node, &command)? {
                require(self.can_fill && started.elapsed() < PATIENCE, || {
                    format!("node {node} takes no role: {error}")
                })?;
                self.free(node);
                std::thread::sleep(Duration::from_millis(100));
            }
        }
        self.nodes[node].roles = self.assignments.clone().map(Some);
        self.nodes[node].epochs = self.assignments.each_ref().map(|own| own.epoch);
        Ok(())
    }

    fn notify_all(&mut self) -> Outcome {
        (0..NODES).try_for_each(|node| self.notify(node))
    }

    fn elect(&mut self, node: usize) -> Outcome {
        let old = self.assignments[INPUT].leader;
        self.read(old)?;
        if self.is_together && !self.assignments.iter().all(|own| own.electable.contains(&node)) {
            return self.expand();
        }
        let takes_all = self.is_together || self.random.chance(2, 3);
        for own in &mut self.assignments {
            if own.electable.contains(&node) && (takes_all || self.random.one_in(2)) {
                *own = Assignment {
                    epoch: own.epoch + 1,
                    leader: node,
                    awaited: own.electable.clone(),
                    version: own.version + 1,
                    electable: own.electable.clone(),
                };
            }
        }
        for other in (node..node + NODES).map(|other| other % NODES) {
            if self.random.chance(if other == node { 7 } else { 5 }, 8) {
                self.notify(other)?;
            }
        }
        let log = self.random.pick(&OUTPUTS);
        self.start(node, log, Call::Scan(log))?;
        self.start(old, log, Call::Barrier(log))
    }

    /// Fails over when the replicas have reported some of the partitions of a few writes.
    fn elect_during_writes(&mut self, node: usize) -> Outcome {
        self.notify_all()?;
        // Partitions that were refused join their sessions again after a delay.
        std::thread::sleep(Duration::from_millis(100));
        self.fetch_rounds(4)?;
        let leader = self.assignments[INPUT].leader;
        for _ in 0..=self.random.below(3) {
            let group = self.random.pick(&GROUPS).to_owned();
            self.start(leader, INPUT, Call::Transform(group))?;
            self.attempt(leader, &Command::AwaitRound)?;
        }
        let replicas = [1, 2].map(|step| (leader + step) % NODES);
        for replica in replicas.repeat(self.random.pick(&[1, 2, 2, 3, 5, 7])) {
            let file = self.fetch(replica, leader, None, 1)?;
            self.apply(replica, file)?;
        }
        for replica in replicas {
            self.fetch(replica, leader, None, 1)?;
        }
        self.elect(node)
    }

    fn shrink(&mut self, partition: usize, node: usize) {
        let own = &mut self.assignments[partition];
        if own.leader != node {
            own.electable.remove(&node);
            own.awaited.remove(&node);
            own.version += 1;
        }
    }

    /// Adds the missing replicas, which can be elected once a barrier has passed.
    fn expand(&mut self) -> Outcome {
        for partition in 0..PARTITIONS {
            if self.assignments[partition].electable.len() < NODES {
                self.start_barrier(partition)?;
            }
        }
        Ok(())
    }

    fn start_barrier(&mut self, partition: usize) -> Outcome {
        self.assignments[partition].awaited.extend(0..NODES);
        let leader = self.assignments[partition].leader;
        if self.nodes[leader].roles[partition].as_ref() != Some(&self.assignments[partition]) {
            self.notify(leader)?;
        }
        self.start(leader, partition, Call::Barrier(partition))
    }

    /// Deletes a key and drops its tombstone while a node is away.
    fn compact_without(&mut self, node: usize) -> Outcome {
        for partition in 0..PARTITIONS {
            self.shrink(partition, node);
        }
        self.notify_all()?;
        let leader = self.assignments[TABLE].leader;
        if let Some(key) = self.oracle.present.pop_first() {
            self.start(leader, TABLE, Call::Delete(key))?;
        }
        self.away = Some(node);
        self.fetch_rounds(5)?;
        self.away = None;
        self.attempt(leader, &Command::Compact).map(drop)
    }

    fn start_any(&mut self, other: usize) -> Outcome {
        let name = format!("n{}", self.trace.len());
        let log = self.random.pick(&[OUTPUTS[0], OUTPUTS[1], QUEUE, QUEUE]);
        let (partition, call) = match self.random.below(16) {
            0..8 => (INPUT, Call::Transform(self.random.pick(&GROUPS).to_owned())),
            8..13 => (log, Call::Append(log, name)),
            13 => (QUEUE, Call::Commit(name)),
            14 => (TABLE, Call::Put(name)),
            _ => (TABLE, Call::Mismatch),
        };
        let node = if self.random.one_in(6) { other } else { self.assignments[partition].leader };
        self.start(node, partition, call)
    }

    fn start(&mut self, node: usize, partition: usize, call: Call) -> Outcome {
        let id = self.trace.len() as u64;
        let role = self.nodes[node].roles[partition].clone().filter(|role| role.leader == node);
        let is_deposed = role
            .as_ref()
            .is_none_or(|role| role.awaited.iter().any(|other| self.nodes[*other].epochs[partition] > role.epoch));
        let least = if matches!(call, Call::Scan(_)) && !is_deposed { self.oracle.end(partition) } else { 0 };
        self.attempt(node, &Command::Start(id, call.clone()))?;
        self.running.insert(id, Running { node, call, role, is_deposed, least });
        self.poll(node)
    }

    fn poll(&mut self, node: usize) -> Outcome {
        if !self.running.values().any(|running| running.node == node) {
            return Ok(());
        }
        for (id, result) in self.send::<Vec<(u64, Result<u64, String>)>>(node, &Command::Poll)?? {
            self.trace.push(format!("{node}: call {id} -> {result:?}"));
            let Running { call, role, is_deposed, least, .. } = self.running.remove(&id).expect("it was started");
            let Ok(offset) = result else { continue };
            let may_be_stale = matches!(call, Call::Scan(_)) || (matches!(call, Call::Transform(_)) && offset == 0);
            require(!is_deposed || may_be_stale, || format!("a deposed leader has answered {call:?}"))?;
            require(offset >= least, || format!("a scan of a leader ends at {offset}, before {least}"))?;
            if let (Call::Barrier(partition), Some(role)) = (&call, role)
                && role.version == self.assignments[*partition].version
            {
                self.assignments[*partition].electable.extend(role.awaited);
                self.confirmed.insert(*partition);
            }
            self.oracle.note_success(call, offset)?;
        }
        Ok(())
    }

    /// Returns the file of the response.
    fn fetch(&mut self, replica: usize, leader: usize, lane: Option<usize>, bytes: usize) -> Outcome<PathBuf> {
        let file = self.messages.path().join(self.trace.len().to_string());
        self.send::<Value>(
            replica,
            &Command::Request { replica: replica as u64, leader: leader as u64, lane, file: file.clone() },
        )??;
        self.send::<Value>(leader, &Command::Serve { file: file.clone(), bytes })??;
        self.poll(leader).map(|()| file)
    }

    fn apply(&mut self, replica: usize, file: PathBuf) -> Outcome {
        let failures = self.send::<Vec<(String, bool, String)>>(replica, &Command::Apply(file))?.unwrap_or_default();
        for (topic, _, error) in failures.iter().filter(|(_, is_conflict, _)| *is_conflict) {
            let must_leave = topic == TOPICS[TABLE] && error.contains("remove it from the in-sync set");
            require(must_leave && !self.assignments[TABLE].electable.contains(&replica), || {
                format!("node {replica} is in conflict: {error}")
            })?;
            self.shrink(TABLE, replica);
            self.notify(self.assignments[TABLE].leader)?;
        }
        Ok(())
    }

    /// Often copies just one partition. The response may be lost, late or applied in part.
    fn exchange_badly(&mut self, replica: usize, leader: usize) -> Outcome {
        let replica = if replica == leader { (leader + 1) % NODES } else { replica };
        let bytes = self.random.pick(&[1, 1, 1 << 20]);
        let fate = self.random.below(16);
        let file = self.fetch(replica, leader, Some(usize::from(fate == 0)), bytes)?;
        match fate {
            0 => self.delayed.push((replica, file)),
            1 => {}
            2 => {
                let cancelled = Command::Within(self.random.below_u64(3_000), Box::new(Command::Apply(file)));
                if !self.attempt(replica, &cancelled)? && self.random.one_in(2) {
                    self.kill(replica)?;
                }
            }
            _ => self.apply(replica, file)?,
        }
        Ok(())
    }

    fn fetch_rounds(&mut self, rounds: usize) -> Outcome {
        for (replica, file) in std::mem::take(&mut self.delayed) {
            self.apply(replica, file)?;
        }
        let away = self.away;
        let leaders = BTreeSet::from_iter(self.assignments.iter().map(|own| own.leader));
        for leader in (0..rounds).flat_map(|_| leaders.clone()) {
            for replica in (0..NODES).filter(|replica| *replica != leader && Some(*replica) != away) {
                let file = self.fetch(replica, leader, None, 1 << 20)?;
                self.apply(replica, file)?;
            }
        }
        Ok(())
    }

    fn fetch_until(&mut self, what: &str, mut is_done: impl FnMut(&mut Cluster) -> Outcome<bool>) -> Outcome {
        let started = Instant::now();
        while !is_done(self)? {
            require(started.elapsed() < PATIENCE, || format!("stuck before {what}"))?;
            self.fetch_rounds(2)?;
            (0..NODES).try_for_each(|node| self.poll(node))?;
            std::thread::sleep(started.elapsed() / 8);
        }
        Ok(())
    }

    /// Ends all faults. Every node must then join every in-sync set, and have all that was acknowledged.
    fn catch_up(&mut self) -> Outcome {
        (0..NODES).for_each(|node| self.free(node));
        self.notify_all()?;
        self.fetch_until("all calls end", |cluster| {
            let has_record = cluster.oracle.end(OUTPUTS[0]) > 0;
            if cluster.running.is_empty() && !has_record {
                cluster.start(
                    cluster.assignments[OUTPUTS[0]].leader,
                    OUTPUTS[0],
                    Call::Append(OUTPUTS[0], "last".to_owned()),
                )?;
            }
            Ok(cluster.running.is_empty() && has_record)
        })?;
        self.confirmed.clear();
        let mut added_at = Instant::now() - Duration::from_secs(1);
        self.fetch_until("all replicas are in sync", |cluster| {
            let is_late = |partition: &usize| {
                !cluster.confirmed.contains(partition) || cluster.assignments[*partition].electable.len() < NODES
            };
            let late = Vec::from_iter((0..PARTITIONS).filter(is_late));
            // A replica that has to be copied again needs some time outside the set.
            if cluster.running.is_empty() && added_at.elapsed() > Duration::from_millis(700) {
                added_at = Instant::now();
                late.iter().try_for_each(|partition| cluster.start_barrier(*partition))?;
            }
            Ok(late.is_empty())
        })?;
        self.fetch_until("the nodes are equal", Cluster::check_if_equal)
    }

    fn check_if_equal(&mut self) -> Outcome<bool> {
        let mut all = Vec::new();
        for node in 0..NODES {
            all.extend(self.send::<Contents>(node, &Command::Contents)?.ok().filter(|own| own.rows.is_some()));
        }
        let ends = |own: &Contents| Vec::from_iter(own.offsets.iter().map(|range| range.end));
        if all.len() < NODES || all.iter().any(|own| ends(own) != ends(&all[0]) || own.commits != all[0].commits) {
            self.trace.extend(all.iter().map(|own| format!("{:?} {:?}", own.offsets, own.commits)));
            return Ok(false);
        }
        for own in &all {
            self.oracle.check(own, self.is_together)?;
        }
        require(all.iter().all(|own| own.rows == all[0].rows), || "the tables differ".to_owned()).map(|()| true)
    }

    /// A node that has lost a partition must not erase the other copies.
    fn elect_empty_leader(&mut self) -> Outcome {
        let partition = OUTPUTS[0];
        let epoch = self.assignments[partition].epoch + 1;
        self.send::<Value>(0, &Command::Recreate(partition))??;
        self.send::<Value>(0, &Command::Lead(vec![(partition, epoch, vec![1])]))??;
        self.send::<Value>(1, &Command::Follow { partition, epoch, leader: 0 })??;
        let started = Instant::now();
        loop {
            let file = self.fetch(1, 0, None, 1 << 20)?;
            let failures: Vec<(String, bool, String)> = self.send(1, &Command::Apply(file))??;
            let contents: Result<Contents, String> = self.send(1, &Command::Contents)?;
            let is_erased = contents.is_ok_and(|contents| contents.records[partition].is_empty());
            require(!is_erased && started.elapsed() < PATIENCE, || "a replica follows an empty leader".to_owned())?;
            if failures.iter().any(|(_, is_conflict, _)| *is_conflict) {
                return Ok(());
            }
        }
    }
}
