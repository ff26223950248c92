//! Gives each partition one reader for each consumer group, and tells that reader what changes under it.

use antidote::Mutex;
use futures_util::task::AtomicWaker;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};
use strandline::{Log, Topic};

/// Why a reader has to look at its position in a partition again. A later variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Move {
    /// The partition has begun to lead.
    Promotion,
    /// Something else has committed for the group.
    Commit,
    /// The group has to continue at its commit, even if that is the same as before.
    Reset,
}

/// Why a reader must stop permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// A newer reader has claimed one of its partitions.
    Fenced,
    /// Its group was removed from the topic.
    GroupDeleted,
}

/// What has changed since a reader last asked.
#[derive(Debug, Default)]
pub struct News {
    /// By partition.
    pub moves: BTreeMap<u32, Move>,
    /// The topic may have other partitions, or be deleted.
    pub has_topic_changed: bool,
}

/// A reader's hold on a group's partitions. Dropping it releases them.
#[derive(Debug, Default)]
pub struct Claim {
    group: String,
    /// `None` stands for all partitions.
    only: Option<u32>,
    ending: OnceLock<Ending>,
    has_news: AtomicBool,
    news: Mutex<News>,
    waker: AtomicWaker,
}

impl Claim {
    /// Why the reader must stop, if it must.
    #[inline]
    pub fn ending(&self) -> Option<Ending> {
        self.ending.get().copied()
    }

    /// Takes the news, if there is any.
    #[inline]
    pub fn take_news(&self) -> Option<News> {
        let has_news = self.has_news.load(Ordering::Acquire) && self.has_news.swap(false, Ordering::AcqRel);
        has_news.then(|| std::mem::take(&mut *self.news.lock()))
    }

    /// Ready while there is news or an ending.
    pub fn poll_news(&self, context: &Context<'_>) -> Poll<()> {
        self.waker.register(context.waker());
        if self.has_news.load(Ordering::Acquire) || self.ending().is_some() { Poll::Ready(()) } else { Poll::Pending }
    }

    fn covers(&self, partition: Option<u32>) -> bool {
        self.only.zip(partition).is_none_or(|(own, other)| own == other)
    }

    fn report(&self, edit: impl FnOnce(&mut News)) {
        edit(&mut self.news.lock());
        self.has_news.store(true, Ordering::Release);
        self.waker.wake();
    }

    fn end(&self, ending: Ending) {
        _ = self.ending.set(ending);
        self.waker.wake();
    }
}

/// The claims of a topic, by their only partition.
type TopicClaims = BTreeMap<Option<u32>, Vec<Weak<Claim>>>;

/// The claims of a node. No reader is woken while they are locked.
#[derive(Debug, Default)]
pub(super) struct Claims(Mutex<HashMap<Topic, TopicClaims>>);

/// The claims that include `partition`, or all of them.
fn covering(claims: &TopicClaims, partition: Option<u32>) -> Vec<Arc<Claim>> {
    let lists = match partition {
        Some(_) => Vec::from_iter(claims.get(&None).into_iter().chain(claims.get(&partition))),
        None => Vec::from_iter(claims.values()),
    };
    lists.into_iter().flatten().filter_map(Weak::upgrade).collect()
}

fn is_live(claim: &Weak<Claim>) -> bool {
    claim.strong_count() > 0
}

impl Claims {
    /// Fences the group's earlier readers of these partitions.
    pub(crate) fn add(&self, group: &str, topic: &Topic, only: Option<u32>) -> Arc<Claim> {
        let claim = Arc::new(Claim { group: group.to_owned(), only, ..Claim::default() });
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|_, claims| claims.values().flatten().any(is_live));
        }
        let claims = all.entry(topic.clone()).or_default();
        let earlier = covering(claims, only);
        let list = claims.entry(only).or_default();
        list.retain(is_live);
        list.push(Arc::downgrade(&claim));
        drop(all);
        for earlier in earlier.iter().filter(|earlier| earlier.group == group) {
            assert!(earlier.covers(only), "only a reader of the same partition is fenced");
            earlier.end(Ending::Fenced);
        }
        claim
    }

    fn of(&self, topic: &Topic, partition: Option<u32>) -> Vec<Arc<Claim>> {
        self.0.lock().get(topic).map(|claims| covering(claims, partition)).unwrap_or_default()
    }

    /// Reports a move to the reader of one group, or to those of all.
    pub(crate) fn note_move(&self, group: Option<&str>, log: &Log, new: Move) {
        let partition = log.id().partition.get();
        for claim in self.of(&log.id().topic, Some(partition)) {
            if group.is_none_or(|group| group == claim.group) {
                claim.report(|news| {
                    let known = news.moves.entry(partition).or_insert(new);
                    *known = new.max(*known);
                });
            }
        }
    }

    /// Call it once a listing shows the change.
    pub(crate) fn note_topic(&self, topic: &Topic) {
        for claim in self.of(topic, None) {
            claim.report(|news| news.has_topic_changed = true);
        }
    }

    /// Call it before the offsets are deleted, so that no reader starts over.
    pub(crate) fn note_deletion(&self, group: &str, topic: &Topic, partition: Option<u32>) {
        for claim in self.of(topic, partition).iter().filter(|claim| claim.group == group) {
            claim.end(Ending::GroupDeleted);
        }
    }

    pub(crate) fn topics(&self) -> Vec<Topic> {
        self.0.lock().keys().cloned().collect()
    }
}
