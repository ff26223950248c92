//! Which copies count and lead, and what protects their consumer offsets. Node 0 leads at first.

use crate::atomic::batch;
use crate::common::until;
use crate::host::{ALL, Host, has_problem, values};
use crate::replication::{LONG, SHORT, assign, catch_up, compact, exchange, poll, replicating, topic};
use crate::replication_rules::Pair;
use std::os::unix::fs::FileExt;
use std::pin::pin;
use strandline_embed::{AtomicWrite, Error, ErrorKind, Log, PartitionRole, Policy, Strandline};

/// Seven replicated records, of which a repair then drops one on a node.
fn repaired(node: usize, lost: usize, is_running: bool) -> Pair {
    let mut pair = Pair::new(1);
    for number in 0..7 {
        let log = &pair.logs[0][0];
        replicating(&pair.nodes, 0, log.append_replicated_async(batch(log, format!("record {number}")), LONG));
    }
    pair.logs[node][0].engine().seal().wait().expect("sealed");
    if !is_running {
        pair.nodes[node].clone().close().expect("closed");
    }
    let path = pair.hosts[node].path("a/t-r0-s0/data.0");
    let value = format!("record {lost}");
    let at = std::fs::read(&path).expect("read").windows(8).position(|bytes| bytes == value.as_bytes());
    let file = std::fs::File::options().write(true).open(path).expect("opened");
    file.write_all_at(b"X", at.expect("stored") as u64).and_then(|()| file.sync_all()).expect("written");
    pair.hosts[node].succeed("a", &["repair", "--apply"]);
    if !is_running {
        pair.nodes[node] = pair.hosts[node].open(&["a"]);
        pair.logs[node] = topic(&pair.nodes[node], 1);
    }
    pair
}

fn assert_cannot_lead(pair: &Pair, node: usize) {
    let error = pair.logs[node][0].become_leader(9, &[]).expect_err("it is not whole");
    assert!(error.kind() == ErrorKind::NotLeader && error.to_string().contains("accept_loss"), "{error}");
}

#[test]
fn a_repaired_replica_stops_counting_and_is_copied_again() {
    for (lost, is_running) in [(3, true), (3, false), (6, true), (6, false)] {
        let pair = repaired(1, lost, is_running);
        assert_cannot_lead(&pair, 1);
        assert!(has_problem(&pair.nodes[1], "copy_damaged"));
        assign(1, 0, &pair.logs[0], &pair.logs[1]);
        // No append prompts it.
        until(|| exchange(&pair.nodes, 0, 1).is_empty() && values(&pair.logs[1][0]).len() == 7);
        pair.converge(0);
        assert!(!has_problem(&pair.nodes[1], "copy_damaged"));
        pair.logs[1][0].become_leader(2, &[]).expect("it is whole");
    }
}

#[test]
fn a_repaired_replica_confirms_nothing_until_it_is_whole() {
    let pair = repaired(1, 3, true);
    let log = &pair.logs[0][0];
    let mut appending = pin!(log.append_replicated_async(batch(log, "later"), LONG));
    until(|| exchange(&pair.nodes, 0, 1).is_empty() && poll(appending.as_mut()).is_some_and(|result| result.is_ok()));
    catch_up(&pair.nodes, 0, &pair.logs[0]);
    assert_eq!(values(&pair.logs[1][0]), values(log));
}

#[test]
fn a_repaired_leader_stops_leading_and_gets_its_records_back_from_its_successor() {
    for is_running in [true, false] {
        let pair = repaired(0, 3, is_running);
        assert_eq!(pair.logs[0][0].append("v").expect_err("refused").kind(), ErrorKind::NotLeader);
        assert_cannot_lead(&pair, 0);
        assign(2, 1, &pair.logs[1], &pair.logs[0]);
        pair.converge(1);
        assert_eq!(values(&pair.logs[0][0]).len(), 7);
    }
}

#[test]
fn a_reset_replica_leads_only_once_it_has_caught_up() {
    let mut pair = Pair::new(1);
    pair.fill(0, 5);
    pair.logs[1][0].reset_replica().expect("reset");
    assert_cannot_lead(&pair, 1);
    pair.restart(1);
    assert_cannot_lead(&pair, 1);
    assign(1, 0, &pair.logs[0], &pair.logs[1]);
    while pair.logs[1][0].engine().latest().0 < 5 {
        assert_cannot_lead(&pair, 1);
        pair.copy_one();
    }
    pair.converge(0);
    pair.logs[1][0].become_leader(2, &[]).expect("it is whole");
    assert_eq!(pair.logs[1][0].local().append("next").expect("stored"), 5);
}

#[test]
fn a_leader_from_an_old_image_cannot_move_the_offsets_of_its_replica_back() {
    // The restored leader can repeat its epoch, and can commit more often than it has forgotten.
    for (epoch, new_commits, restarts, is_atomic) in [(1, 0, false, false), (2, 0, true, true), (1, 5, true, false)] {
        let mut pair = Pair::new(1);
        pair.fill(0, 20);
        replicating(&pair.nodes, 0, pair.nodes[0].commit_async("g", &pair.logs[0][0], 1));
        pair.nodes[0].clone().close().expect("closed");
        pair.hosts[0].copy("a", "image");
        pair.nodes[0] = pair.hosts[0].open(&["a"]);
        pair.logs[0] = topic(&pair.nodes[0], 1);
        assign(1, 0, &pair.logs[0], &[]);
        pair.converge(0);
        if is_atomic {
            let write = AtomicWrite::default().commit("g", &pair.logs[0][0], 20).clone();
            replicating(&pair.nodes, 0, pair.nodes[0].write_async(write));
        } else {
            replicating(&pair.nodes, 0, pair.nodes[0].commit_async("g", &pair.logs[0][0], 20));
        }
        if restarts {
            pair.restart(1);
        }
        pair.nodes[0].clone().close().expect("closed");
        pair.hosts[0].lose("a");
        pair.hosts[0].copy("image", "a");
        pair.nodes[0] = pair.hosts[0].open(&["a"]);
        pair.logs[0] = topic(&pair.nodes[0], 1);
        pair.logs[0][0].become_leader(epoch, &[]).expect("promoted");
        for _ in 0..new_commits {
            pair.nodes[0].commit("other", &pair.logs[0][0], 2).expect("committed");
        }
        assign(epoch, 0, &pair.logs[0], &pair.logs[1]);
        until(|| {
            let failures = exchange(&pair.nodes, 0, 1);
            assert_eq!(pair.committed(1), Some(20));
            failures.iter().any(|(_, error)| error.is_conflict() && error.to_string().contains("commits"))
        });
        assign(3, 1, &pair.logs[1], &pair.logs[0]);
        if new_commits > 0 {
            pair.await_conflict(1);
            pair.logs[0][0].reset_replica().expect("reset");
        }
        pair.converge(1);
        assert_eq!([pair.committed(0), pair.committed(1)], [Some(20); 2]);
    }
}

#[test]
fn offsets_that_a_leader_moves_back_or_never_confirmed_are_no_conflict() {
    let pair = Pair::new(1);
    pair.fill(0, 20);
    for round in 0..9 {
        let leader = round % 2;
        let node = &pair.nodes[leader];
        let log = &pair.logs[leader][0];
        replicating(&pair.nodes, leader, node.commit_async("g", log, 10 - round as u64));
        let mut unconfirmed = pin!(node.commit_async("g", log, 20));
        until(|| poll(unconfirmed.as_mut()).is_none() && pair.committed(leader) == Some(20));
        assign(round as u64 + 2, 1 - leader as u64, &pair.logs[1 - leader], &pair.logs[leader]);
        pair.converge(1 - leader);
        assert_eq!([pair.committed(0), pair.committed(1)], [Some(10 - round as u64); 2]);
    }
}

#[test]
fn a_write_that_expects_the_stored_offset_passes_the_guard_of_a_dropped_commit() {
    let pair = Pair::new(2);
    pair.fill(0, 3);
    pair.transform(1);
    assign(2, 1, &pair.logs[1][1..], &pair.logs[0][1..]);
    let input = &pair.logs[0][0];
    let mut write = AtomicWrite::default();
    write.commit("g", input, 3);
    let attempt = |write| replicating(&pair.nodes, 0, async { Ok(pair.nodes[0].write_async(write).await) });
    replicating(&pair.nodes, 0, input.append_replicated_async(input.batch(), LONG));
    assert_eq!(pair.committed(0), None);
    assert!(attempt(write.clone()).expect_err("it could skip an input").is_conflict());
    write.expect_committed("g", input, None);
    attempt(write).expect("it has read from the start");
    assert_eq!(pair.committed(1), Some(3));
}

#[test]
fn one_compaction_leaves_nothing_of_finished_writes_but_keeps_the_tombstones_of_groups() {
    let pair = Pair::new(2);
    pair.fill(0, 1);
    replicating(&pair.nodes, 0, pair.nodes[0].commit_async("deleted", &pair.logs[0][0], 1));
    replicating(&pair.nodes, 0, pair.nodes[0].delete_consumer_group_async("deleted"));
    let mut write = AtomicWrite::default();
    write.append(&pair.logs[0][1], batch(&pair.logs[0][1], "output")).commit("g", &pair.logs[0][0], 1);
    let writes = Vec::from_iter((0..300).map(|_| pair.nodes[0].write_async(write.clone())));
    replicating(&pair.nodes, 0, futures_util::future::try_join_all(writes));
    for node in &pair.nodes {
        let offsets = node.existing_log("__consumer_offsets", 0).expect("listed");
        let count = |name: &str| {
            let keys = offsets.records(0).map(|row| row.expect("read").key().expect("a key").to_vec());
            keys.filter(|key| String::from_utf8_lossy(key).contains(name)).count()
        };
        // The last links are removed after their writes have returned.
        until(|| exchange(&pair.nodes, 0, 1).is_empty() && count("link:") == 300 * 2 * 3);
        compact(node, &offsets).expect("compacted");
        assert_eq!([count("link:"), count("deleted")], [0, 1]);
    }
    assert_eq!([pair.committed(0), pair.committed(1)], [Some(1); 2]);
}

#[test]
fn a_partition_in_sync_goes_ahead_of_those_that_catch_up() {
    for others_are_in_sync in [false, true] {
        let pair = Pair::new(101);
        pair.converge(0);
        let (current, others) = pair.logs[0].split_last().expect("partitions");
        for log in others {
            log.become_leader(1, &[]).expect("changed");
            for _ in 0..3 {
                log.local().append(vec![7; 60_000]).expect("stored");
            }
            log.become_leader(1, if others_are_in_sync { &[1] } else { &[] }).expect("changed");
        }
        let copied = || pair.logs[1][..100].iter().map(|log| log.engine().latest().0).sum::<u64>();
        until(|| exchange(&pair.nodes, 0, 1).is_empty() && copied() > 0);
        while copied() < 300 {
            let end = current.local().append("urgent").expect("stored") + 1;
            let before = copied();
            assert!(exchange(&pair.nodes, 0, 1).is_empty());
            // Only a read that waits for the disk could miss its response.
            while pair.logs[1][100].engine().latest().0 < end {
                assert!(exchange(&pair.nodes, 0, 1).is_empty());
            }
            assert!(copied() - before < 60, "it has waited for {} other batches", copied() - before);
        }
    }
}

#[test]
fn partitions_that_catch_up_get_a_share_beside_one_that_fills_every_response() {
    let pair = Pair::new(2);
    pair.converge(0);
    pair.logs[0][1].become_leader(1, &[]).expect("changed");
    pair.logs[0][1].local().append("outside").expect("stored");
    until(|| {
        pair.logs[0][0].local().append("busy").expect("stored");
        pair.copy_one();
        pair.logs[1][1].engine().latest().0 == 1
    });
}

#[test]
fn every_write_to_a_deleted_topic_says_so() {
    for drives in [&ALL[..1], ALL] {
        for has_role in [false, true] {
            let host = Host::new();
            let node = host.open(drives);
            let kept = node.create_topic("kept", 1, &Policy::default()).expect("created").remove(0);
            let table = node.table("t").expect("created");
            let log = table.log();
            if has_role {
                node.become_leader_of(&[(&kept, 1, &[]), (&log, 1, &[])]).expect("promoted");
            }
            node.delete_topic("t").expect("deleted");
            let write = |change: &dyn Fn(&mut AtomicWrite) -> &mut AtomicWrite| {
                node.write(change(AtomicWrite::default().append(&kept, batch(&kept, "v"))).clone()).err()
            };
            let errors = [
                write(&|write| write.put(&table, "k", "v")),
                write(&|write| write.commit("g", &log, 0)),
                write(&|write| write.expect_end(&log, 0)),
                write(&|write| write.expect_row(&table, "k", None)),
                write(&|write| write.expect_committed("g", &log, None)),
                table.put("k", "v").err(),
                node.commit("g", &log, 0).err(),
                log.append_replicated(log.batch(), SHORT).err(),
                log.become_leader(2, &[]).err(),
                log.become_replica(2, 1).err(),
            ];
            let is_deleted = |error: &Error| error.kind() == ErrorKind::Deleted && !error.is_retryable();
            assert!(errors.iter().all(|error| error.as_ref().is_some_and(is_deleted)), "{errors:#?}");
            assert_eq!(kept.offsets(), 0..0);
        }
    }
}

#[test]
fn a_leader_without_replicas_is_a_problem() {
    let pair = Pair::new(1);
    for (in_sync, is_problem) in [(&[1][..], false), (&[], true), (&[1], false)] {
        pair.logs[0][0].become_leader(1, in_sync).expect("changed");
        assert_eq!(has_problem(&pair.nodes[0], "too_few_copies"), is_problem);
    }
}

#[test]
fn below_the_minimum_of_copies_records_are_refused_and_commits_go_on() {
    let host = Host::new();
    let node = Strandline::builder(host.path("a")).config_file(host.path("config.toml")).copies_min(2).open();
    let node = node.expect("opened");
    let log = topic(&node, 1).remove(0);
    let table = node.table("table").expect("created");
    let lead = |in_sync| node.become_leader_of(&[(&log, 1, in_sync), (&table.log(), 1, in_sync)]).expect("promoted");
    lead(&[]);
    let errors = [
        log.append_replicated(batch(&log, "v"), LONG).err(),
        table.put("k", "v").err(),
        table.compare_and_set("k", None, Some(b"v")).err(),
        node.write(AtomicWrite::default().append(&log, batch(&log, "v")).clone()).err(),
    ];
    let is_refusal = |error: &Error| matches!(error, Error::TooFewCopies(_)) && error.is_retryable();
    assert!(errors.iter().all(|error| error.as_ref().is_some_and(is_refusal)), "{errors:#?}");
    assert!(log.offsets().is_empty() && table.log().offsets().is_empty() && has_problem(&node, "too_few_copies"));
    node.commit("g", &log, 0).expect("it frees space");
    node.write(AtomicWrite::default().commit("g", &log, 0).clone()).expect("it frees space");
    table.delete("k").expect("it frees space");

    // A write that is waiting as the set shrinks has only one copy.
    lead(&[1]);
    let mut appending = pin!(log.append_replicated_async(batch(&log, "v"), LONG));
    let mut writing =
        pin!(node.write_async(AtomicWrite::default().append(&log, batch(&log, "v")).commit("g", &log, 1).clone()));
    until(|| poll(appending.as_mut()).is_none() && poll(writing.as_mut()).is_none() && log.engine().latest().0 == 2);
    lead(&[]);
    assert!(matches!(strandline::pending::block_on(appending), Err(Error::Unconfirmed(_))));
    assert!(matches!(strandline::pending::block_on(writing), Err(Error::Unconfirmed(_))));
}

#[test]
fn a_copy_whose_loss_is_accepted_leads_and_no_other_counts_as_equal_to_it() {
    for is_running in [true, false] {
        let mut pair = repaired(0, 3, is_running);
        assert_eq!(pair.hosts[0].cli("a", &["replication", "list"]).code, 1);
        pair.hosts[0].succeed("a", &["replication", "accept-loss", "t", "--partition", "0", "--yes"]);
        pair.restart(0);
        assign(2, 0, &pair.logs[0], &pair.logs[1]);
        pair.await_conflict(0);
        assert_eq!(values(&pair.logs[1][0]).len(), 7);
        pair.logs[1][0].reset_replica().expect("reset");
        pair.converge(0);
        assert_eq!([0, 1].map(|node| values(&pair.logs[node][0]).len()), [6; 2]);
        pair.logs[1][0].accept_loss().expect("it is whole, and stays as it is");
        pair.fill(0, 1);
    }
}

#[test]
fn a_dropped_copy_stays_empty_until_it_is_a_replica_again() {
    let mut pair = Pair::new(2);
    pair.fill(0, 3);
    replicating(&pair.nodes, 0, pair.nodes[0].commit_async("g", &pair.logs[0][0], 2));
    assert!(matches!(pair.logs[0][0].drop_replica(), Err(Error::Invalid(_))));
    pair.logs[0][0].become_leader(1, &[]).expect("changed");
    pair.logs[1][0].drop_replica().expect("dropped");
    replicating(&pair.nodes, 0, pair.logs[0][1].append_replicated_async(batch(&pair.logs[0][1], "v"), LONG));
    let status = pair.nodes[1].replication_status().expect("open").remove(0);
    assert_eq!((status.role, status.end, pair.committed(1)), (PartitionRole::Unassigned, 0, None));
    pair.restart(1);
    assert_eq!(pair.logs[1][0].append("v").expect_err("read-only").kind(), ErrorKind::NotLeader);
    assert_cannot_lead(&pair, 1);
    assign(1, 0, &pair.logs[0], &pair.logs[1]);
    pair.converge(0);
    assert_eq!((pair.logs[1][0].offsets(), pair.committed(1)), (0..3, Some(2)));
}

#[test]
fn a_copy_on_a_new_disk_leads_only_once_it_has_caught_up() {
    let mut pair = Pair::new(1);
    pair.fill(0, 5);
    pair.nodes[1].clone().close().expect("closed");
    std::fs::remove_dir_all(pair.hosts[1].path("a")).expect("removed");
    pair.nodes[1] = pair.hosts[1].open(&["a"]);
    pair.logs[1] = topic(&pair.nodes[1], 1);
    assign(1, 0, &pair.logs[0], &pair.logs[1]);
    while pair.logs[1][0].engine().latest().0 == 0 {
        pair.copy_one();
    }
    assert_cannot_lead(&pair, 1);
    pair.converge(0);
    pair.logs[1][0].become_leader(2, &[]).expect("it is whole");
    assert_eq!(pair.logs[1][0].local().append("next").expect("stored"), 5);
}

#[test]
fn a_snapshot_of_a_replica_has_all_its_partitions_from_one_time() {
    let pair = Pair::new(40);
    let first = &pair.logs[0][0];
    let last = &pair.logs[0][39];
    for attempt in 0..4 {
        pair.fill(0, 1);
        let name = format!("busy{attempt}");
        std::thread::scope(|scope| {
            let taking = scope.spawn(|| pair.nodes[1].snapshot(&name).expect("taken"));
            while !taking.is_finished() {
                for log in [first, last] {
                    replicating(&pair.nodes, 0, log.append_replicated_async(batch(log, "v"), LONG));
                }
            }
        });
        let state = pair.hosts[1].state(&format!("a/snapshots/{name}"));
        let end = |wanted: &Log| {
            state.logs.iter().find(|(id, _)| *id == wanted.engine().id()).expect("it is there").1.sealed_end().0
        };
        assert!((end(last)..=end(last) + 1).contains(&end(first)), "{} and {}", end(first), end(last));
    }
}

/// A cluster appends a batch, and saves its receipt later with an atomic write.
#[test]
fn a_snapshot_of_a_leader_has_no_receipt_without_its_batch() {
    let host = Host::new();
    let node = host.open(&["a"]);
    let logs = topic(&node, 2);
    let [tagged, receipts] = [&logs[0], &logs[1]];
    for log in &logs {
        log.become_leader(1, &[]).expect("promoted");
    }
    let keep_from = |from| node.node().expect("open").keep_from(tagged.engine(), from);
    for attempt in 0..4 {
        let name = format!("busy{attempt}");
        std::thread::scope(|scope| {
            let taking = scope.spawn(|| node.snapshot(&name).expect("taken"));
            while !taking.is_finished() {
                keep_from(Some(tagged.engine().latest()));
                tagged.append("batch").expect("stored");
                let mut write = AtomicWrite::default();
                write.append(receipts, batch(receipts, "receipt"));
                node.write(write).expect("stored");
                keep_from(None);
            }
        });
        let state = host.state(&format!("a/snapshots/{name}"));
        let [tagged, receipts] = [tagged, receipts].map(|log| state.logs[log.engine().id()].sealed_end().0);
        assert!((receipts..=receipts + 1).contains(&tagged), "{tagged} batches and {receipts} receipts");
    }
}
