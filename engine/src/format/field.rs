//! Reads and writes consecutive little-endian fields.
//!
//! A reader takes untrusted input, and returns `None` at its end. A writer panics if its buffer is too small, since
//! only a bug can cause that.

use crate::id::{GENERATION_MAX, Generation, LogId, RangeNumber, SegmentId, Seq, Topic};
use std::mem;

/// Reads fields from the front of a slice.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    pub(super) fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes }
    }

    /// What has not been read yet.
    #[inline]
    pub(super) fn rest(self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    pub(super) fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (field, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(field)
    }

    #[inline]
    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(*field)
    }

    #[inline]
    pub(super) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    #[inline]
    pub(super) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    #[inline]
    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline]
    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    #[inline]
    pub(super) fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_le_bytes)
    }

    /// Reads a client timestamp, where `i64::MIN` means none.
    #[inline]
    pub(super) fn time(&mut self) -> Option<Option<i64>> {
        self.array().map(i64::from_le_bytes).map(|time| (time != i64::MIN).then_some(time))
    }

    /// Reads a 32-bit length.
    #[inline]
    pub(super) fn length(&mut self) -> Option<usize> {
        usize::try_from(self.u32()?).ok()
    }

    /// A length in 16 bits, then that many bytes.
    #[inline]
    pub(super) fn short_bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::from(self.u16()?);
        self.bytes(length)
    }

    /// True when nothing but zeros is left.
    #[inline]
    pub(super) fn is_zero(self) -> bool {
        super::scan::is_zero(self.rest)
    }
}

/// Validates a counter read from disk. No store reaches the upper half of the range, so rejecting it ensures that
/// incrementing cannot overflow.
pub(super) fn checked_counter(number: u64) -> Option<u64> {
    (number <= u64::MAX / 2).then_some(number)
}

/// Like [`checked_counter`], for a generation.
pub(super) fn checked_generation(number: u32) -> Option<Generation> {
    (number <= GENERATION_MAX).then_some(Generation(number))
}

/// Writes fields into the front of a slice.
#[derive(Debug)]
pub(super) struct Writer<'a> {
    rest: &'a mut [u8],
}

impl<'a> Writer<'a> {
    #[inline]
    pub(super) fn new(bytes: &'a mut [u8]) -> Writer<'a> {
        Writer { rest: bytes }
    }

    #[inline]
    pub(super) fn bytes(&mut self, field: &[u8]) {
        let (target, rest) = mem::take(&mut self.rest).split_at_mut(field.len());
        target.copy_from_slice(field);
        self.rest = rest;
    }

    #[inline]
    pub(super) fn u8(&mut self, field: u8) {
        self.bytes(&field.to_le_bytes());
    }

    #[inline]
    pub(super) fn u16(&mut self, field: u16) {
        self.bytes(&field.to_le_bytes());
    }

    #[inline]
    pub(super) fn u32(&mut self, field: u32) {
        self.bytes(&field.to_le_bytes());
    }

    #[inline]
    pub(super) fn u64(&mut self, field: u64) {
        self.bytes(&field.to_le_bytes());
    }

    #[inline]
    pub(super) fn u128(&mut self, field: u128) {
        self.bytes(&field.to_le_bytes());
    }

    #[inline]
    pub(super) fn time(&mut self, field: Option<i64>) {
        self.bytes(&field.unwrap_or(i64::MIN).to_le_bytes());
    }
}

/// Builds a segment ID from decoded fields.
///
/// # Errors
/// The name of the invalid field.
pub(super) fn segment_of(partition: u32, seq: u32, topic: &[u8]) -> Result<SegmentId, &'static str> {
    let log = log_of(partition, topic)?;
    Ok(SegmentId { log, seq: Seq::new(seq).ok_or("seq")? })
}

/// Builds a log ID from decoded fields.
///
/// # Errors
/// The name of the invalid field.
pub(super) fn log_of(partition: u32, topic: &[u8]) -> Result<LogId, &'static str> {
    let partition = RangeNumber::new(partition).ok_or("range")?;
    Ok(LogId { topic: Topic::new(topic).map_err(|_| "topic")?, partition })
}
