//! A write has one outcome, and only the cluster's policy deletes it.

use crate::harness::cluster::{Cluster, WAIT_MAX};
use crate::{append, fill, spec, values};
use std::time::Duration;
use strandline_cluster::TopicSpec;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_stored_at_most_once_through_retries_and_a_failover() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("t", spec("p")).await.expect("created");
    let leader = cluster.leader("p").await;
    let [one, other] = [1, 2].map(|step| (leader + step) % 3);
    cluster.kill(one);
    cluster.kill(other);
    assert!(append(&mut cluster.client(None, Duration::from_secs(7)), "t", "failed").await.is_err());
    cluster.start(one);
    cluster.start(other);
    let leader = cluster.leader("p").await;
    // The failed write can take effect until a later one is acknowledged.
    let mut producer = cluster.client(None, WAIT_MAX);
    append(&mut producer, "t", "first").await.expect("acknowledged");
    let mut stored = values(&mut client, "t").await;
    assert!(stored == ["first"] || stored == ["failed", "first"], "{stored:?}");

    // One replica gets the write, and the leader dies while it waits for the other.
    let [fast, slow] = [1, 2].map(|step| (leader + step) % 3);
    cluster.kill(slow);
    let retried = tokio::spawn(async move { append(&mut producer, "t", "retried").await });
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.kill(leader);
    cluster.start(slow);
    assert_eq!(retried.await.expect("no panic").expect("acknowledged"), [stored.len() as u64]);
    stored.push("retried".to_owned());
    assert_eq!(values(&mut cluster.client(Some(fast), WAIT_MAX), "t").await, stored);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limits_of_a_members_settings_do_not_apply_to_the_clusters_topics() {
    let cluster = Cluster::stopped(1);
    let path = cluster.place.path().join("settings.toml");
    let settings = std::fs::read_to_string(&path).expect("read") + "retention.max_bytes = \"2MiB\"\n";
    std::fs::write(path, settings).expect("written");
    let mut cluster = cluster.started();
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("jobs", TopicSpec { groups: vec!["workers".to_owned()], ..spec("p") }).await.expect("created");
    let mut limited = spec("p");
    limited.limits.max_bytes = (2 << 20).try_into().ok();
    client.create_topic("limited", limited).await.expect("created");
    let written = fill(&mut client, "jobs", 80, 100_000).await;
    fill(&mut client, "limited", 80, 100_000).await;
    let has_expired = async |cluster: &Cluster| {
        let first = cluster.client(None, WAIT_MAX).read(&crate::partition("limited"), None, None, 1).await;
        first.is_ok_and(|records| records.values[0].0 > 40)
    };
    cluster.until("retention has run", has_expired).await;
    assert!(values(&mut client, "jobs").await == written);
}
