//! A follower stops while it installs its leader's snapshot.

use crate::machine::{Machine, Types};
use crate::transport::Transport;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{CommittedLeaderId, Entry, EntryPayload, LogId, Raft, RaftSnapshotBuilder, Snapshot, Vote};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use strandline::{Config, LogOptions, Store, Topic};
use strandline_openraft::Groups;

/// The last entry of the leader's snapshot.
const SNAPSHOT: u64 = 19;

fn id(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(1, 1), index)
}

fn entries(indexes: Range<u64>) -> Vec<Entry<Types>> {
    indexes.map(|index| Entry { log_id: id(index), payload: EntryPayload::Normal(index.to_string()) }).collect()
}

async fn snapshot() -> Snapshot<Types> {
    let dir = tempfile::tempdir().expect("a directory");
    let mut machine = Machine::open(dir.path()).expect("opened");
    machine.apply(entries(0..SNAPSHOT + 1)).await.expect("applied");
    machine.build_snapshot().await.expect("built")
}

struct Follower {
    groups: Groups<Types>,
    machine: Machine,
    store: Store,
}

impl Follower {
    async fn open(dir: &Path) -> Follower {
        let store = Store::open(Config { segment_bytes: 2 << 20, ..Config::new(dir.join("store")) }).expect("a store");
        let topic = Topic::new("raft").expect("a valid name");
        let groups = Groups::open(&store, &topic, LogOptions::default()).await.expect("groups");
        Follower { groups, machine: Machine::open(&dir.join("snapshots")).expect("opened"), store }
    }

    async fn restart(self, dir: &Path) -> Follower {
        self.store.close().expect("closed");
        Follower::open(dir).await
    }

    async fn start(&self) -> Result<Raft<Types>, openraft::error::Fatal<u64>> {
        let config = Arc::new(openraft::Config { enable_tick: false, ..Default::default() });
        Raft::new(2, config, Transport::default(), self.groups.group(1), self.machine.clone()).await
    }

    /// The last purged index, and the last index.
    async fn bounds(&self) -> (Option<u64>, Option<u64>) {
        let state = self.groups.group(1).get_log_state().await.expect("read");
        (state.last_purged_log_id.map(|id| id.index), state.last_log_id.map(|id| id.index))
    }
}

async fn append(raft: &Raft<Types>, indexes: Range<u64>, committed: u64) {
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: indexes.start.checked_sub(1).map(id),
        entries: entries(indexes),
        leader_commit: Some(id(committed)),
    };
    assert!(raft.append_entries(request).await.expect("appended").is_success());
    let wait = raft.wait(Some(Duration::from_secs(60)));
    wait.applied_index_at_least(Some(committed), "the commit").await.expect("applied");
}

/// Installs the snapshot and one more entry, which must survive a restart.
async fn assert_catches_up(follower: Follower, dir: &Path) {
    let raft = follower.start().await.expect("started");
    raft.install_full_snapshot(Vote::new_committed(1, 1), snapshot().await).await.expect("installed");
    append(&raft, SNAPSHOT + 1..SNAPSHOT + 2, SNAPSHOT + 1).await;
    raft.shutdown().await.expect("stopped");
    let follower = follower.restart(dir).await;
    follower.start().await.expect("started").shutdown().await.expect("stopped");
    assert_eq!(follower.machine.applied().lines.len() as u64, SNAPSHOT + 2);
    assert_eq!(follower.bounds().await.1, Some(SNAPSHOT + 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_stops_before_or_after_it_saves_a_received_snapshot_starts_again() {
    for (end, is_saved) in [(5, false), (0, false), (SNAPSHOT + 1, false), (5, true), (0, true), (SNAPSHOT + 1, true)] {
        let dir = tempfile::tempdir().expect("a directory");
        let follower = Follower::open(dir.path()).await;
        let raft = follower.start().await.expect("started");
        if end > 0 {
            append(&raft, 0..end, 3).await;
        }
        // A directory in place of the temporary file makes the save fail.
        let obstacle = dir.path().join("snapshots/new");
        if !is_saved {
            std::fs::create_dir(&obstacle).expect("created");
        }
        let installed = raft.install_full_snapshot(Vote::new_committed(1, 1), snapshot().await).await;
        assert_eq!(installed.is_ok(), is_saved);
        _ = raft.shutdown().await;
        _ = std::fs::remove_dir(obstacle);

        let follower = follower.restart(dir.path()).await;
        follower.start().await.expect("started").shutdown().await.expect("stopped");
        if !is_saved {
            assert_eq!(follower.bounds().await, (None, end.checked_sub(1)), "it keeps what it has acknowledged");
        }
        assert_catches_up(follower, dir.path()).await;
    }
}

/// Leaves the entries `0..end`, and a stored purge past them as the last write.
async fn purged_too_far(dir: &Path, end: u64) -> Follower {
    let follower = Follower::open(dir).await;
    let raft = follower.start().await.expect("started");
    if end > 0 {
        append(&raft, 0..end, 3).await;
    }
    raft.shutdown().await.expect("stopped");
    let mut group = follower.groups.group(1);
    group.save_vote(&Vote::new_committed(1, 1)).await.expect("stored");
    group.purge(id(SNAPSHOT)).await.expect("deferred");
    group.purge(id(SNAPSHOT + 9)).await.expect("deferred, and the first one is stored");
    follower
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_was_purged_past_its_snapshot_gets_its_entries_back_when_it_is_opened() {
    for end in [0, 5, SNAPSHOT + 1] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut follower = purged_too_far(dir.path(), end).await;
        for _ in 0..2 {
            follower = follower.restart(dir.path()).await;
            assert_eq!(follower.bounds().await, (None, end.checked_sub(1)));
        }
        assert_eq!(follower.groups.group(1).read_vote().await.expect("read"), Some(Vote::new_committed(1, 1)));
        assert_catches_up(follower, dir.path()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_stays_once_a_later_write_shows_that_its_snapshot_was_saved() {
    let dir = tempfile::tempdir().expect("a directory");
    let follower = purged_too_far(dir.path(), 5).await.restart(dir.path()).await;
    let mut group = follower.groups.group(1);
    group.purge(id(SNAPSHOT)).await.expect("deferred");
    group.blocking_append(entries(SNAPSHOT + 1..SNAPSHOT + 2)).await.expect("appended");
    assert_eq!(follower.restart(dir.path()).await.bounds().await, (Some(SNAPSHOT), Some(SNAPSHOT + 1)));
}
