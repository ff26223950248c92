//! Only a limit that someone chose deletes data, also after a restart, a failover or a restore.

use super::steps::{NAME, create, expect_start, open, open_with, require, set_global, set_policy, write_segments};
use crate::simulation::disasters::run_command;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::{DAY, MINUTE, Rig};
use crate::simulation::drills::trio::{self, Trio};
use crate::simulation::drills::watched::Watched;
use crate::simulation::oracle::Rule;
use strandline_embed::{Cleanup, Policy};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] =
    &[queue_under_defaults, omission, declaration, outdated_replica, outdated_snapshot];

/// Two values of a limit, of which only the first deletes records within minutes.
fn limits(random: &mut Random) -> [Policy; 2] {
    if random.one_in(2) {
        [MINUTE, DAY * 30].map(|age| Policy::default().with_max_age(age))
    } else {
        [0, 1 << 30].map(|bytes| Policy::default().with_max_bytes(bytes))
    }
}

fn queue_under_defaults(random: &mut Random) {
    let setting = random.pick(&["retention.max_age_ms", "retention.max_bytes"]);
    let rig = &mut open_with(random, |rig| rig.set(setting, "0"));
    set_global(rig, &Policy::default().with_cleanup(Cleanup::CompactDelete));
    rig.call(|store| store.create_queue(NAME.0, 1, &Policy::default(), &["workers"]).map(drop));
    let log = &mut Watched::new(NAME);
    write_segments(rig, log, 3);
    rig.interrupt();
    expect_start(rig, log, 0, "in a queue under defaults");
    rig.call(|store| store.commit("workers", &NAME.log(store)?, 1));
    expect_start(rig, log, 1, "after a commit");
}

fn omission(random: &mut Random) {
    let [tight, loose] = limits(random);
    let rig = &mut open(random);
    set_global(rig, &tight);
    let log = &mut create(rig, loose);
    write_segments(rig, log, 3);
    let is_refused = rig.try_call(|store| store.set_policy(NAME.0, &Policy::default())).is_err();
    require(is_refused, Rule::EarlyDeletion, "an omitted limit is refused");
    rig.interrupt();
    expect_start(rig, log, 0, "after a refused omission");
    rig.call(|store| store.force_policy(NAME.0, &Policy::default()));
    expect_start(rig, log, 3, "after a confirmed omission");
}

fn declaration(random: &mut Random) {
    let [tight, loose] = limits(random);
    let rig = &mut open(random);
    create(rig, tight.clone());
    rig.interrupt();
    let log = &mut create(rig, loose.clone());
    write_segments(rig, log, 3);
    rig.interrupt();
    create(rig, tight.clone());
    expect_start(rig, log, 0, "after a looser and then a tighter declaration");
    rig.call(move |store| store.set_policy(NAME.0, &tight));
    rig.interrupt();
    create(rig, loose);
    expect_start(rig, log, 3, "after an update that the declaration does not undo");
}

/// Both replicas have missed that the leader dropped a limit, and are elected in turn.
fn outdated_replica(random: &mut Random) {
    let [tight, _] = limits(random);
    let mut trio = Trio::open(false, random);
    for replica in trio.replicas() {
        trio.set_policy(replica, tight.clone());
    }
    trio.set_policy(0, Policy::default().with_max_age(DAY * 30));
    trio.rest(&trio.replicas());
    for successor in [1, 2] {
        trio.nodes[successor].call(|store| Ok(trio::NAME.log(store)?.engine().seal().wait().map(drop)?));
        trio.nodes[successor].interrupt();
        trio.elect(successor);
        trio.rest(&trio.replicas());
        trio.check(successor, 0..0, 6, "under an outdated policy");
    }
    trio.set_policy(2, tight);
    trio.rest(&trio.replicas());
    trio.check(2, 6..6, 6, "under a policy that was confirmed");
}

/// The records outlive the snapshot's limit only if that was raised before they were restored.
fn outdated_snapshot(random: &mut Random) {
    let is_raised = !random.one_in(3);
    let rig = &mut Rig::new(1, random);
    rig.open();
    let log = &mut create(rig, Policy::default().with_max_age(MINUTE * 30));
    write_segments(rig, log, 3);
    rig.call(|store| store.snapshot("old").map(drop));
    if is_raised {
        set_policy(rig, Policy::default().with_max_age(DAY * 30));
    }
    rig.advance(MINUTE * 60);
    rig.close();

    let copy = &mut Rig::new(1, random);
    let arguments = format!("restore old --to {}", copy.roots()[0].display());
    run_command(&rig.settings_file(), &rig.roots()[0].to_string_lossy(), &arguments);
    copy.open();
    copy.interrupt();
    copy.rest();
    let offsets = copy.call(|store| Ok(NAME.log(store)?.offsets()));
    if is_raised {
        require(offsets == (0..3), Rule::EarlyDeletion, "an outdated limit deletes nothing after a restore");
    } else {
        require(offsets == (3..3), Rule::LateDeletion, "a current limit applies after a restore");
    }
}
