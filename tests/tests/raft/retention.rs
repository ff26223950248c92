//! Retention, compaction and trims of the Raft topic: loss is prevented where possible and reported otherwise.

use crate::Types;
use crate::many::{entries, groups, id, open, read_state};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{RaftLogReader, Vote};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use strandline::{
    Bound, Cleanup, Config, Log, LogOptions, Offset, Policy, RangeNumber, Record, ShardStarter, Store, Topic,
};
use strandline_openraft::Groups;
use strandline_sweeper::clock::{self, SharedClock};
use strandline_sweeper::compact::CompactSweep;
use strandline_sweeper::pass::Sweep;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(10);

fn topic() -> Topic {
    Topic::new("raft").expect("a valid name")
}

fn log(store: &Store) -> Log {
    store.log(&topic(), RangeNumber::default()).expect("a log")
}

/// Writes a vote, three entries and a commit index for group 1, and seals the segment.
async fn populate(store: &Store) -> Groups<Types> {
    let groups = groups(store).await;
    let mut group = groups.group(1);
    group.save_vote(&Vote::new(7, 2)).await.expect("saved");
    group.blocking_append(entries(1, 0..3)).await.expect("appended");
    group.save_committed(Some(id(1))).await.expect("saved");
    log(store).seal().await.expect("sealed");
    groups
}

fn new_store() -> (TempDir, Store) {
    let directory = tempfile::tempdir().expect("a directory");
    let store = open(directory.path());
    (directory, store)
}

fn reopen(directory: &TempDir, store: Store) -> Store {
    store.close().expect("closed");
    open(directory.path())
}

/// Ways for an operator to expose the topic to the sweeper.
const MISCONFIGURATIONS: [&str; 5] = ["expiring", "compacting", "redefined", "unbound", "inheriting"];

fn misconfigure(store: &Store, how: &str) {
    let policies = store.policies();
    let expiring = Policy { max_bytes: Bound::Is(0), ..Policy::default() };
    let bind =
        |policy: &Policy| policies.define(how, policy, "test").and_then(|_| policies.bind(&topic(), how, "test"));
    policies.set_global(&expiring, "test").expect("set");
    let changed = match how {
        "expiring" => bind(&expiring),
        "compacting" => bind(&Policy { cleanup: Some(Cleanup::Compact), ..Policy::default() }),
        "redefined" => policies.define("openraft", &expiring, "test"),
        "unbound" => policies.unbind(&topic(), "test"),
        _ => bind(&Policy::default()),
    };
    changed.expect("changed");
}

fn sweep(store: &Store) {
    Sweep::new(SharedClock::of(store)).pass_in_detail(store, clock::read(), &Default::default()).expect("a pass");
    CompactSweep::new(SharedClock::of(store)).pass(store, clock::read(), &Default::default()).expect("a pass");
}

async fn assert_intact(store: &Store, case: &str) {
    let (entries, vote, _) = read_state(groups(store).await.group(1)).await;
    assert_eq!((entries.len(), vote), (3, Some(Vote::new(7, 2))), "{case}");
}

async fn assert_loss_is_reported(store: &Store, case: &str) {
    // Twice: a failed open must not make the next one succeed.
    for _ in 0..2 {
        let opened = Groups::<Types>::open(store, &topic(), LogOptions::default()).await;
        let error = opened.map(drop).expect_err(case).to_string();
        assert!(error.contains("deleted outside openraft"), "{case}: {error}");
    }
}

#[tokio::test]
async fn no_policy_deletes_from_an_open_log() {
    for how in MISCONFIGURATIONS {
        let (directory, store) = new_store();
        let _groups = populate(&store).await;
        misconfigure(&store, how);
        sweep(&store);
        assert_intact(&reopen(&directory, store), how).await;
    }
}

#[tokio::test]
async fn opening_restores_a_safe_policy() {
    for how in MISCONFIGURATIONS {
        let (directory, store) = new_store();
        populate(&store).await;
        misconfigure(&store, how);
        groups(&store).await;
        let store = reopen(&directory, store);
        sweep(&store);
        assert_intact(&store, how).await;
    }
}

#[tokio::test]
async fn a_sweep_of_the_closed_log_fails_the_next_open() {
    for how in MISCONFIGURATIONS {
        let (directory, store) = new_store();
        populate(&store).await;
        let store = reopen(&directory, store);
        misconfigure(&store, how);
        sweep(&store);
        assert_loss_is_reported(&store, how).await;
    }
}

#[tokio::test]
async fn a_trim_to_any_offset_fails_the_next_open() {
    let (_directory, store) = new_store();
    populate(&store).await;
    for start in 1..=5 {
        log(&store).trim(Offset(start)).await.expect("trimmed");
        assert_loss_is_reported(&store, &format!("trimmed to {start}")).await;
    }
}

#[tokio::test]
async fn reading_trimmed_entries_fails_instead_of_retrying() {
    let (_directory, store) = new_store();
    let mut group = populate(&store).await.group(1);
    log(&store).trim(Offset(4)).await.expect("trimmed");
    let read = tokio::time::timeout(TIMEOUT, group.try_get_log_entries(..)).await.expect("the read ends");
    let error = read.expect_err("the entries are gone").to_string();
    assert!(error.contains("deleted outside openraft"), "{error}");
}

#[tokio::test]
async fn the_next_purge_rewrites_a_trimmed_vote_and_releases_the_pin() {
    let (directory, store) = new_store();
    let (groups, log) = (populate(&store).await, log(&store));
    log.trim(Offset(1)).await.expect("trimmed");
    groups.group(2).purge(id(0)).await.expect("purged");
    let first_segment_deleted = async {
        while log.stats().await.expect("statistics").segments[0].base == Offset(0) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, first_segment_deleted).await.expect("group 1 is rewritten");
    assert_intact(&reopen(&directory, store), "rewritten").await;
}

#[tokio::test]
async fn a_log_trimmed_by_version_0_1_opens_and_is_checked_from_then_on() {
    let (_directory, store) = new_store();
    groups(&store).await.delete(9).await.expect("deleted");
    populate(&store).await;
    let log = log(&store);
    append_note(&log, b"\xa7Witness").await;
    log.trim(Offset(1)).await.expect("trimmed");
    assert_intact(&store, "first open").await;
    assert_intact(&store, "second open").await;
    log.trim(Offset(2)).await.expect("trimmed");
    assert_loss_is_reported(&store, "trimmed again").await;
}

#[tokio::test]
async fn a_late_first_offset_a_small_pin_limit_and_a_safe_custom_policy_are_accepted() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = Config { segment_bytes: 2 << 20, pin_bytes_max: 1, ..Config::new(directory.path()) };
    let store = Store::open(config).expect("a store");
    let options = LogOptions { begins_at: Offset(100), ..LogOptions::default() };
    Groups::<Types>::open(&store, &topic(), options).await.expect("opened");
    let policies = store.policies();
    policies.define("custom", &policies.get(&topic()).expect("a policy").fields, "test").expect("defined");
    policies.bind(&topic(), "custom", "test").expect("bound");
    let changes = policies.changes();
    populate(&store).await;
    assert_intact(&store, "reopened").await;
    assert_eq!(policies.changes(), changes);
}

#[tokio::test]
async fn a_log_that_version_0_1_created_at_a_late_offset_opens() {
    let (_directory, store) = new_store();
    let options = LogOptions { begins_at: Offset(100), ..LogOptions::default() };
    append_note(&store.log_with(&topic(), RangeNumber::default(), options).expect("a log"), b"\xa7Deleted").await;
    populate(&store).await;
    assert_intact(&store, "reopened").await;
}

/// Appends a MessagePack-encoded note for group 0.
async fn append_note(log: &Log, note: &[u8]) {
    let mut batch = log.batch();
    batch.push(&Record { key: Some(&[0; 8]), value: Some(note), ..Record::default() }).expect("pushed");
    log.append_when_room(batch.build().expect("a batch")).await.expect("appended");
}

#[test]
fn opening_groups_does_not_block_the_thread_that_drives_the_shard() {
    let directory = tempfile::tempdir().expect("a directory");
    let ((assign, assigned), (finish, finished)) = (mpsc::channel::<ShardStarter>(), mpsc::channel());
    let (give, given) = strandline::pending::pair::<Result<Arc<Store>, strandline::OperationError>>();
    std::thread::spawn(move || {
        assigned.recv().ok()?.start()?.block_on(async {
            let store = given.await.expect("a store");
            groups(&store).await;
            finish.send(store.policies().stored().bindings.len()).expect("sent");
        })
    });
    let config = Config::new(directory.path().join("store"));
    let store = Arc::new(Store::open_driven(config, |shard| assign.send(shard).expect("sent")).expect("opens"));
    give.give(Ok(store.clone()));
    let bindings = finished.recv_timeout(TIMEOUT);
    if bindings.is_err() {
        std::mem::forget(store); // Closing would wait for the blocked shard.
    }
    assert_eq!(bindings, Ok(1));
}

#[tokio::test]
async fn a_raft_log_is_not_tiered_by_default_and_refuses_to_open_after_a_restore() {
    use strandline_sweeper::tiering::{RestoreMode, TierSweep, restore};
    let own =
        Policy { max_age_ms: Bound::Off, max_bytes: Bound::Off, cleanup: Some(Cleanup::Delete), ..Policy::default() };
    for (policy, uploads) in [(None, 0), (Some(own.clone()), 0), (Some(own.with_remote(true)), 1)] {
        let [archive, old, new] = [(); 3].map(|()| tempfile::tempdir().expect("a directory"));
        let bucket =
            strandline_remote::Remote::new(format!("file://{}", archive.path().display())).connect().expect("a bucket");
        let options = |root: &TempDir| Config::new(root.path()).journal_bytes(4 << 20).remote(bucket.clone());
        let store = Store::open(options(&old)).expect("a store");
        if let Some(policy) = policy {
            store.policies().define("own", &policy, "test").expect("a policy");
            store.policies().bind(&log(&store).id().topic, "own", "test").expect("a binding");
        }
        drop(populate(&store).await);
        let report = TierSweep::new(SharedClock::of(&store)).pass(&store, clock::read(), &Default::default());
        assert_eq!(report.expect("a pass").uploaded, uploads);
        restore(options(&new), RestoreMode::TakeOver).expect("a restore");
        let restored = Store::open(options(&new)).expect("a store");
        let opened = Groups::<Types>::open(&restored, &topic(), LogOptions::default()).await;
        assert!(opened.is_err_and(|error| error.to_string().contains("new ID")));
    }
}
