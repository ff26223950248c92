//! Parses policy values as people type them, for the CLI and the dashboard.

use crate::text::{read_bytes, read_duration};
use strandline::policy::FieldValue;

/// Parses a field value. The field's name determines which units are allowed; the store validates everything else.
pub(crate) fn read_field(name: &str, text: &str) -> Result<FieldValue, String> {
    let word = text.trim().to_lowercase();
    match name {
        "cleanup" => Ok(FieldValue::Text(
            Vec::from_iter(word.split(',').map(str::trim).collect::<std::collections::BTreeSet<_>>()).join(","),
        )),
        "remote.enabled" | "retention.consumed" => Ok(FieldValue::Text(match word.as_str() {
            "on" | "yes" | "1" => "true".to_owned(),
            "off" | "no" | "0" => "false".to_owned(),
            _ => word,
        })),
        // The Kafka broker's fields, which are text.
        "segment.ms" | "segment.bytes" | "max.message.bytes" if word == "off" => Ok(FieldValue::Off),
        "segment.ms" => read_duration(text).map(|ms| FieldValue::Text(ms.to_string())),
        "segment.bytes" | "max.message.bytes" => read_bytes(text).map(|bytes| FieldValue::Text(bytes.to_string())),
        // In an application's text field, "off" is a value like any other.
        _ if word == "off"
            && (strandline::policy::is_own_field(name) || name.ends_with("bytes") || name.ends_with("_ms")) =>
        {
            Ok(FieldValue::Off)
        }
        _ if name.ends_with("_ms") => read_duration(text).map(FieldValue::Number),
        _ if name.ends_with("_bytes") => read_bytes(text).map(FieldValue::Number),
        _ => Ok(FieldValue::Text(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_brokers_fields_take_units() {
        for (name, typed, stored) in [("segment.ms", "1s", "1000"), ("max.message.bytes", "512KiB", "524288")] {
            assert_eq!(read_field(name, typed), Ok(FieldValue::Text(stored.to_owned())));
            assert_eq!(read_field(name, "OFF"), Ok(FieldValue::Off));
        }
    }
}
