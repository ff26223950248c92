//! Decides whether a topic rejects records without a key, as compacted topics do. The check runs on the appending
//! thread, and usually only compares two change counters with a cached value.

use crate::id::Topic;
use crate::manifest::PublishedPolicies;
use crate::policy::{Cleanup, Policies};
use arc_swap::ArcSwap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The owner of the topic-to-policy bindings.
#[derive(Debug)]
enum BindingOwner {
    Store,
    /// The application has not been queried yet, so the owner may be either.
    Unknown,
    /// The application, with the policies from the last query. Each sweeper pass queries it, and only passes compact.
    Host(Arc<Policies>),
}

/// The store-wide inputs of the check.
#[derive(Debug)]
pub(super) struct KeyRules {
    policies: Option<PublishedPolicies>,
    keeper: ArcSwap<BindingOwner>,
    /// How often the application was queried.
    host_queries: AtomicU64,
}

impl KeyRules {
    pub(super) fn new(policies: Option<PublishedPolicies>, has_host: bool) -> Arc<KeyRules> {
        let keeper = if has_host { BindingOwner::Unknown } else { BindingOwner::Store };
        Arc::new(KeyRules { policies, keeper: ArcSwap::from_pointee(keeper), host_queries: AtomicU64::new(0) })
    }

    /// Records the application's bindings, or `None` if it leaves them to the store.
    pub(super) fn note_host(&self, from_host: Option<Arc<Policies>>) {
        self.keeper.store(Arc::new(from_host.map_or(BindingOwner::Store, BindingOwner::Host)));
        // Incremented after the change, so a thread that sees the new count also sees the change.
        self.host_queries.fetch_add(1, Ordering::Release);
    }

    /// Counts the changes that may affect a topic's cleanup policy.
    fn changes(&self) -> u64 {
        let policies = self.policies.as_ref().map(PublishedPolicies::changes).unwrap_or_default();
        policies + self.host_queries.load(Ordering::Acquire)
    }

    fn cleanup(&self, topic: &Topic) -> Cleanup {
        let policies = || self.policies.as_ref().map(PublishedPolicies::read).unwrap_or_default();
        match &**self.keeper.load() {
            BindingOwner::Host(from_host) => from_host.cleanup(topic),
            BindingOwner::Store => policies().cleanup(topic),
            // The application may have bound the topic, so the global value may not apply. Accepting a record by
            // mistake only keeps it forever, which is better than rejecting one by mistake.
            BindingOwner::Unknown => {
                let policies = policies();
                if policies.bindings.contains_key(topic) { policies.cleanup(topic) } else { Cleanup::Delete }
            }
        }
    }
}

/// The cached cleanup policy of one topic.
#[derive(Debug)]
pub(super) struct KeyRule {
    rules: Arc<KeyRules>,
    /// The policy in the lowest two bits, and above them the change count at which it was read.
    known: AtomicU64,
}

impl KeyRule {
    pub(super) fn new(rules: Arc<KeyRules>) -> Arc<KeyRule> {
        Arc::new(KeyRule { rules, known: AtomicU64::new(u64::MAX) })
    }

    /// The topic's cleanup policy, if it includes compaction.
    pub(super) fn compaction(&self, topic: &Topic) -> Option<Cleanup> {
        // Read before the policies, so that a change in between invalidates the cached value.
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
