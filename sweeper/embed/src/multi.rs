//! Appends batches to many logs in one call.

use crate::log::offsets_of;
use crate::{Batch, Log, Result, Strandline};
use futures_util::future::join_all;
use std::ops::Range;
use strandline::pending::block_on;
use strandline::{Level, MultiAppend};

impl Strandline {
    /// Durably appends batches to any number of logs, with one handoff per shard. Returns each batch's offsets or
    /// error, in the order given.
    ///
    /// Batches for the same log keep their order. This is not a transaction: each batch succeeds or fails by itself,
    /// and after a crash each log has a prefix of its batches.
    ///
    /// ```
    /// # use strandline_embed::{Policy, Record, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let inboxes = store.create_topic("inboxes", 2, &Policy::default())?;
    /// let mut batch = inboxes[0].batch();
    /// batch.push(&Record::new("hello"))?;
    /// for offsets in store.append_many([(&inboxes[0], batch.clone()), (&inboxes[1], batch)]) {
    ///     assert_eq!(offsets?, 0..1);
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Each result can have those of [`Log::append_batch`].
    #[inline]
    pub fn append_many<'a>(&self, batches: impl IntoIterator<Item = (&'a Log, Batch)>) -> Vec<Result<Range<u64>>> {
        block_on(self.append_many_async(batches))
    }

    /// The non-blocking form of [`Strandline::append_many`]. If it is cancelled, each log gets a prefix of its batches.
    pub async fn append_many_async<'a>(
        &self,
        batches: impl IntoIterator<Item = (&'a Log, Batch)>,
    ) -> Vec<Result<Range<u64>>> {
        let mut results = Vec::new();
        let mut waiting = Vec::new();
        for (index, (log, batch)) in batches.into_iter().enumerate() {
            match batch.build().and_then(|batch| Ok((batch, log.begin_append()?))) {
                Ok((batch, confirmation)) => waiting.push(((index, log, confirmation), batch)),
                Err(error) => results.push((index, Err(error))),
            }
        }
        let mut stored = Vec::with_capacity(waiting.len());
        while !waiting.is_empty() {
            let mut appends = MultiAppend::with_capacity(waiting.len());
            let mut targets = Vec::new();
            for (target, batch) in std::mem::take(&mut waiting) {
                appends.push(&target.1.inner, batch, Level::Durable);
                targets.push(target);
            }
            for (submitted, target) in appends.submit().zip(targets) {
                match submitted {
                    Ok(append) => stored.push((target.1.inner.outcome(append).await, target)),
                    Err(overloaded) => waiting.push((target, overloaded.batch)),
                }
            }
            // Wait for one append, so that this loop does not spin while other callers fill the queue.
            if !waiting.is_empty() {
                let (target, batch) = waiting.remove(0);
                stored.push((target.1.inner.append_when_room(batch).await, target));
            }
        }
        // The waits for replicas run together, so that their timeouts do not add up.
        let mut confirming = Vec::new();
        for (outcome, (index, log, confirmation)) in stored {
            match outcome {
                Ok(receipt) if confirmation.is_none() => results.push((index, Ok(offsets_of(receipt)))),
                outcome => {
                    confirming.push(async move { (index, log.confirm(outcome, confirmation).await.map(offsets_of)) })
                }
            }
        }
        results.extend(join_all(confirming).await);
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }
}
