//! The settings of a pass, and its access to the store and the bucket.

use super::logs::{self, ListedLog};
use crate::passes::decide::Now;
use crate::passes::orphans::OrphanLimits;
use std::time::Duration;
use strandline::Tiers;
use strandline::manifest::state::State;
use strandline::policy::{DefaultRetention, Policies};
use strandline::remote::Bucket;

/// Maximum concurrent bucket requests or log operations.
pub(super) const AT_ONCE: usize = 16;

/// Settings of a tiering pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierLimits {
    /// Maximum segments that a pass uploads, evicts and deletes. Default 256 each.
    pub segments_per_pass: usize,
    /// A pass starts no upload, and no check of uploaded data, after this many bytes. Default 512 MiB.
    pub upload_bytes_per_pass: u64,
    /// How long an object stays after the bucket's catalog has dropped it, for reads and restores in progress. Default
    /// 60 s,
    /// and at most an eighth of `erase_within`.
    pub delete_delay: Duration,
    /// The safety limits for deleting leftover objects, which the manifest does not list.
    pub leftovers: OrphanLimits,
    /// The time between listings of the whole prefix, which find leftover and missing objects. Default an hour.
    pub leftover_interval: Duration,
}

impl Default for TierLimits {
    fn default() -> TierLimits {
        TierLimits {
            segments_per_pass: 256,
            upload_bytes_per_pass: 512 << 20,
            delete_delay: Duration::from_secs(60),
            leftovers: OrphanLimits::default(),
            leftover_interval: Duration::from_secs(3_600),
        }
    }
}

/// What a pass needs of its store, so that a simulation can run it.
#[derive(Clone, Copy)]
#[allow(missing_docs)]
pub struct PassInput<'a> {
    pub tiers: &'a Tiers,
    pub bucket: &'a dyn Bucket,
    pub policies: &'a Policies,
    /// The store's own, from before `policies` were read. Those may have the application's bindings instead.
    pub stored_policies: &'a Policies,
    pub defaults: DefaultRetention,
    pub now: Now,
    pub boot_ms: &'a dyn Fn() -> u64,
    pub is_short_of_space: bool,
    pub limits: &'a TierLimits,
}

impl PassInput<'_> {
    pub(super) fn boot_ns(&self) -> u64 {
        (self.boot_ms)() * 1_000_000
    }

    /// Leaves a topic to the next pass if its policy is later than this pass's, as that of a new topic can be.
    pub(super) fn logs<'a>(&'a self, state: &'a State, catalog: &'a State) -> impl Iterator<Item = ListedLog<'a>> {
        let is_unchanged = *state.policies == *self.stored_policies;
        logs::list(state, catalog, self.policies, self.defaults, self.tiers.is_roll_age_configured()).filter(
            move |listed| {
                is_unchanged || state.policies.get(&listed.id.topic) == self.stored_policies.get(&listed.id.topic)
            },
        )
    }
}
