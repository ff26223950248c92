//! A SIGKILL campaign that is small enough for every test run.
//!
//! `STRANDLINE_KILLS` sets the number of kills (100, or 300 in a whole run), and `STRANDLINE_SEED` repeats a run.

use std::process::Command;
use std::time::Instant;
use strandline_tests::harness::Checked;
use strandline_tests::real::seed;
use strandline_tests::tiers::killed_table;
use strandline_tests::tiers::kills::{self, KEPT, Kills, Sums};

const DIRECTORIES: u64 = 4;

/// Does nothing unless the parent passes it a store.
#[test]
fn child_that_is_killed() {
    kills::child();
}

fn command() -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["kill9::child_that_is_killed", "--exact", "--nocapture", "--quiet"]);
    command
}

/// Uses several directories in parallel, since a cycle mostly waits.
#[test]
fn acknowledged_records_survive_every_kill() {
    let default = if strandline_testkit::is_whole() { 300 } else { 100 };
    let cycles: u64 = std::env::var("STRANDLINE_KILLS").ok().and_then(|text| text.parse().ok()).unwrap_or(default);
    let (seed, started) = (seed("kill -9"), Instant::now());
    let run_cycles = |directory: u64| {
        let mut kills = Kills::new(seed.wrapping_add(directory), command);
        for _ in 0..cycles.div_ceil(DIRECTORIES) {
            kills.cycle()?;
        }
        kills.check_all()?;
        Ok(kills.sums())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..DIRECTORIES).map(|directory| scope.spawn(move || run_cycles(directory))).collect();
        for thread in threads {
            let sums: Checked<Sums> = thread.join().expect("nothing panics");
            let sums = sums.unwrap_or_else(|violation| panic!("{violation}"));
            println!("{sums:?} in {:.1} s", started.elapsed().as_secs_f64());
            assert!(sums.acknowledged >= cycles / DIRECTORIES, "the children did append");
            assert!(cycles < 100 || sums.compacted > 0, "the table was compacted");
        }
    });
}

#[test]
fn kills_detect_an_acknowledgement_before_the_write_completes() {
    let mut kills = Kills::new(seed("kill -9 of a liar"), || Kills::with_a_defect(command()));
    let noticed = (0..100).find_map(|cycle| kills.cycle().err().map(|violation| (cycle, violation)));
    let (cycle, violation) = noticed.expect("100 kills are enough");
    println!("noticed by cycle {cycle}: {violation}");
    assert!([KEPT, killed_table::KEPT].contains(&violation.promise), "{violation}");
}
