//! Upgrades a running cluster of the previous release, one member at a time. `.ci/upgrade` runs these tests.

use crate::harness::cluster::{Cluster, PROGRAM, WAIT_MAX};
use crate::harness::workload::{PLACEMENTS, Workload};
use crate::recovery::strandline;
use crate::{PACE, append, golden, succeed, values, wipe};
use rustix::process::Signal;
use std::path::PathBuf;
use std::process::Command;

fn old_program() -> PathBuf {
    std::env::var_os("OLD_REPLICATED_BROKER").expect("the program of the previous release").into()
}

fn start_old(mut cluster: Cluster) -> Cluster {
    for (program, _) in &mut cluster.commands {
        *program = old_program();
    }
    cluster.started()
}

async fn upgrade(cluster: &mut Cluster, workload: &Workload, index: usize, signal: Signal) {
    cluster.signal(index, signal);
    cluster.wait(index);
    cluster.commands[index].0 = PROGRAM.into();
    cluster.start(index);
    workload.await_progress(cluster).await;
    cluster.settle().await;
    workload.await_progress(cluster).await;
}

async fn is_upgraded(cluster: &Cluster, index: usize) -> bool {
    let status = cluster.client(Some(index), WAIT_MAX).cluster().status().await.expect("a status");
    status.is_upgraded
}

fn old_client(cluster: &Cluster, line: &str) -> bool {
    let mut command = Command::new(old_program());
    command.args(["client", "--name", "client", "--certificates", "tls", "--members", &cluster.list()]);
    command.args(line.split(' ')).current_dir(cluster.place.path()).output().expect("it starts").status.success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the program of the previous release in OLD_REPLICATED_BROKER"]
async fn a_cluster_is_upgraded_one_member_at_a_time_under_load() {
    let mut cluster = start_old(Cluster::stopped(3));
    let workload = Workload::start(&mut cluster, &PLACEMENTS, PACE).await;
    let members = cluster.settle().await.members;
    upgrade(&mut cluster, &workload, 0, Signal::TERM).await;
    upgrade(&mut cluster, &workload, 1, Signal::KILL).await;

    // Both releases lead groups, and the old one has to read a snapshot and the later entries of the new one.
    assert!(cluster.balance().await.members.values().all(|member| member.leads > 0));
    assert_eq!(cluster.settle().await.members, members);
    wipe(&mut cluster, 2);
    let mut client = cluster.client(None, WAIT_MAX);
    for _ in 0..110 {
        client.delete_topic("missing").await.expect("accepted");
    }
    cluster.start(2);
    succeed(&cluster, "create mixed --placement mixed --copies 2 --max-age 3600");
    assert!(old_client(&cluster, "create old") && old_client(&cluster, "produce mixed first"));
    let members = cluster.settle().await.members;
    assert!(!is_upgraded(&cluster, 0).await && !is_upgraded(&cluster, 1).await);

    upgrade(&mut cluster, &workload, 2, Signal::TERM).await;
    for index in 0..3 {
        cluster.until("the gate opens", async |cluster| is_upgraded(cluster, index).await).await;
    }
    strandline(&cluster.directory(0).join("data"), &["upgrade", "--finalize"]);
    assert_eq!(cluster.settle().await.members, members);
    assert!(old_client(&cluster, "produce mixed second") && !old_client(&cluster, "produce missing value"));
    assert_eq!(values(&mut client, "mixed").await, ["first", "second"]);

    // The previous release can no longer join.
    wipe(&mut cluster, 2);
    cluster.commands[2].0 = old_program();
    cluster.start(2);
    cluster.until("it is refused", async |cluster| cluster.log(2).contains("runs an earlier release")).await;
    upgrade(&mut cluster, &workload, 2, Signal::KILL).await;
    assert!(workload.finish(&mut cluster).await > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the program of the previous release in OLD_REPLICATED_BROKER"]
async fn a_cluster_that_was_never_finalized_is_upgraded_in_the_same_way() {
    let (cluster, _sockets) = golden::unpack("0.1.7-unfinalized");
    let mut cluster = start_old(cluster);
    let members = cluster.settle().await.members;
    let mut client = cluster.client(None, WAIT_MAX);
    let mut written = values(&mut client, "late").await;
    for index in 0..3 {
        cluster.kill(index);
        cluster.commands[index].0 = PROGRAM.into();
        cluster.start(index);
        assert_eq!(cluster.settle().await.members, members);
        written.push(index.to_string());
        append(&mut client, "late", &index.to_string()).await.expect("acknowledged");
    }
    cluster.until("the gate opens", async |cluster| is_upgraded(cluster, 0).await).await;
    assert_eq!(values(&mut client, "late").await, written);
}
