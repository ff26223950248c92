//! `audit`: prints the audit log. It reads the files, so the store may be running.

use crate::error::{Exit, OpsError};
use crate::print::{print_json, print_text};
use crate::text::{escaped, instant};
use clap::Args;
use serde_json::{Map, Value};
use std::io::{ErrorKind, Read};
use std::path::Path;
use strandline::audit::{FILE_BYTES_MAX, FILES, ROUTINE_FILES};

/// Print the audit log, oldest record first.
#[derive(Args)]
#[command(after_help = "Example:\n  strandline audit --last 20")]
pub(super) struct Audit {
    /// Print only the newest N records.
    #[arg(long, value_name = "N", value_parser = crate::text::any_count::<usize>)]
    last: Option<usize>,
    /// Print only records of this event, such as policy_defined.
    #[arg(long, value_name = "NAME")]
    event: Option<String>,
}

impl Audit {
    pub(super) fn run(&self, root: &Path, as_json: bool) -> Result<Exit, OpsError> {
        crate::store_handle::check_store(root)?;
        let mut routine = Vec::new();
        let (mut records, mut exit) = (Vec::new(), Exit::Well);
        for name in FILES.iter().chain(&ROUTINE_FILES) {
            let path = root.join(strandline::layout::AUDIT_DIRECTORY).join(name);
            let mut bytes = Vec::new();
            if let Err(error) =
                std::fs::File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes))
                && error.kind() != ErrorKind::NotFound
            {
                return Err(OpsError::new(Exit::Failed, "disk", format!("{}: {error}", path.display())));
            }
            for line in bytes.trim_ascii_end().split(|byte| matches!(byte, b'\n' | 0)).filter(|line| !line.is_empty()) {
                match serde_json::from_slice::<Map<String, Value>>(line) {
                    Ok(record) if ROUTINE_FILES.contains(name) => routine.push(record),
                    Ok(record) => records.push(record),
                    Err(_) => {
                        eprintln!("{}: skipped a torn or corrupt record", path.display());
                        exit = Exit::Found;
                    }
                }
            }
        }
        let mut records = merged(records, routine);
        records.retain(|record| {
            self.event.as_ref().is_none_or(|event| record.get("event").is_some_and(|own| *own == event.to_lowercase()))
        });

        for record in records.split_off(records.len().saturating_sub(self.last.unwrap_or(usize::MAX))) {
            if as_json { print_json(&record) } else { print_text(&line(record)) }?;
        }
        Ok(exit)
    }
}

fn line(mut record: Map<String, Value>) -> String {
    let [_, time, columns @ ..] =
        ["seq", "time_ms", "event", "outcome", "actor"].map(|key| record.remove(key).unwrap_or_default());
    let columns = columns.map(|value| escaped(value.as_str().unwrap_or("?"))).join("\t");
    let details: Vec<_> = record.iter().map(|(key, value)| escaped(&format!("{key}={value}"))).collect();
    format!("{}\t{columns}\t{}\n", instant(time.as_u64().unwrap_or(0)), details.join(" "))
}

type Records = Vec<Map<String, Value>>;

/// Interleaves the two logs by time. Each keeps its own order, even where the clock went back.
fn merged(mut records: Records, mut routine: Records) -> Records {
    let number = |record: &Map<String, Value>, key| record.get(key).and_then(Value::as_u64);
    records.sort_by_key(|record| number(record, "seq"));
    routine.sort_by_key(|record| number(record, "seq"));
    let mut routine = routine.into_iter().peekable();
    let mut all = Vec::new();
    for record in records {
        all.extend(std::iter::from_fn(|| routine.next_if(|next| number(next, "time_ms") < number(&record, "time_ms"))));
        all.push(record);
    }
    all.into_iter().chain(routine).collect()
}
