//! The in-memory index of all groups that share a log. Opening replays the log into it, and every later record is
//! applied in log order. It does no I/O.

use crate::note::{Note, RecordContents};
use crate::sizes::Sizes;
use crate::state::{GroupState, Run};
use openraft::NodeId;
use std::collections::BTreeMap;
use strandline::Offset;

/// Obsolete records are tolerated up to this multiple of the live entries.
const SPAN_TIMES: u64 = 4;

/// The log is trimmed after this many bytes of entries were purged, truncated or deleted.
const RELEASED_BYTES_MAX: u64 = 16 << 20;

/// An idle group is rewritten once it keeps more than this many bytes, plus [`SPAN_TIMES`] times the live bytes, from
/// being trimmed.
const SPAN_BYTES_MIN: u64 = 64 << 20;

/// The thresholds for trimming the shared log.
#[derive(Clone, Copy, Debug)]
pub struct TrimThresholds {
    /// The number of records between attempts to trim. The store removes only whole segments.
    pub every: u64,
    /// The number of obsolete records that is always tolerated before an idle group is rewritten.
    pub span_min: u64,
}

impl Default for TrimThresholds {
    fn default() -> TrimThresholds {
        TrimThresholds { every: 1 << 14, span_min: 1 << 16 }
    }
}

/// The state of every group in the shared log.
#[derive(Clone, Debug)]
pub(crate) struct GroupIndex<N: NodeId> {
    groups: BTreeMap<u64, GroupState<N>>,
    /// The offset of the next record.
    pub(crate) next: Offset,
    pub(crate) thresholds: TrimThresholds,
    pub(crate) sizes: Sizes,
    /// The count and bytes of the entries that were purged, truncated or deleted since the last trim began.
    pub(crate) released: (u64, u64),
}

impl<N: NodeId> GroupIndex<N> {
    /// Creates an empty index for a log that starts at `next`.
    pub(crate) fn new(next: Offset, thresholds: TrimThresholds) -> GroupIndex<N> {
        GroupIndex { groups: BTreeMap::new(), next, thresholds, sizes: Sizes::default(), released: (0, 0) }
    }

    /// Applies the log's next record to its group.
    pub(crate) fn apply(&mut self, group: u64, contents: RecordContents<N>) {
        let offset = self.next;
        self.next = offset.plus(1);
        let (from, to) = match &contents {
            RecordContents::Note(Note::Summary { purged: Some(purged), .. }) => (0, purged.index + 1),
            RecordContents::Note(Note::Truncated(from)) => (*from, u64::MAX),
            RecordContents::Note(Note::Deleted) => (0, u64::MAX),
            _ => (0, 0),
        };
        if from < to {
            for run in self.with_state(group, |state| state.runs_between(from, to)).unwrap_or_default() {
                self.released = (self.released.0 + run.count, self.released.1 + self.bytes_of(&run));
            }
        }
        match contents {
            RecordContents::Note(Note::Witness) => {}
            RecordContents::Note(Note::Deleted) => drop(self.groups.remove(&group)),
            contents => self.groups.entry(group).or_insert_with(|| GroupState::new(offset)).apply(offset, contents),
        }
    }

    /// A copy of a group's state, which is empty for an unknown group.
    pub(crate) fn state_of(&self, group: u64) -> GroupState<N> {
        self.groups.get(&group).cloned().unwrap_or_else(|| GroupState::new(self.next))
    }

    /// Reads a group's state without copying it.
    pub(crate) fn with_state<T>(&self, group: u64, read: impl FnOnce(&GroupState<N>) -> T) -> Option<T> {
        self.groups.get(&group).map(read)
    }

    /// A group that needs a record before `offset`.
    pub(crate) fn group_before(&self, offset: Offset) -> Option<u64> {
        self.groups.iter().find(|(_, state)| state.start() < offset).map(|(number, _)| *number)
    }

    /// The groups that have stored state.
    pub(crate) fn groups(&self) -> Vec<u64> {
        self.groups.keys().copied().collect()
    }

    /// Nothing before this offset is needed.
    pub(crate) fn start(&self) -> Offset {
        self.groups.values().map(GroupState::start).fold(self.next, Offset::min)
    }

    fn bytes_of(&self, run: &Run<N>) -> u64 {
        self.sizes.between(run.offset, run.offset.plus(run.count))
    }

    /// Whether a trim is worthwhile, by the count or the bytes of the released entries.
    pub(crate) fn has_released_enough(&self) -> bool {
        self.released.0 >= self.thresholds.every || self.released.1 >= RELEASED_BYTES_MAX
    }

    /// The bytes of all live entries.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.groups.values().flat_map(|state| state.runs_between(0, u64::MAX)).map(|run| self.bytes_of(&run)).sum()
    }

    /// Like [`GroupIndex::group_to_rewrite_by_count`], by bytes.
    pub(crate) fn group_to_rewrite_by_bytes(&self, needed_bytes: u64) -> Option<u64> {
        let (number, oldest) = self.groups.iter().min_by_key(|(_, state)| state.start())?;
        (self.sizes.between(oldest.start(), self.next) > SPAN_BYTES_MIN + SPAN_TIMES * needed_bytes).then_some(*number)
    }

    /// The group to rewrite because its oldest record keeps too many obsolete records from being trimmed.
    pub(crate) fn group_to_rewrite_by_count(&self) -> Option<u64> {
        let (number, oldest) = self.groups.iter().min_by_key(|(_, state)| state.start())?;
        let needed = self.groups.values().map(GroupState::count).sum::<u64>();
        let span = self.next.since(oldest.start());
        (span > self.thresholds.span_min + SPAN_TIMES * needed).then_some(*number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Run;
    use openraft::{CommittedLeaderId, LogId, Vote};
    use proptest::prelude::*;

    type Id = LogId<u64>;

    fn id(term: u64, index: u64) -> Id {
        LogId::new(CommittedLeaderId::new(term, term % 3), index)
    }

    /// An operation on a group.
    #[derive(Clone, Copy, Debug)]
    enum Op {
        Append(u64),
        Vote,
        Commit(u64),
        Truncate(u64),
        Purge(u64),
        /// Purges beyond the last entry, as when a snapshot is installed.
        Install(u64),
        /// Rewrites the whole group at the end of the log.
        Rewrite,
        Delete,
    }

    fn ops() -> impl Strategy<Value = Vec<(u64, Op)>> {
        let op = prop_oneof![
            6 => (1..6_u64).prop_map(Op::Append),
            2 => Just(Op::Vote),
            2 => (0..9_u64).prop_map(Op::Commit),
            3 => (0..6_u64).prop_map(Op::Truncate),
            2 => (0..9_u64).prop_map(Op::Purge),
            1 => (1..9_u64).prop_map(Op::Install),
            2 => Just(Op::Rewrite),
            1 => Just(Op::Delete),
        ];
        proptest::collection::vec((0..3_u64, op), 1..60)
    }

    /// The expected state of a group.
    #[derive(Clone, Debug, Default, PartialEq)]
    struct Model {
        entries: BTreeMap<u64, Id>,
        vote: Option<Vote<u64>>,
        committed: Option<Id>,
        purged: Option<Id>,
    }

    impl Model {
        fn apply(&mut self, contents: RecordContents<u64>) {
            match contents {
                RecordContents::Entry(id) => drop(self.entries.insert(id.index, id)),
                RecordContents::Note(Note::Vote(vote)) => self.vote = Some(vote),
                RecordContents::Note(Note::Committed(committed)) => self.committed = committed,
                RecordContents::Note(Note::Truncated(from)) => self.entries.retain(|index, _| *index < from),
                RecordContents::Note(Note::Summary { purged, .. }) => {
                    self.entries.retain(|index, _| purged.is_none_or(|purged| *index > purged.index));
                    self.purged = purged;
                }
                RecordContents::Note(Note::Deleted) => *self = Model::default(),
                RecordContents::Note(Note::Witness) => {}
            }
        }

        fn last(&self) -> Option<Id> {
            self.entries.values().next_back().copied().or(self.purged)
        }
    }

    /// Builds the model from the index, and checks that each entry points to the right record.
    fn model_of(group_index: &GroupIndex<u64>, group: u64, records: &[(u64, RecordContents<u64>)]) -> Model {
        let state = group_index.state_of(group);
        let each = state.runs_between(0, u64::MAX).into_iter().flat_map(Run::entries);
        let entries = each.map(|(offset, id)| match &records[offset.0 as usize] {
            (owner, RecordContents::Entry(stored)) if *owner == group && *stored == id => (id.index, id),
            other => panic!("entry {id} of group {group} is not {other:?}"),
        });
        Model { entries: entries.collect(), vote: state.vote, committed: state.committed, purged: state.purged }
    }

    proptest! {
        /// A crash can end the log after any record, with or without the latest trims of its start.
        #[test]
        fn replay_after_any_crash_matches_the_model(ops in ops()) {
            let (mut group_index, mut models, mut term) = (GroupIndex::new(Offset(0), TrimThresholds::default()), [const { None }; 3], 1);
            let (mut records, mut starts) = (Vec::new(), vec![0]);
            for (group, op) in ops {
                let model: &mut Model = models[group as usize].get_or_insert_default();
                let next = model.last().map_or(0, |last| last.index + 1);
                let back = |by: u64| model.entries.values().rev().nth(by as usize).copied();
                let state = group_index.state_of(group);
                let new: Vec<RecordContents<u64>> = match op {
                    Op::Append(count) => (next..next + count).map(|index| RecordContents::Entry(id(term, index))).collect(),
                    Op::Vote => {
                        term += 1;
                        vec![RecordContents::Note(Note::Vote(Vote::new(term, term % 3)))]
                    }
                    Op::Commit(by) => vec![RecordContents::Note(Note::Committed(back(by)))],
                    Op::Truncate(by) => vec![RecordContents::Note(Note::Truncated(back(by).map_or(next, |id| id.index)))],
                    Op::Purge(by) => back(by).map(|id| RecordContents::Note(state.summary(Some(id)))).into_iter().collect(),
                    Op::Install(by) => vec![RecordContents::Note(state.summary(Some(id(term, next + by))))],
                    Op::Rewrite => {
                        let entries = model.entries.values().copied().map(RecordContents::Entry);
                        entries.chain([RecordContents::Note(state.summary(state.purged))]).collect()
                    }
                    Op::Delete => vec![RecordContents::Note(Note::Deleted)],
                };
                for contents in new {
                    models[group as usize].get_or_insert_default().apply(contents.clone());
                    group_index.apply(group, contents.clone());
                    records.push((group, contents));
                    for start in &starts {
                        let mut found = GroupIndex::new(Offset(*start), TrimThresholds::default());
                        records[*start as usize..].iter().for_each(|(group, contents)| found.apply(*group, contents.clone()));
                        for (group, model) in (0..).zip(&models) {
                            let model = model.clone().unwrap_or_default();
                            prop_assert_eq!(&model_of(&found, group, &records), &model, "group {} from {}", group, start);
                        }
                    }
                    starts.push(group_index.start().0);
                    let oldest = starts.len().saturating_sub(3);
                    starts.drain(..oldest);
                }
            }
        }
    }

    #[test]
    fn an_idle_group_is_rewritten_once_it_holds_back_too_many_records() {
        let mut group_index = GroupIndex::new(Offset(0), TrimThresholds::default());
        group_index.apply(7, RecordContents::Entry(id(1, 0)));
        while group_index.group_to_rewrite_by_count().is_none() {
            group_index.apply(8, RecordContents::Note(Note::Vote(Vote::new(group_index.next.0, 1))));
        }
        let span_min = group_index.thresholds.span_min;
        assert_eq!((group_index.group_to_rewrite_by_count(), group_index.next.0), (Some(7), span_min + SPAN_TIMES + 1));
        let summary =
            |group_index: &GroupIndex<u64>, group| RecordContents::Note(group_index.state_of(group).summary(None));
        group_index.apply(7, RecordContents::Entry(id(1, 0)));
        group_index.apply(7, summary(&group_index, 7));
        assert_eq!((group_index.group_to_rewrite_by_count(), group_index.start()), (Some(8), Offset(1)));
        group_index.apply(8, summary(&group_index, 8));
        assert_eq!((group_index.group_to_rewrite_by_count(), group_index.start().0), (None, span_min + SPAN_TIMES + 1));
    }
}
