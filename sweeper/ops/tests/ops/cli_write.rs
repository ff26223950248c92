//! Mutating commands open a stopped store and leave it consistent.

use crate::common::Place;
use std::time::Duration;

#[test]
fn a_policy_is_set_in_human_units_and_read_back_in_exact_numbers() {
    let place = Place::filled("clicks", 2);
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
    assert_eq!(place.run(&define).code, 0);
    assert_eq!(place.run(&["policy", "bind", "clicks", "short"]).code, 0);
    let said = place.run(&["policy", "get", "clicks"]).out;
    let wanted = "topic\tclicks\npolicy\tshort\nretention.max_age_ms\t3600000\t(policy)\nretention.max_bytes\t10737418240\t(policy)\nretention.segment_max_age_ms\toff\t(policy)\ncleanup\tdelete\t(global)\n";
    assert!(said.starts_with(wanted), "{said}");
    let listed = place.json(&["policy", "list"]);
    assert_eq!(listed["policies"]["short"]["fields"]["retention.max_age_ms"], 3_600_000);
    assert_eq!(listed["policies"]["short"]["topics"][0], "clicks");
}

#[test]
fn a_bound_policy_goes_only_by_force_and_its_topics_hold_their_data() {
    let place = Place::filled("clicks", 3);
    place.json(&["policy", "define", "none", "--set", "retention.max_bytes=0"]);
    place.json(&["policy", "bind", "clicks", "none"]);
    let refused = place.run(&["--json", "policy", "delete", "none"]);
    assert_eq!((refused.code, refused.err.contains("\"error\":\"policy_in_use\"")), (3, true), "{}", refused.err);
    place.json(&["policy", "delete", "none", "--force"]);
    assert!(place.run(&["policy", "get", "clicks"]).out.contains("(undefined: this topic's data will not expire)"));
    let swept = place.json(&["sweep", "--once"]);
    assert_eq!((&swept["expired"], &swept["unresolved"][0]), (&serde_json::json!([]), &"clicks".into()));
    let refused = place.run(&["policy", "bind", "clicks", "none"]);
    assert_eq!((refused.code, refused.err.contains("no_such_policy")), (3, true), "{}", refused.err);
}

#[test]
fn what_a_dry_run_announces_is_what_a_pass_removes() {
    let place = Place::filled("clicks", 4);
    place.json(&["policy", "define", "none", "--set", "retention.max_bytes=0"]);
    place.json(&["policy", "bind", "clicks", "none"]);
    let neither = place.run(&["sweep"]);
    assert_eq!(
        (neither.code, neither.err.contains("--dry-run")),
        (2, true),
        "which is meant has to be said: {}",
        neither.err
    );
    let announced = place.json(&["sweep", "--dry-run"]);
    assert_eq!(announced["expired"].as_array().map(Vec::len), Some(3), "{announced}");
    assert_eq!(place.json(&["verify"])["segments"], 4, "nothing went");
    let done = place.json(&["sweep", "--once"]);
    assert_eq!(done["expired"], announced["expired"]);
    assert_eq!(place.json(&["verify"])["segments"], 1);
    assert!(!place.root().join("clicks-r0-s0").exists());
}

#[test]
fn a_compacted_topic_keeps_the_newest_of_each_key() {
    let place = Place::filled("table", 3);
    place.json(&["policy", "define", "table", "--set", "cleanup=compact"]);
    place.json(&["policy", "bind", "table", "table"]);
    place.json(&["policy", "define", "short", "--set", "retention.max_bytes=0"]);
    let preview = |policy| place.json(&["policy", "preview", "table", policy]);
    assert_eq!(preview("table")["compacted"][0]["superseded"], 10, "what is said of a compaction");
    assert_eq!(preview("short")["expires"].as_array().map(Vec::len), Some(2), "nothing compacts that topic then");
    assert_eq!(place.run(&["policy", "preview", "table", "nothing"]).code, 3);
    assert_eq!(place.run(&["policy", "preview", "nothing", "short"]).code, 3);
    let announced = place.json(&["compact", "--dry-run"]);
    assert_eq!(announced["logs"][0]["superseded"], 10, "{announced}");
    let done = place.json(&["compact", "--once"]);
    assert_eq!(done["logs"][0]["superseded"], 10, "{done}");
    assert_eq!(place.run(&["verify"]).code, 0);
    let records = place.run(&["dump", "table"]).out.lines().filter(|line| line.starts_with("  ")).count();
    assert_eq!(records, 20, "ten in the compacted part, ten in the write head");
}

#[test]
fn a_log_is_trimmed_and_explained() {
    let place = Place::filled("clicks", 3);
    assert!(place.run(&["trim", "clicks", "--before", "15"]).out.contains("starts at offset 15"));
    assert_eq!(place.json(&["ls"])["topics"][0]["ranges"][0]["start"], 15);
    let refused = place.run(&["trim", "clicks", "--before", "1000"]);
    assert_eq!(refused.code, 3, "{}{}", refused.out, refused.err);
    let said = place.run(&["explain", "clicks"]).out;
    assert!(said.contains("clicks-r0-s1") && said.contains("maximum record lifetime: unlimited"), "{said}");
    let one = place.run(&["explain", "clicks-r0-s1"]).out;
    assert!(one.contains("clicks-r0-s1") && !one.contains("clicks-r0-s2"), "{one}");
    assert_eq!(place.run(&["explain", "nothing"]).code, 3);
}

#[test]
fn an_orphan_is_listed_taken_back_and_let_go_before_its_time() {
    let place = Place::filled("clicks", 2);
    // A directory that the manifest does not list, as left by a repair that completes too late.
    std::fs::create_dir(place.root().join("clicks-r0-s9")).expect("made");
    give_up(&place, "clicks-r0-s9");
    let listed = place.json(&["orphans", "list"]);
    let uid = listed["orphans"][0]["uid"].as_str().expect("a uid").to_owned();
    assert!(place.run(&["orphans", "restore", &uid]).out.contains("clicks-r0-s9"));
    assert!(place.root().join("clicks-r0-s9").is_dir());
    assert_eq!(place.json(&["orphans", "list"])["orphans"], serde_json::json!([]));
    let refused = place.run(&["orphans", "drop", &uid]);
    assert_eq!((refused.code, refused.err.contains("no orphan")), (3, true), "{}", refused.err);
    assert_eq!(place.run(&["orphans", "drop", "x"]).code, 2);
    give_up(&place, "clicks-r0-s9");
    let uid = place.json(&["orphans", "list"])["orphans"][0]["uid"].as_str().expect("a uid").to_owned();
    assert!(place.run(&["orphans", "drop", &uid]).out.contains("permanently deleted"));
    assert_eq!(place.json(&["orphans", "list"])["orphans"], serde_json::json!([]));
    assert!(!place.root().join("trash").join(&uid).exists());
}

#[test]
fn the_audit_log_says_who_trimmed_confirmed_and_took_orphans_back_and_what_was_refused() {
    let place = Place::filled("clicks", 3);
    place.json(&["trim", "clicks", "--before", "15"]);
    assert_eq!(place.run(&["trim", "clicks", "--before", "1000"]).code, 3);
    place.json(&["clock", "confirm"]);
    std::fs::create_dir(place.root().join("clicks-r0-s9")).expect("made");
    let uids = ["restore", "drop"].map(|order| {
        give_up(&place, "clicks-r0-s9");
        let uid = place.json(&["orphans", "list"])["orphans"][0]["uid"].as_str().expect("a uid").to_owned();
        place.json(&["orphans", order, &uid]);
        uid
    });
    assert_eq!(place.run(&["orphans", "drop", &uids[1]]).code, 3);
    let lines = place.audit();
    let said = |number: usize, name: &str| lines[number][name].clone();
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
    assert_eq!((said(0, "topic"), said(0, "range"), said(0, "before")), ("clicks".into(), 0.into(), 15.into()));
    assert_eq!((said(1, "code"), said(5, "code")), ("out_of_range".into(), "not_held".into()));
    assert_eq!((said(3, "uid"), said(4, "uid")), (uids[0].as_str().into(), uids[1].as_str().into()));
    assert!(lines.iter().all(|line| line["actor"].as_str().is_some_and(|actor| actor.starts_with("cli@"))));
}

/// Quarantines a directory for an hour, as the orphan sweep would.
fn give_up(place: &Place, name: &str) {
    let store = place.open();
    let seen = store.survey_root().expect("listed").into_iter().find(|entry| entry.name == name).expect("there");
    let evidence = store.evidence_in(&seen.name).expect("there");
    let sighted = strandline::Sighted { ctime_ms: seen.ctime_ms, evidence };
    store.give_up_directory(name, sighted, store.now().wall_ms + 3_600_000).expect("given up");
    store.close().expect("closed");
}

#[test]
fn the_clock_is_confirmed_and_a_true_stamp_stays() {
    let place = Place::filled("clicks", 2);
    assert!(place.run(&["clock", "confirm"]).out.contains("age-based expiry resumes"));
    let refused = place.run(&["--json", "restamp", "clicks-r0-s0"]);
    assert_eq!((refused.code, refused.err.contains("seal_time_not_ahead")), (3, true), "{}", refused.err);
    assert_eq!(place.run(&["upgrade"]).code, 2, "it has to be said in full");
    assert_eq!(place.run(&["upgrade", "--finalize"]).code, 0);
}

#[test]
fn files_that_were_made_ahead_are_left_for_the_process_that_made_them() {
    let place = Place::new();
    let store = place.open();
    let log = crate::common::log(&store, "clicks");
    // Fills the second segment past half, at which point the third is prepared.
    for _ in 0..38 {
        let mut batch = log.batch();
        batch.push(&strandline::Record { value: Some(&[7; 48 << 10]), ..Default::default() }).expect("room");
        log.append(batch.build().expect("a batch")).expect("room").wait().expect("durable");
    }
    store.close().expect("closed");
    let ahead = || {
        let view = strandline::view::View::open(&place.root()).expect("a store");
        let logs = view.read().expect("a manifest").state.logs.into_values();
        let segments = logs.flat_map(|log| log.segments.into_values());
        segments.filter(|segment| segment.opening().is_none()).map(|segment| segment.uid).collect::<Vec<_>>()
    };
    let before = ahead();
    assert_eq!(before.len(), 1, "the next segment is there");
    place.json(&["clock", "confirm"]);
    assert_eq!(ahead(), before);
}

#[test]
fn a_store_in_use_is_read_and_not_changed() {
    let place = Place::filled("clicks", 2);
    let store = place.open();
    let refused = place.run(&["--json", "sweep", "--once"]);
    assert_eq!((refused.code, refused.err.contains("\"error\":\"in_use\"")), (4, true), "{}", refused.err);
    assert_eq!(place.run(&["ls"]).code, 0);
    store.close().expect("closed");
    std::thread::sleep(Duration::from_millis(10));
    assert_eq!(place.run(&["sweep", "--dry-run"]).code, 0);
}

#[test]
fn a_raft_topic_cannot_be_trimmed_until_it_is_unbound() {
    let place = Place::filled("raft", 2);
    place.json(&["policy", "define", "openraft"]);
    place.json(&["policy", "bind", "raft", "openraft"]);
    let refused = place.run(&["trim", "raft", "--before", "15"]);
    assert_eq!((refused.code, refused.err.contains("Raft logs")), (3, true), "{}", refused.err);
    assert_eq!(place.json(&["ls"])["topics"][0]["ranges"][0]["start"], 0);
    assert_eq!(place.audit()[2]["code"], "raft_topic");
    place.json(&["policy", "unbind", "raft"]);
    place.json(&["trim", "raft", "--before", "15"]);
}
