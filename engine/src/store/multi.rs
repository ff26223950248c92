//! Appends to many logs with one handoff per shard.

use super::{Appending, Log};
use crate::batch::Batch;
use crate::error::Overloaded;
use crate::log::{AppendPosition, Level};
use crate::shard::protocol::failed_append;
use std::sync::Arc;

#[derive(Debug)]
struct Request<'a> {
    log: &'a Log,
    level: Level,
    place: AppendPosition,
    /// `None` once it is submitted or rejected.
    batch: Option<Batch>,
    result: Option<Result<Appending, Overloaded>>,
}

/// Batches for any number of logs, submitted together. That costs one handoff per shard, and those of one shard usually
/// share a commit.
///
/// Batches for the same log get their offsets in the order in which they were added, and no other caller's batch comes
/// between them. **It is not a transaction:** each batch succeeds or fails by itself, and after a crash each log has a
/// prefix of its batches, whatever the other logs have.
///
/// ```
/// # use strandline::{Config, Level, MultiAppend, Record, Store, Topic};
/// # let directory = tempfile::tempdir()?;
/// # let store = Store::open(Config::new(directory.path().join("store")))?;
/// let logs = store.create_topic(&Topic::new("events")?, 3)?;
/// let mut appends = MultiAppend::new();
/// for log in &logs {
///     let mut batch = log.batch();
///     batch.push(&Record { value: Some(b"tide"), ..Record::default() })?;
///     appends.push(log, batch.build()?, Level::Durable);
/// }
/// for append in appends.submit() {
///     assert_eq!(append?.wait()?.first.0, 0);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
#[must_use = "nothing is appended until `submit`"]
pub struct MultiAppend<'a>(Vec<Request<'a>>);

impl<'a> MultiAppend<'a> {
    /// An empty set of appends.
    pub fn new() -> Self {
        MultiAppend::default()
    }

    /// An empty set with space for `batches`.
    pub fn with_capacity(batches: usize) -> Self {
        MultiAppend(Vec::with_capacity(batches))
    }

    /// Adds a batch, as [`Log::append_with`] would append it.
    #[inline]
    pub fn push(&mut self, log: &'a Log, batch: Batch, level: Level) {
        self.add(log, batch, level, AppendPosition::Next);
    }

    /// Adds a batch, as [`Log::append_in_order`] would append it.
    pub fn push_in_order(&mut self, log: &'a Log, batch: Batch, level: Level, refusals: u64) {
        self.add(log, batch, level, AppendPosition::Behind(refusals));
    }

    /// Adds a batch, as [`Log::append_in_epoch`] would append it.
    pub fn push_in_epoch(&mut self, log: &'a Log, batch: Batch, level: Level, epoch: u64) {
        self.add(log, batch, level, AppendPosition::Epoch(epoch));
    }

    #[inline]
    fn add(&mut self, log: &'a Log, mut batch: Batch, level: Level, place: AppendPosition) {
        let result = log.prepare(&mut batch, place).map(|error| Ok(failed_append(error)));
        self.0.push(Request { log, level, place, batch: result.is_none().then_some(batch), result });
    }

    /// Submits the batches, and returns a result for each, in the order in which they were added.
    ///
    /// If a shard has no capacity for a batch, that one and all later ones for the shard come back in [`Overloaded`],
    /// so resubmitting them keeps their order.
    pub fn submit(mut self) -> impl ExactSizeIterator<Item = Result<Appending, Overloaded>> + use<'a> {
        let mut rest = &mut self.0[..];
        while let Some(first) = rest.iter().position(|request| request.batch.is_some()) {
            rest = &mut rest[first..];
            let queue = &rest[0].log.queue;
            queue.submit(|submission| {
                for Request { log, level, place, batch, result } in rest.iter_mut() {
                    if let Some(batch) = batch.take_if(|_| Arc::ptr_eq(&log.queue, queue)) {
                        *result = Some(submission.append(log.number, batch, *level, *place));
                    }
                }
            });
        }
        self.0.into_iter().map(|request| {
            request
                .result
                .expect("every batch was submitted or rejected")
                .map_err(|overloaded| request.log.returned(overloaded))
        })
    }
}
