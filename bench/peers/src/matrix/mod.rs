//! Compares the automatic write route with the fixed ones and raft-engine, across drives and loads.

mod report;

use crate::engine::{Arrivals, Kind, Route};
use crate::loop_drive::FileSystem;
use crate::part::{Request, Volume};
use crate::rounds::{Plan, measure, receive, start};
use crate::smooth_drive::{SmoothDrive, Speed};
use crate::workload::{Layout, Mode, WORKLOADS};
use anyhow::{Result, bail, ensure};
use report::Cell;
pub use report::Report;
use std::path::Path;
use std::time::Duration;
use strandline_measure::Interrupt;
use strandline_measure::runner::Runner;

/// With 100 logs, the spill route is the same as the journal.
const SIDES: [(Kind, Route); 4] = [
    (Kind::Strandline, Route::Auto),
    (Kind::Strandline, Route::Journal),
    (Kind::Strandline, Route::Direct),
    (Kind::RaftEngine, Route::Auto),
];
const SPEEDS: [(&str, &str); 4] = [
    ("no-cache", "200,20000,200"),
    ("quick-flush", "200,20000,200,200"),
    ("slow-flush", "200,20000,200,1000"),
    ("volume", "250,3000,700"),
];
/// Holds all four stores at once.
const DRIVE_GIB: usize = 18;
/// In percent of the best fixed route's saturated rate.
const LOADS: [u32; 2] = [50, 20];

pub struct Drive {
    name: String,
    simulated: Option<(Speed, FileSystem)>,
}

/// The drives whose name contains one of `texts`.
pub fn select(texts: &[String]) -> Result<Vec<Drive>> {
    let mut drives = Vec::new();
    for (name, speed) in SPEEDS {
        for file_system in [FileSystem::Xfs, FileSystem::Ext4] {
            let simulated = Some((speed.parse().expect("a valid speed"), file_system));
            drives.push(Drive { name: format!("{name}-{}", file_system.name()), simulated });
        }
    }
    drives.push(Drive { name: "disk".to_owned(), simulated: None });
    for text in texts {
        ensure!(!text.is_empty() || texts.len() == 1, "the list of drives has an empty entry");
        if !drives.iter().any(|drive| drive.name.contains(text)) {
            let names = Vec::from_iter(drives.into_iter().map(|drive| drive.name));
            bail!("no drive name contains {text:?}; the drives are:\n  {}", names.join("\n  "));
        }
    }
    drives.retain(|drive| texts.iter().any(|text| drive.name.contains(text)));
    Ok(drives)
}

/// Measures each load on one drive. `disk` is a directory on the real one.
pub fn run(drive: &Drive, plan: Plan, disk: &Path, interrupt: &Interrupt) -> Result<Vec<Cell>> {
    eprintln!("matrix: measuring {}", drive.name);
    let workload = WORKLOADS.iter().find(|workload| workload.mode == Mode::Service(16)).expect("a listed workload");
    let Layout::Partitions(case) = workload.layout else { unreachable!("a service has partitions") };
    let mounted =
        drive.simulated.map(|(speed, file_system)| SmoothDrive::mount(speed, file_system, DRIVE_GIB)).transpose()?;
    let directory = tempfile::tempdir_in(mounted.as_ref().map_or(disk, SmoothDrive::path))?;
    let mut children = Vec::new();
    for (kind, route) in SIDES {
        children.push(start(kind, route, workload, plan, directory.path())?);
    }
    let mut measure_rounds = |request: Request| {
        let runner = Runner::new(plan.rounds, Duration::ZERO, interrupt);
        runner.run(SIDES.len(), |side| measure(&mut children[side], request, directory.path(), interrupt))
    };
    let mut cells = vec![Cell::new(&drive.name, 100, measure_rounds(Request::ClosedLoop(case.producers))?)];
    for percent in LOADS {
        let records_per_second = cells[0].best_fixed_rate * f64::from(percent) / 100.0;
        let rounds = measure_rounds(Request::OpenLoop(Arrivals::steady(records_per_second, percent.into())))?;
        cells.push(Cell::new(&drive.name, percent, rounds));
    }
    for mut child in children {
        child.process().stdin = None;
        receive::<Volume>(&mut child)?;
    }
    Ok(cells)
}
