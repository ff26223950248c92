//! Merging segments preserves a log's contents, under concurrent operations and crashes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use strandline::config::Config;
use strandline::format::batch::BatchHeader;
use strandline::id::Cleaned;
use strandline::{CompactionFilter, Merge, StoredRecord};
use strandline_disk::sim::Loss;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Times};
use strandline_disk::{Errno, OperationKind};
use strandline_tests::harness::checker;
use strandline_tests::harness::files::Disk;
use strandline_tests::harness::images::crash_at_every_turn;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::seeds::{for_each_seed, outcome};
use strandline_tests::harness::{At, Checked, LogOp, Machine, Step};
use strandline_tests::tiers::tables;

const MERGE: Step = Step::Merge { log: 0, place: 0, count: 3 };
const APPEND: Step = Step::Append { log: 0, batches: 2, records: 2, bytes: 900 };

/// A log with five sealed segments and an active one.
fn sealed(seed: u64, config: Config) -> Checked<Machine> {
    let mut machine = Machine::new(seed, config);
    machine.open()?;
    machine.run(&[Step::OpenLog(0), Step::Respond])?;
    for _ in 0..5 {
        machine.run(&[
            APPEND,
            Step::Respond,
            Step::Operation { log: 0, op: LogOp::Seal },
            Step::Respond,
            Step::Idle,
        ])?;
    }
    machine.run(&[APPEND, Step::Respond, Step::Idle])?;
    Ok(machine)
}

fn segments(machine: &Machine) -> usize {
    Disk::inspect(&machine.world, &machine.config).expect("a manifest").segments().len()
}

#[test]
fn segments_merge_and_the_released_files_are_removed() {
    let mut machine = sealed(1, small()).expect("segments");
    let before = segments(&machine);
    machine.run(&[MERGE, Step::Respond, Step::Idle]).expect("merged");
    let swapped = machine.running().compacted.clone();
    assert_eq!(swapped.len(), 1);
    assert!(swapped[0].bytes_after <= swapped[0].bytes_before, "{swapped:?}");
    assert_eq!(segments(&machine), before - 2);
    // This signals to an older release that offsets may have gaps.
    assert_eq!(machine.info(0).expect("a response").expect("statistics").cleaned, Some(Cleaned::default()));
    // A merged segment can be merged again.
    machine.run(&[MERGE, Step::Respond, Step::Idle]).expect("merged again");
    assert_eq!((segments(&machine), machine.running().compacted.len()), (before - 4, 2));
    let disk = Disk::inspect(&machine.world, &machine.config).expect("a manifest");
    checker::released_files_are_removed(&disk).expect("all of it is gone");
    machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None }).expect("all of it is there");
}

fn crash_everywhere(seed: u64, config: Config, script: &[Step]) -> Checked<usize> {
    let count = Rc::new(Cell::new(0));
    outcome(|| {
        let mut machine = sealed(seed, config)?;
        machine.observer = Some(crash_at_every_turn(machine.config.clone(), 2, count.clone()));
        machine.run(script)?;
        machine.observer = None;
        machine.run(&[Step::Respond, Step::PowerFailure { loss: Loss::DropAll, again_after: None }])
    })?;
    Ok(count.get())
}

#[test]
fn cp_08_a_crash_at_any_turn_leaves_the_old_segments_or_the_new_one() {
    let count = crash_everywhere(2, small(), &[MERGE, Step::Respond, APPEND, Step::Respond, Step::Idle]);
    assert!(count.as_ref().is_ok_and(|count| *count > 20), "{count:?}");
}

/// The data files of the first two segments, as `segment.generation`.
fn names(paths: impl IntoIterator<Item = String>) -> String {
    let name = |path: String| {
        let (segment, generation) = path.strip_prefix("t0-r0-s")?.split_once("/data.")?;
        ["0", "1"].contains(&segment).then(|| format!("{segment}.{generation}"))
    };
    let mut names: Vec<String> = paths.into_iter().filter_map(name).collect();
    names.sort();
    names.join(" ")
}

/// Cuts the power at every turn of a merge. Records the files on disk, in the manifest, and left after the next open.
#[test]
fn cp_08_every_combination_of_names_that_a_crash_leaves_has_one_outcome() {
    let found = Rc::new(RefCell::new(BTreeMap::<(String, String), BTreeSet<String>>::new()));
    for seed in 0..8 {
        let run = outcome(|| {
            let mut machine = sealed(seed, Config { spare_bytes_max: 0, ..small() })?;
            let (config, found, mut turn) = (machine.config.clone(), found.clone(), 0);
            machine.observer = Some(Box::new(move |world, model| {
                turn += 1;
                for loss in [Loss::DropAll, Loss::KeepAll, Loss::Random] {
                    let image = world.crash_image(seed << 32 | turn, loss);
                    let known = Disk::inspect(&image, &config)?
                        .segments()
                        .iter()
                        .map(|segment| segment.path.clone())
                        .collect::<Vec<_>>();
                    // Removal goes oldest first, so the opposite order has to be made here.
                    if seed % 2 == 1
                        && names(known.clone()) == "0.1"
                        && names(image.files().into_iter().map(|(path, _)| path)) == "0.0 0.1 1.0"
                    {
                        image.remove_file("t0-r0-s1/data.0");
                    }
                    let state = (names(image.files().into_iter().map(|(path, _)| path)), names(known));
                    let mut model = model.clone();
                    model.power_failed();
                    let mut machine = Machine::on(image, config.clone(), model);
                    machine.open()?;
                    machine.apply(Step::Idle)?;
                    let left = names(machine.world.files().into_iter().map(|(path, _)| path));
                    found.borrow_mut().entry(state).or_default().insert(left);
                }
                Ok(())
            }));
            machine.run(&[Step::Merge { log: 0, place: 0, count: 2 }, Step::Respond, Step::Idle])
        });
        run.unwrap_or_else(|text| panic!("seed {seed}: {text}"));
    }
    // The files on disk, those in the manifest, and those that remain.
    let one_outcome = [
        ("0.0 0.1", "0.1", "0.1"),
        ("0.0 0.1 1.0", "0.0 1.0", "0.0 1.0"),
        ("0.0 0.1 1.0", "0.1", "0.1"),
        ("0.0 1.0", "0.0 1.0", "0.0 1.0"),
        ("0.1", "0.1", "0.1"),
        ("0.1 1.0", "0.1", "0.1"),
    ];
    let one_outcome = one_outcome
        .map(|(there, known, stays)| ((there.to_owned(), known.to_owned()), BTreeSet::from([stays.to_owned()])));
    assert_eq!(found.take(), BTreeMap::from(one_outcome));
}

#[test]
fn dl_07_operations_during_a_merge_complete_and_lose_nothing_else() {
    let operations = [
        LogOp::Truncate(At::PerMille(300)),
        LogOp::Truncate(At::Back(1)),
        LogOp::Trim(At::PerMille(350)),
        LogOp::Trim(At::Back(0)),
        LogOp::Seal,
        LogOp::Delete,
    ];
    let mut merged = 0;
    for op in operations {
        for turns in 0..60 {
            let run = outcome(|| {
                let mut machine = sealed(3, small())?;
                machine.run(&[MERGE, Step::Turn(turns), Step::Operation { log: 0, op }, APPEND, Step::Respond])?;
                merged += machine.running().compacted.len();
                machine.run(&[MERGE, Step::Respond, Step::Idle])?;
                let disk = Disk::inspect(&machine.world, &machine.config)?;
                checker::released_files_are_removed(&disk)?;
                machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })
            });
            run.unwrap_or_else(|text| panic!("{op:?} after {turns} turns: {text}"));
        }
    }
    assert!((20..350).contains(&merged), "{merged} were swapped before the verb: the test proves nothing");
}

/// The machine checks each response against the model.
#[test]
fn reads_return_the_same_data_before_during_and_after_a_merge() {
    let (mut early, mut late) = (0, 0);
    for turns in 0..60 {
        let run = outcome(|| {
            let mut machine = sealed(11, small())?;
            machine.apply(MERGE)?;
            // One read begins in each of the segments, and others while those are under way.
            for per_mille in (0..500).step_by(100) {
                machine.run(&[Step::Read { log: 0, per_mille, bytes: 8 << 10 }, Step::Turn(turns / 5)])?;
            }
            let swapped = machine.running().compacted.len();
            (early, late) = (early + usize::from(swapped == 0), late + swapped);
            machine.run(&[Step::Respond, Step::Read { log: 0, per_mille: 0, bytes: 64 << 10 }, Step::Respond])
        });
        run.unwrap_or_else(|text| panic!("{turns} turns: {text}"));
    }
    assert!(early > 10 && late > 10, "{early} read before the swap, {late} behind it: the test proves nothing");
}

/// The remover stops before the shards do. A segment that was merged just then must still be truncated.
#[test]
fn a_segment_merged_while_the_store_closes_is_still_truncated() {
    for turns in 0..80 {
        let run = outcome(|| {
            let mut machine = sealed(5, small())?;
            let cut = Step::Operation { log: 0, op: LogOp::Truncate(At::PerMille(100)) };
            machine.run(&[MERGE, Step::Turn(turns), cut, Step::Reopen, APPEND, Step::Respond])
        });
        run.unwrap_or_else(|text| panic!("after {turns} turns: {text}"));
    }
}

/// A compaction filter that drops every record on its first pass, and keeps every record on the rewrite.
#[derive(Default)]
struct DropThenKeep {
    passes: usize,
}

impl CompactionFilter for DropThenKeep {
    fn begin(&mut self, _: &BatchHeader, _: bool) {}

    fn keeps(&mut self, _: &StoredRecord<'_>) -> bool {
        self.passes > 1
    }

    fn restart(&mut self) {
        self.passes += 1;
    }
}

/// Both rewrite the first segment, and neither may use the other's output file.
#[test]
fn a_truncation_and_a_compaction_that_want_the_same_segment_get_files_of_their_own() {
    let mut merged = 0;
    for turns in 0..120 {
        let run = outcome(|| {
            let mut machine = sealed(4, small())?;
            machine.submit_compaction(
                0,
                (0, 2),
                Arc::new(antidote::Mutex::new(DropThenKeep::default())),
                Merge::IfSomethingGoes,
            );
            machine.run(&[Step::Turn(turns), Step::Operation { log: 0, op: LogOp::Truncate(At::PerMille(100)) }])?;
            machine.run(&[Step::Respond, APPEND, Step::Respond, Step::Idle])?;
            merged += machine.running().compacted.len();
            let disk = Disk::inspect(&machine.world, &machine.config)?;
            checker::released_files_are_removed(&disk)?;
            machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None })
        });
        run.unwrap_or_else(|text| panic!("after {turns} turns: {text}"));
    }
    assert!((1..120).contains(&merged), "{merged} were swapped before the truncation: the test proves nothing");
}

#[test]
fn leftovers_of_a_truncation_that_hit_enospc_do_not_block_compaction() {
    let mut machine = sealed(5, small()).expect("segments");
    machine.tolerant = true;
    let truncate = Step::Operation { log: 0, op: LogOp::Truncate(At::PerMille(100)) };
    machine.world.inject(Fault {
        when: FaultTrigger::Kind(OperationKind::Allocate),
        what: FaultEffect::Errno(Errno::NOSPC),
        times: Times::Once,
    });
    machine.run(&[truncate, Step::Respond]).expect("refused");
    machine.tolerant = false;
    machine.run(&[MERGE, Step::Respond, Step::Idle]).expect("merged");
    assert_eq!(machine.running().compacted.len(), 1);
    let disk = Disk::inspect(&machine.world, &machine.config).expect("a manifest");
    checker::released_files_are_removed(&disk).expect("all of it is gone");
}

/// Three sealed segments whose replacement is allocated in several steps.
fn large() -> Machine {
    let mut machine = Machine::new(7, Config { segment_bytes: 1 << 20, free_soft_bytes: Some(1 << 20), ..small() });
    machine.open().expect("a store");
    machine.run(&[Step::OpenLog(0), Step::Respond]).expect("a log");
    let append = Step::Append { log: 0, batches: 45, records: 1, bytes: 5_000 };
    for _ in 0..3 {
        let seal = Step::Operation { log: 0, op: LogOp::Seal };
        machine.run(&[append, Step::Respond, seal, Step::Respond, Step::Idle]).expect("a segment");
    }
    machine.run(&[APPEND, Step::Respond, Step::Idle]).expect("an active segment");
    machine
}

#[test]
fn a_replacement_that_cannot_grow_is_written_without_preallocation_or_discarded() {
    for (errno, merges) in [(Errno::NOSPC, 1), (Errno::IO, 0)] {
        let mut machine = large();
        machine.tolerant = merges == 0;
        machine.world.inject(Fault {
            when: FaultTrigger::KthOf(OperationKind::Allocate, 2),
            what: FaultEffect::Errno(errno),
            times: Times::Once,
        });
        machine.run(&[MERGE, Step::Respond, Step::Idle]).expect("a response");
        assert_eq!((machine.world.faults_fired(), machine.running().compacted.len()), (1, merges));
        let disk = Disk::inspect(&machine.world, &machine.config).expect("a manifest");
        checker::released_files_are_removed(&disk).expect("no leftovers");
        machine.apply(Step::PowerFailure { loss: Loss::DropAll, again_after: None }).expect("no loss");
    }
}

#[test]
fn a_crash_while_a_replacement_grows_loses_nothing() {
    let mut machine = large();
    let count = Rc::new(Cell::new(0));
    machine.observer = Some(crash_at_every_turn(machine.config.clone(), 1, count.clone()));
    machine.run(&[MERGE, Step::Respond]).expect("no loss");
    assert!(count.get() > 20, "{count:?}");
}

/// Random histories of a keyed log, compacted as the sweeper does it, with crashes in the middle of passes.
#[test]
fn cp_06_the_newest_value_of_every_key_survives_and_a_deleted_key_stays_deleted() {
    for_each_seed(60, |seed| tables::run(seed, tables::FULL).map(drop));
}
