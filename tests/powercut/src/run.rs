//! Records the disk traces of workloads, and checks power cuts at points of each trace.

use crate::child::{self, ChildSpec, Outcome};
use crate::clock::Clock;
use crate::content::ALL;
use crate::cut::{CutResult, Cutter, Event, MODES, Mode};
use crate::disk::{Disk, Recorded};
use crate::error::{RunError, system};
use crate::fuse;
use crate::history::allowed_states;
use crate::image::Image;
use crate::job::{CheckResult, Job, SecondCut, Task, WorkResult, format_violations, save};
use crate::mounted::{Device, FileSystem};
use crate::mover;
use crate::operation::{OPERATIONS, Operation, Span};
use crate::options::Options;
use crate::report::{Counts, Report};
use crate::server::{DiskServer, lock};
use crate::shape::{Io, Shape, Sync};
use serde::Deserialize;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline_measure::Interrupt;
use strandline_testkit::Random;
use strandline_testkit::child::NOBODY;
use strandline_tests::tiers::promise::{Broken, Promise};
use tempfile::TempDir;

const WORKLOAD_MS_MAX: u64 = 10_000;

/// A job that runs longer than this is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// The field order is the drop order: the server must unmount before its directory is removed.
pub(crate) struct Run<'a> {
    options: &'a Options,
    interrupt: Interrupt,
    report: Report,
    server: DiskServer,
    temp_dir: TempDir,
}

/// The disk's trace during the recovery from a cut.
struct Recovery {
    recorded: Recorded,
    /// The leading events that came from `e2fsck`. It is not crash-safe, so a second cut comes after them.
    repair_events: u64,
}

/// A workload that was recorded.
struct Work {
    shape: Shape,
    recorded: Recorded,
    worked: WorkResult,
}

#[derive(Clone, Copy, Debug)]
struct PlannedCut {
    number: u64,
    position: usize,
    mode: Mode,
}

/// One in this many recoveries is cut too.
const SECOND_CUT_ONE_IN: u64 = 3;

/// A run that has not interrupted every operation continues, up to this multiple of the requested cuts.
const EXTENSION_MAX: u64 = 8;

impl<'a> Run<'a> {
    /// Serves disks from an in-memory temporary directory. Fails without FUSE or permission to mount.
    pub(crate) fn new(options: &'a Options, interrupt: Interrupt) -> Result<Run<'a>, RunError> {
        let temp_dir = fuse::temp_dir().map_err(system("a temporary directory"))?;
        for name in ["disks", "mounted"] {
            std::fs::create_dir(temp_dir.path().join(name)).map_err(system("a directory to mount at"))?;
        }
        let server =
            DiskServer::start(&temp_dir.path().join("disks")).map_err(system("mounting FUSE: this needs root"))?;
        let mut report = Report::new(options.fs, options.seed.unwrap_or(1), options.sabotage);
        if matches!(options.sync, Some(Sync::Dsync | Sync::File)) {
            report.operations.remove(&Operation::Checkpoint); // These use no journal.
        }
        if options.sabotage.is_some() {
            report.operations.retain(|operation, _| ![Operation::Tier, Operation::Repair].contains(operation));
        }
        Ok(Run { options, interrupt, report, server, temp_dir })
    }

    /// Runs the requested cuts. Violations are part of the report, not errors.
    pub(crate) fn run(mut self) -> Result<Report, RunError> {
        let since = Instant::now();
        let until = self.options.seconds.map(|seconds| since + Duration::from_secs(seconds));
        let cuts_max = |report: &Report| match report.lacks_coverage() && report.violations.is_empty() {
            true => self.options.cuts.saturating_mul(EXTENSION_MAX),
            false => self.options.cuts,
        };
        let is_over = |report: &Report| {
            let late = until.is_some_and(|until| Instant::now() >= until);
            let found = self.options.expect_violation && !report.violations.is_empty();
            late || found || report.total.cuts >= cuts_max(report)
        };
        let mut number = 0;
        while !is_over(&self.report) {
            let work = self.work(shape(self.options, number))?;
            let cuts = self.options.cuts_each.min(cuts_max(&self.report) - self.report.total.cuts);
            for strict in [false, true] {
                let mut cutter = Cutter::new(&work.recorded.base, &work.recorded.events, strict);
                for planned in
                    plan_cuts(&work, self.options.mode, cuts).iter().filter(|w| (w.mode == Mode::Strict) == strict)
                {
                    if is_over(&self.report) {
                        break;
                    }
                    let mut random = Random::salted(work.shape.seed, planned.number + 1_000);
                    let left = cutter.cut(planned.position, planned.mode, &mut random);
                    self.cut(&work, *planned, left)?;
                }
            }
            number += 1;
        }
        self.report.took_ms = since.elapsed().as_millis() as u64;
        Ok(self.report)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.temp_dir.path().join(name)
    }

    fn job(&self, shape: Shape, task: Task) -> Job {
        let (root, clock, result_path) = (self.path("mounted/store"), self.path("clock"), self.path("answer"));
        Job { root, clock, result_path, shape, task }
    }

    fn send<T: for<'b> Deserialize<'b>>(&self, job: &Job) -> Result<Outcome<T>, RunError> {
        let (result_path, temp_dir) = (job.result_path.as_path(), self.temp_dir.path());
        give_to_nobody(temp_dir)?;
        give_to_nobody(&job.clock)?;
        let spec = ChildSpec { arguments: &[], result_path, temp_dir, limit: HANG_TIMEOUT, release: &|| {} };
        child::run(job, &spec, &self.interrupt)
    }

    /// Creates a file system, runs a workload on it, and returns the disk's trace.
    fn work(&mut self, shape: Shape) -> Result<Work, RunError> {
        self.interrupt.check().or(Err(RunError::Interrupted))?;
        let (number, file, disk) = self.server.start_serving(Disk::new(Image::new(self.options.fs.disk_bytes())));
        let device = Device::attach(&file)?;
        device.format(self.options.fs)?;
        let mounted = device.mount(self.options.fs, &self.path("mounted"))?;
        give_to_nobody(&self.path("mounted"))?;
        crate::mounted::run("sync", &["--file-system", &self.path("mounted").to_string_lossy()])?;
        lock(&disk).begin(Clock::create(&self.path("clock")).map_err(system("the clock"))?);
        self.server.delay_one_in(if shape.seed.is_multiple_of(3) { 0 } else { 6 });
        let task = Task::Work { bytes_max: self.options.write_mb << 20, time_ms: WORKLOAD_MS_MAX };
        let job = self.job(shape, task);
        let work = || self.send::<Result<WorkResult, String>>(&job);
        let (outcome, moves) =
            if shape.has_mover() { mover::beside(self.options.fs, &job.root, shape.seed, work) } else { (work(), 0) };
        self.report.moves += moves;
        let recorded = lock(&disk).end();
        self.server.delay_one_in(0);
        drop(mounted);
        self.server.stop_serving(number);
        let worked = match outcome? {
            Outcome::Finished(Ok(worked)) => worked,
            Outcome::Finished(Err(why)) | Outcome::Died(why) => {
                return Err(RunError::Workload(format!("{why} (seed {}, {shape:?})", shape.seed)));
            }
        };
        self.report.workloads += 1;
        self.report.barriers += worked.barriers;
        self.report.laps += worked.laps;
        for (operation, done) in &worked.done {
            self.report.operations.entry(*operation).and_modify(|exercised| exercised.done += done);
        }
        let recorded = recorded.ok_or_else(|| RunError::Workload("its disk kept no record".to_owned()))?;
        Ok(Work { shape, recorded, worked })
    }

    /// Checks the image from one cut.
    fn cut(&mut self, work: &Work, planned: PlannedCut, left: CutResult) -> Result<(), RunError> {
        self.interrupt.check().or(Err(RunError::Interrupted))?;
        let (checked, recovery) = self.check(work, planned, &left, None)?;
        let whole = checked.violations.is_empty() && !checked.refused;
        if !checked.refused {
            self.report.count_interrupted(&work.worked.spans, planned.position as u64);
        }
        self.note(work, planned, &left, &checked)?;
        if whole && planned.number.is_multiple_of(SECOND_CUT_ONE_IN) {
            self.cut_again(work, planned, &recovery, checked)?;
        }
        Ok(())
    }

    /// Cuts the power again during a recovery.
    fn cut_again(
        &mut self,
        work: &Work,
        planned: PlannedCut,
        recovery: &Recovery,
        checked: CheckResult,
    ) -> Result<(), RunError> {
        let mut random = Random::salted(work.shape.seed, planned.number + 2_000);
        let (before, first) = (&recovery.recorded, recovery.repair_events);
        let position = first + random.below_u64(before.events.len() as u64 + 1 - first);
        let mut cutter = Cutter::new(&before.base, &before.events, planned.mode == Mode::Strict);
        let left = cutter.cut(position as usize, planned.mode, &mut random);
        let (mut checked, _) = self.check(work, planned, &left, Some(SecondCut { position, seen: checked.seen }))?;
        for broken in &mut checked.violations {
            broken.seen += &format!(" (after a second cut, before event {position} of the recovery)");
        }
        self.report.again += 1;
        self.note(work, planned, &left, &checked)
    }

    fn note(
        &mut self,
        work: &Work,
        planned: PlannedCut,
        left: &CutResult,
        checked: &CheckResult,
    ) -> Result<(), RunError> {
        let CutResult { image, dropped, torn } = left;
        let (dropped, torn) = (*dropped, *torn);
        let mut counts = Counts { cuts: 1, dropped, torn, ..Counts::default() };
        (counts.batches, counts.cleared) = (checked.batches, checked.torn_bytes);
        counts.refused = u64::from(checked.refused);
        if !checked.violations.is_empty() {
            counts.violations = 1;
            self.violated(work, planned, image, checked)?;
        }
        let (io, sync) = work.worked.in_force;
        self.report.add(io, sync, planned.mode, counts);
        Ok(())
    }

    /// Mounts and checks the image from a cut. Also returns the trace of the recovery.
    fn check(
        &mut self,
        work: &Work,
        planned: PlannedCut,
        left: &CutResult,
        again: Option<SecondCut>,
    ) -> Result<(CheckResult, Recovery), RunError> {
        let mut disk = Disk::new(left.image.clone());
        disk.begin(Clock::create(&self.path("clock")).map_err(system("the clock"))?);
        let (number, file, disk) = self.server.start_serving(disk);
        let checked = self.check_disk(work, (planned, left.torn > 0), &file, again);
        self.server.stop_serving(number);
        let recorded = lock(&disk).end().ok_or_else(|| RunError::Workload("its disk kept no record".to_owned()))?;
        let (checked, repair_events) = checked?;
        Ok((checked, Recovery { recorded, repair_events }))
    }

    /// Also returns [`Recovery::repair_events`].
    fn check_disk(
        &self,
        work: &Work,
        (planned, torn): (PlannedCut, bool),
        file: &Path,
        again: Option<SecondCut>,
    ) -> Result<(CheckResult, u64), RunError> {
        let violated = |promise, seen: String| {
            (CheckResult { violations: vec![Broken::new(promise, seen)], ..CheckResult::default() }, 0)
        };
        let device = Device::attach(file)?;
        let mounted = match device.mount(self.options.fs, &self.path("mounted")) {
            Ok(mounted) => mounted,
            // Some file systems assume atomic block writes, so a failure on a torn image is not the store's fault.
            Err(_) if torn => return Ok((CheckResult { refused: true, ..CheckResult::default() }, 0)),
            Err(error) => return Ok(violated(Promise::Mounts, error.to_string())),
        };
        let repair_events = match self.options.fs {
            FileSystem::Ext4NoJournal => {
                Clock::open(&self.path("clock")).and_then(|clock| clock.read()).map_err(system("the clock"))?.events
            }
            _ => 0,
        };
        let allowed_states =
            (0..ALL).map(|log| allowed_states(&work.worked.steps, log, planned.position as u64)).collect();
        // Inject the defect into the check only if it is a recovery defect.
        let defect = work.shape.defect.filter(|defect| defect.affects_recovery());
        let job = self.job(
            Shape { defect, ..work.shape },
            Task::Check { allowed_states, position: planned.position as u64, again },
        );
        let outcome = self.send::<Result<CheckResult, String>>(&job)?;
        drop(mounted);
        match outcome {
            Outcome::Finished(Ok(checked)) => Ok((checked, repair_events)),
            Outcome::Finished(Err(why)) => Err(RunError::Workload(why)),
            Outcome::Died(why) => Ok(violated(Promise::Survives, why)),
        }
    }

    /// Reports a violation, and saves its image and history if `--keep` is given.
    fn violated(
        &mut self,
        work: &Work,
        planned: PlannedCut,
        image: &Image,
        checked: &CheckResult,
    ) -> Result<(), RunError> {
        let PlannedCut { number, position, mode } = planned;
        let (seed, shape, what) = (work.shape.seed, work.shape, format_violations(&checked.violations));
        let text = format!("seed {seed}, cut {number} before event {position}, {mode:?}, {shape:?}:\n  {what}");
        eprintln!("violation: {text}");
        if let Some(keep) = &self.options.keep {
            let name = format!("{}-{seed}-{number}", self.options.fs.name());
            keep_image(&keep.join(name.clone() + ".img"), image).map_err(system("keeping the disk"))?;
            save(&keep.join(name.clone() + ".history"), &work.worked.steps).map_err(system("keeping the history"))?;
            std::fs::write(keep.join(name + ".txt"), &text).map_err(system("keeping what was found"))?;
        }
        self.report.violations.push(text);
        self.report.broken.extend(checked.violations.iter().map(|broken| broken.promise));
        Ok(())
    }
}

/// The store runs as an ordinary user.
fn give_to_nobody(path: &Path) -> Result<(), RunError> {
    std::os::unix::fs::chown(path, Some(NOBODY), Some(NOBODY)).map_err(system("changing an owner"))
}

/// The configuration of workload `number`. Modes that the command line does not fix are rotated.
fn shape(options: &Options, number: u64) -> Shape {
    const ROTATION: [(Io, Sync); 13] = [
        (Io::Direct, Sync::Auto),
        (Io::Buffered, Sync::Auto),
        (Io::Direct, Sync::Dsync),
        (Io::Direct, Sync::Auto),
        (Io::Direct, Sync::Auto),
        (Io::Buffered, Sync::File),
        (Io::Direct, Sync::Auto),
        (Io::Buffered, Sync::Auto),
        (Io::Direct, Sync::File),
        (Io::Direct, Sync::Auto),
        (Io::Buffered, Sync::Auto),
        (Io::Buffered, Sync::Dsync),
        (Io::Direct, Sync::Auto),
    ];
    let fits = |(io, sync): &&(Io, Sync)| {
        options.io.is_none_or(|wanted| wanted == *io) && options.sync.is_none_or(|wanted| wanted == *sync)
    };
    let turns: Vec<&(Io, Sync)> = ROTATION.iter().filter(fits).collect();
    let wanted = (options.io.unwrap_or(Io::Direct), options.sync.unwrap_or(Sync::Auto));
    // By seed, so that runs with adjacent seed ranges add up to one long run.
    let seed = options.seed.unwrap_or(1) + number;
    let (io, sync) = turns.get(seed.wrapping_sub(1) as usize % turns.len().max(1)).map_or(wanted, |turn| **turn);
    Shape { io, sync, defect: options.sabotage, mixes_features: options.sabotage.is_none(), seed }
}

/// Chooses the cuts of a workload, in order. A cut falls at a random point, right after an acknowledgement, right
/// before a flush (where the most is lost), or during an operation other than an append.
fn plan_cuts(work: &Work, mode: Option<Mode>, cuts: u64) -> Vec<PlannedCut> {
    let mut random = Random::salted(work.shape.seed, 500);
    let length = work.recorded.events.len();
    let ack_positions: Vec<u64> = work.worked.steps.iter().filter_map(|step| step.responded).collect();
    let of = |operation| {
        let spans = work.worked.spans.iter().filter(move |span| span.operation == operation && span.can_be_cut());
        spans.copied().collect::<Vec<_>>()
    };
    let in_flight: Vec<Vec<Span>> = OPERATIONS.into_iter().map(of).filter(|spans| !spans.is_empty()).collect();
    let is_flush = |at: &usize| matches!(work.recorded.events.get(*at), Some(Event::Flush));
    let mut planned: Vec<PlannedCut> = (0..cuts)
        .map(|number| {
            let anywhere = random.below_u64(length as u64 + 1) as usize;
            let position = match random.below_u64(4) {
                _ if number % 3 == 2 && !in_flight.is_empty() => {
                    // Workloads are short, so the rotation of operations continues across them.
                    let turn = (work.shape.seed.wrapping_mul(cuts) + number) / 3;
                    let Span { begun, responded, .. } = random.pick(&in_flight[turn as usize % in_flight.len()]);
                    (begun + 1 + random.below_u64(responded - begun - 1)) as usize
                }
                0 => anywhere,
                1 if !ack_positions.is_empty() => random.pick(&ack_positions) as usize,
                _ => (anywhere..length).find(is_flush).unwrap_or(length),
            };
            let mode = mode.unwrap_or(MODES[number as usize % MODES.len()]);
            PlannedCut { number, position: position.min(length), mode }
        })
        .collect();
    planned.sort_by_key(|planned| planned.position);
    planned
}

fn keep_image(path: &Path, image: &Image) -> std::io::Result<()> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    let file = std::fs::File::create(path)?;
    file.set_len(image.len())?;
    for (offset, page) in image.pages() {
        file.write_all_at(page, offset)?;
    }
    Ok(())
}
