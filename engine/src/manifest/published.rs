//! Publishes immutable snapshots of the policies. An edit reuses a snapshot that its readers have dropped, so that its
//! cost does not grow with the number of policies.

use super::changes::TopicChanges;
use crate::format::manifest::{Edit, PolicyEdit};
use crate::id::Topic;
use crate::policy::{POLICIES_MAX, Policies, PolicyName, RETENTION_HOLD};
use antidote::{Mutex, MutexGuard};
use arc_swap::ArcSwap;
use std::collections::VecDeque;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// How many old snapshots are kept for reuse. A caller may hold one across several edits.
const RETIRED_MAX: usize = 3;
/// An old snapshot that has missed more edits than this is dropped.
const BEHIND_MAX: usize = 1_024;

const HISTORY_MAX: usize = 64;

type Index = HashMap<PolicyName, BTreeSet<Topic>>;

/// The durable policies, for readers on any thread.
#[derive(Clone, Debug, Default)]
pub struct PublishedPolicies(Arc<Published>);

#[derive(Debug, Default)]
struct Published {
    policies: ArcSwap<Policies>,
    changes: AtomicU64,
    group_markers: AtomicUsize,
    topics: TopicChanges,
    /// The topics that are bound to each policy.
    index: Mutex<Index>,
    /// For the last few snapshots that were replaced: their address, and what the next one changed.
    history: Mutex<VecDeque<(usize, Vec<Key>)>>,
}

impl PublishedPolicies {
    /// All policies at one moment.
    #[must_use]
    pub fn read(&self) -> Arc<Policies> {
        self.0.policies.load_full()
    }

    /// How often they changed since the store was opened.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.0.changes.load(Ordering::Acquire)
    }

    /// The most definitions that `policies`, a recent snapshot, may have.
    pub(crate) fn limit(&self, policies: &Policies) -> usize {
        POLICIES_MAX + policies.bindings.len() + self.0.group_markers.load(Ordering::Relaxed)
    }

    /// Notifies readers that a recovery may have changed anything.
    pub(crate) fn note_recovery(&self) {
        self.0.topics.note(None);
        self.0.changes.fetch_add(1, Ordering::Release);
    }

    /// The topics whose settings have changed.
    pub fn topics(&self) -> &TopicChanges {
        &self.0.topics
    }

    /// As [`Policies::bound_to`], without visiting other bindings.
    pub fn bound_to(&self, name: &PolicyName) -> Vec<Topic> {
        self.index().get(name).into_iter().flatten().cloned().collect()
    }

    /// The definitions and bindings that may have changed since `old` was replaced, if that is still known.
    pub(crate) fn edited_since(&self, old: &Arc<Policies>) -> Option<(Vec<PolicyName>, Vec<Topic>)> {
        let history = self.history();
        // No later snapshot has this address, since the caller still holds it.
        let first = history.iter().rposition(|(address, _)| *address == Arc::as_ptr(old).addr())?;
        let mut definitions = Vec::new();
        let mut bindings = Vec::new();
        for key in history.range(first..).flat_map(|(_, keys)| keys) {
            match key {
                Key::Definition(name) => definitions.push(name.clone()),
                Key::Binding(topic) => bindings.push(topic.clone()),
                Key::Global => {}
            }
        }
        Some((definitions, bindings))
    }

    fn history(&self) -> MutexGuard<'_, VecDeque<(usize, Vec<Key>)>> {
        self.0.history.lock()
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        self.0.index.lock()
    }
}

/// What an edit may change.
#[derive(Clone, Debug)]
enum Key {
    Definition(PolicyName),
    Binding(Topic),
    Global,
}

impl Key {
    fn of(edit: &Edit, policies: &Policies) -> Option<Key> {
        Some(match edit {
            Edit::Policy(PolicyEdit::Defined { name, .. } | PolicyEdit::Deleted { name }) => {
                Key::Definition(name.clone())
            }
            Edit::Policy(PolicyEdit::Bound { topic, .. } | PolicyEdit::Unbound { topic }) => {
                Key::Binding(topic.clone())
            }
            Edit::Policy(PolicyEdit::Global { .. } | PolicyEdit::Finalized { .. }) => Key::Global,
            Edit::LogDeleted { log } if policies.bindings.contains_key(&log.topic) => Key::Binding(log.topic.clone()),
            _ => return None,
        })
    }

    fn copy(self, from: &Policies, to: &mut Policies) {
        fn entry<K: Ord, V: Clone>(key: K, from: &BTreeMap<K, V>, to: &mut BTreeMap<K, V>) {
            match from.get(&key) {
                Some(value) => to.insert(key, value.clone()),
                None => to.remove(&key),
            };
        }
        match self {
            Key::Definition(name) => entry(name, &from.definitions, &mut to.definitions),
            Key::Binding(topic) => entry(topic, &from.bindings, &mut to.bindings),
            Key::Global => {
                to.global = from.global.clone();
                to.levels = from.levels;
            }
        }
    }
}

/// The manifest's side of [`PublishedPolicies`].
#[derive(Debug)]
pub(super) struct Publisher {
    pub published: PublishedPolicies,
    /// What was edited since the last published snapshot.
    edited: Vec<Key>,
    /// Earlier snapshots, oldest first, with what was edited since each.
    retired: Vec<(Arc<Policies>, Vec<Key>)>,
}

impl Publisher {
    pub(crate) fn new(policies: Arc<Policies>) -> Publisher {
        let mut index = Index::new();
        for (topic, name) in &policies.bindings {
            index.entry(name.clone()).or_default().insert(topic.clone());
        }
        let group_markers = policies.definitions.keys().filter(|name| name.is_group_marker()).count().into();
        let published = Published {
            policies: ArcSwap::new(policies),
            group_markers,
            index: Mutex::new(index),
            ..Published::default()
        };
        Publisher { published: PublishedPolicies(Arc::new(published)), edited: Vec::new(), retired: Vec::new() }
    }

    pub(crate) fn move_to(&mut self, readers: PublishedPolicies) {
        *readers.index() = std::mem::take(&mut self.published.index());
        readers.history().clear();
        readers.0.group_markers.store(self.published.0.group_markers.load(Ordering::Relaxed), Ordering::Relaxed);
        readers.0.policies.store(self.published.read());
        self.published = readers;
    }

    /// Call this before applying `entries` to `policies`. It replaces `policies` with an equal value that is not
    /// shared.
    pub(crate) fn prepare(&mut self, policies: &mut Arc<Policies>, entries: &[Edit]) {
        let is_published = self.edited.is_empty();
        self.edited.extend(entries.iter().filter_map(|entry| Key::of(entry, policies)));
        if is_published
            && !self.edited.is_empty()
            && let Some(unused) = self.retired.iter().position(|(old, _)| Arc::strong_count(old) == 1)
        {
            let (mut old, behind) = self.retired.remove(unused);
            behind.into_iter().for_each(|key| key.copy(policies, Arc::make_mut(&mut old)));
            if strandline_disk::DEBUG_CHECKS {
                assert!(old.bindings.len() > 64 || old == *policies, "an edit was not announced");
            }
            *policies = old;
        }
    }

    /// Call this once the edits are durable.
    pub(crate) fn publish(&mut self, policies: &Arc<Policies>) {
        let shared = &self.published.0;
        let mut edited = std::mem::take(&mut self.edited);
        if Arc::ptr_eq(&shared.policies.load(), policies) {
            return;
        }
        // Locked first, so that a reader of the new snapshot finds its edits.
        let mut history = self.published.history();
        let old = shared.policies.swap(policies.clone());
        if history.len() == HISTORY_MAX {
            history.pop_front();
        }
        history.push_back((Arc::as_ptr(&old).addr(), edited.clone()));
        drop(history);
        edited.retain(
            |key| !matches!(key, Key::Binding(topic) if old.bindings.get(topic) == policies.bindings.get(topic)),
        );
        let mut index = self.published.index();
        let mut markers = BTreeSet::new();
        let mut has_changed = false;
        for key in &edited {
            match key {
                Key::Definition(name) if name.is_group_marker() => {
                    markers.insert(name);
                    continue;
                }
                Key::Binding(topic) => {
                    rebind(&mut index, topic, old.bindings.get(topic), policies.bindings.get(topic));
                    shared.topics.note(Some(topic));
                }
                Key::Definition(name) if name.as_str() != RETENTION_HOLD => {
                    index.get(name).into_iter().flatten().for_each(|topic| shared.topics.note(Some(topic)));
                }
                _ => shared.topics.note(None),
            }
            has_changed = true;
        }
        let defined = |all: &Policies| markers.iter().filter(|name| all.definitions.contains_key(**name)).count();
        shared.group_markers.fetch_add(defined(policies), Ordering::Relaxed);
        shared.group_markers.fetch_sub(defined(&old), Ordering::Relaxed);
        // Incremented last, so a thread that sees the new count also sees the changes.
        shared.changes.fetch_add(u64::from(has_changed), Ordering::Release);
        if self.retired.len() == RETIRED_MAX {
            self.retired.remove(0);
        }
        self.retired.push((old, Vec::new()));
        self.retired.retain_mut(|(_, behind)| {
            behind.extend_from_slice(&edited);
            behind.len() <= BEHIND_MAX
        });
    }
}

fn rebind(index: &mut Index, topic: &Topic, from: Option<&PolicyName>, to: Option<&PolicyName>) {
    if let Some(from) = from
        && index.get_mut(from).is_some_and(|topics| topics.remove(topic) && topics.is_empty())
    {
        index.remove(from);
    }
    if let Some(to) = to {
        index.entry(to.clone()).or_default().insert(topic.clone());
    }
}
