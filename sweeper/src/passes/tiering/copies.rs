//! Keeps the bucket's copy of each compacted log consistent with some past state of the log, and limits its rewrites.
//!
//! A compacted segment lacks the records that later segments supersede. The catalog may list it only together with
//! those, so it keeps the previous copy until the new one is complete.

use super::logs::ListedLog;
use std::collections::HashMap;
use strandline::id::Generation;
use strandline::manifest::state::{LogRecord, State};
use strandline::remote::Location;
use strandline::{LogId, Offset};

/// The minimum time between two uploads of a log's compacted segments.
const REWRITE_INTERVAL_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, Default)]
struct Round {
    /// The log's sealed end when its compacted segments were chosen. Nothing beyond it has superseded a record.
    end: Offset,
    /// The boot time from which another round may start.
    next_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Copies(HashMap<LogId, Round>);

impl Copies {
    /// Lets the uploads of a compacted log start, or returns the boot time to wait for.
    pub(crate) fn admit(&mut self, listed: &ListedLog<'_>, boot_ms: u64) -> Result<(), u64> {
        let backlog = || listed.log.backlog().map(|index| listed.segments[index].1);
        let is_new =
            backlog().any(|record| record.generation > Generation(0) && record.tier.location == Location::Local);
        let is_resumed = !self.0.contains_key(listed.id) && backlog().any(|record| record.generation > Generation(0));
        if !is_new && !is_resumed {
            return Ok(());
        }
        let round = self.0.entry(listed.id.clone()).or_default();
        let is_running = backlog().any(|record| record.tier.location == Location::Uploading);
        if boot_ms < round.next_ms && !is_running {
            return Err(round.next_ms);
        }
        *round = Round { end: listed.record.sealed_end(), next_ms: boot_ms + REWRITE_INTERVAL_MS };
        Ok(())
    }

    pub(crate) fn retain(&mut self, state: &State) {
        self.0.retain(|id, _| state.logs.contains_key(id));
    }

    /// The catalog's next entry for a compacted log.
    pub(crate) fn entry(&self, id: &LogId, log: &LogRecord, published: Option<&LogRecord>) -> LogRecord {
        let published = published.filter(|published| published.incarnation == log.incarnation);
        let next = log.for_catalog();
        let needed = self.0.get(id).map(|round| round.end).max(published.map(LogRecord::sealed_end));
        // After evicted segments, the entry could start in the middle.
        let is_prefix = next.start <= log.start;
        if is_prefix && needed.is_none_or(|needed| next.sealed_end() >= needed.min(log.sealed_end())) {
            return next;
        }
        published.cloned().unwrap_or_else(|| LogRecord { segments: Default::default(), ..log.clone() }.for_catalog())
    }
}
