//! A topic of a cluster behaves as one of a single node does, and only the cluster changes it.

use crate::members::{GROUPS_MAX, LOGS_MAX, Members, batch, kind, until};
use std::num::NonZeroU32;
use std::time::Duration;
use strandline_cluster::{ErrorKind, Health, Limits, TopicConfig};
use strandline_embed::{AtomicWrite, Bound, Policy};

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_keeps_what_was_changed_and_applies_only_what_deletes_nothing() {
    let members = Members::start().await;
    let [a, b, _] = &members.all[..] else { panic!("there are three") };
    let aged = |hours| Policy::default().with_max_age(hours * HOUR);
    let first = TopicConfig::new(1).with_groups(["workers", "audit"]).with_copies(3).with_policy(aged(2));
    a.create_topic("jobs", &first).await.expect("created");
    let mut operator = members.client("client");
    operator
        .set_limits("jobs", Limits { max_age: NonZeroU32::new(5 * 3_600), ..Limits::default() })
        .await
        .expect("set");
    operator.set_partitions("jobs", 2).await.expect("set");
    operator.set_groups("jobs", &["workers", "billing"]).await.expect("set");
    operator.set_copies("jobs", 2).await.expect("set");
    let changed = TopicConfig::new(2)
        .with_placement("jobs")
        .with_groups(["workers", "billing"])
        .with_copies(2)
        .with_policy(aged(5));
    b.create_topic("jobs", &first).await.expect("it starts");
    assert_eq!(b.topic("jobs"), Some(changed.clone()));
    b.create_topic("sibling", &TopicConfig::new(1).with_placement("jobs").with_copies(3)).await.expect("created");

    let mut second = first.with_groups(["workers", "audit", "mail"]).with_policy(aged(9));
    second.partitions = 3;
    b.create_topic("jobs", &second).await.expect("it starts");
    let mut grown = changed.with_groups(["workers", "billing", "mail"]).with_policy(aged(9));
    grown.partitions = 3;
    assert_eq!(b.topic("jobs"), Some(grown.clone()));

    let tighter = second.with_policy(aged(1));
    b.create_topic("jobs", &tighter).await.expect("it starts");
    assert_eq!(kind(operator.create_topic("jobs", &tighter).await), Some(ErrorKind::Invalid));
    assert_eq!(kind(b.create_topic("jobs", &tighter.with_placement("other")).await), Some(ErrorKind::Invalid));
    assert_eq!(b.topic("jobs"), Some(grown));
    let is_reported =
        async || b.store().problems_async().await.expect("listed").iter().any(|own| own.code == "policy_not_applied");
    until(is_reported).await;
    a.set_policy("jobs", &aged(1)).await.expect("set");
    until(async || !is_reported().await).await;
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_has_its_own_name_and_no_member_changes_it_alone() {
    let mut members = Members::start().await;
    let queue = TopicConfig::new(1).with_groups(["billing.v2"]).with_placement("shop");
    for name in ["orders.created", "für später"] {
        members.all[0].create_topic(name, &queue).await.expect("created");
    }
    members.all[0].create_topic("apart", &TopicConfig::new(1)).await.expect("created");
    for reserved in ["", "cluster.metadata", "__consumer_offsets", &"x".repeat(300)] {
        assert_eq!(kind(members.all[0].create_topic(reserved, &queue).await), Some(ErrorKind::Invalid), "{reserved}");
    }
    let leader = members.leader("orders.created").await;
    let store = members.all[leader].store().clone();
    let log = store.log_async("orders.created", 0).await.expect("it exists");
    assert_eq!((log.append_async("job").await.expect("acknowledged"), &log.topic()[..]), (0, "orders.created"));
    assert!(
        members
            .place
            .path()
            .join("a")
            .read_dir()
            .expect("listed")
            .flatten()
            .any(|own| own.path().extension().is_some_and(|end| end == "sock"))
    );

    let mut consumer = log.consumer_async("billing.v2").await.expect("it is a group");
    let mut refusals = vec![
        kind(log.consumer_async("biling.v2").await),
        kind(store.consumer_async("biling.v2", "orders.created").await),
        kind(store.commit_async("biling.v2", &log, 0).await),
        kind(store.write_async(AtomicWrite::default().commit("biling.v2", &log, 0).clone()).await),
        kind(store.register_consumer_group_async("biling.v2", "orders.created").await),
        kind(store.create_queue_async("orders.created", 1, &Policy::default(), &["biling.v2"]).await),
        kind(store.unregister_consumer_group_async("billing.v2", "orders.created").await),
        kind(store.delete_consumer_group_async("billing.v2").await),
        kind(store.delete_topic_async("orders.created").await),
        kind(store.log_async("orders.created", 1).await),
        kind(store.create_topic_async("orders.created", 2, &Policy::default()).await),
        kind(store.force_policy_async("orders.created", &Policy::default()).await),
    ];
    for other in ["apart", "local.1"] {
        let other = store.log_async(other, 0).await.expect("it exists");
        consumer.recv_async().await.expect("the job");
        refusals.push(kind(
            consumer.commit_with_async(AtomicWrite::default().append(&other, batch(&other, "out")).clone()).await,
        ));
    }
    assert!(refusals.iter().all(|kind| *kind == Some(ErrorKind::Invalid)), "{refusals:?}");
    store.create_topic_async("orders.created", 1, &Policy::default().with_max_bytes(1 << 20)).await.expect("it opens");
    assert_eq!(store.policy_async("orders.created").await.expect("it exists").max_bytes, Bound::Off);
    assert_eq!(Vec::from_iter(store.consumer_groups_async().await.expect("listed").into_keys()), ["billing.v2"]);
    drop((consumer, log, store));

    // A member misses that the topic is deleted and created again.
    members.close(2).await;
    let stopped = members.open("c").await;
    assert_eq!(kind(stopped.delete_topic_async("orders.created").await), Some(ErrorKind::Invalid));
    stopped.close_async().await.expect("closed");
    members.all[0].delete_topic("orders.created").await.expect("deleted");
    members.all[0].create_topic("orders.created", &queue).await.expect("created");
    members.resume(2).await;
    members.leader("orders.created").await;
    assert_eq!(members.all[2].log("orders.created", 0).await.expect("it exists").engine().latest().0, 0);
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_adopts_the_queue_of_a_node_that_becomes_a_member() {
    let members = Members::start_with(|name, store| {
        // An empty topic is no reason to choose between members.
        let jobs = store.create_queue("jobs", 1, &Policy::default(), &["workers"]).expect("created").remove(0);
        if name == "b" {
            for _ in 0..100 {
                jobs.append("job").expect("stored");
            }
            store.commit("workers", &jobs, 40).expect("committed");
            store.log("results", 0).expect("created").append("result").expect("stored");
        }
    })
    .await;
    let shop = TopicConfig::new(1).with_placement("shop");
    let refusal = members.all[0].create_topic("jobs", &shop).await.expect_err("it lacks the group").to_string();
    assert!(refusal.contains("\"workers\": pass that group too"), "{refusal}");
    let refusal = members.all[0].create_topic("local.1", &shop).await.expect_err("all have records").to_string();
    assert!(refusal.contains("strandline topic delete local.1"), "{refusal}");
    for member in &members.all {
        member.create_topic("jobs", &shop.clone().with_groups(["workers"])).await.expect("adopted");
        member.create_topic("results", &shop).await.expect("adopted");
    }
    assert_eq!(members.leader("jobs").await, 1);
    members.all[1].stop().await.expect("stopped");

    let heir = &members.all[if members.all[0].leader("jobs", 0).expect("a leader").name() == "a" { 0 } else { 2 }];
    let jobs = heir.log("jobs", 0).await.expect("it exists");
    assert_eq!(jobs.lag_async("workers").await.expect("it leads"), 60);
    assert_eq!(jobs.append_async("job").await.expect("acknowledged"), 100);
    assert_eq!(heir.log("results", 0).await.expect("it exists").append_async("result").await.expect("acknowledged"), 1);
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_past_the_limits_of_a_member_is_refused() {
    let members = Members::start().await;
    let member = &members.all[0];
    let queue = |prefix: &str, groups: usize| {
        TopicConfig::new(1).with_groups(
            Vec::from_iter((0..groups).map(|number| format!("{prefix}{number}"))).iter().map(String::as_str),
        )
    };
    member.create_topic("first", &queue("g", GROUPS_MAX - 1)).await.expect("created");
    let refusals = [
        kind(member.create_topic("second", &queue("h", 2)).await),
        kind(
            member
                .set_groups("first", &Vec::from_iter(queue("h", GROUPS_MAX + 1).groups.iter().map(String::as_str)))
                .await,
        ),
        kind(member.create_topic("wide", &TopicConfig::new(LOGS_MAX as u32)).await),
        kind(member.set_partitions("first", LOGS_MAX as u32).await),
    ];
    assert_eq!(refusals, [Some(ErrorKind::Limit); 4]);

    // Each fits by itself.
    let third = TopicConfig::new(LOGS_MAX as u32 / 3 + 1);
    let (x, y, z) = tokio::join!(
        member.create_topic("x", &third),
        members.all[1].create_topic("y", &third),
        members.all[2].create_topic("z", &third)
    );
    assert_eq!([kind(x), kind(y), kind(z)].into_iter().flatten().collect::<Vec<_>>(), [ErrorKind::Limit]);
    until(async || member.status().await.health == Health::Whole).await;
    members.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_copy_gives_no_lag_and_no_record() {
    let members = Members::start().await;
    members.all[0]
        .create_topic("jobs", &TopicConfig::new(1).with_groups(["workers"]).with_copies(2))
        .await
        .expect("created");
    let leader = &members.all[members.leader("jobs").await];
    leader.log("jobs", 0).await.expect("it exists").append_async("job").await.expect("acknowledged");
    assert_eq!(Vec::from_iter(leader.store().consumer_lag().expect("it leads").iter().map(|own| own.lag)), [1]);

    let outsider = members.all.iter().find(|member| !member.has_copy("jobs")).expect("it has two copies");
    let log = outsider.log("jobs", 0).await.expect("it exists");
    until(async || outsider.store().consumer_lag().is_err()).await;
    let errors = [
        outsider.store().consumer_lag().err(),
        log.lag_async("workers").await.err(),
        outsider.store().committed_async("workers", &log).await.err(),
        log.read_async(0, 1, 1).await.err(),
        log.records_async(0).next().await.and_then(Result::err),
        log.follow(0).next().await.and_then(Result::err),
        log.readable_bytes_async().await.err(),
        log.offset_at_timestamp_async(0).await.err(),
        log.append_async("job").await.err(),
    ];
    for error in errors.map(|error| error.expect("it has no copy")) {
        assert_eq!(error.leader().and_then(|leader| leader.name.as_deref()), Some(leader.name()), "{error}");
    }
    assert!(!outsider.store().metrics_async().await.expect("rendered").contains("group=\"workers\""));
    members.stop().await;
}
