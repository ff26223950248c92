//! Takes, lists, inspects and restores snapshots.

use crate::common::{StoreDir, fill, log, run};
use crate::host::{ALL, Host};
use std::os::unix::fs::MetadataExt;
use strandline::{Config, Store};
use strandline_disk::Name;
use strandline_disk::host::pregrow_directory;
use strandline_testkit::mounted::{EXT4_NO_JOURNAL, Mounted, assert_has_room};

fn batch(log: &strandline_embed::Log) -> strandline_embed::Batch {
    let mut batch = log.batch();
    batch.push(&strandline::Record { value: Some(b"v"), ..Default::default() }).expect("it fits");
    batch
}

#[test]
fn a_snapshot_keeps_deleted_segments_and_restores_to_a_new_store() {
    let dir = StoreDir::filled("clicks", 3);
    dir.json(&["policy", "define", "short", "--set", "retention.max_age_ms=1h"]);
    dir.json(&["policy", "bind", "clicks", "short"]);
    assert!(dir.run(&["snapshot", "list"]).out.contains("no snapshots"));
    let taken = dir.json(&["snapshot", "take", "monday"]);
    assert_eq!(
        (&taken["logs"], &taken["segments"], &taken["left_out"]),
        (&1.into(), &3.into(), &serde_json::json!([]))
    );
    let links = |name: &str| {
        let path = dir.root().join("snapshots/monday").join(name).join("data.0");
        std::fs::metadata(path).expect("a file").nlink()
    };
    assert_eq!(["clicks-r0-s0", "clicks-r0-s1", "clicks-r0-s2"].map(links), [2; 3]);
    dir.json(&["trim", "clicks", "--before", "30"]);
    assert_eq!(["clicks-r0-s0", "clicks-r0-s1", "clicks-r0-s2"].map(links), [1; 3], "the store deleted its links");
    let listed = dir.json(&["snapshot", "list"]);
    assert_eq!((&listed[0]["name"], &listed[0]["is_whole"]), (&"monday".into(), &true.into()));
    assert!(listed[0]["held_bytes"].as_u64().is_some_and(|held| held > 0), "{listed}");
    // Read-only commands work on a snapshot as on a store.
    let inside = dir.root().join("snapshots/monday");
    let inside = inside.to_str().expect("text");
    assert!(run(&["--root", inside, "verify"], &[]).out.contains("all is well"));
    assert_eq!(run(&["--root", inside, "trim", "clicks", "--before", "5"], &[]).code, 2, "nothing changes it");
    let new = dir.root().with_file_name("new");
    let to = new.to_str().expect("text");
    let restored = dir.json(&["restore", "monday", "--to", to]);
    assert_eq!(restored["segments"], 3);
    let line = &crate::common::audit(&new)[0];
    assert_eq!((&line["event"], &line["outcome"]), (&"store_restored".into(), &"done".into()));
    assert!(line["snapshot"].as_str().is_some_and(|from| from.ends_with("snapshots/monday")), "{line}");
    assert!(dir.run(&["restore", "monday", "--to", to]).err.contains("directory is not empty"));
    let config =
        Config { segment_bytes: 1 << 20, batch_bytes_max: 64 << 10, commit_bytes_max: 128 << 10, ..Config::new(&new) };
    let store = Store::open(config).expect("a store");
    assert_eq!(store.report().strays, Vec::<String>::new());
    let clicks = log(&store, "clicks");
    assert_eq!((clicks.earliest().0, clicks.latest().0), (0, 30));
    fill(&clicks, 2);
    store.close().expect("closed");
    assert!(run(&["--root", to, "verify"], &[]).out.contains("all is well"));
    assert!(run(&["--root", to, "policy", "get", "clicks"], &[]).out.contains("policy\tshort"));
}

#[test]
fn an_unfinished_snapshot_is_reported_and_not_restored() {
    let dir = StoreDir::filled("clicks", 2);
    dir.json(&["snapshot", "take", "monday"]);
    let refused = dir.run(&["snapshot", "take", "monday"]);
    assert_eq!((refused.code, refused.err.contains("already exists")), (3, true), "{}", refused.err);
    assert_eq!(dir.run(&["snapshot", "take", "../x"]).code, 2);
    std::fs::remove_file(dir.root().join("snapshots/monday/strandline.snapshot")).expect("removed");
    assert!(dir.run(&["snapshot", "list"]).out.contains("half made"));
    let new = dir.root().with_file_name("new");
    let refused = dir.run(&["restore", "monday", "--to", new.to_str().expect("text")]);
    assert_eq!((refused.code, refused.err.contains("not a complete snapshot")), (3, true), "{}", refused.err);
    assert!(!new.exists());
    let events: Vec<_> = dir.audit().iter().map(|line| line["outcome"].clone()).collect();
    assert_eq!(events, ["done", "refused", "refused"]);
}

#[test]
fn an_incomplete_snapshot_names_what_it_lacks_and_exits_with_1() {
    let dir = StoreDir::filled("clicks", 3);
    let another = dir.root().with_file_name("another");
    // A second hard link makes the active segment unwritable, so it cannot be sealed.
    std::fs::hard_link(dir.root().join("clicks-r0-s2/data.0"), &another).expect("linked");
    let taken = dir.run(&["snapshot", "take", "monday"]);
    let is_reported = taken.out.contains("clicks-r0 is included only up to offset 20: ");
    assert_eq!((taken.code, is_reported), (1, true), "{}{}", taken.out, taken.err);
    std::fs::remove_file(&another).expect("removed");
    let taken = dir.json(&["snapshot", "take", "tuesday"]);
    assert_eq!((&taken["segments"], &taken["cut_short"]), (&3.into(), &serde_json::json!([])));
}

#[test]
fn a_restored_root_directory_is_pregrown_on_ext4_without_a_journal() {
    let Some(mounted) = Mounted::new(2_048, &EXT4_NO_JOURNAL, &[], "defaults") else { return };
    let (dir, root) = (StoreDir::filled("clicks", 2), mounted.root());
    dir.json(&["snapshot", "take", "monday"]);
    dir.json(&["restore", "monday", "--to", root.to_str().expect("text")]);
    let store = Store::open(Config::new(&root)).expect("a store");
    assert_eq!(store.report().strays, Vec::<String>::new());
    store.close().expect("closed");
    assert_has_room(&root, 10_000);

    // As for a snapshot of 20,000 segments.
    let large = root.with_file_name("large");
    std::fs::create_dir(&large).expect("a directory");
    pregrow_directory(&large, &Name::new("padding.").expect("a name"), 40_000).expect("grown");
    assert_eq!(large.read_dir().expect("a directory").count(), 0);
    assert_has_room(&large, 40_000);
}

#[test]
fn a_snapshot_that_is_brought_up_to_date_has_only_the_files_of_its_last_state() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let create = |topic| crate::host::fill(&node, topic, 1, &Default::default()).remove(0);
    let [plain, trimmed, _, _] = ["plain", "trimmed", "deleted", "recreated"].map(create);
    let take = |store: &Store, _: &_| {
        let draft = store.begin_snapshot("late").expect("begun");
        plain.append("not included").expect("stored");
        trimmed.trim(1).and_then(|_| trimmed.append("third")).expect("changed");
        node.delete_topic("deleted").and_then(|()| node.delete_topic("recreated")).expect("deleted");
        for topic in ["recreated", "new"] {
            node.log(topic, 0).and_then(|log| log.append("only")).expect("stored");
        }
        let draft = store.update_snapshot(draft, &|log| log == trimmed.engine().id());
        store.finish_snapshot("late", draft, "test")
    };
    node.with(take).expect("open").expect("taken");
    let entries = std::fs::read_dir(host.path("a/snapshots/late")).expect("listed").flatten();
    let names = Vec::from_iter(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    let count = |topic| names.iter().filter(|name| name.starts_with(topic)).count();
    assert_eq!(["plain", "trimmed", "deleted", "recreated"].map(count), [2, 2, 0, 1], "{names:?}");
    host.succeed("x", &["restore", &host.text("a/snapshots/late"), "--to", &host.text("x")]);
    let restored = host.open(&["x"]);
    let read = |topic| {
        let log = restored.existing_log(topic, 0).expect("restored");
        log.read(log.offsets().start, 9, 1 << 20)
            .expect("read")
            .iter()
            .map(|entry| entry.value().map(<[u8]>::len))
            .collect()
    };
    let lengths: [Vec<_>; 4] = ["plain", "trimmed", "recreated", "new"].map(read);
    assert_eq!(lengths, [vec![Some(10), Some(6)], vec![Some(6), Some(5)], vec![Some(4)], vec![Some(4)]]);
    assert_eq!(restored.committed("group", &restored.log("recreated", 0).expect("opened")).expect("known"), None);
}

#[test]
fn atomic_writes_and_new_topics_go_on_during_a_snapshot_and_are_whole_in_it() {
    let host = Host::new();
    let node = host.open(ALL);
    let many = node.create_topic("many", 900, &Default::default()).expect("created");
    let logs = node.create_topic("t", 3, &Default::default()).expect("created");
    let mut numbers = 0..;
    let mut change = || {
        let mut write = strandline_embed::AtomicWrite::default();
        logs.iter().for_each(|log| _ = write.append(log, batch(log)));
        node.write(write).expect("written");
        let topic = format!("new{}", numbers.next().expect("endless"));
        node.create_topic(&topic, 3, &Default::default()).expect("created");
    };
    change();
    // On a slow machine, a snapshot can end before one change has.
    let has_overlapped = (0..20).any(|attempt| {
        node.append_many(many.iter().map(|log| (log, batch(log))));
        let name = format!("busy{attempt}");
        let is_half_made = |drive: &&str| {
            let path = host.path(drive).join("snapshots").join(&name);
            path.exists() && !path.join("strandline.snapshot").exists()
        };
        let mut has_overlapped = false;
        std::thread::scope(|scope| {
            let taking = scope.spawn(|| node.node().expect("open").snapshot(&name, "test").expect("taken"));
            while !taking.is_finished() {
                let had_begun = ALL.iter().any(is_half_made);
                change();
                has_overlapped |= had_begun && ALL.iter().any(is_half_made);
            }
        });
        let mut ends = std::collections::BTreeMap::<_, Vec<_>>::new();
        for drive in ALL {
            for (id, log) in host.state(&format!("{drive}/snapshots/{name}")).logs.iter() {
                ends.entry(id.topic.to_string()).or_default().push(log.sealed_end().0);
            }
        }
        ends.retain(|topic, _| topic == "t" || topic.starts_with("new"));
        assert!(ends["t"][0] > 0 && ends.values().all(|ends| *ends == [ends[0]; 3]), "{ends:?}");
        has_overlapped
    });
    assert!(has_overlapped, "everything has waited for the snapshots");
}
