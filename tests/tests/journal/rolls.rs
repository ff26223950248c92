//! A roll waits until its log's journalled batches are written back, so write-back starts ahead of it.

use crate::fixture::*;
use strandline::Config;

#[test]
fn little_is_left_to_write_back_when_a_log_rolls() {
    let mut sim = Sim::new(large_journal(Config { segment_bytes: 1 << 20, ..config() }).journal_bytes(8 << 20), 2);
    let mut backlog = 0;
    while sim.machine.running().queues[0].counters.rolls.load(std::sync::atomic::Ordering::Relaxed) <= 2 {
        backlog = sim.histories[0].acknowledged - in_segments(&sim.world, 0);
        (0..2).for_each(|log| sim.append(log, 8_000).expect("an append"));
    }
    assert!(sim.histories[0].acknowledged > 100 && backlog * 8_000 < 192 << 10, "{backlog} records");
    sim.assert_durable();
}
