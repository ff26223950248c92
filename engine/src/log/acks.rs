//! Acknowledges appends by sequence number. Consecutive appends share a block of results, which the shard fills without
//! synchronization and publishes once per commit.

use super::{Level, Receipt};
use crate::error::AppendError;
use crate::id::Offset;
use crate::pending::{Pending, Poller, Slots, WaitQueues};
use crate::sync::{AtomicU64, Mutex};
use std::collections::VecDeque;
use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::task::Waker;

const SLOTS: u64 = if cfg!(any(loom, shuttle)) { 2 } else { 64 };
const ALL_SLOTS: u64 = u64::MAX >> (64 - SLOTS);
/// The number of futex wait queues. Threads that share one are woken for each other's commits.
const WAIT_QUEUES: usize = if cfg!(any(loom, shuttle)) { 1 } else { 64 };
const LEVELS: [Level; 3] = [Level::Accepted, Level::Written, Level::Durable];

type Outcome = Result<Receipt, AppendError>;

/// The sequence number of an append in its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(u64);

/// What the callers of one shard use to block on an acknowledgement.
pub(crate) struct Waiters {
    pub(crate) poller: Poller,
    /// Counts commits, and selects the wait queue. Callers that wait for the same commit thus share a queue, and one
    /// system call wakes them all.
    pub(crate) commits: std::sync::atomic::AtomicUsize,
    queues: WaitQueues,
}

impl Default for Waiters {
    fn default() -> Waiters {
        Waiters { poller: Poller::default(), commits: 0.into(), queues: WaitQueues::new(WAIT_QUEUES) }
    }
}

/// On a cache line of its own, apart from the reference counts that callers change.
#[derive(Default)]
#[repr(align(64))]
struct Published(AtomicU64);

#[derive(Default)]
struct SlowPath {
    wakers: Vec<(u8, Waker)>,
    errors: Vec<(u8, AppendError)>,
}

pub(crate) struct Block {
    /// A bit for each slot that holds its result. It changes only under the lock, so no waker is missed.
    published: Published,
    /// Each slot's receipt: first offset, end offset, append time, and the loss count packed with the level. An
    /// out-of-range level means that the append failed.
    slots: [[AtomicU64; 4]; SLOTS as usize],
    slow_path: Mutex<SlowPath>,
    /// Set while the shard hangs, so that appends without a result count as failed. It is set under the lock.
    is_overdue: std::sync::atomic::AtomicBool,
    waiters: Arc<Waiters>,
}

impl Block {
    fn slow_path(&self) -> impl DerefMut<Target = SlowPath> {
        self.slow_path.lock()
    }

    fn is_published(&self, slot: u8) -> bool {
        self.published.0.load(Acquire) >> slot & 1 == 1
    }

    #[inline]
    fn fill(&self, slot: u8, receipt: &Receipt) {
        let level = u64::from(receipt.losses) << 32 | receipt.level as u64;
        let words = [receipt.first.0, receipt.end.0, receipt.store_time_ms, level];
        self.slots[usize::from(slot)].iter().zip(words).for_each(|(word, value)| word.store(value, Relaxed));
    }

    fn fill_error(&self, slot: u8, error: AppendError) {
        self.slots[usize::from(slot)][3].store(LEVELS.len() as u64, Relaxed);
        self.slow_path().errors.push((slot, error));
    }

    fn publish(&self, slots: u64, wakers: &mut Vec<Waker>) {
        let mut slow_path = self.slow_path();
        self.published.0.store(self.published.0.load(Relaxed) | slots, Release);
        wakers.extend(slow_path.wakers.extract_if(.., |(slot, _)| slots >> *slot & 1 == 1).map(|(_, waker)| waker));
    }

    /// Like [`Block::abandon`], for a shard that may yet fill the block.
    pub(crate) fn mark_overdue(&self) {
        let mut slow_path = self.slow_path();
        self.is_overdue.store(true, Release);
        let wakers = std::mem::take(&mut slow_path.wakers);
        drop(slow_path);
        wakers.into_iter().for_each(|(_, waker)| waker.wake());
    }

    /// Fails every append that has no result. Call it only once no ledger can fill the block any more.
    pub(crate) fn abandon(&self) {
        let (open, mut wakers) = (ALL_SLOTS & !self.published.0.load(Relaxed), Vec::new());
        (0..SLOTS as u8)
            .filter(|slot| open >> slot & 1 == 1)
            .for_each(|slot| self.fill_error(slot, AppendError::ShardGone));
        self.publish(open, &mut wakers);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Slots<Outcome> for Block {
    #[inline]
    fn get(&self, slot: u8) -> Option<Outcome> {
        if !self.is_published(slot) {
            return self.is_overdue.load(Acquire).then_some(Err(AppendError::ShardGone));
        }
        let [first, end, store_time_ms, level] =
            self.slots[usize::from(slot)].each_ref().map(|word| word.load(Relaxed));
        let (first, end, losses) = (Offset(first), Offset(end), (level >> 32) as u32);
        let error = || self.slow_path().errors.iter().find(|(other, _)| *other == slot).map(|(_, error)| error.clone());
        Some(match LEVELS.get(level as u32 as usize) {
            Some(&level) => Ok(Receipt { first, end, store_time_ms, level, losses }),
            None => Err(error().expect("a failed append has an error")),
        })
    }

    fn register(&self, slot: u8, waker: &Waker) {
        // Dropped after the lock is released, since that runs the application's code.
        let _replaced;
        let mut slow_path = self.slow_path();
        match slow_path.wakers.iter_mut().find(|(other, _)| *other == slot) {
            Some((_, registered)) => _replaced = std::mem::replace(registered, waker.clone()),
            None if self.is_published(slot) || self.is_overdue.load(Relaxed) => {}
            None => slow_path.wakers.push((slot, waker.clone())),
        }
    }

    fn wait(&self, slot: u8) -> Outcome {
        if !self.is_published(slot) {
            self.waiters.poller.poll(|| self.is_published(slot));
        }
        self.get(slot).unwrap_or_else(|| {
            self.waiters.queues.sleep_until(self.waiters.commits.load(Relaxed), |waker| {
                self.register(slot, waker);
                self.get(slot)
            })
        })
    }
}

/// The callers' side: assigns tickets.
pub(crate) struct Issuer {
    next: u64,
    /// Recent blocks, oldest first, to be reused. The next tickets are issued from the last one.
    blocks: VecDeque<Arc<Block>>,
    blocks_max: usize,
    /// Blocks that the shard's [`Ledger`] has not adopted yet.
    pub unseen: Vec<Arc<Block>>,
    waiters: Arc<Waiters>,
}

impl Issuer {
    pub(crate) fn new(outstanding_max: usize, waiters: Arc<Waiters>) -> Issuer {
        Issuer {
            next: 0,
            blocks: VecDeque::new(),
            blocks_max: outstanding_max / SLOTS as usize + 2,
            unseen: Vec::new(),
            waiters,
        }
    }

    #[inline]
    pub(crate) fn issue(&mut self) -> (Ticket, Pending<Outcome>) {
        let (ticket, slot) = (Ticket(self.next), (self.next % SLOTS) as u8);
        if slot == 0 {
            self.start_block();
        }
        self.next += 1;
        (ticket, Pending::in_slot(self.blocks.back().expect("a block was started").clone(), slot))
    }

    /// The blocks that may have appends without a result.
    pub(crate) fn blocks(&self) -> Vec<Arc<Block>> {
        self.blocks.iter().cloned().collect()
    }

    fn start_block(&mut self) {
        // A model checker cannot see the ordering that `Arc` provides.
        let is_free = |block: &mut Arc<Block>| !cfg!(loom) && Arc::get_mut(block).is_some();
        let block = match self.blocks.pop_front_if(is_free) {
            Some(block) => {
                block.published.0.store(0, Relaxed);
                block.slow_path().errors.clear();
                block
            }
            None => Arc::new(Block {
                published: Published::default(),
                slots: std::array::from_fn(|_| Default::default()),
                slow_path: Mutex::default(),
                is_overdue: false.into(),
                waiters: self.waiters.clone(),
            }),
        };
        if self.blocks.len() == self.blocks_max {
            self.blocks.pop_front();
        }
        self.unseen.push(block.clone());
        self.blocks.push_back(block);
    }
}

struct OpenBlock {
    /// `None` once all its results are published.
    block: Option<Arc<Block>>,
    filled: u64,
    published: u64,
}

/// The shard's side: collects results and released capacity until they are published.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The number of the first block.
    first: u64,
    blocks: VecDeque<OpenBlock>,
    /// The blocks with unpublished results.
    changed: Vec<usize>,
    /// Appends and their payload bytes that no longer count as outstanding.
    released: (usize, usize),
    /// The payload bytes of the appends that were queued and have not ended.
    unwritten_bytes: usize,
    /// Appends that were acknowledged before their write and still wait for it.
    accepted: usize,
    /// How many of them have freed their queue slot early, and the limit on that.
    freed_early: usize,
    freed_early_max: usize,
    wakers: Vec<Waker>,
}

impl Ledger {
    pub(crate) fn adopt(&mut self, blocks: impl Iterator<Item = Arc<Block>>) {
        self.blocks.extend(blocks.map(|block| OpenBlock { block: Some(block), filled: 0, published: 0 }));
    }

    /// Stores the receipt that an append gets if it succeeds. Appends arrive in slot order, which is cheaper to write
    /// than the order of their acknowledgements.
    #[inline]
    pub(crate) fn prepare(&self, Ticket(number): Ticket, receipt: &Receipt) {
        let open = &self.blocks[(number / SLOTS - self.first) as usize];
        open.block.as_ref().expect("a block stays until it is full").fill((number % SLOTS) as u8, receipt);
    }

    /// Acknowledges an append with its prepared receipt.
    #[inline]
    pub(crate) fn acknowledge(&mut self, ticket: Ticket) {
        self.claim(ticket);
    }

    /// Acknowledges an append before its write. With `may_free`, its queue slot is freed at once, up to a limit.
    #[inline]
    pub(crate) fn accept(&mut self, ticket: Ticket, may_free: bool) {
        self.claim(ticket);
        self.accepted += 1;
        if may_free && self.freed_early < self.freed_early_max {
            self.freed_early += 1;
            self.released.0 += 1;
        }
    }

    pub(crate) fn freed_early(&self) -> usize {
        self.freed_early
    }

    pub(crate) fn set_freed_early_max(&mut self, slots: usize) {
        self.freed_early_max = slots;
    }

    /// Counts an append that joins its log's queue.
    #[inline]
    pub(crate) fn note_queued(&mut self, payload_bytes: usize) {
        self.unwritten_bytes += payload_bytes;
    }

    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    /// Ends an append instead of queueing it.
    pub(crate) fn refuse(&mut self, ticket: Ticket, payload_bytes: usize, error: &AppendError) {
        self.note_queued(payload_bytes);
        self.reject(Some(ticket), payload_bytes, error);
    }

    /// Ends a queued append that will not be written. It has no ticket if it was acknowledged at a weaker level.
    pub(crate) fn reject(&mut self, ticket: Option<Ticket>, payload_bytes: usize, error: &AppendError) {
        self.release(ticket, payload_bytes);
        if let Some((block, slot)) = ticket.map(|ticket| self.claim(ticket)) {
            block.fill_error(slot, error.clone());
        }
    }

    /// Frees the queue capacity of one append. It has no ticket if it was [accepted](Ledger::accept).
    #[inline]
    pub(crate) fn release(&mut self, ticket: Option<Ticket>, payload_bytes: usize) {
        self.released.1 += payload_bytes;
        self.unwritten_bytes = self.unwritten_bytes.saturating_sub(payload_bytes);
        self.accepted -= usize::from(ticket.is_none());
        if ticket.is_none() && self.freed_early > self.accepted.min(self.freed_early_max) {
            self.freed_early -= 1;
        } else {
            self.released.0 += 1;
        }
    }

    #[inline]
    fn claim(&mut self, Ticket(number): Ticket) -> (&Block, u8) {
        let (index, slot) = ((number / SLOTS - self.first) as usize, (number % SLOTS) as u8);
        let open = &mut self.blocks[index];
        assert!(open.filled >> slot & 1 == 0, "append {number} has two results");
        if open.filled == open.published {
            self.changed.push(index);
        }
        open.filled |= 1 << slot;
        (open.block.as_deref().expect("a block stays until it is full"), slot)
    }

    #[inline]
    pub(crate) fn has_unpublished(&self) -> bool {
        self.released != (0, 0) || !self.changed.is_empty()
    }

    /// Publishes the results. `release` gets the freed capacity first, so that a caller can reuse it at once.
    #[inline]
    pub(crate) fn publish(&mut self, release: impl FnOnce((usize, usize))) {
        if self.released != (0, 0) {
            release(std::mem::take(&mut self.released));
        }
        if !self.changed.is_empty() {
            self.publish_blocks();
        }
    }

    fn publish_blocks(&mut self) {
        for index in self.changed.drain(..) {
            let open = &mut self.blocks[index];
            open.block.iter().for_each(|block| block.publish(open.filled & !open.published, &mut self.wakers));
            open.published = open.filled;
            open.block.take_if(|_| open.filled == ALL_SLOTS);
        }
        while self.blocks.pop_front_if(|open| open.block.is_none()).is_some() {
            self.first += 1;
        }
        self.wakers.dedup_by(|next, last| next.will_wake(last));
        super::waiters::wake_all(&mut self.wakers);
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.publish_blocks();
        self.blocks.iter().flat_map(|open| &open.block).for_each(|block| block.abandon());
    }
}
