//! The stored form of a [`Policy`]. The manifest and serde hold six built-in fields as text, beside the application's.

use super::tiering::{ENABLED, LOCAL_MAX_AGE_MS, LOCAL_MAX_BYTES};
use super::{BACKLOG_FIELD, Bound, CONSUMED_FIELD, Cleanup, Policy, RULES_FIELD, RetentionRules, Switch};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

impl Policy {
    /// The fields that are stored as text: those of tiered storage and queues, the rules, and the application's.
    /// `None` means disabled.
    #[must_use]
    pub fn text_fields(&self) -> BTreeMap<String, Option<String>> {
        let built_in = [
            (ENABLED, switch_text(self.remote)),
            (LOCAL_MAX_AGE_MS, bound_text(self.local_max_age_ms)),
            (LOCAL_MAX_BYTES, bound_text(self.local_max_bytes)),
            (RULES_FIELD, self.rules.map(|rules| Some(rules.name().to_owned()))),
            (CONSUMED_FIELD, switch_text(self.expires_consumed)),
            (BACKLOG_FIELD, bound_text(self.backlog_max_bytes)),
        ];
        let mut fields = self.host.clone();
        for (name, text) in built_in {
            if let Some(text) = text {
                fields.insert(name.to_owned(), text);
            }
        }
        fields
    }

    /// Sets one of the [`Policy::text_fields`]. An application may use a built-in name for other values, which stay
    /// its own.
    pub(crate) fn set_text_field(&mut self, name: String, text: Option<String>) {
        let value = text.as_deref();
        let rules = value.and_then(RetentionRules::from_name).filter(|rules| Some(rules.name()) == value);
        match (name.as_str(), parse_switch(value), parse_bound(value)) {
            (ENABLED, Some(switch), _) => self.remote = switch,
            (CONSUMED_FIELD, Some(switch), _) => self.expires_consumed = switch,
            (LOCAL_MAX_AGE_MS, _, Some(bound)) => self.local_max_age_ms = bound,
            (LOCAL_MAX_BYTES, _, Some(bound)) => self.local_max_bytes = bound,
            (BACKLOG_FIELD, _, Some(bound)) => self.backlog_max_bytes = bound,
            (RULES_FIELD, ..) if rules.is_some() => self.rules = rules,
            _ => _ = self.host.insert(name, text),
        }
    }
}

fn switch_text(switch: Switch) -> Option<Option<String>> {
    match switch {
        Switch::Inherit => None,
        Switch::Off => Some(None),
        Switch::Is(is_on) => Some(Some(is_on.to_string())),
    }
}

fn bound_text(bound: Bound) -> Option<Option<String>> {
    match bound {
        Bound::Inherit => None,
        Bound::Off => Some(None),
        Bound::Is(number) => Some(Some(number.to_string())),
    }
}

fn parse_switch(text: Option<&str>) -> Option<Switch> {
    let Some(text) = text else { return Some(Switch::Off) };
    text.parse().ok().map(Switch::Is)
}

/// Accepts only what [`bound_text`] writes, so that a policy is stored again with the same bytes.
fn parse_bound(text: Option<&str>) -> Option<Bound> {
    let Some(text) = text else { return Some(Bound::Off) };
    text.parse().ok().filter(|number: &u64| number.to_string() == text).map(Bound::Is)
}

/// The serde form, which Raft logs and the messages of a cluster contain.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Policy")]
pub(super) struct Serialized {
    max_age_ms: Bound,
    max_bytes: Bound,
    segment_max_age_ms: Bound,
    cleanup: Option<Cleanup>,
    min_cleanable_dirty_ratio: Bound,
    min_compaction_lag_ms: Bound,
    max_compaction_lag_ms: Bound,
    delete_retention_ms: Bound,
    host: BTreeMap<String, Option<String>>,
}

impl From<Policy> for Serialized {
    fn from(policy: Policy) -> Serialized {
        Serialized {
            max_age_ms: policy.max_age_ms,
            max_bytes: policy.max_bytes,
            segment_max_age_ms: policy.segment_max_age_ms,
            cleanup: policy.cleanup,
            min_cleanable_dirty_ratio: policy.min_cleanable_dirty_ratio,
            min_compaction_lag_ms: policy.min_compaction_lag_ms,
            max_compaction_lag_ms: policy.max_compaction_lag_ms,
            delete_retention_ms: policy.delete_retention_ms,
            host: policy.text_fields(),
        }
    }
}

impl From<Serialized> for Policy {
    fn from(stored: Serialized) -> Policy {
        let mut policy = Policy {
            max_age_ms: stored.max_age_ms,
            max_bytes: stored.max_bytes,
            segment_max_age_ms: stored.segment_max_age_ms,
            cleanup: stored.cleanup,
            min_cleanable_dirty_ratio: stored.min_cleanable_dirty_ratio,
            min_compaction_lag_ms: stored.min_compaction_lag_ms,
            max_compaction_lag_ms: stored.max_compaction_lag_ms,
            delete_retention_ms: stored.delete_retention_ms,
            ..Policy::default()
        };
        for (name, text) in stored.host {
            policy.set_text_field(name, text);
        }
        policy
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn built_in_fields_are_typed_and_keep_their_serialized_form() {
        let mut stored = serde_json::to_value(Policy::default()).expect("plain data");
        assert_eq!(stored.as_object().map(serde_json::Map::len), Some(9));
        stored["host"] = json!({
            "backlog.max_bytes": null,
            "remote.enabled": null,
            "remote.local_max_age_ms": "007",
            "remote.local_max_bytes": "7",
            "retention.consumed": "true",
            "retention.rules": "kafka",
        });
        let expected = Policy {
            backlog_max_bytes: Bound::Off,
            remote: Switch::Off,
            local_max_bytes: Bound::Is(7),
            expires_consumed: Switch::Is(true),
            rules: Some(RetentionRules::Kafka),
            host: BTreeMap::from([(LOCAL_MAX_AGE_MS.to_owned(), Some("007".to_owned()))]),
            ..Policy::default()
        };
        assert_eq!(serde_json::from_value::<Policy>(stored.clone()).expect("a policy"), expected);
        assert_eq!(serde_json::to_value(expected).expect("plain data"), stored);
    }
}
