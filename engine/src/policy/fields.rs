//! Validates policies as they arrive in requests: maps from field names to numbers, strings and null. All interfaces
//! share these checks. Validation is strict, and each error names the field, its value and the fix.

use super::{
    BACKLOG_FIELD, Bound, CONSUMED_FIELD, Cleanup, Policy, RATIO_MAX, RULES_FIELD, Ratio, TIERING_FIELDS, rules,
    tiering,
};
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::ser::{Serialize, SerializeMap, Serializer};
use std::fmt;

/// The minimum segment roll age, in milliseconds.
pub const SEGMENT_MAX_AGE_MS_MIN: u64 = 60_000;

/// The maximum number of application-defined fields in a policy.
pub const HOST_FIELDS_MAX: usize = 16;

/// The maximum name length of an application-defined field, in bytes.
pub const HOST_FIELD_BYTES_MAX: usize = 64;

/// The maximum value length of an application-defined field, in bytes.
pub const HOST_VALUE_BYTES_MAX: usize = 255;

const MAX_AGE_MS: &str = "retention.max_age_ms";
const MAX_BYTES: &str = "retention.max_bytes";
const SEGMENT_MAX_AGE_MS: &str = "retention.segment_max_age_ms";
const CLEANUP: &str = "cleanup";
const DIRTY_RATIO: &str = "min_cleanable_dirty_ratio";
const MIN_LAG_MS: &str = "min_compaction_lag_ms";
const MAX_LAG_MS: &str = "max_compaction_lag_ms";
const DELETE_RETENTION_MS: &str = "delete_retention_ms";

/// The built-in fields whose names an application cannot declare.
const OWN: [&str; 8] =
    [MAX_AGE_MS, MAX_BYTES, SEGMENT_MAX_AGE_MS, CLEANUP, DIRTY_RATIO, MIN_LAG_MS, MAX_LAG_MS, DELETE_RETENTION_MS];

fn own_fields<'a>() -> impl Iterator<Item = &'a str> {
    OWN.into_iter().chain(TIERING_FIELDS).chain([RULES_FIELD, CONSUMED_FIELD, BACKLOG_FIELD])
}

/// Whether `name` is a built-in policy field other than the [`TIERING_FIELDS`].
#[must_use]
pub fn is_own_field(name: &str) -> bool {
    OWN.contains(&name)
}

/// An unvalidated field value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldValue {
    /// Null, which disables the rule.
    Off,
    /// A non-negative integer.
    Number(u64),
    /// A fractional number, or one above 2^64-1, in display form.
    Fraction(String),
    /// A string.
    Text(String),
    /// Any other value, in display form. No field accepts it.
    Other(String),
}

impl fmt::Display for FieldValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FieldValue::Off => f.write_str("null"),
            FieldValue::Number(number) => write!(f, "{number}"),
            FieldValue::Text(text) => write!(f, "{text:?}"),
            FieldValue::Fraction(shown) | FieldValue::Other(shown) => f.write_str(shown),
        }
    }
}

/// Unvalidated policy fields in input order, including duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fields(Vec<(String, FieldValue)>);

/// An invalid policy field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    /// The field is unknown.
    #[error(
        "policy field {field:?} = {value} is unknown: use one of {known}; declare application fields in host_fields"
    )]
    Unknown {
        /// The field.
        field: String,
        /// Its value.
        value: String,
        /// The valid field names.
        known: String,
    },
    /// The application rejected the value of one of its fields.
    #[error("policy field {field} = {value:?}: {reason}")]
    Host {
        /// The field.
        field: String,
        /// Its value.
        value: String,
        /// The application's reason.
        reason: String,
    },
    /// Expected a non-negative integer or null.
    #[error(
        "policy field {field} = {value} is not a valid number: use a whole number from 0 to 2^64-1 without unit, sign or separator, or null for off"
    )]
    NotANumber {
        /// The field.
        field: String,
        /// Its value.
        value: String,
    },
    /// Expected a number from 0 to 1, or null.
    #[error(
        "policy field {field} = {value} is not a valid ratio: use a number from 0 to 1 with at most 3 decimals, such as 0.5, or null for off"
    )]
    NotARatio {
        /// The field.
        field: String,
        /// Its value.
        value: String,
    },
    /// Expected `delete`, `compact` or `compact,delete`.
    #[error(
        "policy field {field} = {value} is not a cleanup policy: use \"delete\", \"compact\" or \"compact,delete\", or leave it out to inherit"
    )]
    NotACleanup {
        /// The field.
        field: String,
        /// Its value.
        value: String,
    },
    /// The minimum compaction lag exceeds the maximum.
    #[error("policy field {field} = {value} is above {other} = {other_value}: lower the first or raise the second")]
    Crossed {
        /// The field that is too large.
        field: &'static str,
        /// Its value.
        value: u64,
        /// The field that it must not exceed.
        other: &'static str,
        /// Its value.
        other_value: u64,
    },
    /// Expected a non-empty string or null.
    #[error("policy field {field} = {value} is invalid: use a non-empty string, or null for off")]
    NotAText {
        /// The field.
        field: String,
        /// Its value.
        value: String,
    },
    /// The value is too long.
    #[error("policy field {field} has a value of {bytes} bytes ({value}...): shorten it to at most {limit}")]
    TooLong {
        /// The field.
        field: String,
        /// A prefix of the value.
        value: String,
        /// The length of its value.
        bytes: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// The field appears twice.
    #[error("policy field {field} is given twice, the second time as {value}: give it once")]
    Duplicate {
        /// The field.
        field: String,
        /// Its second value.
        value: String,
    },
    /// The value is below the field's minimum.
    #[error("policy field {field} = {value} is below the minimum: set it to {floor} or more, or to null for off")]
    BelowFloor {
        /// The field.
        field: String,
        /// Its value.
        value: u64,
        /// The minimum.
        floor: u64,
    },
}

/// Error messages truncate names and values to this many characters.
const SHOWN_CHARACTERS: usize = 64;

impl Fields {
    /// Creates an empty list.
    #[must_use]
    pub fn new() -> Fields {
        Fields::default()
    }

    /// Appends a field.
    #[must_use]
    pub fn with(mut self, name: impl Into<String>, value: FieldValue) -> Fields {
        self.0.push((name.into(), value));
        self
    }

    /// Iterates over the fields in input order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &FieldValue)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// Validates the fields and converts them to a policy.
    ///
    /// # Errors
    /// [`FieldError`] for the first invalid field.
    pub fn policy(&self, host_fields: &[String]) -> Result<Policy, FieldError> {
        let mut policy = Policy::default();
        for (index, (name, value)) in self.0.iter().enumerate() {
            let is_host = host_fields.contains(name);
            let own = own_fields().find(|own| own == name && (!is_host || is_own_field(own)));
            let field = || shown(name);
            if own.is_none() && !is_host {
                let known = known(host_fields);
                return Err(FieldError::Unknown { field: field(), value: shown(&value.to_string()), known });
            }
            if self.0.iter().take(index).any(|(earlier, _)| earlier == name) {
                return Err(FieldError::Duplicate { field: field(), value: shown(&value.to_string()) });
            }
            match own {
                None => policy.set_text_field(name.clone(), text(name, value)?),
                Some(CLEANUP) => policy.cleanup = Some(cleanup(name, value)?),
                Some(DIRTY_RATIO) => policy.min_cleanable_dirty_ratio = ratio(name, value)?,
                Some(RULES_FIELD) => policy.set_text_field(name.clone(), rules::parse(value)?),
                Some(own) if is_own_field(own) => *bound_of(&mut policy, own) = bound(name, value)?,
                Some(_) => policy.set_text_field(name.clone(), tiering::parse(name, value)?),
            }
        }
        check_constraints(policy)
    }
}

/// Checks the constraints that remain once each field is well-formed.
fn check_constraints(policy: Policy) -> Result<Policy, FieldError> {
    policy.check_tiering(None)?;
    let texts = policy.text_fields();
    let later = [RULES_FIELD, CONSUMED_FIELD, BACKLOG_FIELD].into_iter().find_map(|name| texts.get_key_value(name));
    if texts.len() > HOST_FIELDS_MAX + TIERING_FIELDS.len()
        && let Some((field, value)) = later
    {
        let reason = "the policy has too many fields to be stored: remove one".to_owned();
        return Err(FieldError::Host { field: field.clone(), value: value.clone().unwrap_or_default(), reason });
    }
    if let Bound::Is(value) = policy.segment_max_age_ms
        && value < SEGMENT_MAX_AGE_MS_MIN
    {
        let (field, floor) = (SEGMENT_MAX_AGE_MS.to_owned(), SEGMENT_MAX_AGE_MS_MIN);
        return Err(FieldError::BelowFloor { field, value, floor });
    }
    match policy.crossed_lags() {
        Some((value, other_value)) => {
            Err(FieldError::Crossed { field: MIN_LAG_MS, value, other: MAX_LAG_MS, other_value })
        }
        None => Ok(policy),
    }
}

/// The member of `policy` that holds a built-in numeric field.
fn bound_of<'a>(policy: &'a mut Policy, field: &str) -> &'a mut Bound {
    match field {
        MAX_AGE_MS => &mut policy.max_age_ms,
        MAX_BYTES => &mut policy.max_bytes,
        MIN_LAG_MS => &mut policy.min_compaction_lag_ms,
        MAX_LAG_MS => &mut policy.max_compaction_lag_ms,
        DELETE_RETENTION_MS => &mut policy.delete_retention_ms,
        _ => &mut policy.segment_max_age_ms,
    }
}

fn cleanup(field: &str, value: &FieldValue) -> Result<Cleanup, FieldError> {
    let found = if let FieldValue::Text(text) = value { Cleanup::of(text) } else { None };
    found.ok_or_else(|| FieldError::NotACleanup { field: field.to_owned(), value: shown(&value.to_string()) })
}

/// Parses a ratio into thousandths. Strings are accepted because some interfaces have no numbers.
fn ratio(field: &str, value: &FieldValue) -> Result<Bound, FieldError> {
    let found = match value {
        FieldValue::Off => return Ok(Bound::Off),
        FieldValue::Number(number) => Ratio::of(&number.to_string()),
        FieldValue::Fraction(text) | FieldValue::Text(text) => Ratio::of(text),
        FieldValue::Other(_) => None,
    };
    let wrong = || FieldError::NotARatio { field: field.to_owned(), value: shown(&value.to_string()) };
    found.map(|ratio| Bound::Is(ratio.thousandths())).ok_or_else(wrong)
}

fn bound(field: &str, value: &FieldValue) -> Result<Bound, FieldError> {
    match value {
        FieldValue::Off => Ok(Bound::Off),
        FieldValue::Number(number) => Ok(Bound::Is(*number)),
        other => Err(FieldError::NotANumber { field: field.to_owned(), value: shown(&other.to_string()) }),
    }
}

fn text(field: &str, value: &FieldValue) -> Result<Option<String>, FieldError> {
    let field = field.to_owned();
    match value {
        FieldValue::Off => Ok(None),
        FieldValue::Text(text) if text.len() > HOST_VALUE_BYTES_MAX => {
            let (bytes, limit) = (text.len(), HOST_VALUE_BYTES_MAX);
            Err(FieldError::TooLong { field, value: shown(text), bytes, limit })
        }
        FieldValue::Text(text) if !text.is_empty() => Ok(Some(text.clone())),
        other => Err(FieldError::NotAText { field, value: shown(&other.to_string()) }),
    }
}

/// Truncates a name or value for an error message.
pub(super) fn shown(text: &str) -> String {
    text.chars().take(SHOWN_CHARACTERS).collect()
}

/// Lists the accepted field names, for an error message.
fn known(host_fields: &[String]) -> String {
    own_fields().chain(host_fields.iter().map(String::as_str)).collect::<Vec<_>>().join(", ")
}

impl From<Policy> for Fields {
    fn from(policy: Policy) -> Fields {
        Fields::from(&policy)
    }
}

impl From<&Policy> for Fields {
    fn from(policy: &Policy) -> Fields {
        let value = |bound: Bound, shown: fn(u64) -> FieldValue| match bound {
            Bound::Inherit => None,
            Bound::Off => Some(FieldValue::Off),
            Bound::Is(number) => Some(shown(number)),
        };
        let number = |bound: Bound| value(bound, FieldValue::Number);
        let own = [
            (MAX_AGE_MS, number(policy.max_age_ms)),
            (MAX_BYTES, number(policy.max_bytes)),
            (SEGMENT_MAX_AGE_MS, number(policy.segment_max_age_ms)),
            (CLEANUP, policy.cleanup.map(|cleanup| FieldValue::Text(cleanup.to_string()))),
            (DIRTY_RATIO, value(policy.min_cleanable_dirty_ratio, ratio_value)),
            (MIN_LAG_MS, number(policy.min_compaction_lag_ms)),
            (MAX_LAG_MS, number(policy.max_compaction_lag_ms)),
            (DELETE_RETENTION_MS, number(policy.delete_retention_ms)),
        ];
        let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        let host =
            policy.text_fields().into_iter().map(|(name, text)| (name, text.map_or(FieldValue::Off, FieldValue::Text)));
        Fields(own.chain(host).collect())
    }
}

/// Formats a ratio as a string, which no parser rounds. A policy built in code may hold a ratio above 1, which is
/// passed on so that validation rejects it.
fn ratio_value(thousandths: u64) -> FieldValue {
    match Ratio::new(thousandths) {
        Some(ratio) => FieldValue::Text(ratio.to_string()),
        None => FieldValue::Fraction(format!("{}.{:03}", thousandths / RATIO_MAX, thousandths % RATIO_MAX)),
    }
}

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (name, value) in &self.0 {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

impl Serialize for FieldValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            FieldValue::Off => serializer.serialize_none(),
            FieldValue::Number(number) => serializer.serialize_u64(*number),
            FieldValue::Fraction(text) | FieldValue::Text(text) | FieldValue::Other(text) => {
                serializer.serialize_str(text)
            }
        }
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Fields, D::Error> {
        deserializer.deserialize_map(FieldsVisitor)
    }
}

/// Keeps duplicate names, which a standard map would drop.
struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of policy fields")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
        let mut fields = Fields::new();
        while let Some(entry) = map.next_entry()? {
            fields.0.push(entry);
        }
        Ok(fields)
    }
}

impl<'de> Deserialize<'de> for FieldValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<FieldValue, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

/// Accepts any value, so that validation can reject it with the name of its field.
struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = FieldValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number, a string or null")
    }

    fn visit_u64<E>(self, number: u64) -> Result<FieldValue, E> {
        Ok(FieldValue::Number(number))
    }

    fn visit_i64<E>(self, number: i64) -> Result<FieldValue, E> {
        Ok(u64::try_from(number).map_or_else(|_| FieldValue::Other(number.to_string()), FieldValue::Number))
    }

    fn visit_f64<E>(self, number: f64) -> Result<FieldValue, E> {
        Ok(FieldValue::Fraction(format!("{number:?}")))
    }

    fn visit_bool<E>(self, value: bool) -> Result<FieldValue, E> {
        Ok(FieldValue::Other(value.to_string()))
    }

    fn visit_str<E>(self, text: &str) -> Result<FieldValue, E> {
        Ok(FieldValue::Text(text.to_owned()))
    }

    fn visit_string<E>(self, text: String) -> Result<FieldValue, E> {
        Ok(FieldValue::Text(text))
    }

    fn visit_unit<E>(self) -> Result<FieldValue, E> {
        Ok(FieldValue::Off)
    }

    fn visit_none<E>(self) -> Result<FieldValue, E> {
        Ok(FieldValue::Off)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<FieldValue, D::Error> {
        FieldValue::deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<FieldValue, A::Error> {
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(FieldValue::Other("a list".to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<FieldValue, A::Error> {
        while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(FieldValue::Other("a map".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse(json: &str) -> Result<Policy, FieldError> {
        let fields: Fields = serde_json::from_str(json).expect("a map");
        fields.policy(&["spread_by".to_owned()])
    }

    #[test]
    fn absent_null_and_zero_are_three_different_things() {
        let policy = parse(r#"{"retention.max_age_ms": 0, "retention.max_bytes": null, "spread_by": "rack"}"#);
        let policy = policy.expect("good fields");
        assert_eq!(policy.max_age_ms, Bound::Is(0));
        assert_eq!(policy.max_bytes, Bound::Off);
        assert_eq!(policy.segment_max_age_ms, Bound::Inherit);
        assert_eq!(policy.host["spread_by"].as_deref(), Some("rack"));
        assert_eq!(parse("{}"), Ok(Policy::default()));
        let off = parse(r#"{"spread_by": null}"#).expect("off");
        assert_eq!(off.host.get("spread_by"), Some(&None));
    }

    #[test]
    fn numbers_go_to_the_end_of_their_range_and_not_past_it() {
        let largest = parse(r#"{"retention.max_bytes": 18446744073709551615}"#).expect("2^64-1");
        assert_eq!(largest.max_bytes, Bound::Is(u64::MAX));
        let past = parse(r#"{"retention.max_bytes": 18446744073709551616}"#);
        assert!(matches!(past, Err(FieldError::NotANumber { .. })), "{past:?}");
    }

    #[test]
    fn a_non_numeric_value_is_rejected_with_the_field_and_the_value() {
        for value in [r#""10GB""#, r#""600_000""#, "-1", "1.5", "true", "[1]", r#"{"a": 1}"#, r#""""#] {
            let refused = parse(&format!(r#"{{"retention.max_bytes": {value}}}"#)).expect_err(value);
            assert!(matches!(refused, FieldError::NotANumber { .. }), "{value}: {refused}");
            assert!(refused.to_string().contains("retention.max_bytes"), "{refused}");
        }
        let refused = parse(r#"{"retention.max_age_ms": -60000}"#).expect_err("a negative number");
        assert!(refused.to_string().contains("-60000"), "{refused}");
    }

    #[test]
    fn a_non_text_value_is_rejected_with_the_field_and_the_value() {
        for value in ["1", r#""""#, "false", "[]"] {
            let refused = parse(&format!(r#"{{"spread_by": {value}}}"#)).expect_err(value);
            assert!(matches!(refused, FieldError::NotAText { .. }), "{value}: {refused}");
        }
        let text = |bytes: usize| parse(&format!(r#"{{"spread_by": "{}"}}"#, "x".repeat(bytes)));
        assert!(text(HOST_VALUE_BYTES_MAX).is_ok());
        let refused = text(HOST_VALUE_BYTES_MAX + 1).expect_err("one past the limit");
        assert!(matches!(refused, FieldError::TooLong { bytes: 256, limit: 255, .. }), "{refused}");
    }

    #[test]
    fn an_unknown_or_duplicate_field_is_rejected_by_name() {
        let refused = parse(r#"{"retention.max_age": 1}"#).expect_err("a name that is almost right");
        assert!(matches!(&refused, FieldError::Unknown { field, .. } if field == "retention.max_age"), "{refused}");
        assert!(refused.to_string().contains("retention.max_age_ms"), "{refused}");
        let refused = parse(r#"{"retention.max_bytes": 1, "retention.max_bytes": 1}"#).expect_err("given twice");
        assert!(matches!(&refused, FieldError::Duplicate { field, .. } if field == "retention.max_bytes"));
        let long = parse(&format!(r#"{{"{}": 1}}"#, "x".repeat(10_000))).expect_err("an unknown field");
        assert!(long.to_string().len() < 500, "a refusal stays short");
    }

    #[test]
    fn the_roll_age_is_accepted_at_its_minimum_and_rejected_below_it() {
        let age = |ms: u64| parse(&format!(r#"{{"retention.segment_max_age_ms": {ms}}}"#));
        assert_eq!(age(60_000).expect("the minimum").segment_max_age_ms, Bound::Is(60_000));
        let refused = age(59_999).expect_err("below it");
        let field = "retention.segment_max_age_ms".to_owned();
        assert_eq!(refused, FieldError::BelowFloor { field, value: 59_999, floor: 60_000 });
        assert_eq!(parse(r#"{"retention.segment_max_age_ms": null}"#).map(|p| p.segment_max_age_ms), Ok(Bound::Off));
    }

    #[test]
    fn an_unknown_cleanup_policy_is_rejected_with_the_three_choices() {
        for cleanup in Cleanup::ALL {
            let found = parse(&format!(r#"{{"cleanup": "{cleanup}"}}"#)).map(|policy| policy.cleanup);
            assert_eq!(found, Ok(Some(cleanup)));
        }
        for value in ["null", r#""""#, r#""Compact""#, r#""delete,compact""#, r#""compact, delete""#, "1", "true", "[]"]
        {
            let refused = parse(&format!(r#"{{"cleanup": {value}}}"#)).expect_err(value);
            assert!(matches!(refused, FieldError::NotACleanup { .. }), "{value}: {refused}");
            let output = refused.to_string();
            assert!(
                ["cleanup = ", r#""delete", "compact" or "compact,delete""#].iter().all(|part| output.contains(part)),
                "{output}"
            );
        }
    }

    #[test]
    fn a_ratio_is_parsed_from_text_or_a_number_and_normalized() {
        for (value, shown) in [
            ("0.5", r#""0.5""#),
            (r#""0.500""#, r#""0.5""#),
            ("0.001", r#""0.001""#),
            ("0", r#""0""#),
            ("1", r#""1""#),
            ("1.0", r#""1""#),
            (r#""0""#, r#""0""#),
            ("null", "null"),
        ] {
            let policy = parse(&format!(r#"{{"min_cleanable_dirty_ratio": {value}}}"#)).expect(value);
            let output = serde_json::to_string(&Fields::from(&policy)).expect("json");
            assert_eq!(output, format!(r#"{{"min_cleanable_dirty_ratio":{shown}}}"#), "{value}");
        }
        for value in ["2", "1.001", "0.0005", "-0.5", "-1", r#""50%""#, r#""""#, "true", "[]", "18446744073709551616"] {
            let refused = parse(&format!(r#"{{"min_cleanable_dirty_ratio": {value}}}"#)).expect_err(value);
            assert!(matches!(refused, FieldError::NotARatio { .. }), "{value}: {refused}");
            assert!(refused.to_string().contains("min_cleanable_dirty_ratio = "), "{refused}");
        }
        let past_the_whole = Policy { min_cleanable_dirty_ratio: Bound::Is(1_001), ..Policy::default() };
        let host_fields: &[String] = &[];
        let refused = Fields::from(past_the_whole).policy(host_fields).expect_err("filled by hand");
        assert!(refused.to_string().contains("= 1.001 is not a valid ratio"), "{refused}");
    }

    #[test]
    fn a_minimum_lag_above_the_maximum_is_rejected_with_both_fields() {
        let lags = |min: &str, max: &str| {
            parse(&format!(r#"{{"max_compaction_lag_ms": {max}, "min_compaction_lag_ms": {min}}}"#))
        };
        assert!(lags("7", "7").is_ok() && lags("8", "null").is_ok() && lags("null", "0").is_ok());
        let refused = lags("8", "7").expect_err("nothing could be compacted in time");
        let (field, other) = ("min_compaction_lag_ms", "max_compaction_lag_ms");
        assert_eq!(refused, FieldError::Crossed { field, value: 8, other, other_value: 7 });
        let output = refused.to_string();
        assert!(
            output.contains("min_compaction_lag_ms = 8") && output.contains("max_compaction_lag_ms = 7"),
            "{output}"
        );
    }

    proptest! {
            #[test]
            fn a_policy_is_the_same_after_a_trip_over_the_wire(
                numbers in prop::array::uniform6(prop_oneof![Just(Bound::Inherit), Just(Bound::Off), any::<u64>().prop_map(Bound::Is)]),
                cleanup in prop::option::of(prop::sample::select(Cleanup::ALL.to_vec())),
                ratio in prop::option::of(0..=RATIO_MAX),
                host in prop::option::of(prop::option::of("[^\u{0}]{1,60}")),
            ) {
                let [max_age_ms, max_bytes, mut segment_max_age_ms, lag, delete_retention_ms, other] = numbers;
                let (min_compaction_lag_ms, max_compaction_lag_ms) = match (lag, other) {
                    (Bound::Is(one), Bound::Is(other)) => (Bound::Is(one.min(other)), Bound::Is(one.max(other))),
                    lags => lags,
                };
                if let Bound::Is(age) = &mut segment_max_age_ms {
                    *age = (*age).max(SEGMENT_MAX_AGE_MS_MIN);
                }
                let host = host.map(|value| ("spread_by".to_owned(), value)).into_iter().collect();
                let policy = Policy {
                    max_age_ms,
                    max_bytes,
                    segment_max_age_ms,
                    cleanup,
                    min_cleanable_dirty_ratio: ratio.map_or(Bound::Inherit, Bound::Is),
                    min_compaction_lag_ms,
                    max_compaction_lag_ms,
                    delete_retention_ms,
                    host,
    ..Policy::default()
                };
                let json = serde_json::to_string(&Fields::from(&policy)).expect("json");
                prop_assert_eq!(parse(&json), Ok(policy), "{}", json);
            }
        }
}
