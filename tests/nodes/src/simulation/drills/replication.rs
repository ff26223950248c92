//! Acknowledgements, roles and deletions on three nodes.

use super::rig::DAY;
use super::trio::{NAME, Trio, expect_refusal, succeed};
use crate::kernel::{leap, sleep};
use crate::simulation::clients::value_of;
use crate::simulation::coverage::Check;
use crate::simulation::oracle::Rule;
use std::time::Duration;
use strandline_embed::{Cleanup, Error, ErrorKind, Policy};
use strandline_testkit::Random;

/// Reads, acknowledgements and retention stop at what the slowest in-sync replica has.
fn lagging_replica(mut trio: Trio, random: &mut Random) {
    let quick = random.pick(&trio.replicas());
    let copied = trio.log.end();
    Check::Watermark.note();
    expect_refusal("an append that one replica lacks", Some(ErrorKind::Unconfirmed), trio.append_replicated(&[quick]));
    expect_refusal("a commit that one replica lacks", Some(ErrorKind::Unconfirmed), trio.commit(&[quick], "late", 1));
    trio.log.seal(&trio.nodes[0]);
    trio.check(0, 0..0, copied, "beside a lagging replica");
    for node in 0..3 {
        trio.set_policy(node, Policy::default().with_max_bytes(0));
    }
    trio.rest(&[quick]);
    trio.check(0, 0..copied, copied, "beside a lagging replica");
    trio.rest(&trio.replicas());
    for node in 0..3 {
        trio.check(node, trio.log.end()..trio.log.end(), trio.log.end(), "with all replicas");
    }
}

/// Only a leader that knows that it leads deletes, and its replicas follow its start.
fn only_the_leader_deletes(mut trio: Trio, random: &mut Random) {
    let end = trio.log.end();
    let replica = random.pick(&trio.replicas());
    trio.set_policy(replica, Policy::default().with_max_bytes(0));
    trio.rest(&trio.replicas());
    trio.check(replica, 0..0, end, "under a limit of its own");
    let start = random.below_u64(3);
    trio.nodes[0].call(move |store| NAME.log(store)?.local().trim(start));
    trio.rest(&trio.replicas());
    trio.check(replica, start..start, end, "after the leader's trim");
    match random.below(4) {
        0 => trio.nodes[0].interrupt(),
        3 => {
            // The successor still fetches, as it would for other partitions.
            let successor = 3 - replica;
            trio.nodes[0].interrupt();
            trio.nodes[successor].call(|store| NAME.log(store)?.become_leader(2, &[0]));
            trio.lead(&trio.replicas());
            trio.set_policy(0, Policy::default().with_max_bytes(0));
            trio.rest(&trio.replicas());
        }
        1 => {
            trio.nodes[0].interrupt();
            trio.lead(&trio.replicas());
            trio.fetch_by(&[replica]);
        }
        _ => {
            leap(Duration::from_secs(11));
            trio.fetch_by(&[replica]);
        }
    }
    Check::Watermark.note();
    trio.set_policy(0, Policy::default().with_max_bytes(0));
    trio.nodes[0].rest();
    trio.log.observe(&trio.nodes[0]);
    trio.log.check_start(start, start, "a leadership in doubt");
}

/// A replica compacts only under its leader's policy, and no node counts a record that a failover could lose.
fn compaction(mut trio: Trio, random: &mut Random) {
    let compact = Policy::default().with_cleanup(Cleanup::Compact);
    let replica = random.pick(&trio.replicas());
    let copied = trio.log.end();
    if random.one_in(2) {
        trio.set_policy(0, compact.clone().with_min_compaction_lag(DAY));
    }
    trio.nodes[replica].call(|store| Ok(NAME.log(store)?.engine().seal().wait().map(drop)?));
    trio.set_policy(replica, compact.clone());
    trio.rest(&trio.replicas());
    trio.check(replica, 0..0, copied, "under a policy of its own");
    expect_refusal("an append that one replica lacks", None, trio.append_replicated(&[replica]));
    trio.log.seal(&trio.nodes[0]);
    trio.set_policy(0, compact);
    trio.rest(&[replica]);
    Check::Watermark.note();
    for node in [0, replica] {
        let found = trio.log.try_read(&trio.nodes[node], 0, usize::MAX);
        if !found.as_ref().is_ok_and(|found| found.contains(&(copied - 1))) {
            Rule::EarlyDeletion.fail(format!("node {node} has {found:?}, without the last confirmed value"));
        }
    }
    trio.rest(&trio.replicas());
    trio.rest(&trio.replicas());
    Check::Superseded.note();
    for node in [0, replica] {
        let found = trio.log.try_read(&trio.nodes[node], 0, usize::MAX);
        if !found.as_ref().is_ok_and(|found| found.first() >= Some(&(copied - 1))) {
            Rule::LateDeletion.fail(format!("node {node} has {found:?}, under its leader's policy"));
        }
    }
}

/// What is acknowledged survives a power cut of all nodes and an election, and the rest is truncated.
fn failover(mut trio: Trio, random: &mut Random) {
    for _ in 0..2 {
        let replicas = trio.replicas();
        let committed = random.below_u64(trio.log.end());
        let appends_last = random.one_in(2);
        if appends_last {
            succeed(trio.commit(&replicas, "workers", committed));
        }
        succeed(trio.append_replicated(&replicas));
        if !appends_last {
            succeed(trio.commit(&replicas, "workers", committed));
        }
        let successor = random.pick(&replicas);
        if random.one_in(2) {
            trio.nodes[trio.leader].call(|store| NAME.log(store)?.local().append(value_of(1, 16)));
            trio.fetch_by(&[3 - trio.leader - successor]);
        }
        for rig in &mut trio.nodes {
            rig.cut_power();
        }
        for rig in &mut trio.nodes {
            rig.open();
        }
        let early = trio.nodes[trio.leader].try_call(|store| NAME.log(store)?.append("early"));
        expect_refusal("an append before the roles are back", Some(ErrorKind::NotLeader), early);
        trio.elect(successor);
        succeed(trio.append_replicated(&trio.replicas()));
        trio.fetch_all();
        Check::Failover.note();
        for node in 0..3 {
            trio.check(node, 0..0, trio.log.end(), "after a failover");
            trio.check_committed(node, "workers", committed);
        }
    }
}

/// A replica is read-only, epochs only rise, and a copy that is not whole does not lead.
fn roles(mut trio: Trio, random: &mut Random) {
    trio.elect(1);
    trio.fetch_all();
    let node = random.pick(&trio.replicas());
    let rig = &trio.nodes[node];
    let not_leader = Some(ErrorKind::NotLeader);
    expect_refusal("a replica's append", not_leader, rig.try_call(|store| NAME.log(store)?.append("no")));
    expect_refusal("a replica's trim", not_leader, rig.try_call(|store| NAME.log(store)?.trim(1)));
    expect_refusal("a replica's commit", not_leader, rig.try_call(|store| store.commit("no", &NAME.log(store)?, 1)));
    expect_refusal("an old epoch", None, rig.try_call(|store| NAME.log(store)?.become_leader(1, &[])));
    expect_refusal("an old leader", None, rig.try_call(|store| NAME.log(store)?.become_replica(1, 0)));
    trio.lead(&[]);
    if !matches!(trio.append_replicated(&[]), Err(Error::TooFewCopies { .. })) {
        Rule::WrongRole.fail("a leader without replicas ignores the minimum of copies");
    }
    let other = 2 - node;
    trio.lead(&[other]);
    succeed(trio.append_replicated(&[other]));
    trio.nodes[node].call(|store| NAME.log(store)?.reset_replica());
    if random.one_in(2) {
        trio.nodes[node].interrupt();
    }
    let promoted = trio.nodes[node].try_call(|store| NAME.log(store)?.become_leader(9, &[]));
    expect_refusal("the promotion of an emptied copy", None, promoted);
}

/// A replica keeps acknowledged records that a wrongly elected leader lacks.
fn conflict(mut trio: Trio, random: &mut Random) {
    trio.lead(&[1]);
    succeed(trio.append_replicated(&[1]));
    trio.fetch_by(&[1]);
    if random.one_in(2) {
        trio.nodes[1].close();
        trio.nodes[1].open();
    }
    trio.elect(2);
    let errors = Vec::from_iter((0..4).filter_map(|_| trio.fetch(1)));
    Check::Failover.note();
    let end = trio.end_of(1);
    if end != trio.log.end() || !errors.iter().any(|error| error.kind() == ErrorKind::Conflict) {
        Rule::LostRecord.fail(format!("the replica of a stale leader ends at {end}, and reports {errors:?}"));
    }
}

/// A queue waits for confirmed commits, and for a group that was declared only on an earlier leader.
fn queue(mut trio: Trio, random: &mut Random) {
    let end = trio.log.end();
    let replicas = trio.replicas();
    let quick = random.pick(&replicas);
    expect_refusal("a commit that one replica lacks", None, trio.commit(&[quick], "workers", 2));
    trio.nodes[0].call(|store| store.with(|_, sweeper| sweeper.nudge()));
    sleep(Duration::from_millis(200));
    Check::Watermark.note();
    trio.check(0, 0..0, end, "with an unconfirmed commit");
    trio.rest(&replicas);
    succeed(trio.call(&replicas, |store| store.register_consumer_group("audit", NAME.0)));
    trio.elect(quick);
    succeed(trio.commit(&trio.replicas(), "workers", end));
    trio.rest(&trio.replicas());
    Check::IdleMember.note();
    trio.check(quick, 2..2, end, "while a group has no offset");
    succeed(trio.commit(&trio.replicas(), "audit", end - 1));
    trio.rest(&trio.replicas());
    for node in 0..3 {
        trio.check(node, end - 1..end - 1, end, "after all groups have committed");
    }
    succeed(trio.call(&trio.replicas(), |store| store.unregister_consumer_group("audit", NAME.0)));
    trio.elect(random.pick(&trio.replicas()));
    trio.rest(&trio.replicas());
    trio.check(trio.leader, end..end, end, "after a group was removed");
}

pub(crate) fn run(random: &mut Random) {
    let scripts = [queue, lagging_replica, only_the_leader_deletes, compaction, failover, failover, roles, conflict];
    let number = random.below(scripts.len());
    let script: fn(Trio, &mut Random) = scripts[number];
    script(Trio::open(number == 0, random), random);
}
