//! What a leader and its replicas acknowledge, delete and upload as the in-sync set changes.

use super::steps::{pin, require, unpin};
use crate::kernel::{leap, sleep};
use crate::simulation::application::HOUR;
use crate::simulation::cluster::PATIENCE;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::DAY;
use crate::simulation::drills::tiering::uploaded;
use crate::simulation::drills::trio::{NAME, TIMEOUT, Trio, expect_refusal, succeed};
use crate::simulation::drills::watched::Draft;
use crate::simulation::oracle::Rule;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::{AtomicWrite, Cleanup, Error, ErrorKind, Policy, Record, Result, RetentionRules, Strandline};
use strandline_harness::bucket::SimBucket;
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[
    changing_set,
    removed_group,
    too_few_copies,
    differing_policies,
    unconfirmed_positions,
    watermark,
    leader_in_doubt,
    commit_follows_records,
];
const UNCONFIRMED: Option<ErrorKind> = Some(ErrorKind::Unconfirmed);
const RECORD: Draft = Draft { key: Some(0), bytes: 400, backdated: Duration::ZERO };

fn add_segment(trio: &mut Trio) {
    trio.log.append(&trio.nodes[0], &[RECORD]);
    trio.log.seal(&trio.nodes[0]);
}

/// Only the in-sync set holds up retention. A replica that joins it has to report first.
fn changing_set(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    trio.lead(&[1]);
    trio.lead(&[1, 2]);
    trio.set_policy(0, Policy::default().with_max_bytes(0));
    trio.run_passes();
    Check::Watermark.note();
    trio.check(0, 0..0, 6, "before a replica that has joined reports");
    trio.lead(&[1]);
    trio.set_policy(0, Policy::default());
    add_segment(&mut trio);
    leap(Duration::from_secs(11));
    trio.fetch_by(&[1]);
    leap(Duration::from_secs(7));
    trio.set_policy(0, Policy::default().with_max_bytes(0));
    trio.run_passes();
    trio.check(0, 7..7, 7, "with one replica removed, and the other silent for 7 s");
    trio.lead(&[]);
    add_segment(&mut trio);
    trio.log.append(&trio.nodes[0], &[RECORD]);
    trio.rest(&[]);
    trio.check(0, 8..8, 9, "without in-sync replicas");
    trio.lead(&[1, 2]);
    trio.fetch_all();
    for node in 1..3 {
        trio.check(node, 8..8, 9, "after falling behind the leader's start");
    }
}

/// Changes to groups wait for the replicas. A removal deletes the offsets there too, even on one that was away.
fn removed_group(random: &mut Random) {
    let mut trio = Trio::open(random.one_in(2), random);
    for group in ["audit", "billing", "workers"] {
        succeed(trio.commit(&[1, 2], group, 1));
    }
    expect_refusal(
        "a registration",
        UNCONFIRMED,
        trio.call(&[1], |store| store.register_consumer_group("new", NAME.0)),
    );
    expect_refusal("a removal", UNCONFIRMED, trio.call(&[1], |store| store.unregister_consumer_group("audit", NAME.0)));
    expect_refusal("a deletion", UNCONFIRMED, trio.call(&[1], |store| store.delete_consumer_group("billing")));
    trio.nodes[2].interrupt();
    trio.follow(2);
    trio.fetch_all();
    for node in 0..3 {
        for group in ["audit", "billing"] {
            let found = trio.nodes[node].call(move |store| store.committed(group, &NAME.log(store)?.local()));
            require(found.is_none(), Rule::UnequalCopies, &format!("node {node} has removed {group}"));
        }
        trio.check_committed(node, "workers", 1);
        let groups = trio.nodes[node].call(|store| store.consumer_groups());
        let has_left = !groups.contains_key("audit");
        require(has_left, Rule::UnequalCopies, &format!("a removed group is no member on node {node}"));
    }
}

fn write_atomically(store: &Strandline) -> Result<()> {
    let log = NAME.log(store)?;
    let mut batch = log.batch();
    batch.push(&Record::new(b"output"))?;
    let mut write = AtomicWrite::default();
    write.append(&log, batch);
    store.write(write).map(drop)
}

fn append_replicated(store: &Strandline) -> Result<()> {
    let log = NAME.log(store)?;
    let mut batch = log.batch();
    batch.push(&Record::new(b"output"))?;
    log.append_replicated(batch, TIMEOUT).map(drop)
}

/// Below the minimum of copies, records are not acknowledged, even if they were waiting. Commits and appends continue.
fn too_few_copies(random: &mut Random) {
    let trio = Trio::open(false, random);
    let writes: [fn(&Strandline) -> Result<()>; 2] = [append_replicated, write_atomically];
    for write in writes {
        trio.lead(&[1, 2]);
        expect_refusal("a write that one replica lacks", UNCONFIRMED, trio.call(&[1], write));
        let waiting = trio.nodes[0].spawn(write);
        sleep(Duration::from_millis(100));
        trio.lead(&[]);
        let result = waiting.join(PATIENCE).unwrap_or_else(|| Rule::NoProgress.fail("a write does not end"));
        expect_refusal("a write that has lost its replicas", UNCONFIRMED, result);
        let is_refused = matches!(trio.call(&[], write), Err(Error::TooFewCopies { .. }));
        require(is_refused, Rule::WrongRole, "a write needs the minimum of copies");
    }
    succeed(trio.commit(&[], "workers", 1));
    trio.nodes[0].call(|store| NAME.log(store)?.local().append("plain"));
}

/// A replica compacts only once its leader has responded, and no compared field differs.
fn differing_policies(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    let same = Policy::default().with_cleanup(Cleanup::CompactDelete);
    trio.nodes[1].call(|store| Ok(NAME.log(store)?.engine().seal().wait().map(drop)?));
    trio.set_policy(0, same.clone());
    trio.fetch_by(&[1]);
    let others = [
        same.clone().with_cleanup(Cleanup::Compact),
        same.clone().with_max_age(DAY),
        same.clone().with_max_bytes(1 << 30),
        same.clone().with_rules(RetentionRules::Kafka),
        same.clone().with_min_compaction_lag(Duration::from_millis(1)),
        same.clone().with_delete_retention(HOUR),
    ];
    for policy in others {
        trio.set_policy(1, policy);
        trio.run_passes();
        Check::CompactionLag.note();
        trio.check(1, 0..0, 6, "under a policy that differs in one field");
    }
    trio.nodes[1].close();
    trio.nodes[1].open();
    trio.follow(1);
    trio.set_policy(1, same);
    trio.run_passes();
    trio.check(1, 0..0, 6, "before its leader has responded");
    trio.fetch_by(&[1]);
    trio.run_passes();
    let found = trio.log.try_read(&trio.nodes[1], 0, usize::MAX);
    require(found.is_ok_and(|found| found.into_iter().eq(5..6)), Rule::LateDeletion, "a replica compacts");
}

fn commit_atomically(trio: &Trio, nodes: &[usize], group: &'static str, offset: u64) -> Result<()> {
    trio.call(nodes, move |store| {
        let mut write = AtomicWrite::default();
        write.commit(group, &NAME.log(store)?, offset);
        store.write(write).map(drop)
    })
}

/// Lets a pass ask the replicas for the commits, and another use their response.
fn release(trio: &Trio, nodes: &[usize]) {
    for _ in 0..2 {
        trio.fetch_by(nodes);
        trio.run_passes();
    }
}

/// A queue keeps what a group would need after a failover: after it has moved back, or with an undecided commit.
fn unconfirmed_positions(random: &mut Random) {
    let mut trio = Trio::open(true, random);
    pin(&mut trio.nodes[0], &trio.log, 0, 1 << 30);
    succeed(trio.commit(&[1, 2], "workers", 6));
    release(&trio, &[1, 2]);
    if random.one_in(2) {
        succeed(trio.commit(&[1, 2], "workers", 2));
        release(&trio, &[1, 2]);
        expect_refusal("a commit that one replica lacks", UNCONFIRMED, trio.commit(&[1], "workers", 6));
    } else {
        let group = random.pick(&["workers", "late"]);
        expect_refusal("a write that one replica lacks", UNCONFIRMED, commit_atomically(&trio, &[1], group, 2));
    }
    unpin(&mut trio.nodes[0], &trio.log);
    release(&trio, &[1]);
    Check::Watermark.note();
    trio.check(0, 0..2, 6, "while a group may continue at 2");
}

/// Uploads and a replica's reads stop at the high watermark. A backlog limit does not refuse a copy.
fn watermark(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    let bucket = Arc::new(SimBucket::new(random.bits(), BTreeMap::new()));
    trio.nodes[0].close();
    trio.nodes[0].bucket = Some(bucket.clone());
    trio.nodes[0].open();
    trio.lead(&[1, 2]);
    trio.set_policy(1, Policy::default().with_backlog_max_bytes(1));
    trio.fetch_all();
    add_segment(&mut trio);
    trio.fetch_by(&[1]);
    trio.run_passes();
    Check::Watermark.note();
    trio.check(1, 0..0, 6, "beside a lagging replica");
    require(uploaded(&bucket).len() == 3, Rule::WrongObjects, "uploads stop at the high watermark");
    trio.fetch_all();
    trio.run_passes();
    trio.check(1, 0..0, 7, "over its own backlog limit");
    require(uploaded(&bucket).len() == 4, Rule::WrongObjects, "uploads follow the high watermark");
}

/// A leader does not compact without its role, or beside a silent replica.
fn leader_in_doubt(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    leap(Duration::from_secs(11));
    trio.fetch_by(&[1]);
    trio.set_policy(0, Policy::default().with_cleanup(Cleanup::Compact));
    trio.run_passes();
    Check::Watermark.note();
    trio.check(0, 0..0, 6, "beside a silent replica");
    trio.nodes[0].interrupt();
    trio.run_passes();
    trio.lead(&[1, 2]);
    trio.fetch_by(&[1]);
    trio.run_passes();
    trio.log.observe(&trio.nodes[0]);
    require(trio.log.view.compacted_to == 0, Rule::EarlyDeletion, "a restarted leader waits for its replicas");
    trio.fetch_all();
    trio.run_passes();
    require(trio.log.read(&trio.nodes[0]).into_iter().eq(5..6), Rule::LateDeletion, "a confirmed leader compacts");
}

/// A commit is acknowledged only once the replicas have the records below it.
fn commit_follows_records(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    for _ in 0..8 {
        trio.log.append(&trio.nodes[0], &[RECORD]);
    }
    trio.fetch_bytes = 1;
    let end = trio.log.end();
    succeed(if random.one_in(2) {
        trio.commit(&[1, 2], "workers", end)
    } else {
        commit_atomically(&trio, &[1, 2], "workers", end)
    });
    for node in 1..3 {
        Check::ReplicaDurable.note();
        require(trio.end_of(node) == end, Rule::LostRecord, "a replica has the records below a commit");
    }
}
