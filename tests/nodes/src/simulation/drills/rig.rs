//! One node for a drill: its settings, its calls, its interruptions and its time.

use super::registry::Registry;
use crate::kernel::{Drive, Process, Task, leap, mount, sleep, with_drive};
use crate::simulation::application::{ENGINE_DEFECT, HOUR, KEY_FILE, SEGMENT_BYTES, SETTINGS};
use crate::simulation::cluster::{DRIVE_BYTES, finish};
use crate::simulation::oracle::Rule;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::Location;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline::host::SharedHost;
use strandline::policy::RETENTION_HOLD;
use strandline::{LogId, PolicyChange};
use strandline_embed::{Policy, Result, Strandline};
use strandline_harness::bucket::SimBucket;
use strandline_sweeper::decide::Pin;
use strandline_sweeper::node::Consent;
use strandline_sweeper::pins::PinBoard;
use strandline_testkit::Random;

pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const DAY: Duration = HOUR.saturating_mul(24);
/// Long enough for a pass and for the work that it starts.
const WORK_TIME: Duration = Duration::from_millis(400);

pub(crate) struct Rig {
    pub drives: Vec<usize>,
    pub bucket: Option<Arc<SimBucket>>,
    pub registry: Option<Arc<Registry>>,
    /// They are set before the sweeper starts.
    pub pins: Vec<(LogId, Pin)>,
    pub copies_min: Option<usize>,
    /// Whether time passes without interruptions.
    pub is_steady: bool,
    pub restarts: u32,
    pub power_cuts: u32,
    settings: BTreeMap<String, String>,
    /// The handle is never dropped, since its process may be killed.
    running: Option<(Process, &'static Strandline)>,
    random: Random,
}

impl Rig {
    /// A node that is not open yet.
    pub(crate) fn new(drives: usize, random: &mut Random) -> Rig {
        let latency = Duration::from_micros(random.pick(&[20, 100, 500]));
        let pairs = SETTINGS.lines().filter_map(|line| line.split_once(" = "));
        let mut rig = Rig {
            drives: (0..drives).map(|_| mount(DRIVE_BYTES, latency)).collect(),
            bucket: None,
            registry: None,
            pins: Vec::new(),
            copies_min: None,
            is_steady: random.one_in(3),
            restarts: 0,
            power_cuts: 0,
            settings: pairs.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned())).collect(),
            running: None,
            random: Random::new(random.bits()),
        };
        rig.set("segment_bytes", SEGMENT_BYTES);
        rig.set("segment_max_age", "300d");
        rig.set("shards", random.pick(&[1, 1, 1, 2]));
        rig
    }

    /// With one or three drives, and sometimes encrypted.
    pub(crate) fn draw(random: &mut Random) -> Rig {
        let mut rig = Rig::new(random.pick(&[1, 1, 1, 1, 3]), random);
        if random.one_in(4) {
            rig.set("encryption.key_file", KEY_FILE);
        }
        rig
    }

    pub(crate) fn set(&mut self, name: &str, value: impl Display) {
        self.settings.insert(name.to_owned(), value.to_string());
    }

    pub(crate) fn set_time(&mut self, name: &str, time: Duration) {
        self.set(name, format!("{}ms", time.as_millis()));
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.settings.contains_key("encryption.key_file")
    }

    pub(crate) fn roots(&self) -> Vec<PathBuf> {
        self.drives.iter().map(|drive| PathBuf::from(format!("/{drive}/store"))).collect()
    }

    /// Exists from the first open on.
    pub(crate) fn settings_file(&self) -> String {
        format!("/0/drill{}.toml", self.drives[0])
    }

    pub(crate) fn open(&mut self) {
        let file = self.settings_file();
        let text = String::from_iter(self.settings.iter().map(|(name, value)| format!("{name} = {value:?}\n")));
        trace!("the node of drive /{} opens with {:?}", self.drives[0], self.settings);
        std::fs::write(&file, text).expect("the drive works");
        let roots = self.roots();
        let mut builder = Strandline::builder(&roots[0]).config_file(file).replica_timeout(Duration::from_secs(2));
        for root in &roots[1..] {
            builder = builder.drive(root);
        }
        if let Some(bucket) = self.bucket.clone() {
            builder = builder.options(|options| options.remote(bucket));
        }
        if let Some(registry) = self.registry.clone() {
            builder = builder.configure(|config| config.host = Some(SharedHost(registry)));
        }
        if let Some(defect) = ENGINE_DEFECT.get().copied() {
            builder = builder.options(move |options| options.sabotage(Some(defect)));
        }
        if let Some(copies) = self.copies_min {
            builder = builder.copies_min(copies);
        }
        let pins = PinBoard::default();
        for (log, pin) in &self.pins {
            pins.hold(log, pin.clone());
        }
        let process = Process::create();
        match finish(process, || builder.pins(pins).open()) {
            Ok(store) => self.running = Some((process, Box::leak(Box::new(store)))),
            Err(error) => Rule::NoProgress.fail(format!("the store does not open: {error}")),
        }
    }

    pub(crate) fn spawn<T: 'static>(&self, call: impl FnOnce(&'static Strandline) -> T + 'static) -> Task<T> {
        let (process, store) = self.running.expect("it is open");
        process.spawn(move || call(store))
    }

    #[track_caller]
    pub(crate) fn try_call<T: 'static>(
        &self,
        call: impl FnOnce(&'static Strandline) -> Result<T> + 'static,
    ) -> Result<T> {
        let (process, store) = self.running.expect("it is open");
        let result = finish(process, move || call(store));
        if let Err(error) = &result {
            trace!("  the call at {} fails as {:?}: {error}", Location::caller(), error.kind());
        }
        result
    }

    /// Runs a call that has no reason to fail.
    #[track_caller]
    pub(crate) fn call<T: 'static>(&self, call: impl FnOnce(&'static Strandline) -> Result<T> + 'static) -> T {
        match self.try_call(call) {
            Ok(value) => value,
            Err(error) => Rule::UnexpectedError.fail(format!("the call at {} fails: {error}", Location::caller())),
        }
    }

    /// Confirms whatever the change deletes.
    pub(crate) fn change_policy(&self, change: PolicyChange) {
        trace!("  {change:?}");
        self.call(move |store| Ok(store.node()?.change_policy(change, Consent::Everything, "operator").map(drop)?));
    }

    /// Puts retention on hold, or ends that.
    pub(crate) fn hold(&self, hold: Option<Policy>) {
        let name = RETENTION_HOLD.to_owned();
        self.change_policy(match hold {
            Some(policy) => PolicyChange::Define { name, fields: policy.into() },
            None => PolicyChange::Delete { name, forced: false },
        });
    }

    pub(crate) fn kill(&mut self) {
        if let Some((process, _)) = self.running.take() {
            process.kill();
        }
    }

    pub(crate) fn cut_power(&mut self) {
        trace!("the node of drive /{} loses power", self.drives[0]);
        self.kill();
        self.power_cuts += 1;
        for drive in &self.drives {
            with_drive(*drive, Drive::cut_power);
        }
    }

    pub(crate) fn close(&mut self) {
        self.call(|store| store.clone().close());
        self.kill();
    }

    /// Ends the node in one of three ways, and opens it again.
    pub(crate) fn interrupt(&mut self) {
        match self.random.below(4) {
            0 => self.close(),
            1 => self.kill(),
            _ => self.cut_power(),
        }
        self.restarts += 1;
        self.open();
    }

    /// Leaps ahead and lets the work run that is due, sometimes with an interruption in the middle.
    pub(crate) fn advance(&mut self, time: Duration) {
        trace!("{time:?} pass");
        // After a longer gap, a store that is interrupted would distrust its clock.
        for _ in 0..(time.as_secs() / (DAY / 2).as_secs()) {
            leap(DAY / 2);
            sleep(WORK_TIME);
        }
        leap(Duration::from_millis((time.as_millis() % (DAY / 2).as_millis()) as u64));
        if !self.is_steady && self.random.one_in(3) {
            let time_us = self.random.pick(&[2_000, 10_000, 50_000]);
            sleep(Duration::from_micros(self.random.below_u64(time_us)));
            self.interrupt();
        }
        sleep(WORK_TIME);
    }

    /// Gives the node the second that it needs to record a clock jump, without an interruption.
    pub(crate) fn notice_jump(&self) {
        sleep(Duration::from_secs(1) + WORK_TIME);
    }

    /// Lets a few passes run, which finishes all that was due before.
    pub(crate) fn rest(&mut self) {
        self.advance(MINUTE + WORK_TIME);
        for _ in 0..3 {
            leap(MINUTE + WORK_TIME);
            sleep(WORK_TIME);
        }
    }

    /// Restarts on a first drive that has this much free space, with thresholds of 32 and 16 MiB.
    pub(crate) fn leave_free(&mut self, mebibytes: usize) {
        self.close();
        self.set("free_soft_bytes", "32MiB");
        self.set("free_hard_bytes", "16MiB");
        with_drive(self.drives[0], |drive| {
            drive.foreign_bytes = drive.foreign_bytes + drive.free_bytes() - (mebibytes << 20);
        });
        self.open();
        sleep(Duration::from_secs(2));
    }

    /// The names in this directory of each store.
    pub(crate) fn list(&self, directory: &str) -> Vec<String> {
        let mut names = Vec::new();
        for root in self.roots() {
            for entry in std::fs::read_dir(root.join(directory)).into_iter().flatten().flatten() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.kill();
        for drive in &self.drives {
            with_drive(*drive, Drive::erase);
        }
    }
}
