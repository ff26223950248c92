//! Each policy field applies only to the topics that it is meant for.

use super::steps::{check_offsets, create_named, open, open_with, require, write};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::MINUTE;
use crate::simulation::drills::watched::Draft;
use crate::simulation::oracle::Rule;
use strandline::{PolicyChange, Topic};
use strandline_embed::{Cleanup, Policy};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[size_limit, early_rolls, hold, raft_log];
const MODES: [(&str, Cleanup); 3] =
    [("delete", Cleanup::Delete), ("compact", Cleanup::Compact), ("both", Cleanup::CompactDelete)];

/// A size limit does not apply to a topic that only compacts.
fn size_limit(random: &mut Random) {
    let rig = &mut open(random);
    let mut logs = Vec::new();
    for (topic, cleanup) in MODES {
        let mut log = create_named(rig, topic, Policy::default().with_cleanup(cleanup).with_max_bytes(0));
        write(rig, &mut log, &[(0, 3_000), (1, 3_000), (2, 3_000)]);
        logs.push((log, if cleanup.deletes() { 3 } else { 0 }));
    }
    rig.rest();
    for (log, first) in &mut logs {
        check_offsets(rig, log, &[0, 1, 2][*first..], &format!("in {:?} under a size limit of 0", log.name));
    }
}

/// The age limit rolls only topics that delete, unless rolls are off. The maximum lag rolls only those that compact.
fn early_rolls(random: &mut Random) {
    let rig = &mut open_with(random, |rig| rig.is_steady = true);
    let aged = Policy::default().with_max_age(HOUR);
    let fields = [
        (aged.clone(), [true, false, true]),
        (aged.without_segment_max_age(), [false; 3]),
        (Policy::default().with_max_compaction_lag(HOUR), [false, true, true]),
    ];
    for (policy, rolls) in fields {
        let mut logs = Vec::new();
        for (topic, cleanup) in MODES {
            let mut log = create_named(rig, topic, policy.clone().with_cleanup(cleanup));
            log.append(rig, &[Draft { key: Some(0), ..Draft::of(400) }]);
            logs.push(log);
        }
        for (minutes, is_due) in [(48, false), (6, true)] {
            rig.rest();
            rig.advance(MINUTE * minutes);
            rig.rest();
            for (log, rolls) in logs.iter_mut().zip(rolls) {
                log.observe(rig);
                let is_right = log.view.segments.first().is_some_and(|first| first.is_sealed == (rolls && is_due));
                require(is_right, Rule::WrongRoll, &format!("{:?} is {:?} under {policy:?}", log.name, log.view));
            }
        }
        for (topic, _) in MODES {
            rig.call(move |store| store.delete_topic(topic));
        }
    }
}

/// A hold stops expiry by age, size and consumption, and does not stop compaction.
fn hold(random: &mut Random) {
    let rig = &mut open(random);
    rig.hold(Some(Policy::default()));
    let cases = [
        ("aged", Policy::default().with_max_age(MINUTE), 0),
        ("sized", Policy::default().with_max_bytes(0), 0),
        ("queue", Policy::default().with_expires_consumed(true), 0),
        ("both", Policy::default().with_cleanup(Cleanup::CompactDelete).with_max_age(MINUTE), 1),
    ];
    let mut logs = Vec::new();
    for (topic, policy, first) in cases {
        let mut log = create_named(rig, topic, policy);
        let name = log.name;
        write(rig, &mut log, &[(0, 200), (0, 200)]);
        rig.call(move |store| store.commit("workers", &name.log(store)?, 2));
        logs.push((log, first));
    }
    rig.rest();
    for (log, first) in &mut logs {
        Check::Hold.note();
        check_offsets(rig, log, &[0, 1][*first..], &format!("in {:?} under a hold", log.name));
    }
    rig.hold(None);
    rig.rest();
    for (log, _) in &mut logs {
        check_offsets(rig, log, &[], &format!("in {:?} after a hold", log.name));
    }
}

/// Neither field of a queue applies to a Raft log.
fn raft_log(random: &mut Random) {
    let rig = &mut open(random);
    let mut log = create_named(rig, "raft", Policy::default());
    let name = log.name;
    let queue = Policy::default().with_expires_consumed(true).with_backlog_max_bytes(1);
    rig.change_policy(PolicyChange::Define { name: "openraft".to_owned(), fields: (&queue).into() });
    rig.change_policy(PolicyChange::Bind { topic: Topic::new("raft").expect("a name"), name: "openraft".to_owned() });
    write(rig, &mut log, &[(0, 200), (1, 200)]);
    rig.call(move |store| store.commit("workers", &name.log(store)?, 2));
    rig.rest();
    check_offsets(rig, &mut log, &[0, 1], "in a Raft log");
}
