//! A roll waits until its log's journalled batches are written back, so write-back starts ahead of it.

use crate::fixture::*;
use strandline::Config;

#[test]
fn little_is_left_to_write_back_when_a_log_rolls() {
    let options = || large_journal(Config { segment_bytes: 1 << 20, ..config() }).journal_bytes(8 << 20);
    // With a write cache, write-back hurries less.
    for (mut sim, bytes_max) in [(Sim::write_through(options(), 2), 192 << 10), (Sim::new(options(), 2), 256 << 10)] {
        let mut backlog = 0;
        while sim.machine.running().queues[0].counters.rolls.load(std::sync::atomic::Ordering::Relaxed) <= 2 {
            backlog = sim.histories[0].acknowledged - in_segments(&sim.world, 0);
            (0..2).for_each(|log| sim.append(log, 8_000).expect("an append"));
        }
        assert!(sim.histories[0].acknowledged > 100 && backlog * 8_000 < bytes_max, "{backlog} records");
        sim.assert_durable();
    }
}
