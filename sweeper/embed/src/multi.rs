//! Appends batches to many logs in one call.

use crate::{Batch, Log, Result, Strandline};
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
        let (mut results, mut waiting) = (Vec::new(), Vec::new());
        for (index, (log, batch)) in batches.into_iter().enumerate() {
            match batch.build() {
                Ok(batch) => waiting.push((index, log, batch)),
                Err(error) => results.push((index, Err(error))),
            }
        }
        while !waiting.is_empty() {
            let (mut appends, mut targets) = (MultiAppend::with_capacity(waiting.len()), Vec::new());
            for (index, log, batch) in std::mem::take(&mut waiting) {
                appends.push(&log.inner, batch, Level::Durable);
                targets.push((index, log));
            }
            for (submitted, (index, log)) in appends.submit().zip(targets) {
                match submitted {
                    Ok(append) => results.push((index, log.offsets_of(log.inner.outcome(append).await))),
                    Err(overloaded) => waiting.push((index, log, overloaded.batch)),
                }
            }
            // Wait for one append, so that this loop does not spin while other callers fill the queue.
            if !waiting.is_empty() {
                let (index, log, batch) = waiting.remove(0);
                results.push((index, log.offsets_of(log.inner.append_when_room(batch).await)));
            }
        }
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }
}
