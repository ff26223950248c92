//! Where a store's data is, if it uses a bucket.

use crate::text::{bytes, count, duration, escaped};
use crate::topic_text::show;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use strandline::id::SegmentId;
use strandline::layout::directory_name;
use strandline::manifest::state::State;
use strandline::remote::Location;
use strandline::view::StoreListing;
use strandline_sweeper::tiering::{TierStatus, TierUsage};

/// The state of tiered storage.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tiers {
    pub url: String,
    pub is_read_only: bool,
    #[serde(flatten)]
    pub total: Usage,
    pub topics: BTreeMap<String, Usage>,
    pub pending_deletions: u64,
    /// Segments that are in the bucket but not in the manifest.
    pub leftovers: u64,
    pub error: Option<String>,
    /// If a topic was requested, the location of each of its segments whose upload has started.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub segments: BTreeMap<String, String>,
}

/// Logical bytes of sealed segments.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub uploaded_bytes: u64,
    pub remote_only_bytes: u64,
    pub backlog_bytes: u64,
    pub backlog_age_ms: u64,
}

impl Tiers {
    pub(crate) fn new(status: TierStatus, now_ms: u64) -> Tiers {
        let usage = |usage: &TierUsage| Usage {
            uploaded_bytes: usage.uploaded_bytes,
            remote_only_bytes: usage.remote_only_bytes,
            backlog_bytes: usage.backlog_bytes,
            backlog_age_ms: usage.backlog_age_ms(now_ms),
        };
        let topics = status.topics.iter().map(|(topic, used)| (show(topic), usage(used))).collect();
        let TierStatus { url, is_read_only, total, pending_deletions, leftovers, error, .. } = status;
        Tiers {
            url,
            is_read_only,
            total: usage(&total),
            topics,
            pending_deletions,
            leftovers,
            error,
            segments: BTreeMap::new(),
        }
    }

    /// Adds the locations of a topic's segments.
    pub(crate) fn with_segments(mut self, state: &State, topic: Option<&str>) -> Tiers {
        for (id, log) in state.logs.iter().filter(|(id, _)| topic.is_some_and(|topic| show(&id.topic) == topic)) {
            for (seq, record) in log.segments.iter().filter(|(_, record)| record.tier.location != Location::Local) {
                let name = directory_name(&SegmentId { log: id.clone(), seq: *seq });
                self.segments.insert(name.to_string(), record.tier.location.to_string());
            }
        }
        self
    }

    pub(crate) fn location(&self, segment: &str) -> &str {
        self.segments.get(segment).map_or("local", String::as_str)
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} uploaded, {} of it not on the local disk; ",
            bytes(self.uploaded_bytes),
            bytes(self.remote_only_bytes)
        )?;
        match self.backlog_bytes {
            0 => f.write_str("no upload backlog"),
            backlog => write!(
                f,
                "{} waiting for upload, the oldest for {}",
                bytes(backlog),
                duration(self.backlog_age_ms / 1_000 * 1_000)
            ),
        }
    }
}

impl fmt::Display for Tiers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = if self.is_read_only { " (read-only)" } else { "" };
        writeln!(f, "{}{mode}: {}", escaped(&self.url), self.total)?;
        if self.pending_deletions > 0 {
            writeln!(f, "{} still to be deleted from the bucket", count(self.pending_deletions, "segment"))?;
        }
        self.error.iter().try_for_each(|error| writeln!(f, "tiered storage is failing: {}", escaped(error)))
    }
}

/// The segments that a snapshot or a restored store needs from the bucket, because it has no files for them.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RequiredSegments {
    pub url: String,
    pub segments: u64,
    pub logical_bytes: u64,
}

impl RequiredSegments {
    pub(crate) fn of(listing: &StoreListing) -> Option<RequiredSegments> {
        let all = listing.logs.iter().flat_map(|log| &log.segments);
        let remote = all.filter(|segment| segment.location == Location::Remote);
        let needed = RequiredSegments {
            url: listing.state.remote.claim.as_ref()?.url.clone(),
            segments: remote.clone().count() as u64,
            logical_bytes: remote.filter_map(|segment| segment.logical_bytes).sum(),
        };
        (needed.segments > 0).then_some(needed)
    }
}

impl fmt::Display for RequiredSegments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (segments, size) = (count(self.segments, "segment"), bytes(self.logical_bytes));
        writeln!(
            f,
            "needs {segments}, {size}, from {}, where the retention of whichever store owns it applies",
            escaped(&self.url)
        )
    }
}

/// A report with an optional section about the bucket.
#[derive(Debug, Serialize)]
pub(crate) struct WithRemote<T, R> {
    #[serde(flatten)]
    pub report: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<R>,
}

impl<T: fmt::Display, R: fmt::Display> fmt::Display for WithRemote<T, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.fmt(f)?;
        self.remote.iter().try_for_each(|remote| remote.fmt(f))
    }
}
