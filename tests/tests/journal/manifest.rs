//! A manifest is zeroed once it is in use, and doubles before it is full. It survives a crash or an error at any point of
//! either.

use crate::fixture::*;
use crate::view::export;
use strandline::error::ManifestError;
use strandline::format::manifest::Edit;
use strandline::id::{StoreId, StoreIncarnation};
use strandline::manifest::flush_watch::FlushWatch;
use strandline::manifest::{Manifest, load};
use strandline::view::View;
use strandline::{LogId, RangeNumber, layout};
use strandline_disk::DiskError;
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimDisk, SimWorld, Times, drive};
use strandline_disk::{Access, BLOCK, Disk, Errno, Name, OpenFile, OperationKind, Wait, transfer};
use strandline_tests::harness::edits::create_store;
use strandline_tests::harness::snapshot::restored;
use strandline_tests::real::topic;

const STORE: StoreId = StoreId(1);
const INITIAL_BYTES: u64 = 64 << 10;
const COPIES: [&str; 2] = ["manifest/a", "manifest/b"];
const LOGS_PER_COMMIT: usize = 2;

fn empty_store() -> SimWorld {
    let world = world();
    create_store(&world, STORE, INITIAL_BYTES);
    world
}

/// Treats every injected fault as a failed flush.
struct Watch(SimWorld);

impl FlushWatch for Watch {
    fn failures(&self) -> u64 {
        self.0.faults_fired()
    }

    async fn failure_since(&self, seen: u64) -> Option<DiskError> {
        (self.failures() > seen).then(|| DiskError::new(OperationKind::Sync, "other", Errno::IO))
    }
}

/// A manifest without a shard.
struct Driver {
    world: SimWorld,
    disk: SimDisk,
    manifest: Manifest<SimDisk>,
    damage: Vec<String>,
    /// How many logs are acknowledged.
    logs: usize,
}

impl Driver {
    fn open(world: SimWorld) -> Driver {
        world.land_strays();
        let (disk, name) = (world.open(), Name::new(layout::MANIFEST_DIRECTORY).expect("a name"));
        let directory = drive(&disk, transfer::open_directory(&disk, &disk.root(), &name)).expect("a directory");
        let load::Loaded { manifest, damage } = drive(&disk, load::load(&disk, &directory, STORE)).expect("a manifest");
        let (logs, store_incarnation) =
            (manifest.state().logs.len(), StoreIncarnation(manifest.state().store_incarnation.0 + 1));
        let mut driver = Driver { world, disk, manifest, damage, logs };
        driver.commit(vec![Edit::Opened { store_incarnation }], &mut |_| {}).expect("a checkpoint");
        driver
    }

    fn commit(&mut self, edits: Vec<Edit>, before_turn: &mut dyn FnMut(&SimWorld)) -> Result<(), ManifestError> {
        let mut response = Box::pin(self.manifest.edits().submit(edits));
        while let Some(mut commit) = self.manifest.stage_watched(Watch(self.world.clone())).map(Box::pin) {
            loop {
                if let Some(done) = poll(&mut commit) {
                    break self.manifest.settle(done);
                }
                before_turn(&self.world);
                self.disk.turn(Wait::Event).expect("a turn");
            }
        }
        poll(&mut response).expect("a response")
    }

    fn add_logs(&mut self, before_turn: &mut dyn FnMut(&SimWorld)) -> Result<(), ManifestError> {
        let edits = (self.logs..).take(LOGS_PER_COMMIT).map(|number| Edit::LogCreated { log: log_id(number) });
        self.commit(edits.collect(), before_turn).map(|()| self.logs += LOGS_PER_COMMIT)
    }

    /// Adds logs until the manifest doubles. Returns the disk as it was before the last commit.
    fn grow(&mut self) -> Result<SimWorld, ManifestError> {
        let bytes = self.manifest.bytes();
        loop {
            let before = self.world.crash_image(1, Loss::DropAll);
            self.add_logs(&mut |_| {})?;
            if self.manifest.bytes() == 2 * bytes {
                return Ok(before);
            }
        }
    }
}

/// Checks that a crash left `logs` logs, or one commit's worth more, and that either manifest copy alone has them.
fn check_recovery(world: SimWorld, logs: usize) {
    let mut driver = Driver::open(world);
    assert_eq!(driver.damage, [""; 0]);
    assert!([logs, logs + LOGS_PER_COMMIT].contains(&driver.logs), "{} of {logs} logs", driver.logs);
    driver.add_logs(&mut |_| {}).expect("a commit");
    for copy in COPIES {
        assert_eq!(Driver::open(without(driver.world.crash_image(1, Loss::DropAll), copy)).logs, driver.logs);
    }
}

fn about_to_grow() -> SimWorld {
    Driver::open(empty_store()).grow().expect("a growth")
}

#[test]
fn a_crash_at_any_turn_of_two_growths_loses_nothing() {
    let mut original = Driver::open(empty_store());
    for bytes in [2 * INITIAL_BYTES, 4 * INITIAL_BYTES] {
        let before = original.grow().expect("a growth");
        // Every open switches between the odd and the even region.
        for world in [before.snapshot(), Driver::open(before).world] {
            let (mut driver, mut seed) = (Driver::open(world), 0);
            let logs = driver.logs;
            let grown = driver.add_logs(&mut |world| {
                seed += 1;
                crashes(world, seed).into_iter().for_each(|(_, image)| check_recovery(image, logs));
            });
            assert!(grown.is_ok() && driver.manifest.bytes() == bytes);
        }
    }
}

#[test]
fn an_error_in_any_operation_of_a_growth_loses_nothing() {
    let before = about_to_grow();
    for what in [
        FaultEffect::Errno(Errno::IO),
        FaultEffect::Errno(Errno::NOSPC),
        FaultEffect::Short,
        FaultEffect::FailedSyncDropsDevice,
    ] {
        let mut fired = 0;
        for index in 1.. {
            let mut driver = Driver::open(before.snapshot());
            let operations = driver.world.operations();
            driver.world.inject(Fault {
                when: FaultTrigger::KthOperation(index),
                what: what.clone(),
                times: Times::Once,
            });
            let result = driver.add_logs(&mut |_| {});
            if driver.world.operations() < operations + index {
                assert!(result.is_ok() && driver.manifest.bytes() > INITIAL_BYTES && fired > 5);
                break;
            }
            fired += driver.world.faults_fired();
            let [killed, _, cut] = crashes(&driver.world, index);
            [killed, cut].into_iter().for_each(|(_, image)| check_recovery(image, driver.logs));
        }
    }
}

#[test]
fn a_failed_flush_of_another_file_at_any_turn_of_a_growth_loses_nothing() {
    let before = about_to_grow();
    for failing_turn in 0.. {
        let (mut driver, mut turns) = (Driver::open(before.snapshot()), 0..);
        let (other, name) = (driver.world.open(), Name::new("other").expect("a name"));
        let file =
            drive(&other, transfer::open(&other, &other.root(), &name, OpenFile::New, Access::Auto)).expect("a file");
        inject(&driver.world, OperationKind::Sync, "other", FaultEffect::FailedSyncDropsDevice, Times::Once);
        let grown = driver.add_logs(&mut |_| {
            if turns.next() == Some(failing_turn) {
                drive(&other, transfer::sync(&other, &file)).expect_err("the flush fails");
            }
        });
        assert!(grown.is_ok() && driver.manifest.bytes() > INITIAL_BYTES);
        if driver.world.faults_fired() == 0 {
            break;
        }
        check_recovery(driver.world.crash_image(1, Loss::DropAll), driver.logs);
    }
}

#[test]
fn a_copy_that_missed_the_last_write_of_two_growths_does_not_set_the_size() {
    for copy in COPIES {
        let mut driver = Driver::open(empty_store());
        let old = driver.world.read_file(copy).expect("a copy");
        driver.grow().and_then(|_| driver.grow()).expect("two growths");
        driver.world.stale(copy, 0, &old[..BLOCK]);
        check_recovery(driver.world.crash_image(1, Loss::DropAll), driver.logs);
    }
}

#[test]
fn growth_on_a_full_disk_takes_no_space_and_is_retried() {
    let mut driver = Driver::open(empty_store());
    driver.world.set_capacity(3 * INITIAL_BYTES + INITIAL_BYTES / 2); // Enough for one copy to grow.
    let free = driver.world.free_bytes();
    assert!(matches!(driver.grow(), Err(ManifestError::Full { .. })));
    assert_eq!(driver.world.free_bytes(), free);
    assert_eq!(Driver::open(driver.world.crash_image(1, Loss::DropAll)).logs, driver.logs);
    driver.world.set_capacity(u64::MAX);
    driver.world.let_pass(2_000);
    driver.grow().expect("a growth");
    check_recovery(driver.world.crash_image(1, Loss::DropAll), driver.logs);
}

#[test]
fn a_store_that_outgrew_its_manifest_can_be_viewed_and_snapshotted() {
    let logs: Vec<_> = (0..12).collect();
    let mut sim = Sim::open(about_to_grow(), small_journal(config()), vec![History::default(); logs.len()]);
    sim.commit(&logs, 2);
    assert!(sim.machine.snapshot("backup", &logs).expect("turns").expect("a snapshot").is_empty());
    for world in [sim.power_cut(), restored(&sim.world, "backup").expect("a snapshot")] {
        assert!(world.read_file(COPIES[0]).is_some_and(|copy| copy.len() as u64 > INITIAL_BYTES));
        let root = export(&world);
        let overview = View::open(root.path()).and_then(|view| view.read()).expect("a manifest");
        assert_eq!(
            (overview.logs.iter().flat_map(|log| &log.segments).count(), overview.damage.len()),
            (logs.len(), 0)
        );
        sim.reopen(world).check().expect("nothing is lost");
    }
}

fn log_id(number: usize) -> LogId {
    LogId { topic: topic(format!("{number:0150}")), partition: RangeNumber::default() }
}

/// A manifest with space to spare, and `logs` logs.
fn large(bytes: u64, logs: usize) -> Driver {
    let world = world();
    create_store(&world, STORE, bytes);
    let mut driver = Driver { logs, ..Driver::open(world) };
    driver
        .commit((0..logs).map(|number| Edit::LogCreated { log: log_id(number) }).collect(), &mut |_| {})
        .expect("a commit");
    driver
}

#[test]
fn edits_are_acknowledged_during_a_checkpoint_and_survive_a_crash_at_any_turn() {
    let (mut driver, mut seed) = (large(512 << 10, 120), 0);
    let mut finished = driver.manifest.request_checkpoint();
    let mut checkpoint = Box::pin(driver.manifest.stage().expect("a checkpoint"));
    while poll(&mut finished).is_none() {
        poll(&mut checkpoint).into_iter().for_each(|done| driver.manifest.settle(done));
        let logs = driver.logs;
        driver
            .add_logs(&mut |world| {
                seed += 1;
                crashes(world, seed).into_iter().for_each(|(_, image)| check_recovery(image, logs));
            })
            .expect("a commit");
    }
    assert!(driver.logs >= 120 + 3 * LOGS_PER_COMMIT, "edits waited for the checkpoint");
    check_recovery(driver.world.crash_image(1, Loss::DropAll), driver.logs);
}

#[test]
fn an_abandoned_checkpoint_leaves_no_frames_after_a_shorter_one() {
    let mut driver = large(1 << 20, 250);
    drop(driver.manifest.request_checkpoint());
    let _never_settled = drive(&driver.disk, driver.manifest.stage().expect("a checkpoint"));
    driver
        .commit((10..250).map(|number| Edit::LogDeleted { log: log_id(number) }).collect(), &mut |_| {})
        .expect("a commit");
    check_recovery(driver.world.crash_image(1, Loss::DropAll), 10);
}

/// Large enough to be created without its zeros.
const UNWRITTEN_BYTES: u64 = 512 << 10;

impl Driver {
    fn is_fully_written(&self) -> bool {
        COPIES.iter().all(|copy| self.world.is_anchored(copy, 0, self.manifest.bytes() as usize))
    }

    /// Adds logs until both copies are fully written. Stops at the first error.
    fn fill(&mut self, before_turn: &mut dyn FnMut(&SimWorld, usize)) -> Result<(), ManifestError> {
        assert!(!self.is_fully_written(), "an open has zeroed the manifest");
        while !self.is_fully_written() {
            let logs = self.logs;
            assert!(logs < 100, "the manifest is never zeroed");
            self.add_logs(&mut |world| before_turn(world, logs))?;
        }
        Ok(())
    }
}

#[test]
fn a_new_manifest_takes_edits_on_a_full_disk_and_is_not_zeroed_there() {
    let mut driver = large(UNWRITTEN_BYTES, 0);
    driver.world.set_capacity(driver.world.files().iter().map(|(_, bytes)| bytes).sum());
    assert_eq!(driver.world.free_bytes(), 0);
    while driver.logs < 100 {
        driver.add_logs(&mut |_| {}).expect("edits need no space");
    }
    assert!(!driver.is_fully_written());
    check_recovery(driver.world.crash_image(1, Loss::DropAll), driver.logs);
}

#[test]
fn the_first_header_of_a_new_manifest_is_written_before_its_first_open() {
    let world = world();
    create_store(&world, STORE, UNWRITTEN_BYTES);
    for copy in COPIES {
        assert!(world.is_anchored(copy, 0, BLOCK) && !world.is_anchored(copy, BLOCK as u64, BLOCK));
    }
}

#[test]
fn a_manifest_that_grows_before_it_is_zeroed_ends_up_fully_written() {
    let mut driver = large(UNWRITTEN_BYTES, 1_500);
    assert!(driver.manifest.bytes() > UNWRITTEN_BYTES && driver.is_fully_written());
    driver.add_logs(&mut |_| {}).expect("a commit");
    check_recovery(driver.world.crash_image(1, Loss::DropAll), driver.logs);
}

#[test]
fn a_crash_at_any_turn_while_a_manifest_is_zeroed_loses_nothing() {
    let mut seed = 0;
    let filled = large(UNWRITTEN_BYTES, 0).fill(&mut |world, logs| {
        seed += 1;
        for (_, image) in crashes(world, seed) {
            check_recovery(image, logs);
        }
    });
    filled.expect("every commit");
}

#[test]
fn an_error_in_any_operation_while_a_manifest_is_zeroed_loses_nothing() {
    for what in [FaultEffect::Errno(Errno::IO), FaultEffect::Errno(Errno::NOSPC), FaultEffect::FailedSyncDropsDevice] {
        for index in 1.. {
            let mut driver = large(UNWRITTEN_BYTES, 0);
            let operations = driver.world.operations();
            let when = FaultTrigger::KthOperation(index);
            driver.world.inject(Fault { when, what: what.clone(), times: Times::Once });
            // This crosses the threshold of the first region, and so does little else.
            let edits = (0..30).map(|number| Edit::LogCreated { log: log_id(number) });
            let result = driver.commit(edits.collect(), &mut |_| {});
            if driver.world.faults_fired() == 0 && driver.world.operations() < operations + index {
                assert!(result.is_ok() && driver.world.is_anchored(COPIES[1], UNWRITTEN_BYTES - BLOCK as u64, BLOCK));
                break;
            }
            if result.is_ok() {
                check_recovery(driver.world.crash_image(index, Loss::DropAll), 30);
            }
        }
    }
}

#[test]
fn the_next_open_goes_on_to_zero_a_manifest() {
    let half_written = large(UNWRITTEN_BYTES, 30);
    let mut driver = Driver::open(half_written.world.crash_image(1, Loss::DropAll));
    driver.fill(&mut |_, _| {}).expect("every commit");
    check_recovery(driver.world.crash_image(1, Loss::DropAll), driver.logs);
}

#[test]
fn frames_after_a_long_run_of_zeros_show_that_a_copy_is_damaged() {
    let mut driver = large(8 << 20, 4_000);
    driver.add_logs(&mut |_| {}).expect("a commit");
    let world = driver.world.crash_image(1, Loss::DropAll);
    for region in [0, driver.manifest.bytes() / 2] {
        world.stale(COPIES[0], region + BLOCK as u64, &vec![0; 512 << 10]);
    }
    let reopened = Driver::open(world);
    assert_eq!(reopened.logs, driver.logs);
    assert!(
        reopened.damage.first().is_some_and(|damage| damage.contains("manifest/a is damaged")),
        "{:?}",
        reopened.damage
    );
}

#[test]
fn a_group_of_edits_may_be_larger_than_a_frame() {
    let mut driver = large(4 << 20, 1);
    let trims = (1..=7_000).map(|start| Edit::StartOffset {
        log: log_id(0),
        start: strandline::Offset(start),
        epoch: Default::default(),
    });
    driver.commit(trims.collect(), &mut |_| {}).expect("a commit");
    let reopened = Driver::open(driver.world.crash_image(1, Loss::DropAll));
    assert_eq!(reopened.manifest.state().logs[&log_id(0)].start.0, 7_000);
}
