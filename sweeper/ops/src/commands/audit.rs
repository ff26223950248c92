//! `audit`: prints the audit log. It reads the files, so the store may be running.

use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::{print_json, print_text};
use crate::target::{Target, present};
use crate::text::{escaped, instant};
use clap::Args;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::path::Path;
use strandline_sweeper::audit::{Content, KINDS, Line};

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

/// The records in one directory.
#[derive(Default)]
struct Records {
    /// Those that the store has written, in order.
    own: Vec<Line>,
    copies: Vec<Line>,
    is_damaged: bool,
}

impl Records {
    fn read(root: &Path) -> Result<Records, OpsError> {
        let is_backup = root.join(strandline::layout::SNAPSHOT_FILE).exists();
        if !is_backup {
            crate::store_handle::check_store(root)?;
        }
        let path = |name| escaped(&root.join(strandline::layout::AUDIT_DIRECTORY).join(name).to_string_lossy());
        let read = |name| {
            Content::read(root, name)
                .map_err(|error| OpsError::new(Exit::Failed, "disk", format!("{}: {error}", path(name))))
        };
        let mut records = Records::default();
        for files in KINDS {
            let mut own = Vec::new();
            for name in files.own.into_iter().chain([files.copy]) {
                let is_copy = name == files.copy;
                for line in read(name)?.lines() {
                    match line {
                        Some(line) if is_copy => records.copies.push(line),
                        Some(line) => own.push(line),
                        // A store appends a torn copy again, so only a backup has lost it.
                        None if is_copy && !is_backup => {}
                        None => {
                            eprintln!("{}: skipped a torn or corrupt record", path(name));
                            records.is_damaged = true;
                        }
                    }
                }
            }
            own.sort_by_key(|line| line.seq);
            records.own = merged(records.own, own);
        }
        Ok(records)
    }
}

impl Audit {
    /// Prints the trail of the whole node, or with `all_drives` that of each drive in turn.
    pub(super) fn run(&self, globals: &Globals, target: &Target) -> Result<Exit, OpsError> {
        let drives = target.drives().unwrap_or_default();
        let mut all = Vec::from_iter(present(&drives).map(|root| (root, Records::read(root))));
        if all.is_empty() {
            all.push((globals.root()?, Records::read(globals.root()?)));
        }
        let readable = || all.iter().flat_map(|(_, records)| records);
        let mut inherited = BTreeSet::from_iter(readable().flat_map(|records| records.copies.clone()));
        for line in readable().flat_map(|records| &records.own) {
            inherited.remove(line);
        }
        // The records that exist only as copies are listed with the first drive.
        if let Some(first) = all.iter_mut().flat_map(|(_, records)| records).next() {
            first.own = merged(Vec::from_iter(inherited), std::mem::take(&mut first.own));
        }
        let print = |only: Option<&Path>| {
            let mut lines = Vec::new();
            let mut exit = Ok(Exit::Well);
            for (_, records) in all.iter().filter(|(root, _)| only.is_none_or(|only| only == *root)) {
                match records {
                    Ok(records) => {
                        lines = merged(lines, records.own.clone());
                        if records.is_damaged {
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

fn line(mut record: Map<String, Value>) -> String {
    let [_, time, columns @ ..] =
        ["seq", "time_ms", "event", "outcome", "actor"].map(|key| record.remove(key).unwrap_or_default());
    let columns = columns.map(|value| escaped(value.as_str().unwrap_or("?"))).join("\t");
    let details: Vec<_> = record.iter().map(|(key, value)| escaped(&format!("{key}={value}"))).collect();
    format!("{}\t{columns}\t{}\n", instant(time.as_u64().unwrap_or(0)), details.join(" "))
}

/// Interleaves two logs by time. Each keeps its own order, even where the clock went back.
fn merged(first: Vec<Line>, second: Vec<Line>) -> Vec<Line> {
    let mut second = second.into_iter().peekable();
    let mut all = Vec::new();
    for line in first {
        all.extend(std::iter::from_fn(|| second.next_if(|next| next.time_ms < line.time_ms)));
        all.push(line);
    }
    all.into_iter().chain(second).collect()
}
