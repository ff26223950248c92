//! The machines of a history, and the state that its threads share. No borrow lasts across a call of the product.

use super::application::Application;
use super::disasters::Backup;
use super::metadata::Metadata;
use super::oracle::{Id, Oracle, Partition, Rule, Topic};
use super::plan::{Configuration, FEATURES, Fault};
use crate::kernel::{Health, Process, Task, mount, now, sleep, with_drive};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use strandline_harness::bucket::SimBucket;
use strandline_testkit::Random;

pub(crate) const DRIVE_BYTES: usize = 64 << 20;
/// Longer than any timeout or backoff of the product.
pub(crate) const PATIENCE: Duration = Duration::from_secs(400);

/// The generation of each topic that a node may have. `None` while it is being deleted.
pub(crate) type Generations = BTreeMap<Topic, Option<u32>>;

pub(crate) struct Machine {
    pub drives: Vec<usize>,
    pub bucket: Arc<SimBucket>,
    pub application: Cell<Option<&'static Application>>,
    /// The application's durable state.
    pub generations: RefCell<Generations>,
    /// Whether it misses the changes to the metadata.
    pub is_uninformed: Cell<bool>,
    pub loss_percent: Cell<usize>,
    pub backup: RefCell<Option<Rc<Backup>>>,
}

impl Machine {
    pub(crate) fn paths(&self) -> Vec<String> {
        self.drives.iter().map(|drive| format!("/{drive}/store")).collect()
    }

    pub(crate) fn has_good_drives(&self) -> bool {
        self.drives
            .iter()
            .all(|drive| with_drive(*drive, |drive| drive.health == Health::Good && drive.foreign_bytes == 0))
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.application.get().is_some()
            && !self.is_uninformed.get()
            && self.loss_percent.get() == 0
            && self.has_good_drives()
    }
}

pub(crate) struct Cluster {
    pub configuration: Configuration,
    pub machines: Vec<Machine>,
    pub metadata: RefCell<Metadata>,
    oracle: RefCell<Oracle>,
    pub calls: RefCell<Vec<(String, Task<()>)>>,
    pub counts: RefCell<BTreeMap<String, u64>>,
    pub last_id: Cell<Id>,
    /// The last write before the cluster last settled, and whether the later ones may tear.
    pub settled_id: Cell<Id>,
    pub may_tear: Cell<bool>,
    /// Whether a node has crashed, and whether a leader was replaced, since the cluster last settled.
    pub has_crashed: Cell<bool>,
    pub has_failed_over: Cell<bool>,
}

impl Cluster {
    pub(crate) fn new(configuration: Configuration, random: &mut Random) -> &'static Cluster {
        let machine = |_| Machine {
            drives: (0..configuration.drives)
                .map(|_| {
                    let drive = mount(DRIVE_BYTES, Duration::from_micros(random.pick(&[20, 100, 500])));
                    // The others promise less, and so show a missing sync that a commit of the log would hide.
                    if random.one_in(2) {
                        crate::kernel::xfs::format(drive);
                    }
                    drive
                })
                .collect(),
            bucket: Arc::new(SimBucket::new(random.bits(), BTreeMap::new())),
            application: Cell::default(),
            generations: RefCell::default(),
            is_uninformed: Cell::default(),
            loss_percent: Cell::default(),
            backup: RefCell::default(),
        };
        Box::leak(Box::new(Cluster {
            machines: (0..configuration.nodes).map(machine).collect(),
            metadata: RefCell::default(),
            configuration,
            oracle: RefCell::default(),
            calls: RefCell::default(),
            counts: RefCell::default(),
            last_id: Cell::default(),
            settled_id: Cell::default(),
            may_tear: Cell::default(),
            has_crashed: Cell::default(),
            has_failed_over: Cell::default(),
        }))
    }

    pub(crate) fn nodes(&self) -> std::ops::Range<usize> {
        0..self.configuration.nodes
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.configuration.nodes > 1
    }

    pub(crate) fn oracle(&self) -> RefMut<'_, Oracle> {
        self.oracle.borrow_mut()
    }

    /// For a change after which less may be deleted.
    pub(crate) fn restrict(&self) -> RefMut<'_, Oracle> {
        self.oracle().allow_deletions(now());
        self.oracle()
    }

    pub(crate) fn next_id(&self) -> Id {
        self.last_id.update(|id| id + 1);
        self.last_id.get()
    }

    pub(crate) fn snapshot(&self) -> Metadata {
        self.metadata.borrow().clone()
    }

    pub(crate) fn change(&self) -> RefMut<'_, Metadata> {
        let mut metadata = self.metadata.borrow_mut();
        metadata.version += 1;
        metadata
    }

    pub(crate) fn leader_of(&self, partition: Partition) -> usize {
        self.metadata.borrow().partitions[&partition].leader
    }

    pub(crate) fn count(&self, name: &str) {
        *self.counts.borrow_mut().entry(name.to_owned()).or_default() += 1;
    }

    /// Counts a fault with each feature that is in use.
    pub(crate) fn note_fault(&self, fault: Fault) {
        let oracle = self.oracle();
        let has_records =
            |topic| oracle.partitions.iter().any(|(partition, history)| partition.topic == topic && history.end() > 0);
        let in_use = [
            self.configuration.drives == 1,
            self.configuration.drives == 3,
            self.configuration.is_tiered,
            self.configuration.is_encrypted,
            !oracle.rows.is_empty(),
            has_records(Topic::Jobs),
            has_records(Topic::Results),
            self.is_replicated(),
        ];
        for (feature, is_used) in FEATURES.iter().zip(in_use) {
            if is_used {
                self.count(&format!("{fault:?} with {feature}"));
            }
        }
    }

    pub(crate) fn start(&'static self, node: usize) {
        if self.machines[node].application.get().is_none() {
            self.machines[node].application.set(Some(Application::start(self, node)));
        }
    }

    pub(crate) fn kill(&self, node: usize) {
        let Some(application) = self.machines[node].application.take() else { return };
        trace!("node {node} ends");
        application.process.kill();
        self.has_crashed.update(|has_crashed| has_crashed || !application.is_closed.get());
        if self.is_replicated() {
            for history in self.restrict().partitions.values_mut() {
                history.leaders.remove(&node);
            }
        }
    }

    /// Closes the node first. It must not take long on drives that work.
    pub(crate) fn stop(&self, node: usize) {
        let Some(application) = self.machines[node].application.get() else { return };
        let must_end = self.machines[node].has_good_drives();
        let timeout = if must_end { PATIENCE } else { Duration::from_secs(5) };
        if application.process.spawn(|| application.close()).join(timeout).is_none() && must_end {
            Rule::NoProgress.fail(format!("node {node} does not close"));
        }
        self.kill(node);
    }

    /// Starts a call on a node, if that runs.
    pub(crate) fn spawn(&self, node: usize, call: impl FnOnce(&'static Application) -> Result<(), String> + 'static) {
        if let Some(application) = self.machines[node].application.get() {
            let task = application.process.spawn(move || drop(call(application)));
            self.calls.borrow_mut().push((format!("the call that began at {:?} on node {node}", now()), task));
        }
    }

    /// Runs a call on a node that has no fault.
    pub(crate) fn run<T: 'static>(&self, node: usize, call: impl FnOnce(&'static Application) -> T + 'static) -> T {
        let application = self.machines[node].application.get().expect("it was started");
        finish(application.process, move || call(application))
    }

    pub(crate) fn check_calls_ended(&self) -> Result<(), String> {
        let mut calls = self.calls.borrow_mut();
        calls.retain(|(_, task)| !task.has_ended());
        calls.first().map_or(Ok(()), |(name, _)| Err(format!("{name} has not ended")))
    }
}

pub(crate) fn finish<T: 'static>(process: Process, call: impl FnOnce() -> T + 'static) -> T {
    let started = now();
    process
        .spawn(call)
        .join(PATIENCE)
        .unwrap_or_else(|| Rule::NoProgress.fail(format!("the call that began at {started:?} has not ended")))
}

/// Repeats an attempt, and fails the rule if it never succeeds.
pub(crate) fn eventually<T>(rule: Rule, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let started = now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(why) if now() > started + PATIENCE => rule.fail(why),
            Err(_) => sleep(Duration::from_millis(5) + (now() - started) / 3),
        }
    }
}
