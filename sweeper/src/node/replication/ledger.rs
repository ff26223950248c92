//! A leader's record of the atomic writes that are unfinished in one partition.

use super::rules::writes::{Link, Share, Stage};
use crate::node::clock;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};
use strandline::Offset;

pub(super) struct Entry {
    pub share: Share,
    /// The log's commit count once this stage was stored.
    pub commits: u64,
    added_at: Instant,
    /// Tells the write's caller that it was released.
    is_released: Arc<AtomicBool>,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// In the order of their sequence numbers.
    entries: VecDeque<Entry>,
    last_sequence: u64,
    /// The first commit that each group has lost to a release, until the group commits without skipping its input.
    pub lost_commits: HashMap<String, i64>,
}

impl Ledger {
    pub(crate) fn new(shares: Vec<Share>, last_released: u64, commits: u64) -> Ledger {
        let last_sequence = shares.last().map_or(0, |last| last.link.sequence).max(last_released);
        let entries = shares
            .into_iter()
            .map(|share| Entry { share, commits, added_at: clock::now(), is_released: Arc::default() })
            .collect();
        Ledger { entries, last_sequence, lost_commits: HashMap::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn shares(&self) -> impl DoubleEndedIterator<Item = &Share> {
        self.entries.iter().map(|entry| &entry.share)
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.last_sequence + 1
    }

    pub(crate) fn add(&mut self, link: Arc<Link>, is_released: Arc<AtomicBool>) {
        assert_eq!(link.sequence, self.next_sequence(), "only the thread of atomic writes adds links");
        self.last_sequence = link.sequence;
        let share = Share { link, stage: Stage::Writing, is_present: true, is_replicated: false };
        self.entries.push_back(Entry { share, commits: u64::MAX, added_at: clock::now(), is_released });
    }

    /// Moves a link to a stage that was stored by the count `commits`. Without one, it forgets the link.
    pub(crate) fn advance(&mut self, link: &Link, stage: Option<Stage>, commits: u64) {
        let from = self.entries.partition_point(|entry| entry.share.link.sequence < link.sequence);
        let found = self.entries.range(from..).position(|entry| entry.share.link.write == link.write);
        let index = from + found.expect("a link stays until it is advanced");
        let entry = &mut self.entries[index];
        match (entry.share.stage, stage) {
            (Stage::InDoubt | Stage::Decided, None) => {
                self.entries.remove(index);
                return;
            }
            (Stage::Pending, Some(Stage::Released)) => {
                entry.is_released.store(true, SeqCst);
                for (group, offset) in link.commits() {
                    self.lost_commits.entry(group.clone()).or_insert(offset);
                }
                entry.share.stage = Stage::Released;
            }
            (Stage::Writing, Some(next @ (Stage::InDoubt | Stage::Pending)))
            | (Stage::InDoubt, Some(next @ Stage::Pending))
            | (Stage::Pending, Some(next @ Stage::Decided)) => entry.share.stage = next,
            (old, new) => panic!("a link cannot go from {old:?} to {new:?}"),
        }
        entry.commits = commits;
        entry.share.is_replicated = false;
    }

    /// Updates what the in-sync set has. Returns whether it has anything new.
    pub(crate) fn note_replicated(&mut self, has: impl Fn(&Entry) -> bool) -> bool {
        let mut has_news = false;
        self.entries.retain_mut(|entry| {
            let is_replicated = !entry.share.stage.is_unstored() && has(entry);
            has_news |= is_replicated && !entry.share.is_replicated;
            entry.share.is_replicated = is_replicated;
            !is_replicated || entry.share.stage != Stage::Released
        });
        has_news
    }

    /// The links that an in-sync replica may have as pending, or lack.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = &Link> {
        self.shares().filter(|share| share.stage != Stage::Decided || !share.is_replicated).map(|share| &*share.link)
    }

    /// For how long the oldest undecided write has waited.
    pub(crate) fn wait_time(&self, now: Instant) -> Duration {
        let oldest = self.entries.iter().find(|entry| entry.share.stage != Stage::Decided);
        oldest.map_or(Duration::ZERO, |entry| now - entry.added_at)
    }

    /// The offset that the high watermark must not pass.
    pub(crate) fn readable_end(&self) -> Offset {
        Offset(self.unsettled().filter(|link| link.appends()).map(|link| link.first).min().unwrap_or(u64::MAX))
    }

    /// The end of the records whose links can be sent before them.
    pub(crate) fn linked_end(&self) -> Offset {
        let unstored = self.shares().filter(|share| share.stage.is_unstored() && share.link.appends());
        Offset(unstored.map(|share| share.link.first).min().unwrap_or(u64::MAX))
    }

    /// The last link with a commit of the group that has yet to take effect.
    pub(crate) fn last_commit(&self, group: &str) -> Option<&Link> {
        let open = self.shares().filter(|share| !matches!(share.stage, Stage::Decided | Stage::Released));
        open.map(|share| &*share.link).rfind(|link| link.commit_of(group).is_some())
    }

    /// The sequence number of the last unsettled link that may commit for the group. One that was stored as decided no
    /// longer names its groups.
    pub(crate) fn last_unsettled_commit(&self, group: &str) -> Option<u64> {
        self.unsettled().filter(|link| link.decided || link.commit_of(group).is_some()).map(|link| link.sequence).max()
    }

    /// Whether a commit does not skip the input of a write that was released. `None` stands for one that is known to
    /// continue from the stored offset.
    pub(crate) fn admit_commit(&mut self, group: &str, offset: Option<i64>) -> bool {
        let skips = self.lost_commits.get(group).is_some_and(|lost| offset > Some(*lost));
        if !skips {
            self.lost_commits.remove(group);
        }
        !skips
    }
}
