//! Batches that carry the time at which they were due, and consumers that time their delivery.

use super::{Appending, LogHandle};
use anyhow::{Context as _, Result};
use hdrhistogram::Histogram;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Instant;
use strandline::{Batch, Log, Offset, Record};
use tokio::sync::oneshot;
use tokio::task::{JoinSet, LocalSet};

const FETCH_BYTES: usize = 1 << 20;

/// A batch's first key is its due time, in nanoseconds since this instant.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// What the consumers have received.
pub(crate) struct Deliveries {
    /// For each batch, the nanoseconds from its due time until it was read.
    pub latency: Histogram<u64>,
    pub records: u64,
    /// Records that expired unread.
    pub missed: u64,
}

fn nanoseconds(time: Instant) -> u64 {
    time.saturating_duration_since(*ORIGIN).as_nanos() as u64
}

impl LogHandle {
    /// Starts a durable append of a batch that is timed from `due`. `None` under back-pressure.
    pub(crate) fn try_start_timed(&self, value: &[u8], records: u32, due: Instant) -> Result<Option<Appending>> {
        let batch = self.timed_batch(value, records, due).context("cannot build a batch")?;
        Ok(self.0.append(batch).ok().map(Appending))
    }

    fn timed_batch(&self, value: &[u8], records: u32, due: Instant) -> Result<Batch> {
        let stamp = nanoseconds(due).to_le_bytes();
        let mut batch = self.0.batch();
        for index in 0..records {
            let key = (index == 0).then_some(&stamp[..]);
            batch.push(&Record { key, value: Some(value), ..Record::default() })?;
        }
        Ok(batch.build()?)
    }
}

/// Runs `produce`, which appends timed batches, while one thread tails all logs. Returns when it has reached their ends.
pub(crate) fn with_consumers<T>(logs: &[LogHandle], produce: impl FnOnce() -> Result<T>) -> Result<(T, Deliveries)> {
    LazyLock::force(&ORIGIN);
    let starts = Vec::from_iter(logs.iter().map(|log| log.0.latest()));
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    std::thread::scope(|scope| {
        let (producing, produced) = oneshot::channel::<()>();
        let consumers = scope.spawn(|| LocalSet::new().block_on(&runtime, consume(logs, &starts, produced)));
        let result = produce();
        drop(producing);
        let deliveries = consumers.join().expect("the consumers panicked");
        Ok((result?, deliveries?))
    })
}

async fn consume(logs: &[LogHandle], starts: &[Offset], produced: oneshot::Receiver<()>) -> Result<Deliveries> {
    let empty = || Deliveries { latency: strandline_measure::latencies(), records: 0, missed: 0 };
    let deliveries = Rc::new(RefCell::new(empty()));
    let mut tasks = JoinSet::new();
    for (log, start) in logs.iter().zip(starts) {
        tasks.spawn_local(tail(log.0.clone(), *start, deliveries.clone()));
    }
    let caught_up = async {
        let _ = produced.await;
        let appended: u64 = logs.iter().zip(starts).map(|(log, start)| log.0.latest().since(*start)).sum();
        while deliveries.borrow().records + deliveries.borrow().missed < appended {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        Some(ended) = tasks.join_next() => ended?.context("cannot read")?,
        () = caught_up => {}
    }
    Ok(deliveries.replace(empty()))
}

/// Returns only after an error.
async fn tail(log: Log, mut next: Offset, deliveries: Rc<RefCell<Deliveries>>) -> Result<()> {
    let mut follower = log.follower(next);
    loop {
        match follower.next(FETCH_BYTES).await {
            Ok(read) => {
                let now = nanoseconds(Instant::now());
                let mut deliveries = deliveries.borrow_mut();
                for batch in &read.batches {
                    let first = batch.records().next().context("a batch is empty")??;
                    let due = first.key.and_then(|key| key.try_into().ok()).context("a batch has no time")?;
                    deliveries.latency.saturating_record(now.saturating_sub(u64::from_le_bytes(due)));
                }
                deliveries.records += read.next.since(next);
                next = read.next;
            }
            Err(_) if log.earliest() > next => {
                let earliest = log.earliest();
                deliveries.borrow_mut().missed += earliest.since(next);
                next = earliest;
                follower.seek(next);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subject::{Subject, many_logs_config};
    use std::time::Duration;

    #[test]
    fn each_new_batch_is_delivered_once_and_timed_from_when_it_was_due() {
        let directory = tempfile::tempdir().expect("a directory");
        let subject = Subject::open_many(many_logs_config(&directory.path().join("store"), 2), 2).expect("a store");
        subject.log().append(b"earlier").expect("appended");
        let delay = Duration::from_millis(200);
        let produce = || {
            let due = Instant::now();
            std::thread::sleep(delay);
            for log in subject.logs() {
                log.try_start_timed(b"value", 3, due)?.context("rejected")?.wait()?;
            }
            Ok(())
        };
        let ((), deliveries) = with_consumers(subject.logs(), produce).expect("delivered");
        assert_eq!((deliveries.records, deliveries.missed, deliveries.latency.len()), (6, 0, 2));
        assert!(deliveries.latency.value_at_quantile(0.0) >= (delay.as_nanos() * 99 / 100) as u64);
        subject.close().expect("closed");
    }
}
