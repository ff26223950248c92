//! Append latency in virtual time, on a simulated drive with one queue, under loads that arrive by themselves.

use crate::fixture::*;
use std::collections::VecDeque;
use std::time::Duration;
use strandline::{Appending, Config, Level, Offset, WriteRoute};
use strandline_testkit::Random;

const LOGS: usize = 32;
const BATCH_BYTES: usize = 16_000;
const MS: u64 = 1_000_000;
/// An NVMe drive that is slowed forty times. A lone batch takes it 1.2 ms.
const BANDWIDTH: u64 = 50 << 20;
const REQUESTS: u64 = 5_000;
const LATENCY: Duration = Duration::from_micros(800);

struct Run {
    sim: Sim,
    random: Random,
    level: Level,
    /// For each log: the appends in flight, and the ends of those that are acknowledged but not durable, with their times.
    sent: Vec<VecDeque<(u64, Appending)>>,
    accepted: Vec<VecDeque<(u64, Offset)>>,
    latencies_ns: Vec<u64>,
    oldest_accepted_ns: u64,
}

impl Run {
    fn new(route: WriteRoute) -> Run {
        Run::with_blocks(route, 4 << 10)
    }

    /// The last log gets no load.
    fn with_blocks(route: WriteRoute, block_bytes: usize) -> Run {
        let config = Config { segment_bytes: 2 << 20, tail_cache_bytes: 0, ..Config::new("sim") };
        let world = world();
        world.set_pool_bytes(config.arena_bytes);
        world.report_write_through();
        world.report_block_bytes(block_bytes);
        let options = config.journal_bytes(64 << 20).write_back_bytes(20 << 20).write_route(route);
        let mut sim = Sim::open(world, options, vec![History::default(); LOGS + 1]);
        sim.world.set_speed(BANDWIDTH, REQUESTS, LATENCY);
        sim.commit(&Vec::from_iter(0..=LOGS), 1);
        Run {
            sim,
            random: Random::new(1),
            level: Level::Durable,
            sent: (0..LOGS).map(|_| VecDeque::new()).collect(),
            accepted: vec![VecDeque::new(); LOGS],
            latencies_ns: Vec::new(),
            oldest_accepted_ns: 0,
        }
    }

    fn now_ns(&self) -> u64 {
        self.sim.world.now().boot_ns
    }

    /// Sends batches to random logs at this percentage of the bandwidth. Returns their p99 in ms.
    fn offer(&mut self, percent: u64, ms: u64) -> u64 {
        let mean_gap_ns = 1e11 * BATCH_BYTES as f64 / (percent * BANDWIDTH) as f64;
        let mut due_ns = self.now_ns();
        let end_ns = due_ns + ms * MS;
        self.latencies_ns.clear();
        while self.now_ns() < end_ns {
            while due_ns <= self.now_ns() {
                let log = self.random.below(LOGS);
                let batch = self.sim.batch(log, BATCH_BYTES);
                self.sent[log]
                    .push_back((due_ns, self.sim.logs[log].append_with(batch, self.level).expect("admitted")));
                due_ns += (-((1 + self.random.below(1_000)) as f64 / 1_000.0).ln() * mean_gap_ns) as u64;
            }
            self.turn();
        }
        self.latencies_ns.sort_unstable();
        self.latencies_ns[self.latencies_ns.len() * 99 / 100] / MS
    }

    fn turn(&mut self) {
        for _ in 0..3 {
            self.sim.turn_shard(0);
        }
        let now_ns = self.now_ns();
        for log in 0..LOGS {
            while let Some((due_ns, append)) = self.sent[log].front_mut()
                && let Some(receipt) = poll(append)
            {
                self.latencies_ns.push(now_ns - *due_ns);
                self.accepted[log].push_back((now_ns, receipt.expect("an append").end));
                self.sent[log].pop_front();
            }
            while let Some((since_ns, end)) =
                self.accepted[log].pop_front_if(|(_, end)| *end <= self.sim.logs[log].latest())
            {
                self.oldest_accepted_ns = self.oldest_accepted_ns.max(now_ns - since_ns);
                self.sim.histories[log].acknowledged = end.0 as usize;
            }
        }
    }

    fn drain(&mut self) {
        while self.sent.iter().any(|sent| !sent.is_empty()) {
            self.turn();
        }
    }

    /// How many ms an append takes.
    fn time(&mut self, mut append: Appending) -> u64 {
        let started_ns = self.now_ns();
        loop {
            self.turn();
            if let Some(result) = poll(&mut append) {
                result.expect("an append");
                return (self.now_ns() - started_ns) / MS;
            }
        }
    }
}

#[test]
fn a_load_that_the_journal_cannot_carry_moves_to_direct_writes() {
    let [journal, auto] = [WriteRoute::Journal, WriteRoute::Auto].map(|route| {
        let mut run = Run::new(route);
        run.offer(25, 500);
        [run.offer(68, 3_000), run.offer(68, 500)]
    });
    assert!(journal[0] > 300 && journal[1] > 300, "{journal:?} ms");
    assert!(auto[0] <= 75 && auto[1] <= 15, "{auto:?} ms");
}

#[test]
fn write_back_and_rolls_do_not_flood_the_queue() {
    let p99 = Run::new(WriteRoute::Journal).offer(30, 3_000);
    assert!(p99 <= 20, "{p99} ms");
}

#[test]
fn neither_a_quiet_log_nor_a_replica_waits_for_more_batches() {
    let mut run = Run::new(WriteRoute::Direct);
    run.offer(80, 1_000);
    run.drain();
    let batch = run.sim.batch(LOGS, 100);
    let quiet = run.time(run.sim.logs[LOGS].append(batch).expect("admitted"));
    let batch = run.sim.batch(0, 4_000);
    let replica =
        run.time(run.sim.logs[0].follow_with(run.sim.logs[0].latest(), batch, Level::Durable).expect("admitted"));
    let batch = run.sim.batch(1, 4_000);
    let busy = run.time(run.sim.logs[1].append(batch).expect("admitted"));
    assert!(quiet <= 2 && replica <= 2 && busy >= 4, "{quiet}, {replica} and {busy} ms");
}

#[test]
fn the_flush_interval_bounds_the_age_of_accepted_appends_under_overload() {
    for route in [WriteRoute::Auto, WriteRoute::Journal, WriteRoute::Direct] {
        let mut run = Run::new(route);
        run.level = Level::Accepted;
        assert_eq!(run.offer(20, 300), 0, "with bandwidth to spare, nothing waits for a write");
        run.offer(130, 600);
        run.oldest_accepted_ns = 0;
        assert!(run.offer(130, 400) > 100, "it is no overload");
        assert!(run.oldest_accepted_ns <= 100 * MS, "{} ms on {route:?}", run.oldest_accepted_ns / MS);
        run.sim.reopen(run.sim.power_cut()).check().expect("nothing is lost");
    }
}

#[test]
fn a_stalled_drive_stops_the_acknowledgement_of_accepted_appends() {
    let mut run = Run::new(WriteRoute::Auto);
    run.level = Level::Accepted;
    run.offer(20, 300);
    run.sim.world.set_speed(BANDWIDTH, REQUESTS, Duration::from_secs(1));
    run.offer(20, 800);
    let at_risk = run.accepted.iter().map(VecDeque::len).sum::<usize>() * BATCH_BYTES;
    assert!(at_risk < 2 << 20, "{at_risk} bytes");
    run.sim.world.set_speed(BANDWIDTH, REQUESTS, LATENCY);
    run.drain();
}

#[test]
fn a_producer_with_one_append_in_flight_stops_waiting_for_more() {
    let mut run = Run::new(WriteRoute::Direct);
    run.offer(80, 1_000);
    run.drain();
    let mut times = Vec::new();
    for _ in 0..20 {
        let (_, append) = run.sim.send(0, 7_000);
        times.push(run.time(append));
    }
    assert!(times[0] >= 4 && times[16..].iter().all(|ms| *ms <= 2), "{times:?}");
}

#[test]
fn small_writes_to_new_files_keep_to_the_journal_if_blocks_are_large() {
    for (block_bytes, in_segment) in [(4 << 10, 2), (64 << 10, 0)] {
        let mut sim = Run::with_blocks(WriteRoute::Direct, block_bytes).sim;
        sim.append(0, BATCH_BYTES).expect("durable");
        assert_eq!(in_segments(&sim.world, 0), in_segment);
    }
}

#[test]
fn logs_that_fill_together_roll_at_different_times() {
    let mut sim = Run::new(WriteRoute::Auto).sim;
    let mut before = LOGS as u64 + 1;
    for quarter in 0..4 {
        for log in (0..LOGS).cycle().take(4 * LOGS) {
            sim.append(log, 128 << 10).expect("durable");
        }
        let rolls = sim.machine.running().queues[0].counters.rolls.load(std::sync::atomic::Ordering::Relaxed);
        assert!((1..LOGS as u64 / 2).contains(&(rolls - before)), "{} in quarter {quarter}", rolls - before);
        before = rolls;
    }
}
