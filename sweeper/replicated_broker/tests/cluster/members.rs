//! Replaces, adds and removes members.

use crate::harness::cluster::{Cluster, NAMES, WAIT_MAX};
use crate::harness::workload::{PLACEMENTS, Workload};
use crate::{PACE, append, fail, fill, spec, succeed, text, values, wipe};
use std::time::Duration;
use strandline_testkit::process::ChildGuard;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_each_disk_once_the_last_member_has_joined_loses_nothing() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("t", spec("p")).await.expect("created");
    let written = fill(&mut client, "t", 2_400, 10_000).await;
    cluster.settle().await;
    for index in 0..3 {
        wipe(&mut cluster, index);
        let logged = cluster.log(index).len();
        cluster.start(index);
        cluster.until("it has joined", async |cluster| cluster.log(index)[logged..].contains("has joined")).await;
        let own = cluster.client(Some(index), Duration::ZERO).status().await.expect("it responds");
        assert!(own.placements["p"].in_sync.contains(&own.node), "it is not in sync yet");
    }
    assert!(values(&mut client, "t").await == written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_can_stop_only_while_the_others_are_whole() {
    let mut cluster = Cluster::on_loopback(3);
    cluster.settle().await;
    succeed(&cluster, "create t");
    succeed(&cluster, "can-stop a --wait 100");
    wipe(&mut cluster, 0);
    assert!(fail(&cluster, "can-stop b").contains("without member b"));
    assert!(fail(&cluster, "can-stop z --wait").contains("no member z"));
    cluster.start(0);
    succeed(&cluster, "can-stop b --wait 100");
    assert!(
        cluster.client(None, WAIT_MAX).cluster().status().await.expect("a status").placements["default"]
            .in_sync
            .contains("a")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_with_a_wrong_list_is_refused() {
    let mut cluster = Cluster::on_loopback(3);
    cluster.settle().await;
    succeed(&cluster, "create t");
    let before = cluster.settle().await;
    let [a, b, c] = [0, 1, 2].map(|index| cluster.members[index].clone());
    for (list, cause) in
        [(format!("{a},{b}"), "lacks member c"), (a.clone(), "lacks member"), (format!("{a} {b} {c}"), "only commas")]
    {
        wipe(&mut cluster, 0);
        let output = cluster.serve_command(0, &list).output().expect("it starts");
        assert!(!output.status.success() && text(&output).contains(cause), "{list}: {}", text(&output));
    }
    assert_eq!(cluster.client(Some(1), WAIT_MAX).status().await.expect("it responds").members, before.members);
    cluster.start(0);
    cluster.settle().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_and_leaders_move_to_a_new_member_and_off_a_removed_one() {
    let mut cluster = Cluster::on_loopback(3);
    let workload = Workload::start(&mut cluster, &PLACEMENTS[..4], PACE).await;
    let mut first_client = cluster.client(Some(1), WAIT_MAX);
    assert!(fail(&cluster, "remove-member a").contains("only 2 members would remain"));
    cluster.add().await;
    let status = cluster.balance().await;
    assert!(status.members.values().all(|member| member.partitions == 6 && member.leads == 2), "{status:#?}");

    // The first member has formed the cluster, so it usually leads Raft too.
    cluster.remove(0).await;
    succeed(&cluster, "status --wait 100");
    let status = cluster.balance().await;
    assert_eq!(Vec::from_iter(status.members.keys()), NAMES[1..4]);
    assert!(status.members.values().all(|member| member.partitions == 8 && member.is_voter), "{status:#?}");
    cluster.until("it exits", async |cluster| cluster.log(0).contains("was removed from its cluster")).await;
    assert!(workload.finish(&mut cluster).await > 0);

    // A client finds the leaders that are not in its list.
    for placement in &PLACEMENTS[..4] {
        first_client.create_topic(placement, spec(placement)).await.expect("created");
        append(&mut first_client, placement, "v").await.expect("acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_from_one_member_and_forgets_a_dead_one() {
    let mut cluster = Cluster::on_loopback(1);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("t", spec("p")).await.expect("created");
    let written = fill(&mut client, "t", 100, 100).await;
    let first_list = cluster.list();
    for _ in 0..2 {
        cluster.add().await;
        cluster.balance().await;
    }
    // Its flags are older than the other members.
    cluster.kill(0);
    let mut restarted = ChildGuard::spawn(&mut cluster.serve_command(0, &first_list)).expect("it starts");
    assert_eq!(cluster.balance().await.placements["p"].copies, 2);
    restarted.kill_and_wait().expect("it is ours");

    cluster.remove(0).await;
    let status = cluster.balance().await;
    assert_eq!(Vec::from_iter(&status.placements["p"].in_sync), NAMES[1..3]);
    assert_eq!(values(&mut cluster.client(None, WAIT_MAX), "t").await, written);
    let output = cluster.serve_command(0, &cluster.members.join(",")).output().expect("it starts");
    assert!(output.status.success() && text(&output).contains("was removed from its cluster"), "{}", text(&output));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_copy_frees_its_space_and_serves_no_reads() {
    let mut cluster = Cluster::on_loopback(3);
    let mut client = cluster.client(None, WAIT_MAX);
    client.create_topic("t", spec("p")).await.expect("created");
    let written = fill(&mut client, "t", 1_000, 10_000).await;
    succeed(&cluster, "set-copies p 2");
    let holders = cluster.balance().await.placements["p"].in_sync.clone();
    let spare = NAMES.iter().position(|name| !holders.contains(*name)).expect("two have it");
    let is_freed = async |cluster: &Cluster| {
        let entries = std::fs::read_dir(cluster.directory(spare).join("data")).expect("listed").flatten();
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("t.")).count() <= 1
    };
    cluster.until("its copy is deleted", is_freed).await;
    let copy = cluster.client(Some(spare), Duration::ZERO).read_copy(&crate::partition("t"), None, None, 1).await;
    assert!(copy.is_err_and(|failure| failure.to_string().contains("no copy")));
    succeed(&cluster, "set-copies p 3");
    cluster.balance().await;
    for index in (0..3).filter(|index| *index != spare) {
        wipe(&mut cluster, index);
        cluster.start(index);
        cluster.settle().await;
    }
    assert!(values(&mut client, "t").await == written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_knows_none_of_the_current_ones_rejoins() {
    let mut cluster = Cluster::on_loopback(3);
    cluster.settle().await;
    succeed(&cluster, "create t --copies 2");
    cluster.settle().await;
    cluster.kill(2);
    let first_list = cluster.list();
    for index in 0..2 {
        let added = cluster.add().await;
        cluster.until("it has joined", async |cluster| cluster.log(added).contains("has joined")).await;
        cluster.remove(index).await;
        cluster.until("it exits", async |cluster| cluster.log(index).contains("was removed from its cluster")).await;
    }
    succeed(&cluster, "produce t kept");
    let _returned = ChildGuard::spawn(&mut cluster.serve_command(2, &first_list)).expect("it starts");
    cluster.balance().await;
    let loss = cluster.client(Some(2), WAIT_MAX).cluster().accept_loss().await.expect("a report");
    assert!(loss.is_empty() && succeed(&cluster, "read t") == "0 kept\n", "{loss}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_is_placed_on_members_that_run() {
    let mut cluster = Cluster::on_loopback(3);
    cluster.settle().await;
    cluster.kill(0);
    let is_noticed = async |cluster: &Cluster| {
        (1..3).all(|index| cluster.log(index).contains("do not respond: a."))
            && cluster.command("status").status.success()
    };
    cluster.until("it counts as down", is_noticed).await;
    succeed(&cluster, "create t --copies 2");
    succeed(&cluster, "produce t v");
}
