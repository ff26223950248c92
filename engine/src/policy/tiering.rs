//! The policy fields of tiered storage.

use super::CONSUMED_FIELD;
use super::{Bound, Cleanup, DefaultRetention, FieldError, FieldValue, Policies, Policy, Switch};
use crate::id::Topic;
use std::time::Duration;

pub(super) const ENABLED: &str = "remote.enabled";
pub(super) const LOCAL_MAX_AGE_MS: &str = "remote.local_max_age_ms";
pub(super) const LOCAL_MAX_BYTES: &str = "remote.local_max_bytes";

/// The field names of the on/off switch, the local age limit and the local size limit.
pub const TIERING_FIELDS: [&str; 3] = [ENABLED, LOCAL_MAX_AGE_MS, LOCAL_MAX_BYTES];

/// How a topic uses the store's bucket, if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tiering {
    /// Whether sealed segments are uploaded. Default true. Compacted topics are only [copied](Policies::is_copied).
    pub is_enabled: bool,
    /// How long an uploaded segment stays on the local disk after it was sealed.
    pub local_max_age_ms: Option<u64>,
    /// How many bytes of each log's sealed segments stay on the local disk once they are uploaded.
    pub local_max_bytes: Option<u64>,
}

impl Default for Tiering {
    fn default() -> Tiering {
        Tiering { is_enabled: true, local_max_age_ms: None, local_max_bytes: None }
    }
}

impl Policy {
    /// Whether the policy turns tiered storage on or off. `None` inherits.
    #[must_use]
    pub fn remote(&self) -> Option<bool> {
        self.remote.is_on()
    }

    /// The policy's [`Tiering::local_max_age_ms`].
    #[must_use]
    pub fn local_max_age_ms(&self) -> Bound {
        self.local_max_age_ms
    }

    /// The policy's [`Tiering::local_max_bytes`].
    #[must_use]
    pub fn local_max_bytes(&self) -> Bound {
        self.local_max_bytes
    }

    /// Turns tiered storage on or off.
    #[must_use]
    pub fn with_remote(self, is_enabled: bool) -> Policy {
        Policy { remote: Switch::Is(is_enabled), ..self }
    }

    /// Sets [`Tiering::local_max_age_ms`].
    #[must_use]
    pub fn with_local_max_age(self, age: Duration) -> Policy {
        Policy { local_max_age_ms: Bound::Is(age.as_millis().try_into().unwrap_or(u64::MAX)), ..self }
    }

    /// Sets [`Tiering::local_max_bytes`].
    #[must_use]
    pub fn with_local_max_bytes(self, bytes: u64) -> Policy {
        Policy { local_max_bytes: Bound::Is(bytes), ..self }
    }

    /// Turns [`Tiering::local_max_age_ms`] off, even if the store has a default.
    #[must_use]
    pub fn without_local_max_age(self) -> Policy {
        Policy { local_max_age_ms: Bound::Off, ..self }
    }

    /// Turns [`Tiering::local_max_bytes`] off, even if the store has a default.
    #[must_use]
    pub fn without_local_max_bytes(self) -> Policy {
        Policy { local_max_bytes: Bound::Off, ..self }
    }

    /// Refuses to turn tiered storage on together with compaction, whether the policy sets compaction itself or it is
    /// `inherited`.
    pub(crate) fn check_tiering(&self, inherited: Option<Cleanup>) -> Result<(), FieldError> {
        match self.cleanup.or(inherited).filter(|cleanup| cleanup.compacts() && self.remote() == Some(true)) {
            None => Ok(()),
            Some(cleanup) => Err(FieldError::Host {
                field: ENABLED.to_owned(),
                value: "true".to_owned(),
                reason: format!(
                    "a compacted topic (cleanup = {cleanup}) cannot use tiered storage: turn one of them off"
                ),
            }),
        }
    }
}

/// Validates one of [`TIERING_FIELDS`] or of the fields of queues, and returns its stored form.
pub(super) fn parse(field: &str, value: &FieldValue) -> Result<Option<String>, FieldError> {
    let (FieldValue::Text(text) | FieldValue::Other(text)) = value else {
        return match value {
            FieldValue::Off => Ok(None),
            FieldValue::Number(number) if !matches!(field, ENABLED | CONSUMED_FIELD) => Ok(Some(number.to_string())),
            _ => Err(invalid(field, value)),
        };
    };
    // `Fields::from` gives the stored text, since an application's own field may have the same name.
    let is_valid = match field {
        ENABLED | CONSUMED_FIELD => ["true", "false"].contains(&text.as_str()),
        _ => text.parse::<u64>().is_ok_and(|number| number.to_string() == *text),
    };
    if is_valid { Ok(Some(text.clone())) } else { Err(invalid(field, value)) }
}

fn invalid(field: &str, value: &FieldValue) -> FieldError {
    let (field, value) = (field.to_owned(), super::fields::shown(&value.to_string()));
    match field.as_str() {
        ENABLED | CONSUMED_FIELD => {
            FieldError::Host { field, value: value.replace('"', ""), reason: "use true or false".to_owned() }
        }
        _ => FieldError::NotANumber { field, value },
    }
}

impl Policies {
    /// Whether a topic is bound to a policy that is not defined.
    #[must_use]
    pub fn is_undefined(&self, topic: &Topic) -> bool {
        self.bindings.get(topic).is_some_and(|name| !self.definitions.contains_key(name))
    }

    /// A topic's effective settings: from its policy, else the global values, else `defaults`. Nothing is uploaded
    /// under an undefined policy, and a [Raft log](Policies::is_raft) only if its own policy says so.
    #[must_use]
    pub fn tiering(&self, topic: &Topic, defaults: DefaultRetention) -> Tiering {
        let own = self.bindings.get(topic).and_then(|name| self.definitions.get(name));
        let (layers, defaults) = (|| own.into_iter().chain([&self.global]), defaults.tiering);
        let limit =
            |field: fn(&Policy) -> Bound, default| match layers().map(field).find(|bound| *bound != Bound::Inherit) {
                Some(Bound::Is(limit)) => Some(limit),
                Some(_) => None,
                None => default,
            };
        Tiering {
            is_enabled: self.uploads(topic, defaults) && !self.cleanup(topic).compacts(),
            local_max_age_ms: limit(Policy::local_max_age_ms, defaults.local_max_age_ms),
            local_max_bytes: limit(Policy::local_max_bytes, defaults.local_max_bytes),
        }
    }

    /// Whether the topic is compacted and has a copy in the bucket. Its segments are never evicted.
    #[must_use]
    pub fn is_copied(&self, topic: &Topic, defaults: DefaultRetention) -> bool {
        let is_wanted = match topic.as_bytes() {
            // A copy that is newer than the copies of the data logs would make the broker drop retries as duplicates.
            b"__producer_state" if self.is_internal(topic) => false,
            // Copied by default, since any uploaded topic may have consumers.
            b"__consumer_offsets" if self.is_internal(topic) => {
                self.bindings.get(topic).and_then(|name| self.definitions.get(name)?.remote()).unwrap_or(true)
            }
            _ => self.uploads(topic, defaults.tiering),
        };
        is_wanted && self.cleanup(topic).compacts()
    }

    fn uploads(&self, topic: &Topic, defaults: Tiering) -> bool {
        let own = self.bindings.get(topic).and_then(|name| self.definitions.get(name));
        let inherited = || self.global.remote().unwrap_or(defaults.is_enabled) && !self.is_raft(topic);
        own.and_then(Policy::remote).unwrap_or_else(inherited) && !self.is_undefined(topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::{Fields, PolicyName};

    fn policy(json: &str) -> Result<Policy, FieldError> {
        serde_json::from_str::<Fields>(json).expect("JSON").policy(&[])
    }

    #[test]
    fn inherit_off_and_zero_differ() {
        let (topic, name) = (Topic::new("t").expect("a topic"), PolicyName::new("p").expect("a name"));
        let mut policies = Policies { global: Policy::default().with_local_max_bytes(7), ..Policies::default() };
        policies.bindings.insert(topic.clone(), name.clone());
        for (json, is_enabled, local_max_bytes) in [
            ("{}", true, Some(7)),
            (r#"{"remote.local_max_bytes": null, "remote.enabled": true}"#, true, None),
            (r#"{"remote.local_max_bytes": 0, "remote.enabled": false}"#, false, Some(0)),
            (r#"{"remote.enabled": null}"#, false, Some(7)),
            (r#"{"cleanup": "compact"}"#, false, Some(7)),
        ] {
            let own = policy(json).expect("valid");
            assert_eq!(Fields::from(&own).policy(&[]), Ok(own.clone()));
            policies.definitions.insert(name.clone(), own);
            let expected = Tiering { is_enabled, local_max_bytes, local_max_age_ms: None };
            assert_eq!(policies.tiering(&topic, DefaultRetention::default()), expected, "{json}");
        }
    }

    #[test]
    fn bad_values_and_compacted_topics_are_refused() {
        for (json, words) in [
            (r#"{"remote.enabled": 1}"#, "use true or false"),
            (r#"{"remote.local_max_bytes": -2}"#, "not a valid number"),
            (r#"{"remote.local_max_age_ms": "1h"}"#, "not a valid number"),
            (r#"{"remote.enabled": true, "cleanup": "compact,delete"}"#, "compacted topic"),
        ] {
            assert!(policy(json).expect_err(json).to_string().contains(words), "{json}");
        }
    }
}
