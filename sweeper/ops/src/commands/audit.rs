//! `audit`: prints the audit log. It reads the files, so the store may be running.

use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::{print_json, print_text};
use crate::service::{AuditRecords, merged_by_time};
use crate::target::{Target, present};
use crate::text::{escaped, instant};
use clap::Args;
use serde_json::{Map, Value};
use std::path::Path;
use strandline_sweeper::audit::Line;

/// Arguments of `audit`.
#[derive(Args)]
pub(crate) struct Audit {
    /// Print only the newest N records.
    #[arg(long, value_name = "N", value_parser = crate::text::any_count::<usize>)]
    last: Option<usize>,
    /// Print only records of this event, such as policy_defined.
    #[arg(long, value_name = "NAME")]
    event: Option<String>,
}

impl Audit {
    /// Prints the trail of the whole node, or with `all_drives` that of each drive in turn.
    pub(super) fn run(&self, globals: &Globals, target: &Target) -> Result<Exit, OpsError> {
        let drives = target.drives().unwrap_or_default();
        let mut all = Vec::from_iter(present(&drives).map(|root| (root, read(root))));
        if all.is_empty() {
            all.push((globals.root()?, read(globals.root()?)));
        }
        AuditRecords::adopt_copies(all.iter_mut().flat_map(|(_, records)| records).collect());
        let print = |only: Option<&Path>| {
            let mut lines = Vec::new();
            let mut exit = Ok(Exit::Well);
            for (_, records) in all.iter().filter(|(root, _)| only.is_none_or(|only| only == *root)) {
                match records {
                    Ok(records) => {
                        lines = merged_by_time(lines, records.own.clone());
                        if !records.skipped.is_empty() {
                            exit = exit.and(Ok(Exit::Found));
                        }
                    }
                    Err(error) => exit = Err(error.clone()),
                }
            }
            self.print(&lines, globals.json).and(exit)
        };
        if globals.all_drives {
            super::scope::on_all(globals, target, |globals| print(globals.root.as_deref()))
        } else {
            print(None)
        }
    }

    fn print(&self, lines: &[Line], as_json: bool) -> Result<(), OpsError> {
        let mut records: Vec<Map<String, Value>> =
            lines.iter().flat_map(|line| serde_json::from_str(&line.text)).collect();
        records.retain(|record| {
            self.event.as_ref().is_none_or(|event| record.get("event").is_some_and(|own| *own == event.to_lowercase()))
        });

        for record in records.split_off(records.len().saturating_sub(self.last.unwrap_or(usize::MAX))) {
            if as_json { print_json(&record) } else { print_text(&line(record)) }?;
        }
        Ok(())
    }
}

fn read(root: &Path) -> Result<AuditRecords, OpsError> {
    if !root.join(strandline::layout::SNAPSHOT_FILE).exists() {
        crate::store_handle::check_store(root)?;
    }
    let records = AuditRecords::read(root)?;
    for message in &records.skipped {
        eprintln!("{message}");
    }
    Ok(records)
}

fn line(mut record: Map<String, Value>) -> String {
    let [_, time, columns @ ..] =
        ["seq", "time_ms", "event", "outcome", "actor"].map(|key| record.remove(key).unwrap_or_default());
    let columns = columns.map(|value| escaped(value.as_str().unwrap_or("?"))).join("\t");
    let details: Vec<_> = record.iter().map(|(key, value)| escaped(&format!("{key}={value}"))).collect();
    format!("{}\t{columns}\t{}\n", instant(time.as_u64().unwrap_or(0)), details.join(" "))
}
