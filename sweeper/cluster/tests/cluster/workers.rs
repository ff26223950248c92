//! A queue's workers in a cluster. The simulation of nodes has the faults.

use crate::members::{Members, batch, kind, until};
use std::time::Duration;
use strandline_cluster::{ErrorKind, TopicConfig};
use strandline_embed::{AtomicWrite, QueueConfig, Record};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_workers_of_an_adopted_queue_continue_on_the_next_leader_and_end_with_their_group() {
    let config = QueueConfig::new(["resize", "audit"]).with_lease(Duration::from_secs(3_600)).with_placement("shop");
    let members = Members::start_with(|name, store| {
        if name == "b" {
            let queue = store.queue("jobs", &config).expect("opened");
            for job in ["done", "dead", "moved"] {
                queue.send(&Record::new(job)).expect("sent");
            }
            let workers = queue.workers("resize").expect("a group");
            workers.next().expect("a job").ack().expect("stored");
            workers.next().expect("a job").reject("never").expect("stored");
        }
    })
    .await;
    let mut queues = Vec::new();
    for member in &members.all {
        queues.push(member.queue("jobs", &config).await.expect("opened"));
    }
    members.all[0].create_topic("results", &TopicConfig::new(1).with_placement("shop")).await.expect("created");
    let pools = Vec::from_iter(queues.iter().map(|queue| queue.workers("resize").expect("a group")));
    assert_eq!(members.all[0].topic("jobs.dead").and_then(|topic| topic.placement).as_deref(), Some("shop"));
    let leader = members.leader("jobs").await;
    let held = pools[leader].next_async().await.expect("a job");
    assert_eq!((held.value(), held.attempt()), (Some(&b"moved"[..]), 1));
    assert_eq!(kind(queues[(leader + 1) % 3].send_async(&Record::new("job")).await), Some(ErrorKind::NotLeader));

    members.all[leader].stop().await.expect("stopped");
    let others = [1, 2].map(|step| (leader + step) % 3);
    let (next, job) = tokio::select! {
        job = pools[others[0]].next_async() => (others[0], job.expect("a job")),
        job = pools[others[1]].next_async() => (others[1], job.expect("a job")),
    };
    assert_eq!((job.value(), job.attempt()), (Some(&b"moved"[..]), 2));
    assert!(held.ack_async().await.is_err());
    let cluster = &members.all[next];
    let results = cluster.log("results", 0).await.expect("opened");
    let mut write = AtomicWrite::default();
    write.append(&results, batch(&results, "result"));
    assert_eq!(job.ack_with_async(write).await.expect("stored")[0], 0..1);
    assert_eq!(queues[next].send_back_async(10).await.expect("sent"), 1);
    assert_eq!(pools[next].next_async().await.expect("a job").value(), Some(&b"dead"[..]));

    let mut consumers = Vec::new();
    for other in others {
        consumers.push(members.all[other].consumer("audit", "jobs").await.expect("opened"));
    }
    cluster.set_groups("jobs", &["other"]).await.expect("changed");
    for (other, mut consumer) in others.into_iter().zip(consumers) {
        while pools[other].next_async().await.is_ok() {}
        assert_eq!(kind(pools[other].next_async().await), Some(ErrorKind::Deleted));
        while consumer.recv_async().await.is_ok() {}
        assert_eq!(kind(consumer.recv_async().await), Some(ErrorKind::Deleted));
    }
    assert_eq!(kind(cluster.delete_topic("strandline:jobs:jobs").await), Some(ErrorKind::Invalid));
    let reserved = cluster.create_topic("strandline:jobs:other", &TopicConfig::new(1)).await;
    assert_eq!(kind(reserved), Some(ErrorKind::Invalid));
    cluster.delete_topic("jobs").await.expect("deleted");
    until(async || cluster.topics().into_keys().eq(["jobs.dead", "results"])).await;
    members.stop().await;
}
