//! Upgrades a running cluster of release 0.1.6.

use crate::harness::cluster::{Cluster, PROGRAM};
use crate::harness::workload::{PLACEMENTS, Workload};
use crate::recovery::strandline;
use crate::{PACE, fail, succeed};
use std::path::Path;

async fn restart_with(cluster: &mut Cluster, workload: &Workload, index: usize, program: &Path) {
    cluster.kill(index);
    cluster.commands[index].0 = program.to_owned();
    cluster.start(index);
    workload.await_progress(cluster).await;
    // Release 0.1.6 reports no health.
    let is_in_sync = async |cluster: &Cluster| {
        cluster.client(Some(index), std::time::Duration::ZERO).status().await.is_ok_and(|status| {
            let is_whole = |own: &replicated_broker::Assignment| own.is_confirmed && own.in_sync.len() == 3;
            status.placements.values().all(|own| is_whole(own) && own.in_sync.contains(&status.node))
        })
    };
    cluster.until("it is in sync", is_in_sync).await;
    workload.await_progress(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the program of release 0.1.6 in OLD_REPLICATED_BROKER, as .ci/mixed builds it"]
async fn a_cluster_is_upgraded_and_rolled_back_one_member_at_a_time() {
    let old = std::path::PathBuf::from(std::env::var_os("OLD_REPLICATED_BROKER").expect("the old program"));
    let mut cluster = Cluster::stopped(3);
    for (program, _) in &mut cluster.commands {
        program.clone_from(&old);
    }
    let mut cluster = cluster.started();
    let workload = Workload::start(&mut cluster, &PLACEMENTS[..2], PACE).await;
    let before = cluster.client(None, crate::WAIT_MAX).status().await.expect("it responds").members;
    assert!(succeed(&cluster, "status").contains("east-jobs"));
    for index in 0..3 {
        restart_with(&mut cluster, &workload, index, PROGRAM.as_ref()).await;
    }
    assert!(fail(&cluster, "set-copies east 2").contains("upgrade --finalize"));
    // So many changes make each member write a snapshot.
    for _ in 0..110 {
        let mut client = cluster.client(None, crate::WAIT_MAX);
        client.delete_topic("missing").await.expect("accepted");
    }
    for (index, program) in [(0, &*old), (1, &old), (2, &old), (0, PROGRAM.as_ref()), (1, PROGRAM.as_ref())] {
        restart_with(&mut cluster, &workload, index, program).await;
    }
    let mut old_client = std::process::Command::new(&old);
    old_client.args(["client", "--name", "client", "--certificates", "tls", "--members", &cluster.list()]);
    restart_with(&mut cluster, &workload, 2, PROGRAM.as_ref()).await;

    for index in 0..3 {
        strandline(&cluster.directory(index).join("data"), &["upgrade", "--finalize"]);
    }
    let is_upgraded = async |cluster: &Cluster| succeed(cluster, "status").contains(r#""is_upgraded": true"#);
    cluster.until("it is upgraded", is_upgraded).await;
    assert_eq!(cluster.settle().await.members, before);
    succeed(&cluster, "create t");
    assert!(
        old_client.args(["produce", "t", "v"]).current_dir(cluster.place.path()).status().expect("it starts").success()
    );
    cluster.add().await;
    assert!(cluster.balance().await.placements.values().all(|group| group.copies == 3));
    assert!(workload.may_repeat_jobs().finish(&mut cluster).await > 0);
}
