//! JSON response types shared by `--json`, the admin socket and the HTTP API.
//!
//! Numbers are exact, in the unit that the field name gives. `Display` produces the CLI's text output.

mod damage;
mod inventory;
mod orphans;
mod passes;
mod policies;
mod policy_edits;
mod snapshots;
mod tiers;

pub use crate::error::Refusal;
pub use damage::{Damage, DamageKind, Repaired};
pub use inventory::{Log, Segment, Topic, Topics};
pub use orphans::{Orphan, Orphans};
pub(crate) use passes::SweepReport;
pub use passes::{
    Compacted, CompactedLog, Explained, ExplainedSegment, Left, PolicyPreview, Previewed, Swept, SweptSegment,
};
pub(crate) use policies::field_text;
pub use policies::{Applied, Field, Policies, Policy, TopicPolicy};
pub use policy_edits::{DefinitionPreview, StoredPolicy, TopicPreview};
pub use snapshots::{CutShort, LeftOut, SnapshotTaken};
pub(crate) use tiers::{RequiredSegments, Tiers, WithRemote};

use serde::{Deserialize, Serialize};
use std::fmt;

/// Confirmation of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// Human-readable description of the change.
    pub done: String,
    /// The error from writing the audit log, if any. The operation still took effect.
    pub unaudited: Option<String>,
}

impl fmt::Display for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.done)?;
        write_unaudited(f, self.unaudited.as_deref())
    }
}

/// Writes a warning if the audit record could not be written.
fn write_unaudited(f: &mut fmt::Formatter<'_>, unaudited: Option<&str>) -> fmt::Result {
    unaudited.into_iter().try_for_each(|why| writeln!(f, "warning: not yet recorded in the audit log: {why}"))
}
