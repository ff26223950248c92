//! One part of a soak run: a series of processes that load a store on one kind of storage while faults are injected.

use super::backend::Backend;
use super::leak::Leak;
use super::ledger::{ErrorWindow, Oracle};
use super::options::Options;
use super::plan::{DISK_FULL, End, Event, Plan};
use super::protocol::{Command, Job};
use super::results::PartResult;
use super::sample::Sample;
use super::store_process::StoreProcess;
use crate::error::RunError;
use crate::faults::model::Shutdown;
use crate::server::lock;
use crate::shape::{Io, Shape, Sync};
use rustix::process::Signal;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use strandline_measure::Interrupt;
use strandline_testkit::Random;
use strandline_tests::tiers::promise::{Broken, Promise};

/// A call that duration longer than this is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for opening and closing, which may first have to wait for a slow call.
const OPENS_WITHIN: Duration = Duration::from_secs(60);

/// The time allowed for a message to arrive.
const MESSAGE_DELAY_MAX: Duration = Duration::from_secs(1);

/// The polling interval.
const TICK: Duration = Duration::from_millis(20);

const SAMPLES_EVERY: Duration = Duration::from_secs(1);

/// How long a harmless fault stays armed.
const HARMLESS_FAULT_TIME: Duration = Duration::from_millis(1_500);

/// How long calls may still fail after disk space is available again.
const RECOVERS_WITHIN: Duration = Duration::from_secs(5);

/// The field order is the drop order: the process must exit before its storage is removed.
pub(crate) struct Part {
    process: Option<StoreProcess>,
    processes_started: u64,
    oracle: Arc<Mutex<Oracle>>,
    result: PartResult,
    plan: Plan,
    random: Random,
    shape: Shape,
    leak: Option<Leak>,
    calm: bool,
    interrupt: Interrupt,
    since: Instant,
    until: Instant,
    sampled: Instant,
    backend: Backend,
}

/// Whether to continue. The run stops at the first violation.
type Continue = Result<bool, RunError>;

impl Part {
    pub(crate) fn new(
        backend: Backend,
        (seed, duration): (u64, Duration),
        options: &Options,
        interrupt: Interrupt,
    ) -> Part {
        let since = Instant::now();
        Part {
            process: None,
            processes_started: 0,
            oracle: Arc::new(Mutex::new(Oracle::new(since))),
            result: PartResult { on: backend.name(), ..PartResult::default() },
            plan: Plan::new(seed, duration, backend.injects_faults()),
            random: Random::salted(seed, 400),
            shape: Shape { io: Io::Direct, sync: Sync::Auto, defect: None, mixes_features: false, seed },
            leak: options.sabotage,
            calm: options.calm,
            interrupt,
            since,
            until: since + duration,
            sampled: since,
            backend,
        }
    }

    /// Runs until the time is up or a violation is found.
    pub(crate) fn run(mut self) -> Result<PartResult, RunError> {
        while Instant::now() < self.until && self.run_process()? {}
        // A final process verifies that all data survived.
        if self.oracle().broken.is_empty() && self.start()? {
            self.end(End::Close)?;
        }
        self.process = None;
        let mut result = self.result;
        let mut oracle = lock(&self.oracle);
        result.took_s = self.since.elapsed().as_secs_f64();
        result.counted += oracle.take_counted();
        (result.checked, result.refused) = (oracle.checked, oracle.refused);
        result.refusals = std::mem::take(&mut oracle.first_errors);
        result.broken = std::mem::take(&mut oracle.broken);
        Ok(result)
    }

    fn oracle(&self) -> MutexGuard<'_, Oracle> {
        lock(&self.oracle)
    }

    /// Runs one process from start to end.
    fn run_process(&mut self) -> Continue {
        if !self.start()? {
            return Ok(false);
        }
        // A negative control uses a single process, so that its leak accumulates.
        let until = match self.leak {
            None if !self.calm => self.until.min(Instant::now() + self.plan.lifetime()),
            _ => self.until,
        };
        let time = until.saturating_duration_since(Instant::now());
        loop {
            let pause = if self.calm { self.until - self.since } else { self.plan.pause() };
            if !self.sample_for(pause.min(until.saturating_duration_since(Instant::now())))? {
                return Ok(false);
            }
            if Instant::now() >= until {
                let end = if Instant::now() >= self.until { End::Close } else { self.plan.end() };
                return self.end(end);
            }
            let left = until.saturating_duration_since(Instant::now());
            let event = self.plan.event(left < time / 4);
            if !(self.inject(event)? && self.scan()?) {
                return Ok(false);
            }
        }
    }

    fn start(&mut self) -> Continue {
        let (root, plants) = (self.backend.root(), !self.backend.injects_faults());
        let job = Job { root, shape: self.shape, process_number: self.processes_started, leak: self.leak, plants };
        self.process = Some(StoreProcess::start(&job, self.backend.temp_dir(), &self.oracle)?);
        self.processes_started += 1;
        self.wait("opening", OPENS_WITHIN, Oracle::is_ready)
    }

    fn send(&mut self, command: Command) {
        self.process.iter_mut().for_each(|process| process.send(command));
    }

    fn is_closed(&self) -> bool {
        self.oracle().closed
    }

    fn add_violation(&self, seen: String) {
        self.oracle().broken.push(Broken::new(Promise::Survives, seen));
    }

    /// Takes a sample if one is due, and checks that the process is alive.
    fn tick(&mut self) -> Continue {
        self.interrupt.check().or(Err(RunError::Interrupted))?;
        let ended = self.process.as_mut().and_then(StoreProcess::ended);
        // Its last messages may not have arrived yet.
        if let Some(ended) = ended.filter(|_| self.oracle().silent(Instant::now()) > MESSAGE_DELAY_MAX)
            && !self.is_closed()
        {
            self.add_violation(format!("the process of the store ended by itself: {ended}"));
        }
        let now = Instant::now();
        if now.saturating_duration_since(self.sampled) >= SAMPLES_EVERY {
            self.sampled = now;
            self.sample(now);
        }
        let silent = self.oracle().silent(now);
        if silent > HANG_TIMEOUT {
            self.add_violation(format!("the process of the store says nothing for {silent:?}"));
        }
        Ok(self.oracle().broken.is_empty())
    }

    fn sample(&mut self, now: Instant) {
        let Some(process) = self.process.as_ref().filter(|_| self.oracle().is_ready()) else { return };
        let Some(sample) = Sample::of_process(process.pid()) else { return };
        let (files, bytes) = self.backend.extent();
        let since = |then: Instant| now.saturating_duration_since(then).as_secs_f64();
        let (at_s, age_s) = (since(self.since), since(process.since));
        let (opening, open_s) = {
            let oracle = self.oracle();
            (oracle.openings, since(oracle.opened))
        };
        self.result.samples.push(Sample {
            at_s,
            age_s,
            store_incarnation: self.processes_started,
            opening,
            open_s,
            bytes,
            files,
            ..sample
        });
    }

    /// Keeps sampling for `time`.
    fn sample_for(&mut self, time: Duration) -> Continue {
        let until = Instant::now() + time;
        while self.tick()? {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(true);
            }
            std::thread::sleep(left.min(TICK));
        }
        Ok(false)
    }

    /// Waits for a condition. Exceeding `limit` is a violation.
    fn wait(&mut self, what: &str, limit: Duration, condition: impl Fn(&Oracle) -> bool) -> Continue {
        let until = Instant::now() + limit;
        while self.tick()? {
            if condition(&self.oracle()) {
                return Ok(true);
            }
            if Instant::now() > until {
                self.add_violation(format!("{what} has not ended within {limit:?}"));
                return Ok(false);
            }
            std::thread::sleep(TICK);
        }
        Ok(false)
    }

    /// Scans every log and checks it against its model.
    fn scan(&mut self) -> Continue {
        let before = self.oracle().scans();
        self.send(Command::Scan);
        self.wait("a look at all logs", HANG_TIMEOUT, |oracle| oracle.scans() > before || oracle.scans() == u64::MAX)
    }

    fn reopen(&mut self) -> Continue {
        let before = self.oracle().openings;
        self.send(Command::Reopen);
        self.wait("opening again", OPENS_WITHIN, |oracle| oracle.openings > before && oracle.is_ready())
    }

    fn inject(&mut self, event: Event) -> Continue {
        *self.result.faults.entry(event.to_string()).or_default() += 1;
        match event {
            Event::Stop(time) => {
                self.process.iter().for_each(|process| process.signal(Signal::STOP));
                let keep_going = self.sample_for(time);
                self.process.iter().for_each(|process| process.signal(Signal::CONT));
                keep_going
            }
            Event::Reopen => self.reopen(),
            Event::Harmless(fault) => {
                self.backend.arm(fault);
                let keep_going = self.sample_for(HARMLESS_FAULT_TIME);
                self.result.struck += self.backend.disarm();
                keep_going
            }
            Event::Disruptive(fault, time) => {
                self.oracle().expect_errors(ErrorWindow::UntilOpened);
                self.backend.arm(fault);
                let keep_going = self.sample_for(time);
                self.result.struck += self.backend.disarm();
                Ok(keep_going? && self.reopen()?)
            }
            Event::Full(time) => {
                self.oracle().expect_errors(ErrorWindow::Until(Instant::now() + time + RECOVERS_WITHIN));
                self.backend.arm(DISK_FULL);
                let keep_going = self.sample_for(time);
                self.result.struck += self.backend.disarm();
                Ok(keep_going? && self.sample_for(RECOVERS_WITHIN)?)
            }
        }
    }

    /// Ends the process.
    fn end(&mut self, end: End) -> Continue {
        *self.result.faults.entry(end.to_string()).or_default() += 1;
        let (cut, how) = match end {
            End::Close => {
                self.send(Command::Close);
                if !self.wait("closing", OPENS_WITHIN, |oracle| oracle.closed)? {
                    return Ok(false);
                }
                (None, Shutdown::Closed)
            }
            End::Kill => (None, Shutdown::Killed),
            End::Power(loss) => (Some(loss), Shutdown::Lost),
        };
        self.process = None;
        self.result.crashes += u64::from(end != End::Close);
        self.result.ends.push(self.since.elapsed().as_secs_f64());
        self.backend.restart(cut, &mut self.random);
        let mut oracle = self.oracle();
        if end != End::Close {
            oracle.shut_down(how);
        }
        let counted = oracle.take_counted();
        drop(oracle);
        self.result.counted += counted;
        Ok(true)
    }
}
