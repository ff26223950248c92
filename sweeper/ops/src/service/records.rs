//! Reads records for `dump --follow` and the dashboard. Recent ones come from the tail cache.

use super::AdminService;
use crate::error::{Exit, OpsError};
use crate::render::Forms;
use crate::request::ReadRecords;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use strandline::id::SegmentId;
use strandline::layout::directory_name;
use strandline::{Offset, ReadError};

/// The approximate payload limit of one response.
const RESPONSE_BYTES: usize = 1 << 20;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct RecordsRead {
    pub batches: Vec<Value>,
    pub topic_id: String,
    pub next: BTreeMap<u32, u64>,
}

const PAGE_RECORDS: usize = 20;
/// A page shows this much of a key, value or header.
const SHOWN_BYTES: usize = 4 << 10;

/// A request for one page of records.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Browse {
    topic: String,
    partition: u32,
    /// `earliest`, `latest`, an offset or an RFC 3339 time. The last page if absent.
    from: Option<String>,
}

#[derive(Serialize)]
pub(crate) struct Page {
    records: Vec<Value>,
    next: u64,
}

fn shorten(value: &mut Value) {
    match value {
        Value::String(text) if text.len() > SHOWN_BYTES => {
            text.replace_range(text.floor_char_boundary(SHOWN_BYTES).., "… (shortened)")
        }
        Value::Array(values) => values.iter_mut().for_each(shorten),
        Value::Object(fields) => fields.values_mut().for_each(shorten),
        _ => {}
    }
}

impl AdminService {
    pub(crate) fn browse(&self, request: &Browse) -> Result<Page, OpsError> {
        let log = self.log(&request.topic, request.partition)?;
        match &request.from {
            Some(from) => Page::read(&log, super::groups::resolve(&log, from)?),
            None => Page::last(&log),
        }
    }
}

impl Page {
    /// The last full page. Its first offset needs a search, since compaction leaves gaps in the offsets.
    fn last(log: &strandline::Log) -> Result<Page, OpsError> {
        let (start, end) = (log.earliest().0, log.latest().0);
        let is_full = |from| Page::read(log, from).is_ok_and(|page| page.records.len() == PAGE_RECORDS);
        let mut high = end.saturating_sub(PAGE_RECORDS as u64).max(start);
        let mut low = high;
        while low > start && !is_full(low) {
            (low, high) = (low.saturating_sub(end - low).max(start), low - 1);
        }
        while low < high {
            let middle = low.midpoint(high) + 1;
            (low, high) = if is_full(middle) { (middle, high) } else { (low, middle - 1) };
        }
        Page::read(log, low)
    }

    fn read(log: &strandline::Log, from: u64) -> Result<Page, OpsError> {
        let mut page = Page { records: Vec::new(), next: from };
        while page.records.len() < PAGE_RECORDS {
            let read = match log.read(Offset(page.next), 1).wait() {
                Ok(read) if read.next.0 > page.next => read,
                Err(error) if page.records.is_empty() => {
                    return Err(OpsError::new(Exit::Failed, "disk", error.to_string()));
                }
                _ => break,
            };
            for batch in &read.batches {
                let mut records = Forms::TEXT.records(batch, from, PAGE_RECORDS - page.records.len());
                records.iter_mut().for_each(shorten);
                page.records.extend(records);
            }
            let last = page.records.get(PAGE_RECORDS - 1).and_then(|record| record["offset"].as_u64());
            page.next = last.map_or(read.next.0, |offset| offset + 1);
        }
        Ok(page)
    }
}

impl AdminService {
    pub(super) fn read_records(&self, request: &ReadRecords) -> Result<RecordsRead, OpsError> {
        let entry = self.entry(&request.topic)?;
        let mut ranges = entry.partitions.clone();
        ranges.retain(|range, _| request.range.is_none_or(|wanted| wanted == range.get()));
        let reached = BTreeMap::from_iter(request.next.iter().copied());
        let mut response = RecordsRead { topic_id: entry.id.as_u128().to_string(), ..RecordsRead::default() };
        for (range, log) in &ranges {
            let from = reached.get(&range.get()).copied().or(request.from).map_or(log.latest(), Offset);
            let mut next = from.max(log.earliest());
            if next < log.latest() {
                match log.read(next, RESPONSE_BYTES / ranges.len()).wait() {
                    Ok(mut read) => {
                        read.limit_decoded(RESPONSE_BYTES / ranges.len());
                        let segments = log.stats().wait()?.segments;
                        for batch in &read.batches {
                            let holder = segments.iter().rfind(|segment| segment.base <= batch.first());
                            let id = holder.map(|segment| SegmentId { log: log.id().clone(), seq: segment.seq });
                            let name = id.map_or_else(|| log.id().to_string(), |id| directory_name(&id).to_string());
                            response.batches.push(request.forms.batch(&name, batch, next.0));
                        }
                        next = read.next;
                    }
                    // The next request continues from what is left.
                    Err(ReadError::OutOfRange { .. } | ReadError::Overloaded { .. }) => {}
                    Err(error) => return Err(OpsError::new(Exit::Failed, "disk", error.to_string())),
                }
            }
            response.next.insert(range.get(), next.0);
        }
        Ok(response)
    }
}
