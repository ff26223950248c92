//! Quarantines, restores and deletes orphans, with a crash at every turn and a fault at every I/O. The directory is
//! always in exactly one location, the manifest records which, and no live segment is touched.

use std::cell::Cell;
use std::rc::Rc;
use strandline::config::{Config, Sabotage};
use strandline::format::segment::{SegmentHeader, SegmentState};
use strandline::id::Uid;
use strandline::pending::{Answer, Pending, pair};
use strandline::simulation::{Class, Command, OrphanRequest, OrphanResponse};
use strandline::{Evidence, FileHeader, ObservedDirectory, OrphanError, PurgeReport, QuarantineOutcome};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimWorld, Times};
use strandline_disk::{BLOCK, Disk as _, Errno, Name, OperationKind};
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::snapshot::hard_link_segment;
use strandline_tests::harness::violation::ensure;
use strandline_tests::harness::{At, Checked, LogOp, Machine, Step};

const NAME: &str = "t0-r0-s0";
const FILE: &str = "t0-r0-s0/data.0";
const LOSSES: [Loss; 4] = [Loss::DropAll, Loss::KeepAll, Loss::Random, Loss::Prefix];

/// Names of two directories that hold copies of one file.
const SPARE: [&str; 2] = ["t7-r0-s0", "t8-r0-s0"];

/// A deleted segment whose directory has reappeared.
#[derive(Clone)]
struct Orphan {
    name: &'static str,
    bytes: Vec<u8>,
    uid: Uid,
    seen: ObservedDirectory,
}

fn seen(world: &SimWorld) -> ObservedDirectory {
    seen_at(world, NAME)
}

fn seen_at(world: &SimWorld, name: &str) -> ObservedDirectory {
    let disk = world.open();
    let ctime_ms = disk.stat(&disk.root(), &Name::new(name).expect("plain")).expect("there").ctime_ms;
    let bytes = world.read_file(&format!("{name}/data.0")).expect("there");
    let SegmentHeader { store, uid, segment, generation, opened_at_ms, .. } =
        SegmentHeader::decode(&bytes[..BLOCK]).expect("a good header");
    ObservedDirectory {
        evidence: Evidence::Live { header: FileHeader { store, uid, segment, generation }, opened_at_ms },
        ctime_ms,
    }
}

/// A running store with an active log and an orphan.
fn orphaned(seed: u64, config: Config) -> (Machine, Orphan) {
    let mut machine = Machine::new(seed, config);
    machine.open().expect("an open");
    let append = Step::Append { log: 0, batches: 30, records: 2, bytes: 5_500 };
    machine.run(&[Step::OpenLog(0), Step::Respond, append, Step::Idle]).expect("appends");
    let bytes = machine.world.read_file(FILE).expect("there");
    let trim = Step::Operation { log: 0, op: LogOp::Trim(At::Back(4)) };
    machine.run(&[trim, Step::Respond, Step::Idle]).expect("a trim");
    machine.world.put_file(FILE, &bytes);
    let seen = seen(&machine.world);
    let uid = seen.evidence.header().expect("a live one").uid;
    (machine, Orphan { name: NAME, bytes, uid, seen })
}

/// Creates two more orphans, which are copies of one spare file.
fn copies(machine: &Machine, orphan: &Orphan) -> [Orphan; 2] {
    let live = SegmentHeader::decode(&orphan.bytes[..BLOCK]).expect("a good header");
    let uid = Uid(live.uid.0 + 1);
    let header = SegmentHeader { uid, state: SegmentState::Spare, opened_at_ms: 0, ..live };
    let bytes = header.encode().to_vec();
    SPARE.map(|name| {
        machine.world.put_file(&format!("{name}/data.0"), &bytes);
        let disk = machine.world.open();
        let ctime_ms = disk.stat(&disk.root(), &Name::new(name).expect("plain")).expect("there").ctime_ms;
        let SegmentHeader { store, segment, generation, .. } = header.clone();
        let evidence = Evidence::Spare(FileHeader { store, uid, segment, generation });
        Orphan { name, bytes: bytes.clone(), uid, seen: ObservedDirectory { evidence, ctime_ms } }
    })
}

fn submit<T>(
    machine: &mut Machine,
    request: impl FnOnce(Answer<OrphanResponse<T>>) -> OrphanRequest,
) -> Pending<OrphanResponse<T>> {
    let queue = machine.running().queues[0].clone();
    let (reply, pending) = pair();
    let admitted = queue.admit(Class::Control).expect("queue capacity");
    queue.push(Command::Orphan { request: request(reply), admitted });
    pending
}

fn wait_for<T>(machine: &mut Machine, mut pending: Pending<OrphanResponse<T>>) -> Checked<OrphanResponse<T>> {
    for _ in 0..10_000 {
        if let Some(reply) = pending.try_take() {
            return Ok(reply);
        }
        machine.turn()?;
    }
    panic!("no response");
}

fn quarantine(machine: &mut Machine, orphan: &Orphan) -> Checked<OrphanResponse<QuarantineOutcome>> {
    let each = quarantine_all(machine, &[orphan])?;
    Ok(each.and_then(|mut each| each.remove(0)))
}

fn quarantine_all(
    machine: &mut Machine,
    orphans: &[&Orphan],
) -> Checked<OrphanResponse<Vec<OrphanResponse<QuarantineOutcome>>>> {
    let directories = orphans.iter().map(|orphan| (orphan.name.to_owned(), orphan.seen.clone())).collect();
    let pending = submit(machine, |reply| OrphanRequest::Quarantine { directories, hold_until_ms: u64::MAX, reply });
    wait_for(machine, pending)
}

fn restore(machine: &mut Machine, uid: Uid) -> Checked<OrphanResponse<String>> {
    let pending = submit(machine, |reply| OrphanRequest::Restore { uid, reply });
    wait_for(machine, pending)
}

fn purge(machine: &mut Machine, uids: &[Uid]) -> Checked<OrphanResponse<PurgeReport>> {
    let uids = uids.to_vec();
    let pending = submit(machine, |reply| OrphanRequest::Purge { uids, now_ms: u64::MAX, reply });
    wait_for(machine, pending)
}

/// Locates the orphan. It must not be in two locations, and the manifest must list it while it is in the trash.
fn location_of(machine: &Machine, orphan: &Orphan) -> Checked<Option<&'static str>> {
    let disk = Disk::inspect(&machine.world, &machine.config)?;
    let (home, trash) = (format!("{}/data.0", orphan.name), format!("trash/{}/data.0", orphan.uid));
    let (at_home, in_trash) = (disk.bytes(&home), disk.bytes(&trash));
    let known = disk.state().released.contains_key(&orphan.uid);
    let invariant = "an orphan is in one place, whole, and the manifest says which";
    if orphan.name == SPARE[1] {
        ensure(at_home.is_some(), invariant, || "the copy has gone".to_owned())?;
        return Ok(Some("home"));
    }
    ensure(at_home.is_none() || in_trash.is_none(), invariant, || "it is in two".to_owned())?;
    let whole = |bytes: &[u8]| bytes == orphan.bytes;
    ensure(at_home.is_none_or(whole) && in_trash.is_none_or(whole), invariant, || "it is not whole".to_owned())?;
    ensure(at_home.is_none() || !known, invariant, || "it is at home and released".to_owned())?;
    ensure(in_trash.is_none() || known, invariant, || {
        "it is in the trash and the manifest does not list it".to_owned()
    })?;
    Ok(match (at_home, in_trash) {
        (Some(_), _) => Some("home"),
        (_, Some(_)) => Some("trash"),
        _ => None,
    })
}

/// Installs an observer that crashes every turn in every way, recovers, and checks where the orphans are.
fn watch(machine: &mut Machine, orphans: &[&Orphan], may_be_gone: bool) -> Rc<Cell<usize>> {
    let orphans: Vec<Orphan> = orphans.iter().map(|orphan| (*orphan).clone()).collect();
    let (count, counted, config) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)), machine.config.clone());
    let (turns, count_here) = (counted, count.clone());
    machine.observer = Some(Box::new(move |world, model| {
        turns.set(turns.get() + 1);
        let killed = (None, world.snapshot());
        killed.1.reseed(turns.get());
        killed.1.kill();
        let cut = LOSSES.map(|loss| (Some(loss), world.crash_image(turns.get(), loss)));
        for (loss, image) in cut.into_iter().chain([killed]) {
            let mut model = model.clone();
            if loss.is_some() {
                model.power_failed();
            }
            let mut machine = Machine::on(image, config.clone(), model);
            machine.open()?;
            machine.idle()?;
            for orphan in &orphans {
                let there = location_of(&machine, orphan)?.is_some() || may_be_gone;
                ensure(there, "an orphan whose hold is not over is never lost", || {
                    format!("{loss:?} {}", orphan.name)
                })?;
            }
            if may_be_gone {
                let uids: Vec<Uid> = orphans.iter().map(|orphan| orphan.uid).collect();
                let gone = purge(&mut machine, &uids)?;
                ensure(gone.is_ok(), "what was interrupted is finished", || format!("{gone:?}"))?;
                let left = orphans.iter().map(|orphan| location_of(&machine, orphan)).collect::<Checked<Vec<_>>>()?;
                let disk = Disk::inspect(&machine.world, &machine.config)?;
                let nothing = left.iter().all(Option::is_none) && disk.state().released.is_empty();
                ensure(nothing, "what was purged is gone", || format!("{left:?} {:?}", disk.state().released))?;
            }
            // The log must accept appends, without reusing the orphan's directory.
            machine.run(&[Step::Append { log: 0, batches: 2, records: 2, bytes: 900 }, Step::Respond, Step::Reopen])?;
            count_here.set(count_here.get() + 1);
        }
        Ok(())
    }));
    count
}

#[test]
fn a_crash_at_any_turn_of_quarantine_and_restore_leaves_an_orphan_in_exactly_one_place() {
    let (mut machine, orphan) = orphaned(1, small());
    let count = watch(&mut machine, &[&orphan], false);
    let quarantined = quarantine(&mut machine, &orphan).unwrap_or_else(|broken| panic!("{broken}"));
    assert_eq!(quarantined, Ok(QuarantineOutcome::Held(orphan.uid)));
    assert_eq!(location_of(&machine, &orphan).expect("one place"), Some("trash"));
    let back = restore(&mut machine, orphan.uid).unwrap_or_else(|broken| panic!("{broken}"));
    assert_eq!(back, Ok(NAME.to_owned()));
    assert_eq!(location_of(&machine, &orphan).expect("one place"), Some("home"));
    eprintln!("{} crash images", count.get());
    assert!(count.get() > 100);
}

#[test]
fn a_purge_that_crashes_at_any_turn_is_finished_by_the_next_pass() {
    let (mut machine, orphan) = orphaned(2, small());
    // The torn file that recovery saved is deleted with the orphan.
    machine.world.put_file("t0-r0-s0/torn.1", b"set aside");
    let orphan = Orphan { seen: seen(&machine.world), ..orphan };
    assert_eq!(quarantine(&mut machine, &orphan).expect("turns"), Ok(QuarantineOutcome::Held(orphan.uid)));
    let count = watch(&mut machine, &[&orphan], true);
    let gone = purge(&mut machine, &[orphan.uid]).unwrap_or_else(|broken| panic!("{broken}")).expect("a response");
    assert_eq!((gone.gone, gone.kept), (vec![orphan.uid], vec![]));
    assert_eq!(location_of(&machine, &orphan).expect("nowhere"), None);
    assert_eq!(restore(&mut machine, orphan.uid).expect("turns"), Err(OrphanError::NotHeld { uid: orphan.uid }));
    eprintln!("{} crash images", count.get());
    assert!(count.get() > 40);
}

#[test]
fn a_crash_at_any_turn_of_a_batch_leaves_each_orphan_in_one_place_and_a_duplicate_untouched() {
    let (mut machine, orphan) = orphaned(6, small());
    let [spare, copy] = copies(&machine, &orphan);
    let count = watch(&mut machine, &[&orphan, &spare, &copy], false);
    let each = quarantine_all(&mut machine, &[&orphan, &spare, &copy]).unwrap_or_else(|broken| panic!("{broken}"));
    let is_copy = Err(OrphanError::Copy { name: copy.name.to_owned(), uid: copy.uid });
    assert_eq!(
        each,
        Ok(vec![Ok(QuarantineOutcome::Held(orphan.uid)), Ok(QuarantineOutcome::Held(spare.uid)), is_copy])
    );
    eprintln!("{} crash images", count.get());
    assert!(count.get() > 50);
    machine.observer = None;
    let count = watch(&mut machine, &[&orphan, &spare], true);
    let gone = purge(&mut machine, &[orphan.uid, spare.uid]).unwrap_or_else(|broken| panic!("{broken}"));
    assert_eq!(gone.expect("a response").gone.len(), 2);
    assert_eq!(location_of(&machine, &orphan).expect("nowhere"), None);
    assert!(machine.world.read_file("t8-r0-s0/data.0").is_some(), "the copy stays");
    eprintln!("{} crash images", count.get());
}

#[test]
fn purging_an_orphan_leaves_a_snapshots_hard_link_intact() {
    let (mut machine, orphan) = orphaned(10, small());
    hard_link_segment(&machine.world, NAME);
    let orphan = Orphan { seen: seen(&machine.world), ..orphan };
    assert_eq!(quarantine(&mut machine, &orphan).expect("turns"), Ok(QuarantineOutcome::Held(orphan.uid)));
    machine.apply(Step::Reopen).expect("an open");
    let gone = purge(&mut machine, &[orphan.uid]).expect("turns").expect("a response");
    assert_eq!((gone.gone, gone.kept), (vec![orphan.uid], vec![]));
    assert!(machine.world.read_file("aside/another").expect("kept") == orphan.bytes, "not a byte of it changed");
}

#[test]
fn directories_handled_in_one_batch_share_syncs_and_a_commit() {
    let (mut machine, orphan) = orphaned(7, small());
    let [spare, _] = copies(&machine, &orphan);
    machine.world.keep_trace(true);
    let each = quarantine_all(&mut machine, &[&orphan, &spare]).expect("turns").expect("a response");
    assert!(each.iter().all(Result::is_ok), "{each:?}");
    let syncs = |machine: &Machine, of: &str| {
        let is_sync = |line: &&String| line.contains("start") && line.contains(&format!("SyncDirectory {of} of disk"));
        machine.world.trace().iter().filter(is_sync).count()
    };
    let trace = machine.world.trace().join("\n");
    assert_eq!((syncs(&machine, "trash"), syncs(&machine, ".")), (1, 1), "{trace}");
    let gone = purge(&mut machine, &[orphan.uid, spare.uid]).expect("turns").expect("a response");
    assert_eq!(gone.gone.len(), 2);
    assert_eq!(syncs(&machine, "trash"), 2, "one more for both");
}

#[test]
fn the_trash_is_inspected_again_before_it_is_purged() {
    for (file, why) in [("data.1", "unknown ownership"), ("notes", "unexpected entry")] {
        let (mut machine, orphan) = orphaned(8, small());
        assert_eq!(quarantine(&mut machine, &orphan).expect("turns"), Ok(QuarantineOutcome::Held(orphan.uid)));
        machine.run(&[Step::Jump(20)]).expect("time goes by");
        machine.world.put_file(&format!("trash/{}/{file}", orphan.uid), &[7; 5_000]);
        let kept = purge(&mut machine, &[orphan.uid]).expect("turns").expect("a response").kept;
        assert!(matches!(&kept[..], [(uid, reason)] if *uid == orphan.uid && reason.contains(why)), "{file}: {kept:?}");
        assert_eq!(location_of(&machine, &orphan).expect("one place"), Some("trash"), "whole");
    }
}

#[test]
fn a_large_file_in_the_trash_is_truncated_in_steps_and_finished_after_a_crash() {
    let (mut machine, mut orphan) = orphaned(9, small());
    orphan.bytes.resize(5 << 20, 7);
    machine.world.put_file(FILE, &orphan.bytes);
    orphan.seen = seen(&machine.world);
    assert_eq!(quarantine(&mut machine, &orphan).expect("turns"), Ok(QuarantineOutcome::Held(orphan.uid)));
    let uids = vec![orphan.uid];
    drop(submit(&mut machine, |reply| OrphanRequest::Purge { uids, now_ms: u64::MAX, reply }));
    machine.turn_until_in_flight(&["Truncate", "trash", "data.0"]).expect("it is cut");
    machine.crash(|world| world.kill()).expect("a crash");
    machine.open().expect("an open");
    machine.idle().expect("the background");
    let gone = purge(&mut machine, &[orphan.uid]).expect("turns").expect("a response");
    assert_eq!((gone.gone, gone.kept), (vec![orphan.uid], vec![]));
    assert_eq!(location_of(&machine, &orphan).expect("nowhere"), None);
}

#[test]
fn an_orphan_that_is_moved_before_the_manifest_knows_is_noticed() {
    let mut config = small();
    config.sabotage = Some(Sabotage::MoveBeforeEdit);
    let (mut machine, orphan) = orphaned(3, config);
    let _ = watch(&mut machine, &[&orphan], false);
    assert!(
        quarantine(&mut machine, &orphan).is_err(),
        "a crash at some turn finds it in the trash, and the manifest does not list it"
    );
}

#[test]
fn an_orphan_that_could_not_be_moved_is_not_listed_as_pending_removal() {
    let (mut machine, orphan) = orphaned(15, small());
    let when = FaultTrigger::Kind(OperationKind::Rename);
    machine.world.inject(Fault { when, what: FaultEffect::Errno(Errno::BUSY), times: Times::Once });
    let failed = quarantine(&mut machine, &orphan).expect("turns");
    assert!(failed.is_err(), "{failed:?}");
    let listed = submit(&mut machine, |reply| OrphanRequest::Listed { reply });
    let listed = wait_for(&mut machine, listed).expect("turns").expect("a response");
    assert_eq!(listed.leaving, [], "an orphan sweep would skip it");
    assert_eq!(quarantine(&mut machine, &orphan).expect("turns"), Ok(QuarantineOutcome::Held(orphan.uid)));
}

/// After any single fault, the orphan is intact and in one location, and a retry or the next open finishes the work.
#[test]
fn after_any_fault_an_orphan_is_in_one_place_and_a_retry_succeeds() {
    let mut fault_count = 0;
    for k in 1..60 {
        for kind in ["quarantine", "restore", "purge"] {
            let (mut machine, orphan) = orphaned(4, small());
            if kind != "quarantine" {
                assert_eq!(quarantine(&mut machine, &orphan).expect("turns"), Ok(QuarantineOutcome::Held(orphan.uid)));
            }
            machine.tolerant = true;
            let fault =
                Fault { when: FaultTrigger::KthOperation(k), what: FaultEffect::Errno(Errno::IO), times: Times::Once };
            let fired = machine.world.faults_fired();
            machine.world.inject(fault);
            let attempt = |machine: &mut Machine| match kind {
                "quarantine" => quarantine(machine, &orphan).expect("turns").map(drop),
                "restore" => restore(machine, orphan.uid).expect("turns").map(drop),
                _ => purge(machine, &[orphan.uid]).expect("turns").map(drop),
            };
            let first = attempt(&mut machine);
            machine.world.clear_faults();
            fault_count += usize::from(machine.world.faults_fired() > fired);
            if first.is_err() {
                // A failed manifest rejects edits until the next open. Everything else can be retried at once.
                let again = attempt(&mut machine);
                eprintln!("{kind}, operation {k}: {first:?}, then {again:?}");
            }
            machine.crash(|world| world.kill()).expect("a crash");
            machine.tolerant = false;
            machine.open().unwrap_or_else(|broken| panic!("{kind}, operation {k}: {broken}"));
            machine.idle().expect("the background");
            let location =
                location_of(&machine, &orphan).unwrap_or_else(|broken| panic!("{kind}, operation {k}: {broken}"));
            assert!(location.is_some() || kind == "purge", "{kind}, operation {k}");
            if location == Some("home") {
                let orphan = Orphan { seen: seen(&machine.world), ..orphan.clone() };
                assert_eq!(
                    quarantine(&mut machine, &orphan).expect("turns"),
                    Ok(QuarantineOutcome::Held(orphan.uid)),
                    "{kind} {k}"
                );
            }
            let gone = purge(&mut machine, &[orphan.uid]).expect("turns").expect("a response");
            assert_eq!(gone.kept, [], "{kind}, operation {k}");
            assert_eq!(location_of(&machine, &orphan).expect("nowhere"), None, "{kind}, operation {k}");
        }
    }
    assert!(fault_count > 20, "{fault_count}");
}

#[test]
fn segment_creation_and_quarantine_of_the_same_directory_exclude_each_other() {
    for turns in 0..40 {
        let mut machine = Machine::new(5, small());
        machine.open().expect("an open");
        machine.world.put_directory(NAME);
        let disk = machine.world.open();
        let ctime_ms = disk.stat(&disk.root(), &Name::new(NAME).expect("plain")).expect("there").ctime_ms;
        machine.apply(Step::OpenLog(0)).expect("a log");
        machine.apply(Step::Turn(turns)).expect("turns");
        let directories = vec![(NAME.to_owned(), ObservedDirectory { evidence: Evidence::Empty, ctime_ms })];
        let pending = submit(&mut machine, |reply| OrphanRequest::Quarantine { directories, hold_until_ms: 5, reply });
        let append = Step::Append { log: 0, batches: 3, records: 2, bytes: 900 };
        machine.run(&[Step::Respond, append, Step::Respond]).unwrap_or_else(|broken| panic!("{turns} turns: {broken}"));
        let reply = wait_for(&mut machine, pending).expect("turns").expect("an answer of each").remove(0);
        let expected = matches!(reply, Ok(_) | Err(OrphanError::Known { .. } | OrphanError::Changed { .. }));
        assert!(expected, "{turns} turns: {reply:?}");
        let cut = Step::PowerFailure { loss: Loss::KeepAll, again_after: None };
        machine.apply(cut).unwrap_or_else(|broken| panic!("{turns} turns: {reply:?}: {broken}"));
    }
}

/// Directories that are deleted together are unlinked concurrently, and share syncs. The `orphans` benchmark compares
/// the speed with `rm -rf`.
#[test]
fn os_15_many_orphans_are_moved_and_emptied_together() {
    const COUNT: usize = 64;
    let (mut machine, names) = many_orphans(COUNT);
    let starts = |machine: &Machine, parts: &[&str]| {
        let is_one = |line: &String| line.starts_with("start ") && parts.iter().all(|part| line.contains(part));
        machine.world.trace().iter().filter(|line| is_one(line)).count()
    };
    machine.world.keep_trace(true);
    let directories = names.iter().map(|name| (name.clone(), seen_at(&machine.world, name))).collect();
    let request = submit(&mut machine, |reply| OrphanRequest::Quarantine { directories, hold_until_ms: 1, reply });
    let replies = wait_for(&mut machine, request).expect("a turn").expect("no failure");
    let uid_of = |reply| match reply {
        Ok(QuarantineOutcome::Held(uid)) => uid,
        other => panic!("{other:?}"),
    };
    let uids: Vec<Uid> = replies.into_iter().map(uid_of).collect();
    let (moves, syncs) = (starts(&machine, &["Rename"]), starts(&machine, &["SyncDirectory"]));
    assert!(moves == COUNT && syncs <= COUNT / 8, "{syncs} syncs for {moves} moves");

    machine.world.keep_trace(false);
    machine.world.keep_trace(true);
    let purge = purge(&mut machine, &uids).expect("a turn").expect("no failure");
    assert_eq!((purge.gone.len(), purge.kept.len()), (COUNT, 0));
    let (unlinks, syncs) = (starts(&machine, &["Unlink"]), starts(&machine, &["SyncDirectory"]));
    let (mut in_flight, mut most) = (0_usize, 0);
    for line in machine.world.trace().iter().filter(|line| line.contains(" Unlink ")) {
        in_flight = if line.starts_with("start ") { in_flight + 1 } else { in_flight - 1 };
        most = most.max(in_flight);
    }
    assert!(unlinks >= COUNT && syncs <= COUNT / 4, "{syncs} syncs for {unlinks} unlinks");
    assert!((4..=128).contains(&most), "{most} unlinks in flight at once");
}

/// A store with an active log and this many orphans.
fn many_orphans(count: usize) -> (Machine, Vec<String>) {
    let mut machine = Machine::new(15, Config { manifest_bytes: 1 << 20, ..small() });
    machine.open().expect("an open");
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
    let append = Step::Append { log: 0, batches: 11, records: 1, bytes: 5_500 };
    (0..count + 2).for_each(|_| machine.run(&[append, Step::Respond]).expect("a segment"));
    machine.apply(Step::Idle).expect("all are sealed");
    let names: Vec<String> = (0..count).map(|number| format!("t0-r0-s{number}")).collect();
    let file = |name: &String| format!("{name}/data.0");
    let bytes: Vec<Vec<u8>> = names.iter().map(|name| machine.world.read_file(&file(name)).expect("there")).collect();
    let trim = Step::Operation { log: 0, op: LogOp::Trim(At::Back(1)) };
    machine.run(&[trim, Step::Respond, Step::Idle]).expect("a trim");
    names.iter().zip(&bytes).for_each(|(name, bytes)| machine.world.put_file(&file(name), bytes));
    (machine, names)
}
