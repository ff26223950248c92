//! Looks up a topic's effective policy in a store.

use crate::passes::decide::{self, DeletionPolicy, Effective, Global, Origin, Setting};
use strandline::error::PolicyError;
use strandline::policy::DefaultRetention;
use strandline::{Bound, Cleanup, Policies, Policy, PolicyName, Store, Topic, TopicPolicy};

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
    let defaults = store.policies().default_retention();
    Ok((policies.get(topic), in_force(&policies, topic, (defaults, store.segment_max_age_ms()), backstop_max_age_ms)))
}

/// The effective policy that passes enforce, given the application's defaults and the store's configured roll age.
#[must_use]
pub fn in_force(
    policies: &Policies,
    topic: &Topic,
    (defaults, segment_max_age_ms): (DefaultRetention, Option<u64>),
    backstop_max_age_ms: Option<u64>,
) -> Effective {
    let global = global(&defaults.under(&policies.global), segment_max_age_ms);
    let name = policies.bindings.get(topic).map(PolicyName::as_str);
    let mut effective = decide::effective(name, &policies.definitions, &global, backstop_max_age_ms);
    if policies.is_queue(topic) {
        for limit in [&mut effective.max_age_ms, &mut effective.max_bytes] {
            if limit.origin == Origin::Global && limit.value.is_some() {
                *limit = Setting { value: None, origin: Origin::Queue };
            }
        }
    }
    if effective.cleanup.value.compacts() && !policies.cleanup(topic).compacts() {
        effective.cleanup = Setting { value: Cleanup::Delete, origin: Origin::Queue };
    }
    if defaults.rolls_within_a_minute
        && effective.segment_max_age_ms.value.is_some()
        && let Some(short) = short_roll(name.and_then(|name| policies.definitions.get(name)), &policies.global)
    {
        effective.segment_max_age_ms = short;
    }
    if let Some(hold) = policies.definitions.get(strandline::policy::RETENTION_HOLD) {
        effective.max_age_ms.value = None;
        effective.max_bytes.value = None;
        if let Bound::Is(lag_ms) = hold.min_compaction_lag_ms {
            effective.min_compaction_lag_ms.value = effective.min_compaction_lag_ms.value.max(Some(lag_ms));
        }
    }
    effective.with_default_roll(defaults)
}

/// The roll age in the Kafka broker's field `segment.ms`, unless `segment_max_age_ms` was changed since.
#[must_use]
pub fn short_roll(own: Option<&Policy>, global: &Policy) -> Option<Setting> {
    const FIELD: &str = "segment.ms";
    let own = own.filter(|own| own.segment_max_age_ms != Bound::Inherit || own.host.contains_key(FIELD));
    let (policy, origin) = own.map_or((global, Origin::Global), |own| (own, Origin::Policy));
    let applies = matches!(policy.segment_max_age_ms, Bound::Inherit | Bound::Is(decide::SEGMENT_MAX_AGE_FLOOR_MS));
    let ms = policy.host.get(FIELD)?.as_ref()?.parse().ok()?;
    applies.then_some(Setting { value: Some(ms), origin })
}

impl Effective {
    /// Applies [`DefaultRetention::rolls_at_max_age`], as the passes do. A roll age that is off stays off.
    #[must_use]
    pub fn with_default_roll(mut self, defaults: DefaultRetention) -> Effective {
        let roll_min_ms = if defaults.rolls_within_a_minute { 0 } else { decide::SEGMENT_MAX_AGE_FLOOR_MS };
        let cleanup = self.cleanup.value;
        // Roll early enough that the minimum lag ends within the maximum lag.
        let min_lag_ms = self.min_compaction_lag_ms.value.unwrap_or(0);
        let lag_ms = self.max_compaction_lag_ms.value.map(|max_ms| max_ms.saturating_sub(min_lag_ms).max(max_ms / 8));
        let limits = [
            (self.max_age_ms, cleanup.deletes()),
            (
                Setting { value: lag_ms, ..self.max_compaction_lag_ms },
                cleanup.compacts() && defaults.rolls_within_a_minute,
            ),
        ];
        for (limit, applies) in limits {
            if let Some(ms) = limit.value.filter(|_| defaults.rolls_at_max_age && applies).map(|ms| ms.max(roll_min_ms))
                && self.segment_max_age_ms.value.is_some_and(|roll_ms| roll_ms > ms)
            {
                self.segment_max_age_ms = Setting { value: Some(ms), ..limit };
            }
        }
        self
    }
}

/// The store-wide defaults: the manifest's values, falling back to the configuration.
fn global(policy: &Policy, segment_max_age_ms: Option<u64>) -> Global {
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

/// What a store's passes delete by, under `policies`.
pub(crate) fn deletion_policy(
    store: &Store,
    policies: &Policies,
    topic: &Topic,
    effective: &Effective,
) -> DeletionPolicy {
    let rules = policies.rules(topic, store.policies().default_retention());
    DeletionPolicy::new(effective, rules, policies.expires_consumed(topic))
}
