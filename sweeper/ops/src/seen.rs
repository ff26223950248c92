//! What a store holds, seen without its lock, in the words of the wire.

use crate::desk::state;
use crate::error::{Exit, OpsError};
use crate::topic_text::show;
use crate::wire;
use strandline::layout::directory_name;
use strandline::view::{ListedLog, ListedSegment, Picture, View, ViewError};
use strandline_disk::DiskError;

impl From<ViewError> for OpsError {
    fn from(error: ViewError) -> OpsError {
        match &error {
            ViewError::NoStore { .. } => OpsError::new(Exit::Usage, "no_store", format!("{error} (see --root)")),
            _ => OpsError::new(Exit::Failed, "unreadable", error.to_string()),
        }
    }
}

/// What a look into one segment gave. That it cannot be read says nothing of the others; that nothing can be read ends the whole.
pub(crate) fn of_one<T>(looked: Result<T, ViewError>) -> Result<Result<T, DiskError>, OpsError> {
    match looked {
        Err(ViewError::Disk(error)) if !error.is_out_of_descriptors() => Ok(Err(error)),
        looked => Ok(Ok(looked?)),
    }
}

/// The topics of a picture. Where the manifest does not know how far a write head has come it is read.
///
/// # Errors
/// [`OpsError`].
pub fn topics(view: &View, picture: &Picture) -> Result<wire::Topics, OpsError> {
    let mut topics: Vec<wire::Topic> = Vec::new();
    for log in &picture.logs {
        let topic = show(&log.id.topic);
        let range = seen(view, log)?;
        match topics.last_mut().filter(|last| last.topic == topic) {
            Some(last) => last.ranges.push(range),
            None => {
                let policy = picture.state.policies.bindings.get(&log.id.topic).map(ToString::to_string);
                topics.push(wire::Topic { topic, policy, ranges: vec![range] });
            }
        }
    }
    Ok(wire::Topics { topics })
}

fn seen(view: &View, log: &ListedLog) -> Result<wire::Log, OpsError> {
    let (mut segments, mut failed) = (Vec::new(), None);
    for segment in &log.segments {
        match of_one(view.measure(segment))? {
            // One that is gone by now had the lowest offsets: the next look does not show it either.
            Ok(measured) => segments.extend(measured.as_ref().map(segment_of)),
            Err(error) => {
                failed = Some(format!("{error}; run `strandline verify` for details"));
                segments.push(segment_of(segment));
            }
        }
    }
    Ok(wire::Log {
        range: log.id.range.get(),
        start: log.start.0,
        end: segments.last().map_or(log.start.0, |last| last.end),
        failed,
        fence: log.fence.map(|fence| fence.0),
        segments,
    })
}

fn segment_of(segment: &ListedSegment) -> wire::Segment {
    wire::Segment {
        name: directory_name(&segment.id).to_string(),
        seq: segment.id.seq.get(),
        state: state(segment.state).to_owned(),
        base: segment.base.0,
        end: segment.end.unwrap_or(segment.base).0,
        logical_bytes: segment.logical_bytes.unwrap_or_default(),
        file_bytes: segment.file_bytes,
        opened_at_ms: segment.opened_at_ms,
        sealed_at_ms: segment.sealed_at_ms,
    }
}
