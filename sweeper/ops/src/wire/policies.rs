//! Policy definitions, bindings, and the effective policy of a topic.

use crate::text::{escaped, policy_name, visible};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use strandline::Fields;
use strandline::policy::FieldValue;

/// All policies of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policies {
    /// Global values. Omitted fields use the store's defaults.
    pub global: Fields,
    /// Policies by name, including undefined ones that topics are still bound to.
    pub policies: BTreeMap<String, Policy>,
}

/// A policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Whether the policy is undefined, in which case data is retained.
    pub undefined: bool,
    /// Field values: exact numbers, or `null` for off.
    pub fields: Fields,
    /// Topics bound to the policy.
    pub topics: Vec<String>,
}

impl fmt::Display for Policies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.policies.is_empty() {
            writeln!(f, "no policies")?;
        }
        for (name, policy) in &self.policies {
            let undefined = if policy.undefined {
                "\t(undefined: its topics' data will not expire without a backstop)"
            } else {
                ""
            };
            writeln!(f, "{}{undefined}", policy_name(name))?;
            fields(f, &policy.fields)?;
            policy.topics.iter().try_for_each(|topic| writeln!(f, "  topic {}", visible(topic)))?;
        }
        if self.global != Fields::default() {
            writeln!(f, "(global)")?;
            fields(f, &self.global)?;
        }
        Ok(())
    }
}

fn fields(f: &mut fmt::Formatter<'_>, fields: &Fields) -> fmt::Result {
    fields.iter().try_for_each(|(name, value)| writeln!(f, "  {name}\t{}", field_text(value)))
}

/// Formats a field value for text output.
pub(crate) fn field_text(value: &FieldValue) -> String {
    match value {
        FieldValue::Off => "off".to_owned(),
        FieldValue::Text(text) => escaped(text),
        value => value.to_string(),
    }
}

/// A topic's effective policy, as the sweeper resolves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPolicy {
    /// Topic name.
    pub topic: String,
    /// Name of the bound policy, if any.
    pub policy: Option<String>,
    /// Whether the policy is undefined, in which case data is retained.
    pub undefined: bool,
    /// Effective policy fields.
    pub fields: Vec<Field>,
}

/// A field of an effective policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    /// Field name.
    pub field: String,
    /// Effective value; `None` means off.
    pub value: Option<Applied>,
    /// Source of the value: `policy`, `global`, `unresolved_backstop`, or the file or variable that configures it.
    pub origin: String,
}

/// An effective field value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Applied {
    /// An integer.
    Number(u64),
    /// A string, or a ratio such as `0.5`.
    Text(String),
}

impl Field {
    pub(crate) fn text(name: &str, value: Option<impl ToString>, origin: impl ToString) -> Field {
        let value = value.map(|value| Applied::Text(value.to_string()));
        Field { field: name.to_owned(), value, origin: origin.to_string() }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Field { field, value, origin } = self;
        match value {
            None => writeln!(f, "{field}\toff\t({origin})"),
            Some(Applied::Number(number)) => writeln!(f, "{field}\t{number}\t({origin})"),
            Some(Applied::Text(text)) => writeln!(f, "{field}\t{}\t({origin})", escaped(text)),
        }
    }
}

impl fmt::Display for TopicPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "topic\t{}", visible(&self.topic))?;
        match self.policy.as_deref().map(policy_name) {
            Some(name)
                if self.undefined
                    && self
                        .fields
                        .iter()
                        .any(|field| field.field == "retention.max_age_ms" && field.value.is_some()) =>
            {
                writeln!(f, "policy\t{name}\t(undefined: this topic's data expires by retention.backstop_max_age)")?
            }
            Some(name) if self.undefined => {
                writeln!(f, "policy\t{name}\t(undefined: this topic's data will not expire)")?
            }
            Some(name) => writeln!(f, "policy\t{name}")?,
            None => writeln!(f, "policy\tnone")?,
        }
        self.fields.iter().try_for_each(|field| write!(f, "{field}"))
    }
}
