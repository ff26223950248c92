//! The thread that restarts dead workers and polls for changes.

use super::wakeup::Wakeup;
use super::worker::Supervised;
use crate::thread::Thread;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps workers running. Dropping it stops them and waits for running passes.
pub(crate) struct Supervisor {
    wakeup: Arc<Wakeup>,
    /// Joined after the stop signal.
    _thread: Thread,
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Supervisor")
    }
}

impl Supervisor {
    /// Starts the workers, and calls `poll` about once a second.
    pub(crate) fn start(
        workers: Vec<Box<dyn Supervised>>,
        wakeup: Arc<Wakeup>,
        poll: impl FnMut() + Send + 'static,
    ) -> std::io::Result<Supervisor> {
        let of_thread = wakeup.clone();
        let thread = Thread::start("strandline-supervisor", move || supervise(&workers, &of_thread, poll))?;
        Ok(Supervisor { wakeup, _thread: thread })
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.wakeup.stop();
    }
}

fn supervise(workers: &[Box<dyn Supervised>], wakeup: &Wakeup, mut poll: impl FnMut()) {
    loop {
        let now = Instant::now();
        let next = workers.iter().filter_map(|worker| worker.supervise(now)).min();
        poll();
        let at_most =
            next.map_or(POLL_INTERVAL, |next| next.saturating_duration_since(Instant::now()).min(POLL_INTERVAL));
        if !wakeup.wait(at_most) {
            break;
        }
    }
    workers.iter().for_each(|worker| worker.stop());
    workers.iter().for_each(|worker| worker.join());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passes::decide::ClockReading;
    use crate::passes::runtime::worker::{Every, Pass, Worker};
    use std::sync::atomic::{AtomicU64, Ordering};
    use strandline::{Config, Store};

    /// A pass that follows a test's script.
    #[derive(Default)]
    struct ScriptedPass {
        started: Arc<AtomicU64>,
        ended: Arc<AtomicU64>,
        takes: Duration,
    }

    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    struct Script {
        /// The number of passes that kill the thread, by panicking outside `catch_unwind`.
        fatal: u64,
        /// The number of passes that then panic.
        panicking: u64,
        /// The number of passes that are then skipped.
        skipped: u64,
        /// The number of passes that then leave work for the next.
        partial: u64,
        /// Whether passes wait for `RELEASED`.
        is_held: bool,
    }

    static RELEASED: antidote::Mutex<()> = antidote::Mutex::new(());

    impl Pass for ScriptedPass {
        const NAME: &'static str = "play";
        type Limits = Script;
        type Report = (bool, bool);
        type Skip = &'static str;
        type Counts = u64;

        fn pass(&mut self, _: &Store, _: ClockReading, script: &Script) -> Result<(bool, bool), &'static str> {
            let number = self.started.fetch_add(1, Ordering::SeqCst);
            std::thread::sleep(self.takes);
            if script.is_held {
                drop(RELEASED.lock());
            }
            self.ended.fetch_add(1, Ordering::SeqCst);
            let panics = script.fatal..script.fatal + script.panicking;
            let skips = panics.end..panics.end + script.skipped;
            assert!(!panics.contains(&number), "a deliberate panic");
            if skips.contains(&number) {
                return Err("not ready");
            }
            Ok((number < script.fatal, number < skips.end + script.partial))
        }

        fn is_due_again((dies, again): &(bool, bool)) -> bool {
            assert!(!dies, "a deliberate death");
            *again
        }

        fn cause(_: &&'static str) -> &'static str {
            "not_ready"
        }

        fn count(_: &(bool, bool), counts: &mut u64) {
            *counts += 1;
        }
    }

    struct Fixture {
        worker: Worker<ScriptedPass>,
        started: Arc<AtomicU64>,
        ended: Arc<AtomicU64>,
        supervisor: Option<Supervisor>,
        _root: tempfile::TempDir,
    }

    impl Fixture {
        fn new(script: Script, interval: Duration, takes: Duration) -> Fixture {
            let root = tempfile::tempdir().expect("a directory");
            let store = Arc::new(Store::open(Config::new(root.path().join("store"))).expect("a store"));
            let pass = ScriptedPass { takes, ..ScriptedPass::default() };
            let (started, ended, wakeup) = (pass.started.clone(), pass.ended.clone(), Arc::<Wakeup>::default());
            let worker = Worker::new(store, pass, Every { interval, limits: script }, wakeup.clone());
            let supervisor = Supervisor::start(vec![Box::new(worker.clone())], wakeup, || {}).expect("a thread");
            Fixture { worker, started, ended, supervisor: Some(supervisor), _root: root }
        }

        fn until(&self, condition: impl Fn(&Fixture) -> bool) {
            let end = Instant::now() + Duration::from_secs(20);
            while !condition(self) {
                assert!(Instant::now() < end, "{:?} {:?}", self.worker, self.worker.metrics());
                std::thread::sleep(Duration::from_millis(1));
            }
        }

        fn started(&self) -> u64 {
            self.started.load(Ordering::SeqCst)
        }
    }

    const RARELY: Duration = Duration::from_secs(3_600);

    #[test]
    fn a_dead_worker_is_restarted_with_backoff_and_counted() {
        let began = Instant::now();
        let fixture = Fixture::new(Script { fatal: 3, ..Script::default() }, RARELY, Duration::ZERO);
        fixture.until(|fixture| fixture.worker.metrics().deaths >= 1);
        fixture.until(|fixture| fixture.worker.health().passes == 1);
        let (health, metrics) = (fixture.worker.health(), fixture.worker.metrics());
        assert_eq!((metrics.deaths, fixture.started()), (3, 4), "each death lost one pass");
        assert!(health.is_well(), "{health:?}");
        // The backoffs are 100, 200 and 400 ms.
        assert!(began.elapsed() >= Duration::from_millis(700), "{:?}", began.elapsed());
    }

    #[test]
    fn a_dead_worker_is_unhealthy() {
        let fixture = Fixture::new(Script { fatal: u64::MAX / 2, ..Script::default() }, RARELY, Duration::ZERO);
        fixture.until(|fixture| fixture.worker.metrics().deaths > 0 && !fixture.worker.health().is_alive);
        assert!(!fixture.worker.health().is_well());
    }

    #[test]
    fn panicked_and_skipped_passes_are_counted_separately_and_the_worker_survives() {
        let script = Script { panicking: 1, skipped: 2, ..Script::default() };
        let fixture = Fixture::new(script, RARELY, Duration::ZERO);
        fixture.until(|fixture| fixture.worker.health().passes == 1);
        assert!(fixture.worker.health().last_panicked && !fixture.worker.health().is_well());
        assert!(fixture.worker.health().last_pass_at_ms.is_some() && fixture.worker.health().last_done_at_ms.is_none());
        for skipped in 1..=2 {
            fixture.worker.nudge();
            fixture.until(|fixture| fixture.worker.health().passes == 1 + skipped);
            assert!(fixture.worker.health().last_skip.is_some() && !fixture.worker.health().is_well());
        }
        fixture.worker.nudge();
        fixture.until(|fixture| fixture.worker.health().is_well());
        let metrics = fixture.worker.metrics();
        assert_eq!((metrics.panicked, metrics.deaths, metrics.counts, metrics.durations.count()), (1, 0, 1, 1));
        assert_eq!(metrics.skipped.into_iter().collect::<Vec<_>>(), [("not_ready", 2)]);
    }

    #[test]
    fn passes_run_back_to_back_while_work_remains() {
        let fixture = Fixture::new(Script { partial: 5, ..Script::default() }, RARELY, Duration::ZERO);
        fixture.until(|fixture| fixture.worker.health().passes == 6);
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(fixture.started(), 6);
    }

    #[test]
    fn requests_during_a_slow_pass_are_coalesced() {
        let held = RELEASED.lock();
        let fixture = Fixture::new(Script { is_held: true, ..Script::default() }, RARELY, Duration::ZERO);
        fixture.until(|fixture| fixture.started() == 1);
        let health = fixture.worker.health();
        (0..100).for_each(|_| fixture.worker.nudge());
        drop(held);
        assert!(health.under_way_since_ms.is_some());
        fixture.until(|fixture| fixture.worker.health().passes == 2);
        std::thread::sleep(Duration::from_millis(300));
        assert_eq!(fixture.started(), 2, "the requests coalesce into one pass");
        // The interval starts when a pass ends, even if the pass takes longer than the interval.
        let began = Instant::now();
        let fixture = Fixture::new(Script::default(), Duration::from_millis(100), Duration::from_millis(200));
        fixture.until(|fixture| fixture.ended.load(Ordering::SeqCst) >= 3);
        assert!(began.elapsed() >= Duration::from_millis(3 * 200 + 2 * 90), "{:?}", began.elapsed());
    }

    #[test]
    fn a_stop_waits_for_the_running_pass() {
        let mut fixture = Fixture::new(Script::default(), RARELY, Duration::from_millis(200));
        fixture.until(|fixture| fixture.started() == 1);
        drop(fixture.supervisor.take());
        assert_eq!((fixture.started(), fixture.ended.load(Ordering::SeqCst)), (1, 1), "it was waited for");
        assert_eq!(fixture.worker.metrics().deaths, 0, "a stop is no death");
        fixture.worker.nudge();
        std::thread::sleep(Duration::from_millis(20));
        assert_eq!(fixture.started(), 1, "a stopped worker runs no pass");
    }
}
