//! Appends that bypass the journal: small ones are coalesced into one direct write while disk bandwidth is scarce, and
//! large ones are written from the producer's buffer.

use crate::fixture::*;
use std::time::Duration;
use strandline::config::Sabotage;
use strandline::{AppendError, Config, Level, Offset, Store, SyncMode, WriteRoute};
use strandline_disk::sim::{FaultEffect, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_tests::real::{append, log_of, small, temp_dir};

const LOGS: [usize; 4] = [0, 1, 2, 3];
const LARGE_BYTES: usize = 140_000;

fn direct(config: Config) -> Config {
    large_journal(Config { flush_interval: Duration::from_millis(100), flush_bytes: 64 << 10, ..config })
        .write_route(WriteRoute::Direct)
}

/// A store that recently had 84 KB of appends in flight, so it holds back smaller amounts to coalesce more.
fn coalescing(options: Config) -> Sim {
    let mut sim = Sim::new(options, LOGS.len());
    for append in Vec::from_iter((0..12).map(|number| sim.send(number % LOGS.len(), 7_000))) {
        sim.finish(append).expect("an append");
    }
    sim.world.keep_trace(true);
    sim
}

fn accept(sim: &mut Sim, log: usize, count: usize) {
    for _ in 0..count {
        let batch = sim.batch(log, 900);
        let append = sim.logs[log].append_with(batch, Level::Accepted).expect("admitted");
        sim.wait(append).expect("accepted");
    }
}

fn writes(sim: &Sim) -> usize {
    traced(&sim.world, &["start", "Write", SEGMENT])
}

#[test]
fn accepted_appends_become_durable_in_one_write_within_the_flush_interval() {
    let mut sim = coalescing(direct(config()));
    accept(&mut sim, 0, 10);
    assert_eq!((writes(&sim), sim.logs[0].latest()), (0, Offset(3)));
    sim.world.let_pass(90);
    sim.advance_secs(0);
    assert_eq!((writes(&sim), sim.logs[0].latest()), (1, Offset(13)));
    assert_eq!(traced(&sim.world, &["start", "Sync", SEGMENT]), 0);
    assert_eq!(journalled(&sim.world, uid(&sim.world, SEGMENT)), [0_u64; 0]);
    sim.histories[0].acknowledged = 13;
    sim.assert_durable();
}

#[test]
fn the_newest_accepted_appends_wait_for_the_next_write_if_that_saves_padding() {
    let mut held_back = 0;
    for young in 1..=4 {
        let mut sim = coalescing(direct(config()));
        accept(&mut sim, 0, 10);
        sim.world.let_pass(80);
        accept(&mut sim, 0, young);
        sim.world.let_pass(10);
        sim.advance_secs(0);
        let end = Offset(13 + young as u64);
        assert!(writes(&sim) == 1 && sim.logs[0].latest() >= Offset(13), "the old ones must not wait");
        held_back += end.since(sim.logs[0].latest());
        sim.world.let_pass(80);
        sim.advance_secs(0);
        assert_eq!(sim.logs[0].latest(), end, "the young ones keep their own flush interval");
        sim.histories[0].acknowledged = sim.histories[0].sent.len();
        sim.assert_durable();
    }
    assert!(held_back > 0);
}

#[test]
fn a_coalesced_write_that_needs_a_sync_gets_no_second_flush_interval() {
    let mut sim = coalescing(direct(Config { sync: SyncMode::PerFile, ..config() }));
    accept(&mut sim, 0, 10);
    assert_eq!(sim.logs[0].latest(), Offset(3));
    sim.world.let_pass(90);
    sim.advance_secs(0);
    assert_eq!(sim.logs[0].latest(), Offset(13));
}

#[test]
fn whatever_needs_coalesced_appends_does_not_wait_for_the_flush_interval() {
    let ends: [fn(&mut Sim); 4] = [
        |sim| sim.append(0, 900).expect("durable"),
        |sim| sim.write_back(0),
        |sim| sim.machine.close().expect("closed"),
        |sim| {
            let batch = sim.batch(0, 900);
            let append = sim.logs[0].append_with(batch, Level::Accepted).expect("admitted");
            let receipt = sim.wait(append).expect("accepted");
            sim.wait(sim.logs[0].until_durable(&receipt, true)).expect("durable");
        },
    ];
    for end in ends {
        let mut sim =
            coalescing(direct(config()).configure(|config| config.flush_interval = Duration::from_secs(3_600)));
        accept(&mut sim, 0, 10);
        assert_eq!(writes(&sim), 0);
        end(&mut sim);
        sim.histories[0].acknowledged = sim.histories[0].sent.len();
        sim.reopen(sim.power_cut()).check().expect("all are durable");
    }
}

#[test]
fn a_log_that_coalesced_too_little_uses_the_journal() {
    let mut sim = coalescing(direct(config()));
    sim.append(0, 900).expect("durable");
    assert_eq!((writes(&sim), journalled(&sim.world, uid(&sim.world, SEGMENT))), (0, vec![4]));
}

#[test]
fn accepted_appends_coalesce_beyond_the_queue_and_give_its_slots_back() {
    const SLOTS: usize = 12;
    let config = Config { outstanding_max: SLOTS, ..config() };
    let mut sim = coalescing(direct(config).configure(|config| config.flush_interval = Duration::from_secs(10)));
    accept(&mut sim, 0, SLOTS / 2);
    sim.append(0, 900).expect("durable");
    sim.world.let_pass(200);
    sim.advance_secs(0);
    let before = writes(&sim);
    accept(&mut sim, 0, 2 * SLOTS);
    assert_eq!(writes(&sim), before);
    // Far fewer bytes than callers had outstanding before, but they would fill the queue.
    accept(&mut sim, 0, 2 * SLOTS + 1);
    assert!(writes(&sim) > before);
    sim.advance_secs(10);

    let appends = Vec::from_iter((0..SLOTS).map(|_| sim.send(0, 900)));
    let batch = sim.batch(0, 900);
    sim.logs[0].append(batch).expect_err("the queue is full");
    sim.histories[0].sent.pop();
    appends.into_iter().for_each(|append| sim.finish(append).expect("durable"));
    sim.assert_durable();
}

#[test]
fn a_failed_write_of_coalesced_appends_is_reported_and_spares_other_logs() {
    let mut sim = coalescing(direct(config()));
    inject(&sim.world, OperationKind::DurableWrite, SEGMENT, FaultEffect::Errno(Errno::IO), Times::Once);
    accept(&mut sim, 0, 10);
    let failed = sim.append(0, 900);
    assert!(matches!(failed, Err(AppendError::Failed { .. })), "{failed:?}");
    assert_eq!(sim.logs[0].latest(), Offset(3));
    sim.append(1, 8_000).expect("the other log continues");
    sim.reopen(sim.power_cut()).check().expect("nothing durable is lost");
}

#[test]
fn a_log_can_be_deleted_while_it_coalesces_appends() {
    let mut sim = coalescing(direct(config()));
    accept(&mut sim, 3, 10);
    sim.delete(3);
    sim.recreate(3);
    sim.advance_secs(1);
    sim.commit(&LOGS, 2);
    sim.assert_durable();
}

fn crash_while_routes_change(defect: Option<Sabotage>) -> Result<(), String> {
    let options = small_journal(config()).write_back_bytes(16 << 10).spill_from(Some(1)).change_route_every(Some(5));
    let mut sim = Sim::new(options.sabotage(defect), LOGS.len());
    sim.crash_points = Some(Vec::new());
    for round in 0..14 {
        accept(&mut sim, round % LOGS.len(), 1);
        for append in LOGS.map(|log| sim.send(log, [900, 3_000, 6_500][(round + log) % 3])) {
            sim.finish(append).expect("an append");
        }
    }
    sim.check_crash_points()
}

#[test]
fn a_crash_at_any_turn_loses_nothing_while_routes_change() {
    crash_while_routes_change(None).expect("nothing is lost");
    let skip_flush = Sabotage::SkipFlush;
    crash_while_routes_change(Some(skip_flush)).expect_err("the defect shows");
}

#[test]
fn without_a_write_cache_a_small_write_back_is_one_durable_write() {
    let mut sim = Sim::write_through(large_journal(config()), 2);
    sim.commit(&[0, 1], 3);
    sim.world.keep_trace(true);
    sim.write_back(0);
    let requests =
        [["start", "DurableWrite", SEGMENT], ["start", "Sync", SEGMENT]].map(|parts| traced(&sim.world, &parts));
    assert_eq!((requests, writes(&sim)), ([1, 0], 1));
    assert_eq!(in_segments(&sim.power_cut(), 0), 3);
}

/// The first batch ends on a block boundary, as every large batch does.
fn after_a_large_batch(tail_cache_bytes: usize) -> Sim {
    let config = Config {
        segment_bytes: 2 << 20,
        batch_bytes_max: 200_000,
        commit_bytes_max: 512 << 10,
        outstanding_bytes_max: 4 << 20,
        commit_depth: 4,
        tail_cache_bytes,
        ..config()
    };
    let mut sim = Sim::new(large_journal(config), 1);
    sim.append(0, LARGE_BYTES).expect("durable");
    sim
}

#[test]
fn a_large_batch_is_written_without_a_buffer_of_the_shard() {
    for tail_cache_bytes in [0, 1 << 20] {
        let mut sim = after_a_large_batch(tail_cache_bytes);
        let pool = strandline_disk::Disk::pool(&sim.machine.running().disks[0]).clone();
        let arena = Vec::from_iter(std::iter::from_fn(|| pool.take(64 << 10)));
        for append in [0, 1, 8].map(|more| sim.send(0, LARGE_BYTES + more)) {
            sim.finish(append).expect("durable");
        }
        drop(arena);
        sim.assert_durable();
    }
}

#[test]
fn a_crash_at_any_turn_loses_no_batch_that_was_written_in_place() {
    let mut sim = after_a_large_batch(0);
    sim.crash_points = Some(Vec::new());
    for sizes in [[LARGE_BYTES, LARGE_BYTES + 3], [900, LARGE_BYTES], [LARGE_BYTES, 900]] {
        for append in sizes.map(|bytes| sim.send(0, bytes)) {
            sim.finish(append).expect("durable");
        }
    }
    sim.advance_secs(1);
    sim.check_crash_points().expect("nothing is lost");
}

#[test]
fn a_failed_write_in_place_fails_the_log_and_loses_nothing() {
    let mut sim = after_a_large_batch(1 << 20);
    inject(&sim.world, OperationKind::DurableWrite, SEGMENT, FaultEffect::Errno(Errno::IO), Times::Once);
    let failed = sim.append(0, LARGE_BYTES);
    assert!(matches!(failed, Err(AppendError::Failed { .. })), "{failed:?}");
    assert_eq!(sim.logs[0].latest(), Offset(1));
    sim.assert_durable();
}

#[test]
fn the_status_counts_what_a_prescribed_route_writes() {
    for (route, expected) in [(WriteRoute::Journal, 2.0..2.4), (WriteRoute::Direct, 1.0..1.4)] {
        let root = temp_dir();
        let config = Config { segment_bytes: 4 << 20, idle_mark_after: Duration::from_secs(60), ..small(root.path()) };
        let store = Store::open(config.journal_bytes(256 << 10).write_route(route)).expect("a store");
        assert_eq!(store.write_status().route, route);
        let logs = ["a", "b"].map(|topic| log_of(&store, topic));
        for number in 0..100 {
            append(&logs[number % 2], &[7; 16_000]);
        }
        logs.iter().for_each(|log| drop(log.verify(None).wait().expect("written back")));
        let status = store.write_status();
        let amplification = status.written_bytes() as f64 / status.appended_bytes as f64;
        assert!(status.route == route && expected.contains(&amplification), "{amplification}: {status:?}");
        store.close().expect("closed");
    }
}
