//! Acknowledges `Accepted` appends, but only once the drive can make them durable within `flush_interval`.

use crate::batch::Batch;
use crate::id::Offset;
use crate::log::acks::Ticket;
use crate::log::rate::Rate;
use crate::shard::context::Context;
use crate::shard::core::Core;
use crate::shard::protocol::LogNumber;
use std::collections::VecDeque;
use strandline_disk::{BLOCK, Disk};

/// The appends ahead of an acknowledged one take at most this share of `flush_interval`.
const AHEAD_SHARE: f64 = 0.75;
/// All shards together may always have this much unwritten.
const UNWRITTEN_BYTES_MIN: usize = 1 << 20;

/// An append that is queued in its log and not acknowledged yet.
struct Deferred {
    number: LogNumber,
    first: Offset,
}

#[derive(Default)]
pub(crate) struct Acceptor {
    /// How many unwritten bytes the shard may have when it acknowledges an append, while the drive is congested.
    limit: Option<usize>,
    /// Since when it has had more than that.
    excess_since_ns: Option<u64>,
    deferred: VecDeque<Deferred>,
}

impl Acceptor {
    /// Follows the drive's rate. One without a queue could take more than it gets, and so sets no limit,
    /// unless it fails to clear a burst. That also covers a stall, in which no commit ends to show the queue.
    pub(crate) fn adapt<D: Disk>(&mut self, cx: &Context<D>, written: Rate, is_congested: bool) {
        let ahead_ns = (AHEAD_SHARE * cx.config.flush_interval.as_nanos() as f64) as u64;
        let bytes = written.bytes_in(ahead_ns, cx.now().boot_ns).max(UNWRITTEN_BYTES_MIN / cx.config.shards);
        let mut is_lagging = false;
        if cx.ledger().unwritten_bytes() > bytes {
            let since_ns = *self.excess_since_ns.get_or_insert(cx.now().boot_ns);
            is_lagging = self.limit.is_some() || cx.elapsed_since(since_ns) > cx.config.flush_interval / 4;
        } else {
            self.excess_since_ns = None;
        }
        self.limit = (is_congested || is_lagging).then_some(bytes);
    }

    /// Acknowledges an append, or returns its ticket if that has to wait.
    #[inline]
    pub(crate) fn accept<D>(
        &mut self,
        cx: &Context<D>,
        (number, first): (LogNumber, Offset),
        batch: &Batch,
        ticket: Ticket,
    ) -> Option<Ticket> {
        if self.deferred.is_empty() && self.has_space(cx) {
            acknowledge(cx, batch, ticket);
            return None;
        }
        self.deferred.push_back(Deferred { number, first });
        Some(ticket)
    }

    /// Acknowledges the deferred appends if the queue is short enough. The others get that with their write.
    #[inline]
    pub(crate) fn resume<D>(&mut self, Core { cx, logs, .. }: &mut Core<D>) {
        while let Some(&Deferred { number, first }) = self.deferred.front() {
            let appends = &mut logs[number].appends;
            if (appends.staged_end()..appends.end()).contains(&first) && !self.has_space(cx) {
                return;
            }
            self.deferred.pop_front();
            if let Some((batch, ticket)) = appends.take_deferred(first) {
                acknowledge(cx, batch, ticket);
            }
        }
    }

    /// Forgets a deleted log.
    pub(crate) fn forget(&mut self, number: LogNumber) {
        self.deferred.retain(|deferred| deferred.number != number);
    }

    fn has_space<D>(&self, cx: &Context<D>) -> bool {
        self.limit.is_none_or(|limit| cx.ledger().unwritten_bytes() <= limit)
    }
}

#[inline]
fn acknowledge<D>(cx: &Context<D>, batch: &Batch, ticket: Ticket) {
    // Only its payload counts against the queue then, so its buffer must not be much larger.
    cx.ledger().accept(ticket, batch.buffer.capacity() <= 4 * batch.payload().len() + BLOCK);
}
