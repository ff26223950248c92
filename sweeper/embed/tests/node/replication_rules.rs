//! The rules of a failover, one sequence at a time. `failover` searches for others.

use crate::atomic::batch;
use crate::common::until;
use crate::host::{ALL, Host, has_problem, values};
use crate::replication::{LONG, SHORT, assign, catch_up, compact, exchange, forgetful, poll, replicating, topic};
use std::pin::Pin;
use std::pin::pin;
use std::time::{Duration, SystemTime};
use strandline::pending::block_on;
use strandline::{Offset, Topic};
use strandline_embed::Level;
use strandline_embed::{AtomicWrite, Cleanup, Error, Log, Policy, Strandline};
use strandline_testkit::mounted::Mounted;

/// Node 0 leads the partitions in epoch 1.
pub(crate) struct Pair {
    pub logs: [Vec<Log>; 2],
    pub nodes: [Strandline; 2],
    pub hosts: [Host; 2],
}

impl Pair {
    pub(crate) fn new(partitions: u32) -> Pair {
        Pair::on([Host::new(), Host::new()], partitions, &Policy::default())
    }

    pub(crate) fn on(hosts: [Host; 2], partitions: u32, policy: &Policy) -> Pair {
        let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
        let logs = nodes.each_ref().map(|node| node.create_topic("t", partitions, policy).expect("created"));
        assign(1, 0, &logs[0], &logs[1]);
        Pair { logs, nodes, hosts }
    }

    /// Appends to each partition, and replicates that.
    pub(crate) fn fill(&self, leader: usize, records: usize) {
        for log in &self.logs[leader] {
            append(log, "acknowledged", records);
        }
        catch_up(&self.nodes, leader, &self.logs[leader]);
    }

    pub(crate) fn restart(&mut self, node: usize) {
        self.nodes[node].clone().close().expect("closed");
        self.nodes[node] = self.hosts[node].open(&["a"]);
        self.logs[node] = topic(&self.nodes[node], self.logs[node].len() as u32);
    }

    pub(crate) fn await_conflict(&self, leader: usize) {
        until(|| exchange(&self.nodes, leader, 1 - leader).iter().any(|(_, error)| error.is_conflict()));
    }

    /// Like `catch_up`, for partitions that have failed before.
    pub(crate) fn converge(&self, leader: usize) {
        until(|| {
            exchange(&self.nodes, leader, 1 - leader);
            self.logs[leader].iter().all(|log| log.replica_lag().expect("a leader").values().eq([&0]))
        });
        catch_up(&self.nodes, leader, &self.logs[leader]);
    }

    /// Copies the next partition that has changed.
    pub(crate) fn copy_one(&self) {
        let response = self.nodes[0].serve_fetch(&self.nodes[1].fetch_request(1, 0).expect("open"), 1, SHORT);
        self.nodes[1].apply_fetch(response.expect("served")).expect("applied");
    }

    /// Stores a write on the leader that commits in partition 0 and appends to the others, and does not wait for it.
    pub(crate) fn transform(&self, offset: u64) {
        let ends = || Vec::from_iter(self.logs[0][1..].iter().map(|log| log.engine().latest().0));
        let wanted = Vec::from_iter(ends().iter().map(|end| end + 1));
        let commits = self.logs[0][0].engine().commit_count();
        let mut write = AtomicWrite::default();
        for log in &self.logs[0][1..] {
            write.append(log, batch(log, "output"));
        }
        write.commit("g", &self.logs[0][0], offset);
        let mut writing = pin!(self.nodes[0].write_async(write));
        until(|| {
            poll(writing.as_mut()).is_none() && ends() == wanted && self.logs[0][0].engine().commit_count() > commits
        });
    }

    pub(crate) fn committed(&self, node: usize) -> Option<u64> {
        self.nodes[node].committed("g", &self.logs[node][0].local()).expect("known")
    }
}

fn append(log: &Log, value: &str, records: usize) {
    for _ in 0..records {
        log.local().append(value).expect("stored");
    }
}

#[test]
fn a_write_is_whole_or_absent_after_a_joint_promotion_and_its_commit_never_outlives_its_output() {
    const ALL_OF_IT: u32 = u32::MAX;
    for is_together in [true, false] {
        for copied in [0, 1, 2, 3, 5, 12, ALL_OF_IT] {
            let pair = Pair::new(3);
            pair.fill(0, 1);
            pair.transform(1);
            if copied == ALL_OF_IT {
                until(|| {
                    pair.copy_one();
                    pair.committed(1) == Some(1)
                });
            } else {
                (0..copied).for_each(|_| pair.copy_one());
            }
            let all = Vec::from_iter(pair.logs[1].iter().map(|log| (log, 2, &[][..])));
            for some in all.chunks(if is_together { 3 } else { 1 }) {
                pair.nodes[1].become_leader_of(some).expect("promoted");
            }
            // This waits until the write is decided or released.
            pair.logs[1][0].append_replicated(pair.logs[1][0].batch(), LONG).expect("confirmed");
            let committed = pair.committed(1).unwrap_or(0);
            assert!(copied > 2 || committed == 0);
            assert!(copied != ALL_OF_IT || committed == 1, "a write that the replica had whole is lost");
            for log in &pair.logs[1][1..] {
                let outputs = log.offsets().end - 1;
                assert!(
                    outputs == committed || (outputs > committed && !is_together),
                    "{outputs} for {committed} after {copied}"
                );
            }
        }
    }
}

#[test]
fn a_leader_that_loses_the_output_drops_the_commit_and_refuses_to_skip_its_input() {
    let pair = Pair::new(2);
    pair.fill(0, 3);
    pair.transform(1);
    assign(2, 1, &pair.logs[1][1..], &pair.logs[0][1..]);
    let [leader, _] = &pair.nodes;
    let input = &pair.logs[0][0];
    let commit = |offset| replicating(&pair.nodes, 0, async { Ok(leader.commit_async("g", input, offset).await) });
    // No read lifts the guard, since the reader may not be the consumer.
    for _ in 0..2 {
        assert!(commit(2).expect_err("refused").is_conflict());
        assert_eq!([pair.committed(0), pair.committed(1)], [None; 2]);
    }
    commit(0).expect("it repeats the stored offset");
    commit(2).expect("the group has started over");
}

#[test]
fn a_restarted_leader_keeps_an_unconfirmed_write_whole() {
    let mut pair = Pair::new(3);
    pair.fill(0, 1);
    pair.transform(1);
    pair.restart(0);
    let undecided = pair.nodes[0].committed("g", &pair.logs[0][0].local()).expect_err("only its role can decide it");
    assert!(undecided.is_retryable(), "{undecided}");
    for log in &pair.logs[0] {
        log.become_leader(1, &[1]).expect("confirmed");
        (0..4).for_each(|_| pair.copy_one());
    }
    pair.converge(0);
    assert_eq!((pair.committed(1), pair.logs[1][2].offsets()), (Some(1), 0..2));
    assert_eq!(pair.nodes[1].consumer_lag().expect("open").len(), 1, "links are no groups");
}

#[test]
fn a_leader_shows_a_commit_only_once_it_is_decided() {
    for promotes in [false, true] {
        let pair = Pair::new(2);
        pair.fill(0, 1);
        pair.transform(1);
        let leader = usize::from(promotes);
        if promotes {
            until(|| {
                pair.copy_one();
                pair.logs[1][1].engine().latest() == Offset(2)
            });
            assign(2, 1, &[], &pair.logs[0]);
            let all = Vec::from_iter(pair.logs[1].iter().map(|log| (log, 2, &[0][..])));
            pair.nodes[1].become_leader_of(&all).expect("promoted");
        }
        let node = &pair.nodes[leader];
        let local = pair.logs[leader][0].local();
        let mut reads = Vec::from_iter((0..8).map(|_| Box::pin(node.committed_async("g", &local))));
        for read in &mut reads {
            assert!(poll(read.as_mut()).is_none());
        }
        let other = block_on(node.committed_async("other", &pair.logs[leader][0].local()));
        assert_eq!(other.expect("nothing else waits"), None);
        let committed = replicating(&pair.nodes, leader, reads.remove(0));
        catch_up(&pair.nodes, leader, &pair.logs[leader]);
        assert_eq!(committed.unwrap_or(0), pair.logs[leader][1].offsets().end - 1, "it matches the output");
    }
}

/// Both golden nodes have three records in each partition, and the last is trimmed to 2. Only the leader has the write
/// of `transform(1)`.
#[test]
fn a_leader_and_a_replica_of_format_6_open_and_decide_their_unconfirmed_write() {
    for (leader, committed, end) in [(0, Some(1), 4), (1, None, 3)] {
        let hosts = ["node-6-leader", "node-6-replica"].map(crate::host::unpack);
        let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
        let logs = nodes.each_ref().map(|node| topic(node, 3));
        let pair = Pair { logs, nodes, hosts };
        assert_eq!(pair.logs[0][1].offsets(), 0..3);
        assign(2, leader as u64, &pair.logs[leader], &pair.logs[1 - leader]);
        pair.converge(leader);
        for node in 0..2 {
            assert_eq!(pair.committed(node), committed);
            assert_eq!(Vec::from_iter(pair.logs[node].iter().map(Log::offsets)), [0..3, 0..end, 2..end]);
        }
    }
}

#[test]
fn late_copies_of_the_requests_of_a_replaced_session_confirm_nothing() {
    let pair = Pair::new(1);
    let [leader, replica] = &pair.nodes;
    let log = &pair.logs[0][0];
    let mut copies = Vec::new();
    until(|| {
        let request = replica.fetch_request(1, 0).expect("open");
        replica.apply_fetch(leader.serve_fetch(&request, 1 << 20, SHORT).expect("served")).expect("applied");
        copies.push(request);
        !log.replica_lag().expect("a leader").is_empty()
    });
    replica.fetch_request(1, 0).expect("lost on its way");
    pair.copy_one();
    let mut confirming = pin!(log.append_replicated_async(log.batch(), LONG));
    assert!(poll(confirming.as_mut()).is_none());
    for request in copies {
        leader.serve_fetch(&request, 1 << 20, SHORT).expect("served");
        assert!(poll(confirming.as_mut()).is_none(), "the replica has not heard of the call");
    }
    until(|| exchange(&pair.nodes, 0, 1).is_empty() && poll(confirming.as_mut()).is_some_and(|result| result.is_ok()));
}

#[test]
fn the_engine_does_not_truncate_a_leader() {
    let pair = Pair::new(1);
    pair.fill(0, 2);
    let log = pair.logs[0][0].engine();
    for error in [
        log.truncate_to(Offset(1)).wait().err(),
        log.seal_at(Offset(1)).wait().err(),
        log.reset(Offset(0)).wait().err(),
    ] {
        assert!(error.expect("refused").to_string().contains("a leader cannot be truncated"));
    }
    pair.fill(0, 1);
    assert_eq!(pair.logs[0][0].offsets(), 0..3);
}

#[test]
fn a_read_that_outlasts_a_compaction_does_not_bring_a_deleted_key_back() {
    let root = tempfile::tempdir().expect("a directory");
    let open =
        |name| Strandline::builder(root.path().join(name)).configure(|config| config.tail_cache_bytes = 0).open();
    let nodes = ["leader", "replica"].map(|name| open(name).expect("opened"));
    let policy = forgetful().with_cleanup(Cleanup::Compact);
    let logs = nodes.each_ref().map(|node| node.create_topic("t", 1, &policy).expect("created").remove(0));
    let tables = nodes.each_ref().map(|node| node.table("t").expect("opened"));
    logs[0].become_leader(1, &[]).expect("promoted");
    logs[1].become_replica(1, 0).expect("demoted");
    tables[0].put("gone", "v").expect("stored");
    logs[0].engine().seal().wait().expect("sealed");
    // This leaves the read of the value in flight.
    let response =
        nodes[0].serve_fetch(&nodes[1].fetch_request(1, 0).expect("open"), 1 << 20, Duration::from_micros(50));
    nodes[1].apply_fetch(response.expect("served")).expect("applied");
    tables[0].delete("gone").expect("deleted");
    tables[0].put("kept", "v").expect("stored");
    until(|| compact(&nodes[0], &logs[0]).is_ok() && logs[0].local().records(0).count() == 1);
    until(|| exchange(&nodes, 0, 1).is_empty() && logs[1].offsets().end == 3);
    assert_eq!(tables[1].local().get("gone").expect("read"), None);
}

#[test]
fn an_old_leader_rejoins_a_successor_that_has_trimmed_into_its_tail() {
    for start in [10, 12, 15, 20] {
        let pair = Pair::new(1);
        pair.fill(0, 10);
        append(&pair.logs[0][0], "lost", 5);
        pair.logs[1][0].become_leader(2, &[]).expect("promoted");
        append(&pair.logs[1][0], "new", 10);
        pair.logs[1][0].local().trim(start).expect("trimmed");
        assign(2, 1, &pair.logs[1], &pair.logs[0]);
        catch_up(&pair.nodes, 1, &pair.logs[1]);
        let copy = &pair.logs[0][0];
        assert_eq!((copy.offsets(), copy.engine().epoch_before(Offset(start))), (start..20, 1 + u64::from(start > 10)));
        assert!(copy.local().records(start).all(|record| record.expect("read").value() == Some(b"new")));
    }
}

#[test]
fn a_watermark_is_saved_without_a_retention_pass() {
    let host = Host::new();
    let store = strandline::Store::open(strandline::Config::new(host.path("a"))).expect("opened");
    let log = store.log(&Topic::new("t").expect("a name"), Default::default()).expect("created");
    log.set_high_watermark(Some(Offset(0))).wait().expect("set");
    for end in [1, 2].map(Offset) {
        append(&log.clone().into(), "v", 1);
        log.advance_high_watermark(end);
        until(|| host.state("a").logs[log.id()].replica.high_watermark == Some(end));
    }
}

#[test]
fn a_deposed_leader_serves_nothing_and_a_new_one_scans_all_that_was_acknowledged() {
    let hosts = [Host::new(), Host::new()];
    let open = |host: &Host| {
        Strandline::builder(host.path("a")).config_file(host.path("config.toml")).replica_timeout(SHORT).open()
    };
    let nodes = hosts.each_ref().map(|host| open(host).expect("opened"));
    let tables = nodes.each_ref().map(|node| node.table("table").expect("created"));
    let logs = [0, 1].map(|node| [topic(&nodes[node], 1).remove(0), tables[node].log()]);
    assign(1, 0, &logs[0], &logs[1]);
    catch_up(&nodes, 0, &logs[0]);
    append(&logs[0][0], "v", 10);
    until(|| exchange(&nodes, 0, 1).is_empty() && logs[1][0].engine().latest().0 == 10);
    nodes[0].serve_fetch(&nodes[1].fetch_request(1, 0).expect("open"), 1, SHORT).expect("served");
    assign(2, 1, &logs[1], &[]);
    let errors = [
        logs[0][0].append_replicated(logs[0][0].batch(), SHORT).err(),
        nodes[0].delete_consumer_group("g").err(),
        tables[0].compare_and_set("k", Some(b"other"), None).err(),
        nodes[0].write(AtomicWrite::default().expect_row(&tables[0], "k", None).clone()).err(),
        nodes[0].write(AtomicWrite::default().expect_end(&logs[0][0], 10).clone()).err(),
        nodes[0].write(AtomicWrite::default().expect_committed("g", &logs[0][0], None).clone()).err(),
    ];
    assert!(errors.iter().all(|error| matches!(error, Some(Error::Unconfirmed(_)))), "{errors:?}");
    assert!(logs[1][0].local().records(0).next().expect("no normal end").is_err_and(|error| error.is_retryable()));
    let early = logs[1][0].local().records(0);
    assign(2, 1, &[], &logs[0]);
    catch_up(&nodes, 1, &logs[1]);
    assert_eq!(early.flatten().count(), 10);
}

#[test]
fn a_replica_that_missed_a_tombstone_is_copied_again_outside_the_set_and_cannot_lead_meanwhile() {
    let mut pair = Pair::on([Host::new(), Host::new()], 1, &forgetful().with_cleanup(Cleanup::Compact));
    let table = pair.nodes[0].table("t").expect("opened");
    for key in ["deleted", "kept", "also kept"] {
        replicating(&pair.nodes, 0, table.put_async(key, "v"));
    }
    replicating(&pair.nodes, 0, pair.nodes[0].commit_async("g", &table.log(), 2));
    table.log().become_leader(1, &[]).and_then(|()| table.delete("deleted")).expect("deleted");
    until(|| compact(&pair.nodes[0], &table.log()).is_ok() && table.log().local().records(0).count() == 2);
    table.log().become_leader(1, &[1]).expect("changed");
    pair.await_conflict(0);
    assert_eq!(pair.logs[1][0].offsets(), 0..3);
    table.log().become_leader(1, &[]).expect("changed");
    until(|| {
        pair.copy_one();
        pair.logs[1][0].offsets().is_empty()
    });
    pair.restart(1);
    assert!(pair.logs[1][0].become_leader(2, &[]).expect_err("refused").to_string().contains("copied again"));
    assign(1, 0, &pair.logs[0], &pair.logs[1]);
    pair.converge(0);
    pair.logs[1][0].become_leader(2, &[]).expect("promoted");
    assert_eq!(
        pair.nodes[1].table("t").and_then(|copy| copy.local().rows()).expect("read"),
        table.local().rows().expect("read")
    );
    assert_eq!(pair.committed(1), Some(2));
}

#[test]
fn a_recreated_topic_is_a_conflict_that_both_nodes_show_and_a_reset_ends() {
    let mut pair = Pair::new(2);
    pair.fill(0, 3);
    pair.nodes[0].delete_topic("t").expect("deleted");
    pair.restart(1);
    pair.logs[0] = topic(&pair.nodes[0], 1);
    // No record is left to compare.
    append(&pair.logs[0][0], "new", 5);
    pair.logs[0][0].local().trim(4).expect("trimmed");
    assign(1, 0, &pair.logs[0], &pair.logs[1][..1]);
    pair.logs[1][1].become_leader(2, &[]).expect("promoted");
    pair.await_conflict(0);
    exchange(&pair.nodes, 0, 1);
    for (node, role) in ["leader", "replica"].into_iter().enumerate() {
        assert!(has_problem(&pair.nodes[node], "replica_conflict"));
        let metrics = pair.nodes[node].metrics().expect("open");
        assert!(
            metrics.contains("strandline_replication_conflicts 1")
                && metrics.contains("strandline_partition_high_watermark{")
        );
        let listed = pair.hosts[node].cli("a", &["--json", "replication", "list"]);
        assert_eq!(
            (listed.code, listed.json()[0]["role"].as_str(), listed.json()[0]["epoch"].as_u64()),
            (1, Some(role), Some(1))
        );
    }
    assert_eq!(values(&pair.logs[1][0]).len(), 3);
    assert!(matches!(pair.logs[1][1].reset_replica(), Err(Error::Invalid(_))));
    pair.hosts[1].succeed("a", &["replication", "reset", "t", "--partition", "0", "--yes"]);
    pair.converge(0);
    assert_eq!([pair.logs[1][0].offsets(), pair.logs[1][1].offsets()], [4..5, 0..3]);
    assert!(!pair.nodes.iter().any(|node| has_problem(node, "replica_conflict")));
}

#[test]
fn a_replica_that_stops_fetching_is_a_problem_on_both_nodes() {
    let pair = Pair::new(1);
    pair.fill(0, 1);
    append(&pair.logs[0][0], "held", 2);
    std::thread::sleep(Duration::from_secs(10));
    until(|| pair.nodes.iter().all(|node| has_problem(node, "replication_stalled")));
    let status = pair.nodes[0].replication_status().expect("open").remove(0);
    assert!(status.high_watermark == 1 && status.replicas[0].lag == 2 && status.replicas[0].lag_ms >= 10_000);
    pair.converge(0);
    assert!(!pair.nodes.iter().any(|node| has_problem(node, "replication_stalled")));
}

#[test]
fn the_offsets_of_one_of_several_drives_cannot_be_copied_as_a_single_log() {
    let host = Host::new();
    let node = host.open(ALL);
    crate::host::fill(&node, "t", 3, &Policy::default());
    until(|| node.existing_log("__consumer_offsets", 0).is_ok());
    let offsets = node.existing_log("__consumer_offsets", 0).expect("listed");
    let fetched = block_on(offsets.engine().fetch_for_replica(Default::default(), 1 << 20));
    assert!(fetched.is_err_and(|error| error.to_string().contains("other drives") && !error.is_retryable()));
    assert!(
        block_on(offsets.engine().replicate(&Default::default()))
            .is_err_and(|error| error.to_string().contains("other drives"))
    );
}

#[test]
fn a_late_copy_has_the_append_times_of_its_leader() {
    let pair = Pair::new(1);
    append(&pair.logs[0][0], "early", 10);
    std::thread::sleep(SHORT);
    let between = SystemTime::now();
    std::thread::sleep(SHORT);
    pair.fill(0, 10);
    assert_eq!(pair.logs[1][0].local().offset_at(between).expect("found"), 10);
}

#[test]
fn a_replica_with_a_full_disk_frees_what_its_leader_has_trimmed() {
    let Some(mounted) = Mounted::in_memory(48) else { return };
    let hosts = [Host::new(), Host::new()];
    let nodes = [hosts[0].open(&["a"]), hosts[1].open(&[&mounted.root().display().to_string()])];
    let pair = Pair { logs: nodes.each_ref().map(|node| topic(node, 1)), nodes, hosts };
    assign(1, 0, &pair.logs[0], &pair.logs[1]);
    let leader = &pair.logs[0][0];
    while exchange(&pair.nodes, 0, 1).is_empty() {
        append(leader, &"v".repeat(400_000), 1);
    }
    leader.local().trim(leader.offsets().end - 1).expect("trimmed");
    pair.converge(0);
    assert_eq!(pair.logs[1][0].offsets(), leader.offsets());
}

#[test]
fn a_close_does_not_wait_for_a_suspended_append_or_a_read_of_a_session() {
    let mut pair = Pair::new(1);
    append(&pair.logs[0][0], "cold", 10);
    pair.restart(0);
    assign(1, 0, &pair.logs[0], &[]);
    let mut kept = pin!(pair.logs[0][0].append_replicated_async(batch(&pair.logs[0][0], "v"), LONG));
    assert!(poll(kept.as_mut()).is_none());
    pair.nodes[0]
        .serve_fetch(&pair.nodes[1].fetch_request(1, 0).expect("open"), 1 << 20, Duration::ZERO)
        .expect("served");
    let mut closing = pin!(pair.nodes[0].clone().close_async());
    until(|| poll(closing.as_mut()).is_some());
    assert!(block_on(kept).is_err());
}

#[test]
fn a_commit_among_many_groups_is_sent_alone_and_two_fetches_can_be_in_flight() {
    let pair = Pair::new(2);
    pair.fill(0, 2);
    let mut write = AtomicWrite::default();
    for group in 0..3_000 {
        write.commit(&format!("group {group}"), &pair.logs[0][0], 1);
    }
    replicating(&pair.nodes, 0, pair.nodes[0].write_async(write));
    catch_up(&pair.nodes, 0, &pair.logs[0]);
    let mut committing = pin!(pair.nodes[0].commit_async("g", &pair.logs[0][0], 2));
    until(|| poll(committing.as_mut()).is_none() && pair.committed(0) == Some(2));
    let fetch = |lane| pair.nodes[0].serve_fetch(&pair.nodes[1].pipelined_fetch_request(1, 0, lane)?, 4 << 10, LONG);
    let first = fetch(0).expect("served");
    append(&pair.logs[0][1], "v", 1);
    for response in [fetch(1).expect("served"), first] {
        assert!(response.len() < 500, "{} bytes", response.len());
        assert!(pair.nodes[1].apply_fetch(response).expect("applied").is_empty());
    }
    assert_eq!((pair.committed(1), pair.logs[1][1].engine().latest().0), (Some(2), 3));
    replicating(&pair.nodes, 0, committing);
    assert!(matches!(fetch(8), Err(Error::Invalid(_))));
}

#[test]
fn a_commit_stays_when_a_truncation_removes_several_later_epochs() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let log = node.log("t", 0).expect("created");
    for epoch in 1..=4 {
        log.become_leader(epoch, &[]).expect("promoted");
        append(&log, "value", 3);
    }
    for (group, offset) in [("early", 2), ("middle", 5), ("late", 11)] {
        node.commit(group, &log, offset).expect("committed");
    }
    log.become_replica(5, 1).expect("demoted");
    log.engine().truncate_to(Offset(4)).wait().expect("truncated");
    log.become_leader(6, &[]).expect("promoted");
    append(&log, "other", 9);
    let committed = |group| node.committed(group, &log.local()).expect("known");
    assert_eq!(["early", "middle"].map(committed), [Some(2), Some(4)]);
    assert!(committed("late") <= Some(4));
}

#[test]
fn every_append_and_read_of_a_leader_waits_for_its_replica() {
    let pair = Pair::new(1);
    let log = &pair.logs[0][0];
    let node = &pair.nodes[0];
    let (called, calls) = std::sync::mpsc::channel();
    log.submit_batch(batch(log, "v")).expect("queued").on_ready(move |result| _ = called.send(result.is_ok()));
    let mut submitted = log.submit_batch(batch(log, "v")).expect("queued");
    let mut consumer = log.consumer("g").expect("opened");
    let mut waiting: Vec<Pin<Box<dyn Future<Output = strandline_embed::Result<()>>>>> = vec![
        Box::pin(async { log.append_async("v").await.map(drop) }),
        Box::pin(async { log.append_batch_async(batch(log, "v")).await.map(drop) }),
        Box::pin(async { log.append_with_async(batch(log, "v"), Level::Durable).await.map(drop) }),
        Box::pin(async { node.append_many_async([(log, batch(log, "v"))]).await.remove(0).map(drop) }),
        Box::pin(async { log.flush_async().await.map(drop) }),
        Box::pin(async { log.trim_async(0).await.map(drop) }),
        Box::pin(async { log.read_async(0, 100, 1 << 20).await.map(drop) }),
        Box::pin(async { log.records_async(0).next().await.transpose().map(drop) }),
        Box::pin(async { node.committed_async("g", log).await.map(drop) }),
        Box::pin(async { consumer.try_recv_async().await.map(drop) }),
    ];
    for _ in 0..3 {
        for (index, call) in waiting.iter_mut().enumerate() {
            assert!(poll(Pin::new(call)).is_none(), "call {index} has not waited");
        }
        until(|| log.engine().latest().0 == 6);
    }
    assert!(submitted.try_take().is_none() && calls.try_recv().is_err());
    for call in waiting {
        replicating(&pair.nodes, 0, call);
    }
    assert!(submitted.wait().is_ok() && calls.recv_timeout(LONG) == Ok(true));
    assert_eq!(pair.logs[1][0].engine().latest().0, 6);
}

#[test]
fn a_reset_by_the_cli_succeeds_only_once_the_replica_has_it() {
    let pair = &Pair::new(1);
    let log = &pair.logs[0][0];
    pair.fill(0, 3);
    replicating(&pair.nodes, 0, pair.nodes[0].commit_async("g", log, 3));
    std::thread::scope(|scope| {
        let arguments = ["group", "reset", "g", "--topic", "t", "--to", "earliest", "--yes"];
        let reset = scope.spawn(move || pair.hosts[0].succeed("a", &arguments));
        until(|| pair.committed(0) == Some(0));
        std::thread::sleep(SHORT);
        assert!(!reset.is_finished(), "it has not waited");
        until(|| exchange(&pair.nodes, 0, 1).is_empty() && reset.is_finished());
    });
    assert_eq!(pair.committed(1), Some(0));
}
