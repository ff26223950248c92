//! Cuts power at every turn of a simulated store. Acknowledged writes must survive, and removed entries stay removed.

use crate::Types;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, Entry, EntryPayload, LogId, RaftLogReader, StorageError, Vote};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use strandline::config::Sabotage;
use strandline::pending::pair;
use strandline::simulation::{Class, Command, Queue, Shard};
use strandline::{Config, Log, LogOptions, RangeNumber, Topic};
use strandline_disk::sim::{Fault, FaultEffect, FaultTrigger, Loss, SimDisk, SimWorld, Times, drive};
use strandline_disk::{Disk, Errno, OperationKind};
use strandline_openraft::{Group, Groups, TrimThresholds};
use strandline_testkit::Sample;

/// Low thresholds, so that a short script triggers trims.
const THRESHOLDS: TrimThresholds = TrimThresholds { every: 8, span_min: 16 };

/// A group's entries by index, its vote, and its last purged index.
#[derive(Clone, Debug, Default, PartialEq)]
struct GroupState {
    entries: BTreeMap<u64, String>,
    vote: Option<u64>,
    purged: Option<u64>,
}

/// An operation on a group.
#[derive(Clone, Debug)]
enum Step {
    Append(Range<u64>),
    Vote(u64),
    Truncate(u64),
    Purge(u64),
}

/// The acknowledged state, and the state after the step in flight. Either may survive a crash.
type Known = RefCell<(GroupState, GroupState)>;

fn id(term: u64, index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(term, 1), index)
}

/// Long enough that a few of them fill a segment.
fn text(term: u64, index: u64) -> String {
    format!("{term}/{index} {}", "x".repeat(3_000))
}

impl GroupState {
    fn after(&self, step: &Step, term: u64) -> GroupState {
        let mut state = self.clone();
        match step {
            Step::Append(indexes) => state.entries.extend(indexes.clone().map(|index| (index, text(term, index)))),
            Step::Vote(vote) => state.vote = Some(*vote),
            Step::Truncate(from) => state.entries.retain(|index, _| index < from),
            Step::Purge(through) => {
                state.entries.retain(|index, _| index > through);
                state.purged = Some(*through);
            }
        }
        state
    }
}

async fn run_step(group: &mut Group<Types>, step: &Step, term: u64) -> Result<(), StorageError<u64>> {
    match step {
        Step::Append(indexes) => {
            let entry = |index| Entry { log_id: id(term, index), payload: EntryPayload::Normal(text(term, index)) };
            group.blocking_append(indexes.clone().map(entry)).await
        }
        Step::Vote(vote) => group.save_vote(&Vote::new(*vote, 1)).await,
        Step::Truncate(from) => group.truncate(id(term, *from)).await,
        Step::Purge(through) => group.purge(id(term, *through)).await,
    }
}

async fn read_state(mut group: Group<Types>) -> GroupState {
    let entries = group.try_get_log_entries(..).await.expect("entries");
    let text = |entry: Entry<Types>| match entry.payload {
        EntryPayload::Normal(text) => (entry.log_id.index, text),
        other => panic!("{other:?} was never appended"),
    };
    GroupState {
        entries: entries.into_iter().map(text).collect(),
        vote: group.read_vote().await.expect("a vote").map(|vote| vote.leader_id.term),
        purged: group.get_log_state().await.expect("a state").last_purged_log_id.map(|id| id.index),
    }
}

/// One incarnation of a store on the simulated disk.
struct Incarnation {
    shard: RefCell<Shard<SimDisk>>,
    queue: Arc<Queue>,
    config: Config,
    turns: Cell<usize>,
}

impl Incarnation {
    fn begin(world: &SimWorld, sabotage: Option<Sabotage>) -> Incarnation {
        let config = Config {
            segment_bytes: 128 << 10,
            batch_bytes_max: 32 << 10,
            commit_bytes_max: 64 << 10,
            arena_bytes: 1 << 20,
            manifest_bytes: 512 << 10,
            tail_cache_bytes: 0,
            sabotage,
            ..Config::new("/")
        };
        let (disk, checked) = (world.open(), config.clone().check().expect("a configuration"));
        let queue = Queue::new(&checked, disk.doorbell());
        let opened = drive(&disk, strandline::simulation::open(disk.clone(), checked, queue.clone()));
        let (shard, _) = opened.expect("a store opens after any crash");
        Incarnation { shard: RefCell::new(shard), queue, config, turns: Cell::new(0) }
    }

    /// Runs the store alongside `work`. Returns `None` if the turn limit is reached first.
    async fn drive<T>(&self, work: impl Future<Output = T>, turns: usize) -> Option<T> {
        let turning = async {
            while self.turns.get() < turns {
                self.shard.borrow_mut().turn().expect("the ring works");
                self.shard.borrow().check_invariants();
                self.turns.set(self.turns.get() + 1);
                tokio::task::yield_now().await;
            }
        };
        tokio::select! { biased; done = work => Some(done), () = turning => None }
    }

    async fn groups(&self) -> Groups<Types> {
        let log =
            strandline::LogId { topic: Topic::new("raft").expect("a valid name"), partition: RangeNumber::default() };
        let (reply, pending) = pair();
        let admitted = self.queue.admit(Class::Control).expect("free space");
        self.queue.push(Command::OpenLog { log: log.clone(), options: LogOptions::default(), reply, admitted });
        let opened = pending.await.expect("a log");
        let config = self.config.clone().check().expect("a configuration");
        let log = Log::simulated(log, opened, &config, self.queue.clone());
        Groups::of(log, THRESHOLDS).await.expect("groups")
    }
}

/// The steps of one of three concurrent groups. The next leader replaces truncated entries with different ones.
fn script(group: u64) -> Vec<(u64, Step)> {
    let long = 3 + group;
    vec![
        (1, Step::Vote(1)),
        (1, Step::Append(0..long)),
        (1, Step::Append(long..long + 4)),
        (1, Step::Truncate(long + 1)),
        (2, Step::Vote(2)),
        (2, Step::Append(long + 1..long + 6)),
        (1, Step::Purge(long - 1)),
        (2, Step::Append(long + 6..long + 14)),
        (2, Step::Purge(long + 4)),
        (2, Step::Append(long + 14..long + 20)),
        (2, Step::Purge(long + 17)),
        (3, Step::Vote(3)),
    ]
}

/// Runs the script and, like openraft, stops at the first storage error.
async fn run_script(mut group: Group<Types>, script: Vec<(u64, Step)>, known: &Known) {
    for (term, step) in script {
        let after = known.borrow().0.after(&step, term);
        known.borrow_mut().1 = after.clone();
        if run_step(&mut group, &step, term).await.is_err() {
            // Any state reported from now on must be durable too.
            let reported = read_state(group).await;
            let (durable, pending) = &mut *known.borrow_mut();
            assert!(reported == *durable || reported == *pending, "after {step:?}: {reported:?}");
            *durable = reported;
            return;
        }
        known.borrow_mut().0 = after;
    }
}

/// The faults to inject.
#[derive(Clone, Copy, Debug, Default)]
struct FaultPlan {
    sabotage: Option<Sabotage>,
    /// After this many turns, the disk has no space for another segment.
    full_after: Option<usize>,
}

/// Runs the scripts, cuts power after `after` turns and checks the recovered state. Returns the number of turns.
fn cut_power(after: usize, loss: Loss, faults: FaultPlan) -> Result<usize, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let world = SimWorld::new(after as u64);
    let known: [Known; 3] = Default::default();
    let turns = runtime.block_on(async {
        let incarnation = Incarnation::begin(&world, faults.sabotage);
        let work = async {
            let groups = incarnation.groups().await;
            let [first, second, third] = &known;
            tokio::join!(
                run_script(groups.group(0), script(0), first),
                run_script(groups.group(1), script(1), second),
                run_script(groups.group(2), script(2), third)
            );
        };
        let mut work = std::pin::pin!(work);
        let mut is_done = false;
        if let Some(turns) = faults.full_after {
            is_done = incarnation.drive(&mut work, turns).await.is_some();
            let what = FaultEffect::Errno(Errno::NOSPC);
            world.inject(Fault { when: FaultTrigger::Kind(OperationKind::Allocate), what, times: Times::Forever });
        }
        if !is_done {
            let _ = incarnation.drive(&mut work, after).await;
        }
        incarnation.turns.get()
    });
    // Dropping the runtime abandons the remaining work, as a crash does.
    drop(runtime);
    world.clear_faults();
    world.power_failure(loss);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let found = runtime.block_on(async {
        let incarnation = Incarnation::begin(&world, None);
        let read_back = async {
            let groups = incarnation.groups().await;
            [read_state(groups.group(0)).await, read_state(groups.group(1)).await, read_state(groups.group(2)).await]
        };
        incarnation.drive(read_back, usize::MAX).await.expect("no power cut")
    });
    for (number, (found, known)) in found.iter().zip(&known).enumerate() {
        let (durable, pending) = &*known.borrow();
        if found != durable && found != pending {
            return Err(format!(
                "cut after turn {after}, {loss:?}, {faults:?}: group {number} holds {found:?}, and not {durable:?} or {pending:?}"
            ));
        }
    }
    Ok(turns)
}

#[test]
fn acknowledged_state_survives_a_power_cut_at_any_turn() {
    let whole = cut_power(usize::MAX, Loss::DropAll, FaultPlan::default()).expect("nothing is wrong at the end");
    assert!(whole > 50, "the script took only {whole} turns");
    for after in Sample::one_in(3).of(0..whole as u64) {
        for loss in [Loss::DropAll, Loss::KeepAll, Loss::Random] {
            cut_power(after as usize, loss, FaultPlan::default()).unwrap_or_else(|wrong| panic!("{wrong}"));
        }
    }
}

/// All groups share the index, so after a rejected write none may trim the records that it was meant to replace.
#[test]
fn acknowledged_state_survives_a_disk_that_fills_at_any_turn() {
    let sample = Sample::one_in(3);
    for turns in (0..100).filter(|turns| sample.has(*turns as u64)) {
        for after in [turns + 30, turns + 400] {
            let faults = FaultPlan { full_after: Some(turns), ..FaultPlan::default() };
            cut_power(after, Loss::DropAll, faults).unwrap_or_else(|wrong| panic!("{wrong}"));
        }
    }
}

#[test]
fn a_store_that_skips_flushes_is_detected() {
    let faults = FaultPlan { sabotage: Some(Sabotage::SkipFlush), ..FaultPlan::default() };
    let found = (0..2_000).step_by(7).find_map(|after| cut_power(after, Loss::DropAll, faults).err());
    assert!(found.is_some(), "a power cut must lose unflushed data");
}

#[test]
fn after_a_failed_append_only_stored_state_is_reported() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    for (kind, errno) in [(OperationKind::Allocate, Errno::NOSPC), (OperationKind::Write, Errno::IO)] {
        let world = SimWorld::new(1);
        let incarnation = Incarnation::begin(&world, None);
        let work = async {
            let mut group = incarnation.groups().await.group(0);
            run_step(&mut group, &Step::Append(0..2), 1).await.expect("stored");
            world.inject(Fault {
                when: FaultTrigger::Kind(kind),
                what: FaultEffect::Errno(errno),
                times: Times::Forever,
            });
            let mut end = 2;
            while run_step(&mut group, &Step::Append(end..end + 8), 1).await.is_ok() {
                end += 8;
            }
            world.clear_faults();
            let _refused = group.save_committed(Some(id(1, end + 7))).await;
            let _refused = group.save_vote(&Vote::new(9, 1)).await;
            assert_eq!(group.get_log_state().await.expect("a state").last_log_id, Some(id(1, end - 1)), "{kind:?}");
            assert_eq!(group.read_committed().await.expect("a commit"), None);
            read_state(group).await
        };
        let reported = runtime.block_on(incarnation.drive(work, usize::MAX)).expect("no power cut");
        drop(incarnation);
        world.power_failure(Loss::KeepAll);
        let incarnation = Incarnation::begin(&world, None);
        let read_back = async {
            let mut group = incarnation.groups().await.group(0);
            (group.read_committed().await.expect("a commit"), read_state(group).await)
        };
        let (committed, found) = runtime.block_on(incarnation.drive(read_back, usize::MAX)).expect("no power cut");
        // A write that failed may have reached the disk even so.
        assert!(reported.entries.iter().all(|(index, text)| found.entries.get(index) == Some(text)), "{kind:?}");
        assert_eq!((committed, found.vote, reported.vote), (None, None, None), "{kind:?}");
    }
}
