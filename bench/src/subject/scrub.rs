//! Scrubs the sealed segments of a log, as the sweeper does.

use super::Subject;
use anyhow::{Context as _, Result, bail};
use std::time::Instant;
use strandline::id::SegmentId;
use strandline::{SegmentState, Topic};

impl Subject {
    /// Scrubs a topic's sealed segments in a loop until the deadline. Returns bytes per second.
    pub fn scrub(&self, topic: &str, until: Instant) -> Result<f64> {
        let topic = Topic::new(topic).context("cannot name a topic")?;
        let logs = self.store.inventory().context("cannot list segments")?.remove(&topic).unwrap_or_default();
        let sealed: Vec<SegmentId> = logs
            .iter()
            .flat_map(|log| log.segments.iter().map(move |segment| (log, segment)))
            .filter(|(_, segment)| segment.state == SegmentState::Sealed)
            .map(|(log, segment)| SegmentId { log: log.id.clone(), seq: segment.seq })
            .collect();
        let (started, before) = (Instant::now(), self.store.counters().scrub.bytes);
        for segment in sealed.iter().cycle().take_while(|_| Instant::now() < until) {
            let scrubbed = self.store.scrub_while(segment, || Instant::now() < until);
            let corrupt = scrubbed.context("cannot scrub")?.map(|scrubbed| scrubbed.rot).unwrap_or_default();
            if let Some(first) = corrupt.first() {
                bail!("the scrub found corruption: {first:?}");
            }
        }
        let bytes = self.store.counters().scrub.bytes - before;
        Ok(bytes as f64 / started.elapsed().as_secs_f64())
    }
}
