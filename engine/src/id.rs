//! Identifiers and sequence numbers for stores, logs, segments, files and records.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::arithmetic_side_effects
    )
)]

use std::fmt;
use std::sync::Arc;

/// The longest topic whose segments get a readable directory name, in bytes.
pub const TOPIC_BYTES_MAX_READABLE: usize = 231;

/// The longest topic whose segments get an encoded directory name, in bytes.
pub const TOPIC_BYTES_MAX_ENCODED: usize = 171;

/// The largest partition or segment number. Directory names hold them as signed 32-bit numbers.
pub const NUMBER_MAX: u32 = i32::MAX as u32;

/// A topic name: arbitrary bytes, possibly empty, short enough to fit in segment directory names.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Topic(Arc<[u8]>);

/// An invalid [`Topic`] name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// Too long for a readable directory name.
    #[error("the topic name has {bytes} bytes; a name of letters, digits, '.', '_' and '-' may have at most {limit}")]
    Readable {
        /// The name's length.
        bytes: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// Too long for an encoded directory name.
    #[error("the topic name has {bytes} bytes; use at most {limit}, or only letters, digits, '.', '_' and '-'")]
    Encoded {
        /// The name's length.
        bytes: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
}

impl Topic {
    /// Validates a topic name.
    ///
    /// # Errors
    /// [`TopicError`] if a segment directory name could exceed 255 bytes.
    pub fn new(name: impl AsRef<[u8]>) -> Result<Topic, TopicError> {
        let name = name.as_ref();
        let bytes = name.len();
        match is_readable(name) {
            true if bytes > TOPIC_BYTES_MAX_READABLE => {
                Err(TopicError::Readable { bytes, limit: TOPIC_BYTES_MAX_READABLE })
            }
            false if bytes > TOPIC_BYTES_MAX_ENCODED => {
                Err(TopicError::Encoded { bytes, limit: TOPIC_BYTES_MAX_ENCODED })
            }
            _ => Ok(Topic(Arc::from(name))),
        }
    }

    /// The bytes of the name.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The name as a string, if it needs no encoding in directory names.
    #[must_use]
    pub fn as_readable(&self) -> Option<&str> {
        if is_readable(&self.0) { std::str::from_utf8(&self.0).ok() } else { None }
    }
}

fn is_readable(name: &[u8]) -> bool {
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !matches!(name, b"" | b"." | b"..") && name.iter().all(plain)
}

impl AsRef<[u8]> for Topic {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_readable() {
            Some(text) => f.write_str(text),
            None => write!(f, "\"{}\"", self.0.escape_ascii()),
        }
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

macro_rules! small_number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u32);

        impl $name {
            /// Wraps `number`, or returns `None` above 2^31-1.
            #[must_use]
            pub const fn new(number: u32) -> Option<$name> {
                if number <= NUMBER_MAX { Some($name(number)) } else { None }
            }

            /// The raw value.
            #[must_use]
            pub const fn get(self) -> u32 {
                self.0
            }

            /// The next number, or `None` after 2^31-1.
            #[must_use]
            pub const fn next(self) -> Option<$name> {
                $name::new(self.0.saturating_add(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

small_number! {
    /// The number of a partition within its topic, at most 2^31-1.
    RangeNumber
}

small_number! {
    /// A segment's sequence number within its log, at most 2^31-1. Never reused.
    Seq
}

/// Identifies a log, which is one partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The topic.
    pub topic: Topic,
    /// The partition number.
    pub partition: RangeNumber,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-r{}", self.topic, self.partition)
    }
}

/// One segment of a log. Its `Display` is the name of its directory; see `layout`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId {
    /// The log.
    pub log: LogId,
    /// The sequence number.
    pub seq: Seq,
}

macro_rules! plain_number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $shape:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $shape, self.0)
            }
        }
    };
}

/// The largest generation accepted from disk. It leaves headroom so that incrementing cannot overflow.
pub const GENERATION_MAX: u32 = u32::MAX / 2;

plain_number! {
    /// The version of a segment's data file. Each rewrite, such as compaction, increments it.
    Generation(u32), "{}"
}

plain_number! {
    /// A random file identifier that changes when the file is recycled. Never exposed to clients.
    Uid(u128), "{:032x}"
}

plain_number! {
    /// A random identifier assigned when the store is created.
    StoreId(u128), "{:032x}"
}

impl StoreId {
    /// An ID whose lower 96 bits come from `random`, and whose upper 32 bits are their checksum.
    pub(crate) fn checksummed(random: u128) -> StoreId {
        let low = random << 32 >> 32;
        StoreId(u128::from(crc32c::crc32c(&low.to_le_bytes())) << 96 | low)
    }

    /// Whether its store was created at format 5 or later. Earlier IDs are random in all bits.
    #[must_use]
    pub fn is_checksummed(self) -> bool {
        StoreId::checksummed(self.0) == self
    }
}

plain_number! {
    /// A record's index in its log. Byte locations in files are called positions.
    Offset(u64), "{}"
}

plain_number! {
    /// A log's truncation count, which stops truncated batches from reappearing in recovery.
    Epoch(u64), "{}"
}

plain_number! {
    /// The store's incarnation: the number of times it has been opened.
    StoreIncarnation(u64), "{}"
}

/// A truncation point. From `end` on, only batches of `epoch` or later belong to the log.
///
/// Only the latest is kept: truncated data is cleared before the next append, and no truncation point lies past the
/// log's end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cut {
    /// The offset of the first record appended after the truncation. All earlier records were durable.
    pub end: Offset,
    /// The log's epoch after the truncation.
    pub epoch: Epoch,
}

impl Cut {
    /// Whether this truncation dropped the batch (possibly an empty one) written at `first` in `epoch`.
    #[must_use]
    pub fn drops(&self, first: Offset, epoch: Epoch) -> bool {
        first >= self.end && epoch < self.epoch
    }
}

/// A log's compaction checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    /// The end of the compacted part. Below it each key occurs once, except in skipped data.
    pub to: Offset,
    /// Where the next key map starts: `to`, or the start of the first skipped segment if that is lower.
    pub map_from: Offset,
    /// The oldest remaining tombstone horizon below `to`, in Unix milliseconds, or 0 if none.
    pub tombstones_ms: u64,
}

impl Cleaned {
    /// Clamps the checkpoint to `end`.
    #[must_use]
    pub fn below(self, end: Offset) -> Cleaned {
        Cleaned { to: self.to.min(end), map_from: self.map_from.min(end), ..self }
    }
}

impl Offset {
    /// Adds `records`, saturating on overflow.
    #[must_use]
    #[inline]
    pub fn plus(self, records: u64) -> Offset {
        Offset(self.0.saturating_add(records))
    }

    /// Subtracts `earlier`, saturating at 0.
    #[must_use]
    pub fn since(self, earlier: Offset) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_accepted_at_its_limit_and_rejected_one_past_it() {
        assert!(Topic::new("x".repeat(231)).is_ok());
        let refused = Topic::new("x".repeat(232)).expect_err("one past the limit");
        assert_eq!(refused, TopicError::Readable { bytes: 232, limit: 231 });
        assert!(refused.to_string().contains("at most 231"), "{refused}");

        assert!(Topic::new("/".repeat(171)).is_ok());
        let refused = Topic::new("/".repeat(172)).expect_err("one past the limit");
        assert_eq!(refused, TopicError::Encoded { bytes: 172, limit: 171 });
        assert!(refused.to_string().contains("at most 171"), "{refused}");
    }

    #[test]
    fn a_topic_prints_readable_or_escaped() {
        let shown = |name: &[u8]| Topic::new(name).expect("a short topic").to_string();
        assert_eq!(shown(b"orders.v1"), "orders.v1");
        assert_eq!(shown(b"a/b"), "\"a/b\"");
        assert_eq!(shown(b"\xc3\xa9\n"), r#""\xc3\xa9\n""#);
        assert_eq!(shown(b""), "\"\"");
        assert_eq!(shown(b".."), "\"..\"");
    }

    #[test]
    fn partitions_and_seqs_end_at_a_signed_32_bit_number() {
        let last = Seq::new(2_147_483_647).expect("the largest seq");
        assert_eq!(last.next(), None);
        assert_eq!(Seq::new(2_147_483_648), None);
        assert_eq!(RangeNumber::new(u32::MAX), None);
        assert_eq!(RangeNumber::default().next(), RangeNumber::new(1));
    }

    #[test]
    fn a_uid_prints_with_all_its_digits() {
        assert_eq!(Uid(0xab).to_string(), "000000000000000000000000000000ab");
    }
}
