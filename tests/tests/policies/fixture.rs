//! A fixture for policy tests, with a manually driven shard on a simulated disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use strandline::batch::BatchLimits;
use strandline::config::{CheckedConfig, Config, Sabotage};
use strandline::format::block::StoreIdentity;
use strandline::format::manifest::RegionHeader;
use strandline::manifest::PublishedPolicies;
use strandline::manifest::page::Page;
use strandline::manifest::state::State;
use strandline::pending::{Answer, NoResponse, Pending, pair};
use strandline::policy::FieldValue;
use strandline::simulation::{
    AppendPosition, AppendResponse, Class, Command, LogNumber, Operation, PolicyRequest, PolicyResponse, Queue, Shard,
};
use strandline::{
    AppendError, BatchBuilder, Fields, Level, LogId, LogOptions, OpenError, OperationError, Policies, PolicyChange,
    PolicyError, RangeNumber, Receipt, Record, Topic,
};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, SimDisk, SimWorld, Times, drive};
use strandline_disk::{BLOCK, Disk, Errno};
use strandline_tests::harness::machine;

pub(crate) struct PolicyFixture {
    pub world: SimWorld,
    pub config: CheckedConfig,
    pub shard: Shard<SimDisk>,
    pub queue: Arc<Queue>,
    published: PublishedPolicies,
}

pub(crate) fn small() -> Config {
    Config { audit_bytes: 64 << 10, ..machine::small() }
}

pub(crate) fn topic(name: &str) -> Topic {
    Topic::new(name).expect("short")
}

/// Fields that set only the maximum age.
pub(crate) fn age(ms: u64) -> Fields {
    Fields::new().with("retention.max_age_ms", FieldValue::Number(ms))
}

pub(crate) fn define(name: &str, fields: Fields) -> PolicyChange {
    PolicyChange::Define { name: name.to_owned(), fields }
}

pub(crate) fn bind(of: &str, name: &str) -> PolicyChange {
    PolicyChange::Bind { topic: topic(of), name: name.to_owned() }
}

pub(crate) fn unbind(of: &str) -> PolicyChange {
    PolicyChange::Unbind { topic: topic(of) }
}

pub(crate) fn delete(name: &str, forced: bool) -> PolicyChange {
    PolicyChange::Delete { name: name.to_owned(), forced }
}

/// Replaces the manifest with one from a release without policies.
pub(crate) fn make_old(world: &SimWorld) {
    let state = State::default();
    let block = world.read_file("strandline.id").expect("an identity");
    let store = StoreIdentity::decode(&block).expect("an identity").store;
    for path in ["manifest/a", "manifest/b"] {
        let mut bytes = vec![0; world.read_file(path).expect("a copy").len()];
        let (sequence, region_bytes) = (1, bytes.len() as u64 / 2);
        let start = region_bytes as usize;
        let header = RegionHeader { store, sequence, region_bytes }.encode();
        let page = Page::snapshot(store, sequence, &state);
        bytes[start..start + BLOCK].copy_from_slice(&header);
        bytes[start + BLOCK..start + BLOCK + page.bytes.len()].copy_from_slice(&page.bytes);
        world.put_file(path, &bytes);
    }
}

impl PolicyFixture {
    pub(crate) fn new(seed: u64) -> PolicyFixture {
        PolicyFixture::open(SimWorld::new(seed), small()).expect("an open store")
    }

    pub(crate) fn sabotaged(seed: u64, sabotage: Option<Sabotage>) -> PolicyFixture {
        PolicyFixture::open(SimWorld::new(seed), Config { sabotage, ..small() }).expect("an open store")
    }

    pub(crate) fn open(world: SimWorld, config: Config) -> Result<PolicyFixture, OpenError> {
        PolicyFixture::on(world, config.check().expect("a configuration"))
    }

    pub(crate) fn on(world: SimWorld, config: CheckedConfig) -> Result<PolicyFixture, OpenError> {
        world.set_pool_bytes(config.arena_bytes);
        world.land_strays();
        let disk = world.open();
        let queue = Queue::new(&config, disk.doorbell());
        let (shard, _) = drive(&disk, strandline::simulation::open(disk.clone(), config.clone(), queue.clone()))?;
        let published = shard.policies().expect("it keeps the manifest");
        Ok(PolicyFixture { world, config, shard, queue, published })
    }

    /// Stops the shard, applies `crash` to the disk, and reopens the store.
    pub(crate) fn reopen_after(self, crash: impl FnOnce(&SimWorld)) -> PolicyFixture {
        let PolicyFixture { world, config, shard, .. } = self;
        drop(shard);
        world.clear_faults();
        crash(&world);
        PolicyFixture::on(world, config).expect("the store opens after any crash")
    }

    /// What readers see.
    pub(crate) fn read(&self) -> Arc<Policies> {
        self.published.read()
    }

    /// Submits a change without waiting for it.
    pub(crate) fn begin(&self, change: PolicyChange) -> Pending<PolicyResponse> {
        let (reply, pending) = pair();
        let admitted = self.queue.admit(Class::Control).expect("capacity");
        self.queue.push(Command::Policy(PolicyRequest { change, actor: "tester".to_owned(), reply, admitted }));
        pending
    }

    pub(crate) fn apply(&mut self, change: PolicyChange) -> PolicyResponse {
        let pending = self.begin(change);
        self.turn_until(pending)
    }

    /// Applies a change that must succeed and be audited.
    pub(crate) fn apply_ok(&mut self, change: PolicyChange) {
        let changed = self.apply(change.clone()).unwrap_or_else(|error| panic!("{change:?}: {error}"));
        assert_eq!(changed.unaudited, None, "{change:?}");
    }

    pub(crate) fn refused(&mut self, change: PolicyChange) -> PolicyError {
        let before = self.read();
        let error = self.apply(change.clone()).expect_err("a refusal");
        assert_eq!(self.read(), before, "{change:?} was refused and changed something");
        error
    }

    pub(crate) fn turn_until<T>(&mut self, mut pending: Pending<T>) -> T {
        for _ in 0..100_000 {
            if let Some(reply) = pending.try_take() {
                return reply;
            }
            self.shard.turn().expect("the ring works");
        }
        panic!("100,000 turns brought no response")
    }

    pub(crate) fn fail(&self, when: FaultTrigger, errno: Errno, times: Times) {
        self.world.inject(Fault { when, what: FaultEffect::Errno(errno), times });
    }

    fn command<T: NoResponse>(&mut self, command: impl FnOnce(Answer<T>, &Arc<Queue>) -> Command) -> T {
        let (reply, pending) = pair();
        self.queue.push(command(reply, &self.queue));
        self.turn_until(pending)
    }

    /// Creates or opens a partition.
    pub(crate) fn log(&mut self, name: &str, partition: u32) -> Option<LogNumber> {
        let log = LogId { topic: topic(name), partition: RangeNumber::new(partition).expect("small") };
        let opened = self.command(|reply, queue| {
            let (options, admitted) = (LogOptions::default(), queue.admit(Class::Control).expect("capacity"));
            Command::OpenLog { log, options, reply, admitted }
        });
        opened.ok().map(|opened| opened.number)
    }

    pub(crate) fn begin_append(&self, log: LogNumber, level: Level) -> Pending<AppendResponse> {
        let mut builder = BatchBuilder::new(BatchLimits { records_max: 10, bytes_max: 1_000 });
        builder.push(&Record { value: Some(b"v"), ..Record::default() }).expect("fits");
        self.queue.append(log, builder.build().expect("a record"), level, AppendPosition::Next).expect("capacity")
    }

    pub(crate) fn until_durable(&mut self, log: LogNumber, receipt: Receipt) -> Result<(), AppendError> {
        self.command(|reply, queue| {
            let admitted = queue.admit(Class::Control).expect("capacity");
            Command::UntilDurable { log, receipt, now: true, reply, admitted }
        })
    }

    pub(crate) fn delete_log(&mut self, log: LogNumber) -> Result<(), OperationError> {
        self.command(|reply, queue| {
            let admitted = queue.admit(Class::Control).expect("capacity");
            Command::Operation { log, operation: Operation::Delete { reply }, admitted }
        })
    }

    /// The event, outcome and code of each audit line, in sequence order.
    pub(crate) fn audit_lines(&self) -> Vec<(String, String, Option<String>)> {
        let mut lines = BTreeMap::new();
        for number in 0..4 {
            let content = self.world.read_file(&format!("audit/{number}.jsonl")).unwrap_or_default();
            for line in content.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                let line: serde_json::Value = serde_json::from_slice(line).expect("a line of JSON");
                let text = |field: &str| line[field].as_str().map(str::to_owned);
                assert!(line["time_ms"].is_u64() && line["actor"] == "tester", "{line}");
                let entry = (text("event").expect("an event"), text("outcome").expect("an outcome"), text("code"));
                lines.insert(line["seq"].as_u64().expect("a number"), entry);
            }
        }
        lines.into_values().collect()
    }
}
