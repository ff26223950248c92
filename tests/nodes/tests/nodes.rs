//! A sample of the simulation of nodes, its negative controls and its scenarios.

use std::process::Command;

/// Returns all that it has printed, or `None` if this machine cannot run it.
fn simulate(arguments: &str) -> Option<String> {
    let output = Command::new(env!("CARGO_BIN_EXE_strandline-nodes"))
        .args(arguments.split(' '))
        .env_clear()
        .output()
        .expect("it starts");
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    if output.status.code() == Some(77) {
        strandline_testkit::skipped(text.trim_end());
        return None;
    }
    assert!(output.status.success(), "`strandline-nodes {arguments}` fails:\n{text}");
    Some(text)
}

#[test]
fn histories_are_clean_and_every_feature_meets_every_fault() {
    let Some(text) = simulate("run --histories 160") else { return };
    assert!(text.contains(": 0 failed, 0 pairs never met, 0 checks too rare"), "{text}");
}

#[test]
fn histories_of_a_cluster_are_clean() {
    let Some(text) = simulate("run --cluster --histories 6") else { return };
    assert!(text.contains("6 histories of a cluster: 0 failed"), "{text}");
}

#[test]
fn every_defect_is_found() {
    let Some(text) = simulate("controls") else { return };
    assert_eq!(text.matches(" is found by seed ").count(), 17, "{text}");
}

#[test]
fn a_seed_repeats_its_history_whether_or_not_it_is_printed() {
    for seed in 0..4 {
        let Some(first) = simulate(&format!("replay {seed}")) else { return };
        let quiet = simulate(&format!("replay {seed} --quiet")).expect("it has run before");
        assert_eq!(first.lines().last(), quiet.lines().last());
        assert!(simulate(&format!("replay {seed}")) == Some(first), "seed {seed} has another history");
    }
}

#[test]
fn the_scenarios_of_full_disks_and_of_clusters_pass() {
    let Some(names) = simulate("scenario") else { return };
    assert!(names.lines().count() >= 35, "{names}");
    for name in names.lines() {
        simulate(&format!("scenario {name} --seed 1"));
    }
}
