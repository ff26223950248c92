//! Validates the counts and lengths in a request before it is decoded.
//!
//! `kafka-protocol` allocates for as many elements as a request claims, and five bytes can claim two billion.

use bytes::Buf;
use kafka_protocol::messages::ApiKey;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Each supported API and version range, with the layout of its request. ApiVersions lists them in this order.
///
/// `b`, `h`, `i`, `l` and `u` are fields of 1, 2, 4, 8 and 16 bytes. `s` is a string, `B` is a byte array, `[...]` is a
/// list of structures, and `(.)` is a list of plain values.
static SHAPES: [(ApiKey, i16, i16, &str); 67] = [
    (ApiKey::Produce, 3, 12, "shi[s[iB]]"),
    (ApiKey::Produce, 13, 13, "shi[u[iB]]"),
    (ApiKey::Fetch, 4, 4, "iiiib[s[ili]]"),
    (ApiKey::Fetch, 5, 6, "iiiib[s[illi]]"),
    (ApiKey::Fetch, 7, 8, "iiiibii[s[illi]][s(i)]"),
    (ApiKey::Fetch, 9, 10, "iiiibii[s[iilli]][s(i)]"),
    (ApiKey::Fetch, 11, 11, "iiiibii[s[iilli]][s(i)]s"),
    (ApiKey::Fetch, 12, 12, "iiiibii[s[iilili]][s(i)]s"),
    (ApiKey::Fetch, 13, 13, "iiiibii[u[iilili]][u(i)]s"),
    (ApiKey::ListOffsets, 1, 1, "i[s[il]]"),
    (ApiKey::ListOffsets, 2, 3, "ib[s[il]]"),
    (ApiKey::ListOffsets, 4, 9, "ib[s[iil]]"),
    (ApiKey::Metadata, 0, 3, "[s]"),
    (ApiKey::Metadata, 4, 7, "[s]b"),
    (ApiKey::Metadata, 8, 9, "[s]bbb"),
    (ApiKey::Metadata, 10, 10, "[us]bbb"),
    (ApiKey::Metadata, 11, 12, "[us]bb"),
    (ApiKey::ApiVersions, 0, 2, ""),
    (ApiKey::ApiVersions, 3, 4, "ss"),
    (ApiKey::CreateTopics, 2, 7, "[sih[i(i)][ss]]ib"),
    (ApiKey::InitProducerId, 0, 2, "si"),
    (ApiKey::InitProducerId, 3, 5, "silh"),
    (ApiKey::DeleteTopics, 1, 5, "(s)i"),
    (ApiKey::DeleteTopics, 6, 6, "[su]i"),
    (ApiKey::CreatePartitions, 0, 3, "[si[(i)]]ib"),
    (ApiKey::DeleteRecords, 0, 2, "[s[il]]i"),
    (ApiKey::DescribeConfigs, 1, 2, "[bs(s)]b"),
    (ApiKey::DescribeConfigs, 3, 4, "[bs(s)]bb"),
    (ApiKey::AlterConfigs, 0, 2, "[bs[ss]]b"),
    (ApiKey::IncrementalAlterConfigs, 0, 1, "[bs[sbs]]b"),
    (ApiKey::DescribeLogDirs, 1, 4, "[s(i)]"),
    (ApiKey::DescribeCluster, 0, 0, "b"),
    (ApiKey::DescribeCluster, 1, 1, "bb"),
    (ApiKey::FindCoordinator, 0, 0, "s"),
    (ApiKey::FindCoordinator, 1, 3, "sb"),
    (ApiKey::FindCoordinator, 4, 5, "b(s)"),
    (ApiKey::JoinGroup, 0, 0, "siss[sB]"),
    (ApiKey::JoinGroup, 1, 4, "siiss[sB]"),
    (ApiKey::JoinGroup, 5, 7, "siisss[sB]"),
    (ApiKey::JoinGroup, 8, 9, "siisss[sB]s"),
    (ApiKey::SyncGroup, 0, 2, "sis[sB]"),
    (ApiKey::SyncGroup, 3, 4, "siss[sB]"),
    (ApiKey::SyncGroup, 5, 5, "sissss[sB]"),
    (ApiKey::Heartbeat, 0, 2, "sis"),
    (ApiKey::Heartbeat, 3, 4, "siss"),
    (ApiKey::LeaveGroup, 0, 2, "ss"),
    (ApiKey::LeaveGroup, 3, 4, "s[ss]"),
    (ApiKey::LeaveGroup, 5, 5, "s[sss]"),
    (ApiKey::OffsetCommit, 2, 4, "sisl[s[ils]]"),
    (ApiKey::OffsetCommit, 5, 5, "sis[s[ils]]"),
    (ApiKey::OffsetCommit, 6, 6, "sis[s[ilis]]"),
    (ApiKey::OffsetCommit, 7, 9, "siss[s[ilis]]"),
    (ApiKey::OffsetFetch, 1, 6, "s[s(i)]"),
    (ApiKey::OffsetFetch, 7, 7, "s[s(i)]b"),
    (ApiKey::OffsetFetch, 8, 8, "[s[s(i)]]b"),
    (ApiKey::OffsetFetch, 9, 9, "[ssi[s(i)]]b"),
    (ApiKey::OffsetDelete, 0, 0, "s[s[i]]"),
    (ApiKey::OffsetForLeaderEpoch, 2, 2, "[s[iii]]"),
    (ApiKey::OffsetForLeaderEpoch, 3, 4, "i[s[iii]]"),
    (ApiKey::ListGroups, 0, 3, ""),
    (ApiKey::ListGroups, 4, 4, "(s)"),
    (ApiKey::ListGroups, 5, 5, "(s)(s)"),
    (ApiKey::DescribeGroups, 0, 2, "(s)"),
    (ApiKey::DescribeGroups, 3, 5, "(s)b"),
    (ApiKey::DeleteGroups, 0, 2, "(s)"),
    (ApiKey::SaslHandshake, 0, 1, "s"),
    (ApiKey::SaslAuthenticate, 0, 2, "B"),
];

/// The default limit on the total number of list elements in a request, including tagged fields.
const ELEMENTS_MAX: u32 = 100_000;

/// A malformed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed request")]
pub struct Malformed;

/// The lowest and highest supported version of an API, or `None` if it is unsupported.
#[must_use]
pub fn versions(key: ApiKey) -> Option<(i16, i16)> {
    apis().find(|(of, _)| *of == key).map(|(_, versions)| versions)
}

/// Each API with its lowest and highest version. Each API's rows in `SHAPES` must be adjacent and sorted by version.
pub(crate) fn apis() -> impl Iterator<Item = (ApiKey, (i16, i16))> {
    SHAPES.chunk_by(|one, next| one.0 == next.0).map(|rows| (rows[0].0, (rows[0].1, rows[rows.len() - 1].2)))
}

/// The fields of a request, if its version is supported.
pub(crate) fn of(key: ApiKey, version: i16) -> Option<&'static str> {
    SHAPES.iter().find(|(of, from, to, _)| *of == key && (*from..=*to).contains(&version)).map(|row| row.3)
}

/// The limit on list elements in this process.
static ELEMENTS_LIMIT: AtomicU32 = AtomicU32::new(ELEMENTS_MAX);

/// Raises that limit, so that a request can name every topic and partition of a store.
pub(crate) fn raise_elements_limit(logs_max: usize) {
    ELEMENTS_LIMIT.fetch_max(logs_max.saturating_mul(4).try_into().unwrap_or(u32::MAX), Relaxed);
}

/// Validates a request body.
///
/// # Errors
/// [`Malformed`] if it is truncated, has too many elements or has an unsupported version.
pub fn check(key: ApiKey, version: i16, body: &[u8]) -> Result<(), Malformed> {
    let shape = of(key, version).ok_or(Malformed)?;
    let mut cursor = Cursor { rest: body, compact: key.request_header_version(version) >= 2, elements: 0 };
    // Trailing bytes are ignored, as in Kafka. librdkafka sends some when it requests all topics.
    cursor.structure(shape.as_bytes()).ok_or(Malformed)
}

/// Advances `bytes` past the tagged fields at its start.
pub(crate) fn skip_tags(bytes: &mut &[u8]) -> Option<()> {
    let mut cursor = Cursor { rest: bytes, compact: true, elements: 0 };
    cursor.tags()?;
    *bytes = cursor.rest;
    Some(())
}

/// A cursor that checks a request against its layout.
struct Cursor<'a> {
    rest: &'a [u8],
    /// Whether lengths are varints, and structures end with tagged fields.
    compact: bool,
    elements: u32,
}

impl Cursor<'_> {
    fn skip(&mut self, bytes: usize) -> Option<()> {
        self.rest = self.rest.get(bytes..)?;
        Some(())
    }

    fn varint(&mut self) -> Option<u32> {
        let mut number = 0_u64;
        for shift in (0..35).step_by(7) {
            let byte = self.rest.try_get_u8().ok()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return number.try_into().ok();
            }
        }
        None
    }

    /// Reads a length or a count, with 0 for null. Unless it is a varint, it has four bytes if `wide`, or else two.
    fn length(&mut self, wide: bool) -> Option<u32> {
        if self.compact {
            return Some(self.varint()?.saturating_sub(1));
        }
        let length = if wide { self.rest.try_get_i32().ok()? } else { self.rest.try_get_i16().ok()?.into() };
        if length == -1 { Some(0) } else { length.try_into().ok() }
    }

    fn count(&mut self, more: u32) -> Option<()> {
        self.elements = self.elements.checked_add(more)?;
        let limit = ELEMENTS_LIMIT.load(Relaxed);
        if self.elements > limit && more as usize <= self.rest.len() {
            crate::limits::report("logs_max", format_args!("its request has more than {limit} list elements"));
        }
        (self.elements <= limit).then_some(())
    }

    fn structure(&mut self, shape: &[u8]) -> Option<()> {
        self.fields(shape)?;
        if self.compact { self.tags() } else { Some(()) }
    }

    fn fields(&mut self, mut shape: &[u8]) -> Option<()> {
        while let Some((field, remaining)) = shape.split_first() {
            shape = remaining;
            match field {
                b'b' => self.skip(1)?,
                b'h' => self.skip(2)?,
                b'i' => self.skip(4)?,
                b'l' => self.skip(8)?,
                b'u' => self.skip(16)?,
                b's' | b'B' => {
                    let length = self.length(*field == b'B')?;
                    self.skip(length as usize)?;
                }
                _ => {
                    let inner = shape.get(..closing(shape)?)?;
                    shape = shape.get(inner.len() + 1..)?;
                    let count = self.length(true)?;
                    self.count(count)?;
                    for _ in 0..count {
                        if *field == b'[' { self.structure(inner)? } else { self.fields(inner)? }
                    }
                }
            }
        }
        Some(())
    }

    fn tags(&mut self) -> Option<()> {
        let tags = self.varint()?;
        self.count(tags)?;
        for _ in 0..tags {
            // `kafka-protocol` reads larger tags but drops them when it encodes. No client uses them.
            self.varint().filter(|tag| *tag <= i32::MAX as u32)?;
            let length = self.varint()?;
            self.skip(length as usize)?;
        }
        Some(())
    }
}

/// The index of the bracket that closes the list in which `shape` starts.
fn closing(shape: &[u8]) -> Option<usize> {
    let mut depth = 0_usize;
    for (index, letter) in shape.iter().enumerate() {
        match letter {
            b'[' | b'(' => depth += 1,
            b']' | b')' if depth == 0 => return Some(index),
            b']' | b')' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_that_its_request_cannot_hold_is_refused() {
        let topics = |count: i32| [&count.to_be_bytes()[..], &[0, 1, b't']].concat();
        assert_eq!(check(ApiKey::Metadata, 1, &topics(1)), Ok(()));
        assert_eq!(check(ApiKey::Metadata, 1, &topics(-1)), Ok(()), "absent");
        for count in [2, i32::MAX, i32::MIN, -2] {
            assert_eq!(check(ApiKey::Metadata, 1, &topics(count)), Err(Malformed), "{count}");
        }
        // Each element takes two bytes on the wire, but far more in memory.
        let many = |count: i32| [&count.to_be_bytes()[..], &vec![0; 2 * count.unsigned_abs() as usize]].concat();
        assert_eq!(check(ApiKey::Metadata, 1, &many(ELEMENTS_MAX as i32)), Ok(()));
        assert_eq!(check(ApiKey::Metadata, 1, &many(ELEMENTS_MAX as i32 + 1)), Err(Malformed));
    }

    /// librdkafka 2.16 requests all topics with a four-byte count where the protocol has one byte.
    #[test]
    fn trailing_bytes_are_ignored() {
        assert_eq!(check(ApiKey::Metadata, 12, &[0, 0, 0, 0, 1, 0, 0]), Ok(()));
    }

    #[test]
    fn unsupported_requests_have_no_shape() {
        assert_eq!(versions(ApiKey::EndTxn), None);
        assert_eq!(check(ApiKey::Metadata, 13, &[0; 10]), Err(Malformed));
        assert_eq!(versions(ApiKey::Fetch), Some((4, 13)));
    }
}
