//! Maps Kafka topic configs to policy fields.

use crate::inert_configs::{self, Kind};
use crate::produce_rules::{self, AFTER_MS, BEFORE_MS, COMPRESSION, IN_SYNC, MESSAGE_BYTES, TIMESTAMP_TYPE};
use std::fmt;
use strandline::policy::SEGMENT_MAX_AGE_MS_MIN;
use strandline::policy::{BACKLOG_FIELD, CONSUMED_FIELD, RULES_FIELD};
use strandline::policy::{FieldValue, Ratio};
use strandline::{Config, Fields, Policy, Store, TopicPolicy};
use strandline_sweeper::decide::{Effective, Origin, Setting};
use strandline_sweeper::node::TopicSettings;

/// The policy field for a topic's segment size. The store persists it; the broker applies it when opening a log.
pub const SEGMENT_BYTES: &str = "segment.bytes";

/// The policy field for a roll age below the store's minimum.
pub(crate) const SEGMENT_MS: &str = "segment.ms";
/// The policy fields that the broker defines.
pub(crate) const HOST_FIELDS: [&str; 8] =
    [SEGMENT_BYTES, SEGMENT_MS, COMPRESSION, MESSAGE_BYTES, TIMESTAMP_TYPE, IN_SYNC, BEFORE_MS, AFTER_MS];

/// The broker configs that are global policy values, with the topic config that each is the default of.
pub(crate) const BROKER_SETTINGS: [(&str, &str); 16] = [
    ("log.retention.ms", "retention.ms"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.retention.rules", RULES_FIELD),
    ("log.roll.ms", SEGMENT_MS),
    ("log.cleanup.policy", CLEANUP),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.cleaner.min.cleanable.ratio", "min.cleanable.dirty.ratio"),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms"),
    ("log.cleaner.max.compaction.lag.ms", "max.compaction.lag.ms"),
    ("log.local.retention.ms", "local.retention.ms"),
    ("log.local.retention.bytes", "local.retention.bytes"),
    ("log.message.timestamp.type", TIMESTAMP_TYPE),
    ("log.message.timestamp.before.max.ms", BEFORE_MS),
    ("log.message.timestamp.after.max.ms", AFTER_MS),
    ("message.max.bytes", MESSAGE_BYTES),
    (COMPRESSION, COMPRESSION),
];

/// The config that enables tiered storage.
pub(crate) const REMOTE: &str = "remote.storage.enable";
/// Kafka's value for a local limit that is not set.
const UNSET: &str = "-2";

const CLEANUP: &str = "cleanup.policy";

/// A spelling that must read back as set, although the store normalizes it to `compact,delete`.
const DELETE_FIRST: &str = "delete,compact";

/// Each topic config's Kafka name, policy field and type.
pub(crate) const SETTINGS: [(&str, &str, Kind); 21] = [
    (COMPRESSION, COMPRESSION, Kind::Text),
    (MESSAGE_BYTES, MESSAGE_BYTES, Kind::Int),
    (TIMESTAMP_TYPE, TIMESTAMP_TYPE, Kind::Text),
    (IN_SYNC, IN_SYNC, Kind::Int),
    (BEFORE_MS, BEFORE_MS, Kind::Long),
    (AFTER_MS, AFTER_MS, Kind::Long),
    (RULES_FIELD, RULES_FIELD, Kind::Text),
    (CONSUMED_FIELD, CONSUMED_FIELD, Kind::Boolean),
    ("backlog.max.bytes", BACKLOG_FIELD, Kind::Long),
    (CLEANUP, "cleanup", Kind::List),
    ("delete.retention.ms", "delete_retention_ms", Kind::Long),
    ("local.retention.bytes", "remote.local_max_bytes", Kind::Long),
    ("local.retention.ms", "remote.local_max_age_ms", Kind::Long),
    ("max.compaction.lag.ms", "max_compaction_lag_ms", Kind::Long),
    ("min.cleanable.dirty.ratio", "min_cleanable_dirty_ratio", Kind::Double),
    ("min.compaction.lag.ms", "min_compaction_lag_ms", Kind::Long),
    (REMOTE, "remote.enabled", Kind::Boolean),
    ("retention.bytes", "retention.max_bytes", Kind::Long),
    ("retention.ms", "retention.max_age_ms", Kind::Long),
    (SEGMENT_BYTES, SEGMENT_BYTES, Kind::Int),
    (SEGMENT_MS, "retention.segment_max_age_ms", Kind::Long),
];

/// The topic's or the global [`SEGMENT_MS`], unless `retention.segment_max_age_ms` has been changed since.
pub(crate) fn short_segment_ms(stored: &TopicPolicy) -> Option<(u64, Source)> {
    let Setting { value, origin } = strandline_sweeper::short_roll(Some(&stored.fields), &stored.global)?;
    Some((value?, if origin == Origin::Policy { Source::Topic } else { Source::Store }))
}

/// An invalid topic config.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// The config is not supported.
    #[error("unsupported topic config {name}: use one of {}", SETTINGS.map(|(name, ..)| name).join(", "))]
    Unknown {
        /// Config name.
        name: String,
    },
    /// The value is not a valid integer.
    #[error("invalid value {value:?} for {name}: expected a non-negative integer, or -1 to disable")]
    NotANumber {
        /// Config name.
        name: String,
        /// The rejected value.
        value: String,
    },
    /// APPEND or SUBTRACT was applied to a config that is not a list.
    #[error("{name} is not a list: use SET instead of APPEND or SUBTRACT")]
    NotAList {
        /// Config name.
        name: String,
    },
}

/// A change to one config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Set(String),
    /// Reverts to the inherited value.
    Delete,
    Append(String),
    Subtract(String),
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Set(value) => write!(f, "{value:?}"),
            Change::Delete => f.write_str("inherited"),
            Change::Append(value) => write!(f, "with {value:?}"),
            Change::Subtract(value) => write!(f, "without {value:?}"),
        }
    }
}

/// Validates one of [`HOST_FIELDS`], whichever interface sets it.
pub(crate) fn check_field(config: &Config, field: &str, value: &str) -> Result<(), String> {
    let range = match field {
        SEGMENT_BYTES => 14..=4 << 30, // 14 is Kafka's minimum. Opening the log rounds the size up.
        SEGMENT_MS if value.parse().is_ok_and(|ms: u64| ms >= SEGMENT_MAX_AGE_MS_MIN) => {
            return Err("for a minute or more, set retention.segment_max_age_ms instead".to_owned());
        }
        SEGMENT_MS => 1..=SEGMENT_MAX_AGE_MS_MIN - 1,
        _ => return produce_rules::check(config, field, value),
    };
    value
        .parse::<u64>()
        .ok()
        .filter(|number| range.contains(number))
        .map(drop)
        .ok_or_else(|| format!("expected a whole number from {} to {}", range.start(), range.end()))
}

/// Whether the change sets a `local.retention.*` limit to -2, which means "same as retention". That is stored as no
/// limit, and the -2 is kept in `inert_configs` so that it reads back.
pub(crate) fn is_unset(name: &str, change: &Change) -> bool {
    name.starts_with("local.retention.") && matches!(change, Change::Set(value) if value.trim() == UNSET)
}

/// Applies one config change to a policy's fields. APPEND and SUBTRACT start from `current_cleanup`.
pub(crate) fn changed(
    fields: Fields,
    name: &str,
    change: &Change,
    current_cleanup: &str,
) -> Result<Fields, SettingError> {
    let Some((_, field, kind)) = SETTINGS.iter().find(|(kafka, ..)| *kafka == name) else {
        return match change {
            // MirrorMaker deletes every config that its source does not set, including those of newer releases.
            Change::Delete => Ok(inert_configs::changed(&fields, name, None)),
            Change::Set(value) if inert_configs::accepts(name, value.trim()) => {
                Ok(inert_configs::changed(&fields, name, Some(value.trim())))
            }
            Change::Append(_) | Change::Subtract(_) if inert_configs::accepts(name, "") => Ok(fields),
            _ => Err(SettingError::Unknown { name: name.to_owned() }),
        };
    };
    let parts = |list: &str| list.split(',').map(|part| part.trim().to_ascii_lowercase()).collect::<Vec<_>>();
    // How the value is to read back, if the store would spell it differently.
    let spelling = match change {
        _ if is_unset(name, change) => Some(UNSET),
        Change::Set(value) if name == "retention.bytes" => {
            Some(value.trim()).filter(|value| value.parse().is_ok_and(|bytes: i64| bytes < -1))
        }
        Change::Set(value) if name == CLEANUP => Some(DELETE_FIRST).filter(|list| parts(value) == parts(list)),
        Change::Append(more) if name == CLEANUP => {
            (current_cleanup == "delete" && parts(more).contains(&"compact".to_owned())).then_some(DELETE_FIRST)
        }
        _ => None,
    };
    let fields = inert_configs::changed(&fields, name, spelling);
    let others = fields.iter().filter(|(other, _)| other != field && *other != name);
    let others = others.fold(Fields::new(), |fields, (name, value)| fields.with(name, value.clone()));
    let value = match change {
        Change::Delete => return Ok(others),
        _ if spelling.is_some() && name != CLEANUP => FieldValue::Off,
        Change::Set(value) => read(name, *kind, value)?,
        _ if *kind != Kind::List => return Err(SettingError::NotAList { name: name.to_owned() }),
        Change::Append(more) => cleanup([parts(current_cleanup), parts(more)].concat()),
        Change::Subtract(less) => {
            let less = parts(less);
            cleanup(parts(current_cleanup).into_iter().filter(|part| !less.contains(part)).collect())
        }
    };
    Ok(match value {
        FieldValue::Number(ms @ 1..SEGMENT_MAX_AGE_MS_MIN) if name == SEGMENT_MS => {
            others.with(*field, FieldValue::Number(SEGMENT_MAX_AGE_MS_MIN)).with(name, FieldValue::Text(ms.to_string()))
        }
        value => others.with(*field, value),
    })
}

/// Parses a config value into a field value. Only the type is checked here, and the store validates the rest.
fn read(name: &str, kind: Kind, value: &str) -> Result<FieldValue, SettingError> {
    let value = value.trim();
    let number = || {
        value.parse::<u64>().map_err(|_| SettingError::NotANumber { name: name.to_owned(), value: value.to_owned() })
    };
    Ok(match kind {
        Kind::List => cleanup(value.split(',').map(|part| part.trim().to_owned()).collect()),
        Kind::Text => FieldValue::Text(value.to_owned()),
        Kind::Boolean => FieldValue::Text(value.to_ascii_lowercase()),
        Kind::Int => FieldValue::Text(number()?.to_string()),
        Kind::Long if matches!(name, BEFORE_MS | AFTER_MS) => FieldValue::Text(number()?.to_string()),
        _ if value == "-1" => FieldValue::Off,
        // The store counts thousandths.
        Kind::Double => FieldValue::Text(
            value
                .parse::<f64>()
                .ok()
                .filter(|ratio| (0.0..=1.0).contains(ratio))
                .map_or(value.to_owned(), |ratio| format!("{ratio:.3}")),
        ),
        Kind::Long => FieldValue::Number(number()?),
    })
}

/// Normalizes a list of cleanup policies to the store's spelling and order.
fn cleanup(mut policies: Vec<String>) -> FieldValue {
    policies.iter_mut().for_each(|policy| policy.make_ascii_lowercase());
    policies.sort();
    policies.dedup();
    FieldValue::Text(policies.join(","))
}

/// A config's source, with the protocol's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Topic = 1,
    /// Set in the global policy at run time.
    Store = 3,
    /// Set when the process was started.
    Process = 4,
    Default = 5,
}

/// A config's effective value, as DescribeConfigs reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfigEntry {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) value: String,
    pub(crate) source: Source,
    /// The name, value and source of each definition, in order of precedence.
    pub(crate) synonyms: Vec<(String, String, Source)>,
}

/// Describes all configs of a topic. `segment_bytes` is the store's default segment size.
pub(crate) fn describe(
    settings: &TopicSettings,
    backstop_ms: Option<u64>,
    segment_bytes: u64,
    store: &Store,
) -> Vec<ConfigEntry> {
    // Kafka's `segment.ms` is the configured value, without the roll that `retention.ms` adds.
    let (stored, effective, config) = (&settings.policy, &settings.configured(backstop_ms), store.config());
    // Kafka has no such configs, so they are listed only where they are set.
    let is_set = |field: &str| {
        stored.fields.text_fields().contains_key(field) || stored.global.text_fields().contains_key(field)
    };
    SETTINGS
        .iter()
        .filter(|(_, field, _)| ![CONSUMED_FIELD, BACKLOG_FIELD].contains(field) || is_set(field))
        .map(|(name, field, kind)| {
            let short = short_segment_ms(stored).filter(|_| *name == SEGMENT_MS);
            let short_from = |from| short.filter(|(_, source)| *source == from).map(|(ms, _)| ms.to_string());
            let off = || off_value(store, field, segment_bytes);
            let own = short_from(Source::Topic).or(value_in(&stored.fields, field, off));
            let global = short_from(Source::Store).or(value_in(&stored.global, field, off));
            let (value, source) = match effective_value(effective, field) {
                _ if let Some((ms, source)) = short => (ms.to_string(), source),
                Some((value, Origin::Policy)) => (value, Source::Topic),
                Some((value, Origin::UnresolvedBackstop | Origin::Queue)) => (value, Source::Process),
                Some((value, Origin::Global)) if global.is_some() => (value, Source::Store),
                // Retention is off by default, so a limit comes from the environment or the settings file.
                Some((value, Origin::Global)) if name.starts_with("retention.") && value != "-1" => {
                    (value, Source::Process)
                }
                Some((value, Origin::Global)) => (value, Source::Default),
                None if own.is_some() => (own.clone().unwrap_or_default(), Source::Topic),
                None => match (
                    produce_rules::default_value(config, field).or_else(|| configured_default(store, field)),
                    &global,
                ) {
                    (None, None) => (segment_bytes.to_string(), Source::Process),
                    (_, Some(global)) => (global.clone(), Source::Store),
                    (Some(default), None) => (default, Source::Default),
                },
            };
            let is_tiered = config.bucket().is_some() && !effective.cleanup.value.compacts();
            let spelling = || inert_configs::stored(&Fields::from(&stored.fields)).remove(*name);
            let value = match (*name, value.as_str()) {
                (REMOTE, value) => (is_tiered && value == "true").to_string(),
                ("max.compaction.lag.ms", "-1") if source == Source::Default => i64::MAX.to_string(),
                (_, "-1" | "compact,delete") => spelling().unwrap_or(value),
                _ => value,
            };
            let policy = stored.policy.as_ref().map(ToString::to_string).unwrap_or_default();
            let own = own.map(|value| (format!("{policy}: {field}"), value, Source::Topic));
            let global = global.map(|value| (format!("global: {field}"), value, Source::Store));
            let mut synonyms: Vec<_> = own.into_iter().chain(global).collect();
            if synonyms.is_empty() {
                synonyms.push((format!("default: {field}"), value.clone(), source));
            }
            ConfigEntry { name, kind: *kind, value, source, synonyms }
        })
        .chain(inert_configs::described(&Fields::from(&stored.fields)).map(|(name, kind, value, is_set)| {
            let source = if is_set { Source::Topic } else { Source::Default };
            ConfigEntry { name, kind, synonyms: vec![(name.to_owned(), value.clone(), source)], value, source }
        }))
        .collect()
}

fn configured_default(store: &Store, field: &str) -> Option<String> {
    let tiering = store.policies().default_retention().tiering;
    let limit = |limit: Option<u64>| Some(limit.map_or(UNSET.to_owned(), |limit| limit.to_string()));
    match field {
        RULES_FIELD => Some(store.policies().default_retention().rules.name().to_owned()),
        "remote.enabled" => Some(tiering.is_enabled.to_string()),
        "remote.local_max_age_ms" => limit(tiering.local_max_age_ms),
        "remote.local_max_bytes" => limit(tiering.local_max_bytes),
        _ => None,
    }
}

/// What applies if a field is turned off. Only limits can be set to -1.
fn off_value(store: &Store, field: &str, segment_bytes: u64) -> String {
    match field {
        CONSUMED_FIELD | "remote.enabled" => false.to_string(),
        SEGMENT_BYTES => segment_bytes.to_string(),
        _ => produce_rules::default_value(store.config(), field).unwrap_or_else(|| "-1".to_owned()),
    }
}

/// A policy's value for a field, in Kafka's format.
fn value_in(policy: &Policy, field: &str, off: impl Fn() -> String) -> Option<String> {
    let fields = Fields::from(policy);
    let value = fields.iter().find(|(name, _)| *name == field)?.1;
    Some(match value {
        FieldValue::Off => off(),
        FieldValue::Text(text) => text.clone(),
        value => value.to_string(),
    })
}

/// A field's value as the sweeper resolves it, or `None` for a field that the sweeper does not use.
fn effective_value(effective: &Effective, field: &str) -> Option<(String, Origin)> {
    let number = |Setting { value, origin }: Setting| {
        Some((value.map_or_else(|| "-1".to_owned(), |value| value.to_string()), origin))
    };
    match field {
        "cleanup" => Some((effective.cleanup.value.to_string(), effective.cleanup.origin)),
        "delete_retention_ms" => number(effective.delete_retention_ms),
        "max_compaction_lag_ms" => number(effective.max_compaction_lag_ms),
        "min_compaction_lag_ms" => number(effective.min_compaction_lag_ms),
        "retention.max_age_ms" => number(effective.max_age_ms),
        "retention.max_bytes" => number(effective.max_bytes),
        "retention.segment_max_age_ms" => number(effective.segment_max_age_ms),
        "min_cleanable_dirty_ratio" => {
            let Setting { value, origin } = effective.min_cleanable_dirty_ratio;
            let ratio = value.and_then(Ratio::new);
            Some((ratio.map_or_else(|| "-1".to_owned(), |ratio| ratio.to_string()), origin))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(name: &str, value: &str) -> Result<Fields, SettingError> {
        changed(Fields::new(), name, &Change::Set(value.to_owned()), "delete")
    }

    #[test]
    fn off_zero_and_unset_are_distinct() {
        let field = "retention.max_age_ms";
        assert_eq!(set("retention.ms", "-1"), Ok(Fields::new().with(field, FieldValue::Off)));
        assert_eq!(set("retention.ms", "0"), Ok(Fields::new().with(field, FieldValue::Number(0))));
        let inherited = changed(set("retention.ms", "5").expect("a number"), "retention.ms", &Change::Delete, "delete");
        assert_eq!(inherited, Ok(Fields::new()));
    }

    #[test]
    fn unknown_configs_and_invalid_numbers_are_rejected() {
        let unknown = set("flush.ms", "1").expect_err("no such setting").to_string();
        assert!(
            unknown.starts_with("unsupported topic config flush.ms") && unknown.contains("retention.ms"),
            "{unknown}"
        );
        for value in ["", "1h", "--2", "1.5", "18446744073709551616"] {
            assert!(matches!(set("retention.bytes", value), Err(SettingError::NotANumber { .. })), "{value}");
        }
        let list = changed(Fields::new(), "retention.ms", &Change::Append("1".to_owned()), "delete");
        assert!(matches!(list, Err(SettingError::NotAList { .. })));
    }

    #[test]
    fn cleanup_policies_are_a_list_in_any_order() {
        let cleaned = |policies: &str| Ok(Fields::new().with("cleanup", FieldValue::Text(policies.to_owned())));
        let spelling = inert_configs::changed(&Fields::new(), CLEANUP, Some(DELETE_FIRST));
        let spelled = Ok(spelling.with("cleanup", FieldValue::Text("compact,delete".to_owned())));
        assert_eq!(set(CLEANUP, "compact, delete"), cleaned("compact,delete"));
        assert_eq!(set(CLEANUP, "delete, compact"), spelled);
        let change = |change: Change, current_cleanup: &str| changed(Fields::new(), CLEANUP, &change, current_cleanup);
        assert_eq!(change(Change::Append("compact".to_owned()), "delete"), spelled);
        assert_eq!(change(Change::Subtract("delete".to_owned()), "compact,delete"), cleaned("compact"));
    }
}
