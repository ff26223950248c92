//! Read-only commands, on stopped, running and corrupt stores.

use crate::common::{StoreDir, fill, log};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use strandline::{Offset, Record};

#[test]
fn ls_lists_topics_and_segments_of_stopped_and_open_stores() {
    let dir = StoreDir::filled("clicks", 3);
    let listed = |dir: &StoreDir| dir.json(&["ls"])["topics"][0]["ranges"][0].clone();
    let bare = listed(&dir);
    assert_eq!((&bare["start"], &bare["end"]), (&0.into(), &30.into()), "{bare}");
    let states: Vec<_> =
        bare["segments"].as_array().expect("a list").iter().map(|segment| segment["state"].clone()).collect();
    assert_eq!(states, ["sealed", "sealed", "active"]);
    let store = dir.open();
    fill(&log(&store, "clicks"), 1);
    assert_eq!(listed(&dir)["end"], 40, "durable records are listed before the manifest records them");
    let output = dir.run(&["ls", "clicks"]);
    assert!(output.out.contains("clicks-r0-s2") && output.out.contains("20..40"), "{}", output.out);
    let output = dir.run(&["ls", "nothing"]);
    assert_eq!((output.code, output.err.contains("no topic \"nothing\"")), (3, true), "{}", output.err);
}

/// Regression test: these commands used to report only the missing file.
#[test]
fn a_lost_active_segment_does_not_hide_other_topics() {
    let dir = StoreDir::filled("clicks", 2);
    let store = dir.open();
    ["clicks", "orders"].iter().for_each(|topic| fill(&log(&store, topic), 1));
    std::fs::remove_file(dir.root().join("clicks-r0-s1/data.0")).expect("it was there");
    for (args, expected) in [
        (&["ls"][..], "orders"),
        (&["ls", "clicks"], "run `strandline verify` for details"),
        (&["du"], "topic orders"),
        (&["verify"], "clicks-r0-s1"),
    ] {
        let output = dir.run(args);
        assert_eq!((output.code, output.out.contains(expected)), (1, true), "{args:?}: {}{}", output.out, output.err);
    }
    assert_eq!(dir.run(&["ls", "orders"]).code, 0, "nothing is wrong with it");
}

#[test]
fn du_reports_space_by_purpose() {
    let dir = StoreDir::filled("clicks", 2);
    let usage = dir.json(&["du"]);
    assert_eq!(usage["topics"]["clicks"]["logical_bytes"], usage["total"]["logical_bytes"]);
    assert!(usage["topics"]["clicks"]["allocated_bytes"].as_u64().is_some_and(|bytes| bytes >= 128 << 10), "{usage}");
    dir.json(&["snapshot", "take", "monday"]);
    let usage = dir.json(&["du"]);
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
fn a_flipped_byte_is_reported_with_its_position_and_changes_the_exit_code() {
    let dir = StoreDir::filled("clicks", 3);
    assert!(dir.run(&["verify"]).out.contains("all is well"));
    let segment = dir.root().join("clicks-r0-s1");
    let file = std::fs::read_dir(&segment).expect("listed").next().expect("a file").expect("an entry").path();
    let file = std::fs::File::options().read(true).write(true).open(file).expect("there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, 4096 + 130).expect("read");
    file.write_all_at(&[byte[0] ^ 1], 4096 + 130).expect("written");
    file.sync_all().expect("synced");
    let output = dir.run(&["--json", "verify"]);
    let damage = &output.json()["damage"];
    assert_eq!(output.code, 1);
    assert_eq!((&damage[0]["segment"], &damage[0]["position"]), (&"clicks-r0-s1".into(), &4096.into()), "{damage}");
    assert_eq!((&damage[0]["from_offset"], &damage[0]["to_offset"]), (&10.into(), &11.into()), "{damage}");
    assert_eq!(damage.as_array().map(Vec::len), Some(1), "{damage}");
    assert_eq!(output.json()["batches"], 29, "all others of the segment are good");
    let dumped = dir.run(&["dump", "clicks"]);
    assert_eq!(dumped.code, 1);
    assert!(dumped.out.contains("is damaged from position 4096"), "{}", dumped.out);
    assert!(dumped.out.contains("\n  29\tk9"), "the records after the damage are printed: {}", dumped.out);
}

#[test]
fn recycling_and_appends_never_look_like_damage() {
    let dir = StoreDir::new();
    let store = dir.open();
    let (log, is_over) = (log(&store, "clicks"), AtomicBool::new(false));
    fill(&log, 4);
    // Only files that were filled completely are recycled.
    let append = || {
        let mut batch = log.batch();
        batch.push(&Record { value: Some(&[7; 48 << 10]), ..Record::default() }).expect("space");
        log.append(batch.build().expect("a batch")).expect("space").wait().expect("durable").end
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let end = (0..60).fold(Offset(0), |_, _| append());
                log.trim(Offset(end.0.saturating_sub(50))).wait().expect("trimmed");
            }
        });
        for _ in 0..15 {
            let output = dir.run(&["verify"]);
            let listed = dir.run(&["ls", "clicks"]);
            let dumped = dir.run(&["dump", "clicks", "--limit", "5"]);
            if (output.code, listed.code) != (0, 0) || dumped.out.contains("damaged") {
                is_over.store(true, Ordering::Relaxed);
                panic!("{}{}{}{}", output.out, output.err, listed.err, dumped.out);
            }
        }
        is_over.store(true, Ordering::Relaxed);
    });
    assert!(store.counters().reused > 0, "files were recycled during the test");
}

#[test]
fn records_are_dumped_from_an_offset_as_text_hex_and_json() {
    let dir = StoreDir::filled("clicks", 2);
    let output =
        dir.run(&["--json", "dump", "clicks", "--from", "7", "--limit", "5", "--keys", "hex", "--values", "json"]);
    assert_eq!(output.code, 0, "{}", output.err);
    let batches: Vec<serde_json::Value> =
        output.out.lines().map(|line| serde_json::from_str(line).expect("json")).collect();
    let records: Vec<_> = batches.iter().flat_map(|batch| batch["records"].as_array().expect("a list")).collect();
    assert_eq!(
        records.iter().map(|record| record["offset"].as_u64()).collect::<Vec<_>>(),
        (7..12).map(Some).collect::<Vec<_>>()
    );
    assert_eq!((&records[0]["key"], &records[0]["value"]["n"]), (&"6b37".into(), &7.into()));
    assert!(dir.run(&["dump", "clicks-r0-s1"]).out.contains("  10\tk0\t{\"n\":0}"));
}

#[test]
fn commands_create_nothing_where_there_is_no_store() {
    let dir = StoreDir::new();
    for args in [&["ls"][..], &["verify"], &["policy", "list"], &["sweep", "--once"]] {
        let output = dir.run(args);
        assert_eq!((output.code, output.err.contains("--root")), (2, true), "{args:?}: {}", output.err);
        assert!(!dir.root().exists(), "{args:?}");
    }
}
