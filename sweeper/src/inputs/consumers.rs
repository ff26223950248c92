//! How far the consumer groups have read the logs with retention by consumption. The store's node knows that.

use crate::sync::lock;
use futures_channel::oneshot;
use futures_util::future::{FutureExt, Shared};
use std::fmt;
use std::sync::{Arc, Mutex, Weak};
use strandline::{LogId, Offset, Store};

/// What the rest of a log waits for.
#[derive(Clone, Debug, Default)]
pub(crate) enum Holder {
    #[default]
    Unknown,
    NoGroup,
    Group(String),
    Replicas,
    Leader,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Unknown => f.write_str("consumer offsets that are unknown"),
            Holder::NoGroup => f.write_str("consumer groups, and the topic has none"),
            Holder::Group(group) => write!(f, "consumer group {group:?}"),
            Holder::Replicas => f.write_str("consumer offsets to reach the replicas"),
            Holder::Leader => f.write_str("consumer groups on its leader"),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Consumed {
    /// Every group has committed at least this offset.
    pub end: Offset,
    pub holder: Holder,
}

pub(crate) trait Consumers: Send + Sync {
    /// One result for each of a store's `logs`, which are in order. For a pass, it may wait briefly for replicas.
    fn consumed(&self, store: &Store, logs: &[&LogId], is_pass: bool) -> Vec<Consumed>;
}

/// A pass holds this from before it reads the offsets until it has acted on them.
pub(crate) type PassGuard = oneshot::Sender<()>;

/// Kept by the store.
#[derive(Default)]
pub(crate) struct ConsumerLink {
    node: Mutex<Option<Weak<dyn Consumers>>>,
    passes: Mutex<Vec<Shared<oneshot::Receiver<()>>>>,
}

impl ConsumerLink {
    pub fn of(store: &Store) -> Arc<ConsumerLink> {
        store.consumer_link()
    }

    pub fn attach(&self, node: Weak<dyn Consumers>) {
        *lock(&self.node) = Some(node);
    }

    pub fn consumed(&self, store: &Store, logs: &[&LogId], is_pass: bool) -> Vec<Consumed> {
        let node = lock(&self.node).as_ref().and_then(Weak::upgrade);
        node.map_or_else(|| vec![Consumed::default(); logs.len()], |node| node.consumed(store, logs, is_pass))
    }

    pub fn begin_pass(&self) -> PassGuard {
        let (guard, ended) = oneshot::channel();
        let mut passes = lock(&self.passes);
        passes.retain(|pass| pass.clone().now_or_never().is_none());
        passes.push(ended.shared());
        guard
    }

    /// Waits for the passes that may not have seen a commit.
    pub async fn await_passes(&self) {
        let passes = lock(&self.passes).clone();
        for pass in passes {
            let _ended = pass.await;
        }
    }
}
