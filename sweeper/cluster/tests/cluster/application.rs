//! What an application does with the library, with all members in one process.

use crate::members::{Members, NAMES, batch, kind, until};
use std::time::{Duration, Instant};
use strandline_cluster::{Address, Client, Cluster, Error, ErrorKind, Tls, TopicConfig, WriteId};
use strandline_embed::engine::Topic;
use strandline_embed::{AtomicWrite, Bound, Cleanup, Policy};

/// Repeats the write on each member, as a client would.
async fn append_once(members: &[Cluster], id: WriteId, topic: &str) -> Result<Vec<u64>, Error> {
    let started = Instant::now();
    for member in members.iter().cycle() {
        let log = member.log(topic, 0).await?;
        match member.append_once(id, vec![(log.clone(), batch(&log, "job"))]).await {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotLeader | ErrorKind::Unavailable | ErrorKind::Unconfirmed)
                    && started.elapsed() < Duration::from_secs(120) => {}
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    unreachable!("there are members")
}

async fn work(cluster: Cluster) {
    let results = cluster.log("results", 0).await.expect("it exists");
    let mut consumer = cluster.consumer("workers", "jobs").await.expect("a consumer");
    while let Ok(job) = consumer.recv_async().await {
        let mut write = AtomicWrite::default();
        write.append(&results, batch(&results, &job.offset().to_string()));
        if consumer.commit_with_async(write).await.is_err() {
            consumer.rewind();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_continues_on_the_next_leader_with_one_result_for_each_job() {
    let mut members = Members::start().await;
    let topic = TopicConfig::new(1).with_placement("shop");
    let mut workers = tokio::task::JoinSet::new();
    for member in &members.all {
        member.create_topic("jobs", &topic.clone().with_groups(["workers"])).await.expect("created");
        member.create_topic("results", &topic).await.expect("created");
        assert_eq!(kind(member.consumer("wrokers", "jobs").await), Some(ErrorKind::Invalid));
        workers.spawn(work(member.clone()));
    }
    let mut id = WriteId::first();
    for offset in 0..10 {
        id = id.next();
        assert_eq!(append_once(&members.all, id, "jobs").await.expect("acknowledged"), [offset]);
    }

    let stopped = members.all.remove(members.leader("jobs").await);
    let mut changes = members.all[0].changes();
    stopped.stop().await.expect("stopped");
    assert!(!stopped.changes().changed().await && stopped.ready().await.is_err());
    while members.all[0].leader("jobs", 0).is_some_and(|leader| leader.name() == stopped.name()) {
        assert!(changes.changed().await);
    }
    assert_eq!(append_once(&members.all, id, "jobs").await.expect("it is known"), [9]);
    assert_eq!(append_once(&members.all, id.next(), "jobs").await.expect("acknowledged"), [10]);
    assert_eq!(kind(append_once(&members.all, id, "jobs").await), Some(ErrorKind::Invalid));

    // It joins again with the store that is still open, and with the consumer that it had.
    members.all.push(members.join(stopped.store(), stopped.name()).await);
    for member in &members.all {
        let results = member.log("results", 0).await.expect("it exists").local();
        until(async || results.offsets().end >= 11).await;
        let read = results.read_async(0, 100, 1 << 20).await.expect("read");
        let values = read.iter().map(|entry| String::from_utf8_lossy(entry.value().expect("a value")).into_owned());
        assert_eq!(Vec::from_iter(values), Vec::from_iter((0..11).map(|offset| offset.to_string())));
    }
    workers.shutdown().await;
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_applies_the_changes_of_a_topic_and_keeps_its_own_topics() {
    let members = Members::start().await;
    let [a, b, c] = &members.all[..] else { panic!("there are three") };
    a.create_topic("jobs", &TopicConfig::new(1).with_groups(["old", "kept"])).await.expect("created");
    let hour = Policy::default().with_max_age(Duration::from_secs(3_600));
    b.set_policy("jobs", &hour).await.expect("changed");
    c.set_groups("jobs", &["kept", "new"]).await.expect("changed");
    a.set_partitions("jobs", 2).await.expect("changed");
    let contradictory =
        hour.clone().with_min_compaction_lag(Duration::from_secs(9)).with_max_compaction_lag(Duration::from_secs(1));
    assert_eq!(kind(a.set_policy("jobs", &contradictory).await), Some(ErrorKind::Invalid));
    for member in &members.all {
        let stored = member.log("jobs", 1).await.expect("it exists").topic();
        let store = member.store();
        until(async || store.consumer_groups_async().await.is_ok_and(|groups| groups.keys().eq(["kept", "new"]))).await;
        let refused = store.update_policy_async(&stored, |policy| policy.with_max_bytes(1 << 20)).await;
        assert_eq!(kind(refused), Some(ErrorKind::Invalid));
        // Only the engine's own call gets past that, and it is reverted.
        let unbind = strandline::PolicyChange::Unbind { topic: Topic::new(&stored).expect("a name") };
        store
            .with_async(|engine, _| engine.policies().change(unbind, "test").wait())
            .await
            .expect("open")
            .expect("changed");
        let limits = async || store.policy_async(&stored).await.map(|policy| (policy.max_age_ms, policy.max_bytes));
        until(async || limits().await.is_ok_and(|limits| limits == (hour.max_age_ms, Bound::Off))).await;
    }

    let compacted = TopicConfig::new(1).with_policy(Policy::default().with_cleanup(Cleanup::Compact));
    a.create_topic("owners", &compacted).await.expect("created");
    assert_eq!(kind(b.set_policy("owners", &hour).await), Some(ErrorKind::Invalid), "it omits the cleanup");
    let leader = members.leader("owners").await;
    let table = members.all[leader].table("owners").await.expect("opened");
    table.put_async("key", "value").await.expect("acknowledged");
    let replica = members.all[(leader + 1) % 3].table("owners").await.expect("opened").local();
    until(async || replica.get_async("key").await.is_ok_and(|value| value.is_some())).await;

    for topic in ["jobs", "owners"] {
        b.delete_topic(topic).await.expect("deleted");
    }
    for member in &members.all {
        let topics = async || member.store().topics_async().await.expect("listed");
        until(async || {
            topics()
                .await
                .keys()
                .filter(|name| name.contains('.') || ["jobs", "owners"].contains(&&name[..]))
                .eq(["cluster.metadata", "local.1"])
        })
        .await;
        assert!(member.log("jobs", 0).await.is_err_and(|error| error.kind() == ErrorKind::NotFound));
    }
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_has_its_kind_and_the_leader_on_a_member_and_in_a_client() {
    let members = Members::start().await;
    let full = TopicConfig::new(1).with_groups(["workers"]).with_policy(Policy::default().with_backlog_max_bytes(1));
    members.all[0].create_topic("jobs", &full).await.expect("created");
    let leader = members.leader("jobs").await;
    let replica = (leader + 1) % 3;
    let tls = Tls::load(&members.place.path().join("tls"), "a").expect("loaded");
    let call = async |addresses: &[Address]| {
        Client::new(addresses, &tls, Duration::ZERO).call_given::<Vec<u64>>(&"jobs").await.expect_err("it fails")
    };

    let copy = members.all[replica].log("jobs", 0).await.expect("it exists");
    let direct = copy.append_replicated_async(batch(&copy, "job"), Duration::from_secs(9)).await;
    for error in [direct.expect_err("it is a replica"), call(&members.addresses[replica..=replica]).await] {
        assert!(error.kind() == ErrorKind::NotLeader && !error.may_have_taken_effect(), "{error:?}");
        assert_eq!(error.leader().and_then(|leader| leader.name.as_deref()), Some(NAMES[leader]));
    }

    append_once(&members.all, WriteId::first(), "jobs").await.expect("the queue was empty");
    assert_eq!(kind(append_once(&members.all, WriteId::first(), "jobs").await), Some(ErrorKind::BacklogFull));
    let error = call(&members.addresses).await;
    assert!(error.kind() == ErrorKind::BacklogFull && !error.may_have_taken_effect(), "{error:?}");

    let member = &members.all[leader];
    let log = member.log("jobs", 0).await.expect("it exists");
    member.delete_topic("jobs").await.expect("deleted");
    let stale = member.append_once(WriteId::first(), vec![(log.clone(), batch(&log, "job"))]).await;
    assert_eq!(kind(stale), Some(ErrorKind::Deleted));
    assert_eq!(call(&members.addresses[leader..=leader]).await.kind(), ErrorKind::NotFound);

    let addresses = members.addresses.clone();
    for member in &members.all {
        member.stop().await.expect("stopped");
        assert_eq!(kind(member.log("jobs", 0).await), Some(ErrorKind::Closed));
    }
    let error = call(&addresses).await;
    assert!(error.kind() == ErrorKind::Unavailable && !error.may_have_taken_effect(), "{error:?}");
    members.stop().await;
}
