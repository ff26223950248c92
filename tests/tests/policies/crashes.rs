//! Policy changes under crashes and I/O errors. Acknowledged changes survive, and the others are atomic.

use super::fixture::{PolicyFixture, age, bind, define, delete, small, topic, unbind};
use std::sync::Arc;
use strandline::config::Sabotage;
use strandline::policy::FieldValue;
use strandline::{Fields, Level, Policies, PolicyChange, PolicyError};
use strandline_disk::sim::{FaultTrigger, Loss, SimWorld, Times};
use strandline_disk::{Errno, OperationKind};

const LOSSES: [Loss; 4] = [Loss::DropAll, Loss::KeepAll, Loss::Random, Loss::Prefix];

/// A store with a topic, two policies and a binding.
fn populated(seed: u64, sabotage: Option<Sabotage>) -> PolicyFixture {
    let mut fixture = PolicyFixture::sabotaged(seed, sabotage);
    fixture.log("t", 0).expect("a log");
    fixture.apply_ok(define("short", age(1_000)));
    fixture.apply_ok(define("other", age(2_000)));
    if sabotage.is_none() {
        fixture.apply_ok(bind("t", "short")); // Binding checks its own result, so it would fail with the injected defect.
    }
    fixture
}

fn changes() -> Vec<PolicyChange> {
    let large =
        age(7).with("spread_by", FieldValue::Text("r".repeat(200))).with("retention.max_bytes", FieldValue::Off);
    vec![
        define("short", large),
        define("new", Fields::new()),
        bind("t", "other"),
        unbind("t"),
        delete("other", false),
        delete("short", true),
        PolicyChange::SetGlobal { fields: age(0) },
    ]
}

/// The policies after recovering a crash image. A second open must find the same.
fn after_crash(world: SimWorld) -> Arc<Policies> {
    let fixture = PolicyFixture::open(world, small()).expect("the store opens after any crash");
    let first = fixture.read();
    let again = fixture.reopen_after(SimWorld::kill);
    assert_eq!(again.read(), first, "opening twice finds the same");
    first
}

/// Applies a change and checks a crash after every turn. Returns the number of crash images, or the violation.
fn crash_everywhere(seed: u64, change: &PolicyChange, sabotage: Option<Sabotage>) -> Result<usize, String> {
    let mut fixture = populated(seed, sabotage);
    let before = fixture.read();
    fixture.world.keep_moments(true);
    let mut pending = fixture.begin(change.clone());
    let mut images: Vec<(SimWorld, bool)> = Vec::new();
    let mut acknowledged = false;
    for _ in 0..40 {
        fixture.shard.turn().expect("the ring works");
        // Track whether the caller had the response at the time of the crash.
        acknowledged |= pending.try_take().is_some();
        images.extend(fixture.world.take_moment().map(|moment| (moment, acknowledged)));
        images.push((fixture.world.snapshot(), acknowledged));
    }
    assert!(acknowledged, "40 turns are enough");
    let after = fixture.read();
    assert!(before != after, "{change:?} changes something");
    let count = images.len() * (LOSSES.len() + 1);
    for (turn, (world, acknowledged)) in images.into_iter().enumerate() {
        let killed = world.snapshot();
        killed.kill();
        let crashed = LOSSES.map(|loss| world.crash_image(seed + turn as u64, loss));
        for image in crashed.into_iter().chain([killed]) {
            let found = after_crash(image);
            let is_allowed = found == after || (!acknowledged && found == before);
            if !is_allowed {
                return Err(format!("{change:?}, turn {turn}, acknowledged: {acknowledged}: {found:?}"));
            }
        }
    }
    Ok(count)
}

#[test]
fn rt_13_acknowledged_changes_survive_a_crash_at_any_turn() {
    for (seed, change) in changes().iter().enumerate() {
        let images = crash_everywhere(seed as u64, change, None).unwrap_or_else(|broken| panic!("{broken}"));
        assert!(images > 100, "{images} images");
    }
}

#[test]
fn an_acknowledgement_before_the_manifest_write_is_detected() {
    let sabotage = Some(Sabotage::RespondToPolicyBeforeEdit);
    // Use a new definition, so that the defect does not show in the response itself.
    let broken = crash_everywhere(1, &define("new", age(1)), sabotage);
    assert!(broken.is_err(), "a crash at every turn did not notice the defect");
}

/// Applies changes with a fault at the k-th operation, once or from then on. Each must get a correct response.
fn with_fault_at(k: u64, errno: Errno, times: Times) {
    let mut fixture = populated(k, None);
    let mut known = fixture.read();
    fixture.fail(FaultTrigger::KthOperation(k), errno, times);
    for change in changes() {
        match fixture.apply(change.clone()) {
            Ok(_) => known = fixture.read(),
            Err(PolicyError::Manifest(_)) => break,
            // Validation sees all acknowledged changes, so none of these may be rejected.
            Err(error) => panic!("operation {k}: {change:?}: {error}"),
        }
    }
    assert_eq!(fixture.read(), known, "operation {k}: readers see nothing that may be lost");
    let refused = fixture.apply(define("later", age(9)));
    let has_failed = matches!(refused, Err(PolicyError::Manifest(_)));
    let known = if refused.is_ok() { fixture.read() } else { known };
    let mut fixture = fixture.reopen_after(|world| world.power_failure(Loss::DropAll));
    // A failed change may or may not be stored. Every acknowledged change is.
    if !has_failed {
        assert_eq!(fixture.read(), known, "operation {k}");
    }
    fixture.apply_ok(define("again", age(3)));
    fixture.apply_ok(bind("t", "again"));
    let bound = fixture.reopen_after(|world| world.power_failure(Loss::DropAll)).read().get(&topic("t"));
    assert!(bound.policy.is_some_and(|name| name.as_str() == "again") && !bound.undefined);
}

#[test]
fn policy_responses_are_correct_whichever_disk_operation_fails() {
    let mut fixture = populated(0, None);
    let start = fixture.world.operations();
    for change in changes() {
        fixture.apply_ok(change);
    }
    let operations = fixture.world.operations() - start;
    assert!(operations > 20, "{operations} operations");
    for k in 1..=operations + 2 {
        for errno in [Errno::IO, Errno::NOSPC] {
            with_fault_at(k, errno, Times::Once);
            with_fault_at(k, errno, Times::Forever);
        }
    }
}

#[test]
fn a_change_succeeds_and_reports_a_failed_audit_write() {
    let mut fixture = populated(3, None);
    fixture.fail(FaultTrigger::KindOnPath(OperationKind::Write, "audit".to_owned()), Errno::NOSPC, Times::Once);
    let changed = fixture.apply(define("new", age(5))).expect("the change itself is done");
    assert_eq!(changed.unaudited.map(|error| error.errno), Some(Errno::NOSPC));
    fixture.apply_ok(define("next", age(6)));
    let fixture = fixture.reopen_after(|world| world.power_failure(Loss::DropAll));
    assert_eq!(fixture.read().definitions.len(), 4);
    assert_eq!(fixture.audit_lines().len(), 5, "the line that failed was written with the next one");
}

/// After a failed flush no earlier unflushed write can be trusted, whichever file the flush was for.
#[test]
fn an_io_error_during_a_change_also_fails_unflushed_appends() {
    for (seed, file) in [(7, "manifest"), (8, "audit")] {
        let mut fixture = populated(seed, None);
        let log = fixture.log("t", 0).expect("a log");
        fixture.fail(FaultTrigger::KindOnPath(OperationKind::Write, file.to_owned()), Errno::IO, Times::Once);
        // Do not wait here: in an idle turn the simulated clock would advance to the log's own flush.
        let written = fixture.begin_append(log, Level::Written);
        match fixture.apply(define("new", age(5))) {
            Ok(changed) => assert!(file == "audit" && changed.unaudited.is_some()),
            Err(error) => assert!(file == "manifest" && matches!(error, PolicyError::Manifest(_)), "{error}"),
        }
        if let Ok(receipt) = fixture.turn_until(written) {
            fixture.until_durable(log, receipt).expect_err("a good flush that comes later would not cover it");
        }
    }
}

#[test]
fn a_full_disk_blocks_neither_a_change_nor_its_audit_line() {
    let mut fixture = populated(4, None);
    fixture.fail(FaultTrigger::Kind(OperationKind::Allocate), Errno::NOSPC, Times::Forever);
    for n in 0..600 {
        fixture.apply_ok(define("short", age(n)));
    }
    let fixture = fixture.reopen_after(|world| world.power_failure(Loss::DropAll));
    assert_eq!(fixture.read().get(&topic("t")).fields.max_age_ms, strandline::Bound::Is(599));
}

#[test]
fn a_store_from_before_policies_takes_them_once_it_is_opened() {
    let fixture = PolicyFixture::new(5);
    let fixture = fixture.reopen_after(|world| {
        world.kill();
        world.land_strays();
        super::fixture::make_old(world);
    });
    let mut fixture = fixture.reopen_after(|world| world.power_failure(Loss::DropAll));
    fixture.log("t", 0).expect("a log");
    fixture.apply_ok(define("short", age(1)));
    fixture.apply_ok(bind("t", "short"));
}

#[test]
fn a_dead_shard_fails_pending_policy_changes() {
    let fixture = PolicyFixture::new(6);
    let waiting = fixture.begin(define("short", age(1)));
    drop(fixture.shard);
    fixture.queue.abandon();
    assert_eq!(waiting.wait(), Err(PolicyError::ShardGone));
}
