//! `dump`: prints a log's stored batches and records.

use crate::cli::Cli;
use crate::desk::no_such_topic;
use crate::desk::segment;
use crate::error::{Exit, OpsError};
use crate::kafka;
use crate::print::{print_json, print_text};
use crate::text::escaped;
use crate::text::instant;
use crate::topic_text::{show, show_bytes};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use std::ops::ControlFlow;
use strandline::layout::directory_name;
use strandline::segment::survey::Damage;
use strandline::view::{ListedSegment, Stretch, View, ViewError};
use strandline::{Offset, StoredBatch, StoredRecord};

/// Arguments of `dump`.
#[derive(Clone, Debug, Args)]
pub struct Dump {
    /// Topic name or segment directory name.
    #[arg(value_name = "TOPIC|SEGMENT")]
    what: String,
    /// Range (partition) number.
    #[arg(long, default_value_t = 0)]
    range: u32,
    /// First offset to print.
    #[arg(long, default_value_t = 0, value_name = "OFFSET")]
    from: u64,
    /// Maximum number of records to print.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Output format for keys.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Form::Text)]
    keys: Form,
    /// Output format for values.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Form::Text)]
    values: Form,
}

/// How bytes are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Form {
    /// Text, with `\xHH` for unprintable bytes.
    Text,
    /// Hexadecimal.
    Hex,
    /// JSON if valid, otherwise text.
    Json,
}

impl Form {
    fn of(self, bytes: Option<&[u8]>) -> Value {
        let Some(bytes) = bytes else { return Value::Null };
        match self {
            Form::Text => Value::String(show_bytes(bytes)),
            Form::Hex => Value::String(bytes.iter().map(|byte| format!("{byte:02x}")).collect()),
            Form::Json => serde_json::from_slice(bytes).unwrap_or_else(|_| Value::String(show_bytes(bytes))),
        }
    }
}

impl Dump {
    pub(super) fn run(&self, cli: &Cli) -> Result<Exit, OpsError> {
        let view = View::open(cli.root()?)?;
        let (segments, start) = self.segments(&view)?;
        Dump { from: self.from.max(start.0), ..self.clone() }.print(cli, &view, segments)
    }

    fn print(&self, cli: &Cli, view: &View, segments: Vec<ListedSegment>) -> Result<Exit, OpsError> {
        let (mut left, mut exit) = (self.limit.unwrap_or(u64::MAX), Exit::Well);
        for segment in segments.into_iter().filter(|segment| segment.end.is_none_or(|end| end.0 > self.from)) {
            let (mut printed, mut reached, mut reported) = (Ok(()), segment.base, 0);
            let name = directory_name(&segment.id).to_string();
            let read = view.batches(&segment, Offset(self.from), |stretch| {
                let said = match stretch {
                    Stretch::Batch(batch) => {
                        reached = batch.end();
                        self.batch(&name, &batch, &mut left)
                    }
                    Stretch::Damage(from, to) => {
                        exit = Exit::Found;
                        reported = to.0;
                        json!({ "segment": name, "damaged_from": from.0, "damaged_to": to.0 })
                    }
                };
                printed = say(cli, &said);
                if left == 0 || printed.is_err() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            printed?;
            // Without a footer the walk ends at the last valid batch, which hides any damage after it.
            if read.is_ok() && left > 0 && segment.end.is_none_or(|end| reached < end) {
                let found = view.verify(&segment, |_| {})?.unwrap_or_default();
                let is_new = |lost: &&Damage| lost.to.0 > reached.0.max(self.from) && lost.position.0 >= reported;
                for Damage { position, until, .. } in found.damage.iter().filter(is_new) {
                    exit = Exit::Found;
                    say(cli, &json!({ "segment": name, "damaged_from": position.0, "damaged_to": until.0 }))?;
                }
            }
            match read {
                // One that cannot be read says nothing of the others.
                Err(ViewError::Disk(error)) => {
                    exit = Exit::Found;
                    say(cli, &json!({ "segment": name, "unreadable": error.to_string() }))?;
                }
                read => read?,
            }
            if left == 0 {
                break;
            }
        }
        Ok(exit)
    }

    /// The segments to print, and where their records start. A segment given by name includes its trimmed records.
    fn segments(&self, view: &View) -> Result<(Vec<ListedSegment>, Offset), OpsError> {
        let logs = view.read()?.logs;
        let is_meant = |id: &strandline::LogId| show(&id.topic) == self.what && id.range.get() == self.range;
        Ok(match logs.iter().find(|log| is_meant(&log.id)) {
            Some(log) => (log.segments.clone(), log.start),
            None if logs.iter().any(|log| show(&log.id.topic) == self.what) => {
                let (topic, range) = (&self.what, self.range);
                let message =
                    format!("topic {topic:?} has no range {range}: `strandline ls {topic}` lists its segments");
                return Err(OpsError::new(Exit::Refused, "no_such_log", message));
            }
            None => {
                let id = segment(&self.what).map_err(|_| no_such_topic(&self.what))?;
                let found: Vec<_> =
                    logs.into_iter().flat_map(|log| log.segments).filter(|segment| segment.id == id).collect();
                if found.is_empty() {
                    return Err(no_such_topic(&self.what));
                }
                (found, Offset(0))
            }
        })
    }

    /// A batch with as many of its records as are left to print.
    fn batch(&self, segment: &str, batch: &StoredBatch, left: &mut u64) -> Value {
        let wanted = self
            .records(batch)
            .into_iter()
            .filter(|record| record["offset"].as_u64().is_none_or(|offset| offset >= self.from));
        let records: Vec<_> = wanted.take(*left as usize).collect();
        *left -= records.len() as u64;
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

    /// Native or Kafka records. A batch in any other layout counts as one unreadable record.
    fn records(&self, batch: &StoredBatch) -> Vec<Value> {
        let Some((header, bytes)) = batch.is_foreign().then(|| kafka::decompress(batch.payload())).flatten() else {
            let native = |record: StoredRecord<'_>| self.record(record.offset, &record, record.headers());
            return batch
                .records()
                .map(|record| record.map_or_else(|error| json!({ "unreadable": error.to_string() }), native))
                .collect();
        };
        let entries = kafka::Entries::new(&bytes, header.records, header.base_time_ms).flatten();
        entries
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

fn say(cli: &Cli, said: &Value) -> Result<(), OpsError> {
    if cli.json { print_json(said) } else { print_text(&lines(said)) }
}

/// The same for people: a line for the batch, and one for each record.
fn lines(said: &Value) -> String {
    let text = |value: &Value| match value {
        Value::String(text) => escaped(text),
        Value::Null => "(absent)".to_owned(),
        other => escaped(&other.to_string()),
    };
    if let (Some(from), Some(to)) = (said.get("damaged_from"), said.get("damaged_to")) {
        return format!("{} is damaged from position {from} to {to}\n", text(&said["segment"]));
    }
    if let Some(why) = said.get("unreadable") {
        return format!("{} cannot be read: {}\n", text(&said["segment"]), text(why));
    }
    let time = instant(said["store_time_ms"].as_u64().unwrap_or_default());
    let mut lines = format!(
        "offsets {} to {} at {} in {}, {time}, {} bytes, codec {}\n",
        said["first"],
        said["end"],
        said["position"],
        text(&said["segment"]),
        said["payload_bytes"],
        text(&said["codec"])
    );
    for record in said["records"].as_array().into_iter().flatten() {
        match record.get("unreadable") {
            Some(why) => lines.push_str(&format!("  {}\n", text(why))),
            None => lines.push_str(&format!(
                "  {}\t{}\t{}\n",
                record["offset"],
                text(&record["key"]),
                text(&record["value"])
            )),
        }
    }
    lines
}
