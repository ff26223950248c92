//! Migrates every golden store, also with crashes and on a full disk, and inspects it in a dry run without migrating.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::task::{Context, Poll, Waker};
use strandline::config::CheckedConfig;
use strandline::encryption::MasterKey;
use strandline::pending::pair;
use strandline::simulation::{Class, Command, Queue, Shard};
use strandline::view::View;
use strandline::{Bounds, Config, FORMAT, Log, LogId, LogOptions, Policies, Store, needs_migration};
use strandline_disk::Disk;
use strandline_disk::sim::{Driven, Loss, SimDisk, SimWorld, drive, drive_steps};
use strandline_tests::real::{append, log_of, small, temp_dir, values};

/// An archive, the directory of a store in it, that store's format, and the byte of its master key.
type Golden = (&'static str, &'static str, u32, Option<u8>);

const STORES: [Golden; 13] = [
    ("store-1", ".", 1, None),
    ("store-1-closed", ".", 1, None),
    ("store-1-killed", ".", 1, None),
    ("store-2-closed", ".", 2, None),
    ("store-2-killed", ".", 2, None),
    ("store-3-plain", "store", 3, None),
    ("store-3-encrypted", "store", 3, Some(3)),
    ("store-4-rules", "store", 4, Some(2)),
    ("node-4", "a", 4, None),
    ("node-5", "b", 5, None),
    ("node-6-leader", "a", 6, None),
    ("node-6-replica", "a", 6, None),
    ("node-7", "a", 7, None),
];

fn unpack((archive, directory, ..): Golden, into: &Path) -> PathBuf {
    let status =
        std::process::Command::new("tar").args(["-xzf", &format!("golden/{archive}.tar.gz"), "-C"]).arg(into).status();
    assert!(status.expect("tar runs").success(), "{archive}");
    into.join(directory)
}

fn options((.., key): Golden, root: &Path) -> Config {
    let config = Config { segment_max_age: None, reserve_bytes: 0, audit_bytes: 64 << 10, ..small(root) };
    let options = config.journal_bytes(256 << 10);
    match key {
        Some(byte) => options.encryption(std::sync::Arc::new(MasterKey::new([byte; 32]))),
        None => options,
    }
}

/// Every file below `directory` with its contents, and every directory without.
fn files(root: &Path, directory: &Path) -> BTreeMap<String, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(root, &path));
        }
        let name = path.strip_prefix(root).expect("below the root").to_string_lossy().into_owned();
        found.insert(name, std::fs::read(&path).ok());
    }
    found
}

fn simulated(root: &Path, config: &CheckedConfig) -> SimWorld {
    let world = SimWorld::new(1);
    world.set_pool_bytes(config.arena_bytes);
    for (path, bytes) in files(root, root) {
        match bytes {
            Some(bytes) => world.put_file(&path, &bytes),
            None => world.put_directory(&path),
        }
    }
    world
}

fn wait<F: Future>(shard: &mut Shard<SimDisk>, future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    for _ in 0..100_000 {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
        shard.turn().expect("a turn");
    }
    panic!("no response")
}

/// Opens a store, verifies its local segments, and returns its policies and the bounds of its logs.
fn contents(world: &SimWorld, config: &CheckedConfig) -> (Policies, BTreeMap<LogId, Bounds>) {
    world.land_strays();
    let disk = world.open();
    let queue = Queue::new(config, disk.doorbell());
    let (mut shard, report) =
        drive(&disk, strandline::simulation::open(disk.clone(), config.clone(), queue.clone())).expect("a store");
    assert_eq!((report.damaged, report.strays), (Vec::new(), Vec::new()));
    let (reply, inventory) = pair();
    queue.push(Command::Inventory { reply, admitted: queue.admit(Class::Control).expect("admitted") });
    let mut bounds = BTreeMap::new();
    for info in wait(&mut shard, inventory).expect("an inventory") {
        let (reply, opened) = pair();
        let admitted = queue.admit(Class::Control).expect("admitted");
        queue.push(Command::OpenLog { log: info.id.clone(), options: LogOptions::default(), reply, admitted });
        let log = Log::simulated(info.id.clone(), wait(&mut shard, opened).expect("a log"), config, queue.clone());
        if !info.segments.iter().any(|segment| segment.is_remote()) {
            assert!(wait(&mut shard, log.verify(None)).expect("verified").corruption.is_empty(), "{}", info.id);
        }
        bounds.insert(info.id, info.bounds);
    }
    assert!(!bounds.is_empty());
    (Policies::clone(&shard.policies().expect("the manifest").read()), bounds)
}

#[test]
fn opening_migrates_a_store_once() {
    for golden @ (archive, _, format, _) in STORES {
        let directory = temp_dir();
        let root = unpack(golden, directory.path());
        for migrated_from in [Some(format), None] {
            assert_eq!(needs_migration(&root), migrated_from.is_some(), "{archive}");
            let store = Store::open(options(golden, &root)).expect(archive);
            assert_eq!(store.report().migrated_from, migrated_from, "{archive}");
            store.close().expect("closed");
        }
        let audit = files(&root, &root.join("audit")).into_values().flatten().flatten().collect::<Vec<_>>();
        let record = format!("migrated from format {format} to format {FORMAT}");
        assert_eq!(String::from_utf8_lossy(&audit).matches(&record).count(), 1, "{archive}");
    }
}

#[test]
fn a_power_cut_at_each_write_of_the_migration_loses_nothing() {
    for golden @ (archive, ..) in STORES {
        let directory = temp_dir();
        let root = unpack(golden, directory.path());
        let config = options(golden, &root).check().expect("valid");
        let world = simulated(&root, &config);
        let expected = contents(&world.snapshot(), &config);
        let disk = world.open();
        let mut opening =
            Box::pin(strandline::simulation::open(disk.clone(), config.clone(), Queue::new(&config, disk.doorbell())));
        let mut changes = BTreeMap::new();
        while let Driven::Pending(rest) = drive_steps(&disk, opening, 1) {
            opening = rest;
            changes.entry(world.changes()).or_insert_with(|| world.snapshot());
        }
        assert!(changes.len() > 3, "{archive}");
        for (change, world) in changes {
            for loss in [Loss::DropAll, Loss::Random] {
                assert_eq!(
                    contents(&world.crash_image(change, loss), &config),
                    expected,
                    "{archive}, {change}, {loss:?}"
                );
            }
        }
    }
}

#[test]
fn a_store_migrates_on_a_full_disk() {
    for golden @ (archive, ..) in STORES {
        let directory = temp_dir();
        let root = unpack(golden, directory.path());
        let config = options(golden, &root).check().expect("valid");
        let world = simulated(&root, &config);
        let expected = contents(&world.snapshot(), &config);
        world.set_capacity(1 << 30);
        world.set_capacity((1 << 30) - world.free_bytes());
        assert_eq!(contents(&world, &config), expected, "{archive}");
        assert_eq!(expected.0.levels, strandline::policy::Levels::CURRENT);
    }
}

#[test]
fn a_dry_run_recovers_and_takes_a_snapshot_without_changing_a_file() {
    for golden @ (archive, ..) in STORES {
        let directory = temp_dir();
        let root = unpack(golden, directory.path());
        let before = files(&root, &root);
        let store = Store::open(options(golden, &root).dry_run(true)).expect(archive);
        let logs = store.inventory().expect("an inventory").into_values().flatten();
        let ends = BTreeMap::from_iter(logs.map(|log| (log.id, log.bounds.end)));
        let snapshot = store.snapshot("copy", "test").expect("a snapshot").done;
        assert_eq!((snapshot.left_out, snapshot.cut_short), (Vec::new(), Vec::new()), "{archive}");
        let scratch = log_of(&store, "scratch");
        append(&scratch, b"only in memory");
        scratch.seal().wait().expect("sealed");
        assert_eq!(values(&scratch), [b"only in memory"]);
        store.close().expect("closed");

        let view = View::open(&root.join(&snapshot.path)).expect("a snapshot");
        let segments = view.read().expect("a manifest").logs.into_iter().flat_map(|log| log.segments);
        for segment in segments.filter(|segment| segment.location != strandline::remote::Location::Remote) {
            assert!(view.verify(&segment, |_| {}).expect("readable").is_some_and(|found| found.damage.is_empty()));
        }
        let copy = directory.path().join("copy");
        let copied = std::process::Command::new("cp").arg("-r").args([&root.join(&snapshot.path), &copy]).status();
        assert!(copied.expect("cp runs").success());
        std::fs::rename(copy.join("strandline.snapshot"), copy.join("strandline.format")).expect("a marker");
        let ends_of = |root: &Path| {
            let logs = Store::open(options(golden, root)).expect(archive).inventory().expect("an inventory");
            BTreeMap::from_iter(logs.into_values().flatten().map(|log| (log.id, log.bounds.end)))
        };
        assert_eq!(ends_of(&copy), ends, "{archive}");
        std::fs::remove_dir_all(&copy).expect("removed");
        std::fs::remove_dir_all(root.join(&snapshot.path)).expect("removed");

        let mut after = files(&root, &root);
        after.retain(|path, _| path != "snapshots" || before.contains_key(path));
        assert!(after == before, "{archive}");
        assert_eq!(ends_of(&root), ends, "{archive}");
    }
}
