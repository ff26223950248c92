//! Reads the assignments of Kafka's consumer protocol.

use super::group::Group;
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeSet;
use strandline::{LogId, RangeNumber, Topic};

/// The topics that are assigned to any member. A malformed assignment is read up to its first error.
pub(super) fn topics(group: &Group) -> BTreeSet<Topic> {
    let members = group.members.values().filter(|_| group.protocol_type == "consumer");
    members.flat_map(|member| parse(&member.assignment).0).map(|(topic, _)| topic).collect()
}

/// The partitions of one assignment.
pub(crate) fn partitions(assignment: &[u8]) -> impl Iterator<Item = LogId> {
    parse(assignment).0.into_iter().flat_map(|(topic, numbers)| {
        let log = move |number: &[u8; 4]| {
            Some(LogId { topic: topic.clone(), partition: RangeNumber::new(u32::from_be_bytes(*number))? })
        };
        numbers.iter().filter_map(log)
    })
}

/// Takes partitions out of an assignment, and returns them. Does nothing unless the group uses a standard
/// assignor, since other clients may not accept a changed assignment.
pub(super) fn withhold(group: &Group, assignment: &mut Bytes, is_withheld: impl Fn(&LogId) -> bool) -> Vec<LogId> {
    let mut withheld = Vec::new();
    if group.protocol_type != "consumer"
        || !["range", "roundrobin", "sticky", "cooperative-sticky"].contains(&&*group.protocol)
    {
        return withheld;
    }
    let (topics, user_data) = parse(assignment);
    let mut rest = Vec::from_iter(assignment.iter().copied().take(2));
    rest.put_u32(topics.len() as u32);
    for (topic, partitions) in topics {
        let mut kept = partitions.to_vec();
        kept.retain(|number| {
            let log = RangeNumber::new(u32::from_be_bytes(*number))
                .map(|partition| LogId { topic: topic.clone(), partition });
            log.filter(&is_withheld).map(|log| withheld.push(log)).is_none()
        });
        rest.put_u16(topic.as_bytes().len() as u16);
        rest.put_slice(topic.as_bytes());
        rest.put_u32(kept.len() as u32);
        rest.put_slice(kept.as_flattened());
    }
    if !withheld.is_empty() {
        *assignment = [&rest, user_data].concat().into();
    }
    withheld
}

type Assigned<'a> = (Topic, &'a [[u8; 4]]);

/// Returns the assigned partitions and the remaining bytes. The generated decoder would allocate for any claimed count.
pub(super) fn parse(mut rest: &[u8]) -> (Vec<Assigned<'_>>, &[u8]) {
    let count = rest.try_get_i16().and_then(|_version| rest.try_get_i32()).unwrap_or(0);
    let topics = Vec::from_iter((0..count).map_while(|_| {
        let length = usize::from(rest.try_get_u16().ok()?);
        let name = rest.split_off(..length)?;
        let partitions = rest.try_get_u32().ok()? as usize;
        Some((Topic::new(name).ok()?, rest.split_off(..partitions.checked_mul(4)?)?.as_chunks().0))
    }));
    (topics, rest)
}
