//! Manifest entries: the edits of format 1, whose type cannot grow, and those of later formats.

use super::edit::{Edit, EditError};
use super::edit_bytes::{EDIT_HEADER_BYTES, read_log, read_offset, read_until, write_log};
use super::field::{Reader, Writer};
use super::key::KeyRecord;
use super::provenance::Provenance;
use super::remote_entry::RemoteEntry;
use crate::id::{LogId, Offset};
use std::num::NonZeroU64;

const LEADER_EPOCH: u8 = 30;
const HIGH_WATERMARK: u8 = 31;
const KEY: u8 = 36;
const INCARNATION: u8 = 37;
const PROVENANCE: u8 = 38;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    Edit(Edit),
    LeaderEpoch {
        log: LogId,
        epoch: u64,
        start: Offset,
    },
    HighWatermark {
        log: LogId,
        offset: Option<Offset>,
    },
    Remote(RemoteEntry),
    /// A wrapped topic key. It appears only in the catalog of a bucket.
    Key(Box<KeyRecord>),
    /// Distinguishes a log from earlier and later logs of the same name.
    Incarnation {
        log: LogId,
        id: NonZeroU64,
    },
    Provenance {
        log: LogId,
        provenance: Provenance,
    },
}

impl From<Edit> for Entry {
    fn from(edit: Edit) -> Entry {
        Entry::Edit(edit)
    }
}

impl Entry {
    #[must_use]
    pub fn into_edit(self) -> Option<Edit> {
        if let Entry::Edit(edit) = self { Some(edit) } else { None }
    }

    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        match self {
            Entry::Edit(edit) => edit.encoded_bytes(),
            Entry::LeaderEpoch { log, .. } => log.topic.as_bytes().len().saturating_add(EDIT_HEADER_BYTES + 6 + 16),
            Entry::HighWatermark { log, .. } => log.topic.as_bytes().len().saturating_add(EDIT_HEADER_BYTES + 6 + 9),
            Entry::Incarnation { log, .. } => log.topic.as_bytes().len().saturating_add(EDIT_HEADER_BYTES + 6 + 8),
            Entry::Provenance { log, .. } => {
                log.topic.as_bytes().len().saturating_add(EDIT_HEADER_BYTES + 6 + Provenance::BYTES)
            }
            Entry::Key(record) => record.fields_bytes().saturating_add(EDIT_HEADER_BYTES),
            Entry::Remote(entry) => entry.fields_bytes().saturating_add(EDIT_HEADER_BYTES),
        }
    }

    pub(super) fn write(&self, writer: &mut Writer<'_>) {
        let mut begin = |kind| {
            writer.u8(kind);
            writer.u32(self.encoded_bytes().saturating_sub(EDIT_HEADER_BYTES) as u32);
        };
        match self {
            Entry::Edit(edit) => edit.write(writer),
            Entry::LeaderEpoch { log, epoch, start } => {
                begin(LEADER_EPOCH);
                write_log(writer, log);
                writer.u64(*epoch);
                writer.u64(start.0);
            }
            Entry::HighWatermark { log, offset } => {
                begin(HIGH_WATERMARK);
                write_log(writer, log);
                writer.u8(u8::from(offset.is_some()));
                writer.u64(offset.unwrap_or_default().0);
            }
            Entry::Incarnation { log, id } => {
                begin(INCARNATION);
                write_log(writer, log);
                writer.u64(id.get());
            }
            Entry::Provenance { log, provenance } => {
                begin(PROVENANCE);
                write_log(writer, log);
                provenance.write(writer);
            }
            Entry::Key(record) => {
                begin(KEY);
                record.write_fields(writer);
            }
            Entry::Remote(entry) => {
                begin(entry.kind());
                entry.write_fields(writer);
            }
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Entry, EditError> {
        if reader.rest().first().is_none_or(|kind| !(LEADER_EPOCH..=PROVENANCE).contains(kind)) {
            return Edit::read(reader).map(Entry::Edit);
        }
        let (kind, length) = reader.u8().zip(reader.length()).ok_or(EditError::Short)?;
        let fields = &mut Reader::new(reader.bytes(length).ok_or(EditError::Short)?);

        let entry = match kind {
            LEADER_EPOCH => Entry::LeaderEpoch {
                log: read_log(fields)?,
                epoch: fields.u64().ok_or(EditError::Short)?,
                start: read_offset(fields)?,
            },
            HIGH_WATERMARK => Entry::HighWatermark { log: read_log(fields)?, offset: read_until(fields)? },
            INCARNATION => Entry::Incarnation {
                log: read_log(fields)?,
                id: NonZeroU64::new(fields.u64().ok_or(EditError::Short)?).ok_or(EditError::Field("incarnation"))?,
            },
            PROVENANCE => Entry::Provenance { log: read_log(fields)?, provenance: Provenance::read(fields)? },
            KEY => Entry::Key(Box::new(KeyRecord::read_fields(fields).ok_or(EditError::Field("key"))?)),
            _ => Entry::Remote(RemoteEntry::read_fields(kind, fields)?),
        };
        if fields.rest().is_empty() { Ok(entry) } else { Err(EditError::Long) }
    }
}
