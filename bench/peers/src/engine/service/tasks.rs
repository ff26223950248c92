//! The producers and consumers of one window, as tokio tasks on one thread.

use super::Service;
use crate::engine::Arrivals;
use anyhow::{Result, bail, ensure};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};
use strandline_measure::{Interrupt, Until, Window};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

const CACHE_LINE_BYTES: usize = 64;
/// How often the end of a window is checked for.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(120);
/// An open loop with this much in flight waits. Its latency still counts from the scheduled time.
const IN_FLIGHT_BYTES_MAX: usize = 256 << 20;

/// The state that the tasks share.
pub struct Tasks {
    service: Service,
    value: Vec<u8>,
    window: RefCell<Window>,
    unread_bytes: Cell<i64>,
    is_over: Cell<bool>,
}

/// Runs `produce` beside a consumer for each log, and returns once the consumers have read everything.
pub fn run(
    service: &Service,
    value: &[u8],
    window: &mut Window,
    produce: impl AsyncFnOnce(Rc<Tasks>) -> Result<()>,
) -> Result<()> {
    let tasks = Rc::new(Tasks {
        service: service.clone(),
        value: value.to_vec(),
        window: RefCell::new(window.clone()),
        unread_bytes: Cell::new(0),
        is_over: Cell::new(false),
    });
    // With the I/O driver, the thread waits in epoll, as that of a network service does.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
    LocalSet::new().block_on(&runtime, async {
        let mut consumers = JoinSet::new();
        for log in 0..service.case.logs {
            consumers.spawn_local(tasks.clone().consume(log, service.logs.end(log)));
        }
        produce(tasks.clone()).await?;
        let produced = Instant::now();
        while tasks.unread_bytes.get() != 0 {
            if let Some(ended) = consumers.try_join_next() {
                ended??;
                bail!("a consumer stopped");
            }
            ensure!(produced.elapsed() < CATCH_UP_TIME_MAX, "the consumers did not receive exactly what was appended");
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    })?;
    std::mem::swap(window, &mut tasks.window.borrow_mut());
    Ok(())
}

impl Tasks {
    /// Runs `depth` producers, each with one append in flight.
    pub async fn closed_loop(self: Rc<Self>, depth: usize, until: Until<'_>) -> Result<()> {
        let started = Instant::now();
        let pick = Rc::new(RefCell::new(self.service.case.picker(0)));
        let mut producers = JoinSet::new();
        for _ in 0..depth {
            let tasks = self.clone();
            let pick = pick.clone();
            producers.spawn_local(async move {
                while !tasks.is_over.get() {
                    let log = pick.borrow_mut()();
                    tasks.append(log, Instant::now()).await?;
                }
                Ok(())
            });
        }
        while !until.is_reached(started.elapsed(), self.window.borrow().bytes) {
            sleep(CHECK_INTERVAL).await;
            reap(&mut producers, depth).await?;
        }
        self.is_over.set(true);
        reap(&mut producers, 0).await
    }

    /// Starts a task for each batch that arrives within `time`.
    pub async fn open_loop(self: Rc<Self>, arrivals: Arrivals, time: Duration, interrupt: &Interrupt) -> Result<()> {
        let case = self.service.case;
        let schedule = arrivals.schedule(self.service.records).take_while(move |offset| *offset < time);
        let mut due_times = start_timer(schedule);
        let mut pick = case.skew.picker(case.logs, !arrivals.seed);
        let mut appends = JoinSet::new();
        while let Some(due) = due_times.recv().await {
            interrupt.check()?;
            reap(&mut appends, IN_FLIGHT_BYTES_MAX / self.batch_bytes()).await?;
            let tasks = self.clone();
            let log = pick();
            appends.spawn_local(async move { tasks.append(log, due).await });
        }
        reap(&mut appends, 0).await
    }

    fn batch_bytes(&self) -> usize {
        self.service.records * self.value.len()
    }

    async fn append(&self, log: usize, due: Instant) -> Result<()> {
        self.service.logs.append(log, &self.value, self.service.records).await?;
        self.window.borrow_mut().completed(due, self.service.records as u64, self.batch_bytes() as u64);
        self.unread_bytes.update(|bytes| bytes + self.batch_bytes() as i64);
        Ok(())
    }

    async fn consume(self: Rc<Self>, log: usize, from: u64) -> Result<()> {
        let read = |payload: &[u8]| {
            // Without this, an engine that hands out references would never pay for loading the payload.
            let sum: u64 = payload.chunks(CACHE_LINE_BYTES).map(|line| u64::from(line[0])).sum();
            std::hint::black_box(sum);
            self.unread_bytes.update(|bytes| bytes - payload.len() as i64);
        };
        self.service.logs.tail(log, from, read).await
    }
}

/// Collects the tasks that have finished, and waits until at most `running_max` are left.
async fn reap(tasks: &mut JoinSet<Result<()>>, running_max: usize) -> Result<()> {
    while let Some(result) = tasks.try_join_next() {
        result??;
    }
    while tasks.len() > running_max {
        tasks.join_next().await.expect("the set is not empty")??;
    }
    Ok(())
}

/// Sends each time of `schedule` when it is due. It uses a thread, since tokio's timers round up to milliseconds.
fn start_timer(schedule: impl Iterator<Item = Duration> + Send + 'static) -> mpsc::UnboundedReceiver<Instant> {
    let (sender, receiver) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let started = Instant::now();
        for offset in schedule {
            std::thread::sleep(offset.saturating_sub(started.elapsed()));
            if sender.send(started + offset).is_err() {
                break;
            }
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Kind, Setting};
    use crate::workload::{Layout, Mode};
    use strandline_measure::partitions::Case;
    use strandline_measure::{Producers, Skew, poisson_arrivals};

    #[test]
    fn bursts_keep_the_mean_rate_and_leave_every_other_period_empty() {
        let arrivals = Arrivals { burst: Some(Duration::from_secs(1)), ..Arrivals::steady(16_000.0, 1) };
        let mut batches = [0; 4];
        for time in arrivals.schedule(16).take_while(|time| time.as_secs() < 4) {
            batches[time.as_secs() as usize] += 1;
        }
        assert!(matches!(batches, [1_900..2_100, 0, 1_900..2_100, 0]), "{batches:?}");
    }

    #[test]
    fn both_engines_deliver_every_batch_of_both_loops() {
        let case = Case { logs: 3, producers: Producers::Outstanding(4), record_bytes: 100, skew: Skew::Uniform };
        let setting = Setting { layout: Layout::Partitions(case), mode: Mode::Growing(2), ..Setting::small() };
        let interrupt = Interrupt::default();
        let time = Duration::from_millis(10);
        let batches = poisson_arrivals(5_000.0, 1).take_while(|offset| *offset < time).count() as u64;
        for kind in [Kind::StrandlinePosix, Kind::RaftEngine] {
            let directory = tempfile::tempdir().expect("a directory");
            let engine = kind.open(directory.path(), setting, &interrupt).expect("opened");
            let mut window = Window::without_series();
            let arrivals = Arrivals::steady(10_000.0, 1);
            engine.open_loop(arrivals, time, &[7; 100], &interrupt, &mut window).expect("delivered");
            assert_eq!((window.records, window.bytes), (2 * batches, 200 * batches));

            let mut window = Window::without_series();
            let until = Until::new(Duration::ZERO, 0, &interrupt).at_least(2_000);
            engine.outstanding(4, &[7; 100], until, &mut window).expect("delivered");
            assert!(window.bytes >= 2_000);
        }
    }
}
