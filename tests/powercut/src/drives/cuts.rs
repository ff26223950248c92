//! Power cuts of all drives at once, while they are formatted, used, drained and retired.

use super::clients::{self, Ledger, TOPIC};
use super::host::{Broker, Drive, cli};
use super::outages::change_topic;
use super::{Options, Outcome, wait_for, with_context};
use crate::clock::Clock;
use crate::cut::{Cutter, Mode};
use crate::server::lock;
use std::sync::Mutex;
use std::time::Duration;
use strandline_testkit::Random;

/// A snapshot of what was acknowledged, with each disk's event count at that time.
pub(crate) struct Snapshot<L = Ledger> {
    pub ledger: L,
    pub positions: Vec<usize>,
}

/// Drives that record their writes.
pub(crate) fn recording_drives(options: &Options) -> Outcome<Vec<Drive>> {
    let count = if options.one_drive { 1 } else { 3 };
    let drives = (0..count).map(|_| Drive::new(options.fs)).collect::<Outcome<Vec<_>>>()?;
    for drive in &drives {
        rustix::fs::syncfs(std::fs::File::open(drive.point())?)?;
        lock(&drive.disk).begin(Clock::create(&drive.temp_dir.path().join("clock"))?);
    }
    Ok(drives)
}

pub(crate) fn run(options: &Options) -> Outcome {
    if options.cuts == 0 {
        return Ok(());
    }
    let mut drives = recording_drives(options)?;
    let phases = workload(options, &drives)?;
    let records = Vec::from_iter(drives.iter().filter_map(|drive| lock(&drive.disk).end()));
    let mut cutters = Vec::from_iter(records.iter().map(|record| Cutter::new(&record.base, &record.events, false)));
    let mut random = Random::new(options.seed);
    for cut in 0..options.cuts {
        // Each phase gets the same number of cuts, evenly spread.
        let share = cut * phases.len();
        let (phase, snapshots) = &phases[share / options.cuts];
        let snapshot = &snapshots[share % options.cuts * snapshots.len() / options.cuts];
        for (number, (drive, cutter)) in drives.iter_mut().zip(&mut cutters).enumerate() {
            let position = snapshot.positions[number];
            let kept =
                if options.lying_drive && number == 1 { position.min(phases[1].1[0].positions[1]) } else { position };
            let mode = random.pick(&[Mode::Prefix, Mode::Subset, Mode::Drop]);
            drive.load(cutter.cut(kept, mode, &mut random).image)?;
        }
        check(options, &drives, &snapshot.ledger, phase)
            .map_err(|error| with_context(error, &format!("cut {cut}, while {phase}")))?;
    }
    println!(
        "{} power cuts of {:?} moments",
        options.cuts,
        Vec::from_iter(phases.iter().map(|(name, all)| (name, all.len())))
    );
    Ok(())
}

fn check(options: &Options, drives: &[Drive], ledger: &Ledger, phase: &str) -> Outcome {
    let broker = Broker::start(options, drives)?;
    clients::check(broker.address, ledger)?;
    wait_for("no problem", Duration::from_secs(10), || broker.has_no_problem()).map_err(|_| broker.health())?;
    drop(broker);
    if phase == "draining" {
        cli(options, &drives[1], &["drive", "drain", "0"])?;
        cli(options, &drives[1], &["verify"])?;
    }
    Ok(())
}

fn workload(options: &Options, drives: &[Drive]) -> Outcome<Vec<(&'static str, Vec<Snapshot>)>> {
    let ledger = &Mutex::default();
    let serve = |changes: &[(&str, bool)]| {
        let broker = Broker::start(options, drives)?;
        clients::during(broker.address, ledger, || {
            changes.iter().try_for_each(|(name, exists)| {
                std::thread::sleep(Duration::from_millis(300));
                change_topic(options, &drives[2], ledger, name, *exists)
            })
        })
    };
    let format =
        || Broker::start(options, drives).and_then(|_broker| change_topic(options, &drives[0], ledger, TOPIC, true));
    let changes = [("a", true), ("b", true), ("a", false), ("a", true), ("b", false), ("c", true), ("a", false)];
    let retire =
        || cli(options, &drives[1], &["drive", "retire", "0"]).and_then(|()| serve(&[("c", false), ("b", true)]));
    Ok(vec![
        ("formatting", sample(drives, ledger, format)?),
        ("serving", sample(drives, ledger, || serve(&changes))?),
        ("recovering", sample(drives, ledger, || serve(&changes[..5]))?),
        ("draining", sample(drives, ledger, || cli(options, &drives[0], &["drive", "drain", "0"]))?),
        ("retiring", sample(drives, ledger, retire)?),
    ])
}

/// Runs `work`, and takes a snapshot whenever the disks have advanced.
pub(crate) fn sample<L: Clone>(
    drives: &[Drive],
    ledger: &Mutex<L>,
    work: impl FnOnce() -> Outcome + Send,
) -> Outcome<Vec<Snapshot<L>>> {
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        let mut snapshots = Vec::new();
        while snapshots.is_empty() || !working.is_finished() {
            std::thread::sleep(Duration::from_millis(1));
            let ledger = lock(ledger);
            let disks = Vec::from_iter(drives.iter().map(|drive| lock(&drive.disk)));
            snapshots.push(Snapshot {
                ledger: ledger.clone(),
                positions: disks.iter().map(|disk| disk.position()).collect(),
            });
        }
        snapshots.dedup_by(|one, other| one.positions == other.positions);
        working.join().expect("no panic").map(|()| snapshots)
    })
}
