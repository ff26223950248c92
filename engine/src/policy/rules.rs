//! The policy field `retention.rules`.

use super::{DefaultRetention, FieldError, FieldValue, Policies, Policy};
use crate::id::Topic;

/// The name of the field that selects [`RetentionRules`].
pub const RULES_FIELD: &str = "retention.rules";

/// How a topic's age and size limits are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RetentionRules {
    /// The size limit caps the sealed bytes. Age and compaction lag count from a segment's seal.
    #[default]
    Strandline,
    /// The size limit is a minimum: a segment expires only if that much remains. Age and compaction lag count from a
    /// segment's largest record timestamp, or from its seal if it has none.
    Kafka,
}

impl RetentionRules {
    /// Its value in a policy or a setting.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            RetentionRules::Strandline => "strandline",
            RetentionRules::Kafka => "kafka",
        }
    }

    /// The inverse of [`RetentionRules::name`], in any case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<RetentionRules> {
        [RetentionRules::Strandline, RetentionRules::Kafka]
            .into_iter()
            .find(|rules| rules.name().eq_ignore_ascii_case(name))
    }
}

/// Validates the field, and returns its stored form.
pub(super) fn parse(value: &FieldValue) -> Result<Option<String>, FieldError> {
    match value {
        FieldValue::Text(text) if let Some(rules) = RetentionRules::from_name(text) => {
            Ok(Some(rules.name().to_owned()))
        }
        _ => Err(FieldError::Host {
            field: RULES_FIELD.to_owned(),
            value: super::fields::shown(&value.to_string()).replace('"', ""),
            reason: "use strandline or kafka".to_owned(),
        }),
    }
}

impl Policy {
    /// The policy's rules. `None` inherits.
    #[must_use]
    pub fn rules(&self) -> Option<RetentionRules> {
        self.rules
    }

    /// Sets how the age and size limits are applied.
    #[must_use]
    pub fn with_rules(mut self, rules: RetentionRules) -> Policy {
        self.rules = Some(rules);
        self
    }
}

impl Policies {
    /// A topic's rules: from its policy, else the global values, else `defaults`. An undefined policy inherits nothing.
    #[must_use]
    pub fn rules(&self, topic: &Topic, defaults: DefaultRetention) -> RetentionRules {
        match self.bindings.get(topic).map(|name| self.definitions.get(name)) {
            Some(None) => RetentionRules::Strandline,
            own => own.flatten().and_then(Policy::rules).or(self.global.rules()).unwrap_or(defaults.rules),
        }
    }
}
