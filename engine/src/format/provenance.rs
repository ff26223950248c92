//! What a replicated log records about where its contents came from.

use super::edit::EditError;
use super::edit_bytes::{read_offset, read_until};
use super::field::{Reader, Writer};
use crate::id::Offset;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

/// No log reaches this end, so no release lets such a copy lead or count.
const DAMAGED: Offset = Offset(u64::MAX);

/// Identifies a partition across its copies. A leader assigns it, and the replicas adopt it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionId {
    pub number: NonZeroU64,
    /// The leader epoch in which it was assigned.
    pub epoch: u64,
    /// Whether the partition began with it. Otherwise it was given to a copy that had been replicated without one.
    pub is_original: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    pub id: Option<PartitionId>,
    /// Below this offset, compaction may have dropped tombstones, here or before the records were copied.
    pub tombstone_floor: Offset,
    /// Set while the copy is not whole: the end of the acknowledged records that it has to get back, as far as that is
    /// known, or a mark that it [is damaged](Provenance::is_damaged).
    pub recopy_end: Option<Offset>,
}

/// A change to one field. Compaction and replication make theirs concurrently.
#[derive(Clone, Copy, Debug)]
pub enum ProvenanceChange {
    Id(PartitionId),
    RaiseTombstoneFloor(Offset),
    /// Takes a leader's floor for the records that are yet to be copied.
    AdoptTombstoneFloor(Offset),
    RecopyEnd(Option<Offset>),
    Clear,
    /// A repair has dropped records.
    Damaged,
    /// Its records were discarded, and it has to catch up with a leader.
    Emptied,
    /// It has all that was acknowledged, unless a repair has come first.
    CaughtUp,
    /// It counts as whole again, as another partition than the copies that have what it lacks.
    AcceptLoss(PartitionId),
}

impl Provenance {
    pub(super) const BYTES: usize = 17 + 8 + 9;

    /// Whether it has a hole, which only a new copy can fill.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.recopy_end == Some(DAMAGED)
    }

    /// The result of a change to a log that ends at `end`.
    #[must_use]
    pub fn changed(mut self, change: ProvenanceChange, end: Offset) -> Provenance {
        match change {
            ProvenanceChange::Id(id) => self.id = Some(id),
            ProvenanceChange::RaiseTombstoneFloor(floor) => self.tombstone_floor = self.tombstone_floor.max(floor),
            ProvenanceChange::AdoptTombstoneFloor(floor) if floor > end => self.tombstone_floor = floor,
            ProvenanceChange::AdoptTombstoneFloor(_) => self.tombstone_floor = self.tombstone_floor.min(end),
            ProvenanceChange::RecopyEnd(end) => self.recopy_end = end,
            ProvenanceChange::Clear => self = Provenance::default(),
            ProvenanceChange::Damaged => self.recopy_end = Some(DAMAGED),
            ProvenanceChange::Emptied => self = Provenance { recopy_end: Some(Offset(0)), ..Provenance::default() },
            ProvenanceChange::CaughtUp => self.recopy_end = self.recopy_end.filter(|end| *end == DAMAGED),
            ProvenanceChange::AcceptLoss(id) => self = Provenance { id: Some(id), recopy_end: None, ..self },
        }
        self
    }

    pub(super) fn write(&self, writer: &mut Writer<'_>) {
        writer.u64(self.id.map_or(0, |id| id.number.get()));
        writer.u64(self.id.map_or(0, |id| id.epoch));
        writer.u8(u8::from(self.id.is_some_and(|id| id.is_original)));
        writer.u64(self.tombstone_floor.0);
        writer.u8(u8::from(self.recopy_end.is_some()));
        writer.u64(self.recopy_end.unwrap_or_default().0);
    }

    pub(super) fn read(fields: &mut Reader<'_>) -> Result<Provenance, EditError> {
        let number = fields.u64().ok_or(EditError::Short)?;
        let epoch = fields.u64().ok_or(EditError::Short)?;
        let id = match (NonZeroU64::new(number), fields.u8().ok_or(EditError::Short)?) {
            (Some(number), flag @ 0..=1) => Some(PartitionId { number, epoch, is_original: flag == 1 }),
            (None, 0) if epoch == 0 => None,
            _ => return Err(EditError::Field("partition ID")),
        };
        Ok(Provenance { id, tombstone_floor: read_offset(fields)?, recopy_end: read_until(fields)? })
    }
}
