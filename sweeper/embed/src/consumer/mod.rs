//! A consumer that owns its group's positions.
//!
//! A partition is *paused* whenever its position may be outdated, and `resume` compares that with the group's commit and
//! the log's truncations before it is read or committed again. Each commit is conditional on the offset found there.

mod commit;
mod gaps;
mod moves;
mod position;
mod read_size;
mod receive;
mod resumable;
mod resume;
mod state;
mod stream;

pub use moves::Seek;
pub(crate) use moves::check_claim;
pub(crate) use position::Basis;
pub(crate) use resume::{check_undeleted, drive_offline, is_temporary};
pub use stream::ConsumerStream;

use crate::{Entries, Entry, Error, Log, Result, Strandline, Subscription};
use futures_util::future::BoxFuture;
use position::Position;
use read_size::ReadSize;
use resumable::Resumable;
use state::{Output, State};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;
use strandline::pending::block_on;
use strandline_sweeper::node::Claim;

/// Reads a partition or a whole topic for a consumer group, starting at the group's committed offsets.
///
/// ```
/// # use strandline_embed::Strandline;
/// # let directory = tempfile::tempdir()?;
/// # let store = Strandline::builder(directory.path().join("data")).open()?;
/// store.log("orders", 0)?.append("order 7")?;
/// let mut consumer = store.consumer("billing", "orders")?;
/// while let Some(order) = consumer.try_recv()? {
///     assert_eq!(order.value(), Some(&b"order 7"[..]));
///     consumer.commit()?;
/// }
/// assert!(store.consumer("billing", "orders")?.try_recv()?.is_none());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// It stays usable after any error or cancellation, and finds its place again after a truncation or a failover. On a
/// replicated topic it reads the partitions that this node leads, whenever it leads them. Dropping it commits nothing.
///
/// A partition has one consumer for each group. Opening another ends the earlier one with
/// [`Fenced`](crate::ErrorKind::Fenced), so use a queue's [`Workers`](crate::Workers) to share a partition. If the group is
/// reset, the consumer continues there. If it is deleted, the consumer ends with [`Deleted`](crate::ErrorKind::Deleted).
pub struct Consumer {
    store: Strandline,
    group: String,
    topic: String,
    /// `None` stands for all partitions, including later ones.
    only: Option<u32>,
    /// The node's version when the partitions were listed.
    version: u64,
    listing: Resumable<u64, Result<Vec<strandline::Log>>>,
    partitions: BTreeMap<u32, Position>,
    /// Finds the partitions by their positions' states.
    by_state: BTreeSet<(State, u32)>,
    claim: Arc<Claim>,
    /// When the paused partitions are tried again.
    check_at: Instant,
    /// Has the partitions that are not paused.
    reader: Subscription<u32>,
    read_size: ReadSize,
    /// Those that wait for their turn to be read.
    ready: VecDeque<u32>,
    buffer: Option<Buffer>,
    settling: Resumable<(), Result<()>>,
    output: Output,
    /// The commit past a gap that was reported.
    skipping: Option<BoxFuture<'static, ()>>,
    /// Why the last read has paused its partition.
    read_error: Option<Error>,
}

/// Records that were read, but not yet delivered.
struct Buffer {
    partition: u32,
    batches: VecDeque<Entries>,
    /// The offset after the read, which may lie past a gap.
    end: u64,
}

/// A record that a [`Consumer`] has delivered. It has the methods of an [`Entry`].
#[derive(Clone, Debug)]
pub struct ConsumerRecord {
    entry: Entry,
    log: Arc<Log>,
}

impl ConsumerRecord {
    /// Its partition's number.
    #[must_use]
    pub fn partition(&self) -> u32 {
        self.log.partition()
    }

    /// Its partition, as for appending a retry.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }
}

impl Deref for ConsumerRecord {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.entry
    }
}

impl std::fmt::Debug for Consumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consumer").field("group", &self.group).field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl Strandline {
    /// A [`Consumer`] of all partitions of a topic, including those that are added later. A group that has not committed
    /// starts at the oldest record. If the topic is a queue, the group durably becomes one of its members.
    ///
    /// # Errors
    ///
    /// [`NotFound`](crate::ErrorKind::NotFound) if the topic does not exist, [`Invalid`](crate::ErrorKind::Invalid) if
    /// the group's name is too long or reserved, and [`Limit`](crate::ErrorKind::Limit) if there are too many groups.
    #[inline]
    pub fn consumer(&self, group: &str, topic: &str) -> Result<Consumer> {
        block_on(self.consumer_async(group, topic))
    }

    /// The non-blocking form of [`Strandline::consumer`].
    pub async fn consumer_async(&self, group: &str, topic: &str) -> Result<Consumer> {
        let version = self.node()?.version();
        let logs = self.partitions_of(topic).await?;
        Consumer::open(self, group, topic, None, version, logs).await
    }
}

impl Log {
    /// Like [`Strandline::consumer`], for this partition alone.
    #[inline]
    pub fn consumer(&self, group: &str) -> Result<Consumer> {
        block_on(self.consumer_async(group))
    }

    /// The non-blocking form of [`Log::consumer`].
    pub async fn consumer_async(&self, group: &str) -> Result<Consumer> {
        let store = self.store()?;
        resume::check_undeleted(self)?;
        let version = store.node()?.version();
        Consumer::open(store, group, &self.topic(), Some(self.partition()), version, vec![self.inner.clone()]).await
    }
}

impl Consumer {
    async fn open(
        store: &Strandline,
        group: &str,
        topic: &str,
        only: Option<u32>,
        version: u64,
        logs: Vec<strandline::Log>,
    ) -> Result<Consumer> {
        let name = group.to_owned();
        let assigned = logs.clone();
        store.call(|node| async move { Ok(node.register_assignment(&name, assigned).await?) }).await?;
        let mut consumer = Consumer {
            store: store.clone(),
            group: group.to_owned(),
            topic: topic.to_owned(),
            only,
            version,
            listing: Resumable::default(),
            partitions: BTreeMap::new(),
            by_state: BTreeSet::new(),
            claim: store.node()?.claim(group, &logs[0].id().topic, only),
            check_at: Instant::now(),
            reader: Subscription::new(),
            read_size: ReadSize::new(),
            ready: VecDeque::new(),
            buffer: None,
            settling: Resumable::default(),
            output: Output::default(),
            skipping: None,
            read_error: None,
        };
        consumer.add_partitions(&logs);
        // An earlier consumer may have been dropped with a commit in flight.
        for partition in Vec::from_iter(consumer.in_state(State::Paused)) {
            consumer.set_state(partition, State::InDoubt);
        }
        Ok(consumer)
    }

    /// Its group.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.group
    }

    /// Delivers the records since the group's last commit again, as after failing to process them.
    pub fn rewind(&mut self) {
        let mut is_rewound = matches!(self.output, Output::Rewound | Output::Void);
        for partition in self.with_uncommitted() {
            is_rewound |= self.start_over(partition);
        }
        self.output = if is_rewound { Output::Rewound } else { Output::Valid };
    }

    fn position(&mut self, partition: u32) -> &mut Position {
        self.partitions.get_mut(&partition).expect("partitions are never removed")
    }
}
