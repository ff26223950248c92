//! Keyed: whether records without a key are refused to a topic. Compaction keeps one record of each key, so a compacted topic takes none
//! without. Whoever appends is told on his own thread, and mostly by two counts that have not moved.

use crate::id::Topic;
use crate::manifest::PublishedPolicies;
use crate::policy::{Cleanup, Policies};
use arc_swap::ArcSwap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Who keeps the bindings of topics.
#[derive(Debug)]
enum Keeper {
    /// The store.
    Store,
    /// A host, or the store: the host was not asked yet.
    Unknown,
    /// The host, and what applied when it was asked last. Each pass of a sweeper asks it, and nothing is compacted but by a pass.
    Host(Arc<Policies>),
}

/// What decides about the topics of a store.
#[derive(Debug)]
pub(super) struct KeyRules {
    policies: Option<PublishedPolicies>,
    keeper: ArcSwap<Keeper>,
    /// How often the host was asked.
    asked: AtomicU64,
}

impl KeyRules {
    pub(super) fn new(policies: Option<PublishedPolicies>, has_host: bool) -> Arc<KeyRules> {
        let keeper = if has_host { Keeper::Unknown } else { Keeper::Store };
        Arc::new(KeyRules { policies, keeper: ArcSwap::from_pointee(keeper), asked: AtomicU64::new(0) })
    }

    /// The host was asked: this applies where it keeps the bindings. `None` where it leaves them to the store.
    pub(super) fn note_host(&self, said: Option<Arc<Policies>>) {
        self.keeper.store(Arc::new(said.map_or(Keeper::Store, Keeper::Host)));
        // Behind the change: whoever sees the count reads what it counts.
        self.asked.fetch_add(1, Ordering::Release);
    }

    /// How often anything changed that may decide otherwise about a topic.
    fn changes(&self) -> u64 {
        let policies = self.policies.as_ref().map(PublishedPolicies::changes).unwrap_or_default();
        policies + self.asked.load(Ordering::Acquire)
    }

    fn cleanup(&self, topic: &Topic) -> Cleanup {
        let policies = || self.policies.as_ref().map(PublishedPolicies::read).unwrap_or_default();
        match &**self.keeper.load() {
            Keeper::Host(said) => said.cleanup(topic),
            Keeper::Store => policies().cleanup(topic),
            // The global value may not be meant for a topic that the host has bound. A record that is taken by mistake is kept for good,
            // which is better than one that is refused by mistake.
            Keeper::Unknown => {
                let policies = policies();
                if policies.bindings.contains_key(topic) { policies.cleanup(topic) } else { Cleanup::Delete }
            }
        }
    }
}

/// What is known of one topic.
#[derive(Debug)]
pub(super) struct KeyRule {
    rules: Arc<KeyRules>,
    /// How the topic was cleaned when it was looked at last, in the lowest two bits, behind the number of changes there had been.
    known: AtomicU64,
}

impl KeyRule {
    /// Of a topic that was never looked at.
    pub(super) fn new(rules: Arc<KeyRules>) -> Arc<KeyRule> {
        Arc::new(KeyRule { rules, known: AtomicU64::new(u64::MAX) })
    }

    pub(super) fn field_level(&self) -> u32 {
        self.rules.policies.as_ref().map_or(crate::policy::FIELD_LEVEL, |policies| policies.read().levels.fields)
    }

    /// How the topic is compacted, when it is.
    pub(super) fn compaction(&self, topic: &Topic) -> Option<Cleanup> {
        // Before the policies: what changes in between is looked at again the next time.
        let changes = self.rules.changes();
        let known = self.known.load(Ordering::Relaxed);
        let cleanup = Cleanup::ALL.get(known as usize & 3).filter(|_| known >> 2 == changes).copied();
        let cleanup = cleanup.unwrap_or_else(|| {
            let found = self.rules.cleanup(topic);
            self.known.store(changes << 2 | found as u64, Ordering::Relaxed);
            found
        });
        cleanup.compacts().then_some(cleanup)
    }
}
