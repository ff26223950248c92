//! Waits for records on many logs at once.

use super::Follower;
use crate::log::ready_set::{Member, ReadySet};
use crate::log::waiters::Waiter;
use crate::pending::block_until;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// A set of tailing readers ([`Follower`]s), of any stores, that waits until some have records. Idle readers add no
/// cost to a wait.
///
/// ```
/// # use strandline::{Config, Offset, RangeNumber, Record, Store, Subscription, Topic};
/// # let directory = tempfile::tempdir()?;
/// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
/// # let store = Store::open(config)?;
/// # let orders = store.log(&Topic::new("orders")?, RangeNumber::default())?;
/// # let refunds = store.log(&Topic::new("refunds")?, RangeNumber::default())?;
/// # let mut batch = orders.batch();
/// # batch.push(&Record { value: Some(b"tide"), ..Record::default() })?;
/// let mut subscription = Subscription::new();
/// subscription.insert("orders", orders.follower(Offset(0)));
/// subscription.insert("refunds", refunds.follower(Offset(0)));
/// orders.append_blocking(batch.build()?)?;
/// # strandline::pending::block_on(async {
/// for name in subscription.ready().await {
///     let read = subscription.get_mut(&name).expect("a member").next_available(64 << 10).await?;
///     assert_eq!((name, read.next), ("orders", Offset(1)));
/// }
/// # Ok::<(), strandline::ReadError>(()) })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Subscription<K> {
    indexes: HashMap<K, usize>,
    slots: Vec<Slot<K>>,
    vacant: Vec<usize>,
    /// The slots that the next wait checks. All others are registered with their log, or are in `ready_set`.
    candidates: Vec<usize>,
    ready_set: Arc<ReadySet>,
}

#[derive(Debug)]
struct Slot<K> {
    member: Option<(K, Follower)>,
    waiter: Arc<Member>,
    is_candidate: bool,
}

impl<K> Default for Subscription<K> {
    fn default() -> Self {
        Subscription {
            indexes: HashMap::new(),
            slots: Vec::new(),
            vacant: Vec::new(),
            candidates: Vec::new(),
            ready_set: Arc::default(),
        }
    }
}

impl<K: Clone + Eq + Hash> Subscription<K> {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a follower, and returns the one that had this key.
    pub fn insert(&mut self, key: K, follower: Follower) -> Option<Follower> {
        let replaced = self.remove(&key);
        let index = self.vacant.pop().unwrap_or(self.slots.len());
        if index == self.slots.len() {
            let waiter = Arc::new(Member { index, set: self.ready_set.clone() });
            self.slots.push(Slot { member: None, waiter, is_candidate: false });
        }
        self.indexes.insert(key.clone(), index);
        self.add_candidate(index).member = Some((key, follower));
        replaced
    }

    /// Takes a follower out of the set.
    pub fn remove(&mut self, key: &K) -> Option<Follower> {
        let index = self.indexes.remove(key)?;
        self.vacant.push(index);
        self.slots[index].member.take().map(|(_, follower)| follower)
    }

    /// A follower, to read or seek.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut Follower> {
        self.add_candidate(*self.indexes.get(key)?).member.as_mut().map(|(_, follower)| follower)
    }

    /// Waits for the keys of the followers that have records or an error to read. Cancel-safe.
    ///
    /// A key is returned until its follower has reached the end, so seek or remove one that fails. Its read can still
    /// be empty, as after a truncation: use [`Follower::next_available`]. A log whose drive is offline is not
    /// ready. An empty set waits forever.
    pub async fn ready(&mut self) -> Vec<K> {
        std::future::poll_fn(|context| self.poll_ready(context)).await
    }

    /// The blocking form of [`Subscription::ready`]. Returns no keys if `timeout` passes first.
    pub fn ready_blocking(&mut self, timeout: Option<Duration>) -> Vec<K> {
        block_until(self.ready(), timeout.and_then(|timeout| Instant::now().checked_add(timeout))).unwrap_or_default()
    }

    fn poll_ready(&mut self, context: &Context<'_>) -> Poll<Vec<K>> {
        let mut changed = self.ready_set.take(context.waker().clone());
        changed.sort_unstable(); // Logs change in no useful order.
        for index in changed {
            self.add_candidate(index);
        }
        let mut ready = Vec::new();
        self.candidates.retain(|index| {
            let Slot { member, waiter, is_candidate } = &mut self.slots[*index];
            let waiter = || Waiter::Member(waiter.clone());
            let key = member
                .as_mut()
                .and_then(|(key, follower)| follower.ready_or_register(waiter).is_ready().then(|| key.clone()));
            *is_candidate = key.is_some();
            ready.extend(key);
            *is_candidate
        });
        if ready.is_empty() { Poll::Pending } else { Poll::Ready(ready) }
    }

    fn add_candidate(&mut self, index: usize) -> &mut Slot<K> {
        let slot = &mut self.slots[index];
        if !std::mem::replace(&mut slot.is_candidate, true) {
            self.candidates.push(index);
        }
        slot
    }
}
