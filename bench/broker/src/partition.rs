//! A partition: its log and its idempotent producers.

use crate::producers::{AppendResult, BatchId, Producers};
use antidote::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use strandline::{AppendError, Appending, Log, Offset, ReadError, Receipt};
use strandline_kafka::BatchHeader;

const READ_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Partition {
    pub log: Log,
    /// The same log without the store's batch limit, for a topic whose `max.message.bytes` is higher.
    pub unlimited: Log,
    pub sequencer: SharedSequencer,
    /// Whether the producer state covers the batches that are already in the log.
    pub is_restored: AtomicBool,
}

/// Locked from a batch's sequence check to its submission, which keeps a producer in order across connections.
#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    pub producers: Producers,
    /// Submitted batches. They are tracked here so that their results are recorded even if their connection is gone.
    in_flight: VecDeque<(BatchId, Appending)>,
}

impl Sequencer {
    pub(crate) fn track(&mut self, batch: BatchId, appending: &Appending) {
        match appending.duplicate() {
            Some(appending) => self.in_flight.push_back((batch, appending)),
            None => self.producers.record_result(batch, AppendResult::Refused),
        }
    }

    fn collect_results(&mut self) {
        while let Some((batch, appending)) = self.in_flight.front_mut()
            && let Some(result) = appending.try_take()
        {
            let end = match result {
                Ok(Receipt { first, .. }) => AppendResult::Stored(first),
                Err(AppendError::Failed { .. } | AppendError::ShardGone) => AppendResult::Failed,
                Err(_) => AppendResult::Refused,
            };
            self.producers.record_result(*batch, end);
            self.in_flight.pop_front();
        }
    }
}

/// The producer state, which outlives a deleted partition for a while.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedSequencer(std::sync::Arc<Mutex<Sequencer>>);

impl SharedSequencer {
    /// Locks it, and applies the append results that have arrived.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Sequencer> {
        let mut sequencer = self.0.lock();
        sequencer.collect_results();
        sequencer
    }
}

impl Partition {
    pub(crate) fn new(log: Log) -> Partition {
        let is_new = log.is_available() && log.latest() == Offset(0) && !log.was_rewound();
        Partition {
            is_restored: is_new.into(),
            unlimited: log.for_stored_records(),
            log,
            sequencer: SharedSequencer::default(),
        }
    }

    pub(crate) fn sequencer(&self) -> MutexGuard<'_, Sequencer> {
        self.sequencer.lock()
    }

    /// Searches the log for batches whose write failed, if there are any. Blocks.
    pub(crate) fn resolve_doubts(&self) -> Result<(), ReadError> {
        let Some(from) = self.sequencer().producers.search_start() else { return Ok(()) };
        let end =
            scan_idempotent_batches(&self.log, from, |batch, at, _| self.sequencer().producers.mark_found(batch, at))?;
        self.sequencer().producers.searched_up_to(end);
        Ok(())
    }
}

/// Calls `visit` for each idempotent batch from `from` on, with its offset and the log's epoch. Returns the offset at
/// which the scan ended.
pub(crate) fn scan_idempotent_batches(
    log: &Log,
    from: Offset,
    visit: impl Fn(BatchId, Offset, u64),
) -> Result<Offset, ReadError> {
    let (mut from, end) = (from.max(log.earliest()), log.latest());
    while from < end {
        let read = match log.read(from, READ_BYTES).wait() {
            Err(ReadError::Corrupt { to, .. }) => {
                from = to;
                continue;
            }
            read => read?,
        };
        for stored in read.batches.iter().filter(|stored| stored.is_foreign()) {
            let Ok(header) = BatchHeader::read(stored.payload()) else { continue };
            if header.producer >= 0 {
                let BatchHeader { producer, epoch, sequence, last, .. } = header;
                // Count the records that were sent, since compaction may have removed some.
                let records = last.saturating_add(1);
                visit(BatchId { producer, epoch, sequence, records }, stored.first(), stored.header().epoch.0);
            }
        }
        if read.next <= from {
            break;
        }
        from = read.next;
    }
    Ok(from)
}
