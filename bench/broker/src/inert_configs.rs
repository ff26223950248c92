//! Topic configs that have no effect here. They are stored so that they read back as set. A policy has too few fields
//! for one each, so they are packed into a few fields as `NAME=VALUE;` text.

use std::collections::BTreeMap;
use strandline::Fields;
use strandline::policy::{FieldValue, HOST_VALUE_BYTES_MAX};

pub(crate) const FIELDS: [&str; 4] = ["kafka.inert.0", "kafka.inert.1", "kafka.inert.2", "kafka.inert.3"];

/// A config's type, with the protocol's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Boolean = 1,
    Text = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// Configs that do not apply here, with Kafka's default and their type. Any value is accepted.
const IGNORED: &[(&str, &str, Kind)] = &[
    ("file.delete.delay.ms", "60000", Kind::Long),
    ("follower.replication.throttled.replicas", "", Kind::List),
    ("index.interval.bytes", "4096", Kind::Int),
    ("leader.replication.throttled.replicas", "", Kind::List),
    ("message.downconversion.enable", "true", Kind::Boolean),
    ("preallocate", "false", Kind::Boolean),
    ("segment.index.bytes", "10485760", Kind::Int),
    ("segment.jitter.ms", "0", Kind::Long),
    ("unclean.leader.election.enable", "false", Kind::Boolean),
    ("errors.deadletterqueue.group.enable", "false", Kind::Boolean),
];

/// Configs that are accepted only at Kafka's default.
const FIXED: &[(&str, &str, Kind)] = &[
    ("compression.gzip.level", "-1", Kind::Int),
    ("compression.lz4.level", "9", Kind::Int),
    ("compression.zstd.level", "3", Kind::Int),
    ("message.format.version", "3.0-IV1", Kind::Text),
    ("flush.messages", "9223372036854775807", Kind::Long),
    ("flush.ms", "9223372036854775807", Kind::Long),
    ("message.timestamp.difference.max.ms", "9223372036854775807", Kind::Long),
    ("max.decompressed.message.bytes", "2147483639", Kind::Int),
    ("remote.copy.lag.bytes", "-1", Kind::Long),
    ("remote.copy.lag.ms", "0", Kind::Long),
    ("remote.log.copy.disable", "false", Kind::Boolean),
    ("remote.log.delete.on.disable", "false", Kind::Boolean),
];

/// Configs that Kafka 4 no longer has. They are described only if they are set.
const REMOVED: [&str; 3] =
    ["message.downconversion.enable", "message.format.version", "message.timestamp.difference.max.ms"];

/// The only accepted value of a config in [`FIXED`].
pub(crate) fn fixed_value(name: &str) -> Option<&'static str> {
    FIXED.iter().find(|config| config.0 == name).map(|config| config.1)
}

pub(crate) fn accepts(name: &str, value: &str) -> bool {
    IGNORED.iter().any(|config| config.0 == name)
        || fixed_value(name).is_some_and(|fixed| fixed.eq_ignore_ascii_case(value))
}

pub(crate) fn stored(fields: &Fields) -> BTreeMap<String, String> {
    let part = |name: &&str| match fields.iter().find(|(field, _)| field == name)?.1 {
        FieldValue::Text(text) => Some(text.as_str()),
        _ => None,
    };
    let text: String = FIELDS.iter().map_while(part).collect();
    text.split(';')
        .filter_map(|entry| entry.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Sets or deletes one config. A value that does not fit, such as a long list of replicas, is dropped.
pub(crate) fn changed(fields: &Fields, name: &str, value: Option<&str>) -> Fields {
    let mut text: String = stored(fields)
        .iter()
        .filter(|(other, _)| *other != name)
        .map(|(name, value)| format!("{name}={value};"))
        .collect();
    let entry = value.filter(|value| value.is_ascii() && !value.contains(';')).map(|value| format!("{name}={value};"));
    text.extend(entry.filter(|entry| text.len() + entry.len() <= FIELDS.len() * HOST_VALUE_BYTES_MAX));
    let parts = text
        .as_bytes()
        .chunks(HOST_VALUE_BYTES_MAX)
        .map(|part| FieldValue::Text(String::from_utf8_lossy(part).into_owned()));
    let others =
        fields.iter().filter(|(field, _)| !FIELDS.contains(field)).map(|(field, value)| (field, value.clone()));
    others.chain(FIELDS.into_iter().zip(parts)).fold(Fields::new(), |fields, (field, value)| fields.with(field, value))
}

/// The name, type and value of each inert config, and whether it was set explicitly.
pub(crate) fn described(fields: &Fields) -> impl Iterator<Item = (&'static str, Kind, String, bool)> + use<> {
    let mut set = stored(fields);
    IGNORED.iter().chain(FIXED).filter_map(move |&(name, default, kind)| match set.remove(name) {
        Some(value) => Some((name, kind, value, true)),
        None => (!REMOVED.contains(&name)).then(|| (name, kind, default.to_owned(), false)),
    })
}
