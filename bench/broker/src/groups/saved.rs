//! Stores each group's members and assignment in the node, so that a restart causes no rebalance.
//!
//! A group is split over several rows. If they come from different saves, it is dropped, and its members join again.

use super::group::{Group, Phase};
use super::member::JoinRequest;
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use strandline_sweeper::node::{Node, NodeError};

/// The NUL keeps these keys apart from those that start with a topic name.
const PREFIX: &str = "\0group ";
const PART_BYTES: usize = 128 << 10;

/// A group as it was saved.
pub(super) struct Loaded {
    /// The wall-clock time of the save.
    pub at_ms: u64,
    /// `None` if it had no members.
    pub group: Option<Group>,
}

/// The number of rows of each saved group.
#[derive(Debug, Default)]
pub(crate) struct Saved(BTreeMap<String, usize>);

fn key(name: &str, part: usize) -> Vec<u8> {
    format!("{PREFIX}{part} {name}").into_bytes()
}

impl Saved {
    /// Reads all saved groups. Blocks.
    pub(super) fn load(&mut self, node: &Node) -> Result<BTreeMap<String, Loaded>, NodeError> {
        let mut groups = BTreeMap::<String, BTreeMap<usize, Vec<u8>>>::new();
        for (key, value) in node.state_rows_under(PREFIX.as_bytes())? {
            let key = String::from_utf8_lossy(&key[PREFIX.len()..]).into_owned();
            let Some((Ok(part), name)) = key.split_once(' ').map(|(part, name)| (part.parse(), name)) else { continue };
            groups.entry(name.to_owned()).or_default().insert(part, value);
        }
        self.0 =
            groups.iter().map(|(name, parts)| (name.clone(), parts.keys().max().map_or(0, |last| last + 1))).collect();
        Ok(groups.into_iter().filter_map(|(name, parts)| Some((name, decode(&joined(&parts)?)?))).collect())
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Durably replaces groups with what [`encode`] returned, or deletes them. Blocks.
    pub(crate) fn save(&mut self, node: &Node, groups: &[(String, Option<Vec<u8>>)]) -> Result<(), NodeError> {
        let mut rows = Vec::new();
        for (name, state) in groups {
            let mut parts = state.iter().flat_map(|state| split(state));
            let count = self.0.entry(name.clone()).or_default();
            *count = part_count(state).max(*count);
            rows.extend((0..*count).map(|part| (key(name, part), parts.next())));
        }
        node.save_state_rows(&rows)?;
        for (name, state) in groups {
            match part_count(state) {
                0 => self.0.remove(name),
                count => self.0.insert(name.clone(), count),
            };
        }
        Ok(())
    }
}

fn part_count(state: &Option<Vec<u8>>) -> usize {
    state.as_ref().map_or(0, |state| state.len().div_ceil(PART_BYTES))
}

/// Each part starts with the checksum of the whole.
fn split(state: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let checksum = crc32c::crc32c(state).to_be_bytes();
    state.chunks(PART_BYTES).map(move |part| [&checksum, part].concat())
}

fn joined(parts: &BTreeMap<usize, Vec<u8>>) -> Option<Vec<u8>> {
    let checksum = parts.get(&0)?.first_chunk::<4>()?;
    let state = Vec::from_iter(parts.values().map_while(|part| part.strip_prefix(checksum))).concat();
    (crc32c::crc32c(&state).to_be_bytes() == *checksum).then_some(state)
}

fn put(out: &mut Vec<u8>, bytes: impl AsRef<[u8]>) {
    out.put_u32(bytes.as_ref().len() as u32);
    out.put_slice(bytes.as_ref());
}

/// Encodes a group, which is `None` if it has no members. A bitwise inverted generation means that the group must
/// rebalance after a restart.
pub(super) fn encode(group: Option<&Group>, at_ms: u64) -> Vec<u8> {
    let mut out = at_ms.to_be_bytes().to_vec();
    let Some(group) = group else { return out };
    out.put_i32(if group.phase == Phase::Stable && group.withheld.is_empty() {
        group.generation
    } else {
        !group.generation
    });
    [&group.protocol_type, &group.protocol, &group.leader].into_iter().for_each(|text| put(&mut out, text));
    for member in group.members.values() {
        let request = &member.request;
        out.put_slice(&[request.instance.is_some().into(), request.can_skip_assignment.into()]);
        for text in [&request.id, request.instance.as_deref().unwrap_or_default(), &request.client, &request.host] {
            put(&mut out, text);
        }
        [request.session_timeout, request.rebalance_timeout]
            .into_iter()
            .for_each(|timeout| out.put_u64(timeout.as_millis() as u64));
        put(&mut out, &member.assignment);
        out.put_u32(request.protocols.len() as u32);
        for (name, metadata) in &request.protocols {
            put(&mut out, name);
            put(&mut out, metadata);
        }
    }
    out
}

fn take_bytes(rest: &mut &[u8]) -> Option<Bytes> {
    let length = rest.try_get_u32().ok()? as usize;
    rest.split_off(..length).map(Bytes::copy_from_slice)
}

fn take_text(rest: &mut &[u8]) -> Option<String> {
    String::from_utf8(take_bytes(rest)?.into()).ok()
}

pub(super) fn decode(mut state: &[u8]) -> Option<Loaded> {
    let rest = &mut state;
    let at_ms = rest.try_get_u64().ok()?;
    if rest.is_empty() {
        return Some(Loaded { at_ms, group: None });
    }
    let mut group = Group::default();
    group.generation = rest.try_get_i32().ok()?;
    (group.protocol_type, group.protocol, group.leader) = (take_text(rest)?, take_text(rest)?, take_text(rest)?);
    while !rest.is_empty() {
        let (is_static, can_skip_assignment) = (rest.try_get_u8().ok()? != 0, rest.try_get_u8().ok()? != 0);
        let (id, instance, client, host) = (take_text(rest)?, take_text(rest)?, take_text(rest)?, take_text(rest)?);
        let mut timeout = || rest.try_get_u64().ok().map(Duration::from_millis);
        let (session_timeout, rebalance_timeout) = (timeout()?, timeout()?);
        let assignment = take_bytes(rest)?;
        let protocols = (0..rest.try_get_u32().ok()?).map(|_| Some((take_text(rest)?, take_bytes(rest)?)));
        let request = JoinRequest {
            id,
            instance: is_static.then_some(instance),
            protocol_type: group.protocol_type.clone(),
            protocols: protocols.collect::<Option<_>>()?,
            session_timeout,
            rebalance_timeout,
            client,
            host,
            can_skip_assignment,
        };
        group.restore_member(request, assignment, Instant::now());
    }
    if group.generation < 0 {
        group.generation = !group.generation;
        group.start_rebalance(Instant::now());
    }
    Some(Loaded { at_ms, group: Some(group) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_loaded_whole_or_not_at_all() {
        let mut group = Group::default();
        let protocols = vec![("range".to_owned(), Bytes::from(vec![7; 2 * PART_BYTES]))];
        let request =
            JoinRequest { id: "a".to_owned(), instance: Some(String::new()), protocols, ..JoinRequest::default() };
        group.restore_member(request.clone(), "all".into(), Instant::now());
        let parts = |at_ms| BTreeMap::from_iter(split(&encode(Some(&group), at_ms)).enumerate());
        let loaded = joined(&parts(1)).and_then(|state| decode(&state)?.group).expect("a group");
        assert_eq!((&loaded.members["a"].request, &loaded.members["a"].assignment[..]), (&request, &b"all"[..]));

        let mut interrupted = parts(1);
        interrupted.extend(parts(2).pop_first());
        assert_eq!(joined(&interrupted), None);
    }
}
