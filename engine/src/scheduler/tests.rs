//! Tests of when background I/O may start, on a simulated clock.

use super::*;
use crate::config::Config;
use futures_util::future::{Either, select};
use std::pin::pin;
use strandline_disk::sim::{SimDisk, SimWorld, drive};

const MS: u64 = 1_000_000;

/// A scheduler that is busy throughout.
fn busy(config: &Config) -> (Arc<Scheduler>, SimDisk) {
    let scheduler = Arc::new(Scheduler::new(&config.clone().check().expect("valid settings")));
    scheduler.busy_until_ns.store(u64::MAX, Relaxed);
    scheduler.producing_until_ns.store(u64::MAX, Relaxed);
    (scheduler, SimWorld::new(1).open())
}

/// Runs 200 pieces of compaction while `gap_count` gaps between commits occur. Returns how many started in one, and the
/// time taken.
fn compact(cap: u64, gap_count: u64) -> (usize, u64) {
    let (scheduler, disk) = busy(&Config { compaction_bytes_per_second: Some(cap), ..Config::new("store") });
    let started_ns = disk.now().boot_ns;
    let gap_ns = Cell::new(0);
    let commits = pin!(async {
        for _ in 0..gap_count {
            gap_ns.set(disk.now().boot_ns);
            scheduler.gaps.begin(gap_ns.get());
            transfer::sleep(&disk, Duration::from_micros(370)).await.expect("a sleep");
        }
        std::future::pending::<()>().await;
    });
    let pieces = pin!(async {
        let mut in_gaps = 0;
        for _ in 0..200 {
            let permit = scheduler.admit(&disk, Class::Compaction, 128 * KIB, || false).await;
            in_gaps += usize::from(permit.started_ns == gap_ns.get());
        }
        in_gaps
    });
    let Either::Right((in_gaps, _)) = drive(&disk, select(commits, pieces)) else { unreachable!() };
    (in_gaps, disk.now().boot_ns - started_ns)
}

#[test]
fn pieces_start_in_gaps_and_reach_their_cap_with_or_without_them() {
    for (cap, gap_count, expected) in [(25, u64::MAX, 190..=200), (125, u64::MAX, 190..=200), (125, 10, 1..=10)] {
        let (in_gaps, took_ns) = compact(cap * MIB, gap_count);
        assert!(expected.contains(&in_gaps), "{in_gaps} at {cap} MiB/s");
        let least_ns = need::duration_ns(199 * 128 * KIB, cap * MIB);
        assert!((least_ns..least_ns * 11 / 10).contains(&took_ns), "{took_ns} at {cap} MiB/s");
    }
}

#[test]
fn without_appends_only_a_chosen_cap_slows_compaction() {
    for (cap, is_capped) in [(COMPACTION_RATE_DEFAULT, false), (COMPACTION_RATE_DEFAULT + MIB, true)] {
        let (scheduler, disk) = busy(&Config { compaction_bytes_per_second: Some(cap), ..Config::new("store") });
        scheduler.busy_until_ns.store(0, Relaxed);
        let started_ns = disk.now().boot_ns;
        for _ in 0..3 {
            drop(drive(&disk, scheduler.admit(&disk, Class::Compaction, cap, || false)));
        }
        assert_eq!(disk.now().boot_ns - started_ns >= 2_000 * MS, is_capped, "at {cap} bytes a second");
    }
}

#[test]
fn a_piece_waits_out_congestion_but_not_a_lull_or_a_lasting_load() {
    for (commits_for_us, expected_ms) in [(0, 1), (1_500, 3), (99_000, 4)] {
        let (scheduler, disk) = busy(&Config::new("store"));
        let started_ns = disk.now().boot_ns;
        scheduler.gaps.begin(started_ns);
        scheduler.busy_until_ns.store(started_ns + commits_for_us * 1_000 + IDLE_NS, Relaxed);
        let wait = scheduler.sleep_into(&disk, &scheduler.gaps, started_ns, started_ns..u64::MAX, || false);
        assert_eq!((drive(&disk, wait) - started_ns) / MS, expected_ms);
    }
}

#[test]
fn with_a_high_surplus_only_work_near_its_cap_waits_for_gaps() {
    let (scheduler, _) = busy(&Config::new("store"));
    let timeline = &mut scheduler.state().timeline;
    let quiet = observer::Tally { appends: 100, total_ns: MS, capped_ns: MS, late: 0 };
    for now_ns in (1..=210).map(|window| window * 20 * MS) {
        timeline.budget.note_activity(Class::Removal, now_ns);
        timeline.budget.note_wait();
        timeline.budget.observe(observer::Latency { quiet, disturbed: quiet }, now_ns);
    }
    let waits = [Class::Compaction, Class::Scrub, Class::ColdRead].map(|class| {
        timeline.lane(class).charge_cap(KIB, 4_100 * MS);
        let ticket = timeline.request(class, MIB, &mut Need::default(), 4_200 * MS);
        !timeline.start_time(&ticket, 4_200 * MS).is_empty()
    });
    assert_eq!(waits, [true, false, false]);
}

#[test]
fn only_a_running_job_under_the_default_cap_recovers_a_second_of_lost_time() {
    for (is_soft, idle_ms, expected) in [(true, 0, 101), (true, 50, 1), (false, 0, 1)] {
        let mut lane = Lane::new(0..=0, Some(MIB), Some(100 * MIB)).with_soft_cap(is_soft);
        let now_ns = 9_000 * MS;
        lane.finished_ns = now_ns - idle_ms * MS;
        assert_eq!((0..999).take_while(|_| lane.charge_cap(MIB, now_ns) <= now_ns).count(), expected);
    }
}

#[test]
fn only_a_commit_of_the_usual_speed_leaves_a_gap() {
    let (scheduler, _) = busy(&Config::new("store"));
    let mut observer = Observer::default();
    let mut commit = |latencies_ms: &[u64]| {
        for ms in latencies_ms {
            observer.note(Arrival::new((99 - ms) * MS, true), 99 * MS);
        }
        scheduler.note_commit(&mut observer, 98 * MS, 99 * MS);
        observer.take_acks_were_prompt()
    };
    assert_eq!([commit(&[4]), commit(&[]), commit(&[7, 4]), commit(&[5])], [true, false, false, true]);
}

#[test]
fn reads_stay_paced_between_bursts_but_not_after_steady_or_rare_commits() {
    for (pause_ms, is_paced) in [(5, false), (100, true), (400, false)] {
        let scheduler = Scheduler::default();
        for at_ns in [0, pause_ms * MS] {
            scheduler.note_production(at_ns, at_ns);
        }
        assert_eq!([20, 99, 260].map(|ms| scheduler.paces_reads((pause_ms + ms) * MS)), [true, is_paced, false]);
    }
}

#[test]
fn commits_of_offsets_pace_background_work_but_not_reads() {
    let scheduler = Scheduler::new(&Config::new("store").check().expect("valid settings"));
    scheduler.note_commit(&mut Observer::default(), MS, MS);
    assert!(scheduler.is_paced(Class::Removal, 2 * MS) && !scheduler.paces_reads(2 * MS));
}

#[test]
fn appends_behind_unpaced_reads_are_not_quiet() {
    let scheduler = Scheduler::default();
    scheduler.note_unpaced_read(100 * MS..110 * MS);
    assert!((120 * MS..130 * MS).contains(&scheduler.quiet_from_ns.load(Relaxed)));
}

#[test]
fn a_cancelled_wait_takes_no_gap() {
    let gaps = Gaps::default();
    let disk = SimWorld::new(1).open();
    let wait = |from_ns| transfer::begin(gaps.first_in(&disk, from_ns..u64::MAX / 2));
    let _kept = wait(9);
    drop(wait(5));
    assert_eq!([5, 9, 10].map(|now_ns| gaps.begin(now_ns)), [false, true, false]);
}

#[test]
fn deferred_work_starts_once_it_is_needed_or_appends_stop() {
    for (needed_ms, idle_ms, expected_ms) in [(999, 999, 250), (100, 999, 100), (999, 40, 40), (0, 999, 0)] {
        let (scheduler, disk) = busy(&Config::new("store"));
        let started_ns = disk.now().boot_ns;
        let elapsed_ms = || (disk.now().boot_ns - started_ns) / MS;
        scheduler.busy_until_ns.store(started_ns + idle_ms * MS, Relaxed);
        drive(&disk, scheduler.defer(&disk, Class::Removal, 250 * MS, || elapsed_ms() >= needed_ms));
        assert_eq!(elapsed_ms(), expected_ms);
    }
}

#[test]
fn slow_reads_shrink_their_pieces_only_as_far_as_the_budget_asks() {
    for (budget_us, expected_kib) in [(200, 64), (1_000, 128), (9_000, 128)] {
        let (scheduler, _) = busy(&Config { removal_budget: Duration::from_micros(budget_us), ..Config::new("store") });
        let size = || scheduler.read_bytes(Need::default(), 0);
        for took_ns in [[0; 40], [9 * MS; 40]].concat() {
            let bytes = size();
            scheduler.state().timeline.lane(Class::ColdRead).adapt(bytes, took_ns, MS);
        }
        assert_eq!(size(), expected_kib * KIB);
    }
}

#[test]
fn a_piece_that_wakes_late_for_its_gap_does_not_wait_for_another() {
    let (scheduler, disk) = busy(&Config::new("store"));
    let now_ns = disk.now().boot_ns;
    scheduler.gaps.begin(now_ns);
    let wait = transfer::begin(scheduler.sleep_into(&disk, &scheduler.gaps, now_ns, now_ns..u64::MAX, || false));
    assert!(scheduler.gaps.begin(now_ns));
    drive(&disk, transfer::sleep(&disk, Duration::from_millis(2))).expect("a sleep");
    assert_eq!((drive(&disk, wait) - now_ns) / MS, 2);
}

#[test]
fn small_reads_are_not_paced() {
    let (scheduler, _) = busy(&Config::new("store"));
    assert_eq!([16, 32, 128].map(|kib| scheduler.paces_read_of(kib << 10, 0)), [false, true, true]);
}

#[test]
fn erasure_needs_the_rate_that_meets_its_deadline_and_then_none() {
    const SECOND: u64 = 1_000_000_000;
    let mut deadline = need::Deadline::new(Some(SECOND));
    deadline.add(256 * MIB, 3 * SECOND);
    deadline.add(128 * MIB, 4 * SECOND);
    assert_eq!([4, 5, 6, 8].map(|at| deadline.rate(at * SECOND) / MIB), [384, 384, 128, 0]);
    let mut without = need::Deadline::new(None);
    without.add(MIB, 0);
    assert_eq!(without.rate(0), 0);
}
