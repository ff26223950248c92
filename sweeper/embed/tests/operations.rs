//! Snapshots, key rotation, scrubbing, previews and status reports cover every drive, and survive an offline one.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline_embed::encryption::{KeyError, KeyProvider, MasterKey};
use strandline_embed::{Builder, Cleanup, ErrorKind, Log, Policy, Record, Result, Strandline};
use tempfile::TempDir;

const RECORDS: u64 = 10;

fn root(directory: &TempDir, drive: usize) -> PathBuf {
    directory.path().join(format!("drive-{drive}"))
}

fn builder(directory: &TempDir, drives: usize) -> Builder {
    let mut builder = Strandline::builder(root(directory, 0));
    for drive in 1..drives {
        builder = builder.drive(root(directory, drive));
    }
    builder.options(|options| options.journal_bytes(1 << 20)).configure(|config| {
        config.shards = 1;
        config.reserve_bytes = 0;
        config.segment_bytes = 2 << 20;
    })
}

/// Creates a topic whose partitions each have `RECORDS` values of one key.
fn fill(store: &Strandline, topic: &str, partitions: usize) -> Vec<Log> {
    let logs = store.create_topic(topic, partitions as u32, &Policy::default()).expect("a topic");
    for log in &logs {
        for _ in 0..RECORDS {
            let record = Record { key: Some(b"key"), value: Some(&[7; 1000]), ..Record::default() };
            log.append_record(&record).expect("durable");
        }
    }
    logs
}

/// A store whose topic `t` has a partition on each drive.
fn open(drives: usize) -> (TempDir, Strandline) {
    let directory = tempfile::tempdir().expect("a directory");
    let store = builder(&directory, drives).open().expect("a store");
    fill(&store, "t", drives);
    (directory, store)
}

fn eventually(what: &str, holds: impl Fn() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < Duration::from_secs(120), "timed out: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn take_offline(directory: &TempDir, store: &Strandline, drive: usize) {
    std::fs::rename(root(directory, drive), directory.path().join("away")).expect("renamed");
    eventually("the drive is offline", || store.with_each_drive(|_, _| ()).expect("open")[drive].is_err());
}

fn kind<T: std::fmt::Debug>(result: Result<T>) -> ErrorKind {
    result.expect_err("an error").kind()
}

/// Whether the drive's audit log has this event from the application.
fn is_audited(root: &Path, event: &str) -> bool {
    let mut text = String::new();
    for file in std::fs::read_dir(root.join("audit")).expect("an audit log") {
        let bytes = std::fs::read(file.expect("an entry").path()).expect("a file");
        text += &String::from_utf8_lossy(&bytes);
    }
    text.lines().any(|line| line.contains(event) && line.contains("application"))
}

/// The completed scrubs of the online drives.
fn scrub_rounds(store: &Strandline) -> Vec<u64> {
    let rounds = store.with_each_drive(|_, sweeper| sweeper.scrub().expect("enabled").metrics().counts.rounds);
    rounds.expect("open").into_iter().flatten().collect()
}

fn master(number: u8) -> MasterKey {
    MasterKey::new([number; 32])
}

#[derive(Clone, Debug, Default)]
struct Kms(Arc<Mutex<Vec<MasterKey>>>);

impl Kms {
    fn serve(&self, numbers: &[u8]) {
        *self.0.lock().expect("not poisoned") = numbers.iter().copied().map(master).collect();
    }
}

impl KeyProvider for Kms {
    fn master_keys(&self) -> std::result::Result<Vec<MasterKey>, KeyError> {
        Ok(self.0.lock().expect("not poisoned").clone())
    }
}

fn open_encrypted(drives: usize) -> (TempDir, Strandline, Kms) {
    let directory = tempfile::tempdir().expect("a directory");
    let kms = Kms::default();
    kms.serve(&[1]);
    let store = builder(&directory, drives).encryption(kms.clone()).open().expect("a store");
    fill(&store, "t", drives);
    (directory, store, kms)
}

#[test]
fn a_snapshot_is_taken_audited_and_listed_on_every_drive() {
    for drives in [1, 3] {
        let (directory, store) = open(drives);
        assert_eq!(store.snapshots().expect("a list"), []);
        let report = block_on(store.snapshot_async("monday")).expect("a snapshot");
        assert!(report.is_complete(), "{report:?}");
        assert_eq!(report.directories.len(), drives);
        let listed = block_on(store.snapshots_async()).expect("a list");
        assert_eq!(listed.len(), drives);
        for part in listed {
            assert_eq!(part.name, "monday");
            assert_eq!(part.path, report.directories[&part.drive]);
            assert!(part.path.ends_with(format!("drive-{}/snapshots/monday", part.drive)), "{part:?}");
            assert!(part.taken_at.is_some() && part.held_bytes > 0, "{part:?}");
            assert!(is_audited(&root(&directory, part.drive), "snapshot_taken"));
            std::fs::remove_dir_all(part.path).expect("removed");
        }
        assert_eq!(store.snapshots().expect("a list"), []);
    }
}

#[test]
fn a_bad_or_used_snapshot_name_is_refused() {
    for drives in [1, 3] {
        let (_directory, store) = open(drives);
        assert!(store.snapshot("used").expect("a snapshot").is_complete());
        for name in ["used", "", ".hidden", "../outside", "a b", &"n".repeat(65)] {
            assert_eq!(kind(store.snapshot(name)), ErrorKind::Invalid, "{name:?}");
        }
        assert_eq!(store.snapshots().expect("a list").len(), drives);
    }
}

#[test]
fn an_interrupted_snapshot_is_listed_without_a_time() {
    let (directory, store) = open(1);
    std::fs::create_dir_all(root(&directory, 0).join("snapshots/half")).expect("created");
    let listed = store.snapshots().expect("a list");
    assert_eq!(Vec::from_iter(listed.iter().map(|part| (part.name.as_str(), part.taken_at))), [("half", None)]);
}

#[test]
fn a_snapshot_names_the_offline_drive_and_has_the_others() {
    let (directory, store) = open(3);
    take_offline(&directory, &store, 0);
    let report = store.snapshot("monday").expect("a snapshot");
    assert!(!report.is_complete());
    assert_eq!(Vec::from_iter(report.directories.keys().copied()), [1, 2]);
    assert_eq!(report.failed_drives[&0].kind(), ErrorKind::Unavailable);
    let mut listed = Vec::from_iter(store.snapshots().expect("a list").iter().map(|part| part.drive));
    listed.sort_unstable();
    assert_eq!(listed, [1, 2]);
    assert_eq!(kind(store.snapshot("bad name")), ErrorKind::Invalid);
}

#[test]
fn after_a_rotation_every_drive_opens_without_the_old_key() {
    for drives in [1, 3] {
        let (directory, store, kms) = open_encrypted(drives);
        kms.serve(&[2, 1]);
        let rotated = block_on(store.rotate_keys_async()).expect("rotated");
        assert_eq!(rotated.master, master(2).id());
        assert!(rotated.keys >= drives as u64, "{rotated:?}");
        store.close().expect("closed");

        let store = builder(&directory, drives).encryption(master(2)).open().expect("a store");
        for drive in 0..drives {
            assert!(is_audited(&root(&directory, drive), "key_rotated"));
            let log = store.existing_log("t", drive as u32).expect("a log");
            let records = log.records(0).collect::<Result<Vec<_>>>().expect("decrypted");
            assert_eq!(records.len() as u64, RECORDS);
        }
    }
}

#[test]
fn a_rotation_fails_without_the_present_key_or_without_a_provider() {
    let (_directory, store, kms) = open_encrypted(1);
    kms.serve(&[2]);
    assert!(!store.rotate_keys().expect_err("the wrong key").is_retryable());
    let (_directory, plain) = open(1);
    assert!(!plain.rotate_keys().expect_err("no provider").is_retryable());
}

#[test]
fn a_rotation_reports_an_offline_drive_after_the_others() {
    let (directory, store, kms) = open_encrypted(3);
    take_offline(&directory, &store, 1);
    kms.serve(&[2, 1]);
    assert_eq!(kind(store.rotate_keys()), ErrorKind::Unavailable);
    for drive in [0, 2] {
        assert!(is_audited(&root(&directory, drive), &master(2).id().to_string()));
    }
}

#[test]
fn a_scrub_starts_on_every_drive() {
    for drives in [1, 3] {
        let (_directory, store) = open(drives);
        assert_eq!(scrub_rounds(&store), vec![0; drives]);
        store.begin_scrub().expect("started");
        eventually("each drive is scrubbed", || scrub_rounds(&store) == vec![1; drives]);
    }
}

#[test]
fn a_scrub_reports_an_offline_drive_and_starts_on_the_others() {
    let (directory, store) = open(3);
    take_offline(&directory, &store, 0);
    assert_eq!(kind(store.begin_scrub()), ErrorKind::Unavailable);
    eventually("the others are scrubbed", || scrub_rounds(&store) == [1, 1]);
}

#[test]
fn a_preview_adds_up_the_drives_and_changes_nothing() {
    for drives in [1, 3] {
        let (_directory, store) = open(drives);
        fill(&store, "single", 1);
        // Seals the active segments, so that all records can expire or be compacted.
        assert!(store.snapshot("seal").expect("a snapshot").is_complete());
        let before = store.policy("t").expect("a policy");
        let preview = |topic, policy: &Policy| block_on(store.preview_policy_async(topic, policy)).expect("a preview");
        assert_eq!(preview("t", &Policy::default()), Default::default());

        let small = Policy::default().with_max_bytes(4000);
        let single = preview("single", &small);
        assert!(single.expired_records > 0 && single.expired_bytes > 0, "{single:?}");
        assert_eq!(preview("t", &small).expired_records, single.expired_records * drives as u64);

        let day = preview("t", &Policy::default().with_max_age(Duration::from_secs(86_400)));
        assert!(day.expired_records == 0 && day.later_bytes > 0, "{day:?}");

        let compacted = preview("t", &Policy::default().with_cleanup(Cleanup::Compact));
        assert_eq!(compacted.compacted_records, (RECORDS - 1) * drives as u64, "{compacted:?}");

        assert_eq!(store.policy("t").expect("a policy"), before);
        assert_eq!(store.existing_log("t", 0).expect("a log").records(0).count() as u64, RECORDS);
    }
}

#[test]
fn a_preview_keeps_an_open_table_compacted_as_setting_the_policy_does() {
    let (_directory, store) = open(1);
    let table = store.table("rows").expect("a table");
    for value in ["old", "new"] {
        table.put("key", value).expect("stored");
    }
    assert!(store.snapshot("seal").expect("a snapshot").is_complete());
    let preview = store.preview_policy("rows", &Policy::default().with_max_bytes(1)).expect("a preview");
    assert_eq!(preview.expired_records, 0, "{preview:?}");
}

#[test]
fn previews_and_explanations_refuse_bad_input() {
    for drives in [1, 3] {
        let (_directory, store) = open(drives);
        assert_eq!(kind(store.preview_policy("missing", &Policy::default())), ErrorKind::NotFound);
        assert_eq!(kind(store.preview_policy(&"n".repeat(70_000), &Policy::default())), ErrorKind::Invalid);
        let too_short = Policy::default().with_segment_max_age(Duration::from_millis(1));
        assert_eq!(kind(store.preview_policy("t", &too_short)), ErrorKind::Invalid);
        assert_eq!(kind(store.explain("missing", 0)), ErrorKind::NotFound);
        assert_eq!(kind(store.explain("t", 7)), ErrorKind::NotFound);
        assert_eq!(kind(store.explain("t", u32::MAX)), ErrorKind::Invalid);
        assert!(!store.topics().expect("topics").contains_key("missing"));
    }
}

#[test]
fn an_offline_drive_fails_the_preview_and_the_explanation_of_its_partition() {
    let (directory, store) = open(3);
    for partition in 0..3 {
        let explained = block_on(store.explain_async("t", partition)).expect("an explanation");
        assert_eq!(explained.log.partition.get(), partition);
        assert!(!explained.segments.is_empty());
    }
    take_offline(&directory, &store, 2);
    assert_eq!(kind(store.preview_policy("t", &Policy::default())), ErrorKind::Unavailable);
    let errors = (0..3).filter_map(|partition| store.explain("t", partition).err());
    assert_eq!(Vec::from_iter(errors.map(|error| error.kind())), [ErrorKind::Unavailable]);
}

#[test]
fn the_status_covers_every_drive_also_while_one_is_offline() {
    let (directory, store) = open(3);
    let each = store.with_each_drive(|drive, _| drive.memory_bounds().total()).expect("open");
    let total: u64 = each.into_iter().flatten().sum();
    assert_eq!(store.memory_bounds().expect("open").total(), total);
    for status in store.write_status().expect("open").values() {
        assert!(status.appended_bytes > 0 && status.written_bytes() > 0, "{status:?}");
    }
    take_offline(&directory, &store, 1);
    assert_eq!(store.memory_bounds().expect("open").total(), total);
    assert_eq!(Vec::from_iter(store.write_status().expect("open").into_keys()), [0, 1, 2]);
    assert_eq!(Vec::from_iter(store.budget_status().expect("open").into_keys()), [0, 1, 2]);
    assert_eq!(Vec::from_iter(store.open_reports().expect("open").into_keys()), [0, 1, 2]);
}

#[test]
fn each_drive_reports_the_logs_that_it_opened_with() {
    for drives in [1, 3] {
        let (directory, store) = open(drives);
        store.close().expect("closed");
        let reports = builder(&directory, drives).open().expect("a store").open_reports().expect("open");
        assert_eq!(reports.len(), drives);
        for report in reports.values() {
            assert!(report.logs >= 1 && report.damaged.is_empty(), "{report:?}");
        }
    }
}

#[test]
fn every_call_fails_after_a_close() {
    let (_directory, store) = open(1);
    store.clone().close().expect("closed");
    let kinds = [
        kind(store.snapshot("late")),
        kind(block_on(store.snapshots_async())),
        kind(store.rotate_keys()),
        kind(store.begin_scrub()),
        kind(store.preview_policy("t", &Policy::default())),
        kind(store.explain("t", 0)),
        kind(store.memory_bounds()),
        kind(store.write_status()),
        kind(store.budget_status()),
        kind(store.open_reports()),
    ];
    assert_eq!(kinds, [ErrorKind::Closed; 10]);
}
