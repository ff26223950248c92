//! The scheduling rule, simulated on three kinds of drive with the default settings.

use super::*;
use crate::config::Config;
use crate::scheduler::observer::{Arrival, Latency, Observer, Tally};
use crate::scheduler::{READ_RATE_MIN, lane_for};

const MIB: u64 = 1 << 20;
const US: u64 = 1_000;
const MS: u64 = 1_000 * US;
const SECOND: u64 = 1_000 * MS;
const STEP_NS: u64 = 20 * US;
const APPEND_INTERVAL_NS: u64 = 7 * STEP_NS;

/// Serves requests in order, each on the first free channel.
#[derive(Clone, Copy)]
struct Drive {
    channels: usize,
    bytes_per_second: u64,
    /// Follows each request, and occupies no channel.
    latency_ns: u64,
    /// For how long freeing blocks occupies a channel.
    discard_ns: u64,
}

const NVME: Drive = Drive { channels: 4, bytes_per_second: 3_000 * MIB, latency_ns: 40 * US, discard_ns: 50 * US };
const VOLUME: Drive = Drive { channels: 1, bytes_per_second: 250 * MIB, latency_ns: 600 * US, discard_ns: 100 * US };
const STALLING: Drive = Drive { channels: 1, bytes_per_second: 1_000 * MIB, latency_ns: 100 * US, discard_ns: 4 * MS };

#[derive(Clone, Copy)]
enum Step {
    Ready,
    Waiting(u64, Ticket),
    Running(u64, u64, u64),
}

#[derive(Clone, Copy)]
struct Worker {
    class: Class,
    need: Need,
    step: Step,
    bytes: u64,
}

fn workers(class: Class, count: usize) -> Vec<Worker> {
    vec![Worker { class, need: Need::default(), step: Step::Ready, bytes: 0 }; count]
}

/// Readers of logs that each grow at `append_rate`.
fn consumers(count: usize, append_rate: u64) -> Vec<Worker> {
    let mut consumers = workers(Class::ColdRead, count);
    consumers.iter_mut().for_each(|consumer| consumer.need.follow(append_rate));
    consumers
}

struct Store {
    drive: Drive,
    free_ns: Vec<u64>,
    timeline: Timeline,
    observer: Observer,
    now_ns: u64,
    queued: Vec<(u64, Arrival)>,
    committing: Vec<(u64, Arrival)>,
    commit_end_ns: u64,
    running_max: u32,
}

#[derive(Debug)]
struct Outcome {
    p50_ns: u64,
    p99_ns: u64,
    /// One rate per worker.
    mib_per_second: Vec<u64>,
}

impl Store {
    /// Also returns the append latency without background work.
    fn new(drive: Drive, budget_ns: u64) -> (Store, Outcome) {
        let config = Config::new("store").check().expect("the defaults");
        let timeline = Timeline::new(budget_ns, Class::ALL.map(|class| lane_for(class, &config)));
        let (observer, queued, committing, [now_ns, commit_end_ns]) = Default::default();
        let free_ns = vec![0; drive.channels];
        let mut store =
            Store { drive, free_ns, timeline, observer, now_ns, queued, committing, commit_end_ns, running_max: 0 };
        let alone = store.run(&mut [], 1);
        (store, alone)
    }

    /// Returns when the request ends.
    fn submit(&mut self, class: Option<Class>, bytes: u64) -> u64 {
        let Drive { channels, bytes_per_second, latency_ns, discard_ns } = self.drive;
        let is_discard = matches!(class, Some(Class::Removal | Class::Orphans));
        let busy_ns = if is_discard { discard_ns } else { duration_ns(bytes, bytes_per_second / channels as u64) };
        let free_ns = self.free_ns.iter_mut().min().expect("a channel");
        *free_ns = self.now_ns.max(*free_ns) + busy_ns;
        *free_ns + latency_ns
    }

    fn step_appends(&mut self, latencies: &mut Vec<u64>) {
        let now_ns = self.now_ns;
        if now_ns.is_multiple_of(APPEND_INTERVAL_NS) {
            self.queued.push((now_ns, Arrival::new(now_ns, now_ns >= self.timeline.quiet_from_ns())));
        }
        if now_ns < self.commit_end_ns {
            return;
        }
        for (at_ns, arrival) in self.committing.drain(..) {
            self.observer.note(arrival, now_ns);
            latencies.push(now_ns - at_ns);
        }
        self.observer.report(now_ns, |latency| self.timeline.budget.observe(latency, now_ns));
        std::mem::swap(&mut self.queued, &mut self.committing);
        if !self.committing.is_empty() {
            self.commit_end_ns = self.submit(None, 4_096 * self.committing.len() as u64);
        }
    }

    fn step(&mut self, worker: &mut Worker) {
        let (now_ns, class) = (self.now_ns, worker.class);
        match &mut worker.step {
            Step::Ready => {
                let lane = self.timeline.lane(class);
                lane.set_demand(0, 0);
                let bytes = lane.read_bytes(true, worker.need, now_ns).max(MIB / 16);
                worker.step = Step::Waiting(bytes, self.timeline.request(class, bytes, &mut worker.need, now_ns));
            }
            Step::Waiting(bytes, ticket) => {
                if now_ns >= ticket.wake_ns() && self.timeline.may_start(ticket, now_ns) {
                    self.timeline.start(class, now_ns);
                    self.running_max = self.running_max.max(self.timeline.lane(class).running);
                    worker.step = Step::Running(*bytes, now_ns, self.submit(Some(class), *bytes));
                }
            }
            &mut Step::Running(bytes, start_ns, end_ns) if now_ns >= end_ns => {
                self.timeline.finish(class, bytes, start_ns..now_ns, true);
                (worker.step, worker.bytes) = (Step::Ready, worker.bytes + bytes);
            }
            Step::Running(..) => {}
        }
    }

    fn run(&mut self, workers: &mut [Worker], seconds: u64) -> Outcome {
        let mut latencies = Vec::new();
        workers.iter_mut().for_each(|worker| worker.bytes = 0);
        self.running_max = 0;
        for _ in 0..seconds * SECOND / STEP_NS {
            self.step_appends(&mut latencies);
            workers.iter_mut().for_each(|worker| self.step(worker));
            self.now_ns += STEP_NS;
        }
        latencies.sort_unstable();
        let [p50_ns, p99_ns] = [50, 99].map(|percent| latencies[latencies.len() * percent / 100]);
        Outcome { p50_ns, p99_ns, mib_per_second: workers.iter().map(|worker| worker.bytes / MIB / seconds).collect() }
    }

    /// Measures once the surplus has had time to adapt.
    fn run_steady(&mut self, workers: &mut [Worker]) -> Outcome {
        self.run(workers, 3);
        self.run(workers, 3)
    }

    fn exceeded_by(&self) -> Option<Class> {
        self.timeline.budget.exceeded_by(self.now_ns)
    }
}

impl Outcome {
    fn total(&self) -> u64 {
        self.mib_per_second.iter().sum()
    }

    fn keeps_budget(&self, alone: &Outcome) -> bool {
        self.p99_ns <= alone.p99_ns + alone.p50_ns.max(300 * US) && self.p50_ns <= alone.p50_ns * 3 / 2 + MS / 16
    }
}

#[test]
fn a_scan_takes_what_the_budget_allows_on_each_drive() {
    for (drive, mib_min) in [(NVME, 1_500), (VOLUME, 60), (STALLING, 250)] {
        let (mut store, alone) = Store::new(drive, MS);
        let beside = store.run_steady(&mut workers(Class::ColdRead, 16));
        assert!(beside.keeps_budget(&alone) && beside.total() >= mib_min, "{alone:?} {beside:?}");
        assert_eq!(store.exceeded_by(), None);
    }
}

#[test]
fn all_classes_together_keep_the_budget_and_none_starves() {
    let (mut store, alone) = Store::new(NVME, MS);
    let mut all = [workers(Class::ColdRead, 32), Class::ALL.map(|class| workers(class, 1)).concat()].concat();
    let beside = store.run_steady(&mut all);
    assert!(beside.keeps_budget(&alone), "{alone:?} {beside:?}");
    assert!(beside.mib_per_second[32..].iter().all(|mib| *mib >= 8), "{beside:?}");
}

#[test]
fn a_stall_releases_no_burst() {
    let (mut store, _) = Store::new(STALLING, MS);
    let mut scan = workers(Class::ColdRead, 16);
    store.run_steady(&mut scan);
    store.now_ns += 150 * MS;
    store.run(&mut scan, 1);
    assert!(store.running_max <= 4, "{}", store.running_max);
}

#[test]
fn a_hung_piece_does_not_cost_its_class_the_guaranteed_rate() {
    let (mut store, _) = Store::new(NVME, MS);
    store.timeline.start(Class::Removal, store.now_ns);
    assert!(store.run(&mut workers(Class::Removal, 1), 1).total() >= 28);
}

#[test]
fn a_larger_budget_buys_rate() {
    let rate = |budget_ns| Store::new(STALLING, budget_ns).0.run_steady(&mut workers(Class::Removal, 1)).total();
    assert!(rate(20 * MS) > 4 * rate(MS));
}

#[test]
fn stalling_discards_get_only_their_need_and_are_blamed() {
    for class in [Class::Removal, Class::Orphans] {
        let (mut store, _) = Store::new(STALLING, MS);
        let beside = store.run_steady(&mut [workers(class, 1), workers(Class::Scrub, 1)].concat());
        assert!((30..=36).contains(&beside.mib_per_second[0]), "{beside:?}");
        assert_eq!(store.exceeded_by(), Some(class));
        // Appends stop, and only the next one reports their latency.
        let (budget, late) = (&mut store.timeline.budget, Tally { appends: 9_999, late: 9_999, ..Tally::default() });
        budget.note_work(class, MS);
        budget.observe(Latency { disturbed: late, ..Latency::default() }, store.now_ns + 9 * SECOND);
        assert_eq!(budget.exceeded_by(store.now_ns + 9 * SECOND), None);
    }
}

#[test]
fn consumers_get_twice_their_logs_rate_beyond_the_budget_and_a_scan_takes_none_of_it() {
    let (mut store, alone) = Store::new(VOLUME, MS);
    let beside =
        store.run_steady(&mut [consumers(1, 40 * MIB), consumers(4, 10 * MIB), workers(Class::ColdRead, 8)].concat());
    let (busy, others) = (beside.mib_per_second[0], &beside.mib_per_second[1..5]);
    assert!((76..=84).contains(&busy) && others.iter().all(|mib| (19..=24).contains(mib)), "{beside:?}");
    assert!(beside.mib_per_second[5..].iter().sum::<u64>() <= READ_RATE_MIN / MIB, "{beside:?}");
    assert!(!beside.keeps_budget(&alone) && store.exceeded_by() == Some(Class::ColdRead), "{beside:?}");
}

#[test]
fn many_consumers_that_are_due_together_leave_most_of_the_queue_free() {
    let (mut store, _) = Store::new(NVME, MS);
    let beside = store.run_steady(&mut consumers(100, 10 * MIB));
    assert!(beside.mib_per_second.iter().all(|mib| *mib >= 19), "{beside:?}");
    assert!(store.running_max <= DUE_RUNNING_MAX, "{}", store.running_max);
}

#[test]
fn consumers_that_return_together_keep_their_rate_without_flooding_the_drive() {
    let (mut store, _) = Store::new(VOLUME, MS);
    store.run(&mut [], 2);
    let mut readers = consumers(100, MIB / 2);
    let beside = store.run(&mut readers, 4);
    assert!(beside.mib_per_second.iter().all(|mib| *mib >= 1), "{beside:?}");
    assert!(beside.p99_ns < 8 * MS, "{beside:?}");
}

#[test]
fn the_usual_latency_follows_the_drive_while_work_never_ends() {
    let (mut store, _) = Store::new(VOLUME, MS);
    let mut scan = workers(Class::ColdRead, 16);
    store.run_steady(&mut scan);
    store.drive = STALLING;
    let (beside, alone) = (store.run_steady(&mut scan), Store::new(STALLING, MS).1);
    assert!(beside.keeps_budget(&alone), "{alone:?} {beside:?}");
    // A drive that has become slower by itself is no fault of the scan.
    store.drive = Drive { latency_ns: 5 * MS, ..STALLING };
    assert!(store.run_steady(&mut scan).total() >= 100 && store.exceeded_by().is_none());
}

#[test]
fn only_a_soft_cap_yields_to_a_deficit() {
    for (is_soft, expected_ms) in [(true, [0, 0]), (false, [0, 1_000])] {
        let mut lane = Lane::new(0..=0, None, Some(MIB)).with_soft_cap(is_soft);
        lane.set_demand(1, 0);
        assert_eq!([0, 0].map(|now_ns| lane.charge_cap(MIB, now_ns) / MS), expected_ms);
    }
}

#[test]
fn a_cap_saves_nothing_up_while_idle() {
    let mut lane = Lane::new(0..=0, None, Some(MIB));
    let starts = [0, 0, 9_000 * MS, 9_000 * MS].map(|now_ns| lane.charge_cap(MIB, now_ns) / MS);
    assert_eq!(starts, [0, 1_000, 9_000, 10_000]);
}
