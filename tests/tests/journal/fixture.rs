//! A simulated store whose clock barely moves unless a test advances it, so that batches stay in the journal.

use std::task::{Context, Poll, Waker};
use std::time::Duration;
use strandline::format::journal::{Entry, Frame, JournalHeader};
use strandline::format::segment::SegmentHeader;
use strandline::id::Uid;
use strandline::simulation::Operation;
use strandline::{AppendError, Appending, Batch, Config, Log, Offset, ReadError, Record, StoredBatch};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimWorld, Times};
use strandline_disk::{BLOCK, OperationKind, transfer};
use strandline_tests::harness::checker::walk;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::{Machine, Model, Step};

/// The path prefix of journal files, each of which is a ring buffer.
pub(crate) const RING: &str = "journal/ring.";
/// A rescue file keeps the batches whose write-back failed. Spill files share this prefix.
pub(crate) const RESCUE: &str = "journal/rescue.";
/// The first segment of log 0.
pub(crate) const SEGMENT: &str = "t0-r0-s0/data.0";
/// A record of this size does not fit a frame of a [`small_journal`], so it is written directly.
pub(crate) const BYPASS_BYTES: usize = 10_000;

pub(crate) fn config() -> Config {
    let idle_mark_after = Duration::from_millis(100);
    Config {
        segment_bytes: 256 << 10,
        batch_bytes_max: 16 << 10,
        commit_bytes_max: 32 << 10,
        idle_mark_after,
        ..small()
    }
}

/// A journal and a write-back buffer so large that lack of space forces no write-back.
pub(crate) fn large_journal(config: Config) -> Config {
    config.journal_bytes(1 << 20).write_back_bytes(4 << 20)
}

/// A journal that holds only a dozen small commits.
pub(crate) fn small_journal(config: Config) -> Config {
    large_journal(config).journal_bytes(64 << 10)
}

pub(crate) fn world() -> SimWorld {
    let world = SimWorld::new(1);
    world.set_pool_bytes(config().arena_bytes);
    world
}

/// What was sent to a log. Each batch has one record, whose timestamp is unique in the store.
#[derive(Clone, Default)]
pub(crate) struct History {
    pub sent: Vec<i64>,
    pub acknowledged: usize,
}

pub(crate) struct Sim {
    pub machine: Machine,
    pub world: SimWorld,
    pub logs: Vec<Log>,
    pub histories: Vec<History>,
    /// If set, collects a copy of the disk and the histories at every turn that starts I/O.
    pub crash_points: Option<Vec<(SimWorld, Vec<History>)>>,
    serial: i64,
}

impl Sim {
    pub(crate) fn new(options: Config, logs: usize) -> Sim {
        Sim::open(world(), options, vec![History::default(); logs])
    }

    /// A store on a drive without a volatile write cache, where commits need not wait for a slow flush.
    pub(crate) fn write_through(options: Config, logs: usize) -> Sim {
        let world = world();
        world.report_write_through();
        Sim::open(world, options, vec![History::default(); logs])
    }

    pub(crate) fn open(world: SimWorld, options: Config, histories: Vec<History>) -> Sim {
        let mut machine = Machine::on(world.clone(), options.check().expect("valid options"), Model::default());
        machine.journal = (0, machine.config.write_back_bytes());
        assert!(machine.start(None).expect("the store opens"));
        let serial = histories.iter().flat_map(|history| &history.sent).max().map_or(0, |last| last + 1000);
        let mut sim = Sim { machine, world, logs: Vec::new(), histories, crash_points: None, serial };
        sim.logs = (0..sim.histories.len()).map(|log| sim.open_log(log)).collect();
        sim
    }

    fn open_log(&mut self, log: usize) -> Log {
        self.machine.apply(Step::OpenLog(log)).expect("a request");
        // While crash points are collected, turns do not complete the machine's requests.
        let crash_points = self.crash_points.take();
        self.until("the log opens", |sim| sim.machine.running().outstanding() == 0);
        self.crash_points = crash_points;
        let (shard, opened) = self.machine.running().opened[&log].clone();
        let queue = self.machine.running().queues[shard].clone();
        self.wait(Log::simulated(opened.shared.id.clone(), opened, &self.machine.config, queue).simulated_with_key())
    }

    pub(crate) fn options(&self) -> Config {
        self.machine.config.clone().into()
    }

    /// A copy of the disk after a kill, without injected faults.
    pub(crate) fn killed(&self) -> SimWorld {
        let world = self.world.snapshot();
        world.clear_faults();
        world.kill();
        world.land_strays();
        world
    }

    /// The same after a power failure that loses everything unsynced.
    pub(crate) fn power_cut(&self) -> SimWorld {
        let world = self.world.crash_image(1, Loss::DropAll);
        world.clear_faults();
        world
    }

    pub(crate) fn reopen(&self, world: SimWorld) -> Sim {
        Sim::open(world, self.options(), self.histories.clone())
    }

    /// Like [`Sim::reopen`], for a disk that has lost a journal file. Only the operator's consent opens that.
    pub(crate) fn reopen_with_loss(&self, world: SimWorld) -> Sim {
        Sim::open(world, Config { accepts_journal_loss: true, ..self.options() }, self.histories.clone())
    }

    /// Why a store does not open on this disk.
    pub(crate) fn refusal(&self, world: SimWorld) -> String {
        let mut machine = Machine::on(world, self.machine.config.clone(), Model::default());
        machine.start(None).expect_err("the store must not open").to_string()
    }

    /// Keeps an idle shard from jumping to its next timer.
    fn limit_sleep(&mut self, shard: usize) {
        drop(transfer::begin(transfer::sleep(&self.machine.running().disks[shard], Duration::from_micros(50))));
    }

    pub(crate) fn turn_shard(&mut self, shard: usize) {
        self.limit_sleep(shard);
        self.machine.running().turn_shard(shard).expect("a turn");
    }

    pub(crate) fn turn(&mut self) {
        let progress = |world: &SimWorld| (world.operations(), world.changes());
        if self.crash_points.is_none() {
            (0..self.machine.config.shards).for_each(|shard| self.limit_sleep(shard));
            return self.machine.turn().expect("a turn");
        }
        for shard in self.machine.running().next_round() {
            self.world.keep_moments(true);
            self.turn_shard(shard);
            if let (Some(crash_points), Some(point)) = (&mut self.crash_points, self.world.take_moment()) {
                crash_points.pop_if(|(last, _)| progress(last) == progress(&point));
                crash_points.push((point, self.histories.clone()));
            }
        }
    }

    #[track_caller]
    pub(crate) fn until(&mut self, what: &str, mut is_done: impl FnMut(&mut Sim) -> bool) {
        for _ in 0..20_000 {
            if is_done(self) {
                return;
            }
            self.turn();
        }
        panic!("timed out waiting until {what}");
    }

    #[track_caller]
    pub(crate) fn wait<F: Future>(&mut self, future: F) -> F::Output {
        let (mut future, mut output) = (std::pin::pin!(future), None);
        self.until("the store responds", |_| {
            output = poll(&mut future);
            output.is_some()
        });
        output.expect("a response")
    }

    /// Advances the clock and runs the background work that is then due.
    pub(crate) fn advance_secs(&mut self, seconds: u64) {
        self.world.let_pass(seconds * 1000);
        (0..150).for_each(|_| self.turn());
    }

    /// The timestamp of the next batch.
    pub(crate) fn next_serial(&self) -> i64 {
        self.serial + 1
    }

    pub(crate) fn batch(&mut self, log: usize, bytes: usize) -> Batch {
        self.serial += 1;
        self.histories[log].sent.push(self.serial);
        let (mut batch, value) = (self.logs[log].batch(), vec![self.serial as u8 | 1; bytes]);
        batch
            .push(&Record { value: Some(&value), timestamp_ms: Some(self.serial), ..Record::default() })
            .expect("fits");
        batch.build().expect("a batch")
    }

    pub(crate) fn send(&mut self, log: usize, bytes: usize) -> (usize, Appending) {
        let batch = self.batch(log, bytes);
        (log, self.logs[log].append(batch).expect("admitted"))
    }

    #[track_caller]
    pub(crate) fn finish(&mut self, (log, append): (usize, Appending)) -> Result<(), AppendError> {
        let (result, history) = (self.wait(append), &mut self.histories[log]);
        match &result {
            Ok(receipt) => history.acknowledged = receipt.end.0 as usize,
            Err(AppendError::Failed { .. }) => {} // The batch may have been written.
            Err(_) => drop(history.sent.pop()),
        }
        result.map(drop)
    }

    #[track_caller]
    pub(crate) fn append(&mut self, log: usize, bytes: usize) -> Result<(), AppendError> {
        let append = self.send(log, bytes);
        self.finish(append)
    }

    /// Makes `count` commits, each with a small batch for every one of `logs`.
    #[track_caller]
    pub(crate) fn commit(&mut self, logs: &[usize], count: usize) {
        for _ in 0..count {
            for append in logs.iter().map(|log| self.send(*log, 900)).collect::<Vec<_>>() {
                self.finish(append).expect("an append");
            }
        }
    }

    /// Appends to `log` until every frame now in the journal is overwritten.
    pub(crate) fn wrap_journal(&mut self, log: usize) {
        let JournalHeader { tail, capacity, .. } = header(&self.world);
        self.commit(&[log], 4 * capacity as usize / BLOCK);
        assert!(header(&self.world).tail >= tail + 2 * capacity, "the journal is not being reused");
    }

    /// Verifies a log, which writes it back first.
    pub(crate) fn write_back(&mut self, log: usize) {
        let verified = self.wait(self.logs[log].verify(None)).expect("verified");
        assert!(verified.corruption.is_empty(), "{verified:?}");
    }

    pub(crate) fn truncate(&mut self, log: usize, end: usize) {
        self.wait(self.logs[log].truncate_to(Offset(end as u64))).expect("a truncation");
        self.histories[log].sent.truncate(end);
        self.histories[log].acknowledged = end;
    }

    pub(crate) fn delete(&mut self, log: usize) {
        let (reply, deleted) = strandline::pending::pair();
        assert!(self.machine.running().try_submit(log, Operation::Delete { reply }));
        self.wait(deleted).expect("a deletion");
        self.histories[log] = History::default();
    }

    pub(crate) fn create(&mut self) {
        let log = self.open_log(self.logs.len());
        self.logs.push(log);
        self.histories.push(History::default());
    }

    pub(crate) fn recreate(&mut self, log: usize) {
        self.logs[log] = self.open_log(log);
    }

    /// Reads to the end of a log, `bytes` at a time.
    pub(crate) fn read(&mut self, log: usize, mut next: Offset, bytes: usize) -> Result<Vec<StoredBatch>, ReadError> {
        let mut batches = Vec::new();
        while next < self.logs[log].latest() {
            let read = self.wait(self.logs[log].read(next, bytes))?;
            assert!(read.next > next, "an empty read at {next}");
            next = read.next;
            batches.extend(read.batches.iter().map(StoredBatch::detached));
        }
        Ok(batches)
    }

    /// Checks that a log is a prefix of what was sent, with everything that was acknowledged.
    pub(crate) fn check_log(&mut self, log: usize) -> Result<(), String> {
        let found = serials(&self.read(log, Offset(0), 64 << 10).map_err(|error| error.to_string())?);
        let History { sent, acknowledged } = &self.histories[log];
        if found.len() < *acknowledged || !sent.starts_with(&found) {
            return Err(format!("log {log} has {found:?}; {acknowledged} of {sent:?} were acknowledged"));
        }
        Ok(())
    }

    /// Checks all logs, and that the open reported no damage.
    pub(crate) fn check(&mut self) -> Result<(), String> {
        (0..self.logs.len()).try_for_each(|log| self.check_log(log))?;
        Some(self.damage()).filter(|damage| !damage.is_empty()).map_or(Ok(()), Err)
    }

    #[track_caller]
    pub(crate) fn assert_durable(&mut self) {
        self.check().expect("while running");
        self.reopen(self.killed()).check().expect("after a kill");
        self.reopen(self.power_cut()).check().expect("after a power failure");
    }

    /// Checks a kill and two power failures at each collected crash point.
    pub(crate) fn check_crash_points(&self) -> Result<(), String> {
        let crash_points = self
            .crash_points
            .as_ref()
            .filter(|crash_points| crash_points.len() >= 10)
            .expect("crash points were collected");
        for (turn, (point, histories)) in crash_points.iter().enumerate() {
            for (crash, world) in crashes(point, turn as u64) {
                let checked = Sim::open(world, self.options(), histories.clone()).check();
                checked.map_err(|error| format!("{crash:?} at turn {turn}: {error}"))?;
            }
        }
        Ok(())
    }

    pub(crate) fn damage(&mut self) -> String {
        self.machine.running().report.damaged.join("\n")
    }
}

pub(crate) fn poll<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    match std::pin::Pin::new(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// Copies of `world` after a kill (`None`) and after power failures.
pub(crate) fn crashes(world: &SimWorld, seed: u64) -> [(Option<Loss>, SimWorld); 3] {
    [None, Some(Loss::DropAll), Some(Loss::Random)].map(|loss| {
        let image = world.snapshot();
        image.clear_faults();
        image.reseed(seed);
        loss.map_or_else(|| image.kill(), |loss| image.power_failure(loss));
        (loss, image)
    })
}

/// The timestamps of the records, which serve as their serial numbers.
pub(crate) fn serials(batches: &[StoredBatch]) -> Vec<i64> {
    let records = batches.iter().flat_map(StoredBatch::records);
    records.map(|record| record.expect("a record").timestamp_ms.expect("a timestamp")).collect()
}

pub(crate) fn inject(world: &SimWorld, kind: OperationKind, path: &str, what: FaultEffect, times: Times) {
    world.inject(Fault { when: FaultTrigger::KindOnPath(kind, path.into()), what, times });
}

/// The number of trace lines that contain all of `parts`.
pub(crate) fn traced(world: &SimWorld, parts: &[&str]) -> usize {
    world.trace().iter().filter(|line| parts.iter().all(|part| line.contains(part))).count()
}

pub(crate) fn paths(world: &SimWorld, prefix: &str) -> Vec<String> {
    world.files().into_iter().map(|(path, _)| path).filter(|path| path.starts_with(prefix)).collect()
}

/// Removes the files whose paths start with `prefix`.
pub(crate) fn without(world: SimWorld, prefix: &str) -> SimWorld {
    paths(&world, prefix).iter().for_each(|path| world.remove_file(path));
    world
}

/// The path of the only journal file.
pub(crate) fn ring(world: &SimWorld) -> String {
    let [path] = <[String; 1]>::try_from(paths(world, RING)).expect("one ring");
    path
}

pub(crate) fn header(world: &SimWorld) -> JournalHeader {
    JournalHeader::decode(&world.read_file(&ring(world)).expect("a ring")).expect("a valid header")
}

/// The position and entries of each frame that replay would read.
pub(crate) fn frames(world: &SimWorld) -> Vec<(u64, Vec<Entry>)> {
    let mut frames = Vec::new();
    for bytes in paths(world, "journal/r").iter().filter_map(|path| world.read_file(path)) {
        let header = JournalHeader::decode(&bytes).expect("a valid header");
        let mut lsn = header.tail;
        while let Some(frame) = Frame::decode(&bytes[header.position(lsn).0 as usize..], header.salt, lsn) {
            frames.push((header.position(lsn).0, frame.entries().map(|(entry, _)| entry).collect()));
            lsn += frame.bytes() as u64;
        }
    }
    frames
}

pub(crate) fn uid(world: &SimWorld, path: &str) -> Uid {
    SegmentHeader::decode(&world.read_file(path).expect("a segment")[..BLOCK]).expect("a valid header").uid
}

/// The end offset of each entry that has batches of this file.
pub(crate) fn journalled(world: &SimWorld, uid: Uid) -> Vec<u64> {
    let entries = frames(world).into_iter().flat_map(|(_, entries)| entries);
    entries.filter(|entry| entry.uid == uid && entry.length > 0).map(|entry| entry.end.0).collect()
}

/// The number of records that a log's segment files hold.
pub(crate) fn in_segments(world: &SimWorld, log: usize) -> usize {
    let batches = paths(world, &format!("t{log}-r0-")).into_iter().filter_map(|path| {
        let bytes = world.read_file(&path)?;
        Some(walk(&bytes, SegmentHeader::decode(bytes.get(..BLOCK)?).ok()?.uid))
    });
    batches.flatten().filter(|(_, header)| !header.is_mark()).count()
}
