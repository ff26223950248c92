//! A log's leader epochs and high watermark.

use super::state::{LogRecord, State};
use crate::format::manifest::Edit;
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

    pub(super) fn has_provenance(&self) -> bool {
        self.provenance.is_some()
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

    fn edits(&self, id: &LogId) -> impl Iterator<Item = Edit> {
        let epochs = self.epochs.iter().map(|&(epoch, start)| Edit::LeaderEpoch { log: id.clone(), epoch, start });
        let watermark = self.high_watermark.map(|offset| Edit::HighWatermark { log: id.clone(), offset: Some(offset) });
        let provenance = self.provenance.as_deref().map(|&provenance| Edit::Provenance { log: id.clone(), provenance });
        epochs.chain(watermark).chain(provenance)
    }
}

impl LogRecord {
    /// The checkpoint's edits for this log's leader epochs, high watermark, provenance and incarnation.
    pub(super) fn replication_edits(&self, id: &LogId) -> impl Iterator<Item = Edit> {
        let incarnation = self.incarnation.map(|incarnation| Edit::Incarnation { log: id.clone(), id: incarnation });
        self.replica.edits(id).chain(incarnation)
    }
}

impl State {
    /// The checkpoint's edits of replication, tiered storage, journals and a clock jump. Unlike the others, they take
    /// space only once they exist.
    pub(super) fn optional_edits(&self) -> impl Iterator<Item = Edit> {
        let journals = self.journals.iter().map(|uid| Edit::Journal { uid: *uid, is_listed: true });
        let replication = self.logs.iter().flat_map(|(id, log)| log.replication_edits(id));
        replication.chain(self.remote_edits()).chain(journals).chain(self.clock_jump.map(Edit::ClockJumped))
    }
}
