//! Encryption on real files, through the API and the CLI.
#![cfg(feature = "remote")]

use crate::common::{CliOutput, StoreDir, assert_output, fill, log, run};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline::format::batch::{BatchHeader, HEADER_BYTES};
use strandline::format::segment::SegmentHeader;
use strandline::pending::block_on;
use strandline::view::{SegmentItem, View};
use strandline::{Codec, Header, Log, Offset, ReadError, Record, ReplicaUpdate, Store, Time, Topic};
use strandline_ops::settings::Settings;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::tiering::{TierLimits, TierSweep};

const SECRET: &[u8] = b"attack at dawn";

struct Encrypted {
    dir: StoreDir,
    root: PathBuf,
    key: String,
}

impl Encrypted {
    fn new() -> Encrypted {
        let dir = StoreDir::new();
        let (root, key) = (dir.root(), dir.root().with_file_name("master.key").display().to_string());
        assert_eq!(run(&["key", "generate", &key], &[]).code, 0);
        Encrypted { dir, root, key }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.with_file_name(name)
    }

    fn run(&self, root: &Path, args: &[&str]) -> CliOutput {
        run(
            &[&["--root", root.to_str().expect("text")], args].concat(),
            &[("STRANDLINE_ENCRYPTION_KEY_FILE", &self.key)],
        )
    }

    fn open(&self) -> Store {
        open(&self.root, &[("encryption.key_file", &self.key)])
    }
}

fn open(root: &Path, more: &[(&str, &str)]) -> Store {
    let small =
        [("batch_bytes_max", "64KiB"), ("segment_bytes", "1MiB"), ("journal_bytes", "1MiB"), ("reserve_bytes", "0")];
    let settings = small.iter().chain(more).try_fold(Settings::new(root), |all, (name, value)| all.with(name, value));
    Store::open(settings.expect("settings").options()).expect("a store")
}

fn batch(log: &Log, times: std::ops::Range<i64>, codec: Codec) -> strandline::Batch {
    let (mut batch, headers) = (log.batch(), [Header { name: SECRET, value: Some(SECRET) }]);
    for time in times {
        let key = [SECRET, &[time as u8 % 4]].concat();
        batch
            .push(&Record { key: Some(&key), value: Some(SECRET), headers: &headers, timestamp_ms: Some(time) })
            .expect("space");
    }
    batch.build_compressed(codec).expect("a batch")
}

fn append(log: &Log, times: std::ops::Range<i64>, codec: Codec) {
    log.append_blocking(batch(log, times, codec)).expect("an append");
}

fn offsets(log: &Log) -> Result<Vec<u64>, ReadError> {
    let (mut next, mut offsets) = (log.earliest(), Vec::new());
    while next < log.latest() {
        let read = log.read(next, 1 << 20).wait()?;
        offsets.extend(
            read.batches.iter().flat_map(|batch| batch.records()).map(|record| record.expect("a record").offset.0),
        );
        next = read.next;
    }
    Ok(offsets)
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths
        .flat_map(|path| {
            if path.is_dir() { files(&path) } else { BTreeMap::from_iter(fs::read(&path).map(|bytes| (path, bytes))) }
        })
        .collect()
}

/// Lists the files under `directory` that contain the secret.
fn files_with_secret(directory: &Path) -> String {
    let found =
        std::process::Command::new("grep").args(["-rlaF", "attack at dawn", "."]).current_dir(directory).output();
    String::from_utf8(found.expect("grep").stdout).expect("text")
}

#[test]
fn records_appear_in_no_file_and_no_object() {
    for is_encrypted in [false, true] {
        let store = Encrypted::new();
        fs::create_dir(store.path("bucket")).expect("a directory");
        let (url, key) =
            (format!("file://{}", store.path("bucket").display()), if is_encrypted { &store.key } else { "off" });
        let engine = open(&store.root, &[("encryption.key_file", key), ("remote.url", &url)]);
        for topic in ["kept", "deleted"] {
            (0..3).for_each(|_| append(&log(&engine, topic), 0..300, Codec::None));
        }
        engine.snapshot("monday", "test").expect("a snapshot");
        TierSweep::new(SharedClock::of(&engine))
            .pass(&engine, read_of(&engine), &TierLimits::default())
            .expect("a pass");
        engine.delete_topic(&Topic::new("deleted").expect("a name")).expect("a deletion");
        append(&log(&engine, "kept"), 0..1, Codec::None);
        drop(engine);
        let segment = store.root.join("kept-r0-s0/data.0");
        let mut bytes = fs::read(&segment).expect("a segment");
        bytes[5_000] ^= 1;
        fs::write(segment, bytes).expect("a write");
        run(&["--root", store.root.to_str().expect("text"), "repair", "--apply"], &[("STRANDLINE_REMOTE_URL", &url)]);
        assert!(store.root.join("aside").exists());
        let found = files_with_secret(&store.path(""));
        assert!(
            ["bucket/", "journal/", "snapshots/", "aside/", "kept-r0"]
                .iter()
                .all(|dir| found.contains(dir) != is_encrypted),
            "{found}"
        );
        assert_eq!(found.is_empty(), is_encrypted, "{found}");
    }
}

#[test]
fn old_plaintext_stays_readable_and_only_records_need_the_key() {
    let store = Encrypted::new();
    fill(&log(&open(&store.root, &[]), "t"), 2);
    let engine = store.open();
    let log = log(&engine, "t");
    [(0..4, Codec::None), (4..12, Codec::Zstd), (12..14, Codec::Lz4)]
        .into_iter()
        .for_each(|(times, codec)| append(&log, times, codec));
    assert_eq!((offsets(&log), log.offset_at(Time::Client(6)).wait()), (Ok(Vec::from_iter(0..34)), Ok(Offset(26))));
    log.seal().wait().expect("a seal");
    drop((log, engine));

    let usage = store.dir.json(&["du"]);
    let size = |row: usize| usage["keys"][row]["logical_bytes"].as_u64().expect("a size");
    assert!(
        usage["keys"][0]["key"] == "plaintext" && usage["keys"][1]["master_key"].is_string() && size(0) > 20 * 128,
        "{usage}"
    );
    assert_eq!(size(0) + size(1), usage["topics"]["t"]["logical_bytes"]);
    assert_output(store.dir.run(&["verify"]), 0, "all is well");
    assert_output(store.dir.run(&["dump", "t"]), 2, "needs master key");
    assert_output(store.run(&store.root, &["dump", "t"]), 0, "attack at dawn");
    store.dir.json(&["policy", "global", "--set", "cleanup=compact"]);
    assert_output(store.dir.run(&["compact", "--once"]), 1, "needs master key");
    assert_eq!(store.run(&store.root, &["compact", "--once"]).code, 0);
    assert_eq!(
        (offsets(&crate::common::log(&store.open(), "t")), files_with_secret(&store.root)),
        (Ok((10..20).chain(30..34).collect()), String::new())
    );

    let keyless = open(&store.root, &[]);
    for topic in ["t", "new"] {
        let log = crate::common::log(&keyless, topic);
        assert!(
            log.append_blocking(batch(&log, 0..1, Codec::None))
                .is_err_and(|error| error.to_string().contains("set encryption.key_file"))
        );
    }
    assert_eq!(crate::common::log(&keyless, "t").trim(Offset(31)).wait(), Ok(Offset(31)));
}

#[test]
fn a_missing_wrong_or_readable_key_changes_nothing() {
    let (store, other) = (Encrypted::new(), Encrypted::new());
    append(&log(&store.open(), "t"), 0..1, Codec::None);
    let before = files(&store.root);
    for args in [&["sweep", "--once"][..], &["dump", "t"], &["key", "rotate"]] {
        assert_output(other.run(&store.root, args), 2, "wrong master key");
    }
    assert_output(run(&["key", "generate", &store.key], &[]), 2, "exists already");
    fs::set_permissions(&store.key, fs::Permissions::from_mode(0o644)).expect("a mode");
    assert_output(store.run(&store.root, &["sweep", "--once"]), 2, "chmod 600");
    fs::write(&other.key, "hunter2").expect("a write");
    assert_output(other.run(&store.root, &["sweep", "--once"]), 2, "line 1 is not a key");
    fs::remove_file(&store.key).expect("a removal");
    assert_output(store.run(&store.root, &["sweep", "--once"]), 2, "No such file");
    assert!(files(&store.root) == before);
}

#[test]
fn a_damaged_or_missing_topic_key_is_reported() {
    let store = Encrypted::new();
    fill(&log(&open(&store.root, &[]), "plain"), 1);
    append(&log(&store.open(), "t"), 0..2, Codec::None);
    let keys = store.root.join("strandline.keys");
    files(&keys).keys().for_each(|file| fs::write(file, b"").expect("a truncation"));
    assert_output(store.dir.run(&["repair", "--apply"]), 1, "is damaged: restore it from a backup\n");
    files(&keys).keys().for_each(|file| fs::remove_file(file).expect("a removal"));
    assert_output(store.dir.run(&["verify"]), 1, "of topic t needs key");
    assert_output(store.dir.run(&["verify", "plain"]), 0, "all is well");
    assert_output(store.run(&store.root, &["doctor"]), 1, "of topic t needs key");
    assert_output(store.run(&store.root, &["snapshot", "take", "monday"]), 1, "of topic t needs key");
    fs::remove_dir(keys).expect("a removal");
    assert_output(store.run(&store.root, &["verify"]), 1, "of topic t needs key");
}

#[test]
fn dump_names_the_invalid_setting_that_hides_the_key() {
    let store = Encrypted::new();
    append(&log(&store.open(), "t"), 0..1, Codec::None);
    let variables = [("STRANDLINE_ENCRYPTION_KEY_FILE", store.key.as_str()), ("STRANDLINE_SHARDS", "many")];
    assert_output(run(&["--root", store.root.to_str().expect("text"), "dump", "t"], &variables), 2, "shards");
}

#[test]
fn tampering_is_detected_despite_correct_checksums() {
    let store = Encrypted::new();
    (0..2).for_each(|_| append(&log(&store.open(), "t"), 0..2, Codec::None));
    let path = store.root.join("t-r0-s0/data.0");
    let (original, at) = (fs::read(&path).expect("a segment"), strandline_disk::Position(4096));
    let uid = SegmentHeader::decode(&original[..4096]).expect("a header").uid;
    let changes: [fn(&mut BatchHeader, &mut [u8]); 5] = [
        |_, payload| payload[30] ^= 1,
        |_, payload| payload[payload.len() - 3] ^= 1,
        |header, _| header.host[0] = 1,
        |header, _| header.flags.has_tombstones = true,
        |header, _| header.client_time_max_ms = Some(0),
    ];
    for change in changes {
        let (mut bytes, mut header) =
            (original.clone(), BatchHeader::decode(&original[4096..], uid, at, u32::MAX).expect("a header"));
        let payload = &mut bytes[4096 + HEADER_BYTES..][..header.payload_bytes as usize];
        change(&mut header, payload);
        header.payload_crc = strandline::format::checksum::crc32c(payload);
        bytes[4096..][..HEADER_BYTES].copy_from_slice(&header.encode(uid, at));
        fs::write(&path, bytes).expect("a write");
        assert_output(store.run(&store.root, &["--json", "dump", "t"]), 1, "damaged_from");
        let error = offsets(&log(&store.open(), "t")).expect_err("forged");
        assert!(
            matches!(&error, ReadError::Corrupt { to: Offset(2), reason, .. } if reason.contains("tampered")),
            "{error}"
        );
    }
}

#[test]
fn rotation_and_deletion_reach_snapshots_and_two_restores_share_no_nonce() {
    let store = Encrypted::new();
    let engine = Arc::new(store.open());
    ["kept", "deleted"].iter().for_each(|topic| append(&log(&engine, topic), 0..3, Codec::None));
    engine.snapshot("monday", "test").expect("a snapshot");
    let service = strandline_ops::service::AdminService::new(engine.clone(), None, Default::default());
    let server = strandline_ops::http::AdminServer::start(service, None).expect("a server");
    let (old, segment) =
        (fs::read_to_string(&store.key).expect("a key"), fs::read(store.root.join("kept-r0-s0/data.0")).ok());
    assert_output(store.run(&store.root, &["key", "rotate"]), 0, "rewrapped 2 topic keys");
    assert_output(store.run(&store.root, &["topic", "delete", "deleted", "--yes"]), 0, "");
    drop((server, engine));
    let new = fs::read_to_string(&store.key).expect("a key").strip_suffix(&old).expect("the old key stays").to_owned();
    assert!(
        fs::read(store.root.join("kept-r0-s0/data.0")).ok() == segment
            && store.dir.audit().iter().any(|line| line["event"] == "key_rotated")
    );
    fs::write(&store.key, old).expect("a write");
    assert_output(store.run(&store.root.join("snapshots/monday"), &["dump", "kept"]), 2, "wrong master key");
    fs::write(&store.key, new).expect("a write");
    let trailers = ["first", "second"].map(|name| {
        let root = store.path(name);
        assert_output(
            store.run(&store.root, &["restore", "monday", "--to", root.to_str().expect("text")]),
            1,
            "of topic deleted needs key",
        );
        assert_output(store.run(&root, &["dump", "deleted"]), 2, "destroyed");
        let engine = open(&root, &[("encryption.key_file", &store.key)]);
        append(&log(&engine, "kept"), 3..4, Codec::None);
        assert!(offsets(&log(&engine, "kept")) == Ok(vec![0, 1, 2, 3]) && offsets(&log(&engine, "deleted")).is_err());
        drop(engine);
        let (view, mut trailers) = (View::open(&root).expect("a view"), Vec::new());
        let logs = view.read().expect("a manifest").logs;
        let collect = |item| {
            let SegmentItem::Batch(batch) = item else { panic!("damage") };
            trailers.extend(strandline::format::key::Trailer::split(batch.payload()).map(|(_, trailer)| trailer));
            std::ops::ControlFlow::Continue(())
        };
        view.batches(&logs[1].segments[1], Offset(3), collect).expect("a read");
        trailers[0]
    });
    assert!(trailers[0].key == trailers[1].key && trailers[0].salt != trailers[1].salt);
}

#[test]
fn a_replica_copies_without_the_key_and_reads_with_it() {
    let store = Encrypted::new();
    let (leader, replica) = (store.open(), open(&store.path("replica"), &[]));
    let copy = |from: &Log, to: &Log| {
        while to.latest() < from.latest() {
            let bytes = block_on(from.fetch_for_replica(to.replica_position(), 1)).expect("an update").to_bytes();
            assert!(!bytes.windows(SECRET.len()).any(|window| window == SECRET));
            block_on(to.replicate(&ReplicaUpdate::from_bytes(bytes).expect("valid"))).expect("a copy");
        }
    };
    (0..3).for_each(|time| append(&log(&leader, "t"), time..time + 1, Codec::None));
    copy(&log(&leader, "t"), &log(&replica, "t"));
    assert!(offsets(&log(&replica, "t")).is_err_and(|error| error.to_string().contains("needs master key")));
    drop(replica);
    let promoted = open(&store.path("replica"), &[("encryption.key_file", &store.key)]);
    append(&log(&promoted, "t"), 3..4, Codec::None);
    copy(&log(&promoted, "t"), &log(&leader, "t"));
    assert_eq!(
        [&leader, &promoted].map(|store| offsets(&log(store, "t"))),
        [Ok(vec![0, 1, 2, 3]), Ok(vec![0, 1, 2, 3])]
    );
    assert_eq!(files_with_secret(&store.path("")), "");
}

#[test]
fn an_overloaded_store_returns_the_batch_that_it_was_given() {
    let store = Encrypted::new();
    let engine = open(&store.root, &[("encryption.key_file", &store.key), ("outstanding_max", "2")]);
    let (log, mut appends) = (log(&engine, "t"), strandline::MultiAppend::new());
    let given = batch(&log, 0..2, Codec::None);
    (0..3).for_each(|_| appends.push(&log, given.clone(), strandline::Level::Durable));
    assert_eq!(appends.submit().last().and_then(Result::err).map(|overloaded| overloaded.batch).as_ref(), Some(&given));
    let returned = (0..10_000).find_map(|_| log.append(given.clone()).err());
    assert_eq!(returned.map(|overloaded| overloaded.batch), Some(given));
}

#[test]
fn a_time_lookup_skips_an_encrypted_batch_whose_match_is_trimmed() {
    let store = Encrypted::new();
    let engine = store.open();
    let (log, mut falling) = (log(&engine, "t"), log(&engine, "t").batch());
    [9, 1].iter().for_each(|time| _ = falling.push(&Record { timestamp_ms: Some(*time), ..Record::default() }));
    log.append_blocking(falling.build().expect("a batch")).expect("an append");
    append(&log, 5..6, Codec::None);
    log.trim(Offset(1)).wait().expect("a trim");
    assert_eq!(log.offset_at(Time::Client(4)).wait(), Ok(Offset(2)));
}

#[test]
fn repair_takes_a_lost_key_from_the_bucket() {
    let store = Encrypted::new();
    fs::create_dir(store.path("bucket")).expect("a directory");
    let url = format!("file://{}", store.path("bucket").display());
    let engine = open(
        &store.root,
        &[("encryption.key_file", &store.key), ("remote.url", &url), ("remote.local_max_bytes", "0")],
    );
    append(&log(&engine, "t"), 0..3, Codec::None);
    log(&engine, "t").seal().wait().expect("a seal");
    TierSweep::new(SharedClock::of(&engine)).pass(&engine, read_of(&engine), &TierLimits::default()).expect("a pass");
    drop(engine);
    fs::remove_dir_all(store.root.join("strandline.keys")).expect("a removal");
    let variables = [
        ("STRANDLINE_ROOT", store.root.to_str().expect("text")),
        ("STRANDLINE_REMOTE_URL", &url),
        ("STRANDLINE_ENCRYPTION_KEY_FILE", &store.key),
    ];
    assert_output(run(&["verify", "--remote"], &variables), 1, "only in the bucket");
    assert_output(run(&["repair", "--apply"], &variables), 0, "restored a key of topic t");
    assert_output(run(&["dump", "t"], &variables), 0, "attack at dawn");
}

#[test]
fn a_topic_that_a_producer_recreates_during_its_deletion_has_a_new_key() {
    let store = Encrypted::new();
    let engine = store.open();
    let topic = Topic::new("t").expect("a name");
    let keys = || View::open(&store.root).and_then(|view| view.keys()).expect("keys").keys;
    for _ in 0..5 {
        engine.create_topic(&topic, 3).expect("a topic");
        let old = keys().remove(0);
        std::thread::scope(|scope| {
            let deletion = scope.spawn(|| engine.delete_topic(&topic).expect("a deletion"));
            while !deletion.is_finished() {
                drop(
                    engine
                        .log(&topic, Default::default())
                        .map(|log| log.append_blocking(batch(&log, 0..1, Codec::None))),
                );
            }
        });
        assert!(!keys().contains(&old));
        offsets(&log(&engine, "t")).expect("the new log is readable");
    }
}

#[test]
fn hard_linked_copies_of_snapshots_keep_their_keys_and_are_reported() {
    let store = Encrypted::new();
    append(&log(&store.open(), "t"), 0..3, Codec::None);
    store.dir.json(&["snapshot", "take", "monday"]);
    for (backup, command) in [("first", &["key", "rotate"][..]), ("second", &["topic", "delete", "t", "--yes"])] {
        let copy = std::process::Command::new("cp")
            .arg("-al")
            .args([store.root.join("snapshots/monday"), store.path(backup)])
            .status();
        assert!(copy.expect("cp").success());
        assert_output(store.run(&store.root, command), 0, "keep the old key: snapshots/monday/strandline.keys/");
        assert_output(store.run(&store.path(backup), &["dump", "t"]), 0, "attack at dawn");
    }
    assert!(files(&store.root.join("snapshots/monday/strandline.keys")).is_empty());
}

#[test]
fn a_log_copied_with_follow_can_become_a_replica_unless_its_records_differ() {
    for keys in [[true, true], [true, false], [false, true]] {
        let stores = keys.map(|has_key| (Encrypted::new(), has_key));
        let engines =
            stores.each_ref().map(|(store, has_key)| if *has_key { store.open() } else { open(&store.root, &[]) });
        for (topic, times) in [("same", 0..3), ("other", 1..4)] {
            let [leader, replica] = engines.each_ref().map(|engine| log(engine, topic));
            append(&leader, 0..3, Codec::None);
            replica.follow(Offset(0), batch(&replica, times, Codec::None)).expect("queued").wait().expect("a copy");
            for _ in 0..2 {
                append(&leader, 3..4, Codec::None);
                let update =
                    block_on(leader.fetch_for_replica(replica.replica_position(), 1 << 20)).expect("an update");
                let result = block_on(replica.replicate(&ReplicaUpdate::from_bytes(update.to_bytes()).expect("valid")));
                assert_eq!(result.is_ok(), topic == "same", "{keys:?}: {result:?}");
            }
        }
    }
}

#[test]
fn the_key_file_takes_any_text_encoding_and_never_outgrows_its_limit() {
    use strandline::encryption::{KeyFile, KeyProvider};
    let store = Encrypted::new();
    let file = KeyFile::new(&store.key);
    let line = fs::read_to_string(&store.key).expect("a key");
    let text = format!("\u{feff}# keys\r{line}");
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    let most = (1 << 20) / line.len();
    for (bytes, keys) in [(text.into_bytes(), 2), (utf16, 2), (line.repeat(most - 1).into_bytes(), most)] {
        fs::write(&store.key, bytes).expect("a write");
        file.add_key().expect("a rotation");
        assert_eq!(file.master_keys().expect("keys").len(), keys);
    }
    assert!(file.add_key().is_err() && file.master_keys().is_ok());
}

#[test]
fn a_key_that_is_pasted_as_the_key_file_is_not_echoed() {
    let store = Encrypted::new();
    let key = "ab".repeat(32);
    let config = store.path("store.toml");
    for value in [key.clone(), format!("\"{key}\"")] {
        fs::write(&config, format!("encryption.key_file = {value}")).expect("a write");
        let output = run(&["--config", config.to_str().expect("text"), "config", "show"], &[]);
        assert!(
            output.code == 2 && !output.err.contains(&key) && output.err.contains("looks like a key"),
            "{}",
            output.err
        );
    }
}
