//! The CLI on stores whose latest records are only in the journal, and on stores that have no journal yet.

use crate::common::{StoreDir, fill, log, run};
use crate::server::{TestServer, append};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use strandline::{Config, Store};
use strandline_testkit::child::{child_at, root_of_child};

const JOURNAL_BYTES: u64 = 2 << 20;

fn journals(root: &Path) -> Vec<PathBuf> {
    fs::read_dir(root.join("journal")).into_iter().flatten().map(|entry| entry.expect("listed").path()).collect()
}

fn find(file: &Path, text: &str) -> Option<usize> {
    fs::read(file).expect("readable").windows(text.len()).position(|window| window == text.as_bytes())
}

fn corrupt(file: &Path, position: usize) {
    let mut bytes = fs::read(file).expect("readable");
    bytes[position] ^= 1;
    fs::write(file, bytes).expect("written");
}

/// Opens a store whose topics `a` and `b` have ten records each that were not written back.
fn journalled(root: &Path) -> Store {
    let config = Config { segment_bytes: 2 << 20, manifest_bytes: 256 << 10, ..Config::new(root) };
    let store = Store::open(config.journal_bytes(JOURNAL_BYTES)).expect("a store");
    for offset in 0..10 {
        for topic in ["a", "b"] {
            append(&store, topic, format!("record {offset} of {topic}").as_bytes());
        }
    }
    assert_eq!(find(&root.join("a-r0-s0/data.0"), "record 5"), None);
    store
}

/// The same store after its process ended without closing it.
pub(crate) fn crashed() -> StoreDir {
    if let Some(root) = root_of_child() {
        let _store = journalled(&root);
        std::process::exit(0);
    }
    let (dir, thread) = (StoreDir::new(), std::thread::current());
    let status = child_at(thread.name().expect("the test's name"), &dir.root(), false, |child| child);
    assert!(status.expect("the child ran").success());
    dir
}

fn offsets(dir: &StoreDir, topic: &str) -> Vec<u64> {
    let dump = dir.run(&["dump", topic]).out;
    dump.lines().filter_map(|line| line.strip_prefix("  ")?.split('\t').next()?.parse().ok()).collect()
}

pub(crate) fn assert_all_visible(dir: &StoreDir) {
    assert_eq!(dir.json(&["ls", "a"])["ranges"][0]["end"], 10);
    assert_eq!(offsets(dir, "a"), Vec::from_iter(0..10));
    assert!(dir.run(&["dump", "b", "--from", "9"]).out.contains("record 9 of b"));
    assert_eq!(dir.json(&["verify"])["batches"], 20);
    assert!(dir.json(&["du"])["topics"]["a"]["logical_bytes"].as_u64() > Some(130));
    assert_eq!(dir.json(&["repair", "--plan"])["segments"], json!({}));
}

/// Takes a snapshot of the store at `root` and restores it.
fn restored(root: &Path, name: &str) -> StoreDir {
    let copy = StoreDir::new();
    for args in [&["snapshot", "take", name][..], &["restore", name, "--to", copy.root().to_str().expect("UTF-8")]] {
        let output = run(args, &[("STRANDLINE_ROOT", root.to_str().expect("UTF-8"))]);
        assert_eq!(output.code, 0, "{args:?}: {}{}", output.out, output.err);
    }
    copy
}

#[test]
fn a_live_store_shows_journalled_records_and_the_journals_size() {
    let dir = StoreDir::new();
    let _store = journalled(&dir.root());
    assert_all_visible(&dir);
    assert!(dir.json(&["du"])["journal_bytes"].as_u64() >= Some(JOURNAL_BYTES));
    assert!(dir.run(&["du"]).out.contains("journal"));
}

#[test]
fn a_crashed_store_and_its_snapshot_show_journalled_records() {
    let dir = crashed();
    assert_all_visible(&dir);
    assert_all_visible(&restored(&dir.root(), "crashed"));
}

#[test]
fn a_snapshot_of_a_live_store_includes_journalled_records() {
    let server = TestServer::new();
    append(&server.store, "late", b"only in the journal");
    assert_eq!(find(&server.root.path().join("late-r0-s0/data.0"), "only in the journal"), None);
    assert!(restored(server.root.path(), "live").run(&["dump", "late"]).out.contains("only in the journal"));
}

#[test]
fn a_corrupt_frame_is_reported_and_repair_keeps_the_other_records() {
    let dir = crashed();
    let journal = &journals(&dir.root())[0];
    corrupt(journal, find(journal, "record 5 of a").expect("journalled"));
    for args in [&["verify"][..], &["verify", "b"], &["repair", "--plan"]] {
        let (text, json) = (dir.run(args), dir.run(&[&["--json"], args].concat()).json());
        assert!(
            text.code == 1 && text.out.contains("corrupt frame") && !text.out.contains("rewritten"),
            "{}",
            text.out
        );
        assert!(json["manifest"] == json!([]) && json["journal"][0].is_string(), "{json}");
    }
    assert!(dir.run(&["verify"]).out.contains("offsets 5 to 6 cannot be read"));
    assert_eq!(dir.json(&["repair", "--apply"])["journal_replayed"], true);
    dir.json(&["verify"]);
    assert_eq!(offsets(&dir, "a"), [0, 1, 2, 3, 4, 6, 7, 8, 9]);
    assert_eq!(offsets(&dir, "b"), Vec::from_iter(0..10));
}

#[test]
fn a_store_that_lost_its_journal_opens_only_once_the_loss_is_accepted() {
    type Damage = fn(&Path);
    let damages: [(&str, Damage); 4] = [
        ("is missing", |journal| fs::remove_dir_all(journal.parent().expect("a directory")).expect("removed")),
        ("is missing", |journal| fs::remove_file(journal).expect("removed")),
        ("is truncated", |journal| fs::write(journal, &fs::read(journal).expect("read")[..8192]).expect("written")),
        ("both headers", |journal| [20, 4096 + 20].into_iter().for_each(|position| corrupt(journal, position))),
    ];
    for (cause, damage) in damages {
        let dir = crashed();
        damage(&journals(&dir.root())[0]);
        for args in
            [&["verify"][..], &["ls"], &["dump", "a"], &["repair", "--plan"], &["repair", "--apply"], &["seal", "a"]]
        {
            let output = dir.run(args);
            let text = output.out + &output.err;
            assert!(output.code != 0 && text.contains(cause), "{args:?}: {text}");
        }
        let error = Store::open(Config::new(dir.root())).expect_err("records may be lost");
        assert!(matches!(error, strandline::OpenError::JournalLost { .. }), "{error}");

        dir.run(&["repair", "--apply", "--accept-journal-loss"]);
        append(&dir.open(), "a", b"again");
    }
}

#[test]
fn a_store_that_was_closed_needs_no_journal() {
    let dir = StoreDir::new();
    let store = journalled(&dir.root());
    log(&store, "empty");
    store.close().expect("closed");
    fs::remove_dir_all(dir.root().join("journal")).expect("removed");
    assert_all_visible(&dir);
    dir.open().close().expect("closed");
}

#[test]
fn journal_settings_come_from_the_file_and_the_environment() {
    let dir = StoreDir::filled("clicks", 1);
    let (root, file) = (dir.root(), dir.root().with_file_name("store.toml"));
    fs::write(&file, "journal_bytes = '3MiB'\nwrite_back_bytes = '1MiB'").expect("written");
    let common = ["--json", "--root", root.to_str().expect("UTF-8"), "--config", file.to_str().expect("UTF-8")];
    let cli = |args: [&str; 2], variables: &[(&str, &str)]| run(&[&common[..], &args].concat(), variables);
    let shown: Vec<Value> = serde_json::from_str(&cli(["config", "show"], &[]).out).expect("a list");
    assert!(shown.iter().any(|setting| setting["name"] == "write_back_bytes" && setting["value"] == "1MiB"));
    // With `auto`, a journal keeps its size until the store is busy.
    for (value, bytes) in [("", 3 << 20), ("1MiB", 1 << 20), ("auto", 1 << 20)] {
        assert_eq!(cli(["clock", "confirm"], &[("STRANDLINE_JOURNAL_BYTES", value)]).code, 0);
        assert_eq!(journals(&root)[0].metadata().expect("a journal").len(), bytes, "{value}");
    }
    for (name, value) in [("journal_bytes", "4KiB"), ("journal_bytes", "1MB"), ("write_back_bytes", "0")] {
        let output = cli(["config", "check"], &[(&format!("STRANDLINE_{}", name.to_uppercase()), value)]);
        assert!(output.code == 2 && output.err.contains("bad_config") && output.err.contains(name), "{}", output.err);
    }
}

#[test]
fn a_store_of_format_1_gets_a_journal_and_is_maintained() {
    let dir = StoreDir::new();
    let (root, archive) = (dir.root(), "../../tests/golden/store-1-killed.tar.gz");
    fs::create_dir(&root).expect("created");
    assert!(Command::new("tar").args(["-xzf", archive, "-C"]).arg(&root).status().expect("tar runs").success());
    let store = dir.open();
    fill(&log(&store, "table"), 4);
    store.close().expect("closed");

    dir.json(&["policy", "define", "latest", "--set", "cleanup=compact"]);
    dir.json(&["policy", "bind", "table", "latest"]);
    dir.json(&["compact", "--once"]);
    assert_eq!(offsets(&dir, "table"), Vec::from_iter(20..40));
    corrupt(&root.join("rolled-r0-s0/data.0"), 4096 + 130);
    assert!(dir.json(&["repair", "--apply"])["segments"]["rolled-r0-s0"]["repaired"].is_object());
    for dir in [&dir, &restored(&root, "after")] {
        dir.open().close().expect("closed"); // The application creates the journal, in its own size.
        assert_eq!(journals(&dir.root()).len(), 1);
        assert_eq!(offsets(dir, "rolled"), Vec::from_iter(20..600));
    }
}
