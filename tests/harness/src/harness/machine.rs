//! Runs steps against a store in a simulated world, and checks every response against the model.

use super::checker;
use super::files::Disk;
use super::model::Seen;
use super::model::{Model, Sent};
use super::running::{Opening, PendingLog, PendingRead, Running, TURNS_MAX, open};
use super::step::Step;
use super::violation::{Checked, broken, ensure};
use std::time::Duration;
use strandline::batch::{Batch, BatchBuilder, BatchLimits, Record, StoredBatch};
use strandline::config::{CheckedConfig, Config};
use strandline::simulation::ShardState;
use strandline::{Level, Offset, ReadError, ReadResponse};
use strandline_disk::sim::SimWorld;
use strandline_testkit::Random;

/// Called once per event loop iteration ("turn") with the model and a snapshot of the world, taken after the turn's I/O
/// was submitted and before any of it completed. Used to take crash images.
pub type Observer = Box<dyn FnMut(&SimWorld, &Model) -> Checked>;

/// A machine with a store.
pub struct Machine {
    /// The simulated disk, kernel and clocks.
    pub world: SimWorld,
    /// The configuration of the next open.
    pub config: CheckedConfig,
    /// What the store must hold.
    pub model: Model,
    /// The store's process, if it is running.
    pub running: Option<Running>,
    /// Faults are being injected, so operations may fail. The durability guarantees must still hold.
    pub tolerant: bool,
    /// Called for every turn.
    pub observer: Option<Observer>,
    /// Journal and write-back buffer sizes for the next open, unless `config` sizes the journal. Size 0 lets it grow.
    pub journal: (u64, usize),
    /// For the next open: the values of `Config::spill_from` and `Config::change_route_every`.
    pub routes: (Option<usize>, Option<u64>),
    pub(super) serial: u64,
}

impl std::fmt::Debug for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Machine({:?}, {} held)", self.running, self.model.held())
    }
}

/// A small configuration: segments of 64 KiB roll often.
#[must_use]
pub fn small() -> Config {
    let mut config = Config::new("sim");
    config.segment_bytes = 64 << 10;
    config.batch_bytes_max = 6 << 10;
    config.commit_bytes_max = 16 << 10;
    config.read_bytes_max = 64 << 10;
    config.arena_bytes = 1 << 20;
    config.manifest_bytes = 64 << 10;
    config.logs_max = 256;
    config.outstanding_max = 256;
    config.idle_mark_after = Duration::from_millis(2);
    config.flush_bytes = 8 << 10;
    config.tail_cache_bytes = 0;
    config.segment_max_age = None;
    // Idle time jumps to the next timer, so logs would have to be reopened before most steps.
    config.idle_close_after = None;
    // Tests that limit capacity want to see a full disk, so the free-space safeguards are off.
    (config.free_soft_bytes, config.free_hard_bytes, config.reserve_bytes) = (Some(0), Some(0), 0);
    config
}

impl Machine {
    /// A machine without a store, on which nothing runs yet.
    ///
    /// # Panics
    /// If the configuration is invalid.
    #[must_use]
    pub fn new(seed: u64, config: Config) -> Machine {
        strandline_testkit::memory::keep_freed_memory();
        let world = SimWorld::new(seed);
        world.set_pool_bytes(config.arena_bytes);
        Machine::on(world, config.check().expect("the configuration of a test"), Model::default())
    }

    /// A machine for the world that a dead process left, with the model of what its store must hold.
    #[must_use]
    pub fn on(world: SimWorld, config: CheckedConfig, model: Model) -> Machine {
        // Start above the earlier machine's serials, so that no payload repeats.
        let serial = 1 + model.logs.iter().flat_map(|log| &log.held).map(|held| held.sent.serial).max().unwrap_or(0);
        let waiting = model.logs.iter().flat_map(|log| &log.waiting).map(|sent| sent.serial).max().unwrap_or(0);
        let serial = serial.max(waiting + 1) + 1_000_000;
        Machine {
            world,
            config,
            model,
            running: None,
            tolerant: false,
            observer: None,
            journal: (128 << 10, 48 << 10),
            routes: (None, None),
            serial,
        }
    }

    /// The running process.
    ///
    /// # Panics
    /// If the store is not open.
    pub fn running(&mut self) -> &mut Running {
        self.running.as_mut().expect("the store is open")
    }

    /// Runs the steps in order.
    ///
    /// # Errors
    /// The first violation.
    pub fn run(&mut self, steps: &[Step]) -> Checked {
        steps.iter().try_for_each(|step| self.apply(*step))
    }

    /// Runs one step.
    ///
    /// # Errors
    /// The first violation.
    pub fn apply(&mut self, step: Step) -> Checked {
        if std::env::var_os("STRANDLINE_STEPS").is_some() {
            eprintln!("{step:?}");
        }
        match step {
            Step::OpenLog(log) => self.submit_open_log(log),
            Step::Append { log, batches, records, bytes } => {
                (0..batches).try_for_each(|_| self.submit_append(log, records, bytes, Level::Durable))
            }
            Step::AppendAt { log, batches, records, bytes, level } => {
                (0..batches).try_for_each(|_| self.submit_append(log, records, bytes, level))
            }
            Step::UntilDurable { log, now } => {
                let version = self.model.log(log).version;
                let request = self.running().until_durable(log, now, version);
                self.running().durable.extend(request);
                Ok(())
            }
            Step::Follow { log, records, bytes, off } => self.submit_follow(log, records, bytes, off),
            Step::Operation { log, op } => self.submit_operation(log, op),
            Step::Merge { log, place, count } => {
                self.submit_merge(log, place, count);
                Ok(())
            }
            Step::DeleteSegment { log, place } => self.delete_segment(log, place),
            Step::RebuildIndex { log, place } => self.rebuild_index(log, place),
            Step::ReadPastDurable { log } => self.submit_read_past_durable(log),
            Step::Read { log, per_mille, bytes } => self.submit_read(log, per_mille, bytes),
            Step::Turn(turns) => (0..turns).try_for_each(|_| self.turn().map(drop)),
            Step::Respond => self.await_responses(),
            Step::Idle => self.idle(),
            Step::Jump(delta_ms) => {
                self.world.jump_clock(delta_ms);
                Ok(())
            }
            Step::LetPass(ms) => {
                self.world.let_pass(ms);
                Ok(())
            }
            Step::Reopen => {
                self.close()?;
                self.recover(None)
            }
            Step::Kill { again_after } => {
                self.go_to_crash_point()?;
                self.kill()?;
                if let Some(turns) = again_after
                    && !self.start(Some(turns))?
                {
                    self.world.kill();
                }
                self.crash_if_running(|world| world.kill())?;
                self.recover(None)
            }
            Step::PowerFailure { loss, again_after } => {
                self.go_to_crash_point()?;
                self.crash(|world| world.power_failure(loss))?;
                if let Some(turns) = again_after
                    && !self.start(Some(turns))?
                {
                    self.world.power_failure(loss);
                }
                self.crash_if_running(|world| world.power_failure(loss))?;
                self.recover(None)
            }
        }
    }

    /// Opens the store and checks that it holds what it must.
    ///
    /// # Errors
    /// The first violation.
    pub fn open(&mut self) -> Checked {
        self.recover(None)
    }

    /// Opens the store without checking its contents. Returns false if stopped after `turns`, or by a tolerated fault.
    ///
    /// # Errors
    /// When it does not open.
    pub fn start(&mut self, turns: Option<usize>) -> Checked<bool> {
        assert!(self.running.is_none(), "one process at a time");
        // A dead process holds its lock until its in-flight writes have completed.
        self.world.land_strays();
        let (world, model, observer) = (&self.world, &self.model, &mut self.observer);
        world.keep_moments(observer.is_some());
        let seen = || match (observer.as_mut(), world.take_moment()) {
            (Some(observer), Some(snapshot)) => observer(&snapshot, model),
            _ => Ok(()),
        };
        // An idle simulation jumps from timer to timer, which would soon empty the pool.
        let options = Config::from(self.config.clone()).spare_max_age(Duration::from_secs(366 * 86_400));
        let options = Some(self.journal.0).filter(|bytes| *bytes > 0).into_iter().fold(options, Config::journal_bytes);
        let options = options.spill_from(self.routes.0).change_route_every(self.routes.1);
        let small_journal = || options.write_back_bytes(self.journal.1).check().expect("valid sizes");
        let config = self.config.journal_bytes().map_or_else(small_journal, |_| self.config.clone());
        match open(world, &config, turns, seen)? {
            Opening::Serves(running) => {
                self.running = Some(*running);
                Ok(true)
            }
            Opening::Stopped => Ok(false),
            Opening::Refused(_) if self.tolerant => Ok(false),
            Opening::Refused(error) => broken("the store opens after any crash", error.to_string()),
        }
    }

    /// Opens the store and checks its contents. If a fault prevents that, retries without faults.
    fn recover(&mut self, turns: Option<usize>) -> Checked {
        let opened = self.start(turns)?;
        if opened && self.check_recovered()? {
            return Ok(());
        }
        ensure(self.tolerant, "the store opens after any crash", || "it could not be read".to_owned())?;
        self.world.clear_faults();
        self.world.kill();
        self.crash_if_running(|_| {})?;
        self.tolerant = false;
        let recovered = self.recover(None);
        self.tolerant = true;
        recovered
    }

    /// Checks the files and every log after an open. Returns false if a fault prevented a read.
    fn check_recovered(&mut self) -> Checked<bool> {
        let disk = Disk::inspect(&self.world, &self.config)?;
        let strays = self.running().report.strays.clone();
        checker::files_are_explained(&disk, &strays)?;
        if !self.tolerant {
            checker::no_batch_past_the_end(&disk)?;
        }
        for log in 0..self.model.logs.len() {
            let id = self.model.logs[log].id.clone();
            let Some(record) = disk.state().logs.get(&id) else {
                self.model.missing(log)?;
                continue;
            };
            ensure(!self.model.logs[log].gone, "a log that was deleted stays gone", || id.to_string())?;
            self.model.logs[log].was_not_deleted();
            let (epoch, fence) = (record.epoch.0, record.fence);
            if !self.check_log(log, epoch, fence)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn check_log(&mut self, log: usize, epoch: u64, fence: Option<Offset>) -> Checked<bool> {
        self.submit_open_log(log)?;
        self.await_responses()?;
        let Some((_, opened)) = self.running().opened.get(&log) else { return Ok(false) };
        let bounds = opened.shared.bounds();
        let Some(read) = self.read_all(log, bounds.start)? else { return Ok(false) };
        let seen = Seen { start: bounds.start, end: bounds.end, epoch, fence };
        self.model.recovered(log, &read, &seen)?;
        let Some(before) = bounds.start.0.checked_sub(1) else { return Ok(true) };
        match self.read(log, Offset(before), 100)? {
            Err(ReadError::OutOfRange { earliest, .. }) if earliest == bounds.start => Ok(true),
            reply => broken("what was given up is out of range, and the error names the start", format!("{reply:?}")),
        }
    }

    /// Reads a log from `start` to its end. Returns `None` if a fault prevented that.
    ///
    /// # Errors
    /// If a read fails unexpectedly.
    pub fn read_all(&mut self, log: usize, start: Offset) -> Checked<Option<Vec<StoredBatch>>> {
        let mut read = Vec::new();
        let mut offset = start;
        loop {
            match self.read(log, offset, 64 << 10)? {
                Ok(part) if part.batches.is_empty() => return Ok(Some(read)),
                Ok(part) => {
                    offset = part.next;
                    read.extend(part.batches);
                }
                Err(ReadError::Disk { .. } | ReadError::TooManyOpen { .. }) if self.tolerant => return Ok(None),
                Err(error) => {
                    return broken("a record acknowledged as durable is readable after any crash", error.to_string());
                }
            }
        }
    }

    /// Reads once and returns the unchecked response.
    ///
    /// # Errors
    /// If the read never completes.
    ///
    /// # Panics
    /// When the queue is full.
    pub fn read(&mut self, log: usize, offset: Offset, bytes: usize) -> Checked<ReadResponse> {
        let mut reply = self.running().read(log, offset, bytes, false).expect("queue capacity");
        for _ in 0..TURNS_MAX {
            if let Some(read) = reply.try_take() {
                return Ok(read);
            }
            self.turn()?;
        }
        broken("every command is answered", format!("a read from {offset}"))
    }

    /// Runs one event loop iteration of every shard and of the remover, in seeded order, and collects the responses.
    ///
    /// # Errors
    /// The first violation.
    pub fn turn(&mut self) -> Checked {
        for index in self.running().next_round() {
            self.turn_shard(index)?;
        }
        Ok(())
    }

    fn turn_shard(&mut self, index: usize) -> Checked<ShardState> {
        self.world.keep_moments(self.observer.is_some());
        let turned = self.running().turn_shard(index);
        let turned = turned.or_else(|error| broken("a living ring can be turned", error.to_string()))?;
        self.collect()?;
        // This turn's responses were all sent before the snapshot was taken.
        if let (Some(observer), Some(snapshot)) = (self.observer.as_mut(), self.world.take_moment()) {
            observer(&snapshot, &self.model)?;
        }
        Ok(turned)
    }

    /// Turns until an I/O whose description contains all of `parts` is in flight, then rewinds the world to just after
    /// that turn's I/O was submitted. The only valid next step is a crash.
    ///
    /// # Errors
    /// When no such operation is started.
    pub fn turn_until_in_flight(&mut self, parts: &[&str]) -> Checked {
        for _ in 0..TURNS_MAX {
            let wanted = |line: &String| parts.iter().all(|part| line.contains(part));
            let snapshots = self.turn_with_snapshots()?;
            if let Some(snapshot) = snapshots.into_iter().find(|snapshot| snapshot.pending().iter().any(wanted)) {
                self.world = snapshot;
                return Ok(());
            }
        }
        broken("what is asked for is started", format!("{parts:?} was never in flight"))
    }

    fn go_to_crash_point(&mut self) -> Checked {
        if self.running.is_some() {
            self.world = self.turn_to_crash_point()?;
        }
        Ok(())
    }

    /// Runs one more turn. Returns the last of its snapshots that has I/O in flight, if there is one.
    fn turn_to_crash_point(&mut self) -> Checked<SimWorld> {
        let mut snapshots = self.turn_with_snapshots()?;
        let busy = snapshots.iter().rposition(|snapshot| !snapshot.pending().is_empty());
        Ok(busy.map(|index| snapshots.swap_remove(index)).or(snapshots.pop()).unwrap_or_else(|| self.world.snapshot()))
    }

    /// Runs one more turn of each thread. Returns a snapshot of each, from between I/O submission and completion.
    fn turn_with_snapshots(&mut self) -> Checked<Vec<SimWorld>> {
        let mut snapshots = Vec::new();
        for index in self.running().next_round() {
            self.world.keep_moments(true);
            let turned = self.running().turn_shard(index);
            turned.or_else(|error| broken("a living ring can be turned", error.to_string()))?;
            self.collect()?;
            snapshots.extend(self.world.take_moment());
        }
        Ok(snapshots)
    }

    /// Turns until every request has a response.
    ///
    /// # Errors
    /// If a request never completes.
    pub fn await_responses(&mut self) -> Checked {
        for _ in 0..TURNS_MAX {
            if self.running().outstanding() == 0 {
                return Ok(());
            }
            self.turn()?;
        }
        broken("every command is answered", format!("{:?} after {TURNS_MAX} turns", self.running))
    }

    /// Turns until the store is idle.
    ///
    /// # Errors
    /// If a request or the background work never completes.
    pub fn idle(&mut self) -> Checked {
        self.await_responses()?;
        let (mut quiet, mut started) = (0, self.world.operations());
        for _ in 0..TURNS_MAX {
            self.turn()?;
            // Sequential work may have no I/O in flight between two turns.
            let is_busy = self.running().in_flight() > 0 || self.world.operations() > started;
            // A removal that a fault blocks is retried forever.
            let is_busy = is_busy && !(self.tolerant && self.running().only_retries_removal());
            // Free space is polled for as long as it is low.
            let is_busy = is_busy && !self.running().only_polls_free_space();
            let is_busy = is_busy || self.running().shards.iter().flatten().any(|shard| shard.awaits_checkpoint());
            started = self.world.operations();
            quiet = if is_busy { 0 } else { quiet + 1 };
            if quiet > 8 {
                return Ok(());
            }
        }
        broken("work in the background ends", "the disk was never idle")
    }

    /// Closes the store cleanly. The shard that owns the manifest closes last.
    ///
    /// # Errors
    /// If closing hangs, or fails without a fault.
    pub fn close(&mut self) -> Checked {
        self.running().close_queues();
        self.running().close_removal();
        for _ in 0..TURNS_MAX {
            if self.turn_shard(self.config.shards)? == ShardState::Closed {
                break;
            }
            self.turn()?;
        }
        let mut clean = true;
        for index in (0..self.config.shards).rev() {
            clean &= self.close_shard(index)?;
        }
        ensure(self.running().outstanding() == 0, "every command is answered", || "not all when it closed".to_owned())?;
        self.running = None;
        if clean {
            self.model.closed();
        }
        Ok(())
    }

    fn close_shard(&mut self, closing: usize) -> Checked<bool> {
        let mut reply = self.running().close(closing);
        for _ in 0..TURNS_MAX {
            for index in self.running().next_round() {
                let turned = self.turn_shard(index)?;
                if index != closing || turned != ShardState::Closed {
                    continue;
                }
                let reply = reply.try_take();
                let clean = matches!(reply, Some(Ok(())));
                ensure(clean || (self.tolerant && reply.is_some()), "closing finishes what was asked for", || {
                    format!("{reply:?}")
                })?;
                self.running().shards[index] = None;
                return Ok(clean);
            }
        }
        broken("closing ends", format!("{TURNS_MAX} turns were not enough"))
    }

    /// Kills the process. Its in-flight I/O has completed or been dropped by the next open.
    ///
    /// # Errors
    /// If a request was left without a response.
    pub fn kill(&mut self) -> Checked {
        self.model.process_died();
        self.crash(|world| world.kill())
    }

    /// Ends the process with the crash that `how` simulates.
    ///
    /// # Errors
    /// If a request was left without a response.
    pub fn crash(&mut self, how: impl FnOnce(&SimWorld)) -> Checked {
        how(&self.world);
        let Some(running) = self.running.take() else { return Ok(()) };
        let Running { shards, queues, appends, reads, opening, durable, operations, .. } = running;
        drop(shards);
        queues.iter().for_each(|queue| queue.abandon());
        let open = [appends.len(), reads.len(), opening.len(), durable.len(), operations.len()];
        let gone = appends.into_iter().filter_map(|mut request| request.reply.try_take()).count()
            + reads.into_iter().filter_map(|mut request| request.reply.try_take()).count()
            + opening.into_iter().filter_map(|mut request| request.reply.try_take()).count()
            + durable.into_iter().filter_map(|mut request| request.reply.try_take()).count()
            + operations.into_iter().filter_map(|request| request.reply.take_any()).count();
        let outstanding: Vec<(usize, usize)> = queues.iter().map(|queue| queue.outstanding()).collect();
        let responded = gone == open.iter().sum::<usize>() && outstanding.iter().all(|left| *left == (0, 0));
        ensure(responded, "every command is answered, also by a shard that dies", || {
            format!("{gone} of {open:?}; outstanding {outstanding:?}")
        })
    }

    fn crash_if_running(&mut self, how: impl FnOnce(&SimWorld)) -> Checked {
        if self.running.is_some() { self.crash(how) } else { Ok(()) }
    }

    fn submit_open_log(&mut self, log: usize) -> Checked {
        if self.model.log(log).is_being_deleted() {
            return Ok(());
        }
        let id = self.model.log(log).id.clone();
        if let Some(reply) = self.running().open_log(id) {
            self.model.log(log).gone = false;
            self.running().opening.push(PendingLog { log, reply });
        }
        Ok(())
    }

    fn submit_append(&mut self, log: usize, records: usize, bytes: usize, level: Level) -> Checked {
        self.submit_batch(log, records, bytes, (level, None));
        Ok(())
    }

    /// Submits a batch with a preassigned offset, as a follower would. The offset is the log's end plus `off`.
    fn submit_follow(&mut self, log: usize, records: usize, bytes: usize, off: i64) -> Checked {
        let end = self.model.log(log).sent_end();
        let expected = Offset(end.0.saturating_add_signed(off));
        self.submit_batch(log, records, bytes, (Level::Durable, Some(expected)));
        Ok(())
    }

    fn submit_batch(&mut self, log: usize, records: usize, bytes: usize, (level, expected): (Level, Option<Offset>)) {
        let (running, model) = (self.running.as_mut().expect("the store is open"), &mut self.model);
        if !running.knows(log) || model.log(log).is_being_deleted() {
            return;
        }
        // A fence or truncation silently drops batches that were only accepted.
        let unsure = !model.log(log).changes.is_empty();
        let level = if unsure { level.max(Level::Written) } else { level };
        self.serial += 1;
        let serial = self.serial;
        let batch = batch_of(serial, records, bytes);
        let (payload, records) = (batch.payload().into(), u64::from(batch.record_count()));
        if running.append_at((log, serial), batch, (level, expected), model) {
            model.log(log).waiting.push_back(Sent { serial, payload, records, responded: None, failed: false });
        }
    }

    fn submit_read(&mut self, log: usize, per_mille: u64, bytes: usize) -> Checked {
        if !self.running().knows(log) {
            return Ok(());
        }
        let (start, end, version) = self.model.log(log).readable();
        let offset = Offset(start.0 + end.since(start) * per_mille / 1000);
        if let Some(reply) = self.running().read(log, offset, bytes, false) {
            self.running().reads.push(PendingRead { log, offset, end, past_durable: false, version, reply });
        }
        Ok(())
    }

    fn submit_read_past_durable(&mut self, log: usize) -> Checked {
        if !self.running().knows(log) {
            return Ok(());
        }
        let (_, offset, version) = self.model.log(log).readable();
        if let Some(reply) = self.running().read(log, offset, 8_000, true) {
            self.running().reads.push(PendingRead { log, offset, end: offset, past_durable: true, version, reply });
        }
        Ok(())
    }
}

/// A batch whose bytes follow from its serial number, so that no two are the same.
///
/// # Panics
/// When it does not fit the limits of the format.
#[must_use]
pub fn batch_of(serial: u64, records: usize, bytes: usize) -> Batch {
    let limits = BatchLimits { records_max: 1 << 16, bytes_max: 64 << 20 };
    let mut builder = BatchBuilder::new(limits);
    let mut random = Random::new(serial);
    let each = (bytes / records.max(1)).saturating_sub(28);
    for number in 0..records.max(1) {
        let mut value = serial.to_le_bytes().to_vec();
        value.extend(random.bytes(each.saturating_sub(8)));
        let key = (number as u64).to_le_bytes();
        let record = Record { key: (number % 2 == 0).then_some(&key[..]), value: Some(&value), ..Record::default() };
        builder.push(&record).expect("the limits are wide");
    }
    builder.build().expect("at least one record")
}
