//! `dump`: prints a log's stored batches and records.

use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::{print_json, print_text};
use crate::render::{Forms, lines};
use crate::service::{self, no_such_topic, segment};
use crate::text::any_count;
use clap::Args;
use serde_json::{Value, json};
use std::ops::ControlFlow;
use strandline::layout::directory_name;
use strandline::view::{ListedLog, ListedSegment, SegmentItem, View, ViewError};
use strandline::{Damage, Offset};

/// Arguments of `dump`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Dump {
    /// Topic name or segment directory name.
    #[arg(value_name = "TOPIC|SEGMENT")]
    pub(super) what: String,
    /// Partition number. Default: 0, or all with --follow.
    #[arg(long, visible_alias = "partition")]
    pub(super) range: Option<u32>,
    /// First offset to print.
    #[arg(long, default_value_t = 0, value_name = "OFFSET", value_parser = any_count::<u64>)]
    pub(super) from: u64,
    /// Maximum number of records to print.
    #[arg(long, value_name = "N", value_parser = any_count::<u64>)]
    limit: Option<u64>,
    /// Keep printing a topic's records as they are appended.
    #[arg(long, short)]
    follow: bool,
    /// With --follow, skip the records that exist already.
    #[arg(long, requires = "follow", conflicts_with = "from")]
    pub(super) from_end: bool,
    #[command(flatten)]
    pub(super) forms: Forms,
}

/// Prints batches until the record limit is reached.
pub(super) struct Output {
    as_json: bool,
    pub(super) left: u64,
    pub(super) exit: Exit,
}

impl Output {
    pub(super) fn batch(&mut self, mut batch: Value) -> Result<(), OpsError> {
        if let Some(records) = batch["records"].as_array_mut() {
            records.truncate(self.left.try_into().unwrap_or(usize::MAX));
            self.left -= records.len() as u64;
        }
        self.print(&batch)
    }

    fn problem(&mut self, problem: &Value) -> Result<(), OpsError> {
        self.exit = Exit::Found;
        self.print(problem)
    }

    fn print(&self, value: &Value) -> Result<(), OpsError> {
        if self.as_json { print_json(value) } else { print_text(&lines(value)) }
    }
}

impl Dump {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        let view = crate::offline_inventory::view_of_records(globals)?;
        let mut output = Output { as_json: globals.json, left: self.limit.unwrap_or(u64::MAX), exit: Exit::Well };
        if self.follow {
            super::follow::run(self, globals, view, &mut output)?;
        } else {
            let (segments, start) = self.segments(&view)?;
            self.print(&view, &segments, self.from.max(start.0), &mut output)?;
        }
        Ok(output.exit)
    }

    /// Prints from the files, and returns the offset after the last batch.
    pub(super) fn print(
        &self,
        view: &View,
        segments: &[ListedSegment],
        from: u64,
        output: &mut Output,
    ) -> Result<u64, OpsError> {
        let mut next = from;
        for segment in segments.iter().filter(|segment| segment.end.is_none_or(|end| end.0 > from)) {
            let (mut printed, mut reached, mut reported) = (Ok(()), segment.base, 0);
            let name = directory_name(&segment.id).to_string();
            let read = view.batches(segment, Offset(from), |item| {
                printed = match item {
                    SegmentItem::Batch(batch) => {
                        reached = batch.end();
                        output.batch(self.forms.batch(&name, &batch, from))
                    }
                    SegmentItem::Damage(from, to) => {
                        reported = to.0;
                        output.problem(&json!({ "segment": name, "damaged_from": from.0, "damaged_to": to.0 }))
                    }
                };
                if output.left == 0 || printed.is_err() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            printed?;
            next = next.max(segment.end.unwrap_or(reached).max(reached).0);
            // Without a footer the scan ends at the last valid batch, which hides any damage after it.
            let is_polled = self.follow && segment.end.is_none();
            if read.is_ok() && output.left > 0 && !is_polled && segment.end.is_none_or(|end| reached < end) {
                let found = view.verify(segment, |_| {})?.unwrap_or_default();
                let is_new = |lost: &&Damage| lost.to.0 > reached.0.max(from) && lost.position.0 >= reported;
                for Damage { position, until, .. } in found.damage.iter().filter(is_new) {
                    output.problem(&json!({ "segment": name, "damaged_from": position.0, "damaged_to": until.0 }))?;
                }
            }
            match read {
                // Report an unreadable segment and continue with the next.
                Err(ViewError::Disk(error)) => {
                    output.problem(&json!({ "segment": name, "unreadable": error.to_string() }))?
                }
                read => read?,
            }
            if output.left == 0 {
                break;
            }
        }
        Ok(next)
    }

    /// The topic's logs, or only that of partition `range`. Empty if there is no such topic.
    pub(super) fn logs(&self, all: &[ListedLog], range: Option<u32>) -> Result<Vec<ListedLog>, OpsError> {
        let topic = service::topic(&self.what).ok();
        let of_topic = || all.iter().filter(|log| Some(&log.id.topic) == topic.as_ref());
        let logs: Vec<_> =
            of_topic().filter(|log| range.is_none_or(|range| log.id.partition.get() == range)).cloned().collect();
        if let Some(range) = range.filter(|_| logs.is_empty() && of_topic().next().is_some()) {
            let topic = &self.what;
            let message = format!("topic {topic:?} has no range {range}: `strandline ls {topic}` lists its segments");
            return Err(OpsError::new(Exit::Refused, "no_such_log", message));
        }
        Ok(logs)
    }

    /// The segments to print, and where their records start. A segment given by name includes its trimmed records.
    fn segments(&self, view: &View) -> Result<(Vec<ListedSegment>, Offset), OpsError> {
        let all = view.read()?.logs;
        if let Some(log) = self.logs(&all, Some(self.range.unwrap_or(0)))?.pop() {
            return Ok((log.segments, log.start));
        }
        let id = segment(&self.what).map_err(|_| no_such_topic(&self.what))?;
        let found: Vec<_> = all.into_iter().flat_map(|log| log.segments).filter(|segment| segment.id == id).collect();
        if found.is_empty() { Err(no_such_topic(&self.what)) } else { Ok((found, Offset(0))) }
    }
}
