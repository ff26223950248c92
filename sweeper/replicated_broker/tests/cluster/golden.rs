//! Starts the clusters that earlier releases have left in `tests/golden`. Never change those archives.
//!
//! An archive has the directories of three members, and `metadata.json` with what they last reported. It has no
//! certificates, since only their names matter, and its members are started on other ports than they had.

use crate::harness::cluster::{Cluster, WAIT_MAX};
use crate::{append, partition, spec, succeed, values, wipe};
use replicated_broker::{Client, Commit, Partition};
use rustix::process::Signal;
use serde_json::json;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use strandline_cluster::{Assignments, Limits, TopicConfig, TopicSpec};
use strandline_embed::{Cleanup, Policy};
use tokio::net::TcpSocket;

/// The addresses that the members had. They try those too, so a test keeps them bound.
const ARCHIVED_ENDPOINTS: [&str; 3] = ["127.1.7.1:17017", "127.1.7.2:17017", "127.1.7.3:17017"];

fn archive(name: &str) -> PathBuf {
    std::path::absolute(format!("../../tests/golden/cluster-{name}.tar.gz")).expect("a path")
}

fn records(prefix: &str, count: usize) -> Vec<String> {
    Vec::from_iter((0..count).map(|number| format!("{prefix} {number}")))
}

fn compacted() -> TopicConfig {
    let policy = Policy::default().with_cleanup(Cleanup::Compact).with_backlog_max_bytes(1 << 30);
    TopicConfig::new(1).with_placement("owners").with_copies(2).with_policy(policy)
}

/// Sends the same write with the same ID at every call, and returns its offset.
async fn append_once(client: &mut Client) -> u64 {
    let id = json!({"producer": [1, 2], "sequence": 3});
    let write = json!({"Write": {"appends": [[["once", 0], ["only"]]], "commit": null, "id": id}});
    client.cluster().call::<Vec<u64>>(&write).await.expect("acknowledged")[0]
}

/// Returns the cluster, which is stopped, and the sockets that hold its former addresses.
pub(crate) fn unpack(name: &str) -> (Cluster, [TcpSocket; 3]) {
    let cluster = Cluster::stopped(3);
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive(name)).arg("--no-same-owner").current_dir(cluster.place.path());
    assert!(tar.status().expect("it starts").success());
    let sockets = ARCHIVED_ENDPOINTS.map(|endpoint| {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).and_then(|()| socket.bind(endpoint.parse().expect("valid"))).expect("bound");
        socket
    });
    (cluster, sockets)
}

async fn check_records(cluster: &mut Cluster) {
    let mut client = cluster.client(None, WAIT_MAX);
    assert_eq!(values(&mut client, "events").await, records("event", 20));
    assert_eq!(values(&mut client, "results").await, records("result", 6));
    assert_eq!(values(&mut client, "late").await, ["late"]);
    let second = client.read(&Partition("events".to_owned(), 1), None, None, 9).await.expect("read");
    assert_eq!((second.end, &second.values[0].1[..]), (1, &b"second"[..]));
    for index in 0..3 {
        for (group, committed) in [("billing", 6), ("audit", 2)] {
            let has_jobs = async |cluster: &Cluster| {
                let mut client = cluster.client(Some(index), WAIT_MAX);
                let copy = client.read_copy(&partition("jobs"), Some(group), None, 99).await.expect("read");
                let jobs = copy.values.iter().map(|(_, value)| String::from_utf8_lossy(value));
                copy.committed == Some(committed) && jobs.eq(records("job", 10).split_off(committed as usize))
            };
            cluster.until("each copy has the jobs and commits", has_jobs).await;
        }
    }
}

/// `was_finalized` says whether the cluster had receipts, and could have whole policies and fewer copies.
async fn check(name: &str, was_finalized: bool) {
    let (cluster, _sockets) = unpack(name);
    let before = std::fs::read(cluster.place.path().join("metadata.json")).expect("read");
    let before: Assignments = serde_json::from_slice(&before).expect("valid");
    let mut cluster = cluster.started();
    let after = cluster.settle().await;
    assert_eq!((&after.members, &after.topics), (&before.members, &before.topics));
    check_records(&mut cluster).await;

    let mut client = cluster.client(None, WAIT_MAX);
    let status = client.cluster().status().await.expect("a status");
    assert!(status.is_upgraded && status.placements["shop"].copies == 3, "{status:?}");
    if was_finalized {
        assert_eq!(status.topics["owners"], compacted());
    }
    let offset = u64::from(!was_finalized);
    assert_eq!([append_once(&mut client).await, append_once(&mut client).await], [offset; 2]);
    assert_eq!(values(&mut client, "once").await.len() as u64, offset + 1);

    // The state survives another restart, and reaches a member that has none.
    succeed(&cluster, "create new --placement new --copies 2");
    assert_eq!(append(&mut client, "new", "value").await.expect("acknowledged"), [0]);
    let topics = cluster.settle().await.topics;
    for index in 0..3 {
        cluster.kill(index);
    }
    wipe(&mut cluster, 0);
    let mut cluster = cluster.started();
    assert_eq!(cluster.settle().await.topics, topics);
    check_records(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_cluster_of_0_1_6_is_whole() {
    check("0.1.6-stopped", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_cluster_of_0_1_6_is_whole() {
    check("0.1.6-killed", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_0_1_7_that_was_never_finalized_is_whole() {
    check("0.1.7-unfinalized", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_cluster_of_0_1_7_is_whole() {
    check("0.1.7-stopped", true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_cluster_of_0_1_7_is_whole() {
    check("0.1.7-killed", true).await;
}

async fn populate(client: &mut Client) {
    let bytes = |values: Vec<String>| Vec::from_iter(values.into_iter().map(String::into_bytes));
    let groups = vec!["billing".to_owned(), "audit".to_owned()];
    let limits = Limits { backlog_bytes: NonZeroU64::new(1 << 30), ..Limits::default() };
    client.create_topic("jobs", TopicSpec { groups, limits, ..spec("shop") }).await.expect("created");
    client.create_topic("events", TopicSpec { partitions: 2, ..spec("shop") }).await.expect("created");
    for topic in ["results", "deleted"] {
        client.create_topic(topic, spec("shop")).await.expect("created");
    }
    for event in records("event", 20) {
        append(client, "events", &event).await.expect("acknowledged");
    }
    client.write(vec![(Partition("events".to_owned(), 1), vec!["second".into()])], None).await.expect("acknowledged");
    client.write(vec![(partition("jobs"), bytes(records("job", 10)))], None).await.expect("acknowledged");
    // So many changes make each member write a snapshot. The later ones are only in the Raft log.
    for _ in 0..110 {
        client.delete_topic("deleted").await.expect("deleted");
    }
    let limits = Limits { max_age: NonZeroU32::new(u32::MAX), max_bytes: NonZeroU64::new(1 << 40), ..limits };
    client.set_limits("events", limits).await.expect("changed");
    for topic in ["late", "once"] {
        client.create_topic(topic, spec(topic)).await.expect("created");
    }
    append(client, "late", "late").await.expect("acknowledged");
    let commit = |group: &str, next| {
        Some(Commit { group: group.to_owned(), partition: partition("jobs"), expected: None, next })
    };
    let results = vec![(partition("results"), bytes(records("result", 6)))];
    client.write(results, commit("billing", 6)).await.expect("acknowledged");
    client.write(Vec::new(), commit("audit", 2)).await.expect("acknowledged");
    assert_eq!(append_once(client).await, 0);
}

/// Waits until all copies are in sync, with a request that every release has.
async fn await_copies(cluster: &mut Cluster) {
    let is_in_sync = async |cluster: &Cluster| {
        let Ok(status) = cluster.client(None, Duration::ZERO).status().await else { return false };
        let copies = |placement: &str| if placement == "owners" { 2 } else { 3 };
        let mut placements = status.placements.iter();
        placements.len() > 0 && placements.all(|(name, own)| own.is_confirmed && own.in_sync.len() == copies(name))
    };
    cluster.until("all copies are in sync", is_in_sync).await;
}

/// `ARCHIVE` is the name, as in `0.1.7-killed`. The first of `PROGRAMS` writes the data, and any others then run on it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "adds an archive, with the programs of a release"]
async fn write_an_archive() {
    let name = std::env::var("ARCHIVE").expect("a name");
    assert!(!archive(&name).exists(), "an archive never changes");
    let mut cluster = Cluster::stopped(3);
    cluster.members = Vec::from_iter(["a", "b", "c"].iter().zip(ARCHIVED_ENDPOINTS).map(|(a, b)| format!("{a}={b}")));
    let mut client = cluster.client(None, WAIT_MAX);
    for (round, program) in std::env::split_paths(&std::env::var_os("PROGRAMS").expect("paths")).enumerate() {
        for index in 0..3 {
            cluster.kill(index);
            cluster.commands[index].0.clone_from(&program);
        }
        cluster = cluster.started();
        if round == 0 {
            populate(&mut client).await;
        }
        check_records(&mut cluster).await;
    }
    if cluster.client(None, Duration::ZERO).cluster().status().await.is_ok_and(|status| status.is_upgraded) {
        client.cluster().create_topic("owners", &compacted()).await.expect("created");
        cluster.settle().await;
    }
    await_copies(&mut cluster).await;
    let metadata = serde_json::to_vec_pretty(&client.status().await.expect("it responds")).expect("plain data");
    std::fs::write(cluster.place.path().join("metadata.json"), metadata).expect("written");
    for index in 0..3 {
        cluster.signal(index, if name.ends_with("stopped") { Signal::TERM } else { Signal::KILL });
    }
    for index in 0..3 {
        assert_eq!(cluster.wait(index).success(), name.ends_with("stopped"));
    }
    let mut find = Command::new("find");
    find.args(["-type", "f", "-size", "+0", "-exec", "fallocate", "--dig-holes", "{}", ";"]);
    assert!(find.current_dir(cluster.place.path()).status().expect("it starts").success());
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--hole-detection=raw", "--owner=0", "--group=0", "--numeric-owner", "-czf"]);
    tar.arg(archive(&name)).args(["a", "b", "c", "metadata.json"]).current_dir(cluster.place.path());
    assert!(tar.status().expect("it starts").success());
}
