//! A log's leader epochs and high watermark.

use super::state::{LogRecord, State};
use crate::format::entry::Entry;
use crate::format::provenance::Provenance;
use crate::id::{LogId, Offset};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaRecord {
    /// Each epoch and its first offset, both ascending. Earlier offsets count as epoch 0.
    epochs: Vec<(u64, Offset)>,
    pub high_watermark: Option<Offset>,
    /// Boxed, since most logs have none.
    provenance: Option<Box<Provenance>>,
}

impl ReplicaRecord {
    pub fn provenance(&self) -> Provenance {
        self.provenance.as_deref().copied().unwrap_or_default()
    }

    pub fn set_provenance(&mut self, provenance: Provenance) {
        self.provenance = Some(Box::new(provenance));
    }

    pub fn latest_epoch(&self) -> u64 {
        self.epochs.last().map_or(0, |(epoch, _)| *epoch)
    }

    pub fn epoch_at(&self, offset: Offset) -> u64 {
        self.epochs
            .split_at(self.epochs.partition_point(|(_, start)| *start <= offset))
            .0
            .last()
            .map_or(0, |(epoch, _)| *epoch)
    }

    /// The highest known epoch up to `epoch`, and where it ends in a log that ends at `end`.
    pub fn epoch_end(&self, epoch: u64, end: Offset) -> (u64, Offset) {
        let (earlier, later) = self.epochs.split_at(self.epochs.partition_point(|(other, _)| *other <= epoch));
        (earlier.last().map_or(0, |(epoch, _)| *epoch), later.first().map_or(end, |(_, start)| end.min(*start)))
    }

    /// Replaces the epochs that conflict with the new one.
    pub fn begin_epoch(&mut self, epoch: u64, start: Offset) {
        while self.epochs.pop_if(|last| last.0 > epoch || last.1 >= start).is_some() {}
        if self.latest_epoch() != epoch {
            self.epochs.push((epoch, start));
        }
    }

    pub fn truncate(&mut self, end: Offset) {
        self.epochs.retain(|(_, start)| *start < end);
        self.high_watermark = self.high_watermark.map(|offset| offset.min(end));
    }

    /// Keeps the epoch of the last trimmed record, so that an empty log still knows it.
    pub fn trim(&mut self, start: Offset) {
        self.epochs.drain(..self.epochs.partition_point(|(_, first)| *first < start).saturating_sub(1));
        self.high_watermark = self.high_watermark.map(|offset| offset.max(start));
    }

    fn entries(&self, id: &LogId) -> impl Iterator<Item = Entry> {
        let epochs = self.epochs.iter().map(|&(epoch, start)| Entry::LeaderEpoch { log: id.clone(), epoch, start });
        let watermark =
            self.high_watermark.map(|offset| Entry::HighWatermark { log: id.clone(), offset: Some(offset) });
        let provenance =
            self.provenance.as_deref().map(|&provenance| Entry::Provenance { log: id.clone(), provenance });
        epochs.chain(watermark).chain(provenance)
    }
}

impl LogRecord {
    /// This log's checkpoint entries that were added after format 1, except for its segments' upload states.
    pub(super) fn entries_beyond_format_1(&self, id: &LogId) -> impl Iterator<Item = Entry> {
        let incarnation = self.incarnation.map(|incarnation| Entry::Incarnation { log: id.clone(), id: incarnation });
        self.replica.entries(id).chain(incarnation)
    }
}

impl State {
    /// Like [`State::apply`], for any entry.
    pub fn apply_entry(&mut self, entry: &Entry) -> Result<(), String> {
        match entry {
            Entry::Edit(edit) => self.apply(edit)?,
            Entry::LeaderEpoch { log, epoch, start } => self.log(log)?.replica.begin_epoch(*epoch, *start),
            Entry::HighWatermark { log, offset } => self.log(log)?.replica.high_watermark = *offset,
            Entry::Incarnation { log, id } => self.log(log)?.incarnation = Some(*id),
            Entry::Provenance { log, provenance } => self.log(log)?.replica.set_provenance(*provenance),
            Entry::Remote(entry) => self.apply_remote(entry),
            Entry::Key(record) => self.keys.push((**record).clone()),
        }
        Ok(())
    }

    pub(super) fn entry_growth(&self, entry: &Entry) -> usize {
        match entry {
            Entry::Edit(edit) => self.growth(edit),
            Entry::HighWatermark { log, .. }
                if self.logs.get(log).is_some_and(|log| log.replica.high_watermark.is_some()) =>
            {
                0
            }
            Entry::Provenance { log, .. } if self.logs.get(log).is_some_and(|log| log.replica.provenance.is_some()) => {
                0
            }
            Entry::Remote(remote) if !self.remote_grows(remote) => 0,
            _ => entry.encoded_bytes(),
        }
    }

    /// A complete checkpoint.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.edits().map(Entry::Edit).chain(self.entries_beyond_format_1())
    }

    /// The checkpoint entries that were added after format 1.
    pub(super) fn entries_beyond_format_1(&self) -> impl Iterator<Item = Entry> {
        self.logs.iter().flat_map(|(id, log)| log.entries_beyond_format_1(id)).chain(self.remote_entries())
    }
}
