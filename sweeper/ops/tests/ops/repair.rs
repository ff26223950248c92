//! `repair` rebuilds a corrupt segment from its valid batches and keeps the original file.

use crate::common::Place;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// The data file of a segment.
fn file_of(place: &Place, segment: &str) -> PathBuf {
    let mut entries = std::fs::read_dir(place.root().join(segment)).expect("listed");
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
    let place = Place::filled("clicks", 3);
    assert_eq!(place.run(&["repair"]).code, 2, "which is meant has to be said");
    assert_eq!(place.json(&["repair", "--plan"])["segments"], serde_json::json!({}));
    let file = file_of(&place, "clicks-r0-s1");
    let damaged = damage(&file, 4096 + 130);
    let said = place.run(&["--json", "repair", "--plan"]);
    let planned = said.json()["segments"]["clicks-r0-s1"].clone();
    assert_eq!((said.code, &planned["step"]), (1, &"replace".into()), "{planned}");
    let found = &planned["damage"][0];
    assert_eq!(
        (&found["position"], &found["from_offset"], &found["to_offset"]),
        (&4096.into(), &10.into(), &11.into())
    );
    assert!(found["until"].as_u64().is_some_and(|until| until > 4096), "{found}");
    assert!(std::fs::read(&file).expect("there") == damaged && !place.root().join("aside").exists());
    let done = place.run(&["--json", "repair", "--apply"]);
    assert_eq!(done.code, 0, "{}{}", done.out, done.err);
    let aside = done.json()["segments"]["clicks-r0-s1"]["repaired"]["aside"].as_str().expect("a path").to_owned();
    assert!(std::fs::read(place.root().join(aside)).expect("kept") == damaged);
    assert!(!file.exists(), "its old name is free");
    assert!(place.run(&["verify"]).out.contains("all is well"));
    let dumped = place.run(&["dump", "clicks"]).out;
    let offsets: Vec<u64> =
        dumped.lines().filter_map(|line| line.strip_prefix("  ")?.split('\t').next()?.parse().ok()).collect();
    assert_eq!(offsets, (0..30).filter(|offset| *offset != 10).collect::<Vec<_>>());
    assert_eq!(place.audit()[0]["event"], "segment_repaired");
    assert!(place.run(&["repair", "--plan"]).out.contains("nothing is damaged"));
}

#[test]
fn the_newest_segment_is_repaired_as_well_and_its_log_goes_on() {
    let place = Place::filled("clicks", 2);
    damage(&file_of(&place, "clicks-r0-s1"), 4096 + 130);
    let done = place.run(&["repair", "--apply", "clicks"]);
    assert_eq!(
        (done.code, done.out.contains("1 of 1 damaged segment repaired")),
        (0, true),
        "{}{}",
        done.out,
        done.err
    );
    let store = place.open();
    let log = crate::common::log(&store, "clicks");
    crate::common::fill(&log, 1);
    assert_eq!(log.latest().0, 30);
    let read = log.read(strandline::Offset(10), 1).wait().expect("passed over");
    assert_eq!(read.batches[0].first().0, 11);
    store.close().expect("closed");
    assert!(place.run(&["verify"]).out.contains("all is well"));
}

#[test]
fn what_cannot_be_read_at_all_is_told_and_stops_nothing_else() {
    let place = Place::filled("clicks", 4);
    std::fs::remove_file(file_of(&place, "clicks-r0-s0")).expect("removed");
    damage(&file_of(&place, "clicks-r0-s2"), 4096 + 130);
    let verified = place.run(&["verify"]);
    assert_eq!((verified.code, verified.out.contains("clicks-r0-s0: opening")), (1, true), "{}", verified.out);
    let done = place.run(&["--json", "repair", "--apply"]);
    let segments = &done.json()["segments"];
    assert_eq!((done.code, &segments["clicks-r0-s0"]["step"]), (1, &"nothing".into()), "{segments}");
    assert!(segments["clicks-r0-s2"]["repaired"]["aside"].is_string(), "{segments}");
}

#[test]
fn a_store_in_use_is_planned_for_and_not_touched() {
    let place = Place::filled("clicks", 2);
    damage(&file_of(&place, "clicks-r0-s0"), 4096 + 130);
    let store = place.open();
    assert_eq!(place.run(&["repair", "--plan"]).code, 1);
    let refused = place.run(&["--json", "repair", "--apply"]);
    assert_eq!((refused.code, refused.err.contains("\"error\":\"in_use\"")), (4, true), "{}", refused.err);
    store.close().expect("closed");
}
