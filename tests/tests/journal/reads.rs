//! Reads, time lookups and snapshots do not depend on whether a batch has been written back.

use crate::fixture::*;
use strandline::config::DESCRIPTORS_MIN;
use strandline::{Config, Offset, Time};
use strandline_tests::harness::snapshot::restored;

pub(crate) fn check_reads_and_lookups(sim: &mut Sim, log: usize) {
    let (sent, batches) = (sim.histories[log].sent.clone(), sim.read(log, Offset(0), 1).expect("a read"));
    for (offset, batch) in batches.iter().enumerate() {
        for bytes in [1, 2_500, 9_000, 64 << 10] {
            assert_eq!(serials(&sim.read(log, batch.first(), bytes).expect("a read")), sent[offset..]);
        }
        for later in [0, 1] {
            for time in [Time::Client(sent[offset] + later as i64), Time::Store(batch.store_time_ms() + later)] {
                assert_eq!(sim.wait(sim.logs[log].offset_at(time)), Ok(batch.first().plus(later)), "{time:?}");
            }
        }
    }
    assert_eq!(batches.len(), sent.len());
}

#[test]
fn reads_and_lookups_cross_from_the_segment_into_the_backlog() {
    for (logs, tail_cache_bytes, descriptors_max) in [(2, 0, None), (2, 8_000, None), (20, 0, Some(DESCRIPTORS_MIN))] {
        for written_back in [0, 1, 13] {
            let options =
                large_journal(Config { tail_cache_bytes, descriptors_max, ..config() }).journal_bytes(2 << 20);
            let mut sim = Sim::new(options, logs);
            for count in 1..=20 {
                sim.world.let_pass(2);
                sim.read(0, Offset(0), 64 << 10).expect("a read"); // Only logs with readers are cached.
                sim.commit(&Vec::from_iter(0..logs), 1);
                if count == written_back {
                    (0..logs).for_each(|log| sim.write_back(log));
                    sim.advance_secs(1); // The next write-back then starts with a durable marker.
                }
            }
            let closed = (0..logs).find(|log| sim.world.holders(&format!("t{log}-r0-s0/data.0")).is_empty());
            assert_eq!(closed.is_some(), descriptors_max.is_some());
            let log = closed.unwrap_or(0);
            check_reads_and_lookups(&mut sim, log);
            assert_eq!(in_segments(&sim.world, log), written_back);
            sim.write_back(log);
            check_reads_and_lookups(&mut sim, log);
        }
    }
}

#[test]
fn a_snapshot_has_the_records_that_were_only_in_the_journal() {
    let mut live = Sim::new(large_journal(config()), 2);
    live.commit(&[0, 1], 5);
    assert_eq!(in_segments(&live.world, 0), 0);
    for mut sim in [live.reopen(live.killed()), live] {
        assert!(sim.machine.snapshot("backup", &[0, 1]).expect("turns").expect("a snapshot").is_empty());
        let copy = restored(&sim.power_cut(), "backup").expect("a complete snapshot");
        assert!(paths(&copy, RING).is_empty());
        sim.reopen(copy).check().expect("the snapshot has everything");
    }
}

#[test]
fn a_slow_lookup_skips_no_segment_that_has_rolled_meanwhile() {
    use strandline_disk::sim::{FaultEffect, Times};
    let mut sim = Sim::new(large_journal(config()), 1);
    sim.commit(&[0], 1);
    sim.wait(sim.logs[0].seal()).expect("sealed");
    sim.commit(&[0], 1);
    // From here on, a lookup has to read the first segment's footer.
    let mut sim = sim.reopen(sim.power_cut());
    inject(&sim.world, strandline_disk::OperationKind::Read, "t0-r0-s0", FaultEffect::Delay(2_000), Times::Once);
    let mut lookup = sim.logs[0].offset_at(Time::Client(sim.next_serial()));
    for _ in 0..2 {
        sim.wait(sim.logs[0].seal()).expect("sealed");
        sim.commit(&[0], 1);
    }
    assert_eq!(poll(&mut lookup), None);
    assert_eq!(sim.wait(lookup), Ok(Offset(2)));
}
