//! What the store holds, as its shards know it.

use super::Desk;
use crate::error::OpsError;
use crate::{topic_text, wire};
use strandline::id::SegmentId;
use strandline::layout::directory_name;
use strandline::{LogInfo, PolicyName, SegmentInfo, SegmentState};
use strandline_sweeper::node::is_unfinished;

impl Desk {
    pub(super) fn topics(&self) -> Result<wire::Topics, OpsError> {
        let (policies, inventory) = (self.store.policies().list()?, self.store.inventory()?);
        let topics =
            inventory.into_iter().filter(|(topic, _)| !is_unfinished(&policies, topic)).map(|(topic, logs)| {
                wire::Topic {
                    topic: topic_text::show(&topic),
                    policy: policies.bindings.get(&topic).map(PolicyName::to_string),
                    ranges: logs.iter().map(log).collect(),
                }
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
        range: log.id.range.get(),
        start: log.bounds.start.0,
        end: log.bounds.end.0,
        failed: log
            .failed
            .as_ref()
            .map(|latch| format!("{} failed at {}: {}", latch.segment, latch.position, latch.source)),
        fence: log.fence.map(|fence| fence.0),
        segments: log.segments.iter().map(segment).collect(),
    }
}

/// The state as it is spelled on every surface.
pub(crate) fn state(state: SegmentState) -> &'static str {
    match state {
        SegmentState::Active => "active",
        SegmentState::Closed => "closed",
        SegmentState::Sealed => "sealed",
        SegmentState::Damaged => "damaged",
    }
}
