//! Read-only commands, on stopped, running and corrupt stores.

use crate::common::{Place, fill, log};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use strandline::{Offset, Record};

#[test]
fn topics_and_segments_are_listed_of_bare_files_and_of_a_store_that_is_open() {
    let place = Place::filled("clicks", 3);
    let listed = |place: &Place| place.json(&["ls"])["topics"][0]["ranges"][0].clone();
    let bare = listed(&place);
    assert_eq!((&bare["start"], &bare["end"]), (&0.into(), &30.into()), "{bare}");
    let states: Vec<_> =
        bare["segments"].as_array().expect("a list").iter().map(|segment| segment["state"].clone()).collect();
    assert_eq!(states, ["sealed", "sealed", "active"]);
    let store = place.open();
    fill(&log(&store, "clicks"), 1);
    assert_eq!(listed(&place)["end"], 40, "what is durable by now, though the manifest does not know it");
    let said = place.run(&["ls", "clicks"]);
    assert!(said.out.contains("clicks-r0-s2") && said.out.contains("20..40"), "{}", said.out);
    let said = place.run(&["ls", "nothing"]);
    assert_eq!((said.code, said.err.contains("no topic \"nothing\"")), (3, true), "{}", said.err);
}

/// Regression test: these commands used to report only the missing file.
#[test]
fn a_write_head_that_is_lost_says_nothing_of_the_other_topics() {
    let place = Place::filled("clicks", 2);
    let store = place.open();
    ["clicks", "orders"].iter().for_each(|topic| fill(&log(&store, topic), 1));
    std::fs::remove_file(place.root().join("clicks-r0-s1/data.0")).expect("it was there");
    for (words, says) in [
        (&["ls"][..], "orders"),
        (&["ls", "clicks"], "run `strandline verify` for details"),
        (&["du"], "topic orders"),
        (&["verify"], "clicks-r0-s1"),
    ] {
        let said = place.run(words);
        assert_eq!((said.code, said.out.contains(says)), (1, true), "{words:?}: {}{}", said.out, said.err);
    }
    assert_eq!(place.run(&["ls", "orders"]).code, 0, "nothing is wrong with it");
}

#[test]
fn room_is_told_by_what_it_is_for() {
    let place = Place::filled("clicks", 2);
    let usage = place.json(&["du"]);
    assert_eq!(usage["topics"]["clicks"]["logical_bytes"], usage["total"]["logical_bytes"]);
    assert!(usage["topics"]["clicks"]["allocated_bytes"].as_u64().is_some_and(|bytes| bytes >= 128 << 10), "{usage}");
    place.json(&["snapshot", "take", "monday"]);
    let usage = place.json(&["du"]);
    let of = |what: &str, kind: &str| usage[what][kind].as_u64().expect("a number");
    let clicks = usage["topics"]["clicks"]["allocated_bytes"].as_u64().expect("a number");
    let parts = ["spare", "trash", "manifest", "snapshots", "aside", "other"].map(|what| of(what, "allocated_bytes"));
    assert_eq!(
        clicks + parts.iter().sum::<u64>(),
        of("total", "allocated_bytes"),
        "nothing is counted twice or left out"
    );
}

#[test]
fn a_flipped_byte_is_found_with_its_place_and_changes_the_exit_code() {
    let place = Place::filled("clicks", 3);
    assert!(place.run(&["verify"]).out.contains("all is well"));
    let segment = place.root().join("clicks-r0-s1");
    let file = std::fs::read_dir(&segment).expect("listed").next().expect("a file").expect("an entry").path();
    let file = std::fs::File::options().read(true).write(true).open(file).expect("there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, 4096 + 130).expect("read");
    file.write_all_at(&[byte[0] ^ 1], 4096 + 130).expect("written");
    file.sync_all().expect("synced");
    let said = place.run(&["--json", "verify"]);
    let damage = &said.json()["damage"];
    assert_eq!(said.code, 1);
    assert_eq!((&damage[0]["segment"], &damage[0]["position"]), (&"clicks-r0-s1".into(), &4096.into()), "{damage}");
    assert_eq!((&damage[0]["from_offset"], &damage[0]["to_offset"]), (&10.into(), &11.into()), "{damage}");
    assert_eq!(damage.as_array().map(Vec::len), Some(1), "{damage}");
    assert_eq!(said.json()["batches"], 29, "all others of the segment are good");
    let dumped = place.run(&["dump", "clicks"]);
    assert_eq!(dumped.code, 1);
    assert!(dumped.out.contains("is damaged from position 4096"), "{}", dumped.out);
    assert!(dumped.out.contains("\n  29\tk9"), "what lies behind it is printed: {}", dumped.out);
}

#[test]
fn recycling_and_appends_never_look_like_damage() {
    let place = Place::new();
    let store = place.open();
    let (log, is_over) = (log(&store, "clicks"), AtomicBool::new(false));
    fill(&log, 4);
    // Only files that were filled completely are recycled.
    let append = || {
        let mut batch = log.batch();
        batch.push(&Record { value: Some(&[7; 48 << 10]), ..Record::default() }).expect("room");
        log.append(batch.build().expect("a batch")).expect("room").wait().expect("durable").end
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let end = (0..60).fold(Offset(0), |_, _| append());
                log.trim(Offset(end.0.saturating_sub(50))).wait().expect("trimmed");
            }
        });
        for _ in 0..15 {
            let said = place.run(&["verify"]);
            let listed = place.run(&["ls", "clicks"]);
            let dumped = place.run(&["dump", "clicks", "--limit", "5"]);
            if (said.code, listed.code) != (0, 0) || dumped.out.contains("damaged") {
                is_over.store(true, Ordering::Relaxed);
                panic!("{}{}{}{}", said.out, said.err, listed.err, dumped.out);
            }
        }
        is_over.store(true, Ordering::Relaxed);
    });
    assert!(store.counters().reused > 0, "files went round meanwhile");
}

#[test]
fn records_are_dumped_from_an_offset_as_text_hex_and_json() {
    let place = Place::filled("clicks", 2);
    let said =
        place.run(&["--json", "dump", "clicks", "--from", "7", "--limit", "5", "--keys", "hex", "--values", "json"]);
    assert_eq!(said.code, 0, "{}", said.err);
    let batches: Vec<serde_json::Value> =
        said.out.lines().map(|line| serde_json::from_str(line).expect("json")).collect();
    let records: Vec<_> = batches.iter().flat_map(|batch| batch["records"].as_array().expect("a list")).collect();
    assert_eq!(
        records.iter().map(|record| record["offset"].as_u64()).collect::<Vec<_>>(),
        (7..12).map(Some).collect::<Vec<_>>()
    );
    assert_eq!((&records[0]["key"], &records[0]["value"]["n"]), (&"6b37".into(), &7.into()));
    assert!(place.run(&["dump", "clicks-r0-s1"]).out.contains("  10\tk0\t{\"n\":0}"));
}

#[test]
fn nothing_is_made_where_there_is_no_store() {
    let place = Place::new();
    for words in [&["ls"][..], &["verify"], &["policy", "list"], &["sweep", "--once"]] {
        let said = place.run(words);
        assert_eq!((said.code, said.err.contains("--root")), (2, true), "{words:?}: {}", said.err);
        assert!(!place.root().exists(), "{words:?}");
    }
}
