//! What only a store's node knows: how far the groups have read its queues, and which partitions it leads.

use crate::passes::decide::Consumed;
use antidote::Mutex;
use futures_channel::oneshot;
use futures_util::future::{FutureExt, Shared};
use std::sync::{Arc, Weak};
use strandline::{LogId, RangeNumber, Store, Topic};

/// What logs are read for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A pass that deletes, at this time. It may wait briefly for replicas.
    Pass(u64),
    Report,
    /// Like a report, but a partition that last led is taken to lead again.
    Preview,
}

/// Whether this node's policy may delete from a partition that has a role.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Leadership {
    Leads,
    /// It leads, but its predecessor's policy kept more.
    Outdated,
    /// Its leader moves its start, and has the same policy, so it may compact.
    Follows,
    /// The leader may be another node, with another policy.
    #[default]
    Unknown,
}

pub(crate) trait NodeState: Send + Sync {
    /// One result for each of a store's `logs`, which are in order.
    fn consumed(&self, store: &Store, logs: &[&LogId], purpose: Purpose) -> Vec<Consumed>;

    fn leadership(&self, store: &Store, log: &LogId) -> Leadership;

    /// A topic's last partition on any drive. `None` if the node has only this store, or lacks the topic.
    fn last_partition(&self, topic: &Topic) -> Option<RangeNumber>;
}

/// A pass holds this from before it reads the offsets until it has acted on them.
pub(crate) type PassGuard = oneshot::Sender<()>;

/// Kept by the store.
#[derive(Default)]
pub(crate) struct NodeLink {
    node: Mutex<Option<Weak<dyn NodeState>>>,
    passes: Mutex<Vec<Shared<oneshot::Receiver<()>>>>,
    /// Held while a pass or a commit moves the starts of logs, so that each deletion is counted once.
    pub deleting: Mutex<()>,
}

impl NodeLink {
    pub(crate) fn of(store: &Store) -> Arc<NodeLink> {
        store.consumer_link()
    }

    pub(crate) fn attach(&self, node: Weak<dyn NodeState>) {
        *self.node.lock() = Some(node);
    }

    pub(crate) fn consumed(&self, store: &Store, logs: &[&LogId], purpose: Purpose) -> Vec<Consumed> {
        let node = self.node.lock().as_ref().and_then(Weak::upgrade);
        node.map_or_else(|| vec![Consumed::default(); logs.len()], |node| node.consumed(store, logs, purpose))
    }

    pub(crate) fn leadership(&self, store: &Store, log: &LogId) -> Leadership {
        let node = self.node.lock().as_ref().and_then(Weak::upgrade);
        node.map(|node| node.leadership(store, log)).unwrap_or_default()
    }

    pub(crate) fn last_partition(&self, topic: &Topic) -> Option<RangeNumber> {
        let node = self.node.lock().as_ref().and_then(Weak::upgrade);
        node?.last_partition(topic)
    }

    pub(crate) fn begin_pass(&self) -> PassGuard {
        let (guard, ended) = oneshot::channel();
        let mut passes = self.passes.lock();
        passes.retain(|pass| pass.clone().now_or_never().is_none());
        passes.push(ended.shared());
        guard
    }

    /// Waits for the passes that may not have seen a commit.
    pub(crate) async fn await_passes(&self) {
        let passes = self.passes.lock().clone();
        for pass in passes {
            let _ended = pass.await;
        }
    }
}
