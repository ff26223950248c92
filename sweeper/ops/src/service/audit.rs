//! Reads the audit log from the files of each drive.

use super::AdminService;
use crate::error::{Exit, OpsError};
use crate::text::escaped;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use strandline_sweeper::audit::{Content, KINDS, Line};

/// The records in one response.
const PAGE_RECORDS: usize = 20;

/// Selects a page of the audit log.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AuditQuery {
    /// Words that must all occur among a record's values, in any case.
    filter: String,
    /// How many of the newest matches to leave out.
    skip: usize,
}

#[derive(Serialize)]
pub(crate) struct AuditPage {
    /// The newest first.
    records: Vec<Value>,
    /// The number of records that match.
    total: usize,
    /// What could not be read.
    warnings: Vec<String>,
}

impl AdminService {
    pub(crate) fn audit(&self, query: &AuditQuery) -> AuditPage {
        let mut drives = Vec::new();
        let mut warnings = Vec::new();
        for read in self.node().on_each_drive(|drive| Ok(AuditRecords::read(&drive.store().config().root))) {
            match read.map_err(OpsError::from).flatten() {
                Ok(records) => drives.push(records),
                Err(error) => warnings.push(error.refusal().message),
            }
        }
        AuditRecords::adopt_copies(drives.iter_mut().collect());
        let mut lines = Vec::new();
        for drive in drives {
            lines = merged_by_time(lines, drive.own);
            warnings.extend(drive.skipped);
        }
        warnings.dedup();

        let parse = |line: &Line| serde_json::from_str::<Value>(&line.text).ok();
        let filter = query.filter.to_lowercase();
        let words = Vec::from_iter(filter.split_whitespace());
        if !words.is_empty() {
            lines.retain(|line| parse(line).is_some_and(|record| has_words(&record, &words)));
        }
        let records = lines.iter().rev().skip(query.skip).take(PAGE_RECORDS).filter_map(parse).collect();
        AuditPage { records, total: lines.len(), warnings }
    }
}

fn has_words(record: &Value, words: &[&str]) -> bool {
    let mut text = String::new();
    for (name, value) in record.as_object().into_iter().flatten() {
        match value {
            _ if name == "seq" || name == "time_ms" => continue,
            Value::String(value) => text += value,
            value => text += &value.to_string(),
        }
        text.push(' ');
    }
    let text = text.to_lowercase();
    words.iter().all(|word| text.contains(word))
}

/// The records in one directory.
#[derive(Default)]
pub(crate) struct AuditRecords {
    /// Those that the store has written, in order.
    pub own: Vec<Line>,
    copies: Vec<Line>,
    /// A message for each record that is torn or corrupt.
    pub skipped: Vec<String>,
}

impl AuditRecords {
    pub(crate) fn read(root: &Path) -> Result<AuditRecords, OpsError> {
        let is_backup = root.join(strandline::layout::SNAPSHOT_FILE).exists();
        let path = |name| escaped(&root.join(strandline::layout::AUDIT_DIRECTORY).join(name).to_string_lossy());
        let read = |name| {
            Content::read(root, name)
                .map_err(|error| OpsError::new(Exit::Failed, "disk", format!("{}: {error}", path(name))))
        };
        let mut records = AuditRecords::default();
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
                        None => records.skipped.push(format!("{}: skipped a torn or corrupt record", path(name))),
                    }
                }
            }
            own.sort_by_key(|line| line.seq);
            records.own = merged_by_time(records.own, own);
        }
        Ok(records)
    }

    /// Lists the records that exist only as copies with the first drive.
    pub(crate) fn adopt_copies(mut drives: Vec<&mut AuditRecords>) {
        let mut inherited = BTreeSet::from_iter(drives.iter_mut().flat_map(|drive| std::mem::take(&mut drive.copies)));
        for line in drives.iter().flat_map(|drive| &drive.own) {
            inherited.remove(line);
        }
        if let Some(first) = drives.first_mut() {
            first.own = merged_by_time(Vec::from_iter(inherited), std::mem::take(&mut first.own));
        }
    }
}

/// Interleaves two logs by time. Each keeps its own order, even where the clock went back.
pub(crate) fn merged_by_time(first: Vec<Line>, second: Vec<Line>) -> Vec<Line> {
    let mut second = second.into_iter().peekable();
    let mut all = Vec::new();
    for line in first {
        all.extend(std::iter::from_fn(|| second.next_if(|next| next.time_ms < line.time_ms)));
        all.push(line);
    }
    all.into_iter().chain(second).collect()
}
