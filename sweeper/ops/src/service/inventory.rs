//! Lists topics and segments from the running shards.

use super::AdminService;
use crate::error::OpsError;
use crate::{topic_text, wire};
use strandline::id::SegmentId;
use strandline::layout::directory_name;
use strandline::{LogInfo, PolicyName, SegmentInfo, SegmentState};

impl AdminService {
    pub(crate) fn topic(&self, name: &str) -> Result<wire::Topic, OpsError> {
        let topic = super::topic(name).map_err(|_| super::no_such_topic(name))?;
        self.describe(self.node().inventory_of(&topic)?)?.topics.pop().ok_or_else(|| super::no_such_topic(name))
    }

    pub(super) fn topics(&self) -> Result<wire::Topics, OpsError> {
        self.describe(self.node().inventory()?)
    }

    fn describe(&self, inventory: strandline::Inventory) -> Result<wire::Topics, OpsError> {
        let policies = self.node().policies()?;
        let topics = inventory.into_iter().map(|(topic, logs)| wire::Topic {
            topic: topic_text::show(&topic),
            policy: policies.bindings.get(&topic).map(PolicyName::to_string),
            ranges: logs.iter().map(log).collect(),
        });
        Ok(wire::Topics { topics: topics.collect() })
    }
}

fn log(log: &LogInfo) -> wire::Log {
    let segment = |segment: &SegmentInfo| wire::Segment {
        name: directory_name(&SegmentId { log: log.id.clone(), seq: segment.seq }).to_string(),
        seq: segment.seq.get(),
        state: state(segment.state).to_owned(),
        base: segment.base.0,
        end: segment.end.0,
        logical_bytes: segment.byte_size,
        file_bytes: segment.file_bytes,
        opened_at_ms: segment.opened_at_ms,
        sealed_at_ms: segment.sealed_at_ms,
    };
    wire::Log {
        range: log.id.partition.get(),
        start: log.bounds.start.0,
        end: log.bounds.end.0,
        failed: log
            .failed
            .as_ref()
            .map(|failure| format!("{} failed at {}: {}", failure.segment, failure.position, failure.source)),
        fence: log.fence.map(|fence| fence.0),
        segments: log.segments.iter().map(segment).collect(),
    }
}

/// The name of a segment state in the CLI and the API.
pub(crate) fn state(state: SegmentState) -> &'static str {
    match state {
        SegmentState::Active => "active",
        SegmentState::Closed => "closed",
        SegmentState::Sealed => "sealed",
        SegmentState::Damaged => "damaged",
    }
}
