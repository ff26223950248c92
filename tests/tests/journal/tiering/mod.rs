//! Tiered storage on a simulated disk and a simulated bucket.

mod catalog;
mod compacted;
mod copies;
mod crashes;
mod independence;
mod known_faults;
mod mixed;
mod reads;

use crate::fixture::*;
use std::sync::Arc;
use std::time::Duration;
use strandline::encryption::MasterKey;
use strandline::id::Seq;
use strandline::manifest::identity;
use strandline::manifest::state::State;
use strandline::policy::DefaultRetention;
use strandline::remote::Location;
use strandline::simulation::Operation;
use strandline::{Config, Offset, OperationError, Repaired, layout};
use strandline_disk::sim::SimWorld;
use strandline_disk::{Disk, Wait};
use strandline_sweeper::decide::{ClockGuard, Now};
use strandline_sweeper::tiering::{PassInput, RestoreMode, TierLimits, TierReport, TierSweep, restored_state};
use strandline_tests::bucket::{Failure, SimBucket};

fn encrypted(options: Config) -> Config {
    options.encryption(Arc::new(MasterKey::new([1; 32])))
}

pub(crate) struct Tiered {
    pub sim: Sim,
    pub bucket: SimBucket,
    pub sweep: TierSweep,
    pub defaults: DefaultRetention,
    pub limits: TierLimits,
}

impl Tiered {
    /// Opens a store that evicts every uploaded segment from disk, and deletes objects without delay.
    pub(crate) fn open(world: SimWorld, options: Config, bucket: SimBucket, histories: Vec<History>) -> Tiered {
        let (mut defaults, mut limits) = (DefaultRetention::default(), TierLimits::default());
        (defaults.tiering.local_max_bytes, limits.delete_delay) = (Some(0), Duration::ZERO);
        let sim = Sim::open(world, options.remote(Arc::new(bucket.clone())), histories);
        Tiered {
            sim,
            bucket,
            sweep: TierSweep::new(ClockGuard::open(strandline_sweeper::clock::read(), None)),
            defaults,
            limits,
        }
    }

    /// Each log has `segments` sealed segments of three records, and an active one.
    pub(crate) fn filled(logs: usize, segments: usize) -> Tiered {
        Tiered::filled_with(large_journal(config()), logs, segments)
    }

    pub(crate) fn filled_with(options: Config, logs: usize, segments: usize) -> Tiered {
        let mut store =
            Tiered::open(world(), options, SimBucket::new(1, Default::default()), vec![History::default(); logs]);
        (0..logs).for_each(|log| store.fill(log, segments));
        store.sim.commit(&Vec::from_iter(0..logs), 1);
        store
    }

    pub(crate) fn fill(&mut self, log: usize, segments: usize) {
        for _ in 0..segments {
            self.sim.commit(&[log], 3);
            self.sim.wait(self.sim.logs[log].seal()).expect("a seal");
        }
    }

    pub(crate) fn reopen(&self, world: SimWorld, bucket: SimBucket) -> Tiered {
        Tiered::open(world, self.sim.options(), bucket, self.sim.histories.clone())
    }

    /// Runs a tiering pass, calling `watch` at each turn. Cancels the pass if `watch` returns false.
    pub(crate) fn watch_pass(&mut self, mut watch: impl FnMut(&mut Sim) -> bool) -> Option<TierReport> {
        let (policies, now) = (self.state().policies, self.sim.machine.running().disks[0].now());
        let input = PassInput {
            tiers: &self.sim.machine.running().tiers(),
            bucket: &self.bucket,
            policies: &policies,
            stored_policies: &policies,
            defaults: self.defaults,
            now: Now::trusted(now.wall_ms),
            boot_ms: &|| now.boot_ns / 1_000_000,
            is_short_of_space: self.sim.machine.running().pressure().stage != strandline::Stage::Calm,
            limits: &self.limits,
        };
        let (mut pass, mut report) = (Box::pin(self.sweep.run(input)), None);
        self.sim.until("the pass ends", |sim| {
            report = poll(&mut pass);
            report.is_some() || !watch(sim)
        });
        report
    }

    pub(crate) fn pass(&mut self) -> TierReport {
        self.watch_pass(|_| true).expect("a report")
    }

    /// Runs passes until nothing is left to do, and lets files be removed.
    #[track_caller]
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..3 {
            let report = self.pass();
            assert!(report.error.is_none(), "{report}");
        }
        self.sim.advance_secs(1);
    }

    pub(crate) fn state(&mut self) -> State {
        let state = self.sim.machine.running().tiers().state();
        self.sim.wait(state).expect("the state").1
    }

    /// The locations of the sealed segments of all logs.
    pub(crate) fn locations(&mut self) -> Vec<Location> {
        let state = self.state();
        let sealed = state.logs.values().flat_map(|log| log.segments.values());
        sealed
            .filter(|segment| matches!(segment.stage, strandline::manifest::state::Stage::Sealed { .. }))
            .map(|segment| segment.tier.location)
            .collect()
    }

    pub(crate) fn trim(&mut self, log: usize, start: u64) {
        self.sim.wait(self.sim.logs[log].trim(Offset(start))).expect("a trim");
    }

    pub(crate) fn repair(&mut self, log: usize, seq: Seq) -> Result<Repaired, OperationError> {
        let (reply, repaired) = strandline::pending::pair();
        assert!(self.sim.machine.running().try_submit(
            log,
            Operation::Repair {
                seq,
                loss: strandline::simulation::Loss::Accepted,
                predecessors: Box::default(),
                reply
            }
        ));
        self.sim.wait(repaired)
    }

    /// Deletes a log's topic with its keys, and creates it again.
    pub(crate) fn recreate(&mut self, log: usize) {
        let first = self.sim.machine.running().queues[0].clone();
        self.sim.wait(self.sim.logs[log].clone().delete_with_keys(&first)).expect("a deletion");
        self.sim.histories[log] = History::default();
        self.sim.recreate(log);
    }

    pub(crate) fn corrupt_object(&self, key: &str, position: usize) {
        let mut contents = self.bucket.lock();
        let (bytes, _) = contents.objects.get_mut(key).expect("an object");
        Arc::make_mut(bytes)[position] ^= 1;
    }

    /// The offsets of a log that a restore would have now.
    #[track_caller]
    pub(crate) fn restorable(&self, log: usize) -> std::ops::Range<usize> {
        self.restore(&self.bucket.fork(), RestoreMode::ReadOnly).read_back(log)
    }

    /// Applies one update from `leader`, and returns whether `replica` had all records before.
    pub(crate) fn replicate(&mut self, leader: usize, replica: usize) -> Result<bool, strandline::ReplicationError> {
        let [leader, replica] = [leader, replica].map(|log| self.sim.logs[log].clone());
        let update = self.sim.wait(leader.fetch_for_replica(replica.replica_position(), 8_000))?;
        let update = strandline::ReplicaUpdate::from_bytes(update.to_bytes())?;
        self.sim.wait(replica.replicate(&update)).map(|()| update.is_caught_up())
    }

    /// Checks what a log holds against what was sent, and returns its offsets.
    #[track_caller]
    pub(crate) fn read_back(&mut self, log: usize) -> std::ops::Range<usize> {
        let start = self.sim.logs[log].earliest().0 as usize;
        let found = serials(&self.sim.read(log, Offset(start as u64), 64 << 10).expect("readable"));
        let sent = self.sim.histories[log].sent.get(start..).unwrap_or_default();
        assert!(sent.starts_with(&found), "log {log} has {found:?} from {start}, not {sent:?}");
        start..start + found.len()
    }

    #[track_caller]
    pub(crate) fn check(&mut self) {
        for log in 0..self.sim.logs.len() {
            assert!(self.read_back(log).end >= self.sim.histories[log].acknowledged, "log {log} lost records");
        }
        assert_eq!(self.sim.damage(), "");
    }

    /// Checks that the bucket holds the objects that the manifest lists, and no others.
    #[track_caller]
    pub(crate) fn assert_exact_objects(&mut self) {
        let state = self.state();
        let listed = state.logs.values().flat_map(|log| log.segments.values()).filter_map(|segment| segment.objects());
        let mut keys = Vec::from_iter(listed.flat_map(|objects| Vec::from_iter(objects.keys())));
        keys.sort();
        assert_eq!((self.bucket.keys("segments/"), state.remote.deletions.len()), (keys, 0));
    }

    /// A new store from `bucket` alone.
    pub(crate) fn restore(&self, bucket: &SimBucket, mode: RestoreMode) -> Tiered {
        let (store, state) = strandline::pending::block_on(restored_state(bucket, mode)).expect("a catalog");
        let (world, config) = (world(), &self.sim.machine.config);
        {
            let disk = world.open();
            let mut creation = Box::pin(async {
                identity::prepare_root(&disk, config).await?;
                identity::make(&disk, &disk.root(), layout::FORMAT_FILE, store, (&state, config.manifest_bytes))
                    .await
                    .map_err(strandline::OpenError::from)
            });
            while poll(&mut creation).map(|created| created.expect("a store")).is_none() {
                disk.turn(Wait::Event).expect("a turn");
            }
        }
        world.kill();
        self.reopen(world, bucket.clone())
    }
}
