//! Takes jobs from a pool, and gives each its outcome.

use super::cycle::lease_ended;
use super::inbox::{Offer, Outcome, Pool};
use super::letters::shorten;
use crate::{AtomicWrite, Entry, Error, Result, Strandline};
use futures_channel::oneshot;
use std::fmt::Display;
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::pending::{block_on, block_until};

/// The workers of one group of a [`Queue`](crate::Queue). Clone it for any number of threads or tasks.
///
/// Each job has one holder at a time. Concurrent calls share their disk writes, so one write stores many workers' outcomes and
/// leases the next jobs of others. On a replicated queue, the workers get jobs whenever this node leads it.
#[derive(Clone)]
pub struct Workers {
    pub(super) store: Strandline,
    pub(super) pool: Arc<Pool>,
}

impl Workers {
    /// Waits for a job, and durably counts its attempt. It also waits while the limit on jobs in flight is reached, a drive is
    /// offline or another node leads the queue.
    ///
    /// # Errors
    ///
    /// - [`Expired`](crate::ErrorKind::Expired) once, if a limit or a trim has deleted unfinished jobs.
    /// - [`Corrupt`](crate::ErrorKind::Corrupt) at corrupt data, until that is repaired or the group commits past it. The
    ///   other jobs continue.
    /// - [`Closed`](crate::ErrorKind::Closed), [`Deleted`](crate::ErrorKind::Deleted) and
    ///   [`Fenced`](crate::ErrorKind::Fenced), which are final.
    #[inline]
    pub fn next(&self) -> Result<Job> {
        block_on(self.next_async())
    }

    /// The non-blocking form of [`Workers::next`]. Cancel-safe.
    pub async fn next_async(&self) -> Result<Job> {
        Ok(Job { offer: self.pool.take().await?, workers: self.clone(), has_outcome: false })
    }

    /// Like [`Workers::next`], but returns `None` if it gets no job within `timeout`. That includes the time of a disk write.
    pub fn next_timeout(&self, timeout: Duration) -> Result<Option<Job>> {
        block_until(self.next_async(), Instant::now().checked_add(timeout)).transpose()
    }
}

impl std::fmt::Debug for Workers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Workers").field("table", self.pool.table.id()).finish_non_exhaustive()
    }
}

/// One attempt at a job. It has the methods of an [`Entry`].
///
/// Dropping it is a [retry](Job::retry). Once its lease has ended, the job goes to another worker, and the calls of this one
/// fail with [`Conflict`](crate::ErrorKind::Conflict). So each job has exactly one outcome.
///
/// After any other error of those calls, just take the next job. This one comes again unless its outcome was stored.
#[must_use = "a job that is dropped counts as failed"]
pub struct Job {
    offer: Offer,
    workers: Workers,
    has_outcome: bool,
}

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl Job {
    /// Its partition's number.
    #[must_use]
    pub fn partition(&self) -> u32 {
        self.offer.id.0
    }

    /// The number of this attempt, from 1. Those that a crash or a failover has cut short count too.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.offer.attempt
    }

    /// Makes its lease end `time` from now. Does not block.
    pub fn extend(&self, time: Duration) -> Result<()> {
        let Workers { store, pool } = &self.workers;
        pool.table.check_leader().map_err(|error| store.redirect(&pool.table, error))?;
        pool.request(|inbox| {
            let is_held = inbox.is_held(self.offer.token)?;
            is_held.then(|| inbox.hold(self.offer.token, time)).ok_or_else(|| lease_ended(self.offer.id))
        })
    }

    /// Durably finishes it.
    #[inline]
    pub fn ack(self) -> Result<()> {
        block_on(self.ack_async())
    }

    /// The non-blocking form of [`Job::ack`].
    pub async fn ack_async(self) -> Result<()> {
        self.finish(Outcome::Ack).await.map(drop)
    }

    /// Makes `write` and finishes the job, both or neither. So each job has its output exactly once. Returns the offsets of the
    /// appends.
    ///
    /// If the write is refused, as by one of its conditions, the attempt has failed. If it only lacks room or a drive, the job
    /// comes again, and the attempt does not count.
    #[inline]
    pub fn ack_with(self, write: AtomicWrite) -> Result<Vec<Range<u64>>> {
        block_on(self.ack_with_async(write))
    }

    /// The non-blocking form of [`Job::ack_with`].
    pub async fn ack_with_async(self, write: AtomicWrite) -> Result<Vec<Range<u64>>> {
        self.finish(Outcome::AckWith(Box::new(write.into_changes()?))).await
    }

    /// Durably ends this attempt as failed. The job comes again after the queue's [backoff](crate::QueueConfig::backoff), or
    /// becomes a dead letter with this `reason` if the attempt was its last.
    #[inline]
    pub fn retry(self, reason: impl Display) -> Result<()> {
        block_on(self.retry_async(reason))
    }

    /// The non-blocking form of [`Job::retry`].
    pub fn retry_async<R: Display>(self, reason: R) -> impl Future<Output = Result<()>> + Send + use<R> {
        self.fail(Outcome::Retry(None, shorten(format!("{reason:#}"))))
    }

    /// Like [`Job::retry`], with a `delay` in place of the backoff.
    #[inline]
    pub fn retry_after(self, delay: Duration, reason: impl Display) -> Result<()> {
        block_on(self.retry_after_async(delay, reason))
    }

    /// The non-blocking form of [`Job::retry_after`].
    pub fn retry_after_async<R: Display>(
        self,
        delay: Duration,
        reason: R,
    ) -> impl Future<Output = Result<()>> + Send + use<R> {
        self.fail(Outcome::Retry(Some(delay), shorten(format!("{reason:#}"))))
    }

    /// Durably makes it a dead letter, without further attempts. The letter has the first 2 KiB of the `reason`.
    #[inline]
    pub fn reject(self, reason: impl Display) -> Result<()> {
        block_on(self.reject_async(reason))
    }

    /// The non-blocking form of [`Job::reject`].
    pub fn reject_async<R: Display>(self, reason: R) -> impl Future<Output = Result<()>> + Send + use<R> {
        self.fail(Outcome::Reject(shorten(format!("{reason:#}"))))
    }

    async fn fail(self, outcome: Outcome) -> Result<()> {
        self.finish(outcome).await.map(drop)
    }

    async fn finish(mut self, outcome: Outcome) -> Result<Vec<Range<u64>>> {
        self.has_outcome = true;
        let Workers { store, pool } = &self.workers;
        let token = self.offer.token;
        let (reply, response) = oneshot::channel();
        if !pool.request(|inbox| Result::Ok(inbox.is_held(token)? && inbox.finish(token, outcome, Some(reply))))? {
            return Err(lease_ended(self.offer.id));
        }
        match response.await {
            Ok(result) => result.map_err(|error| store.redirect(&pool.table, error)),
            Err(oneshot::Canceled) => Err(pool.lock().check_running().err().unwrap_or(Error::Closed).in_doubt()),
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if !self.has_outcome {
            let reason = if std::thread::panicking() { "its worker panicked" } else { "its worker dropped it" };
            self.workers
                .pool
                .request(|inbox| inbox.finish(self.offer.token, Outcome::Retry(None, reason.to_owned()), None));
        }
    }
}

impl Deref for Job {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.offer.entry
    }
}

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Offer { id: (partition, offset), attempt, .. } = &self.offer;
        f.debug_struct("Job").field("partition", partition).field("offset", offset).field("attempt", attempt).finish()
    }
}
