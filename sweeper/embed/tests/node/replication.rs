//! Leader and replica roles, replica fetches and `acks=all`, between nodes in one process. A node's ID is its index.

use crate::atomic::batch;
use crate::host::{ALL, Host, values};
use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::time::{Duration, Instant};
use strandline::pending::block_until;
use strandline_embed::{AtomicWrite, Error, Log, Policy, Result, Role, Strandline};
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::compact::CompactSweep;
use strandline_testkit::{Random, seeds};

pub(crate) const LONG: Duration = Duration::from_secs(60);
pub(crate) const SHORT: Duration = Duration::from_millis(50);

pub(crate) fn topic(node: &Strandline, partitions: u32) -> Vec<Log> {
    node.create_topic("t", partitions, &Policy::default()).expect("created")
}

pub(crate) fn assign(epoch: u64, leader: u64, on_leader: &[Log], on_replica: &[Log]) {
    on_leader.iter().for_each(|log| log.become_leader(epoch, &[1 - leader]).expect("promoted"));
    on_replica.iter().for_each(|log| log.become_replica(epoch, leader).expect("demoted"));
}

pub(crate) fn exchange(nodes: &[Strandline], leader: usize, replica: usize) -> Vec<(Log, Error)> {
    let request = nodes[replica].fetch_request(replica as u64, leader as u64).expect("open");
    let response = nodes[leader].serve_fetch(&request, 1 << 20, Duration::from_millis(2)).expect("served");
    nodes[replica].apply_fetch(response).expect("applied")
}

pub(crate) fn poll<F: Future>(future: Pin<&mut F>) -> Option<F::Output> {
    block_until(future, Some(Instant::now()))
}

/// Runs replica fetches between two nodes until `work` is done, and then two more.
pub(crate) fn replicating<T>(nodes: &[Strandline], leader: usize, work: impl Future<Output = Result<T>>) -> T {
    let mut work = pin!(work);
    let step = || assert_eq!(format!("{:?}", exchange(nodes, leader, 1 - leader)), "[]");
    let started = Instant::now();
    loop {
        assert!(started.elapsed() < 2 * LONG, "the call has not ended");
        if let Some(result) = poll(work.as_mut()) {
            (0..2).for_each(|_| step());
            return result.expect("acknowledged");
        }
        step();
    }
}

pub(crate) fn catch_up(nodes: &[Strandline], leader: usize, logs: &[Log]) {
    logs.iter().for_each(|log| _ = replicating(nodes, leader, log.append_replicated_async(log.batch(), LONG)));
}

/// A policy under which compaction drops tombstones as soon as it can.
pub(crate) fn forgetful() -> Policy {
    let soon = Duration::from_millis(1);
    Policy::default().with_delete_retention(soon).with_max_compaction_lag(soon)
}

/// Runs the pass that stamps a log's tombstones, and the one that drops them.
pub(crate) fn compact(node: &Strandline, log: &Log) -> Result<()> {
    log.engine().seal().wait()?;
    node.with_drive_of(&log.topic(), log.partition(), |store, _| {
        for _ in 0..2 {
            std::thread::sleep(Duration::from_millis(5));
            _ = CompactSweep::new(SharedClock::of(store)).pass(store, read_of(store), &Default::default());
        }
    })
}

fn offsets(node: &Strandline) -> Vec<(String, u32, u64)> {
    node.consumer_lag().expect("open").into_iter().map(|lag| (lag.group, lag.partition, lag.offset)).collect()
}

#[test]
fn a_replica_and_a_restarted_leader_refuse_every_write() {
    let host = Host::new();
    let mut node = host.open(&["a"]);
    for restarts in [false, true] {
        let [log, rows] = [topic(&node, 1).remove(0), node.table("table").expect("created").log()];
        for log in [log, rows] {
            if restarts { log.become_leader(6, &[]) } else { log.become_replica(5, 1) }.expect("changed");
        }
        if restarts {
            node.close().expect("closed");
            node = host.open(&["a"]);
        }
        let (log, table) = (topic(&node, 1).remove(0), node.table("table").expect("opened"));
        assert_eq!(log.role(), Some(Role::Replica(5 + u64::from(restarts))));
        let write = |change: &dyn Fn(&mut AtomicWrite) -> &mut AtomicWrite| {
            node.write(change(&mut AtomicWrite::default()).clone()).err()
        };
        let errors = [
            log.append("v").err(),
            log.submit_batch(batch(&log, "v")).err(),
            log.local().submit_batch(batch(&log, "v")).expect("queued").wait().err(),
            log.append_at(0, batch(&log, "v")).err(),
            log.append_replicated(batch(&log, "v"), LONG).err(),
            node.append_many([(&log, batch(&log, "v"))]).remove(0).err(),
            log.trim(0).err(),
            node.commit("g", &log, 0).err(),
            table.put("k", "v").err(),
            table.compare_and_set("k", None, Some(b"v")).err(),
            write(&|write| write.append(&log, batch(&log, "v"))),
            write(&|write| write.commit("g", &log, 0)),
            write(&|write| write.put(&table, "k", "v")),
            log.become_leader(5, &[]).err(),
            log.become_replica(4, 1).err(),
        ];
        assert!(errors.iter().all(|error| matches!(error, Some(Error::NotLeader(_)))), "{errors:?}");
        assert!(errors[0].as_ref().is_some_and(|error| error.to_string().contains("write to its leader")));
    }
    let log = topic(&node, 1).remove(0);
    assert!(matches!(log.become_leader(0, &[]), Err(Error::Invalid(_))));
    log.become_leader(6, &[]).expect("confirmed");
    assert_eq!(
        (log.role(), log.append_replicated(batch(&log, "v"), LONG).expect("stored")),
        (Some(Role::Leader(6)), 0..1)
    );
}

#[test]
fn records_rows_and_offsets_survive_a_failover_whatever_drives_either_side_has() {
    let hosts = [Host::with_all_features(), Host::with_all_features()];
    std::fs::copy(hosts[0].path("key"), hosts[1].path("key")).expect("copied");
    let nodes = [hosts[0].open(ALL), hosts[1].open(&["a", "b"])];
    let tables = nodes.each_ref().map(|node| node.table("table").expect("created"));
    let logs = [0, 1].map(|node| [topic(&nodes[node], 6), vec![tables[node].log()]].concat());
    assign(1, 0, &logs[0], &logs[1]);
    for log in &logs[0][..6] {
        replicating(&nodes, 0, log.append_replicated_async(batch(log, "first"), LONG));
        replicating(&nodes, 0, nodes[0].commit_async("plain", log, 1));
        replicating(&nodes, 0, nodes[0].commit_async("deleted", log, 1));
        let mut write = AtomicWrite::default();
        write.append(log, batch(log, "second")).commit("atomic", log, 2).put(&tables[0], "k", "atomic");
        replicating(&nodes, 0, nodes[0].write_async(write));
    }
    replicating(&nodes, 0, nodes[0].delete_consumer_group_async("deleted"));
    assert!(replicating(&nodes, 0, tables[0].compare_and_set_async("k", Some(b"atomic"), Some(b"swapped"))));
    assert_eq!(tables[0].local().get("k").expect("read"), Some(b"swapped".into()));
    let acknowledged = offsets(&nodes[0]);
    assert_eq!(acknowledged.len(), 12);

    // The old leader goes on alone, and acknowledges nothing.
    let mut lost = pin!(tables[0].put_async("k", "lost"));
    let mut lost_commit = pin!(nodes[0].commit_async("plain", &logs[0][1], 2));
    assert!(poll(lost.as_mut()).is_none() && poll(lost_commit.as_mut()).is_none());
    let timed_out = logs[0][0].append_replicated(batch(&logs[0][0], "lost"), SHORT).expect_err("no replica");
    assert!(matches!(&timed_out, Error::Unconfirmed(why) if why.contains("[1]")), "{timed_out}");
    strandline::pending::block_on(logs[0][0].engine().flush()).expect("durable");
    assert_eq!((logs[0][0].offsets(), logs[0][0].replica_lag().expect("a leader")), (0..2, [(1, 1)].into()));
    assert_eq!(tables[0].local().get("k").expect("read"), Some(b"swapped".into()));
    assign(2, 1, &logs[1], &logs[0]);
    assert!(matches!(strandline::pending::block_on(lost), Err(Error::Unconfirmed(_))));
    assert!(matches!(strandline::pending::block_on(lost_commit), Err(Error::Unconfirmed(_))));

    assert_eq!(replicating(&nodes, 1, tables[1].get_async("k")), Some(b"swapped".into()));
    replicating(&nodes, 1, logs[1][0].append_replicated_async(batch(&logs[1][0], "third"), LONG));
    catch_up(&nodes, 1, &logs[1]);
    for node in [0, 1] {
        assert_eq!(values(&logs[node][0]), ["first", "second", "third"]);
        assert_eq!(
            (offsets(&nodes[node]), tables[node].local().get("k").expect("read")),
            (acknowledged.clone(), Some(b"swapped".into()))
        );
    }
}

#[test]
fn a_replica_that_has_truncated_whole_epochs_keeps_the_offsets() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let logs = nodes.each_ref().map(|node| topic(node, 1));
    assign(1, 0, &logs[0], &logs[1]);
    logs[0][0].local().append("kept").expect("stored");
    replicating(&nodes, 0, nodes[0].commit_async("g", &logs[0][0], 1));
    for epoch in [2, 3] {
        logs[0][0].become_leader(epoch, &[1]).and_then(|()| logs[0][0].local().append("lost")).expect("stored");
    }
    poll(pin!(nodes[0].commit_async("g", &logs[0][0], 1)));
    logs[1][0].become_leader(4, &[]).and_then(|()| logs[1][0].append("new")).expect("stored");
    assign(5, 1, &logs[1], &logs[0]);
    replicating(&nodes, 1, nodes[1].commit_async("ahead", &logs[1][0], 500));
    // Depending on timing, a node has limited the position past the end already.
    for node in &nodes {
        let limited = offsets(node).into_iter().map(|(group, _, offset)| (group, offset.min(2)));
        assert_eq!(Vec::from_iter(limited), [("ahead".to_owned(), 2), ("g".to_owned(), 1)]);
    }
    replicating(&nodes, 1, logs[1][0].append_replicated_async(batch(&logs[1][0], "newer"), LONG));
    assert_eq!(nodes[0].committed("g", &logs[0][0].local()).expect("known"), Some(1));
    // The first record of a new epoch limits a position past the end to where the previous epoch ended.
    assert_eq!(nodes[0].committed("ahead", &logs[0][0].local()).expect("known"), Some(2));
}

#[test]
fn a_replica_that_lost_its_disk_is_not_confirmed_and_cannot_erase_the_others_as_a_leader() {
    let hosts = [Host::new(), Host::new(), Host::new()];
    let mut nodes = hosts[..2].iter().map(|host| host.open(&["a"])).collect::<Vec<_>>();
    let mut logs = [0, 1].map(|node| topic(&nodes[node], 1));
    assign(1, 0, &logs[0], &logs[1]);
    replicating(&nodes, 0, logs[0][0].append_replicated_async(batch(&logs[0][0], "kept"), LONG));
    logs[0][0].become_leader(1, &[]).expect("changed");
    nodes[1] = hosts[2].open(&["a"]);
    logs[1] = topic(&nodes[1], 1);
    assign(1, 0, &logs[0], &logs[1]);
    assert!(matches!(logs[0][0].append_replicated(logs[0][0].batch(), SHORT), Err(Error::Unconfirmed(_))));
    assign(2, 1, &logs[1], &logs[0]);
    crate::common::until(|| exchange(&nodes, 1, 0).iter().any(|(_, error)| error.is_conflict()));
    assert_eq!(values(&logs[0][0]), ["kept"]);
}

#[test]
fn the_cli_cannot_change_a_replica_and_deleting_a_topic_fails_its_waiting_appends() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let logs = nodes.each_ref().map(|node| topic(node, 1));
    assign(1, 0, &logs[0], &logs[1]);
    logs[0][0].local().append("confirmed").expect("stored");
    replicating(&nodes, 0, nodes[0].commit_async("g", &logs[0][0], 1));
    for words in [&["trim", "t", "--before", "1"][..], &["group", "delete", "g", "--yes"]] {
        let refused = hosts[1].cli("a", words);
        assert!(refused.code == 3 && refused.err.contains("is a replica"), "{}: {}", refused.code, refused.err);
    }
    logs[0][0].local().append("unconfirmed").expect("stored");
    assert!(logs[0][0].local().trim(2).is_err() && logs[0][0].local().trim(1).is_ok());
    let mut waiting = pin!(logs[0][0].append_replicated_async(logs[0][0].batch(), 10 * LONG));
    assert!(poll(waiting.as_mut()).is_none());
    nodes[0].delete_topic("t").expect("deleted");
    assert!(matches!(poll(waiting), Some(Err(Error::Unconfirmed(_)))));
}

#[test]
fn a_replica_fetch_respects_its_size_limit_is_fair_and_lists_only_changed_partitions() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let logs = nodes.each_ref().map(|node| topic(node, 40));
    assign(1, 0, &logs[0], &logs[1]);
    catch_up(&nodes, 0, &logs[0]);
    let sizes = |limit: usize, wait: Duration| {
        let request = nodes[1].fetch_request(1, 0).expect("open");
        let response = nodes[0].serve_fetch(&request, limit, wait).expect("served");
        let sizes = (request.len(), response.len());
        assert!(nodes[1].apply_fetch(response).expect("applied").is_empty());
        sizes
    };
    assert!(matches!(sizes(1 << 20, SHORT), (..64, ..64)));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| sizes(1 << 20, LONG));
        std::thread::sleep(SHORT);
        assert!(!waiting.is_finished(), "it has not waited");
        logs[0][39].local().append("v").expect("stored");
        assert!(matches!(waiting.join().expect("no panic"), (..64, 200..400)));
    });
    (0..4).for_each(|log| (0..20).for_each(|_| _ = logs[0][log].local().append([7; 10_000]).expect("stored")));
    let copied = || Vec::from_iter(logs[1][..4].iter().map(|log| log.engine().latest().0));
    while copied() != [20; 4] {
        assert!(sizes(25_000, SHORT).1 < 25_000 + 11_000);
        assert!(copied().iter().all(|count| *count <= copied().iter().min().expect("four") + 4), "{:?}", copied());
    }
}

#[test]
fn a_recreated_topic_is_noticed_and_its_replica_neither_changes_nor_counts() {
    for (new_records, restarts) in [(0, false), (5, false), (0, true), (5, true)] {
        let hosts = [Host::new(), Host::new()];
        let mut nodes = hosts.each_ref().map(|host| host.open(&["a"])).to_vec();
        let mut logs = [0, 1].map(|node| topic(&nodes[node], 1));
        assign(1, 0, &logs[0], &logs[1]);
        (0..3).for_each(|_| _ = logs[0][0].local().append("old").expect("stored"));
        catch_up(&nodes, 0, &logs[0]);
        nodes[0].delete_topic("t").expect("deleted");
        if restarts {
            nodes.remove(1).close().expect("closed");
            nodes.push(hosts[1].open(&["a"]));
        }
        logs = [0, 1].map(|node| topic(&nodes[node], 1));
        assign(1, 0, &logs[0], &logs[1]);
        (0..new_records).for_each(|_| _ = logs[0][0].local().append("new").expect("stored"));
        crate::common::until(|| {
            exchange(&nodes, 0, 1)
                .iter()
                .any(|(_, error)| error.is_conflict() && error.to_string().contains("recreated"))
        });
        exchange(&nodes, 0, 1);
        assert_eq!((values(&logs[1][0]), logs[0][0].offsets()), (vec!["old".to_owned(); 3], 0..0));
        nodes[1].delete_topic("t").expect("deleted");
        logs[1] = topic(&nodes[1], 1);
        assign(1, 0, &logs[0], &logs[1]);
        catch_up(&nodes, 0, &logs[0]);
        assert_eq!(values(&logs[1][0]), vec!["new"; new_records]);
    }
}

#[test]
fn a_damaged_or_repeated_message_changes_nothing() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(&["a"]));
    let logs = nodes.each_ref().map(|node| topic(node, 1));
    assign(1, 0, &logs[0], &logs[1]);
    logs[0][0].local().append("v").expect("stored");
    let respond = || nodes[0].serve_fetch(&nodes[1].fetch_request(1, 0)?, 1 << 20, LONG);
    for at in 0..respond().expect("served").len() - 8 {
        let mut response = respond().expect("served");
        response[at] ^= 1;
        if let Ok(failures) = nodes[1].apply_fetch(response) {
            assert_eq!(failures.len(), 1, "byte {at}");
            logs[1][0]
                .become_replica(2 + at as u64, 0)
                .and_then(|()| logs[0][0].become_leader(2 + at as u64, &[1]))
                .expect("changed");
        }
        assert_eq!(logs[1][0].engine().latest().0, 0, "byte {at}");
    }
    let response = respond().expect("served");
    assert!(nodes[0].serve_fetch(&response, 1, SHORT).is_err() && nodes[0].serve_fetch(&[], 1, SHORT).is_err());
    assert!(nodes[1].apply_fetch(response.clone()).expect("applied").is_empty());
    assert!(matches!(nodes[1].apply_fetch(response), Err(Error::Invalid(_))));
    catch_up(&nodes, 0, &logs[0]);
    assert_eq!(values(&logs[1][0]), ["v"]);
}

#[test]
fn an_offline_drive_on_either_side_holds_up_only_its_partitions() {
    let hosts = [Host::new(), Host::new()];
    let nodes = hosts.each_ref().map(|host| host.open(ALL));
    let logs = nodes.each_ref().map(|node| topic(node, 3));
    assign(1, 0, &logs[0], &logs[1]);
    for side in [0, 1] {
        catch_up(&nodes, 0, &logs[0]);
        hosts[side].unmount("c");
        crate::common::until(|| logs[side].iter().any(|log| !log.engine().is_available()));
        let mut appends = Vec::from_iter(
            logs[0].iter().map(|log| Some(Box::pin(log.append_replicated_async(batch(log, "v"), LONG)))),
        );
        let mut run_until = |acknowledged: usize| {
            let mut count = 0;
            crate::common::until(|| {
                exchange(&nodes, 0, 1);
                for append in &mut appends {
                    if let Some(result) = append.as_mut().and_then(|append| poll(append.as_mut())) {
                        (count, *append) = (count + usize::from(result.is_ok()), None);
                    }
                }
                count >= acknowledged
            });
            assert_eq!(count, acknowledged);
        };
        run_until(2);
        hosts[side].mount("c");
        crate::common::until(|| logs[side].iter().all(|log| log.engine().is_available()));
        run_until(side);
        crate::common::until(|| {
            exchange(&nodes, 0, 1).is_empty()
                && logs[0].iter().all(|log| log.replica_lag().is_ok_and(|lag| lag.get(&1) == Some(&0)))
        });
        std::thread::sleep(3 * SHORT);
    }
}

type Writing = Pin<Box<dyn Future<Output = Result<()>>>>;

/// Three nodes with lost messages, cancelled calls, restarts, and leaders that learn late that they are deposed.
struct Cluster {
    hosts: [Host; 3],
    nodes: Vec<Strandline>,
    epoch: u64,
    leader: usize,
    /// Write `n` appends `n`, sets the row `n` or commits for the group `n`.
    writing: Vec<(usize, u64, Writing)>,
    acknowledged: BTreeMap<u64, usize>,
}

/// Records, rows and consumer offsets.
type Contents = (Vec<String>, BTreeMap<Vec<u8>, Vec<u8>>, Vec<(String, u32, u64)>);

impl Cluster {
    fn logs(&self, node: usize) -> [Log; 2] {
        [topic(&self.nodes[node], 1).remove(0), self.nodes[node].table("table").expect("opened").log()]
    }

    fn notify(&self, node: usize) {
        let others = Vec::from_iter((0..3).filter(|other| *other != node as u64));
        for log in self.logs(node) {
            let result = if node == self.leader {
                log.become_leader(self.epoch, &others)
            } else {
                log.become_replica(self.epoch, self.leader as u64)
            };
            result.expect("changed");
        }
    }

    fn write(&mut self, node: usize, number: u64) {
        let (store, [log, _]) = (self.nodes[node].clone(), self.logs(node));
        let (table, name) = (store.table("table").expect("opened"), number.to_string());
        let writing = async move {
            let mut write = AtomicWrite::default();
            write.append(&log, batch(&log, &name)).put(&table, &name, "v").commit(&name, &log, log.offsets().end);
            match number % 4 {
                0 => log.append_replicated_async(batch(&log, &name), LONG).await.map(drop),
                1 => table.put_async(&name, "v").await,
                2 => store.commit_async(&name, &log, log.offsets().end).await,
                _ => store.write_async(write).await.map(drop),
            }
        };
        self.writing.push((node, number, Box::pin(writing)));
    }

    fn step(&mut self, number: u64, random: &mut Random) {
        let node = random.below(3);
        match random.below(40) {
            0..8 => self.write(if random.one_in(4) { node } else { self.leader }, number),
            8..12 => self.notify(node),
            12 => (self.epoch, self.leader) = (self.epoch + 1, node),
            13 => {
                self.writing.retain(|(on, ..)| *on != node);
                self.nodes.remove(node).close().expect("closed");
                self.nodes.insert(node, self.hosts[node].open(&["a"]));
            }
            14..17 => {
                let request = self.nodes[node].fetch_request(node as u64, self.leader as u64).expect("open");
                let response = self.nodes[self.leader].serve_fetch(&request, 1, Duration::ZERO).expect("served");
                random.one_in(2).then(|| poll(pin!(self.nodes[node].apply_fetch_async(response))));
            }
            _ => {
                let failures =
                    exchange(&self.nodes, if random.one_in(5) { random.below(3) } else { self.leader }, node);
                assert!(failures.iter().all(|(_, error)| !error.is_conflict()), "{failures:?}");
            }
        }
        self.writing.retain_mut(|(node, number, writing)| {
            let result = poll(pin!(writing));
            self.acknowledged.extend(matches!(result, Some(Ok(()))).then_some((*number, *node)));
            result.is_none()
        });
    }

    fn contents(&self, node: usize) -> Contents {
        let rows = self.nodes[node].table("table").and_then(|table| table.local().rows()).expect("read");
        (values(&self.logs(node)[0]), rows.into(), offsets(&self.nodes[node]))
    }
}

#[test]
fn no_history_loses_an_acknowledged_write_or_leaves_the_replicas_different() {
    let mut total = 0;
    for seed in seeds(3) {
        let mut random = Random::new(seed);
        let hosts = [(); 3].map(|()| Host::new());
        let nodes = hosts.iter().map(|host| host.open(&["a"])).collect();
        let mut cluster =
            Cluster { hosts, nodes, epoch: 1, leader: 0, writing: Vec::new(), acknowledged: BTreeMap::new() };
        (0..3).for_each(|node| cluster.notify(node));
        (0..400).for_each(|number| cluster.step(number, &mut random));
        cluster.writing.clear();
        (0..3).for_each(|node| cluster.notify(node));
        cluster.nodes[cluster.leader].write(AtomicWrite::default()).expect("nothing to write");
        let round = || (0..3).for_each(|node| _ = exchange(&cluster.nodes, cluster.leader, node));
        for log in cluster.logs(cluster.leader) {
            let mut barrier = pin!(log.append_replicated_async(log.batch(), LONG));
            while poll(barrier.as_mut()).transpose().expect("confirmed").is_none() {
                round();
            }
        }
        (0..3).for_each(|_| round());
        let all @ (records, rows, offsets) = &cluster.contents(cluster.leader);
        assert!((0..3).all(|node| cluster.contents(node) == *all), "seed {seed}");
        for (number, name) in cluster.acknowledged.keys().map(|number| (number, number.to_string())) {
            let found = [
                records.contains(&name),
                rows.contains_key(name.as_bytes()),
                offsets.iter().any(|(group, ..)| *group == name),
            ];
            assert_eq!(found, [0, 1, 2].map(|kind| [kind, 3].contains(&(number % 4))), "seed {seed}, write {number}");
        }
        total += cluster.acknowledged.len();
    }
    assert!(total > 0);
}
