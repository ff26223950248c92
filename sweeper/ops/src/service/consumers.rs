//! Consumer lag, from the node or the application.

use super::AdminService;
use antidote::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use strandline_sweeper::node::GroupOffset;

/// How far a consumer group is behind in one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConsumerLag {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) committed: u64,
    pub(crate) lag: u64,
    /// Offsets that were deleted before the group read them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) expired: u64,
    /// The group has no commit for this partition. `committed` is then its starting offset, or the log's start.
    #[serde(default, rename = "uncommitted", skip_serializing_if = "is_default")]
    pub(crate) is_assumed: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl ConsumerLag {
    /// `committed` is the next offset that the group will read. Expired offsets do not count as lag.
    #[must_use]
    pub fn new(group: &str, log: &strandline::Log, committed: u64) -> ConsumerLag {
        let lag = log.high_watermark().unwrap_or(log.latest()).0.saturating_sub(committed.max(log.earliest().0));
        ConsumerLag {
            group: group.to_owned(),
            topic: crate::topic_text::show(&log.id().topic),
            partition: log.id().partition.get(),
            committed,
            lag,
            expired: log.earliest().0.saturating_sub(committed),
            is_assumed: false,
        }
    }
}

impl From<&GroupOffset> for ConsumerLag {
    fn from(of: &GroupOffset) -> ConsumerLag {
        ConsumerLag::new(&of.group, &of.log, of.offset)
    }
}

#[derive(Clone)]
pub(super) struct LagSource(Arc<Mutex<dyn FnMut() -> Vec<ConsumerLag> + Send>>);

impl std::fmt::Debug for LagSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LagSource")
    }
}

impl AdminService {
    /// Sets where the dashboard, the metrics and `GET /consumers` get consumer lag from, instead of the node's offsets.
    #[must_use]
    pub fn with_consumers(self, source: impl FnMut() -> Vec<ConsumerLag> + Send + 'static) -> AdminService {
        AdminService { consumers: Some(LagSource(Arc::new(Mutex::new(source)))), ..self }
    }

    fn lags_of_node(&self) -> Vec<ConsumerLag> {
        let offsets = self.node().group_offsets();
        let assumed =
            self.node().uncommitted(&offsets).into_iter().map(|of| ConsumerLag { is_assumed: true, ..(&of).into() });
        offsets.iter().map(ConsumerLag::from).chain(assumed).collect()
    }

    /// The largest lag first.
    pub(crate) fn consumers(&self) -> Vec<ConsumerLag> {
        let mut lags = match &self.consumers {
            Some(source) => source.0.lock()(),
            None => self.lags_of_node(),
        };
        lags.sort_by(|one, other| other.lag.cmp(&one.lag).then_with(|| one.group.cmp(&other.group)));
        lags
    }
}
