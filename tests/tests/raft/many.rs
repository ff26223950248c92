//! Many groups in one log on real files. Obsolete records are trimmed despite idle groups, and all state is kept.

use crate::Types;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, Entry, EntryPayload, LogId, RaftLogReader, Vote};
use std::path::Path;
use std::time::{Duration, Instant};
use strandline::{Config, LogOptions, RangeNumber, Store, Topic};
use strandline_openraft::{Group, Groups};

pub(crate) fn open(root: &Path) -> Store {
    Store::open(Config { segment_bytes: 2 << 20, ..Config::new(root) }).expect("a store")
}

pub(crate) async fn groups(store: &Store) -> Groups<Types> {
    let topic = Topic::new("raft").expect("a valid name");
    Groups::open(store, &topic, LogOptions::default()).await.expect("groups")
}

pub(crate) fn id(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(1, 1), index)
}

pub(crate) fn entries(group: u64, indexes: std::ops::Range<u64>) -> impl Iterator<Item = Entry<Types>> {
    let entry = move |index| Entry { log_id: id(index), payload: EntryPayload::Normal(format!("{group}: {index}")) };
    indexes.map(entry)
}

/// A group's entries, vote and last purged index.
pub(crate) async fn read_state(mut group: Group<Types>) -> (Vec<String>, Option<Vote<u64>>, Option<u64>) {
    let entries = group.try_get_log_entries(..).await.expect("entries");
    let vote = group.read_vote().await.expect("a vote");
    let purged = group.get_log_state().await.expect("a state").last_purged_log_id;
    (entries.iter().map(ToString::to_string).collect(), vote, purged.map(|purged| purged.index))
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn idle_groups_neither_block_trimming_nor_lose_state() {
    let dir = tempfile::tempdir().expect("a directory");
    let root = dir.path().join("store");
    let store = open(&root);
    let all = groups(&store).await;
    for number in 0..20 {
        let mut group = all.group(number);
        group.save_vote(&Vote::new(number, number)).await.expect("a vote");
        group.blocking_append(entries(number, 0..10)).await.expect("entries");
    }
    all.delete(19).await.expect("deleted");
    // Four groups continue concurrently, and the others stay idle.
    let busy = (0..4).map(|number| {
        let mut group = all.group(number);
        tokio::spawn(async move {
            for from in (10..50_000).step_by(500) {
                group.blocking_append(entries(number, from..from + 500)).await.expect("entries");
                if from % 5_000 == 10 {
                    group.truncate(id(from + 490)).await.expect("truncated");
                    group.blocking_append(entries(number, from + 490..from + 500)).await.expect("entries");
                }
                group.purge(id(from + 480)).await.expect("purged");
            }
        })
    });
    for one in busy.collect::<Vec<_>>() {
        one.await.expect("no panic");
    }
    let log = store.log(&Topic::new("raft").expect("a valid name"), RangeNumber::default()).expect("the log");
    let since = Instant::now();
    while log.latest().0 - log.earliest().0 > 100_000 {
        assert!(since.elapsed() < Duration::from_secs(20), "{:?} is kept for a few hundred entries", log.bounds());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(log.latest().0 > 200_000);

    let mut before = Vec::new();
    for number in all.numbers() {
        before.push((number, read_state(all.group(number)).await));
    }
    assert_eq!(before.len(), 19, "one is gone");
    for (number, (entries, vote, purged)) in &before {
        let (count, through) = if *number < 4 { (19, Some(49_990)) } else { (10, None) };
        assert_eq!((entries.len(), *purged, *vote), (count, through, Some(Vote::new(*number, *number))));
    }
    drop((all, log));
    store.close().expect("a clean close");
    let store = open(&root);
    let all = groups(&store).await;
    for (number, before) in before {
        assert_eq!(read_state(all.group(number)).await, before, "group {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_few_large_entries_are_trimmed_once_purged() {
    for (has_idle_group, purges) in [(false, &[197][..]), (false, &[0, 197]), (true, &[0, 197])] {
        let dir = tempfile::tempdir().expect("a directory");
        let store = open(dir.path());
        let all = groups(&store).await;
        if has_idle_group {
            all.group(2).blocking_append(entries(2, 0..3)).await.expect("appended");
        }
        let mut group = all.group(1);
        for index in 0..200 {
            let entry = Entry { log_id: id(index), payload: EntryPayload::Normal("x".repeat(512 << 10)) };
            group.blocking_append([entry]).await.expect("appended");
        }
        for through in purges {
            group.purge(id(*through)).await.expect("purged");
        }
        let log = store.log(&Topic::new("raft").expect("a valid name"), RangeNumber::default()).expect("the log");
        let since = Instant::now();
        while let kept @ 8_000_000.. = log.stats().await.expect("statistics").byte_size() {
            assert!(since.elapsed() < Duration::from_secs(30), "{kept} bytes stay after purges {purges:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(read_state(group).await.0.len(), 2);
        assert_eq!(read_state(all.group(2)).await.0.len(), if has_idle_group { 3 } else { 0 });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_group_with_an_entry_above_a_lowered_batch_limit_does_not_block_trimming() {
    let dir = tempfile::tempdir().expect("a directory");
    let entry = |index, bytes| Entry { log_id: id(index), payload: EntryPayload::Normal("x".repeat(bytes)) };
    let store = open(dir.path());
    let large = [entry(0, 10), entry(1, 900 << 10), entry(2, 10)];
    groups(&store).await.group(2).blocking_append(large).await.expect("appended");
    store.close().expect("closed");

    let lowered = Config { segment_bytes: 2 << 20, batch_bytes_max: 600 << 10, ..Config::new(dir.path()) };
    let store = Store::open(lowered).expect("a store");
    let all = groups(&store).await;
    let mut group = all.group(1);
    for index in 0..200 {
        group.blocking_append([entry(index, 512 << 10)]).await.expect("appended");
    }
    group.purge(id(197)).await.expect("purged");
    let log = store.log(&Topic::new("raft").expect("a valid name"), RangeNumber::default()).expect("the log");
    let since = Instant::now();
    while log.earliest().0 < 100 {
        assert!(since.elapsed() < Duration::from_secs(30), "the log starts at {}", log.earliest());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(read_state(all.group(2)).await.0.len(), 3);
}
