//! The routing on modelled drives: latency under loads that arrive by themselves, and the rate under saturation.

use super::model::{Drive, KIB, MIB, Model, Workload, candidate};
use super::{Candidate, Plan, Routing, ShardTime, Traffic, WINDOW_NS};
use crate::config::WriteRoute;
use std::cell::RefCell;
use std::collections::HashMap;

const SEEDS: std::ops::Range<u64> = 0..20;

const SMOOTH: Drive =
    Drive { bytes: 200.0 * MIB, requests: 20_000.0, latency_ns: 200_000, flush_ns: 0, is_token_bucket: false };
const VOLUME: Drive = Drive { bytes: 250.0 * MIB, requests: 3_000.0, latency_ns: 700_000, ..SMOOTH };
const CAPPED: Drive = Drive { is_token_bucket: true, latency_ns: 50_000, ..SMOOTH };
const CAPPED_VOLUME: Drive = Drive { is_token_bucket: true, latency_ns: 50_000, ..VOLUME };
const NVME: Drive = Drive { bytes: 2_000.0 * MIB, requests: 200_000.0, latency_ns: 20_000, ..SMOOTH };
const QUICK_FLUSH: Drive = Drive { flush_ns: 20_000, ..SMOOTH };
const SLOW_FLUSH: Drive = Drive { flush_ns: 1_000_000, ..SMOOTH };

const BATCHES: Workload =
    Workload { batch: 16 * KIB, backlog: 640 * KIB, rate: f64::INFINITY, outstanding: 1_024 * KIB, reads: 0.0 };
const LARGE_BATCHES: Workload = Workload { batch: 48 * KIB, ..BATCHES };
const SMALL_BATCHES: Workload = Workload { batch: 4 * KIB, outstanding: 256 * KIB, ..BATCHES };
const MANY_LOGS: Workload = Workload { backlog: 20 * KIB, ..SMALL_BATCHES };

/// Batches that arrive at this percentage of the drive's bandwidth.
fn percent(percent: u32, drive: Drive) -> Workload {
    Workload { rate: drive.bytes * f64::from(percent) / 100.0, outstanding: usize::MAX, ..BATCHES }
}

fn slowed(drive: Drive, factor: f64) -> Drive {
    Drive { bytes: drive.bytes / factor, requests: drive.requests / factor, ..drive }
}

/// A model that has had a moment of light load.
fn started(seed: u64, route: WriteRoute, drive: Drive) -> Model {
    let mut model = Model::new(seed, route);
    model.run(0.2, drive, percent(1, drive));
    model
}

#[track_caller]
fn assert_p99(model: &mut Model, limit_ms: f64) {
    let outcome = model.outcome();
    assert!(outcome.p99_ms <= limit_ms, "{outcome:?} with {:?}", model.plan);
}

/// The rate of the best prescribed route.
fn best_fixed_rate(drive: Drive, load: Workload) -> f64 {
    let mut best = 0.0_f64;
    for route in [WriteRoute::Journal, WriteRoute::Direct, WriteRoute::Spill] {
        let mut fixed = started(0, route, drive);
        fixed.run(3.0, drive, load).outcome();
        best = best.max(fixed.run(5.0, drive, load).outcome().rate);
    }
    best
}

/// Compares the minute that follows `settling` seconds with the best prescribed route.
#[track_caller]
fn assert_best_rate(model: &mut Model, settling: f64, drive: Drive, load: Workload) {
    thread_local!(static BEST_RATES: RefCell<HashMap<String, f64>> = RefCell::default());
    let case = format!("{drive:?} {load:?}");
    let best = BEST_RATES.with_borrow_mut(|rates| *rates.entry(case).or_insert_with(|| best_fixed_rate(drive, load)));
    model.run(settling, drive, load).outcome();
    let share = model.run(60.0, drive, load).outcome().rate / best;
    assert!(share >= 0.95, "{share:.2} of the best route for {load:?} on {drive:?}, with {:?}", model.plan);
}

#[test]
fn no_second_of_a_steady_load_shows_the_learning() {
    let cases = [(SMOOTH, 10, 2.5), (SMOOTH, 29, 6.0), (SMOOTH, 49, 12.0), (SMOOTH, 68, 30.0), (VOLUME, 31, 15.0)];
    for seed in SEEDS {
        for (drive, load, limit_ms) in cases {
            let mut model = started(seed, WriteRoute::Auto, drive);
            model.run(2.0, drive, percent(load, drive)).outcome();
            for _ in 0..70 {
                assert_p99(model.run(1.0, drive, percent(load, drive)), limit_ms);
            }
        }
    }
}

#[test]
fn neither_prescribed_route_holds_these_loads() {
    for (route, drive, load) in [(WriteRoute::Journal, SMOOTH, 55), (WriteRoute::Direct, VOLUME, 31)] {
        assert!(started(0, route, drive).run(10.0, drive, percent(load, drive)).outcome().p99_ms > 100.0);
    }
}

#[test]
fn steps_of_the_load_keep_latency_low() {
    for seed in SEEDS {
        let mut model = started(seed, WriteRoute::Auto, SMOOTH);
        for load in [68, 10, 49, 5, 29, 68, 49] {
            assert_p99(model.run(30.0, SMOOTH, percent(load, SMOOTH)), 30.0);
        }
    }
}

#[test]
fn a_ramp_keeps_latency_low() {
    for seed in SEEDS {
        for (drive, top, limit_ms) in [(SMOOTH, 70, 12.0), (VOLUME, 40, 30.0)] {
            let mut model = started(seed, WriteRoute::Auto, drive);
            for load in (5..=top).chain((5..top).rev()) {
                assert_p99(model.run(0.3, drive, percent(load, drive)), limit_ms);
            }
        }
    }
}

#[test]
fn bursts_find_the_route_of_the_last_one() {
    for seed in SEEDS {
        for pause in [0.3, 1.0, 5.0] {
            let mut model = started(seed, WriteRoute::Auto, SMOOTH);
            model.run(3.0, SMOOTH, percent(68, SMOOTH)).outcome();
            for _ in 0..10 {
                model.run(pause, SMOOTH, percent(1, SMOOTH));
                assert_p99(model.run(1.0, SMOOTH, percent(68, SMOOTH)), 20.0);
            }
        }
    }
}

#[test]
fn a_drive_that_slows_keeps_latency_low() {
    for seed in SEEDS {
        let mut model = started(seed, WriteRoute::Auto, SMOOTH);
        for factor in [1.0, 1.5, 2.2, 1.0, 2.2] {
            assert_p99(model.run(30.0, slowed(SMOOTH, factor), percent(30, SMOOTH)), 30.0);
        }
    }
}

#[test]
fn a_drive_with_bandwidth_to_spare_keeps_the_journal_and_returns_to_it() {
    for drive in [SMOOTH, VOLUME, CAPPED, CAPPED_VOLUME] {
        let mut model = started(0, WriteRoute::Auto, drive);
        assert_eq!(model.run(30.0, drive, percent(15, drive)).outcome().direct_share, 0.0);
        assert_eq!(model.plan, Plan::default());
        model.run(5.0, drive, BATCHES).run(60.0, drive, percent(15, drive));
        assert_eq!(model.plan.direct_share, 0.0);
    }
}

#[test]
fn a_saturated_drive_gets_its_best_route_within_two_seconds() {
    for seed in SEEDS {
        for drive in [SMOOTH, VOLUME, CAPPED, CAPPED_VOLUME] {
            for load in [BATCHES, LARGE_BATCHES, SMALL_BATCHES, MANY_LOGS] {
                assert_best_rate(&mut started(seed, WriteRoute::Auto, drive), 2.0, drive, load);
            }
        }
    }
}

#[test]
fn a_volume_follows_its_burst_credits() {
    for seed in SEEDS {
        for drive in [VOLUME, CAPPED_VOLUME] {
            let bursting = Drive { requests: 16_000.0, ..drive };
            let mut model = started(seed, WriteRoute::Auto, drive);
            assert_best_rate(&mut model, 2.0, bursting, BATCHES);
            assert_best_rate(&mut model, 3.0, drive, BATCHES);
            // Nothing shows that the credits are back, until the cost is in doubt again.
            assert_best_rate(&mut model, 66.0, bursting, BATCHES);
        }
    }
}

#[test]
fn a_drive_whose_speed_halves_keeps_its_best_route() {
    for seed in SEEDS {
        for (drive, load) in [(SMOOTH, BATCHES), (CAPPED, BATCHES), (VOLUME, BATCHES), (VOLUME, MANY_LOGS)] {
            let mut model = started(seed, WriteRoute::Auto, drive);
            model.run(20.0 + seed as f64, drive, load);
            assert_best_rate(&mut model, 3.0, slowed(drive, 2.0), load);
            assert_best_rate(&mut model, 3.0, drive, load);
        }
    }
}

#[test]
fn a_saturated_drive_with_a_write_cache_gets_its_best_route() {
    for seed in SEEDS {
        for drive in [QUICK_FLUSH, SLOW_FLUSH, Drive { bytes: 2_000.0 * MIB, ..SLOW_FLUSH }] {
            assert_best_rate(&mut started(seed, WriteRoute::Auto, drive), 2.0, drive, BATCHES);
        }
    }
}

#[test]
fn a_drive_with_a_write_cache_returns_to_the_journal_once_that_carries_the_load() {
    for seed in SEEDS {
        let mut model = started(seed, WriteRoute::Auto, QUICK_FLUSH);
        for _ in 0..3 {
            model.run(3.0, QUICK_FLUSH, percent(60, QUICK_FLUSH)).outcome();
            assert_p99(model.run(5.0, QUICK_FLUSH, percent(60, QUICK_FLUSH)), 30.0);
            model.run(25.0, QUICK_FLUSH, percent(20, QUICK_FLUSH)).outcome();
            assert!(model.run(5.0, QUICK_FLUSH, percent(20, QUICK_FLUSH)).outcome().direct_share < 0.001);
        }
    }
}

#[test]
fn a_stall_does_not_leave_a_drive_with_a_write_cache_on_direct_writes() {
    let load = percent(35, QUICK_FLUSH);
    for seed in SEEDS {
        let mut model = started(seed, WriteRoute::Auto, QUICK_FLUSH);
        for (seconds, factor) in [(0.6, 4.0), (0.03, 50.0)] {
            model.run(seconds, slowed(QUICK_FLUSH, factor), load).run(25.0, QUICK_FLUSH, load).outcome();
            let outcome = model.run(5.0, QUICK_FLUSH, load).outcome();
            assert!(outcome.direct_share < 0.01, "{outcome:?} after a stall of {seconds} s");
        }
    }
}

#[test]
fn bursts_keep_direct_writes_on_a_drive_with_a_write_cache() {
    for seed in SEEDS {
        let mut model = started(seed, WriteRoute::Auto, QUICK_FLUSH);
        for burst in 0..12 {
            model.run(0.7, QUICK_FLUSH, percent(1, QUICK_FLUSH)).outcome();
            let outcome = model.run(0.7, QUICK_FLUSH, percent(68, QUICK_FLUSH)).outcome();
            assert!(burst < 4 || outcome.direct_share > 0.8, "{outcome:?} in burst {burst}");
        }
    }
}

#[test]
fn a_load_that_needs_direct_writes_soon_gets_no_more_turns() {
    for seed in SEEDS {
        let mut model = started(seed, WriteRoute::Auto, QUICK_FLUSH);
        model.run(5.0, QUICK_FLUSH, percent(60, QUICK_FLUSH)).outcome();
        for _ in 0..150 {
            assert!(model.run(0.1, QUICK_FLUSH, percent(60, QUICK_FLUSH)).outcome().direct_share > 0.3);
        }
    }
}

#[test]
fn retries_of_an_overloaded_journal_are_short() {
    for seed in SEEDS {
        for load in [50, 55, 60] {
            let mut model = started(seed, WriteRoute::Auto, QUICK_FLUSH);
            assert_p99(model.run(20.0, QUICK_FLUSH, percent(load, QUICK_FLUSH)), 100.0);
        }
    }
}

#[test]
fn a_drive_of_2000_mib_gets_its_best_route() {
    for seed in SEEDS {
        let load = Workload { outstanding: 4_096 * KIB, ..BATCHES };
        assert_best_rate(&mut started(seed, WriteRoute::Auto, NVME), 2.0, NVME, load);
    }
}

#[test]
fn readers_are_not_taken_for_a_cost_of_requests() {
    for seed in SEEDS {
        let mut model = started(seed, WriteRoute::Auto, SMOOTH);
        model.run(5.0, SMOOTH, percent(35, SMOOTH)).outcome();
        assert_p99(model.run(20.0, SMOOTH, Workload { reads: 130.0 * MIB, ..percent(35, SMOOTH) }), 40.0);
        assert_eq!(model.plan.request_cost, 0);
    }
}

/// Direct writes that lower the rate, on a drive whose commits queue on either route.
#[test]
fn direct_writes_that_carry_less_than_the_journal_are_tried_ever_more_rarely() {
    let routing = Routing::default();
    let shard = routing.join();
    let journal = Traffic { diverted_bytes: 1 << 20, ..congested() };
    let direct = Traffic { journalled_bytes: 0, direct_bytes: 1 << 20, written_bytes: 2 << 20, ..journal };
    let mut plan = Plan::default();
    let mut direct_windows = 0;
    for window in 1..=1_000 {
        direct_windows += u32::from(plan.saves_bandwidth());
        let traffic = if plan.saves_bandwidth() { direct } else { journal };
        plan = routing.report(shard, &traffic, WriteRoute::Auto, window * WINDOW_NS);
    }
    assert!((5..30).contains(&direct_windows), "{direct_windows}");
}

#[test]
fn a_trial_in_which_large_writes_bypass_the_journal_does_not_end_direct_writes() {
    let routing = Routing::default();
    let shard = routing.join();
    let direct = Traffic { journalled_bytes: 1 << 20, direct_bytes: 18 << 20, diverted_bytes: 18 << 20, ..congested() };
    let mut journal_windows = 0;
    for window in 1..=100 {
        let plan = routing.report(shard, &direct, WriteRoute::Auto, window * WINDOW_NS);
        journal_windows += u32::from(!plan.saves_bandwidth());
    }
    assert_eq!(journal_windows, 1);
}

fn congested() -> Traffic {
    let time = ShardTime { busy_ns: WINDOW_NS, queued_ns: WINDOW_NS, awake_ns: WINDOW_NS / 2 };
    Traffic { time, requests: 100, written_bytes: 20 << 20, journalled_bytes: 10 << 20, ..Traffic::default() }
}

/// The plan after eight windows in which each shard has this traffic.
fn plan_after(shards: &[Traffic]) -> Plan {
    let routing = Routing::default();
    let numbers = Vec::from_iter(shards.iter().map(|_| routing.join()));
    let mut plan = Plan::default();
    for window in 0..9 {
        for (number, traffic) in numbers.iter().zip(shards) {
            plan = routing.report(*number, traffic, WriteRoute::Auto, window * WINDOW_NS);
        }
    }
    plan
}

#[test]
fn nothing_is_spilled_or_diverted_while_the_thread_is_the_limit() {
    let plan = plan_after(&[congested()]);
    assert!(plan.spill_below > Plan::default().spill_below && plan.direct_share > 0.0, "{plan:?}");
    let plan = plan_after(&[Traffic { time: ShardTime { awake_ns: WINDOW_NS, ..congested().time }, ..congested() }]);
    assert_eq!((plan.spill_below, plan.direct_share), (0, 0.0));
}

#[test]
fn small_appends_are_diverted_even_if_the_thread_is_busy() {
    let time = ShardTime { awake_ns: WINDOW_NS, ..congested().time };
    assert!(
        plan_after(&[Traffic { time, appends: 10_000, appended_bytes: 10 << 20, ..congested() }]).direct_share > 0.0
    );
}

#[test]
fn a_slow_start_does_not_hide_the_cost_of_requests() {
    let warm = Drive { bytes: 600.0 * MIB, requests: 12_000.0, ..SMOOTH };
    for seed in SEEDS {
        let mut model = started(seed, WriteRoute::Auto, warm);
        model.run(0.5, Drive { bytes: 240.0 * MIB, ..warm }, BATCHES);
        assert_best_rate(&mut model, 3.0, warm, BATCHES);
    }
}

#[test]
fn creating_files_is_not_taken_for_the_drives_limit() {
    assert_eq!(plan_after(&[Traffic { segment_waits: 1_000, ..congested() }]).direct_share, 0.0);
}

#[test]
fn one_hot_shard_does_not_decide_for_the_others() {
    let calm = Traffic { time: congested().time.scaled(0.2), written_bytes: 10 << 20, ..congested() };
    let hot = Traffic { is_behind: true, ..congested() };
    assert_eq!(plan_after(&[calm, hot, calm, calm, calm, calm, calm]), Plan::default());
    assert!(plan_after(&[Traffic::default(), hot, Traffic::default()]).direct_share > 0.0);
}

#[test]
fn unwritten_extents_and_large_blocks_raise_the_break_even() {
    let plan = Plan::new(1.0, 8 * KIB, None);
    let recycled = candidate(16 * KIB);
    let unwritten = Candidate { is_unwritten: true, ..recycled };
    assert_eq!(plan.break_even(recycled), 12 * KIB);
    assert_eq!(plan.break_even(unwritten), 20 * KIB);
    assert_eq!(plan.break_even(Candidate { block_bytes: 64 * KIB, ..recycled }), 12 * KIB);
    assert_eq!(plan.break_even(Candidate { block_bytes: 64 * KIB, ..unwritten }), 50 * KIB);
}

#[test]
fn only_a_write_that_unwritten_extents_keep_in_an_overloaded_journal_has_to_grow() {
    let plan = Plan::new(1.0, 8 * KIB, None);
    let unwritten = |bytes| Candidate { is_unwritten: true, ..candidate(bytes) };
    assert!(plan.must_grow(unwritten(16 * KIB)));
    assert!(!plan.must_grow(unwritten(20 * KIB)));
    assert!(!plan.must_grow(unwritten(KIB)));
    assert!(!plan.must_grow(candidate(8 * KIB)));
    assert!(!Plan::new(0.05, 8 * KIB, None).must_grow(unwritten(16 * KIB)), "a probe must not show in p99");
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
    let acknowledged = |appended_bytes| Traffic { appended_bytes, ..Traffic::default() };
    // A write can start in one window and be acknowledged in the next.
    assert_eq!(report(Traffic { direct_bytes: 16_000, ..Traffic::default() }), None);
    assert_eq!(report(acknowledged(16_000)), Some(WriteRoute::Direct));
    assert_eq!(report(acknowledged(57)), Some(WriteRoute::Direct));
    assert_eq!(report(acknowledged(16_000)), Some(WriteRoute::Journal));
    assert_eq!(report(Traffic { spilled_bytes: 16_000, ..acknowledged(16_000) }), Some(WriteRoute::Spill));
    assert_eq!(report(acknowledged(1 << 20)), Some(WriteRoute::Journal));
}
