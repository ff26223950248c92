//! Reports of corruption and repairs.

use super::write_unaudited;
use serde::{Deserialize, Serialize};
use std::fmt;
use strandline::Corruption;

/// The damaged part of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DamageKind {
    /// The header block, or a byte range without a valid batch.
    Stretch,
    /// The index or footer, which can be rebuilt from the data.
    Index,
    /// The whole file is missing or unreadable.
    File,
}

/// Corruption found in a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// Segment directory name.
    pub segment: String,
    /// The damaged part of a segment.
    pub kind: DamageKind,
    /// Start of the damaged byte range.
    pub position: Option<u64>,
    /// End of the damaged byte range, exclusive.
    pub until: Option<u64>,
    /// First unreadable offset.
    pub from_offset: u64,
    /// End of the unreadable offsets, exclusive.
    pub to_offset: u64,
    /// The check that failed.
    pub reason: String,
}

impl Damage {
    pub(crate) fn of(segment: &str, damage: strandline::Damage) -> Damage {
        let strandline::Damage { position, until, from, to, reason } = damage;
        Damage {
            segment: segment.to_owned(),
            kind: DamageKind::Stretch,
            position: Some(position.0),
            until: Some(until.0),
            from_offset: from.0,
            to_offset: to.0,
            reason,
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Damage { segment, kind, position, from_offset, to_offset, reason, .. } = self;
        f.write_str(segment)?;
        position.iter().try_for_each(|position| write!(f, " at {position}"))?;
        write!(f, ": {reason}")?;
        match kind {
            DamageKind::Index => f.write_str("; no records are lost, and the index is rebuilt on read"),
            _ if from_offset == to_offset => Ok(()),
            _ => write!(f, "; offsets {from_offset} to {to_offset} cannot be read"),
        }
    }
}

/// The result of repairing a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repaired {
    /// Segment directory name.
    pub segment: String,
    /// Corruption found in the data.
    pub damage: Vec<Damage>,
    /// Why the index or footer was unusable, if it was.
    pub index: Option<String>,
    /// Path of the original file relative to the store directory; `None` if none was kept.
    pub aside: Option<String>,
    /// The error from writing the audit log, if any. The operation still took effect.
    pub unaudited: Option<String>,
}

impl Repaired {
    pub(crate) fn new(segment: &str, repaired: strandline::Repaired, unaudited: Option<String>) -> Repaired {
        let of = |Corruption { position, until, from, to, reason, .. }: Corruption| {
            Damage::of(segment, strandline::Damage { position, until, from, to, reason })
        };
        Repaired {
            segment: segment.to_owned(),
            damage: repaired.corruption.into_iter().map(of).collect(),
            index: repaired.index.map(str::to_owned),
            aside: repaired.aside,
            unaudited,
        }
    }
}

impl fmt::Display for Repaired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Repaired { segment, damage, aside, unaudited, .. } = self;
        if !damage.is_empty() && damage.iter().all(|damage| damage.from_offset == damage.to_offset) {
            writeln!(f, "{segment} has lost no records")?;
        }
        match aside {
            None if !damage.is_empty() => writeln!(f, "{segment} is restored from the bucket")?,
            Some(aside) => writeln!(f, "{segment} is repaired; the original file is {aside}")?,
            None => writeln!(f, "{segment} needs no repair")?,
        }
        write_unaudited(f, unaudited.as_deref())
    }
}
