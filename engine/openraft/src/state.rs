//! The in-memory state of one group, which is its latest metadata and the offsets of its entries. It does no I/O.

use crate::note::{Note, RecordContents};
use openraft::{CommittedLeaderId, LogId, NodeId, Vote};
use std::cell::Cell;
use std::collections::VecDeque;
use strandline::Offset;

/// Entries of one leader with consecutive indexes and offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run<N: NodeId> {
    leader: CommittedLeaderId<N>,
    /// The first entry's Raft index.
    pub(crate) index: u64,
    /// The first entry's offset in the shared log.
    pub(crate) offset: Offset,
    pub(crate) count: u64,
}

impl<N: NodeId> Run<N> {
    fn end(&self) -> u64 {
        self.index + self.count
    }

    /// The offset and log ID of each entry.
    pub(crate) fn entries(self) -> impl Iterator<Item = (Offset, LogId<N>)> {
        (0..self.count).map(move |at| (self.offset.plus(at), LogId::new(self.leader.clone(), self.index + at)))
    }

    fn last(&self) -> LogId<N> {
        LogId::new(self.leader.clone(), self.end() - 1)
    }

    /// The part with indexes in `from..to`.
    fn part(&self, from: u64, to: u64) -> Option<Run<N>> {
        let (index, end) = (from.max(self.index), to.min(self.end()));
        let offset = Offset(self.offset.0 + index.checked_sub(self.index)?);
        (index < end).then(|| Run { leader: self.leader.clone(), index, offset, count: end - index })
    }
}

/// The state of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupState<N: NodeId> {
    pub(crate) vote: Option<Vote<N>>,
    pub(crate) committed: Option<LogId<N>>,
    /// The last purged entry.
    pub(crate) purged: Option<LogId<N>>,
    runs: VecDeque<Run<N>>,
    /// The offset of the last summary, or else of the group's first record. Replay from here recovers its metadata.
    since: Offset,
    /// Caches the entries' lowest offset and count. Any change other than an append at the end clears it.
    span: Cell<Option<Span>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    start: Offset,
    count: u64,
}

impl<N: NodeId> GroupState<N> {
    /// The state of a new group whose first record is at `since`.
    pub(crate) fn new(since: Offset) -> GroupState<N> {
        GroupState { vote: None, committed: None, purged: None, runs: VecDeque::new(), since, span: Cell::default() }
    }

    /// The last entry, or else the last purged one.
    pub(crate) fn last(&self) -> Option<LogId<N>> {
        self.runs.back().map(Run::last).or_else(|| self.purged.clone())
    }

    /// Applies the record at `offset`.
    pub(crate) fn apply(&mut self, offset: Offset, contents: RecordContents<N>) {
        match contents {
            RecordContents::Entry(id) => self.append(offset, id),
            RecordContents::Note(Note::Vote(vote)) => self.vote = Some(vote),
            RecordContents::Note(Note::Committed(committed)) => self.committed = committed,
            RecordContents::Note(Note::Truncated(from)) => self.keep(0, from),
            RecordContents::Note(Note::Summary { purged, vote, committed }) => {
                self.keep(purged.as_ref().map_or(0, |purged| purged.index + 1), u64::MAX);
                (self.purged, self.vote, self.committed, self.since) = (purged, vote, committed, offset);
            }
            // The index of all groups handles these.
            RecordContents::Note(Note::Deleted | Note::Witness) => {}
        }
    }

    /// openraft appends without gaps. An existing entry is replaced, since it was rewritten to allow a trim.
    fn append(&mut self, offset: Offset, LogId { leader_id: leader, index }: LogId<N>) {
        let is_at_end = self.runs.back().is_none_or(|last| last.end() <= index);
        let known = self.span.take().filter(|_| is_at_end);
        self.span.set(known.map(|Span { start, count }| Span { start: start.min(offset), count: count + 1 }));
        let mut at = if is_at_end { self.runs.len() } else { self.runs.partition_point(|run| run.end() <= index) };
        if self.runs.get(at).is_some_and(|run| run.index <= index)
            && let Some(run) = self.runs.remove(at)
        {
            if let Some(after) = run.part(index + 1, run.end()) {
                self.runs.insert(at, after);
            }
            if let Some(before) = run.part(run.index, index) {
                self.runs.insert(at, before);
                at += 1;
            }
        }
        match at.checked_sub(1).and_then(|before| self.runs.get_mut(before)) {
            Some(run) if run.leader == leader && run.end() == index && run.offset.plus(run.count) == offset => {
                run.count += 1;
            }
            _ => self.runs.insert(at, Run { leader, index, offset, count: 1 }),
        }
    }

    /// A summary note that purges the entries up to `purged`.
    pub(crate) fn summary(&self, purged: Option<LogId<N>>) -> Note<N> {
        Note::Summary { purged, vote: self.vote.clone(), committed: self.committed.clone() }
    }

    /// Drops the entries whose indexes are outside `from..to`.
    fn keep(&mut self, from: u64, to: u64) {
        self.span.take();
        while self.runs.pop_front_if(|run| run.end() <= from).is_some() {}
        while self.runs.pop_back_if(|run| run.index >= to).is_some() {}
        for end_run in [0, self.runs.len().saturating_sub(1)] {
            if let Some(run) = self.runs.get_mut(end_run)
                && let Some(part) = run.part(from, to)
            {
                *run = part;
            }
        }
    }

    /// The locations of the existing entries with indexes in `from..to`.
    pub(crate) fn runs_between(&self, from: u64, to: u64) -> Vec<Run<N>> {
        let first = self.runs.partition_point(|run| run.end() <= from);
        let those = self.runs.range(first..).take_while(|run| run.index < to);
        those.filter_map(|run| run.part(from, to)).collect()
    }

    fn span(&self) -> Span {
        let compute = || Span {
            start: self.runs.iter().map(|run| run.offset).min().unwrap_or(Offset(u64::MAX)),
            count: self.runs.iter().map(|run| run.count).sum(),
        };
        let span = self.span.get().unwrap_or_else(compute);
        self.span.set(Some(span));
        span
    }

    /// The number of entries.
    pub(crate) fn count(&self) -> u64 {
        self.span().count
    }

    /// The group needs no record before this offset.
    pub(crate) fn start(&self) -> Offset {
        self.span().start.min(self.since)
    }
}
