//! Named retention and compaction policies that topics share. The store keeps them; `strandline-sweeper` enforces them.

mod cleanup;
mod enforcement;
mod fields;
mod internal;
mod named;
mod queue;
mod ratio;
mod rules;
mod setters;
mod stored;
mod tiering;

pub use cleanup::Cleanup;
pub use enforcement::DefaultRetention;
pub(crate) use enforcement::Enforcement;
pub use fields::{
    FieldError, FieldValue, Fields, HOST_FIELD_BYTES_MAX, HOST_FIELDS_MAX, HOST_VALUE_BYTES_MAX,
    SEGMENT_MAX_AGE_MS_MIN, is_own_field,
};
pub(crate) use internal::has_internal_name;
pub use internal::{DELETION_MARKER, GROUP_MARKER, LOST_OFFSETS};
pub use named::{
    Levels, POLICIES_MAX, POLICY_NAME_BYTES_MAX, Policies, PolicyName, PolicyNameError, RETENTION_HOLD, TopicPolicy,
};
pub use queue::{BACKLOG_FIELD, CONSUMED_FIELD};
pub use ratio::{RATIO_MAX, Ratio};
pub use rules::{RULES_FIELD, RetentionRules};
pub use tiering::{TIERING_FIELDS, Tiering};

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A numeric policy field. Inherited, disabled and zero are three different values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Bound {
    /// Use the global value.
    #[default]
    Inherit,
    /// Disable the rule, regardless of the global value.
    Off,
    /// Use this value.
    Is(u64),
}

/// A policy field that turns something on or off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Switch {
    /// Use the global value.
    #[default]
    Inherit,
    /// Set to null, which has the effect of `Is(false)`.
    Off,
    /// Use this value.
    Is(bool),
}

impl Switch {
    /// Whether it is on. `None` inherits.
    #[must_use]
    pub fn is_on(self) -> Option<bool> {
        match self {
            Switch::Inherit => None,
            Switch::Off => Some(false),
            Switch::Is(is_on) => Some(is_on),
        }
    }
}

/// Retention and compaction settings. Unset fields inherit the global values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "stored::Serialized", into = "stored::Serialized")]
pub struct Policy {
    /// A segment expires this many milliseconds after it is sealed.
    pub max_age_ms: Bound,
    /// A partition's oldest sealed segments expire while its sealed bytes exceed this.
    pub max_bytes: Bound,
    /// A segment is rolled at this age, in milliseconds; 60,000 at least.
    pub segment_max_age_ms: Bound,
    /// The cleanup policy; `None` inherits. It cannot be disabled.
    pub cleanup: Option<Cleanup>,
    /// The uncompacted share of a log's bytes that triggers compaction, in thousandths. `Off` disables this trigger.
    pub min_cleanable_dirty_ratio: Bound,
    /// Segments sealed within this many milliseconds are not compacted. `Off` equals 0.
    pub min_compaction_lag_ms: Bound,
    /// A log is compacted when its oldest dirty record is older than this, in milliseconds.
    pub max_compaction_lag_ms: Bound,
    /// Milliseconds to keep a tombstone after a pass first finds it in the compacted part. `Off` keeps it forever.
    pub delete_retention_ms: Bound,
    /// Whether sealed segments are uploaded to the store's bucket.
    pub remote: Switch,
    /// See [`Tiering::local_max_age_ms`].
    pub local_max_age_ms: Bound,
    /// See [`Tiering::local_max_bytes`].
    pub local_max_bytes: Bound,
    /// How the age and size limits are applied; `None` inherits.
    pub rules: Option<RetentionRules>,
    /// Whether records expire once every consumer group of their topic has committed past them.
    pub expires_consumed: Switch,
    /// Appends are refused while a partition has about this many readable bytes.
    pub backlog_max_bytes: Bound,
    /// Application-defined fields, which the store does not interpret. `None` means disabled.
    pub host: BTreeMap<String, Option<String>>,
}

impl Policy {
    /// Whether any compaction field is set.
    #[must_use]
    pub fn speaks_of_compaction(&self) -> bool {
        let bounds = [
            self.min_cleanable_dirty_ratio,
            self.min_compaction_lag_ms,
            self.max_compaction_lag_ms,
            self.delete_retention_ms,
        ];
        self.cleanup.is_some() || bounds.iter().any(|bound| *bound != Bound::Inherit)
    }

    /// The minimum and maximum compaction lag, if the minimum exceeds the maximum. Ignores inherited values.
    #[must_use]
    pub fn crossed_lags(&self) -> Option<(u64, u64)> {
        match (self.min_compaction_lag_ms, self.max_compaction_lag_ms) {
            (Bound::Is(min_ms), Bound::Is(max_ms)) if min_ms > max_ms => Some((min_ms, max_ms)),
            _ => None,
        }
    }
}
