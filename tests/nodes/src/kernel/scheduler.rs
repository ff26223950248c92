//! Runs threads one at a time, in a seeded order and in virtual time.

use super::thread_locals::{self, ThreadLocals};
use super::{Global, descriptors, entry, heap};
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind};
use std::rc::Rc;
use std::time::Duration;
use strandline_testkit::Random;

const STACK_BYTES: usize = 2 << 20;
/// Running takes time too, or a thread that polls would stop the clock.
const SWITCH_TIME: Duration = Duration::from_micros(3);
const READING_TIME: Duration = Duration::from_nanos(200);

/// What a thread can wait for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Futex(usize),
    Exit(usize),
    Descriptor(i32),
    Drive(usize),
    Epoll(usize),
    Network,
}

/// A group of threads, with their descriptors and memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process(pub(super) usize);

struct Thread {
    process: Process,
    /// `None` while it runs.
    context: Option<(Coroutine<(), (), ()>, ThreadLocals)>,
    yielder: *const Yielder<(), ()>,
    events: Vec<Event>,
    deadline: Option<Duration>,
    is_woken: bool,
    destructors: Vec<Box<dyn FnOnce()>>,
}

struct Scheduler {
    random: Random,
    now: Duration,
    fingerprint: u64,
    /// Whether each process is alive.
    processes: Vec<bool>,
    /// `None` for those that have ended.
    threads: Vec<Option<Box<Thread>>>,
    current: usize,
    ready: Vec<usize>,
    /// The paused processes, each with its threads that could run.
    paused: BTreeMap<Process, Vec<usize>>,
    waiting: BTreeSet<(Event, usize)>,
    deadlines: BTreeSet<(Duration, usize)>,
    stacks: Vec<DefaultStack>,
}

static SCHEDULER: Global<Option<Scheduler>> = Global::new(None);

fn with<R>(access: impl FnOnce(&mut Scheduler) -> R) -> R {
    SCHEDULER.with(|scheduler| access(scheduler.as_mut().expect("the simulation runs")))
}

impl Scheduler {
    fn thread(&mut self, id: usize) -> &mut Thread {
        self.threads[id].as_mut().expect("it has not ended")
    }

    fn running(&mut self) -> &mut Thread {
        self.thread(self.current)
    }

    fn make_ready(&mut self, id: usize, is_woken: bool) {
        let thread = self.threads[id].as_mut().expect("it waits");
        for event in thread.events.drain(..) {
            self.waiting.remove(&(event, id));
        }
        if let Some(deadline) = thread.deadline.take() {
            self.deadlines.remove(&(deadline, id));
        }
        thread.is_woken = is_woken;
        self.paused.get_mut(&thread.process).unwrap_or(&mut self.ready).push(id);
    }

    fn choose(&mut self) -> &mut Thread {
        self.now += SWITCH_TIME;
        while let Some(&(deadline, id)) = self.deadlines.first()
            && (deadline <= self.now || self.ready.is_empty())
        {
            self.now = self.now.max(deadline);
            self.make_ready(id, false);
        }
        assert!(!self.ready.is_empty(), "all threads wait for ever");
        self.current = self.ready.swap_remove(self.random.below(self.ready.len()));
        self.fingerprint = self.fingerprint.wrapping_mul(0x100_0000_01b3) ^ self.current as u64;
        self.running()
    }
}

/// Runs `main` on the simulated kernel, and abandons the threads that outlast it. A program can do so once.
///
/// # Errors
/// This machine cannot redirect system calls or switch thread-local variables.
pub(crate) fn run<T: 'static>(seed: u64, main: impl FnOnce() -> T + 'static) -> std::io::Result<T> {
    let unsupported = |what| Error::new(ErrorKind::Unsupported, format!("the simulation needs {what}"));
    if !thread_locals::is_supported() {
        return Err(unsupported("a processor with FSGSBASE"));
    }
    let scheduler = Scheduler {
        random: Random::new(seed),
        now: Duration::from_secs(1_000),
        fingerprint: 0,
        processes: vec![true],
        threads: Vec::new(),
        current: 0,
        ready: Vec::new(),
        paused: BTreeMap::new(),
        waiting: BTreeSet::new(),
        deadlines: BTreeSet::new(),
        stacks: Vec::new(),
    };
    assert!(SCHEDULER.with(|slot| slot.replace(scheduler)).is_none(), "a simulation has run already");
    let main = Process::HOST.spawn(main);
    entry::start_redirecting().map_err(|_| unsupported("a kernel with syscall user dispatch"))?;
    while !main.has_ended() {
        run_next();
    }
    entry::stop_redirecting();
    Ok(main.result.take().expect("the host is never killed"))
}

fn run_next() {
    let (mut coroutine, locals) = with(|scheduler| scheduler.choose().context.take().expect("it is suspended"));
    heap::charge(Process::current());
    if locals.enter(|| coroutine.resume(())) == CoroutineResult::Yield(()) {
        return with(|scheduler| scheduler.running().context = Some((coroutine, locals)));
    }
    let ended = with(|scheduler| {
        scheduler.stacks.push(coroutine.into_stack());
        scheduler.threads[scheduler.current] = None;
        scheduler.current
    });
    wake(Event::Exit(ended), usize::MAX);
}

/// The time since the simulated boot.
pub(crate) fn now() -> Duration {
    with(|scheduler| scheduler.now)
}

pub(super) fn read_clock() -> Duration {
    leap(READING_TIME);
    now()
}

/// Advances all clocks without running any thread, as when a machine is paused.
pub(crate) fn leap(time: Duration) {
    with(|scheduler| scheduler.now += time);
}

/// Lets the other threads run for a time.
pub(crate) fn sleep(time: Duration) {
    wait(&[], Some(now().saturating_add(time)));
}

/// A hash of the order in which threads have run.
pub(crate) fn fingerprint() -> u64 {
    with(|scheduler| scheduler.fingerprint)
}

pub(super) fn random(limit: u64) -> u64 {
    with(|scheduler| scheduler.random.below_u64(limit))
}

/// Sometimes lets other threads overtake this one, and rarely for long.
pub(super) fn preempt() {
    match random(256) {
        0 => sleep(Duration::from_micros(random(10_000))),
        1..32 => sleep(Duration::ZERO),
        _ => {}
    }
}

/// Returns false if the deadline came first.
pub(super) fn wait(events: &[Event], deadline: Option<Duration>) -> bool {
    let yielder = with(|scheduler| {
        let id = scheduler.current;
        scheduler.waiting.extend(events.iter().map(|event| (*event, id)));
        scheduler.deadlines.extend(deadline.map(|deadline| (deadline, id)));
        let thread = scheduler.running();
        thread.events.extend(events);
        thread.deadline = deadline;
        thread.yielder
    });
    // SAFETY: the yielder lives on the stack of the running thread.
    unsafe { (*yielder).suspend(()) };
    with(|scheduler| scheduler.running().is_woken)
}

/// Returns how many threads it has woken.
pub(super) fn wake(event: Event, limit: usize) -> usize {
    with(|scheduler| {
        let mut count = 0;
        while count < limit
            && let Some(&(_, id)) = scheduler.waiting.range((event, 0)..(event, usize::MAX)).next()
        {
            scheduler.make_ready(id, true);
            count += 1;
        }
        count
    })
}

pub(super) fn at_exit(destructor: impl FnOnce() + 'static) {
    with(|scheduler| scheduler.running().destructors.push(Box::new(destructor)));
}

pub(super) fn join(thread: usize, deadline: Option<Duration>) {
    if with(|scheduler| scheduler.threads[thread].is_some()) {
        wait(&[Event::Exit(thread)], deadline);
    }
}

/// A thread that returns a value.
pub(crate) struct Task<T> {
    pub(super) thread: usize,
    result: Rc<Cell<Option<T>>>,
}

impl<T> Task<T> {
    /// Whether it has returned or was killed.
    pub(crate) fn has_ended(&self) -> bool {
        with(|scheduler| scheduler.threads[self.thread].is_none())
    }

    /// Takes its value. `None` if it was killed, or still runs after `timeout`.
    pub(crate) fn join(&self, timeout: Duration) -> Option<T> {
        join(self.thread, Some(now() + timeout));
        self.result.take()
    }
}

impl Process {
    /// The process of the first thread.
    pub(crate) const HOST: Process = Process(0);

    /// A process without threads.
    pub(crate) fn create() -> Process {
        with(|scheduler| {
            assert!(scheduler.processes.len() < heap::PROCESSES_MAX, "too many processes");
            scheduler.processes.push(true);
            Process(scheduler.processes.len() - 1)
        })
    }

    /// The process of the running thread.
    pub(crate) fn current() -> Process {
        with(|scheduler| scheduler.running().process)
    }

    /// Starts a thread. It need not be `Send`, since only one thread runs at a time.
    pub(crate) fn spawn<T: 'static>(self, main: impl FnOnce() -> T + 'static) -> Task<T> {
        let result = Rc::new(Cell::new(None));
        let slot = result.clone();
        let body = move |yielder: &Yielder<(), ()>, ()| {
            with(|scheduler| scheduler.running().yielder = yielder);
            slot.set(Some(main()));
            drop(slot);
            while let Some(destructor) = with(|scheduler| scheduler.running().destructors.pop()) {
                destructor();
            }
        };
        with(|scheduler| {
            assert!(scheduler.processes[self.0], "{self:?} was killed");
            let stack = scheduler.stacks.pop().unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("a stack"));
            let thread = scheduler.threads.len();
            scheduler.threads.push(Some(Box::new(Thread {
                process: self,
                context: Some((Coroutine::with_stack(stack, body), ThreadLocals::new())),
                yielder: std::ptr::null(),
                events: Vec::new(),
                deadline: None,
                is_woken: false,
                destructors: Vec::new(),
            })));
            scheduler.paused.get_mut(&self).unwrap_or(&mut scheduler.ready).push(thread);
            Task { thread, result }
        })
    }

    /// Runs none of its threads until it is resumed, while its clocks go on.
    pub(crate) fn pause(self) {
        with(|Scheduler { ready, threads, paused, .. }| {
            let is_own = |id: &mut usize| threads[*id].as_ref().is_some_and(|thread| thread.process == self);
            paused.entry(self).or_default().extend(ready.extract_if(.., is_own));
        });
    }

    pub(crate) fn resume(self) {
        with(|scheduler| scheduler.ready.extend(scheduler.paused.remove(&self).into_iter().flatten()));
    }

    /// Stops its threads where they are, and closes its descriptors. No other process may use its values afterwards.
    pub(crate) fn kill(self) {
        assert!(self != Process::current() && self != Process::HOST, "{self:?} cannot be killed");
        self.resume();
        with(|scheduler| scheduler.processes[self.0] = false);
        for id in self.thread_ids() {
            with(|scheduler| {
                scheduler.make_ready(id, false);
                scheduler.ready.retain(|other| *other != id);
                let (mut coroutine, _) = scheduler.thread(id).context.take().expect("it is suspended");
                // SAFETY: only the values of this process can refer to the stack.
                unsafe { coroutine.force_reset() };
                scheduler.stacks.push(coroutine.into_stack());
                scheduler.threads[id] = None;
            });
            wake(Event::Exit(id), usize::MAX);
        }
        for number in descriptors::of(self) {
            descriptors::close(number).expect("it is open");
        }
    }

    fn thread_ids(self) -> Vec<usize> {
        with(|scheduler| {
            let is_own = |id: &usize| scheduler.threads[*id].as_ref().is_some_and(|thread| thread.process == self);
            (0..scheduler.threads.len()).filter(is_own).collect()
        })
    }

    /// The number of its threads.
    pub(crate) fn threads(self) -> usize {
        self.thread_ids().len()
    }

    /// The number of its open descriptors.
    pub(crate) fn descriptors(self) -> usize {
        descriptors::of(self).len()
    }

    /// The heap memory that its threads have allocated, and that is not yet freed.
    pub(crate) fn heap_bytes(self) -> usize {
        heap::bytes(self)
    }
}
