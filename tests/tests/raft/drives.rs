//! A Raft log on a node whose drives fail.

use crate::Types;
use crate::many::{entries, groups, id, read_state};
use openraft::Vote;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use strandline::{Config, LogOptions, Topic};
use strandline_openraft::Groups;
use strandline_sweeper::node::Node;

#[tokio::test(flavor = "multi_thread")]
async fn a_raft_log_is_not_created_again_while_its_drive_is_away() {
    let host = tempfile::tempdir().expect("a directory");
    let [first, second, third, away] = ["a", "b", "c", "away"].map(|name| host.path().join(name));
    let open = || {
        let config = Config { segment_bytes: 2 << 20, manifest_bytes: 1 << 20, shards: 1, ..Config::new(&first) };
        Node::open_drives(config.journal_bytes(1 << 20), &[second.clone(), third.clone()]).expect("opened")
    };
    let node = open();
    let mut group = groups(node.store()).await.group(0);
    group.save_vote(&Vote::new(7, 1)).await.expect("voted");
    group.blocking_append(entries(0, 0..50)).await.expect("appended");
    let before = read_state(group).await;
    node.close().expect("closed");

    std::fs::rename(&first, &away).expect("unmounted");
    let node = open();
    let opened = Groups::<Types>::open(node.store(), &Topic::new("raft").expect("a name"), LogOptions::default()).await;
    let error = opened.map(drop).expect_err("refused");
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    assert!(matches!(cause, Some(strandline::LogError::OtherDrive { drive: 0, .. })), "{error}");
    node.close().expect("closed");

    std::fs::rename(&away, &first).expect("mounted");
    let node = open();
    assert_eq!(read_state(groups(node.store()).await.group(0)).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_waits_while_its_store_is_reopened() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = Config { segment_bytes: 2 << 20, ..Config::new(dir.path()) };
    let node = Node::open(config).and_then(Node::with_maintenance).expect("opened");
    let mut group = groups(node.store()).await.group(0);
    for round in 0..3 {
        group.save_committed(Some(id(round))).await.expect("accepted");
        node.store().suspend();
        group.blocking_append(entries(0, 10 * round..10 * round + 10)).await.expect("appended");
        group.save_vote(&Vote::new(round, 1)).await.expect("voted");
    }
    node.store().suspend();
    let before = read_state(group).await;
    assert_eq!(before.0.len(), 30);
    node.close().expect("closed");
    assert_eq!(read_state(groups(&crate::many::open(dir.path())).await.group(0)).await, before);
}
