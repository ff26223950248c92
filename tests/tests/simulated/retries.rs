//! After a failure or a restart: transient errors are retried, and nothing found on disk is assumed to be durable.

use super::consistency::Fixture;
use strandline::id::Seq;
use strandline::pending::pair;
use strandline::simulation::Command;
use strandline::{AppendError, Offset, OpenError, SegmentState};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_tests::harness::machine::small;
use strandline_tests::harness::running::{Opening, open};
use strandline_tests::harness::{Machine, Step};

fn reopened(mut store: Fixture) -> Fixture {
    store.machine.close().expect("a close");
    Fixture::start(store.machine)
}

fn after_power_cut(mut store: Fixture) -> Fixture {
    store.machine.world.clear_faults();
    store.machine.crash(|world| world.power_failure(Loss::DropAll)).expect("a crash");
    Fixture::start(store.machine)
}

/// Six records in a segment whose footer hit ENOSPC.
fn unsealed(times: Times) -> Fixture {
    let mut store = Fixture::new(small());
    store.fill(0..6);
    store.machine.idle().expect("a durable marker");
    store.inject(OperationKind::Write, FaultEffect::Errno(Errno::NOSPC), times);
    store.wait(store.log.seal()).expect_err("the disk is full");
    store
}

#[test]
fn a_seal_that_hit_enospc_does_not_block_retention_even_if_the_disk_stays_full() {
    for times in [Times::Once, Times::Forever] {
        let mut store = unsealed(times);
        // Every retention pass starts with an inventory.
        let (queue, (reply, inventory)) = (store.machine.running().queues[0].clone(), pair());
        queue.push(Command::Inventory {
            reply,
            admitted: queue.try_admit(strandline::simulation::Class::Maintenance).expect("admitted"),
        });
        store.wait(inventory).expect("an inventory");
        assert_eq!(store.wait(store.log.stats()).expect("stats").segments[0].state, SegmentState::Sealed);
        let mut store = after_power_cut(store);
        assert_eq!(store.offsets().len(), 6);
        store.wait(store.log.expire_segment(Seq::default(), Offset(6))).expect("an expiry");
        store.machine.idle().expect("removal");
        assert_eq!(store.machine.world.read_file("t0-r0-s0/data.0"), None);
    }
}

#[test]
fn a_trim_or_truncation_retries_a_seal_that_hit_enospc() {
    let mut store = unsealed(Times::Once);
    store.wait(store.log.truncate_to(Offset(2))).expect("a truncation");
    assert_eq!(store.offsets(), [0, 1]);

    let mut store = unsealed(Times::Once);
    store.wait(store.log.trim(Offset(6))).expect("a trim");
    store.machine.idle().expect("removal");
    assert_eq!(store.wait(store.log.stats()).expect("stats").segments, []);
}

#[test]
fn a_durable_truncation_takes_effect_even_if_clearing_fails() {
    for errno in [Errno::NOSPC, Errno::IO] {
        let mut store = Fixture::new(small());
        store.fill(0..10);
        store.machine.idle().expect("a durable marker");
        store.inject(OperationKind::DurableWrite, FaultEffect::Errno(errno), Times::Once);
        store.wait(store.log.truncate_to(Offset(3))).expect_err("clearing fails");
        assert_eq!(store.offsets(), [0, 1, 2], "{errno}");
        let retried = store.wait(store.log.truncate_to(Offset(3)));
        assert_eq!(retried.is_ok(), errno == Errno::NOSPC, "only a failed flush needs a reopen: {retried:?}");
        if retried.is_err() {
            store = after_power_cut(store);
        }
        store.fill(20..21);
        assert_eq!(after_power_cut(store).offsets(), [0, 1, 2, 3]);
    }
}

#[test]
fn a_failed_reopen_of_an_idle_log_is_retried_unless_a_flush_failed() {
    for (kind, errno) in [
        (OperationKind::Open, Errno::IO),
        (OperationKind::Read, Errno::NOMEM),
        (OperationKind::Write, Errno::NOSPC),
        (OperationKind::Write, Errno::IO),
    ] {
        let mut store = Fixture::new(small());
        store.fill(0..2);
        let mut store = reopened(store);
        // Garbage past the end makes the reopen write.
        store.machine.world.corrupt("t0-r0-s0/data.0", 8_000, 1);
        store.inject(kind, FaultEffect::Errno(errno), Times::Forever);
        let failed = store.append(&[2]);
        assert!(
            matches!(failed, Err(AppendError::Reopen { .. } | AppendError::Latched { .. })),
            "{kind:?}: {failed:?}"
        );
        store.machine.world.clear_faults();
        assert_eq!(store.append(&[2]).is_err(), (kind, errno) == (OperationKind::Write, Errno::IO), "{kind:?} {errno}");
    }
}

#[test]
fn a_manifest_checkpoint_that_only_the_page_cache_has_is_made_durable_before_the_older_one_is_overwritten() {
    for turns in 0.. {
        let mut machine = Machine::new(3, small());
        machine.world.set_direct(false);
        machine.open().expect("an open");
        let append = Step::Append { log: 0, batches: 2, records: 2, bytes: 300 };
        machine.run(&[Step::OpenLog(0), Step::Respond, append, Step::Respond]).expect("appends");
        machine.close().expect("a close");
        let when = FaultTrigger::KindOnPath(OperationKind::DurableWrite, "manifest/".into());
        machine.world.inject(Fault { when, what: FaultEffect::FailedSyncDropsDirty, times: Times::Forever });
        machine.start(None).expect_err("the headers of the checkpoint are not flushed");
        machine.world.clear_faults();
        machine.world.kill();
        let opened = machine.start(Some(turns)).expect("an open");
        machine.crash(|world| world.power_failure(Loss::DropAll)).expect("a crash");
        machine.open().unwrap_or_else(|violation| panic!("power cut after {turns} turns: {violation}"));
        if opened {
            return;
        }
    }
}

#[test]
fn a_checkpoint_that_is_corrupt_in_both_copies_is_not_taken_for_an_empty_manifest() {
    let mut machine = Machine::new(3, small());
    machine.open().and(machine.close()).expect("a store");
    for copy in ["manifest/a", "manifest/b"] {
        machine.world.corrupt(copy, 4_096 + 8, 1);
    }
    let opened = open(&machine.world, &machine.config, None, || Ok(()));
    assert!(matches!(opened, Ok(Opening::Refused(OpenError::ManifestDamaged { .. }))), "{opened:?}");
}
