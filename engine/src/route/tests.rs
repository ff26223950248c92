//! The policy on modelled drives. Its rate is compared with that of the best prescribed route at each moment.

use super::policy::{Policy, decide};
use super::{Candidate, Plan, Routing, Traffic, WINDOW_NS, WRITE_ONCE_FROM};
use crate::config::WriteRoute;

const KIB: f64 = 1024.0;
const MIB: f64 = KIB * KIB;
const WINDOW: f64 = WINDOW_NS as f64 / 1e9;
const COMMIT_NS: u64 = 100_000;
const SEEDS: std::ops::Range<u64> = 0..20;

/// A drive's limits per second.
#[derive(Clone, Copy)]
struct Drive {
    bytes: f64,
    requests: f64,
    /// Whether the times for bytes and requests add up, as in a device. Token buckets limit each independently.
    is_additive: bool,
}

const NVME: Drive = Drive { bytes: 2_000.0 * MIB, requests: 500_000.0, is_additive: true };
const CAPPED: Drive = Drive { bytes: 200.0 * MIB, requests: 20_000.0, is_additive: false };
const VOLUME: Drive = Drive { bytes: 250.0 * MIB, requests: 1_500.0, is_additive: false };

#[derive(Clone, Copy)]
struct Load {
    logs: f64,
    batch: f64,
    outstanding: f64,
    /// The most payload bytes per second that callers send.
    demand: f64,
}

const BATCHES: Load = Load { logs: 100.0, batch: 16.0 * KIB, outstanding: MIB, demand: f64::INFINITY };
const DEEP_QUEUE: Load = Load { batch: KIB, outstanding: 4.0 * MIB, ..BATCHES };
const SHALLOW_QUEUE: Load = Load { batch: KIB, outstanding: 64.0 * KIB, ..BATCHES };
const MANY_LOGS: Load = Load { logs: 5_000.0, batch: KIB, outstanding: 256.0 * KIB, ..BATCHES };
const LARGE_BATCHES: Load = Load { batch: 48.0 * KIB, ..BATCHES };

/// The modelled traffic of one window under `plan`.
fn traffic(plan: Plan, drive: Drive, load: Load) -> Traffic {
    let gathered = load.batch + load.outstanding / load.logs;
    let write = if plan.gathers { gathered } else { load.batch };
    let is_direct = plan.prefers_direct(Candidate { bytes: write as usize, ..Candidate::default() });
    let backlog = (64.0 * MIB / load.logs).max(20.0 * KIB);
    let frame = load.outstanding / 2.0;
    let spills = !is_direct && backlog < plan.spill_below as f64;
    // Per byte of payload.
    let (bytes, requests) = if is_direct {
        (1.0 + 4.0 * KIB / write, 1.0 / write)
    } else if spills {
        (3.0, 1.0 / frame + 1.0 / (256.0 * KIB) + 1.0 / (8.0 * backlog))
    } else {
        (2.0 + 4.0 * KIB / backlog, 1.0 / frame + 1.0 / backlog)
    };
    let times = (bytes / drive.bytes, requests / drive.requests);
    let capacity = 1.0 / if drive.is_additive { times.0 + times.1 } else { times.0.max(times.1) };
    let payload = capacity.min(load.demand) * WINDOW;
    let appends = (payload / load.batch) as u64;
    let latency_ns = if load.demand < capacity { 1.5 * COMMIT_NS as f64 } else { 1e9 * load.outstanding / capacity };
    Traffic {
        // Group commit keeps a drive busy long before it is saturated.
        busy_ns: WINDOW_NS,
        appends,
        appended_bytes: payload as u64,
        waited_ns: appends * latency_ns as u64,
        gatherable_bytes: if !is_direct && gathered >= WRITE_ONCE_FROM as f64 { payload as u64 } else { 0 },
        direct_bytes: if is_direct { payload as u64 } else { 0 },
        spilled_bytes: if spills { payload as u64 } else { 0 },
        writes: (payload * requests) as u64,
        written_bytes: (payload * bytes) as u64,
        quickest_commit_ns: Some(COMMIT_NS),
        ..Traffic::default()
    }
}

struct Run {
    policy: Policy,
    random: u64,
}

struct Outcome {
    /// The payload, divided by that of the best prescribed route.
    efficiency: f64,
    /// The share of the time in which logs delayed their writes to make them larger.
    gathering: f64,
}

impl Run {
    fn new(seed: u64) -> Run {
        Run { policy: Policy::default(), random: seed }
    }

    /// The drive's speed varies by a tenth from window to window.
    fn step(&mut self, drive: Drive, load: Load) -> (Traffic, u64) {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let noise = 0.9 + 0.2 * (self.random >> 40) as f64 / (1 << 24) as f64;
        let drive = Drive { bytes: drive.bytes * noise, requests: drive.requests * noise, ..drive };
        let window = traffic(self.policy.plan(), drive, load);
        self.policy = decide(self.policy, &window, WINDOW_NS);
        let plans =
            [WriteRoute::Journal, WriteRoute::Direct, WriteRoute::Spill].into_iter().filter_map(Plan::prescribed);
        (window, plans.map(|plan| traffic(plan, drive, load).appended_bytes).max().unwrap_or(0))
    }

    fn run(&mut self, seconds: f64, drive: Drive, load: Load) -> Outcome {
        let windows = (seconds / WINDOW) as u32;
        let (mut payload, mut best, mut gathering) = (0, 0, 0);
        for _ in 0..windows {
            gathering += u32::from(self.policy.plan().gathers);
            let (window, possible) = self.step(drive, load);
            payload += window.appended_bytes;
            best += possible;
        }
        Outcome { efficiency: payload as f64 / best as f64, gathering: f64::from(gathering) / f64::from(windows) }
    }

    /// Checks the two minutes that follow `settling` seconds.
    #[track_caller]
    fn assert_best(&mut self, settling: f64, drive: Drive, load: Load) {
        self.run(settling, drive, load);
        let efficiency = self.run(120.0, drive, load).efficiency;
        assert!(efficiency >= 0.95, "{efficiency:.2} of the best route: {:?}", self.policy);
    }
}

#[test]
fn a_saturated_drive_gets_its_best_route_within_two_seconds() {
    for seed in SEEDS {
        for drive in [NVME, CAPPED, VOLUME] {
            for load in [BATCHES, DEEP_QUEUE, SHALLOW_QUEUE, MANY_LOGS, LARGE_BATCHES] {
                Run::new(seed).assert_best(2.0, drive, load);
            }
        }
    }
}

#[test]
fn a_drive_with_bandwidth_to_spare_keeps_the_journal() {
    for seed in SEEDS {
        for drive in [NVME, CAPPED, VOLUME] {
            let mut run = Run::new(seed);
            assert_eq!(run.run(120.0, drive, Load { demand: drive.bytes / 4.0, ..BATCHES }).gathering, 0.0);
            assert_eq!(run.policy.plan(), Plan::default());
        }
    }
}

#[test]
fn gathering_lasts_while_the_journal_could_not_keep_up() {
    for seed in SEEDS {
        let mut run = Run::new(seed);
        run.assert_best(2.0, CAPPED, Load { demand: 140.0 * MIB, ..BATCHES });
        let light = Load { demand: 50.0 * MIB, ..BATCHES };
        run.run(1.0, CAPPED, light);
        assert_eq!(run.run(120.0, CAPPED, light).gathering, 0.0);
        run.assert_best(2.0, CAPPED, BATCHES);
    }
}

#[test]
fn a_volume_goes_back_to_the_journal_when_its_burst_credits_end() {
    let bursting = Drive { requests: 16_000.0, ..VOLUME };
    for seed in SEEDS {
        let mut run = Run::new(seed);
        let mut credits = 1_000_000.0;
        while credits > 0.0 {
            credits += VOLUME.requests * WINDOW - run.step(bursting, BATCHES).0.writes as f64;
        }
        run.run(1.0, VOLUME, BATCHES);
        let exhausted = run.run(120.0, VOLUME, BATCHES);
        assert!(exhausted.efficiency >= 0.95 && exhausted.gathering < 0.03, "{:?}", run.policy);
        // Nothing shows that the credits are back, until the next trials.
        run.assert_best(66.0, bursting, BATCHES);
    }
}

#[test]
fn a_drive_whose_speed_halves_keeps_its_best_route() {
    for seed in SEEDS {
        for (drive, load) in [(NVME, BATCHES), (CAPPED, DEEP_QUEUE), (VOLUME, BATCHES), (VOLUME, MANY_LOGS)] {
            let mut run = Run::new(seed);
            run.run(20.0 + seed as f64, drive, load);
            run.assert_best(3.0, Drive { bytes: drive.bytes / 2.0, requests: drive.requests / 2.0, ..drive }, load);
            run.assert_best(3.0, drive, load);
        }
    }
}

#[test]
fn spilling_begins_only_when_the_drive_is_the_limit_and_not_the_thread() {
    let spills_on = |drive: Drive, is_cpu_bound: fn(Plan, u32) -> bool| {
        let mut policy = Policy::default();
        Vec::from_iter((0..40).map(|number| {
            let awake_ns = if is_cpu_bound(policy.plan(), number) { WINDOW_NS } else { WINDOW_NS / 2 };
            policy = decide(policy, &Traffic { awake_ns, ..traffic(policy.plan(), drive, MANY_LOGS) }, WINDOW_NS);
            policy.plan().spill_below > 0
        }))
    };
    assert!(!spills_on(NVME, |_, _| true).contains(&true));
    // The volume keeps the thread busy while its write-back buffer fills, and while it spills.
    let spills = spills_on(VOLUME, |plan, number| number < 2 || plan.spill_below > 20 << 10);
    // Only the second trials interrupt it.
    let later = spills[2..].iter().filter(|spills| **spills).count();
    assert!(spills[..3] == [false, false, true] && later >= 34, "{spills:?}");
}

#[test]
fn creating_files_is_not_taken_for_the_drives_limit() {
    let starting = Traffic { segment_waits: 1_000, ..traffic(Plan::default(), CAPPED, BATCHES) };
    let mut policy = Policy::default();
    for _ in 0..50 {
        policy = decide(policy, &starting, WINDOW_NS);
        assert_eq!(policy.plan(), Plan::default());
    }
}

#[test]
fn bursts_resume_gathering_and_aborted_trials_are_seldom_repeated() {
    let mut run = Run::new(1);
    run.run(3.0, CAPPED, BATCHES);
    run.policy = decide(run.policy, &Traffic::default(), WINDOW_NS);
    assert_eq!(run.run(1.0, CAPPED, BATCHES).gathering, 0.6);

    let mut run = Run::new(1);
    let mut trials = 0;
    for _ in 0..100 {
        run.run(0.5, VOLUME, LARGE_BATCHES);
        trials += u32::from(run.policy.plan() != Plan::default());
        run.policy = decide(run.policy, &Traffic::default(), WINDOW_NS);
    }
    assert!((1..20).contains(&trials), "{trials} trials");
}

#[test]
fn shards_that_are_each_mostly_idle_do_not_saturate_the_drive() {
    for (share, is_saturated) in [(4, false), (1, true)] {
        let routing = Routing::default();
        let shards = [(); 8].map(|()| routing.join());
        let window = Traffic { busy_ns: WINDOW_NS / share, ..traffic(Plan::default(), CAPPED, BATCHES) };
        let mut plans = (1..=3).flat_map(|number| shards.map(|shard| (shard, number * WINDOW_NS)));
        let has_trial =
            plans.any(|(shard, now_ns)| routing.report(shard, &window, WriteRoute::Auto, now_ns) != Plan::default());
        assert_eq!(has_trial, is_saturated);
    }
}

#[test]
fn the_reported_route_is_that_of_most_recent_bytes() {
    let routing = Routing::default();
    let shard = routing.join();
    let mut now_ns = 0;
    let mut report = |window: Traffic| {
        now_ns += WINDOW_NS;
        routing.report(shard, &window, WriteRoute::Auto, now_ns);
        routing.route()
    };
    let acknowledged = |appended_bytes| Traffic { appends: 1, appended_bytes, ..Traffic::default() };
    // A write can start in one window and be acknowledged in the next.
    assert_eq!(report(Traffic { direct_bytes: 16_000, ..Traffic::default() }), None);
    assert_eq!(report(acknowledged(16_000)), Some(WriteRoute::Direct));
    assert_eq!(report(acknowledged(57)), Some(WriteRoute::Direct));
    assert_eq!(report(acknowledged(16_000)), Some(WriteRoute::Journal));
    assert_eq!(report(Traffic { spilled_bytes: 16_000, ..acknowledged(16_000) }), Some(WriteRoute::Spill));
    assert_eq!(report(acknowledged(1 << 20)), Some(WriteRoute::Journal));
}
