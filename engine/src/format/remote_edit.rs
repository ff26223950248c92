//! The manifest entries of tiered storage: kinds 32 to 35 of docs/internals/format.md.

use super::edit::EditError;
use super::edit_bytes::{read_bool, read_generation, read_segment, read_u64, read_uid, write_segment};
use super::field::{Reader, Writer};
use super::object::{LOGICAL_BYTES_MAX, Objects};
use crate::id::{SegmentId, Uid};
use crate::remote::Location;

pub const URL_BYTES_MAX: usize = 2_048;
const LOCATIONS: [Location; 4] = [Location::Local, Location::Uploading, Location::Both, Location::Remote];

/// A store's claim to ownership of its bucket prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// For messages only: the owner object decides whether a prefix is the right one.
    pub url: String,
    /// The owner epoch of the prefix: how often it has been taken over.
    pub term: u16,
    /// The prefix is ours while its owner object has one of these tokens: the last one seen (0 before the first), and
    /// the one that is being written.
    pub tokens: [u128; 2],
    pub is_read_only: bool,
}

/// A sealed segment's upload state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadState {
    pub location: Location,
    /// The owner epoch of the prefix at the time of the upload.
    pub term: u16,
    /// The largest client timestamp. Recorded at upload, so that a lookup by time reads no footers. `i64::MIN` for
    /// none.
    pub client_time_max_ms: i64,
}

impl Default for UploadState {
    fn default() -> UploadState {
        UploadState { location: Location::Local, term: 0, client_time_max_ms: i64::MIN }
    }
}

/// A pending deletion of the objects of a segment that has left its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub objects: Objects,
    pub was_evicted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemoteEdit {
    Claim(Claim),
    /// A segment's upload state changed. With `releases_file`, the local file of a remote segment is yet to be removed.
    Moved {
        segment: SegmentId,
        uid: Uid,
        tier: UploadState,
        releases_file: bool,
    },
    /// Objects await deletion. Written only in checkpoints, since releasing a segment implies it.
    Deleting(Deletion),
    Deleted(Uid),
}

impl RemoteEdit {
    pub(super) fn kind(&self) -> u8 {
        match self {
            RemoteEdit::Claim(_) => 32,
            RemoteEdit::Moved { .. } => 33,
            RemoteEdit::Deleting(_) => 34,
            RemoteEdit::Deleted(_) => 35,
        }
    }

    pub(super) fn fields_bytes(&self) -> usize {
        match self {
            RemoteEdit::Claim(claim) => claim.url.len().saturating_add(2 + 2 + 32 + 1),
            RemoteEdit::Moved { segment, .. } => segment.log.topic.as_bytes().len().saturating_add(10 + 16 + 12),
            RemoteEdit::Deleting(_) => 16 + 4 + 2 + 8 + 1,
            RemoteEdit::Deleted(_) => 16,
        }
    }

    pub(super) fn write_fields(&self, writer: &mut Writer<'_>) {
        match self {
            RemoteEdit::Claim(Claim { url, term, tokens, is_read_only }) => {
                writer.u16(url.len() as u16);
                writer.bytes(url.as_bytes());
                writer.u16(*term);
                tokens.iter().for_each(|token| writer.u128(*token));
                writer.u8(u8::from(*is_read_only));
            }
            RemoteEdit::Moved { segment, uid, tier, releases_file } => {
                write_segment(writer, segment);
                writer.u128(uid.0);
                writer.u8(tier.location as u8);
                writer.u16(tier.term);
                writer.u64(tier.client_time_max_ms as u64);
                writer.u8(u8::from(*releases_file));
            }
            RemoteEdit::Deleting(Deletion { objects, was_evicted }) => {
                writer.u128(objects.uid.0);
                writer.u32(objects.generation.0);
                writer.u16(objects.term);
                writer.u64(objects.logical_bytes);
                writer.u8(u8::from(*was_evicted));
            }
            RemoteEdit::Deleted(uid) => writer.u128(uid.0),
        }
    }

    pub(super) fn read_fields(kind: u8, fields: &mut Reader<'_>) -> Result<RemoteEdit, EditError> {
        let short = EditError::Short;
        Ok(match kind {
            32 => {
                let url = std::str::from_utf8(fields.short_bytes().ok_or(short)?).ok();
                RemoteEdit::Claim(Claim {
                    url: url.filter(|url| url.len() <= URL_BYTES_MAX).ok_or(EditError::Field("url"))?.to_owned(),
                    term: fields.u16().ok_or(short)?,
                    tokens: [fields.u128().ok_or(short)?, fields.u128().ok_or(short)?],
                    is_read_only: read_bool(fields, "read-only")?,
                })
            }
            33 => {
                let (segment, uid, location) = (read_segment(fields)?, read_uid(fields)?, fields.u8().ok_or(short)?);
                let location = LOCATIONS.get(usize::from(location)).filter(|location| **location != Location::Local);
                let tier = UploadState {
                    location: *location.ok_or(EditError::Field("location"))?,
                    term: fields.u16().ok_or(short)?,
                    client_time_max_ms: read_u64(fields)? as i64,
                };
                let releases_file = read_bool(fields, "releases file")?;
                if releases_file && tier.location != Location::Remote {
                    return Err(EditError::Field("releases file"));
                }
                RemoteEdit::Moved { segment, uid, tier, releases_file }
            }
            34 => {
                let (uid, generation, term) = (read_uid(fields)?, read_generation(fields)?, fields.u16().ok_or(short)?);
                let logical_bytes = Some(read_u64(fields)?).filter(|bytes| *bytes <= LOGICAL_BYTES_MAX);
                let logical_bytes = logical_bytes.ok_or(EditError::Field("logical bytes"))?;
                let objects = Objects { uid, generation, term, logical_bytes };
                RemoteEdit::Deleting(Deletion { objects, was_evicted: read_bool(fields, "evicted")? })
            }
            _ => RemoteEdit::Deleted(read_uid(fields)?),
        })
    }
}
