//! The sweeper on damaged stores, in a campaign that is small enough for every test run.

use strandline_tests::harness::seeds::outcome;
use strandline_tests::real::seed;
use strandline_tests::tiers::sweeps::{KEPT, Sweeps};

const CASES: u64 = 60;

#[test]
fn no_live_segment_is_swept_whatever_is_damaged() {
    let (sweeps, seed) = (Sweeps::new().expect("a fault-free run"), seed("sweeps"));
    for number in (0..CASES).map(|index| seed.wrapping_add(index) % sweeps.cases()) {
        let run = outcome(|| sweeps.run(number));
        run.unwrap_or_else(|violation| panic!("strandline-campaign t6-sweep --from {number} --seeds 1: {violation}"));
    }
}

/// Negative controls: retention deletes expired segments, and the orphan scan deletes those restored afterwards.
#[test]
fn a_live_segment_that_is_swept_is_noticed() {
    for (sweeps, by) in [(Sweeps::too_late(), "retention takes"), (Sweeps::brought_back(), "given up as orphans")] {
        let sweeps = sweeps.expect("a fault-free run");
        let noticed =
            (0..3).find_map(|number| outcome(|| sweeps.run(number)).err()).expect("a live segment is deleted");
        println!("{noticed}");
        assert!(noticed.promise == KEPT && noticed.seen.contains(by), "{noticed}");
    }
}
