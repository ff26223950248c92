//! A seeded model of three nodes, each a process that runs the real code. The seed fixes the choices, but not the timing
//! within a node.

mod cluster;
mod oracle;
mod process;

use cluster::Cluster;
use std::path::Path;
use std::sync::Mutex;
use strandline_sweeper::node::Defect;
use strandline_testkit::mounted::Mounted;
use strandline_testkit::{is_whole, seeds};

/// Nodes mostly wait for each other, so several histories run at once.
const THREADS: usize = 8;

/// Returns the first violation.
fn search(seeds: Vec<u64>, run: impl Fn(u64) -> Result<(), String> + Sync) -> Result<(), String> {
    let left = Mutex::new(Vec::from_iter(seeds.into_iter().rev()));
    let next = || left.lock().expect("no panic").pop();
    let work = || {
        while let Some(seed) = next() {
            if let Err(violation) = run(seed) {
                left.lock().expect("no panic").clear();
                return Err(format!("STRANDLINE_SEED={seed}: {violation}"));
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        [(); THREADS].map(|()| scope.spawn(work)).into_iter().try_for_each(|thread| thread.join().expect("no panic"))
    })
}

fn run(seed: u64, defect: Option<Defect>) -> Result<(), String> {
    let directories = [(); 3].map(|()| tempfile::tempdir().expect("a directory"));
    Cluster::new(seed, directories.each_ref().map(|own| own.path()), false, defect).run()
}

#[test]
fn no_history_breaks_a_rule() {
    process::serve_if_child();
    search(seeds(2).collect(), |seed| run(seed, None)).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn no_history_with_full_drives_breaks_a_rule() {
    if Mounted::in_memory(1).is_none() {
        return;
    }
    let run = |seed| {
        let mounts = [(); 3].map(|()| Mounted::in_memory(48).expect("mounted"));
        let paths = mounts.each_ref().map(|mount| mount.at(""));
        Cluster::new(seed, paths.each_ref().map(Path::new), true, None).run()
    };
    // Other histories than those above.
    search(seeds(2).collect(), |seed| run(seed + (1 << 32))).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn each_broken_rule_is_noticed() {
    let controls = [
        (Defect::IgnoreConflicts, "an empty leader"),
        (Defect::DecideAlone, "outlives its output"),
        (Defect::ReadUndecided, "is lost"),
        (Defect::KeepIncomplete, "is torn"),
        (Defect::AnswerAlone, "deposed"),
        (Defect::ScanAtOnce, "a scan"),
        (Defect::IgnoreTombstones, "deleted key"),
    ];
    // The others need a few dozen histories each.
    for (defect, symptom) in controls.into_iter().take(if is_whole() { controls.len() } else { 1 }) {
        let shows =
            |seed| run(seed, Some(defect)).err().filter(|violation| violation.contains(symptom)).map_or(Ok(()), Err);
        let found = search(Vec::from_iter(0..if is_whole() { 2_000 } else { 1 }), shows);
        let violation = found.expect_err(&format!("{defect:?} is not noticed"));
        println!("{defect:?}: {}", violation.lines().next().unwrap_or_default());
    }
}
