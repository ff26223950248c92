//! Errors that need a failing disk, tested with a manually driven shard on the simulated disk.

use std::path::Path;
use std::sync::Arc;
use strandline::batch::BatchLimits;
use strandline::config::Sabotage;
use strandline::pending::{NoResponse, Pending, pair};
use strandline::simulation::{
    AppendPosition, AppendResponse, Class, Command, LogNumber, OpenedLog, Queue, Shard, verified,
};
use strandline::{
    AppendError, BatchBuilder, CloseError, Config, Level, LogError, LogId, Offset, OpenError, RangeNumber, ReadError,
    ReadResponse, Record, Store, Topic,
};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, SimDisk, SimWorld, Times};
use strandline_disk::{Disk, Errno, OperationKind};
use strandline_tests::real::small;

/// A shard on a disk of its own.
pub(super) struct Machine {
    pub(super) world: SimWorld,
    pub(super) shard: Shard<SimDisk>,
    pub(super) queue: Arc<Queue>,
}

impl Machine {
    pub(super) fn new() -> Machine {
        Machine::open(SimWorld::new(1)).expect("an open store")
    }

    pub(super) fn open(world: SimWorld) -> Result<Machine, OpenError> {
        // Idle simulated time jumps to the next timer, which would retry a log before the test's next request.
        let config = Config { idle_close_after: None, ..small(Path::new("/")) }.check().expect("a configuration");
        let disk = world.open();
        let queue = Queue::new(&config, disk.doorbell());
        let (shard, _) =
            strandline_disk::sim::drive(&disk, strandline::simulation::open(disk.clone(), config, queue.clone()))?;
        Ok(Machine { world, shard, queue })
    }

    pub(super) fn fail(&self, when: FaultTrigger, errno: Errno, times: Times) {
        self.world.inject(Fault { when, what: FaultEffect::Errno(errno), times });
    }

    pub(super) fn turn_until<T>(&mut self, mut pending: Pending<T>) -> T {
        for _ in 0..100_000 {
            if let Some(reply) = pending.try_take() {
                return reply;
            }
            self.shard.turn().expect("the ring works");
        }
        panic!("100,000 turns brought no response")
    }

    pub(super) fn request<T: NoResponse>(
        &mut self,
        command: impl FnOnce(strandline::pending::Answer<T>, &Arc<Queue>) -> Command,
    ) -> T {
        let (reply, pending) = pair();
        let command = command(reply, &self.queue);
        self.queue.push(command);
        self.turn_until(pending)
    }

    pub(super) fn log(&mut self, name: &str) -> Result<LogNumber, LogError> {
        self.opened(name).map(|opened| opened.number)
    }

    fn opened(&mut self, name: &str) -> Result<OpenedLog, LogError> {
        let log = LogId { topic: Topic::new(name).expect("a topic"), partition: RangeNumber::default() };
        self.request(|reply, queue| Command::OpenLog {
            log,
            options: strandline::LogOptions::default(),
            reply,
            admitted: queue.admit(Class::Control).expect("capacity"),
        })
    }

    pub(super) fn append(&mut self, log: LogNumber) -> AppendResponse {
        self.append_at(log, Level::Durable)
    }

    pub(super) fn append_at(&mut self, log: LogNumber, level: Level) -> AppendResponse {
        self.append_of(1, log, level, AppendPosition::Next)
    }

    fn append_of(&mut self, bytes: usize, log: LogNumber, level: Level, place: AppendPosition) -> AppendResponse {
        let mut builder = BatchBuilder::new(BatchLimits { records_max: 10, bytes_max: 32 << 10 });
        builder.push(&Record { value: Some(&vec![b'v'; bytes]), ..Record::default() }).expect("fits");
        let batch = builder.build().expect("a record");
        self.turn_until(self.queue.append(log, batch, level, place).expect("capacity"))
    }

    pub(super) fn read(&mut self, log: LogNumber) -> ReadResponse {
        let (offset, bytes) = (Offset(0), 1);
        let past_durable = false;
        verified(self.request(|reply, queue| {
            let admitted = queue.admit(Class::Control).expect("capacity");
            Command::Read { log, offset, bytes, past_durable, reply, admitted }
        }))
    }

    pub(super) fn close(&mut self) -> Result<(), CloseError> {
        self.request(|reply, _| Command::Close { reply })
    }
}

pub(super) fn on_commit() -> FaultTrigger {
    FaultTrigger::KindOnPath(OperationKind::Write, "journal/".to_owned())
}

pub(super) fn on_data(kind: OperationKind) -> FaultTrigger {
    FaultTrigger::KindOnPath(kind, "data.".to_owned())
}

#[test]
fn a_failed_write_fails_only_its_log_and_close_reports_it() {
    let mut machine = Machine::new();
    let (log, other) = (machine.log("a").expect("a log"), machine.log("b").expect("a log"));
    machine.append(log).expect("an append");
    // Fail every write, since the next one may only be zero-filling the journal.
    machine.fail(on_commit(), Errno::IO, Times::Forever);
    let failed = machine.append(log).expect_err("its write failed");
    assert!(matches!(&failed, AppendError::Failed { failure, .. } if failure.source.errno == Errno::IO), "{failed}");
    let failed = machine.append(log).expect_err("the log has failed");
    assert!(
        matches!(&failed, AppendError::Latched { failure, .. } if failure.source.kind.is_a(OperationKind::Write)),
        "{failed}"
    );
    machine.append(other).expect("the other log goes on");
    assert_eq!(machine.read(log).expect("what was acknowledged stays readable").next, Offset(1));
    let unclean = machine.close().expect_err("a log could not be closed");
    assert!(matches!(&unclean, CloseError::Unclean { logs: 1, first } if first.errno == Errno::IO), "{unclean}");
}

/// A pipelining producer treats an acknowledgement as covering all earlier batches. A small append that overtook a
/// rejected one used to make Kafka clients lose records.
#[test]
fn a_small_append_does_not_overtake_a_large_one_that_ran_out_of_space() {
    let mut machine = Machine::new();
    let OpenedLog { number: log, shared } = machine.opened("full").expect("a log");
    machine.fail(FaultTrigger::Kind(OperationKind::Allocate), Errno::NOSPC, Times::Forever);
    let mut append = |bytes, place| machine.append_of(bytes, log, Level::Durable, place);
    while append(20 << 10, AppendPosition::Next).is_ok() {}
    let before = AppendPosition::Behind(shared.refusals());
    let large = append(20 << 10, before).expect_err("full");
    assert!(matches!(large, AppendError::DiskFull { .. }), "{large}");
    for _ in 0..2 {
        let small = append(1, before).expect_err("it would overtake the large one");
        assert!(matches!(small, AppendError::Overtaking { .. }), "{small}");
    }
    append(1, AppendPosition::Behind(shared.refusals())).expect("it fits and overtakes nothing");
}

#[test]
fn a_failed_segment_preparation_reports_its_cause_and_is_retried() {
    let mut machine = Machine::new();
    machine.fail(FaultTrigger::Kind(OperationKind::Allocate), Errno::NOSPC, Times::Once);
    let log = machine.log("full").expect("a log");
    let full = machine.append(log).expect_err("full");
    assert!(matches!(&full, AppendError::DiskFull { source, .. } if source.is_full()), "{full}");
    machine.world.jump_clock(0);
    machine.fail(FaultTrigger::Kind(OperationKind::Allocate), Errno::IO, Times::Once);
    let log = machine.log("broken").expect("a log");
    let broken = machine.append(log).expect_err("the disk failed");
    assert!(matches!(&broken, AppendError::Prepare { source, .. } if source.errno == Errno::IO), "{broken}");
    let again = (0..100_000).find_map(|_| machine.append(log).ok());
    assert_eq!(again.map(|receipt| receipt.first), Some(Offset(0)), "appends resume");
}

#[test]
fn an_accepted_append_that_cannot_be_written_is_reported_as_lost() {
    let mut machine = Machine::new();
    machine.fail(FaultTrigger::Kind(OperationKind::Allocate), Errno::NOSPC, Times::Once);
    let log = machine.log("full").expect("a log");
    let receipt = machine.append_at(log, Level::Accepted).expect("it is in memory");
    assert_eq!((receipt.first, receipt.level), (Offset(0), Level::Accepted));
    let lost = machine.request(|reply, queue| {
        let admitted = queue.admit(Class::Control).expect("capacity");
        Command::UntilDurable { log, receipt, now: true, reply, admitted }
    });
    assert!(matches!(lost, Err(AppendError::Lost { first: Offset(0), .. })), "{lost:?}");
    let again = (0..100_000).find_map(|_| machine.append(log).ok());
    assert_eq!(again.map(|receipt| receipt.first), Some(Offset(0)), "its offset is reused");
    let lost = machine.request(|reply, queue| {
        let admitted = queue.admit(Class::Control).expect("capacity");
        Command::UntilDurable { log, receipt, now: true, reply, admitted }
    });
    assert!(matches!(lost, Err(AppendError::Lost { .. })), "it stays lost after its offset is reused: {lost:?}");
}

#[test]
fn a_failed_read_reports_a_disk_error_and_harms_nothing() {
    let mut machine = Machine::new();
    let log = machine.log("a").expect("a log");
    machine.append(log).expect("an append");
    machine.close().expect("a clean close");
    let mut machine = Machine::open(machine.world).expect("an open store");
    let log = machine.log("a").expect("the log");
    machine.append(log).expect("an append");
    machine.fail(on_data(OperationKind::Read), Errno::IO, Times::Once);
    machine.read(log).expect("it is read again, in blocks");
    machine.close().expect("a clean close"); // Closing empties the block cache.
    let mut machine = Machine::open(machine.world).expect("an open store");
    let log = machine.log("a").expect("the log");
    machine.append(log).expect("an append");
    machine.fail(on_data(OperationKind::Read), Errno::IO, Times::Forever);
    let failed = machine.read(log).expect_err("its reads fail");
    assert!(matches!(&failed, ReadError::Disk { source, .. } if source.errno == Errno::IO), "{failed}");
    machine.world.clear_faults();
    machine.read(log).expect("the next one works");
    machine.append(log).expect("appends go on");
}

#[test]
fn a_manifest_write_error_fails_log_creation() {
    let mut machine = Machine::new();
    machine.fail(FaultTrigger::KindOnPath(OperationKind::Write, "manifest".to_owned()), Errno::IO, Times::Once);
    let failed = machine.log("a").expect_err("its edit is not durable");
    assert!(matches!(&failed, LogError::Manifest(source) if source.errno == Errno::IO), "{failed}");
    assert_eq!(machine.log("b").expect_err("until the store is opened again"), failed);
}

#[test]
fn a_disk_error_during_open_is_reported() {
    let world = SimWorld::new(1);
    world.inject(Fault {
        when: FaultTrigger::Kind(OperationKind::Write),
        what: FaultEffect::Errno(Errno::ROFS),
        times: Times::Forever,
    });
    let refused = Machine::open(world).err().expect("nothing can be written");
    assert!(matches!(&refused, OpenError::Disk(error) if error.errno == Errno::ROFS), "{refused}");
}

#[test]
fn a_dead_shard_fails_pending_log_opens() {
    let machine = Machine::new();
    let (reply, pending) = pair();
    let log = LogId { topic: Topic::new("a").expect("a topic"), partition: RangeNumber::default() };
    machine.queue.push(Command::OpenLog {
        log,
        options: strandline::LogOptions::default(),
        reply,
        admitted: machine.queue.admit(Class::Control).expect("capacity"),
    });
    machine.queue.abandon();
    drop(machine);
    assert_eq!(pending.wait().expect_err("it is gone"), LogError::ShardGone);
}

#[test]
fn a_panic_while_opening_is_an_error_of_opening() {
    let dir = strandline_tests::real::temp_dir();
    let refused =
        Store::open(Config { sabotage: Some(Sabotage::PanicOnOpen), ..small(dir.path()) }).expect_err("it panicked");
    assert!(matches!(&refused, OpenError::ShardGone(text) if text.contains("a deliberate panic")), "{refused}");
    strandline_tests::real::open(small(dir.path())).close().expect("the lock is free again");
}
