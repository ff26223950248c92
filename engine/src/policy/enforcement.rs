//! Holds the configured default retention, and tracks whether anything enforces a store's policies.

use super::{Bound, Cleanup, Policies, Policy};
use crate::id::Topic;

use antidote::{Mutex, MutexGuard};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// The time that an application gets to start its sweeper.
const GRACE_NS: u64 = 10_000_000_000;

/// Retention from the configuration. It is not stored, and stored policies and global values override it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DefaultRetention {
    /// How long a segment is kept after it was sealed.
    pub max_age_ms: Option<u64>,
    /// The maximum size of each log.
    pub max_bytes: Option<u64>,
    /// Rolls each segment no later than its topic's age limit, so that quiet topics expire, but never at less than a
    /// minute. It does not apply if rolling by age is disabled.
    pub rolls_at_max_age: bool,
    /// The application rolls segments itself at ages under a minute, as the Kafka broker does: at the age limit, the
    /// compaction lag or the policy field `segment.ms`. Needs `rolls_at_max_age`.
    pub rolls_within_a_minute: bool,
    /// Keeps logs close to their size limit. Segments roll at no more than half of the limit, so that retention keeps
    /// at least the other half. A seal that leaves a log over its limit triggers a retention pass, and a lowered limit
    /// or segment size applies to the active segment too.
    pub follows_max_bytes: bool,
    /// How topics use the bucket, if the store has one.
    pub tiering: super::Tiering,
    /// How the age and size limits are applied.
    pub rules: super::RetentionRules,
}

impl DefaultRetention {
    /// Fills in the limits that `global` leaves unset.
    #[must_use]
    pub fn under(self, global: &Policy) -> Policy {
        let or = |bound, default: Option<u64>| default.filter(|_| bound == Bound::Inherit).map_or(bound, Bound::Is);
        Policy {
            max_age_ms: or(global.max_age_ms, self.max_age_ms),
            max_bytes: or(global.max_bytes, self.max_bytes),
            ..global.clone()
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Enforcement {
    defaults: Mutex<DefaultRetention>,
    pub is_enforced: AtomicBool,
    /// How often a seal has left a log over its size limit.
    pub overruns: std::sync::atomic::AtomicU64,
    has_warned: AtomicBool,
    first_check_ns: OnceLock<u64>,
}

impl Policies {
    /// A topic's size limit, unless its policy is undefined or only compacts. A queue inherits none.
    pub(crate) fn max_bytes(&self, topic: &Topic, defaults: DefaultRetention) -> Option<u64> {
        let own = match self.bindings.get(topic) {
            Some(name) => self.definitions.get(name)?.max_bytes,
            None => Bound::Inherit,
        };
        if own == Bound::Inherit && self.is_queue(topic) {
            return None;
        }
        let bytes = match if own == Bound::Inherit { self.global.max_bytes } else { own } {
            Bound::Inherit => defaults.max_bytes,
            Bound::Off => None,
            Bound::Is(bytes) => Some(bytes),
        };
        bytes.filter(|_| self.cleanup(topic) != Cleanup::Compact)
    }

    /// Whether the topic's policy or the global one sets the age at which segments roll, or turns that off.
    #[must_use]
    pub fn has_roll_age(&self, topic: &Topic) -> bool {
        let own = self.bindings.get(topic).and_then(|name| self.definitions.get(name));
        own.into_iter().chain([&self.global]).any(|policy| policy.segment_max_age_ms != Bound::Inherit)
    }

    /// The roll age of a log before a retention pass has set it: `configured`, unless its policy rolls later or never.
    pub(crate) fn initial_roll_age(&self, topic: &Topic, configured: Duration) -> Option<Duration> {
        let own = match self.bindings.get(topic) {
            Some(name) => self.definitions.get(name)?.segment_max_age_ms,
            None => Bound::Inherit,
        };
        match if own == Bound::Inherit { self.global.segment_max_age_ms } else { own } {
            Bound::Inherit => Some(configured),
            Bound::Off => None,
            Bound::Is(ms) => Some(configured.max(Duration::from_millis(ms))),
        }
    }
}

impl Enforcement {
    pub(crate) fn defaults(&self) -> MutexGuard<'_, DefaultRetention> {
        self.defaults.lock()
    }

    /// Whether some policy needs a sweeper, and none is running.
    pub(crate) fn is_missing(&self, policies: &Policies) -> bool {
        let removes = |policy: &Policy| {
            matches!(policy.max_age_ms, Bound::Is(_))
                || matches!(policy.max_bytes, Bound::Is(_))
                || policy.cleanup.is_some_and(Cleanup::compacts)
                || policy.expires_consumed() == Some(true)
        };
        let mut bound = policies.bindings.values().filter_map(|name| policies.definitions.get(name));
        !self.is_enforced.load(Relaxed) && (removes(&self.defaults().under(&policies.global)) || bound.any(removes))
    }

    pub(crate) fn check(&self, policies: &Policies, now_ns: u64) {
        if now_ns >= self.first_check_ns.get_or_init(|| now_ns) + GRACE_NS {
            self.warn(policies);
        }
    }

    /// Warns at most once.
    pub(crate) fn warn(&self, policies: &Policies) {
        if !self.has_warned.load(Relaxed) && self.is_missing(policies) {
            self.has_warned.store(true, Relaxed);
            tracing::warn!(
                "nothing enforces this store's retention and compaction policies: start a Sweeper, or open it with strandline-embed"
            );
        }
    }
}
