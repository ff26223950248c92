//! Reads the assignments of Kafka's consumer protocol.

use super::group::Group;
use bytes::Buf;
use std::collections::BTreeSet;
use strandline::Topic;

/// The topics that are assigned to any member. An assignment counts as far as it is well formed.
pub(super) fn topics(group: &Group) -> BTreeSet<Topic> {
    let members = group.members.values().filter(|_| group.protocol_type == "consumer");
    members.flat_map(|member| topics_in(&member.assignment)).collect()
}

/// The generated decoder would allocate for whatever count a client claims.
fn topics_in(mut rest: &[u8]) -> impl Iterator<Item = Topic> {
    let count = rest.try_get_i16().and_then(|_version| rest.try_get_i32()).unwrap_or(0);
    (0..count).map_while(move |_| {
        let length = usize::from(rest.try_get_u16().ok()?);
        let name = rest.split_off(..length)?;
        let partitions = rest.try_get_u32().ok()? as usize;
        rest.split_off(..partitions.checked_mul(4)?)?;
        Topic::new(name).ok()
    })
}
