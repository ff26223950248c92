//! What the copies of a partition have to agree on: their policies and their number.

use super::steps::{require, set_global};
use crate::simulation::application::HOUR;
use crate::simulation::coverage::Check;
use crate::simulation::drills::Drill;
use crate::simulation::drills::rig::DAY;
use crate::simulation::drills::trio::{NAME, Trio, expect_refusal, succeed};
use crate::simulation::oracle::Rule;
use std::time::Duration;
use strandline_embed::{AtomicWrite, Cleanup, Error, ErrorKind, Policy, Record, RetentionRules};
use strandline_testkit::Random;

pub(crate) const SCRIPTS: &[Drill] = &[compacting_fields, deleting_fields, three_copies, unconfirmed_condition];

fn check_reported(trio: &Trio, is_expected: bool, policy: &Policy) {
    trio.fetch_by(&[1]);
    let problems = trio.nodes[1].call(|store| store.problems());
    let is_reported = format!("{problems:?}").contains("replica_policy");
    require(is_reported == is_expected, Rule::UnequalCopies, &format!("{policy:?} is reported only if it differs"));
}

/// Under `compact` alone, a replica waits while a field of compaction differs, even one that it inherits.
fn compacting_fields(random: &mut Random) {
    let trio = Trio::open(false, random);
    let same = Policy::default().with_cleanup(Cleanup::Compact);
    trio.nodes[1].call(|store| Ok(NAME.log(store)?.engine().seal().wait().map(drop)?));
    trio.set_policy(0, same.clone());
    trio.fetch_by(&[1]);
    let others = [
        same.clone().with_delete_retention(HOUR),
        same.clone().without_delete_retention(),
        same.clone().with_min_compaction_lag(Duration::from_millis(1)),
        same.clone().with_rules(RetentionRules::Kafka),
        same.clone().with_cleanup(Cleanup::CompactDelete),
    ];
    for policy in others {
        trio.set_policy(1, policy.clone());
        check_reported(&trio, true, &policy);
        trio.run_passes();
        Check::CompactionLag.note();
        trio.check(1, 0..0, 6, "under a policy that differs in one field");
    }
    set_global(&trio.nodes[1], &Policy::default().with_delete_retention(HOUR));
    trio.set_policy(1, same.clone());
    check_reported(&trio, true, &same);
    trio.set_policy(0, same.clone().with_delete_retention(HOUR));
    check_reported(&trio, false, &same);
    trio.run_passes();
    let found = trio.log.try_read(&trio.nodes[1], 0, usize::MAX);
    require(found.is_ok_and(|found| found.into_iter().eq(5..6)), Rule::LateDeletion, "a replica compacts");
}

/// Under `delete` alone, a replica reports each field of retention that differs.
fn deleting_fields(random: &mut Random) {
    let trio = Trio::open(false, random);
    let same = Policy::default();
    let others = [
        same.clone().with_max_age(DAY),
        same.clone().with_max_bytes(0),
        same.clone().with_expires_consumed(true),
        same.clone().with_rules(RetentionRules::Kafka),
        same.clone().with_cleanup(Cleanup::CompactDelete),
    ];
    for policy in others {
        trio.set_policy(1, policy.clone());
        check_reported(&trio, true, &policy);
        trio.run_passes();
        trio.check(1, 0..0, 6, "under a replica's own limits");
    }
    trio.set_policy(1, same.clone());
    check_reported(&trio, false, &same);
}

/// The minimum of copies counts the leader and each in-sync replica once.
fn three_copies(random: &mut Random) {
    let mut trio = Trio::open(false, random);
    trio.lead(&[1]);
    succeed(trio.append_replicated(&[1]));
    trio.nodes[0].close();
    trio.nodes[0].copies_min = Some(3);
    trio.nodes[0].open();
    trio.lead(&[1]);
    trio.fetch_by(&[1]);
    let is_refused = matches!(trio.append_replicated(&[1]), Err(Error::TooFewCopies { .. }));
    Check::Role.note();
    require(is_refused, Rule::WrongRole, "two copies are fewer than three");
    trio.lead(&[1, 2]);
    succeed(trio.append_replicated(&[1, 2]));
}

/// A leader that may have been replaced does not report that a condition has failed.
fn unconfirmed_condition(random: &mut Random) {
    let trio = Trio::open(false, random);
    for (nodes, kind) in [(&[1][..], ErrorKind::Unconfirmed), (&[1, 2], ErrorKind::Conflict)] {
        let result = trio.call(nodes, |store| {
            let log = NAME.log(store)?;
            let mut batch = log.batch();
            batch.push(&Record::new(b"output"))?;
            let mut write = AtomicWrite::default();
            write.expect_end(&log, 5).append(&log, batch);
            store.write(write)
        });
        expect_refusal("a write with a false condition", Some(kind), result);
    }
}
