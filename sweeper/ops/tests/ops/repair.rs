//! `repair` rebuilds a corrupt segment from its valid batches and keeps the original file.

use crate::common::StoreDir;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// The data file of a segment.
fn file_of(dir: &StoreDir, segment: &str) -> PathBuf {
    let mut entries = std::fs::read_dir(dir.root().join(segment)).expect("listed");
    entries.next().expect("a file").expect("an entry").path()
}

/// Flips one bit of a file and returns its new contents.
fn damage(file: &PathBuf, at: u64) -> Vec<u8> {
    let open = std::fs::File::options().read(true).write(true).open(file).expect("there");
    let mut byte = [0];
    open.read_exact_at(&mut byte, at).expect("read");
    open.write_all_at(&[byte[0] ^ 1], at).expect("written");
    open.sync_all().expect("synced");
    std::fs::read(file).expect("read")
}

#[test]
fn a_plan_changes_nothing_and_a_repair_loses_only_what_could_not_be_read() {
    let dir = StoreDir::filled("clicks", 3);
    assert_eq!(dir.run(&["repair"]).code, 2, "the mode must be explicit");
    assert_eq!(dir.json(&["repair", "--plan"])["segments"], serde_json::json!({}));
    let file = file_of(&dir, "clicks-r0-s1");
    let damaged = damage(&file, 4096 + 130);
    let output = dir.run(&["--json", "repair", "--plan"]);
    let planned = output.json()["segments"]["clicks-r0-s1"].clone();
    assert_eq!((output.code, &planned["step"]), (1, &"replace".into()), "{planned}");
    let found = &planned["damage"][0];
    assert_eq!(
        (&found["position"], &found["from_offset"], &found["to_offset"]),
        (&4096.into(), &10.into(), &11.into())
    );
    assert!(found["until"].as_u64().is_some_and(|until| until > 4096), "{found}");
    assert!(std::fs::read(&file).expect("there") == damaged && !dir.root().join("aside").exists());
    let done = dir.run(&["--json", "repair", "--apply"]);
    assert_eq!(done.code, 0, "{}{}", done.out, done.err);
    let aside = done.json()["segments"]["clicks-r0-s1"]["repaired"]["aside"].as_str().expect("a path").to_owned();
    assert!(std::fs::read(dir.root().join(aside)).expect("kept") == damaged);
    assert!(!file.exists(), "its old name is free");
    assert!(dir.run(&["verify"]).out.contains("all is well"));
    let dumped = dir.run(&["dump", "clicks"]).out;
    let offsets: Vec<u64> =
        dumped.lines().filter_map(|line| line.strip_prefix("  ")?.split('\t').next()?.parse().ok()).collect();
    assert_eq!(offsets, (0..30).filter(|offset| *offset != 10).collect::<Vec<_>>());
    assert_eq!(dir.audit()[0]["event"], "segment_repaired");
    assert!(dir.run(&["repair", "--plan"]).out.contains("nothing is damaged"));
}

#[test]
fn the_newest_segment_is_repaired_as_well_and_its_log_goes_on() {
    let dir = StoreDir::filled("clicks", 2);
    damage(&file_of(&dir, "clicks-r0-s1"), 4096 + 130);
    let done = dir.run(&["repair", "--apply", "clicks"]);
    assert_eq!(
        (done.code, done.out.contains("1 of 1 damaged segment repaired")),
        (0, true),
        "{}{}",
        done.out,
        done.err
    );
    let store = dir.open();
    let log = crate::common::log(&store, "clicks");
    crate::common::fill(&log, 1);
    assert_eq!(log.latest().0, 30);
    let read = log.read(strandline::Offset(10), 1).wait().expect("passed over");
    assert_eq!(read.batches[0].first().0, 11);
    store.close().expect("closed");
    assert!(dir.run(&["verify"]).out.contains("all is well"));
}

#[test]
fn an_unreadable_segment_is_reported_and_does_not_stop_other_repairs() {
    let dir = StoreDir::filled("clicks", 4);
    std::fs::remove_file(file_of(&dir, "clicks-r0-s0")).expect("removed");
    damage(&file_of(&dir, "clicks-r0-s2"), 4096 + 130);
    let verified = dir.run(&["verify"]);
    assert_eq!((verified.code, verified.out.contains("clicks-r0-s0: opening")), (1, true), "{}", verified.out);
    let done = dir.run(&["--json", "repair", "--apply"]);
    let segments = &done.json()["segments"];
    assert_eq!((done.code, &segments["clicks-r0-s0"]["step"]), (1, &"nothing".into()), "{segments}");
    assert!(segments["clicks-r0-s2"]["repaired"]["aside"].is_string(), "{segments}");
}

#[test]
fn a_store_in_use_allows_a_repair_plan_but_no_repair() {
    let dir = StoreDir::filled("clicks", 2);
    damage(&file_of(&dir, "clicks-r0-s0"), 4096 + 130);
    let store = dir.open();
    assert_eq!(dir.run(&["repair", "--plan"]).code, 1);
    let refused = dir.run(&["--json", "repair", "--apply"]);
    assert_eq!((refused.code, refused.err.contains("\"error\":\"in_use\"")), (4, true), "{}", refused.err);
    store.close().expect("closed");
}
