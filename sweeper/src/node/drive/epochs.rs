//! Begins a leader epoch in the logs that may have lost records. Kafka clients then check their position (KIP-320).

use super::Drive;
use crate::internal::has_internal_name;
use crate::node::clock;
use crate::node::error::Result;
use futures_util::future::join_all;
use std::time::Duration;
use strandline::pending::block_on;
use strandline::{Log, LogInfo};

/// An epoch is the seconds since 2020, because a restored log has forgotten the epochs that clients have seen.
const ORIGIN_MS: u64 = 1_577_836_800_000;
/// Lower epochs belong to the application.
const OWN_EPOCH_MIN: u64 = 1 << 27;

impl Drive {
    /// Begins an epoch in every log that was ever rewound. An extra epoch is harmless if nothing was lost.
    pub(in crate::node) fn begin_epochs(&self) -> Result<()> {
        if !self.rolls_like_kafka() {
            return Ok(());
        }
        let is_rewound = |log: &LogInfo| log.epoch.0 > 0 && log.fence.is_none() && log.failed.is_none();
        let rewound = self.store.inventory()?.into_values().flatten().filter(is_rewound);
        self.begin_epochs_in(&self.find_all(rewound.map(|log| log.id))?)
    }

    /// A replicated log takes its epochs only from the application, and so does every log of a node that is no broker.
    pub(in crate::node) fn begin_epochs_in(&self, logs: &[Log]) -> Result<()> {
        let is_own = |log: &&Log| {
            let is_replicated = log.high_watermark().is_some() || (1..OWN_EPOCH_MIN).contains(&log.leader_epoch());
            !is_replicated && !log.is_replica() && !has_internal_name(&log.id().topic)
        };
        let logs = Vec::from_iter(logs.iter().filter(is_own));
        if logs.is_empty() || !self.rolls_like_kafka() {
            return Ok(());
        }
        // A lost epoch may have begun in this very second.
        clock::sleep(Duration::from_millis(1_000 - self.store.now().wall_ms % 1_000));
        let now = (self.store.now().wall_ms.saturating_sub(ORIGIN_MS) / 1_000).clamp(OWN_EPOCH_MIN, 15 * OWN_EPOCH_MIN);
        for some in logs.chunks(self.requests_at_once()) {
            let begun = some.iter().map(|log| log.begin_epoch(now.max(log.leader_epoch() + 1)));
            block_on(join_all(begun)).into_iter().try_for_each(|end| end.map(drop)).map_err(std::io::Error::other)?;
        }
        Ok(())
    }
}
