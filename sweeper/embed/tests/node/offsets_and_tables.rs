//! Offsets and tables under truncation, replication, restores and contention.

use crate::common::StoreDir;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use strandline::Offset;
use strandline::pending::block_on;
use strandline_embed::{Log, Policy, Strandline};

const OFFSETS: &str = "__consumer_offsets";

fn open(dir: &StoreDir) -> Strandline {
    Strandline::builder(dir.root()).admin_socket().open().expect("a store")
}

fn log(store: &Strandline, topic: &str) -> Log {
    store.log(topic, 0).expect("a log")
}

fn append(store: &Strandline, count: usize) {
    (0..count).for_each(|_| _ = log(store, "t").append("v").expect("stored"));
}

fn committed(store: &Strandline) -> Option<u64> {
    store.committed("g", &log(store, "t")).expect("offsets")
}

pub(crate) fn replicate(leader: &Strandline, replica: &Strandline, topic: &str) {
    let (leader, replica) = (log(leader, topic), log(replica, topic));
    loop {
        let update = block_on(leader.engine().fetch_for_replica(replica.engine().replica_position(), 1 << 20));
        let update = update.expect("an update");
        block_on(replica.engine().replicate(&update)).expect("copied");
        if update.is_caught_up() {
            return;
        }
    }
}

#[test]
fn an_offset_moves_back_to_the_lowest_truncation_and_no_further() {
    let dir = StoreDir::new();
    let store = open(&dir);
    append(&store, 10);
    store.commit("g", &log(&store, "t"), 10).expect("committed");
    for end in [6, 9] {
        log(&store, "t").engine().truncate_to(Offset(end)).wait().expect("truncated");
        append(&store, 5);
        assert_eq!(committed(&store), Some(6));
    }
    drop(store);
    for _ in 0..2 {
        assert_eq!(committed(&open(&dir)), Some(6));
    }
}

#[test]
fn a_replica_has_the_leaders_offsets_until_it_replaces_their_records() {
    let dirs = [StoreDir::new(), StoreDir::new()];
    let [leader, replica] = dirs.each_ref().map(open);
    append(&leader, 4);
    replicate(&leader, &replica, "t");
    for offset in [3, 8] {
        append(&leader, 2);
        leader.commit("g", &log(&leader, "t"), offset).expect("committed");
        replicate(&leader, &replica, OFFSETS);
        assert_eq!(committed(&replica), Some(offset));
    }
    drop(replica);
    let replica = open(&dirs[1]);
    replicate(&leader, &replica, OFFSETS);
    assert_eq!(committed(&replica), Some(8));
    log(&replica, "t").engine().begin_epoch(1).wait().expect("promoted");
    append(&replica, 9);
    assert_eq!(committed(&replica), Some(4));
    replica.commit("g", &log(&replica, "t"), 12).expect("committed");
    assert_eq!(committed(&replica), Some(12));
}

#[test]
fn a_table_follows_a_replaced_tail() {
    let dir = StoreDir::new();
    let store = open(&dir);
    let table = store.table("table").expect("a table");
    table.put("k", "old").expect("stored");
    assert!(table.get("k").expect("a row").is_some());
    let log = log(&store, "table");
    log.engine().truncate_to(Offset(0)).wait().expect("truncated");
    let record = strandline::Record { key: Some(b"k"), value: Some(b"new"), ..Default::default() };
    log.append_record(&record).expect("stored");
    assert!(!table.compare_and_set("k", Some(b"old"), None).expect("a swap"));
    assert_eq!(table.get("k").expect("a row").as_deref(), Some(&b"new"[..]));
}

#[test]
fn a_swap_conflicts_only_on_its_key() {
    let dir = StoreDir::new();
    let store = open(&dir);
    let is_done = AtomicBool::new(false);
    let increment = || {
        let table = store.table("table").expect("a table");
        let swap = || {
            let old = table.get("counter").expect("a row");
            let new = [old.as_ref().map_or(0, |old| old[0]) + 1];
            table.compare_and_set("counter", old.as_deref(), Some(&new)).expect("a swap")
        };
        std::iter::repeat_with(swap).filter(|is_swapped| *is_swapped).take(50).count()
    };
    std::thread::scope(|scope| {
        for key in 0..4 {
            let (table, is_done) = (store.table("table").expect("a table"), &is_done);
            scope.spawn(move || {
                let started = std::time::Instant::now();
                while !is_done.load(Relaxed) {
                    assert!(started.elapsed().as_secs() < 300, "the swaps wait for the puts to end");
                    table.put([key], "v").expect("stored");
                }
            });
        }
        for swapper in [scope.spawn(increment), scope.spawn(increment)] {
            swapper.join().expect("swapped");
        }
        is_done.store(true, Relaxed);
    });
    assert_eq!(store.table("table").expect("a table").get("counter").expect("a row"), Some(vec![100]));
}

#[test]
fn offsets_cannot_be_trimmed_and_any_group_can_be_deleted() {
    let dir = StoreDir::new();
    let store =
        Strandline::builder(dir.root()).configure(|config| config.batch_records_max = 4).open().expect("a store");
    for log in store.create_topic("t", 9, &Policy::default()).expect("a topic") {
        store.commit("g", &log, 0).expect("committed");
    }
    assert!(log(&store, OFFSETS).trim(9).is_err());
    assert_eq!(store.consumer_lag().expect("lag").len(), 9);
    store.delete_consumer_group("g").expect("deleted");
    assert_eq!(store.consumer_lag().expect("lag"), []);
}

#[test]
fn binding_a_policy_that_ends_compaction_needs_force() {
    let dir = StoreDir::new();
    let store = open(&dir);
    store.table("table").expect("a table").put("key", "value").expect("stored");
    dir.json(&["policy", "define", "short", "--set", "retention.max_age_ms=1h"]);
    for args in [&["policy", "bind", "table", "short"][..], &["policy", "unbind", "table"]] {
        let output = dir.run(args);
        assert!(output.code != 0 && output.err.contains("--force"), "{}", output.err);
        store.table("table").expect("still a table");
    }
    assert_eq!(dir.run(&["topic", "set", "table", "--inherit", "cleanup"]).code, 3);
    let _open = store.table("table").expect("a table");
    store.set_policy("table", &Policy::default().with_max_bytes(1)).expect("set");
    store.table("table").expect("still a table");
    dir.json(&["policy", "bind", "table", "short", "--force"]);
    assert!(store.table("table").is_err());
}

#[test]
fn the_catalog_follows_every_change_and_a_topic_keeps_its_id_until_it_is_recreated() {
    use strandline::{Bound, Config, Topic};
    use strandline_sweeper::node::{Consent, NewPolicy, Node};
    let dir = StoreDir::new();
    let open = || Node::open(Config { reserve_bytes: 0, ..Config::new(dir.root()) }).expect("a node");
    let [a, b] = ["a", "b"].map(|name| Topic::new(name).expect("a name"));
    let create =
        |node: &Node, topic| drop(node.create_topic(topic, 2, &NewPolicy::Inherited, "test").expect("created"));
    let node = open();
    [&a, &b].into_iter().for_each(|topic| create(&node, topic));
    let first = node.catalog().expect("a catalog");
    let id = first.get(&a).expect("an entry").id;
    assert_ne!(id, first.get(&b).expect("an entry").id);

    node.add_partitions(&a, 3, "test").expect("added");
    node.set_policy(
        &a,
        (&Policy { max_age_ms: Bound::Is(120_000), ..Policy::default() }).into(),
        Consent::NamedFields,
        "test",
    )
    .expect("set");
    assert!(!first.is_current(&node));
    let second = node.catalog().expect("a catalog");
    let entry = second.get(&a).expect("an entry");
    assert_eq!((entry.id, entry.partitions.len(), entry.settings.effective.max_age_ms.value), (id, 3, Some(120_000)));
    assert!(
        std::sync::Arc::ptr_eq(first.get(&b).expect("an entry"), second.get(&b).expect("an entry")),
        "an unchanged entry is shared"
    );

    node.close().expect("closed");
    let node = open();
    let id_now = || node.catalog().expect("a catalog").get(&a).map(|entry| entry.id);
    assert_eq!(id_now(), Some(id));
    node.delete_topic(&a, "test").expect("deleted");
    assert_eq!(id_now(), None);
    create(&node, &a);
    assert!(id_now().is_some_and(|new| new != id));
}

#[test]
fn a_commit_past_the_end_moves_back_to_the_lowest_truncation_since_the_previous_commit() {
    let dir = StoreDir::new();
    let store = open(&dir);
    append(&store, 10);
    store.commit("g", &log(&store, "t"), 2).expect("committed");
    for end in [4, 6] {
        log(&store, "t").engine().truncate_to(Offset(end)).wait().expect("truncated");
        append(&store, 3);
    }
    for _ in 0..2 {
        store.commit("g", &log(&store, "t"), 10).expect("committed");
        assert_eq!(committed(&store), Some(4));
    }
}

#[test]
fn a_replica_learns_of_the_leaders_truncation() {
    let dirs = [StoreDir::new(), StoreDir::new()];
    let [leader, replica] = dirs.each_ref().map(open);
    append(&leader, 10);
    leader.commit("g", &log(&leader, "t"), 10).expect("committed");
    log(&leader, "t").engine().truncate_to(Offset(6)).wait().expect("truncated");
    append(&leader, 5);
    replicate(&leader, &replica, "t");
    assert!((0..600).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(100));
        replicate(&leader, &replica, OFFSETS);
        committed(&replica) == Some(6)
    }));
}

#[test]
fn a_topic_that_a_replica_recreates_has_only_the_offsets_that_were_committed_since() {
    for is_promoted in [false, true] {
        let dirs = [StoreDir::new(), StoreDir::new()];
        let [leader, replica] = dirs.each_ref().map(open);
        append(&leader, 4);
        leader.commit("g", &log(&leader, "t"), 4).expect("committed");
        ["t", OFFSETS].into_iter().for_each(|topic| replicate(&leader, &replica, topic));
        assert!(log(&replica, OFFSETS).trim(1).is_err());
        replica.delete_topic("t").expect("deleted");
        append(&replica, 5);
        assert_eq!(committed(&replica), None);
        drop(replica);
        let replica = open(&dirs[1]);
        assert_eq!(committed(&replica), None);
        if is_promoted {
            replica.commit("other", &log(&replica, "t"), 1).expect("committed");
        } else {
            leader.delete_topic("t").expect("deleted");
            append(&leader, 5);
            leader.commit("g", &log(&leader, "t"), 2).expect("committed");
            replicate(&leader, &replica, OFFSETS);
        }
        assert_eq!(committed(&replica), (!is_promoted).then_some(2));
    }
}

#[test]
fn the_catalog_equals_a_fresh_listing_after_any_changes() {
    use strandline::{Config, Topic};
    use strandline_sweeper::node::{NewPolicy, Node};
    let dir = StoreDir::new();
    let node = Node::open(Config { reserve_bytes: 0, ..Config::new(dir.root()) }).expect("a node");
    let mut random = strandline_testkit::Random::new(87);
    let policies = node.store().policies();
    for step in 1..200 {
        let topic = Topic::new(random.pick(&["a", "b", "c"])).expect("a name");
        let policy = Policy::default().with_max_bytes(step << 20);
        // Some are refused.
        match random.below(9) {
            0 | 1 => drop(node.create_topic(&topic, 1, &NewPolicy::Own(policy.into()), "test")),
            2 => drop(node.add_partitions(&topic, 2, "test")),
            3 => drop(node.delete_topic(&topic, "test")),
            4 => drop(node.store().delete_topic(&topic)),
            5 => drop(policies.define("shared", policy, "test")),
            6 => drop(policies.bind(&topic, "shared", "test")),
            7 => drop(policies.delete("shared", true, "test")),
            _ => drop(policies.set_global(policy, "test")),
        }
        let listed = block_on(node.topics()).expect("topics");
        let expected = listed.iter().map(|(topic, partitions)| (topic, partitions.len(), node.stored_settings(topic)));
        let catalog = node.catalog().expect("a catalog");
        let found = catalog.topics().map(|(topic, entry)| (topic, entry.partitions.len(), entry.settings.clone()));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "step {step}");
    }
}

fn promote(store: &Strandline, topic: &str, epoch: u64) {
    log(store, topic).engine().begin_epoch(epoch).wait().expect("promoted");
}

#[test]
fn a_commit_does_not_cover_the_tail_of_another_leader() {
    let dirs = [StoreDir::new(), StoreDir::new()];
    let [old, new] = dirs.each_ref().map(open);
    promote(&old, "t", 1);
    append(&old, 6);
    replicate(&old, &new, "t");
    append(&old, 6);
    promote(&new, "t", 2);
    append(&new, 4);
    new.commit("g", &log(&new, "t"), 10).expect("committed");
    replicate(&new, &old, OFFSETS);
    promote(&old, "t", 3);
    assert_eq!(committed(&old), Some(6));
}

#[test]
fn a_commit_past_the_end_skips_nothing_after_a_restart_or_a_promotion() {
    let dir = StoreDir::new();
    let store = open(&dir);
    append(&store, 5);
    store.commit("g", &log(&store, "t"), 10).expect("committed");
    promote(&store, "t", 1);
    append(&store, 8);
    assert_eq!(committed(&store), Some(5));
    log(&store, "t").engine().truncate_to(Offset(6)).wait().expect("truncated");
    drop(store);
    let store = open(&dir);
    store.commit("g", &log(&store, "t"), 13).expect("committed");
    append(&store, 8);
    assert_eq!(committed(&store), Some(5));
}

#[test]
fn a_group_that_was_only_copied_can_be_deleted() {
    let dirs = [StoreDir::new(), StoreDir::new()];
    let [leader, replica] = dirs.each_ref().map(open);
    append(&leader, 5);
    leader.commit("g", &log(&leader, "t"), 5).expect("committed");
    ["t", OFFSETS].into_iter().for_each(|topic| replicate(&leader, &replica, topic));
    replica.delete_consumer_group("g").expect("deleted");
    assert_eq!(committed(&replica), None);
}

#[test]
fn a_table_follows_a_lowered_high_watermark() {
    let dir = StoreDir::new();
    let store = open(&dir);
    let table = store.table("table").expect("a table");
    [1, 2].into_iter().for_each(|value| table.put("k", [value]).expect("stored"));
    for end in [2, 1, 2] {
        log(&store, "table").engine().set_high_watermark(Some(Offset(end))).wait().expect("set");
        assert_eq!(table.get("k").expect("a row"), Some(vec![end as u8]));
    }
}
