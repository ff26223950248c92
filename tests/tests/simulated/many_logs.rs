//! The work of a turn does not grow with the number of logs that become due together.

use crate::descriptors::store_with_logs;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline::SegmentState;
use strandline::config::Config;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::{Machine, Step};

fn config() -> Config {
    Config { logs_max: 1_000, outstanding_max: 1_000, manifest_bytes: 1 << 20, ..small() }
}

fn rolls(machine: &mut Machine) -> u64 {
    machine.running().queues[0].counters.rolls.load(Ordering::Relaxed)
}

#[test]
fn logs_that_reach_their_roll_age_together_all_roll_but_few_in_each_turn() {
    for logs in [30, 300] {
        let config = Config { segment_max_age: Some(Duration::from_secs(60)), ..config() };
        let mut machine = store_with_logs(1, config, logs).expect("filled");
        machine.apply(Step::Reopen).expect("opened");
        machine.apply(Step::Jump(60_000)).expect("a minute later");
        let mut turns = 0;
        while rolls(&mut machine) < logs as u64 {
            machine.apply(Step::Turn(1)).expect("a turn");
            let open = crate::descriptors::open_descriptors(&mut machine);
            assert!(open < 80, "{open} files are open for {logs} logs");
            turns += 1;
            assert!(turns < 100 * logs, "a log was left waiting");
        }
        machine.apply(Step::Reopen).expect("opened");
        for log in 0..logs {
            let info = machine.info(log).expect("a response").expect("statistics");
            assert_eq!(info.segments[0].state, SegmentState::Sealed);
        }
    }
}
