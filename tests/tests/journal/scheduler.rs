//! Cold reads go in pieces while commits run, and whole otherwise.

use crate::fixture::*;
use strandline::{Config, Offset};
use strandline_disk::sim::{SimWorld, Times, What};
use strandline_disk::{Errno, Verb};

#[test]
fn a_cold_read_is_split_only_beside_commits_and_survives_a_failed_piece() {
    let config = Config {
        segment_bytes: 2 << 20,
        arena_bytes: 16 << 20,
        read_bytes_max: 1 << 20,
        tail_cache_bytes: 0,
        ..config()
    };
    let world = SimWorld::new(1);
    world.set_pool_bytes(config.arena_bytes);
    let mut sim = Sim::open(world, roomy(config).block_cache_bytes(0), vec![History::default(); 2]);
    (0..60).for_each(|_| sim.append(0, 15_000).expect("an append"));
    sim.write_back(0);
    sim.world.keep_trace(true);
    let reads = |sim: &mut Sim| {
        let before = traced(&sim.world, &["Read", SEGMENT]);
        assert_eq!(serials(&sim.read(0, Offset(0), 1 << 20).expect("readable")), sim.histories[0].sent);
        traced(&sim.world, &["Read", SEGMENT]) - before
    };
    let busy = reads(&mut sim);
    for what in [What::Short, What::Errno(Errno::IO)] {
        inject(&sim.world, Verb::Read, SEGMENT, what, Times::Once);
        reads(&mut sim);
    }
    (0..2).for_each(|_| sim.pass(1));
    let idle = reads(&mut sim);
    assert!(idle > 0 && busy >= 3 * idle && sim.world.faults_fired() == 2, "{busy} and {idle}");
}
