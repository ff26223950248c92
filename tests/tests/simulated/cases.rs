//! Shared helpers that open a store with some logs, and parse the simulated disks' I/O trace.

use strandline::config::Config;
use strandline::pending::{Answer, NoResponse, Pending, pair};
use strandline::simulation::{Admitted, Class, Command, LogNumber, Operation as LogOperation};
use strandline_disk::OperationKind;
use strandline_tests::harness::{Machine, Step};

/// Operations that create files.
pub(crate) const CREATION: [OperationKind; 4] =
    [OperationKind::CreateDirectory, OperationKind::Allocate, OperationKind::WriteZeroes, OperationKind::SyncDirectory];

pub(crate) const fn append(log: usize) -> Step {
    Step::Append { log, batches: 1, records: 1, bytes: 300 }
}

/// An idle store with this many logs.
pub(crate) fn opened(seed: u64, config: Config, logs: usize) -> Machine {
    let mut machine = Machine::new(seed, config);
    machine.open().expect("an open");
    let steps: Vec<Step> = (0..logs).map(Step::OpenLog).chain([Step::Idle]).collect();
    machine.run(&steps).expect("logs");
    machine
}

/// Seals a log's active segment. Bypasses the model, whose check of a seal inspects the whole disk.
pub(crate) fn seal(machine: &mut Machine, log: usize) {
    let (reply, pending) = pair();
    assert!(machine.running().try_submit(log, LogOperation::Seal { at: None, reply }), "the queue is full");
    drop(response_of(machine, pending).expect("sealed"));
}

/// Turns until the response arrives.
pub(crate) fn response_of<T>(machine: &mut Machine, mut pending: Pending<T>) -> T {
    for _ in 0..10_000 {
        if let Some(reply) = pending.try_take() {
            return reply;
        }
        machine.turn().expect("a turn");
    }
    panic!("no response")
}

/// Sends a command to a log's shard, or to the first shard if the log is not open. Bypasses the model.
pub(crate) fn send<T: NoResponse>(
    machine: &mut Machine,
    log: usize,
    command: impl FnOnce(LogNumber, Answer<T>, Admitted) -> Command,
) -> Pending<T> {
    let running = machine.running();
    let (shard, number) = running.opened.get(&log).map_or((0, LogNumber(0)), |(shard, log)| (*shard, log.number));
    let (reply, pending) = pair();
    let admitted = running.queues[shard].admit(Class::Control).expect("queue capacity");
    running.queues[shard].push(command(number, reply, admitted));
    pending
}

/// An I/O operation from the trace.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    /// The ring that it was submitted on.
    pub disk: u32,
    line: String,
}

impl Operation {
    /// Parses a line that describes an in-flight or started operation.
    pub(crate) fn of(line: &str) -> Operation {
        let (line, disk) = line.rsplit_once(" of disk ").expect("every operation is a disk's");
        let disk = disk.split(':').next().expect("a number").parse().expect("a number");
        Operation { disk, line: line.to_owned() }
    }

    pub(crate) fn word(&self, index: usize) -> &str {
        self.line.split(' ').nth(index).expect("a number, a verb and a path")
    }

    pub(crate) fn is(&self, kind: OperationKind) -> bool {
        self.word(1) == format!("{kind:?}") || (kind == OperationKind::Write && self.word(1) == "DurableWrite")
    }

    pub(crate) fn is_any(&self, kinds: &[OperationKind]) -> bool {
        kinds.iter().any(|kind| self.is(*kind))
    }

    /// The path that it operates on.
    pub(crate) fn path(&self) -> &str {
        self.word(2)
    }
}

/// Clears the trace and starts recording.
pub(crate) fn start_trace(machine: &Machine) {
    machine.world.keep_trace(false);
    machine.world.keep_trace(true);
}

/// The operations that were started since tracing began.
pub(crate) fn started(machine: &Machine) -> Vec<Operation> {
    machine.world.trace().iter().filter_map(|line| line.strip_prefix("start ")).map(Operation::of).collect()
}

/// Calls `seen` for each started operation, with the operations that were in flight at that time.
pub(crate) fn each_start(machine: &Machine, mut seen: impl FnMut(&Operation, &[Operation])) {
    let mut in_flight: Vec<Operation> = Vec::new();
    for line in machine.world.trace() {
        if let Some(line) = line.strip_prefix("start ") {
            let operation = Operation::of(line);
            seen(&operation, &in_flight);
            in_flight.push(operation);
        } else if let Some(line) = line.strip_prefix("land  ") {
            let landed = Operation::of(line);
            in_flight.retain(|one| one.word(0) != landed.word(0));
        }
    }
}

/// The I/O ring numbers of the shard and of the thread that removes files.
pub(crate) fn rings(machine: &mut Machine) -> (u32, u32) {
    let disks = &machine.running().disks;
    (disks[0].number(), disks[1].number())
}

/// Turns until every request has a response. Returns the number of turns.
pub(crate) fn turns_until_done(machine: &mut Machine) -> usize {
    let mut turns = 0;
    while machine.running().outstanding() > 0 {
        machine.turn().expect("a turn");
        turns += 1;
        assert!(turns < 10_000, "no response");
    }
    turns
}

/// Appends to a log, and returns how many turns that took.
pub(crate) fn turns_of_an_append(machine: &mut Machine, log: usize) -> usize {
    machine.apply(append(log)).expect("queue capacity");
    turns_until_done(machine)
}

/// `config` without the journal: every batch goes straight to its segment.
pub(crate) fn direct(config: Config) -> Config {
    Config { sync: strandline::SyncMode::Dsync, ..config }
}

/// Clears all faults and cuts the power. Recovery must then succeed without errors.
pub(crate) fn cut_power_without_faults(machine: &mut Machine) -> strandline_tests::harness::Checked {
    machine.world.clear_faults();
    machine.tolerant = false;
    machine.apply(Step::PowerFailure { loss: strandline_disk::sim::Loss::DropAll, again_after: None })
}
