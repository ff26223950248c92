//! Lookups by time, and the latest timestamps of a segment, which let a lookup skip it without opening it.

use crate::format::batch::BatchHeader;
use crate::format::index::Index;
use crate::format::segment::SegmentFooter;
use crate::id::Offset;
use strandline_disk::Position;

/// A timestamp to search for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// The append time in Unix milliseconds, like Kafka's `LogAppendTime`.
    Store(u64),
    /// The client timestamp in milliseconds, like Kafka's `CreateTime`.
    Client(i64),
}

impl Time {
    /// Whether the batch (or, for client time, any of its records) is at or after this time.
    #[must_use]
    pub fn is_reached_by(self, header: &BatchHeader) -> bool {
        match self {
            _ if header.is_mark() => false,
            Time::Store(time_ms) => header.store_time_ms >= time_ms,
            Time::Client(time_ms) => header.client_time_max_ms >= Some(time_ms),
        }
    }

    /// The position and offset to scan from in a segment that starts at `base`. No earlier batch matches.
    #[must_use]
    pub fn start(self, index: &Index, base: Offset) -> (Position, Offset) {
        let position = match self {
            Time::Store(time_ms) => index.locate_time(time_ms),
            Time::Client(time_ms) => index.locate_client_time(time_ms),
        };
        let slot = index.entries().partition_point(|entry| entry.position < position);
        // A rebuilt index has no entry for corrupt batches at the start, and they must not be skipped silently.
        let entry = index.entries().get(slot).filter(|entry| entry.position == position);
        (position, entry.map_or(base, |entry| entry.first_offset.max(base)))
    }
}

/// A segment's latest timestamps, as far as they are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latest {
    pub store_ms: Option<u64>,
    /// The inner `None` means that no record has one.
    pub client_ms: Option<Option<i64>>,
}

impl Latest {
    #[must_use]
    pub fn of(footer: &SegmentFooter) -> Latest {
        Latest { store_ms: Some(footer.last_store_time_ms), client_ms: Some(footer.client_time_max_ms) }
    }

    #[must_use]
    pub fn of_index(index: &super::index::SegmentIndex) -> Latest {
        Latest { store_ms: Some(index.store_times_ms().1), client_ms: Some(index.client_time_max_ms()) }
    }

    /// That of segments without records.
    pub const NONE: Latest = Latest { store_ms: Some(0), client_ms: Some(None) };

    /// The latest timestamps of both together.
    #[must_use]
    pub fn with(self, other: Latest) -> Latest {
        Latest {
            store_ms: self.store_ms.zip(other.store_ms).map(|(own, other)| own.max(other)),
            client_ms: self.client_ms.zip(other.client_ms).map(|(own, other)| own.max(other)),
        }
    }

    /// Whether the segment has anything at or after `time`, if that is known.
    #[must_use]
    pub fn reaches(&self, time: Time) -> Option<bool> {
        match time {
            Time::Store(time_ms) => self.store_ms.map(|latest_ms| latest_ms >= time_ms),
            Time::Client(time_ms) => self.client_ms.map(|latest_ms| latest_ms >= Some(time_ms)),
        }
    }
}
