//! The program that embeds a node. It opens the store, and follows the metadata as the replication guide describes.

use super::cluster::{Cluster, Machine};
use super::consumers::Reader;
use super::metadata::{Assignment, Metadata};
use super::oracle::{PROCESSOR, Partition, Rule, Topic};
use crate::kernel::{Process, now, sleep};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::sync::OnceLock;
use std::time::Duration;
use strandline::config::Sabotage;
use strandline_embed::{Cleanup, Config, ErrorKind, Log, Policy, Strandline, Table};

pub(crate) const SETTINGS_FILE: &str = "/0/strandline.toml";
pub(crate) const KEY_FILE: &str = "/0/master.key";
pub(crate) const SEGMENT_BYTES: u64 = 128 << 10;
pub(crate) const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);

/// Small sizes, so that a short history rolls, recycles and wraps everything.
pub(crate) const SETTINGS: &str = r#"
backend = "posix"
batch_bytes_max = "32KiB"
commit_bytes_max = "64KiB"
flush_bytes = "64KiB"
arena_bytes = "2MiB"
manifest_bytes = "256KiB"
journal_bytes = "256KiB"
tail_cache_bytes = "64KiB"
write_back_bytes = "128KiB"
outstanding_bytes_max = "2MiB"
block_cache_bytes = "512KiB"
audit_bytes = "64KiB"
reserve_bytes = "64KiB"
free_hard_bytes = "1MiB"
descriptors_max = 256
logs_max = 64
spin = "0s"
gather = "0s"
compaction.map_bytes = "1MiB"
orphans.mode = "delete"
"#;

pub(crate) static ENGINE_DEFECT: OnceLock<Sabotage> = OnceLock::new();

/// One run of the program. It is never dropped, since its process may be killed.
pub(crate) struct Application {
    pub cluster: &'static Cluster,
    pub node: usize,
    pub process: Process,
    store: RefCell<Option<Strandline>>,
    pub table: RefCell<Option<Table>>,
    logs: RefCell<BTreeMap<Partition, Log>>,
    policies: RefCell<BTreeMap<Topic, Policy>>,
    /// The partitions that have their roles, and so take calls.
    pub roles: RefCell<BTreeMap<Partition, Assignment>>,
    /// The version of the metadata that it has applied, and why the last attempt failed.
    pub version: Cell<u64>,
    pub error: RefCell<String>,
    /// The groups that are reading a partition.
    pub consumers: RefCell<BTreeSet<(String, Partition)>>,
    pub readers: RefCell<BTreeMap<(String, Partition), Reader>>,
    pub is_closed: Cell<bool>,
}

impl Cluster {
    /// What the settings file cannot say.
    pub(crate) fn options(&self, node: usize) -> impl FnOnce(Config) -> Config + Send + use<> {
        let bucket = self.configuration.is_tiered.then(|| self.machines[node].bucket.clone());
        move |mut options| {
            if let Some(bucket) = bucket {
                options = options.remote(bucket);
            }
            options.sabotage(ENGINE_DEFECT.get().copied())
        }
    }
}

impl Application {
    pub(crate) fn start(cluster: &'static Cluster, node: usize) -> &'static Application {
        let application: &Application = Box::leak(Box::new(Application {
            cluster,
            node,
            process: Process::create(),
            store: RefCell::default(),
            table: RefCell::default(),
            logs: RefCell::default(),
            policies: RefCell::default(),
            roles: RefCell::default(),
            version: Cell::default(),
            error: RefCell::default(),
            consumers: RefCell::default(),
            readers: RefCell::default(),
            is_closed: Cell::default(),
        }));
        trace!("node {node} starts as {:?}", application.process);
        application.process.spawn(|| application.follow_metadata());
        application.start_fetching();
        application
    }

    pub(crate) fn machine(&self) -> &'static Machine {
        &self.cluster.machines[self.node]
    }

    pub(crate) fn store(&self) -> Result<Strandline, String> {
        self.store.borrow().clone().ok_or_else(|| format!("node {} is not open", self.node))
    }

    pub(crate) fn log(&self, partition: Partition) -> Result<Log, String> {
        if !self.roles.borrow().contains_key(&partition) {
            return Err(format!("{partition:?} has no role on node {}", self.node));
        }
        Ok(self.logs.borrow()[&partition].clone())
    }

    /// Prints a call of the facade with its result.
    pub(crate) fn report<T: Debug>(
        &self,
        call: impl Display,
        result: strandline_embed::Result<T>,
    ) -> Result<T, String> {
        self.cluster.count(if result.is_ok() { "successes" } else { "errors" });
        match result {
            Ok(value) => {
                trace!("  node {}: {call} = {value:?}", self.node);
                Ok(value)
            }
            Err(error) => {
                let text = format!("node {}: {call} fails as {:?}: {error}", self.node, error.kind());
                trace!("  {text}");
                // No call is made between a corruption and its repair.
                if error.kind() == ErrorKind::Corrupt && self.machine().has_good_drives() {
                    Rule::LostRecord.fail(text);
                }
                Err(text)
            }
        }
    }

    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        if let Some(store) = self.store.take() {
            _ = self.report("close()", store.close());
        }
    }

    fn follow_metadata(&self) {
        let mut pause = Duration::ZERO;
        while !self.is_closed.get() {
            match self.open().and_then(|store| self.apply(&store)) {
                Ok(()) => pause = Duration::from_millis(3 + 2 * self.node as u64),
                Err(error) => {
                    self.error.replace(error);
                    pause = (pause * 2).clamp(Duration::from_millis(50), Duration::from_secs(1));
                }
            }
            sleep(pause);
        }
    }

    fn open(&self) -> Result<Strandline, String> {
        if self.store.borrow().is_none() {
            let paths = self.machine().paths();
            let mut builder =
                Strandline::builder(&paths[0]).config_file(SETTINGS_FILE).replica_timeout(REPLICA_TIMEOUT);
            for path in &paths[1..] {
                builder = builder.drive(path);
            }
            let opened = builder.options(self.cluster.options(self.node)).open();
            self.report("open()", opened.map(|store| drop(self.store.replace(Some(store)))))?;
            // The metadata has the policies, and they are applied before the roles.
            self.store()?.node().map_err(|error| error.to_string())?.replication().set_policies_agreed();
        }
        self.store()
    }

    fn apply(&self, store: &Strandline) -> Result<(), String> {
        if self.machine().is_uninformed.get() || self.cluster.metadata.borrow().version == self.version.get() {
            return Ok(());
        }
        let metadata = self.cluster.snapshot();
        for topic in [Topic::Events, Topic::Jobs, Topic::Results, Topic::State] {
            self.apply_topic(store, &metadata, topic)?;
        }
        if self.cluster.is_replicated() {
            let started = now();
            let result = self.apply_roles(store, &metadata);
            // The partitions have not changed their roles together.
            if result.is_err() || now() > started + Duration::from_millis(900) {
                self.cluster.may_tear.set(true);
            }
            result?;
        } else {
            for partition in metadata.partitions.keys() {
                self.cluster.oracle().of(*partition).leaders.insert(self.node);
            }
            self.roles.replace(metadata.partitions);
        }
        self.version.set(metadata.version);
        Ok(())
    }

    fn policy(&self, metadata: &Metadata, topic: Topic) -> Policy {
        let mut policy = Policy::default();
        match topic {
            Topic::Events => {
                if let Some(age) = metadata.limits.age {
                    policy = policy.with_max_age(age);
                }
                if let Some(bytes) = metadata.limits.bytes {
                    policy = policy.with_max_bytes(bytes);
                }
            }
            Topic::Jobs => {
                policy = policy.with_expires_consumed(true);
                if let Some(bytes) = metadata.backlog_bytes {
                    policy = policy.with_backlog_max_bytes(bytes);
                }
            }
            Topic::Results => {}
            Topic::State => {
                return policy.with_cleanup(Cleanup::Compact).with_max_compaction_lag(HOUR).with_delete_retention(HOUR);
            }
        }
        if self.cluster.configuration.is_tiered { policy.with_local_max_bytes(16 << 10) } else { policy }
    }

    fn apply_topic(&self, store: &Strandline, metadata: &Metadata, topic: Topic) -> Result<(), String> {
        let name = topic.name();
        let partitions = metadata.of(topic);
        let wanted = partitions.first().map(|first| first.generation);
        let generations = &self.machine().generations;
        if generations.borrow().get(&topic).is_some_and(|own| own.is_none() || *own != wanted) {
            generations.borrow_mut().insert(topic, None);
            self.roles.borrow_mut().retain(|partition, _| partition.topic != topic);
            self.policies.borrow_mut().remove(&topic);
            let _logs = Vec::from_iter(self.logs.borrow_mut().extract_if(.., |partition, _| partition.topic == topic));
            let _readers =
                Vec::from_iter(self.readers.borrow_mut().extract_if(.., |(_, partition), _| partition.topic == topic));
            let _table = self.table.borrow_mut().take_if(|_| topic == Topic::State);
            self.report(format_args!("delete_topic({name:?})"), store.delete_topic(name))?;
            generations.borrow_mut().remove(&topic);
        }
        let policy = self.policy(metadata, topic);
        if wanted.is_none() || self.policies.borrow().get(&topic) == Some(&policy) {
            return Ok(());
        }
        generations.borrow_mut().insert(topic, wanted);
        self.policies.borrow_mut().remove(&topic);
        if topic == Topic::Events {
            self.cluster.oracle().limits[self.node].push(metadata.limits);
        }
        if !self.logs.borrow().contains_key(&partitions[0]) {
            let count = partitions.len() as u32;
            // Its processor holds a queue from the start, on every node and before any role.
            let created = if topic == Topic::Jobs {
                store.create_queue(name, count, &policy, &[PROCESSOR])
            } else {
                store.create_topic(name, count, &policy)
            };
            let created = created.map(|logs| self.logs.borrow_mut().extend(partitions.into_iter().zip(logs)));
            self.report(format_args!("create_topic({name:?}, {count})"), created)?;
        }
        match topic {
            Topic::Events => {
                self.report(
                    format_args!("set_policy({name:?}, {:?})", metadata.limits),
                    store.set_policy(name, &policy),
                )?;
                self.cluster.restrict().limits[self.node] = vec![metadata.limits];
            }
            Topic::Jobs => self.report(
                format_args!("set_policy({name:?}, backlog {:?})", metadata.backlog_bytes),
                store.set_policy(name, &policy),
            )?,
            Topic::Results => {}
            Topic::State => self.report(
                format_args!("table({name:?})"),
                store.table(name).map(|table| drop(self.table.replace(Some(table)))),
            )?,
        }
        self.policies.borrow_mut().insert(topic, policy);
        Ok(())
    }

    fn apply_roles(&self, store: &Strandline, metadata: &Metadata) -> Result<(), String> {
        let logs = self.logs.borrow().clone();
        let mut result = Ok(());
        let mut led = Vec::new();
        for (partition, assignment @ &Assignment { epoch, leader, .. }) in &metadata.partitions {
            if leader == self.node {
                self.cluster.oracle().of(*partition).leaders.insert(self.node);
                led.push((*partition, epoch, assignment.awaited()));
            } else if self.roles.borrow().get(partition).is_none_or(|own| own.epoch != epoch) {
                let followed = logs[partition].become_replica(epoch, leader as u64);
                if followed.is_ok() {
                    self.cluster.restrict().of(*partition).leaders.remove(&self.node);
                    self.roles.borrow_mut().insert(*partition, assignment.clone());
                }
                result =
                    result.and(self.report(format_args!("{partition:?}.become_replica({epoch}, {leader})"), followed));
            }
        }
        if !led.is_empty() {
            let promotions =
                Vec::from_iter(led.iter().map(|(partition, epoch, set)| (&logs[partition], *epoch, &set[..])));
            self.report(format_args!("become_leader_of({led:?})"), store.become_leader_of(&promotions))?;
        }
        for (partition, epoch, _) in led {
            let mut oracle = self.cluster.oracle();
            oracle.of(partition).epoch = oracle.of(partition).epoch.max(epoch);
            self.roles.borrow_mut().insert(partition, metadata.partitions[&partition].clone());
        }
        result
    }
}
