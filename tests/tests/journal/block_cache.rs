//! The block cache and read-ahead save disk reads and change no result.

use crate::fixture::*;
use strandline::{Config, Offset};
use strandline_testkit::Random;

fn options(cache_bytes: usize) -> Config {
    small_journal(Config { segment_bytes: 128 << 10, ..config() }).block_cache_bytes(cache_bytes)
}

fn segment_reads(sim: &Sim) -> usize {
    traced(&sim.world, &["start", "Read", "/data."])
}

/// The records of each response, while a log is appended to, read, truncated, trimmed and recreated.
fn responses(seed: u64, cache_bytes: usize) -> (Vec<Vec<i64>>, usize) {
    let (mut sim, mut random, mut responses) = (Sim::new(options(cache_bytes), 1), Random::new(seed), Vec::new());
    sim.world.keep_trace(true);
    for _ in 0..150 {
        let (start, end) = (sim.logs[0].earliest().0, sim.logs[0].latest().0);
        let offset = start + random.below_u64(end - start + 1);
        match random.below_u64(20) {
            0..=1 => sim.truncate(0, offset as usize),
            2 => drop(sim.wait(sim.logs[0].trim(Offset(offset))).expect("a trim")),
            3 if random.below_u64(4) == 0 => sim.recreate(0),
            4..=10 => (0..12).for_each(|_| sim.append(0, 1 + random.below_u64(5_000) as usize).expect("an append")),
            _ => {
                sim.write_back(0); // Reads from the write-back buffer are split differently from segment reads.
                let (mut next, bytes) = (Offset(offset), 1 + random.below_u64(40_000) as usize);
                while next.0 < end {
                    let read = sim.wait(sim.logs[0].read(next, bytes)).expect("a read");
                    assert_eq!(serials(&read.batches), sim.histories[0].sent[next.0 as usize..read.next.0 as usize]);
                    responses.push(serials(&read.batches));
                    next = read.next;
                }
            }
        }
    }
    (responses, segment_reads(&sim))
}

#[test]
fn results_are_the_same_with_any_cache_size() {
    for seed in 0..4 {
        let [none, tiny, large] = [0, 64 << 10, 64 << 20].map(|bytes| responses(seed, bytes));
        assert!(none.0.len() > 50 && none.0 == tiny.0 && none.0 == large.0, "seed {seed}");
        assert!(large.1 < none.1, "seed {seed}: {} reads with the cache, {} without", large.1, none.1);
    }
}

#[test]
fn a_consumer_that_takes_turns_over_many_logs_is_read_ahead_across_segments() {
    const LOGS: usize = 100;
    let mut sim = Sim::new(options(256 << 20), LOGS);
    for log in 0..LOGS {
        (0..20).for_each(|_| sim.append(log, 15_000).expect("an append"));
    }
    sim.machine.close().expect("a clean close");
    let mut sim = sim.reopen(sim.power_cut());
    for round in 0..20 {
        for log in 0..LOGS {
            let mut reading = sim.logs[log].read(Offset(round), 16_000);
            sim.turn_shard(0);
            // A read from the disk takes more than one turn.
            let at_once = poll(&mut reading);
            assert_eq!(at_once.is_some(), round > 0, "log {log}, offset {round}");
            let read = at_once.unwrap_or_else(|| sim.wait(reading)).expect("a read");
            assert_eq!(serials(&read.batches), [sim.histories[log].sent[round as usize]]);
            (0..4).for_each(|_| sim.turn());
        }
    }
}
