//! Reads records for `dump --follow`. Recent ones come from the tail cache, so following costs no disk reads.

use super::Desk;
use crate::error::{Exit, OpsError};
use crate::render::Forms;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use strandline::id::SegmentId;
use strandline::layout::directory_name;
use strandline::{Offset, ReadError};

/// About the most payload in one response.
const RESPONSE_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadRecords {
    pub topic: String,
    /// All ranges if absent.
    pub range: Option<u32>,
    /// The next offset of each range that has been read before.
    pub next: BTreeMap<u32, u64>,
    /// Where the others start; at their end if absent.
    pub from: Option<u64>,
    pub forms: Forms,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct RecordsRead {
    pub batches: Vec<Value>,
    /// Earlier releases send none.
    #[serde(default)]
    pub topic_id: Option<String>,
    pub next: BTreeMap<u32, u64>,
}

impl Desk {
    pub(super) fn read_records(&self, request: &ReadRecords) -> Result<RecordsRead, OpsError> {
        let entry = self.entry(&request.topic)?;
        let mut ranges = entry.partitions.clone();
        ranges.retain(|range, _| request.range.is_none_or(|wanted| wanted == range.get()));
        let mut response = RecordsRead { topic_id: Some(entry.id.as_u128().to_string()), ..RecordsRead::default() };
        for (range, log) in &ranges {
            let from = request.next.get(&range.get()).copied().or(request.from).map_or(log.latest(), Offset);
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
