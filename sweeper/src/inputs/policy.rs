//! Looks up a topic's effective policy in a store.

use crate::decide::{self, Effective, Global};
use strandline::error::PolicyError;
use strandline::policy::DefaultRetention;
use strandline::{Bound, Policies, Policy, PolicyName, Store, Topic, TopicPolicy};

/// Returns a topic's configured and effective policy. A nonexistent topic counts as unbound.
///
/// # Errors
/// [`PolicyError::BindingsUnavailable`] if the application manages the bindings and cannot supply them.
pub fn applied(
    store: &Store,
    topic: &Topic,
    backstop_max_age_ms: Option<u64>,
) -> Result<(TopicPolicy, Effective), PolicyError> {
    let policies = store.policies().list()?;
    let global = global(&store.policies().default_retention().under(&policies.global), store.segment_max_age_ms());
    let name = policies.bindings.get(topic).map(PolicyName::as_str);
    Ok((policies.get(topic), decide::effective(name, &policies.definitions, &global, backstop_max_age_ms)))
}

/// Like [`applied`], with policies already read and the store's configured roll age.
#[must_use]
pub fn applied_of(
    policies: &Policies,
    topic: &Topic,
    segment_max_age_ms: Option<u64>,
    backstop_max_age_ms: Option<u64>,
) -> (TopicPolicy, Effective) {
    let global = global(&policies.global, segment_max_age_ms);
    let name = policies.bindings.get(topic).map(PolicyName::as_str);
    let effective = decide::effective(name, &policies.definitions, &global, backstop_max_age_ms);
    (policies.get(topic), effective)
}

impl Effective {
    /// Applies [`DefaultRetention::rolls_at_max_age`], as the passes do.
    #[must_use]
    pub fn with_default_roll(mut self, defaults: DefaultRetention) -> Effective {
        if let Some(age_ms) =
            self.max_age_ms.value.filter(|_| defaults.rolls_at_max_age && self.cleanup.value.deletes())
            && self.segment_max_age_ms.value.is_none_or(|roll_ms| roll_ms > age_ms)
        {
            self.segment_max_age_ms =
                decide::Setting { value: Some(age_ms.max(decide::SEGMENT_MAX_AGE_FLOOR_MS)), ..self.max_age_ms };
        }
        self
    }
}

/// The store-wide defaults: the manifest's values, falling back to the configuration.
pub(super) fn global(policy: &Policy, segment_max_age_ms: Option<u64>) -> Global {
    let or = Global { segment_max_age_ms, ..Global::default() };
    let value = |bound: Bound, or: Option<u64>| match bound {
        Bound::Inherit => or,
        Bound::Off => None,
        Bound::Is(value) => Some(value),
    };
    Global {
        max_age_ms: value(policy.max_age_ms, or.max_age_ms),
        max_bytes: value(policy.max_bytes, or.max_bytes),
        segment_max_age_ms: value(policy.segment_max_age_ms, or.segment_max_age_ms),
        cleanup: policy.cleanup.unwrap_or(or.cleanup),
        min_cleanable_dirty_ratio: value(policy.min_cleanable_dirty_ratio, or.min_cleanable_dirty_ratio),
        min_compaction_lag_ms: value(policy.min_compaction_lag_ms, or.min_compaction_lag_ms),
        max_compaction_lag_ms: value(policy.max_compaction_lag_ms, or.max_compaction_lag_ms),
        delete_retention_ms: value(policy.delete_retention_ms, or.delete_retention_ms),
    }
}
