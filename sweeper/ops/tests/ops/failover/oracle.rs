//! What the model's clients have been told, and the rules that the nodes have to keep.

use super::process::{Call, Contents, GROUPS, OUTPUTS, TABLE, TOPICS, outputs_of};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Oracle {
    /// The records that were acknowledged, or read on any node.
    records: [BTreeMap<u64, String>; TABLE],
    /// The highest offset of each group that was acknowledged, and that has taken effect on any node.
    acknowledged: BTreeMap<String, u64>,
    seen: BTreeMap<String, u64>,
    pub present: BTreeSet<String>,
    deleted: BTreeSet<String>,
}

pub fn require(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}

fn raise(offsets: &mut BTreeMap<String, u64>, group: &str, offset: u64) {
    let known = offsets.entry(group.to_owned()).or_default();
    *known = offset.max(*known);
}

impl Oracle {
    pub fn end(&self, log: usize) -> u64 {
        self.records[log].last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    fn note_record(&mut self, log: usize, offset: u64, value: &str) -> Result<(), String> {
        let known = self.records[log].entry(offset).or_insert_with(|| value.to_owned());
        require(known == value, || format!("{known:?} at {offset} of {} is lost to {value:?}", TOPICS[log]))
    }

    pub fn note_success(&mut self, call: Call, offset: u64) -> Result<(), String> {
        match call {
            Call::Append(log, value) => self.note_record(log, offset, &value)?,
            Call::Transform(group) | Call::Commit(group) => raise(&mut self.acknowledged, &group, offset),
            Call::Put(key) => _ = self.present.insert(key),
            Call::Delete(key) => _ = self.deleted.insert(key),
            Call::Barrier(_) | Call::Mismatch | Call::Scan(_) => {}
        }
        Ok(())
    }

    pub fn note_read(&mut self, contents: &Contents) -> Result<(), String> {
        for (group, offset) in &contents.commits {
            raise(&mut self.seen, group, *offset);
        }
        for (log, records) in contents.records.iter().enumerate() {
            for (offset, value) in records {
                self.note_record(log, *offset, value)?;
            }
        }
        Ok(())
    }

    /// Checks a node that has caught up. Its writes are `whole` if all partitions were always promoted together.
    pub fn check(&mut self, contents: &Contents, whole: bool) -> Result<(), String> {
        self.note_read(contents)?;
        let rows = contents.rows.as_ref().expect("it has caught up");
        let committed = |group: &str| contents.commits.get(group).copied().unwrap_or(0);
        for group in GROUPS {
            for log in OUTPUTS {
                let wanted = |end: u64| {
                    Vec::from_iter(
                        (0..end)
                            .filter(|offset| outputs_of(*offset).contains(&log))
                            .map(|offset| format!("{group} {offset}")),
                    )
                };
                let found =
                    Vec::from_iter(contents.records[log].values().filter(|value| value.starts_with(group)).cloned());
                let seen = self.seen.get(group).copied().unwrap_or(0);
                require(wanted(seen).iter().all(|value| found.contains(value)), || {
                    format!("offset {seen} outlives its output: {found:?}")
                })?;
                require(!whole || found == wanted(committed(group)), || {
                    format!("a write is torn: {found:?} for {}", committed(group))
                })?;
            }
        }
        let row = rows.get(GROUPS[0]).map_or("0", String::as_str);
        require(!whole || row == committed(GROUPS[0]).to_string(), || format!("the write of row {row} is torn"))?;
        for (log, records) in self.records.iter().enumerate() {
            for (offset, value) in records.range(contents.offsets[log].start..) {
                require(contents.records[log].contains_key(offset), || {
                    format!("{value:?} at {offset} of {} is lost", TOPICS[log])
                })?;
            }
        }
        for (group, offset) in &self.acknowledged {
            require(committed(group) >= *offset, || format!("offset {offset} of group {group} is lost"))?;
        }
        require(self.present.iter().all(|key| rows.contains_key(key)), || {
            format!("a row of {:?} is lost", self.present)
        })?;
        require(!self.deleted.iter().any(|key| rows.contains_key(key)), || {
            format!("a deleted key of {:?} is back", self.deleted)
        })
    }
}
