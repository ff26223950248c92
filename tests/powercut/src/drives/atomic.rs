//! Power cuts during atomic writes. After some cuts, a node with three drives first runs with one of them missing.

use super::cuts::{Snapshot, recording_drives, sample};
use super::host::Drive;
use super::transfers::{Acknowledged, Transfers, WRITERS, disturb};
use super::{Options, Outcome, Violation};
use crate::cut::{Cutter, Mode};
use crate::server::lock;
use std::sync::Mutex;
use strandline_embed::Strandline;
use strandline_testkit::Random;

/// The number of writes per writer.
const WRITES: u64 = 150;

/// Opens the node. Once the drives are formatted, any one of them is enough to find the others.
pub(crate) fn open(drives: &[&Drive]) -> Outcome<Strandline> {
    let builder = Strandline::builder(drives[0].root()).options(|options| options.journal_bytes(512 << 10));
    let builder = builder.configure(|config| {
        config.segment_bytes = 256 << 10;
        config.batch_bytes_max = 16 << 10;
        config.commit_bytes_max = 64 << 10;
        config.manifest_bytes = 512 << 10;
    });
    Ok(drives[1..].iter().fold(builder, |builder, drive| builder.drive(drive.root())).open()?)
}

/// Runs all writers, and returns the moments at which the power can be cut.
pub(crate) fn write_all(drives: &[Drive], transfers: &Transfers, writes: u64) -> Outcome<Vec<Snapshot<Acknowledged>>> {
    let ledger = Mutex::new(Acknowledged::default());
    let write = |writer: usize| {
        (1..=writes).try_for_each(|number| transfers.write(writer, number).map(|()| lock(&ledger)[writer] = number))
    };
    sample(drives, &ledger, || {
        std::thread::scope(|scope| {
            let writers = Vec::from_iter((0..WRITERS).map(|writer| scope.spawn(move || write(writer))));
            Ok(writers.into_iter().try_for_each(|writer| writer.join().expect("no panic"))?)
        })
    })
}

/// Mounts the drives as a cut leaves them, and returns what was acknowledged by then.
pub(crate) fn load_cut(
    options: &Options,
    drives: &mut [Drive],
    cutters: &mut [Cutter<'_>],
    snapshots: &[Snapshot<Acknowledged>],
    cut: usize,
    random: &mut Random,
) -> Outcome<Acknowledged> {
    let snapshot = &snapshots[cut * snapshots.len() / options.cuts];
    let lying = options.lying_drive.then_some(drives.len() / 2);
    for (number, (drive, cutter)) in drives.iter_mut().zip(cutters).enumerate() {
        let kept = if lying == Some(number) { &snapshots[snapshots.len() / 4] } else { snapshot };
        let mode = random.pick(&[Mode::Prefix, Mode::Subset, Mode::Drop]);
        drive.load(cutter.cut(snapshot.positions[number].min(kept.positions[number]), mode, random).image)?;
    }
    Ok(snapshot.ledger)
}

pub(crate) fn run(options: &Options) -> Outcome {
    let mut drives = recording_drives(options)?;
    let store = open(&Vec::from_iter(&drives))?;
    let transfers = Transfers::open(&store)?;
    let snapshots = write_all(&drives, &transfers, WRITES)?;
    store.close()?;
    let records = Vec::from_iter(drives.iter().filter_map(|drive| lock(&drive.disk).end()));
    let mut cutters = Vec::from_iter(records.iter().map(|record| Cutter::new(&record.base, &record.events, false)));
    let mut random = Random::new(options.seed);
    let mut completed = 0;
    let mut blocked = 0;
    for cut in 0..options.cuts {
        let acknowledged = load_cut(options, &mut drives, &mut cutters, &snapshots, cut, &mut random)?;
        let mut check = || -> Outcome {
            if random.one_in(3) && !options.lying_drive && !options.one_drive {
                blocked += usize::from(run_without(&drives, random.below(3))? > 0);
            }
            let store = open(&Vec::from_iter(&drives))?;
            let stored = Transfers::open(&store)?.check(&acknowledged)?;
            completed += usize::from(stored[..WRITERS - 1] != acknowledged[..WRITERS - 1]);
            Ok(store.close()?)
        };
        check().map_err(|error| Violation(format!("cut {cut}, with {acknowledged:?} acknowledged: {error}")))?;
    }
    let cuts = options.cuts;
    println!(
        "{cuts} power cuts of {} moments: {completed} kept a write in flight, and {blocked} blocked logs while a drive was away",
        snapshots.len()
    );
    Ok(())
}

/// Runs the node without drive `away`, and returns how many logs refused an append.
fn run_without(drives: &[Drive], away: usize) -> Outcome<usize> {
    let aside = drives[away].point().join("away");
    std::fs::rename(drives[away].root(), &aside)?;
    let store = open(&[&drives[(away + 1) % drives.len()]])?;
    let refused = disturb(&store);
    store.close()?;
    Ok(std::fs::rename(aside, drives[away].root()).map(|()| refused)?)
}
