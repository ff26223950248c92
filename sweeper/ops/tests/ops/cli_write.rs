//! Mutating commands open a stopped store and leave it consistent.

use crate::common::StoreDir;
use std::time::Duration;

#[test]
fn a_policy_is_set_in_human_units_and_read_back_in_exact_numbers() {
    let dir = StoreDir::filled("clicks", 2);
    let define = [
        "policy",
        "define",
        "short",
        "--set",
        "retention.max_age_ms=1h",
        "--set",
        "retention.max_bytes=10GiB",
        "--off",
        "retention.segment_max_age_ms",
    ];
    assert_eq!(dir.run(&define).code, 0);
    assert_eq!(dir.run(&["policy", "bind", "clicks", "short"]).code, 0);
    let output = dir.run(&["policy", "get", "clicks"]).out;
    let wanted = "topic\tclicks\npolicy\tshort\nretention.max_age_ms\t3600000\t(policy)\nretention.max_bytes\t10737418240\t(policy)\nretention.segment_max_age_ms\toff\t(policy)\ncleanup\tdelete\t(global)\n";
    assert!(output.starts_with(wanted), "{output}");
    let listed = dir.json(&["policy", "list"]);
    assert_eq!(listed["policies"]["short"]["fields"]["retention.max_age_ms"], 3_600_000);
    assert_eq!(listed["policies"]["short"]["topics"][0], "clicks");
}

#[test]
fn deleting_a_bound_policy_needs_force_and_its_topics_keep_their_data() {
    let dir = StoreDir::filled("clicks", 3);
    dir.json(&["policy", "define", "none", "--set", "retention.max_bytes=0"]);
    dir.json(&["policy", "bind", "clicks", "none"]);
    let refused = dir.run(&["--json", "policy", "delete", "none"]);
    assert_eq!((refused.code, refused.err.contains("\"error\":\"policy_in_use\"")), (3, true), "{}", refused.err);
    dir.json(&["policy", "delete", "none", "--force"]);
    assert!(dir.run(&["policy", "get", "clicks"]).out.contains("(undefined: this topic's data will not expire)"));
    let swept = dir.json(&["sweep", "--once"]);
    assert_eq!((&swept["expired"], &swept["unresolved"][0]), (&serde_json::json!([]), &"clicks".into()));
    let refused = dir.run(&["policy", "bind", "clicks", "none"]);
    assert_eq!((refused.code, refused.err.contains("no_such_policy")), (3, true), "{}", refused.err);
}

#[test]
fn what_a_dry_run_announces_is_what_a_pass_removes() {
    let dir = StoreDir::filled("clicks", 4);
    dir.json(&["policy", "define", "none", "--set", "retention.max_bytes=0"]);
    dir.json(&["policy", "bind", "clicks", "none"]);
    let neither = dir.run(&["sweep"]);
    assert_eq!(
        (neither.code, neither.err.contains("--dry-run")),
        (2, true),
        "the mode must be explicit: {}",
        neither.err
    );
    let announced = dir.json(&["sweep", "--dry-run"]);
    assert_eq!(announced["expired"].as_array().map(Vec::len), Some(3), "{announced}");
    assert_eq!(dir.json(&["verify"])["segments"], 4, "nothing was deleted");
    let done = dir.json(&["sweep", "--once"]);
    assert_eq!(done["expired"], announced["expired"]);
    assert_eq!(dir.json(&["verify"])["segments"], 1);
    assert!(!dir.root().join("clicks-r0-s0").exists());
}

#[test]
fn a_compacted_topic_keeps_the_newest_of_each_key() {
    let dir = StoreDir::filled("table", 3);
    dir.json(&["policy", "define", "table", "--set", "cleanup=compact"]);
    dir.json(&["policy", "bind", "table", "table"]);
    dir.json(&["policy", "define", "short", "--set", "retention.max_bytes=0"]);
    let preview = |policy| dir.json(&["policy", "preview", "table", policy]);
    assert_eq!(preview("table")["compacted"][0]["superseded"], 10, "the preview of a compaction");
    assert_eq!(preview("short")["expires"].as_array().map(Vec::len), Some(2), "nothing compacts that topic then");
    assert_eq!(dir.run(&["policy", "preview", "table", "nothing"]).code, 3);
    assert_eq!(dir.run(&["policy", "preview", "nothing", "short"]).code, 3);
    let announced = dir.json(&["compact", "--dry-run"]);
    assert_eq!(announced["logs"][0]["superseded"], 10, "{announced}");
    let done = dir.json(&["compact", "--once"]);
    assert_eq!(done["logs"][0]["superseded"], 10, "{done}");
    assert_eq!(dir.run(&["verify"]).code, 0);
    let records = dir.run(&["dump", "table"]).out.lines().filter(|line| line.starts_with("  ")).count();
    assert_eq!(records, 20, "ten in the compacted part, ten in the active segment");
}

#[test]
fn a_log_is_trimmed_and_explained() {
    let dir = StoreDir::filled("clicks", 3);
    assert!(dir.run(&["trim", "clicks", "--before", "15"]).out.contains("starts at offset 15"));
    assert_eq!(dir.json(&["ls"])["topics"][0]["ranges"][0]["start"], 15);
    let refused = dir.run(&["trim", "clicks", "--before", "1000"]);
    assert_eq!(refused.code, 3, "{}{}", refused.out, refused.err);
    let output = dir.run(&["explain", "clicks"]).out;
    assert!(output.contains("clicks-r0-s1") && output.contains("maximum record lifetime: unlimited"), "{output}");
    let one = dir.run(&["explain", "clicks-r0-s1"]).out;
    assert!(one.contains("clicks-r0-s1") && !one.contains("clicks-r0-s2"), "{one}");
    assert_eq!(dir.run(&["explain", "nothing"]).code, 3);
}

#[test]
fn an_orphan_is_listed_restored_and_dropped_early() {
    let dir = StoreDir::filled("clicks", 2);
    // A directory that the manifest does not list, as left by a repair that completes too late.
    std::fs::create_dir(dir.root().join("clicks-r0-s9")).expect("made");
    quarantine(&dir, "clicks-r0-s9");
    let listed = dir.json(&["orphans", "list"]);
    let uid = listed["orphans"][0]["uid"].as_str().expect("a uid").to_owned();
    assert!(dir.run(&["orphans", "restore", &uid]).out.contains("clicks-r0-s9"));
    assert!(dir.root().join("clicks-r0-s9").is_dir());
    assert_eq!(dir.json(&["orphans", "list"])["orphans"], serde_json::json!([]));
    let refused = dir.run(&["orphans", "drop", &uid]);
    assert_eq!((refused.code, refused.err.contains("no orphan")), (3, true), "{}", refused.err);
    assert_eq!(dir.run(&["orphans", "drop", "x"]).code, 2);
    quarantine(&dir, "clicks-r0-s9");
    let uid = dir.json(&["orphans", "list"])["orphans"][0]["uid"].as_str().expect("a uid").to_owned();
    assert!(dir.run(&["orphans", "drop", &uid]).out.contains("permanently deleted"));
    assert_eq!(dir.json(&["orphans", "list"])["orphans"], serde_json::json!([]));
    assert!(!dir.root().join("trash").join(&uid).exists());
}

#[test]
fn trims_clock_confirmations_and_orphan_requests_are_audited_even_if_rejected() {
    let dir = StoreDir::filled("clicks", 3);
    dir.json(&["trim", "clicks", "--before", "15"]);
    assert_eq!(dir.run(&["trim", "clicks", "--before", "1000"]).code, 3);
    dir.json(&["clock", "confirm"]);
    std::fs::create_dir(dir.root().join("clicks-r0-s9")).expect("made");
    let uids = ["restore", "drop"].map(|subcommand| {
        quarantine(&dir, "clicks-r0-s9");
        let uid = dir.json(&["orphans", "list"])["orphans"][0]["uid"].as_str().expect("a uid").to_owned();
        dir.json(&["orphans", subcommand, &uid]);
        uid
    });
    assert_eq!(dir.run(&["orphans", "drop", &uids[1]]).code, 3);
    let lines = dir.audit();
    let field = |number: usize, name: &str| lines[number][name].clone();
    let events: Vec<_> = lines.iter().map(|line| (line["event"].as_str(), line["outcome"].as_str())).collect();
    let wanted = [
        ("log_trimmed", "done"),
        ("log_trimmed", "refused"),
        ("clock_confirmed", "done"),
        ("orphan_restored", "done"),
        ("orphan_dropped", "done"),
        ("orphan_dropped", "refused"),
    ];
    assert_eq!(events, wanted.map(|(event, outcome)| (Some(event), Some(outcome))));
    assert_eq!((field(0, "topic"), field(0, "range"), field(0, "before")), ("clicks".into(), 0.into(), 15.into()));
    assert_eq!((field(1, "code"), field(5, "code")), ("out_of_range".into(), "not_held".into()));
    assert_eq!((field(3, "uid"), field(4, "uid")), (uids[0].as_str().into(), uids[1].as_str().into()));
    assert!(lines.iter().all(|line| line["actor"].as_str().is_some_and(|actor| actor.starts_with("cli@"))));
}

/// Quarantines a directory for an hour, as the orphan sweep would.
fn quarantine(dir: &StoreDir, name: &str) {
    let store = dir.open();
    let seen = store.survey_root().expect("listed").into_iter().find(|entry| entry.name == name).expect("there");
    let evidence = store.evidence_in(&seen.name).expect("there");
    let sighted = strandline::ObservedDirectory { ctime_ms: seen.ctime_ms, evidence };
    store.give_up_directory(name, sighted, store.now().wall_ms + 3_600_000).expect("quarantined");
    store.close().expect("closed");
}

#[test]
fn the_clock_is_confirmed_and_a_valid_seal_time_is_not_restamped() {
    let dir = StoreDir::filled("clicks", 2);
    assert!(dir.run(&["clock", "confirm"]).out.contains("age-based expiry resumes"));
    let refused = dir.run(&["--json", "restamp", "clicks-r0-s0"]);
    assert_eq!((refused.code, refused.err.contains("seal_time_not_ahead")), (3, true), "{}", refused.err);
}

#[test]
fn an_offline_command_keeps_preallocated_segments() {
    let dir = StoreDir::new();
    let store = dir.open();
    let log = crate::common::log(&store, "clicks");
    // Fills the second segment past half, at which point the third is preallocated.
    for _ in 0..38 {
        let mut batch = log.batch();
        batch.push(&strandline::Record { value: Some(&[7; 48 << 10]), ..Default::default() }).expect("space");
        log.append(batch.build().expect("a batch")).expect("space").wait().expect("durable");
    }
    store.close().expect("closed");
    let preallocated = || {
        let view = strandline::view::View::open(&dir.root()).expect("a store");
        let logs = view.read().expect("a manifest").state.logs.into_values();
        let segments = logs.flat_map(|log| log.segments.clone().into_values());
        segments.filter(|segment| segment.opening().is_none()).map(|segment| segment.uid).collect::<Vec<_>>()
    };
    let before = preallocated();
    assert_eq!(before.len(), 1, "the next segment is there");
    dir.json(&["clock", "confirm"]);
    assert_eq!(preallocated(), before);
}

#[test]
fn a_store_in_use_is_read_and_not_changed() {
    let dir = StoreDir::filled("clicks", 2);
    let store = dir.open();
    let refused = dir.run(&["--json", "sweep", "--once"]);
    assert_eq!((refused.code, refused.err.contains("\"error\":\"in_use\"")), (4, true), "{}", refused.err);
    assert_eq!(dir.run(&["ls"]).code, 0);
    store.close().expect("closed");
    std::thread::sleep(Duration::from_millis(10));
    assert_eq!(dir.run(&["sweep", "--dry-run"]).code, 0);
}

#[test]
fn a_raft_topic_cannot_be_trimmed_until_it_is_unbound() {
    let dir = StoreDir::filled("raft", 2);
    dir.json(&["policy", "define", "openraft"]);
    dir.json(&["policy", "bind", "raft", "openraft"]);
    let refused = dir.run(&["trim", "raft", "--before", "15"]);
    assert_eq!((refused.code, refused.err.contains("Raft logs")), (3, true), "{}", refused.err);
    assert_eq!(dir.json(&["ls"])["topics"][0]["ranges"][0]["start"], 0);
    assert_eq!(dir.audit()[2]["code"], "raft_topic");
    dir.json(&["policy", "unbind", "raft"]);
    dir.json(&["trim", "raft", "--before", "15"]);
}
