//! The in-memory index of all groups that share a log. Opening replays the log into it, and every later record is
//! applied in log order. It does no I/O.

use crate::note::{Note, Said};
use crate::sizes::Sizes;
use crate::state::{Run, State};
use openraft::NodeId;
use std::collections::BTreeMap;
use strandline::Offset;

/// Obsolete records are tolerated up to this multiple of the live entries.
const SPAN_TIMES: u64 = 4;

/// The log is trimmed after this many bytes of entries were purged, truncated or deleted.
const RELEASED_BYTES_MAX: u64 = 16 << 20;

/// An idle group may hold back this many unneeded bytes, plus [`SPAN_TIMES`] the needed ones, before it is rewritten.
const SPAN_BYTES_MIN: u64 = 64 << 20;

/// The thresholds for trimming the shared log.
#[derive(Clone, Copy, Debug)]
pub struct Tidiness {
    /// The number of records between attempts to trim. The store removes only whole segments.
    pub every: u64,
    /// The number of obsolete records that is always tolerated before an idle group is rewritten.
    pub span_min: u64,
}

impl Default for Tidiness {
    fn default() -> Tidiness {
        Tidiness { every: 1 << 14, span_min: 1 << 16 }
    }
}

/// The state of every group in the shared log.
#[derive(Clone, Debug)]
pub(crate) struct Book<N: NodeId> {
    groups: BTreeMap<u64, State<N>>,
    /// The offset of the next record.
    pub(crate) next: Offset,
    pub(crate) tidiness: Tidiness,
    pub(crate) sizes: Sizes,
    /// The count and bytes of the entries that were purged, truncated or deleted since the last trim began.
    pub(crate) released: (u64, u64),
}

impl<N: NodeId> Book<N> {
    /// Creates an empty index for a log that starts at `next`.
    pub(crate) fn new(next: Offset, tidiness: Tidiness) -> Book<N> {
        Book { groups: BTreeMap::new(), next, tidiness, sizes: Sizes::default(), released: (0, 0) }
    }

    /// Applies the log's next record to its group.
    pub(crate) fn hear(&mut self, group: u64, said: Said<N>) {
        let offset = self.next;
        self.next = offset.plus(1);
        let (from, to) = match &said {
            Said::Note(Note::Summary { purged: Some(purged), .. }) => (0, purged.index + 1),
            Said::Note(Note::Truncated(from)) => (*from, u64::MAX),
            Said::Note(Note::Deleted) => (0, u64::MAX),
            _ => (0, 0),
        };
        if from < to {
            for run in self.look(group, |state| state.places(from, to)).unwrap_or_default() {
                self.released = (self.released.0 + run.count, self.released.1 + self.bytes_of(&run));
            }
        }
        match said {
            Said::Note(Note::Witness) => {}
            Said::Note(Note::Deleted) => drop(self.groups.remove(&group)),
            said => self.groups.entry(group).or_insert_with(|| State::new(offset)).hear(offset, said),
        }
    }

    /// A copy of a group's state, which is empty for an unknown group.
    pub(crate) fn of(&self, group: u64) -> State<N> {
        self.groups.get(&group).cloned().unwrap_or_else(|| State::new(self.next))
    }

    /// Reads a group's state without copying it.
    pub(crate) fn look<T>(&self, group: u64, look: impl FnOnce(&State<N>) -> T) -> Option<T> {
        self.groups.get(&group).map(look)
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
        self.groups.values().map(State::start).fold(self.next, Offset::min)
    }

    fn bytes_of(&self, run: &Run<N>) -> u64 {
        self.sizes.between(run.offset, run.offset.plus(run.count))
    }

    /// Whether a trim is worthwhile, by the count or the bytes of the released entries.
    pub(crate) fn has_released_enough(&self) -> bool {
        self.released.0 >= self.tidiness.every || self.released.1 >= RELEASED_BYTES_MAX
    }

    /// The bytes of all live entries.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.groups.values().flat_map(|state| state.places(0, u64::MAX)).map(|run| self.bytes_of(&run)).sum()
    }

    /// Like [`Book::in_the_way`], by bytes.
    pub(crate) fn holds_back_bytes(&self, needed_bytes: u64) -> Option<u64> {
        let (number, oldest) = self.groups.iter().min_by_key(|(_, state)| state.start())?;
        (self.sizes.between(oldest.start(), self.next) > SPAN_BYTES_MIN + SPAN_TIMES * needed_bytes).then_some(*number)
    }

    /// The group to rewrite because its oldest record keeps too many obsolete records from being trimmed.
    pub(crate) fn in_the_way(&self) -> Option<u64> {
        let (number, oldest) = self.groups.iter().min_by_key(|(_, state)| state.start())?;
        let needed = self.groups.values().map(State::count).sum::<u64>();
        let span = self.next.since(oldest.start());
        (span > self.tidiness.span_min + SPAN_TIMES * needed).then_some(*number)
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
    enum Ask {
        Append(u64),
        Vote,
        Commit(u64),
        Truncate(u64),
        Purge(u64),
        /// Purges beyond the last entry, as when a snapshot is installed.
        Install(u64),
        /// Rewrites the whole group at the end of the log.
        Move,
        Delete,
    }

    fn asks() -> impl Strategy<Value = Vec<(u64, Ask)>> {
        let ask = prop_oneof![
            6 => (1..6_u64).prop_map(Ask::Append),
            2 => Just(Ask::Vote),
            2 => (0..9_u64).prop_map(Ask::Commit),
            3 => (0..6_u64).prop_map(Ask::Truncate),
            2 => (0..9_u64).prop_map(Ask::Purge),
            1 => (1..9_u64).prop_map(Ask::Install),
            2 => Just(Ask::Move),
            1 => Just(Ask::Delete),
        ];
        proptest::collection::vec((0..3_u64, ask), 1..60)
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
        fn hear(&mut self, said: Said<u64>) {
            match said {
                Said::Entry(id) => drop(self.entries.insert(id.index, id)),
                Said::Note(Note::Vote(vote)) => self.vote = Some(vote),
                Said::Note(Note::Committed(committed)) => self.committed = committed,
                Said::Note(Note::Truncated(from)) => self.entries.retain(|index, _| *index < from),
                Said::Note(Note::Summary { purged, .. }) => {
                    self.entries.retain(|index, _| purged.is_none_or(|purged| *index > purged.index));
                    self.purged = purged;
                }
                Said::Note(Note::Deleted) => *self = Model::default(),
                Said::Note(Note::Witness) => {}
            }
        }

        fn last(&self) -> Option<Id> {
            self.entries.values().next_back().copied().or(self.purged)
        }
    }

    /// Builds the model from the index, and checks that each entry points to the right record.
    fn told(book: &Book<u64>, group: u64, records: &[(u64, Said<u64>)]) -> Model {
        let state = book.of(group);
        let each = state.places(0, u64::MAX).into_iter().flat_map(Run::entries);
        let entries = each.map(|(offset, id)| match &records[offset.0 as usize] {
            (of, Said::Entry(said)) if *of == group && *said == id => (id.index, id),
            other => panic!("entry {id} of group {group} is not {other:?}"),
        });
        Model { entries: entries.collect(), vote: state.vote, committed: state.committed, purged: state.purged }
    }

    proptest! {
        /// A crash can end the log after any record, with or without the latest trims of its start.
        #[test]
        fn whatever_a_crash_leaves_is_found_as_it_was(asks in asks()) {
            let (mut book, mut models, mut term) = (Book::new(Offset(0), Tidiness::default()), [const { None }; 3], 1);
            let (mut records, mut starts) = (Vec::new(), vec![0]);
            for (group, ask) in asks {
                let model: &mut Model = models[group as usize].get_or_insert_default();
                let next = model.last().map_or(0, |last| last.index + 1);
                let back = |by: u64| model.entries.values().rev().nth(by as usize).copied();
                let state = book.of(group);
                let new: Vec<Said<u64>> = match ask {
                    Ask::Append(count) => (next..next + count).map(|index| Said::Entry(id(term, index))).collect(),
                    Ask::Vote => {
                        term += 1;
                        vec![Said::Note(Note::Vote(Vote::new(term, term % 3)))]
                    }
                    Ask::Commit(by) => vec![Said::Note(Note::Committed(back(by)))],
                    Ask::Truncate(by) => vec![Said::Note(Note::Truncated(back(by).map_or(next, |id| id.index)))],
                    Ask::Purge(by) => back(by).map(|id| Said::Note(state.summary(Some(id)))).into_iter().collect(),
                    Ask::Install(by) => vec![Said::Note(state.summary(Some(id(term, next + by))))],
                    Ask::Move => {
                        let entries = model.entries.values().copied().map(Said::Entry);
                        entries.chain([Said::Note(state.summary(state.purged))]).collect()
                    }
                    Ask::Delete => vec![Said::Note(Note::Deleted)],
                };
                for said in new {
                    models[group as usize].get_or_insert_default().hear(said.clone());
                    book.hear(group, said.clone());
                    records.push((group, said));
                    for start in &starts {
                        let mut found = Book::new(Offset(*start), Tidiness::default());
                        records[*start as usize..].iter().for_each(|(group, said)| found.hear(*group, said.clone()));
                        for (group, model) in (0..).zip(&models) {
                            let model = model.clone().unwrap_or_default();
                            prop_assert_eq!(&told(&found, group, &records), &model, "group {} from {}", group, start);
                        }
                    }
                    starts.push(book.start().0);
                    let oldest = starts.len().saturating_sub(3);
                    starts.drain(..oldest);
                }
            }
        }
    }

    #[test]
    fn a_group_that_rests_is_in_the_way_when_much_that_is_not_needed_stands_behind_it() {
        let mut book = Book::new(Offset(0), Tidiness::default());
        book.hear(7, Said::Entry(id(1, 0)));
        while book.in_the_way().is_none() {
            book.hear(8, Said::Note(Note::Vote(Vote::new(book.next.0, 1))));
        }
        let span_min = book.tidiness.span_min;
        assert_eq!((book.in_the_way(), book.next.0), (Some(7), span_min + SPAN_TIMES + 1));
        let summary = |book: &Book<u64>, group| Said::Note(book.of(group).summary(None));
        book.hear(7, Said::Entry(id(1, 0)));
        book.hear(7, summary(&book, 7));
        assert_eq!((book.in_the_way(), book.start()), (Some(8), Offset(1)));
        book.hear(8, summary(&book, 8));
        assert_eq!((book.in_the_way(), book.start().0), (None, span_min + SPAN_TIMES + 1));
    }
}
