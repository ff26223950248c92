//! What the journal costs in writes, memory and space, and what happens at its limits.

use crate::fixture::*;
use strandline::config::ConfigError;
use strandline::{AppendError, Config, Store, SyncMode};
use strandline_disk::OperationKind;
use strandline_disk::sim::{FaultEffect, Times};
use strandline_tests::real::temp_dir;

#[test]
fn a_commit_of_many_logs_is_one_disk_operation() {
    let logs: Vec<_> = (0..20).collect();
    for (sync, operations) in [(SyncMode::Auto, 1), (SyncMode::Dsync, 20)] {
        let mut sim = Sim::new(large_journal(Config { sync, ..config() }), logs.len());
        sim.commit(&logs, 1);
        sim.advance_secs(1);
        let before = sim.world.operations();
        sim.commit(&logs, 5);
        assert_eq!(sim.world.operations() - before, 5 * operations, "{sync:?}");
        sim.assert_durable();
    }
}

#[test]
fn frames_grow_with_the_bytes_in_flight() {
    let (arena_bytes, world, logs) = (8 << 20, world(), Vec::from_iter(0..32));
    world.set_pool_bytes(arena_bytes);
    let config = Config {
        arena_bytes,
        segment_bytes: 4 << 20,
        commit_bytes_max: 1 << 20,
        outstanding_max: 128,
        outstanding_bytes_max: 4 << 20,
        ..config()
    };
    let mut sim = Sim::open(world, large_journal(config).journal_bytes(8 << 20), vec![History::default(); logs.len()]);
    sim.commit(&logs, 1);
    let before = frames(&sim.world).len();
    for append in Vec::from_iter((0..96).map(|count| sim.send(count % logs.len(), 12_000))) {
        sim.finish(append).expect("an append");
    }
    assert!((2..=4).contains(&(frames(&sim.world).len() - before)), "{} frames", frames(&sim.world).len() - before);
    sim.assert_durable();
}

#[test]
fn an_idle_log_is_written_back_by_age() {
    let mut sim = Sim::new(large_journal(config()), 1);
    sim.commit(&[0], 3);
    sim.advance_secs(1);
    assert_eq!(in_segments(&sim.world, 0), 0);
    sim.advance_secs(60);
    sim.reopen_with_loss(without(sim.power_cut(), RING)).check().expect("the segment has everything");
}

#[test]
fn an_idle_log_does_not_pin_the_journal() {
    let mut sim = Sim::new(small_journal(config()), 2);
    sim.commit(&[0], 1);
    assert_eq!(in_segments(&sim.world, 0), 0);
    sim.wrap_journal(1);
    assert_eq!(in_segments(&sim.world, 0), 1);
    sim.assert_durable();
}

/// Sends 200 records of 1,000 bytes while write-back hangs, and returns how many are acknowledged meanwhile.
fn acknowledged_without_write_back(options: Config) -> u64 {
    let mut sim = Sim::write_through(options, 4);
    for kind in [OperationKind::Sync, OperationKind::DurableWrite] {
        inject(&sim.world, kind, "/data.", FaultEffect::Delay(5_000), Times::Forever);
    }
    let mut appends = Vec::new();
    for index in 0..200 {
        appends.push(sim.send(index % 4, 1_000));
        if index % 4 == 3 {
            (0..4).for_each(|_| sim.turn());
        }
    }
    sim.advance_secs(0);
    let acknowledged = sim.logs.iter().map(|log| log.latest().0).sum();
    sim.check().expect("reads go on");
    sim.world.clear_faults();
    appends.into_iter().for_each(|append| sim.finish(append).expect("it only had to wait"));
    sim.assert_durable();
    acknowledged
}

#[test]
fn a_full_journal_or_write_back_buffer_makes_appends_wait() {
    assert_eq!(acknowledged_without_write_back(large_journal(config())), 200);
    for options in [small_journal(config()), large_journal(config()).write_back_bytes(64 << 10)] {
        let acknowledged = acknowledged_without_write_back(options);
        assert!((10..=66).contains(&acknowledged), "{acknowledged} kB within a limit of 64 KiB");
    }
}

#[test]
fn replay_streams_a_large_journal_within_the_write_back_budget() {
    let mut sim = Sim::new(large_journal(Config { segment_bytes: 1 << 20, ..config() }).journal_bytes(4 << 20), 8);
    (0..96).for_each(|index| sim.append(index % 8, 15_000).expect("an append"));
    assert_eq!(in_segments(&sim.world, 0), 0);
    // What is written between two reads of the journal was in memory at once.
    let [small, large] = [64 << 10, 4 << 20].map(|budget| {
        let world = sim.power_cut();
        world.keep_trace(true);
        let mut next = Sim::open(world, sim.options().write_back_bytes(budget), sim.histories.clone());
        let trace = next.world.trace();
        next.check().expect("nothing is lost");
        let written = |line: &String| {
            let (from, rest) =
                line.strip_prefix("start")?.split_once(" Write t")?.1.split_once(" at ")?.1.split_once("..")?;
            Some(rest.split_once(' ')?.0.parse::<u64>().ok()? - from.parse::<u64>().ok()?)
        };
        trace.split(|line| line.contains(RING)).map(|lines| lines.iter().filter_map(written).sum::<u64>()).max()
    });
    assert!(small < Some(320 << 10) && large > Some(96 * 15_000), "{small:?}, {large:?}");
}

#[test]
fn on_a_full_disk_the_store_rejects_appends_and_still_opens_reads_and_deletes() {
    let mut sim = Sim::new(large_journal(config()), 2);
    sim.commit(&[0, 1], 2);
    sim.world.set_capacity(1 << 30);
    sim.world.set_capacity((1 << 30) - sim.world.free_bytes());
    let error = (0..100).find_map(|_| sim.append(0, 5_000).err());
    assert!(matches!(error, Some(AppendError::DiskFull { .. })), "{error:?}");
    assert_eq!(in_segments(&sim.world, 1), 0);
    for world in [sim.killed(), sim.power_cut()] {
        let mut next = sim.reopen(world);
        next.check().expect("space for write-back was reserved");
        assert_eq!(next.world.free_bytes(), 0);
        next.delete(0);
        next.advance_secs(2);
        assert!(next.world.free_bytes() > 0);
        next.commit(&[1], 1);
        next.check_log(1).expect("the other log is whole");
    }
}

#[test]
fn invalid_sizes_are_rejected_before_anything_is_created() {
    let directory = temp_dir();
    let root = directory.path().join("store");
    let journal = |bytes| Config::new(&root).journal_bytes(bytes);
    let buffer = |bytes| Config::new(&root).write_back_bytes(bytes);
    let journals =
        [0, 60 << 10, (64 << 10) + 1, (64 << 30) + 4096, u64::MAX].map(|bytes| (journal(bytes), "journal_bytes"));
    let buffers = [0, (16 << 10) - 1, (64 << 30) + 1].map(|bytes| (buffer(bytes), "write_back_bytes"));
    for (options, name) in journals.into_iter().chain(buffers) {
        let error = Store::open(options).map(drop).expect_err("an invalid size").to_string();
        assert!(error.contains(name) && !root.exists(), "{error}");
    }
    for (journal_bytes, buffer_bytes) in [(64 << 10, 16 << 10), (64 << 30, 64 << 30)] {
        let checked = journal(journal_bytes).write_back_bytes(buffer_bytes).check().expect("within the limits");
        assert_eq!((checked.journal_bytes(), checked.write_back_bytes()), (Some(journal_bytes), buffer_bytes));
    }
    let checked = large_journal(Config { shards: 0, ..config() }).check();
    assert!(matches!(checked, Err(ConfigError::OutOfRange { field: "shards", .. })), "{checked:?}");
}
