//! Checks the sequence numbers of batches and hands them to the store together.

use super::outcome::Outcome;
use crate::broker::Broker;
use crate::partition::Partition;
use crate::producers::{AppendResult, BatchId, Verdict};
use kafka_protocol::ResponseError;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use strandline::{Batch, Level, Log, MultiAppend};

/// Bounds the wait for capacity. A release wakes only one waiter, and if that waiter's batch has become a duplicate,
/// the wake-up is lost.
const CAPACITY_WAIT: Duration = Duration::from_millis(50);

/// Where and how a batch is stored.
pub(super) struct Target {
    /// Its index among the outcomes.
    pub slot: usize,
    pub partition: Arc<Partition>,
    pub level: Level,
    pub batch_id: Option<BatchId>,
    /// An earlier batch of its producer that the partition has not seen.
    pub predecessor: Option<BatchId>,
    pub append_time_ms: i64,
    /// Its topic's size limit replaces the store's.
    pub is_large: bool,
    /// The store may reject the batch at once, and its producer's next batch must be checked after that.
    pub may_be_rejected: bool,
    /// Set once the log has been searched for this batch, to [`Log::refusals`] from before the search.
    pub searched: Option<u64>,
}

impl Target {
    fn log(&self) -> &Log {
        if self.is_large { &self.partition.unlimited } else { &self.partition.log }
    }
}

/// What the first batch that remains in the queue is waiting for.
enum Wait {
    Nothing,
    Capacity,
    /// A search of the log for an earlier attempt whose write failed.
    Search,
}

/// Submits all batches in order. While the store has no capacity, nothing more is read from the producer.
pub(super) async fn submit_all(broker: &Arc<Broker>, queue: &mut VecDeque<(Target, Batch)>, outcomes: &mut [Outcome]) {
    let mut released = None;
    while !queue.is_empty() {
        let wait = submit(queue, outcomes);
        let Some((first, _)) = queue.front_mut() else { return };
        match wait {
            Wait::Nothing => {}
            Wait::Capacity => match released.take() {
                Some(released) => _ = tokio::time::timeout(CAPACITY_WAIT, released).await,
                // One more attempt follows, or a release could be missed.
                None => released = Some(first.log().capacity_released()),
            },
            Wait::Search => {
                let partition = first.partition.clone();
                first.searched = Some(partition.log.refusals());
                let search = broker.run_blocking(move |_| partition.resolve_doubts());
                if !matches!(first.log().unless_offline(search).await, Some(Some(Ok(())))) {
                    outcomes[first.slot] = not_appended(first, Verdict::InDoubt);
                    queue.pop_front();
                }
            }
        }
    }
}

/// Submits as many as it can, and leaves the rest in the queue.
fn submit(queue: &mut VecDeque<(Target, Batch)>, outcomes: &mut [Outcome]) -> Wait {
    // Lock the partitions in address order, to avoid deadlock.
    let mut partitions = Vec::from_iter(
        queue.iter().filter(|(target, _)| target.batch_id.is_some()).map(|(target, _)| target.partition.clone()),
    );
    partitions.sort_unstable_by_key(Arc::as_ptr);
    partitions.dedup_by_key(|partition| Arc::as_ptr(partition));
    let mut sequencers = Vec::from_iter(partitions.iter().map(|partition| partition.sequencer()));
    let index =
        |target: &Target| partitions.partition_point(|other| Arc::as_ptr(other) < Arc::as_ptr(&target.partition));

    let mut wait = Wait::Nothing;
    let mut targets: Vec<Target> = Vec::with_capacity(queue.len());
    let mut batches = Vec::with_capacity(queue.len());
    while targets.last().is_none_or(|last| !last.may_be_rejected)
        && let Some((mut target, batch)) = queue.pop_front()
    {
        let refusals = match target
            .batch_id
            .map(|batch_id| check_sequence(&mut sequencers[index(&target)].producers, &mut target, batch_id))
        {
            None => None,
            Some(Verdict::Append(refusals)) => Some(refusals),
            Some(Verdict::InDoubt) => {
                queue.push_front((target, batch));
                wait = Wait::Search;
                break;
            }
            Some(verdict) => {
                outcomes[target.slot] = not_appended(&target, verdict);
                continue;
            }
        };
        targets.push(target);
        batches.push((batch, refusals));
    }

    let mut appends = MultiAppend::with_capacity(targets.len());
    for (target, (batch, refusals)) in targets.iter().zip(batches) {
        match refusals {
            Some(refusals) => appends.push_in_order(target.log(), batch, target.level, refusals),
            None => appends.push(target.log(), batch, target.level),
        }
    }
    let results = Vec::from_iter(appends.submit());

    let mut returned = Vec::new();
    for (target, result) in targets.into_iter().zip(results) {
        match (target.batch_id, &result) {
            (Some(batch_id), Ok(appending)) => sequencers[index(&target)].track(batch_id, appending),
            // Record the refusal now, since the connection may break while the batch waits for capacity.
            (Some(batch_id), Err(_)) => {
                sequencers[index(&target)].producers.record_result(batch_id, AppendResult::Refused)
            }
            (None, _) => {}
        }
        match result {
            Ok(appending) => {
                outcomes[target.slot] = Outcome::submitted(target.partition, appending, target.append_time_ms)
            }
            Err(overloaded) => {
                returned.push((target, overloaded.batch));
                wait = Wait::Capacity;
            }
        }
    }
    returned.into_iter().rev().for_each(|entry| queue.push_front(entry));
    wait
}

fn check_sequence(producers: &mut crate::producers::Producers, target: &mut Target, batch: BatchId) -> Verdict {
    if let Some(refusals) = target.searched.take() {
        return producers.after_search(refusals, batch);
    }
    producers.log_epoch = target.log().own_epoch();
    target.predecessor.take().into_iter().for_each(|refused| producers.expect_retry(refused));
    let log = target.log();
    // Read the count before any search, since a batch that the search misses may still be in the log.
    let refusals = log.refusals();
    let end = log.latest();
    // Block eviction of new batches until a producer snapshot covers them, so that a restart need not read the bucket.
    log.eviction().hold_from(end);
    producers.check_sequence((end, refusals), batch)
}

fn not_appended(target: &Target, verdict: Verdict) -> Outcome {
    let (error, text) = match verdict {
        Verdict::Stored(offset) => return Outcome::Duplicate(target.partition.clone(), offset, target.level),
        Verdict::Append(_) | Verdict::InFlight => {
            (ResponseError::RequestTimedOut, "an earlier attempt is still in flight; retry")
        }
        Verdict::InDoubt => {
            (ResponseError::RequestTimedOut, "cannot determine whether an earlier failed write stored the batch; retry")
        }
        // After a gap, clients start a new sequence and would store their batches twice.
        Verdict::TooEarly => (ResponseError::RequestTimedOut, "an earlier batch must complete first; retry in order"),
        Verdict::OutOfOrder => {
            (ResponseError::OutOfOrderSequenceNumber, "not the next sequence number, nor an exact duplicate")
        }
        Verdict::OldEpoch => (ResponseError::InvalidProducerEpoch, "the producer is fenced by a newer epoch"),
    };
    Outcome::refused((error, text.to_owned()))
}
