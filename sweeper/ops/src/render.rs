//! Renders stored batches as JSON, and that JSON as text.

use crate::text::{escaped, instant};
use crate::topic_text::show_bytes;
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strandline::{Offset, StoredBatch, StoredRecord};
use strandline_kafka as kafka;

/// How bytes are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
enum Form {
    /// Text, with `\xHH` for unprintable bytes.
    Text,
    /// Hexadecimal.
    Hex,
    /// JSON if it is valid and none of its numbers would be rounded, otherwise text.
    Json,
}

impl Form {
    fn of(self, bytes: Option<&[u8]>) -> Value {
        let Some(bytes) = bytes else { return Value::Null };
        match self {
            Form::Text => Value::String(show_bytes(bytes)),
            Form::Hex => Value::String(bytes.iter().map(|byte| format!("{byte:02x}")).collect()),
            Form::Json => {
                let parsed = serde_json::from_slice(bytes).ok().filter(|_| keeps_numbers(bytes));
                parsed.unwrap_or_else(|| Value::String(show_bytes(bytes)))
            }
        }
    }
}

/// Whether every number of a JSON document has the same significant digits after parsing.
fn keeps_numbers(json: &[u8]) -> bool {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let separates = |byte: &u8| {
        is_quoted ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_quoted || !b"0123456789.eE+-".contains(byte)
    };
    let digits = |number: &str| {
        let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
        mantissa.replace(['.', '-'], "").trim_matches('0').to_owned()
    };
    json.split(separates).filter(|token| token.iter().any(u8::is_ascii_digit)).all(|token| {
        let parsed = serde_json::from_slice::<Value>(token).unwrap_or_default();
        digits(&parsed.to_string()) == digits(&String::from_utf8_lossy(token))
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Args, Serialize, Deserialize)]
pub struct Forms {
    /// Output format for keys.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Form::Text)]
    keys: Form,
    /// Output format for values.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Form::Text)]
    values: Form,
}

impl Forms {
    pub(crate) const TEXT: Forms = Forms { keys: Form::Text, values: Form::Text };

    /// A batch with its records from offset `from` on.
    pub(crate) fn batch(&self, segment: &str, batch: &StoredBatch, from: u64) -> Value {
        let records = self.records(batch, from, usize::MAX);
        json!({
            "segment": segment,
            "position": batch.position().0,
            "first": batch.first().0,
            "end": batch.end().0,
            "store_time_ms": batch.store_time_ms(),
            "payload_bytes": batch.payload().len(),
            "codec": batch.codec().name(),
            "records": records,
        })
    }

    /// Up to `count` native or Kafka records from offset `from` on.
    /// A batch in any other layout counts as one unreadable record.
    pub(crate) fn records(&self, batch: &StoredBatch, from: u64, count: usize) -> Vec<Value> {
        let Some((header, bytes)) = batch.is_foreign().then(|| kafka::decompress(batch.payload())).flatten() else {
            let native = |record: StoredRecord<'_>| self.record(record.offset, &record, record.headers());
            return batch
                .records()
                .filter(|record| !record.as_ref().is_ok_and(|record| record.offset.0 < from))
                .take(count)
                .map(|record| record.map_or_else(|error| json!({ "unreadable": error.to_string() }), native))
                .collect();
        };
        let entries = kafka::Entries::new(&bytes, header.records, header.base_time_ms).flatten();
        entries
            .filter(|(entry, _)| batch.first().plus(entry.delta.into()).0 >= from)
            .take(count)
            .map(|(entry, span)| {
                let time_ms =
                    kafka::batch::append_time_ms(batch.payload()).or(Some(entry.time_ms)).filter(|ms| *ms >= 0);
                let record = StoredRecord::of_a_host(entry.delta, time_ms, entry.key, entry.value);
                self.record(
                    batch.first().plus(entry.delta.into()),
                    &record,
                    kafka::entry::headers(&bytes[span]).into_iter().flatten(),
                )
            })
            .collect()
    }

    fn record<'a>(
        &self,
        offset: Offset,
        record: &StoredRecord<'_>,
        headers: impl Iterator<Item = strandline::Header<'a>>,
    ) -> Value {
        let headers = headers.map(|header| json!([show_bytes(header.name), Form::Text.of(header.value)]));
        json!({
            "offset": offset.0,
            "timestamp_ms": record.timestamp_ms,
            "key": self.keys.of(record.key),
            "value": self.values.of(record.value),
            "headers": headers.collect::<Vec<_>>(),
        })
    }
}

/// A line for the batch, and one for each record: its offset, key, value and headers.
pub(crate) fn lines(entry: &Value) -> String {
    let text = |value: &Value| match value {
        Value::String(text) if text == "(absent)" => "\\x28absent)".to_owned(),
        Value::String(text) => escaped(text),
        Value::Null => "(absent)".to_owned(),
        other => escaped(&other.to_string()),
    };
    if let (Some(from), Some(to)) = (entry.get("damaged_from"), entry.get("damaged_to")) {
        return format!("{} is damaged from position {from} to {to}\n", text(&entry["segment"]));
    }
    if let Some(why) = entry.get("unreadable") {
        return format!("{} cannot be read: {}\n", text(&entry["segment"]), text(why));
    }
    let time = instant(entry["store_time_ms"].as_u64().unwrap_or_default());
    let mut lines = format!(
        "offsets {} to {} at {} in {}, {time}, {} bytes, codec {}\n",
        entry["first"],
        entry["end"],
        entry["position"],
        text(&entry["segment"]),
        entry["payload_bytes"],
        text(&entry["codec"])
    );
    for record in entry["records"].as_array().into_iter().flatten() {
        match record.get("unreadable") {
            Some(why) => lines.push_str(&format!("  {}\n", text(why))),
            None => {
                lines.push_str(&format!(
                    "  {}\t{}\t{}",
                    record["offset"],
                    text(&record["key"]),
                    text(&record["value"])
                ));
                for header in record["headers"].as_array().into_iter().flatten() {
                    lines.push_str(&format!("\t{}={}", text(&header[0]).replace('=', "\\x3d"), text(&header[1])));
                }
                lines.push('\n');
            }
        }
    }
    lines
}
