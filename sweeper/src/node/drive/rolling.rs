//! Decides when the segments of each kind of node roll, and applies what the engine's own timers and settings cannot.

use super::Drive;
use super::lifecycle::Exclusive;
use crate::node::catalog::{Catalog, TopicSettings};
use crate::node::error::Result;
use crate::passes::decide::{self, RollReason};
use crate::passes::inputs::clock::{SharedClock, read_of};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline::pending::block_on;
use strandline::policy::{DefaultRetention, SEGMENT_MAX_AGE_MS_MIN};
use strandline::{Config, Log, LogId, LogOptions, Policy, RangeNumber, Topic};

/// Topics with a roll age or retention time below this cannot wait for the sweeper's interval.
const SHORT_MS: u64 = 2 * SEGMENT_MAX_AGE_MS_MIN;

/// How segments follow their topic's limits. If it is not applied, they roll only as configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rolling {
    /// At half the size limit, at the topic's age limit or at a quarter of the default one, but not within a minute.
    Embedded,
    /// At half the size limit, and at the age limit, compaction lag or `segment.ms` however short they are. The policy
    /// field `segment.bytes` applies too.
    Kafka,
}

impl Rolling {
    /// Adds this to a store's default retention.
    #[must_use]
    pub fn apply(self, mut retention: DefaultRetention) -> DefaultRetention {
        retention.rolls_at_max_age = true;
        retention.follows_max_bytes = true;
        retention.rolls_within_a_minute = self == Rolling::Kafka;
        retention
    }

    /// Derives the store's roll age from its default retention, unless one is configured.
    pub fn configure(self, retention: DefaultRetention, config: &mut Config) {
        if let Some(age_ms) = retention.max_age_ms
            && self == Rolling::Embedded
            && config.segment_max_age == Config::new("").segment_max_age
        {
            config.segment_max_age =
                config.segment_max_age.min(Some(Duration::from_millis((age_ms / 4).max(SEGMENT_MAX_AGE_MS_MIN))));
        }
    }
}

/// What [`Drive::follow_policies`] has seen.
#[derive(Default)]
pub(in crate::node) struct Followed {
    catalog: Arc<Catalog>,
    /// The logs of the topics with a roll age or retention time below `SHORT_MS`.
    pub short: BTreeMap<Topic, Vec<LogId>>,
}

impl Drive {
    pub(super) fn rolls_like_kafka(&self) -> bool {
        self.store.policies().default_retention().rolls_within_a_minute
    }

    /// The segment size that a policy asks for, raised to fit its largest batch.
    pub(in crate::node) fn segment_bytes(&self, policy: &Policy) -> Option<u64> {
        let config = self.store.config();
        let policies = self.store.policies().stored();
        let field =
            |name: &str| policy.host.get(name).or(policies.global.host.get(name))?.as_ref()?.parse::<u64>().ok();
        let large_batch = field("max.message.bytes").filter(|bytes| *bytes > config.batch_bytes_max.into());
        let least = large_batch.map_or(0, |bytes| bytes.saturating_add(bytes / 2)).max(config.segment_bytes_min());
        let segment_bytes =
            field("segment.bytes").or(large_batch.map(|_| config.segment_bytes)).map(|bytes| bytes.max(least));
        segment_bytes.filter(|_| {
            self.rolls_like_kafka() && config.check_log(&LogOptions { segment_bytes, ..LogOptions::default() }).is_ok()
        })
    }

    /// Applies the segment size of each topic that has changed, and notes whether it needs early rolls.
    pub(in crate::node) fn follow_policies(&self, followed: &mut Followed) -> Result<()> {
        if !self.rolls_like_kafka() || Arc::ptr_eq(&followed.catalog, &self.catalog()?) {
            return Ok(());
        }
        let drive = self.exclusive();
        let catalog = self.catalog()?;
        let policies = self.store.policies().list()?;
        // The catalog does not see the bindings that an application keeps.
        if self.store.config().host.is_some() {
            *followed = Followed::default();
        }
        for topic in followed.catalog.changes_to(&catalog, self.changed_since(&followed.catalog)) {
            followed.short.remove(&topic);
            let Some(entry) = catalog.get(&topic) else { continue };
            let effective = TopicSettings::resolve(&policies, &topic, self.defaults()).effective;
            let cleanup = effective.cleanup.value;
            let times = [
                effective.segment_max_age_ms.value,
                effective.max_age_ms.value.filter(|_| cleanup.deletes()),
                effective.delete_retention_ms.value.filter(|_| cleanup.compacts()),
            ];
            if times.into_iter().flatten().any(|ms| ms < SHORT_MS) {
                followed.short.insert(topic.clone(), entry.partitions.values().map(|log| log.id().clone()).collect());
            }
            drive.resize(&topic, entry.partitions.keys().copied().collect())?;
        }
        followed.catalog = catalog;
        Ok(())
    }

    /// Rolls those of `logs` that are due, and starts a pass if one has work.
    pub(super) fn roll_early(&self, logs: &[LogId]) {
        let limits = self.sweeper().map(|sweeper| sweeper.schedule()).unwrap_or_default().retention.limits;
        if logs.is_empty() || limits.dry_run || self.store.passes_suspended() {
            return;
        }
        let pins = self.sweeper().map(|sweeper| sweeper.pins().clone()).unwrap_or_default();
        let Ok(source) = limits.source(&self.store, &pins) else { return };
        let Ok(inputs) = source.read_logs(logs) else { return };
        let now = SharedClock::of(&self.store).look(read_of(&self.store));
        let mut rolls = Vec::new();
        let mut has_work = false;
        let mut kept = Vec::new();
        for input in inputs {
            let plan = input.plan(&now, &Default::default(), &mut Default::default());
            has_work |= !plan.expire.is_empty() || plan.needs_cut || plan.rolls_for_limit();
            if matches!(plan.roll, Some((_, RollReason::Age))) {
                rolls.push(plan.log);
            }
            kept.push(source.for_compaction(input));
        }
        has_work |= rolls.len() > limits.caps.segments_per_pass;
        rolls.truncate(limits.caps.segments_per_pass);
        for some in rolls.chunks(self.requests_at_once().min(16)) {
            // The next pass reports what fails.
            block_on(join_all(some.iter().map(|log| self.store.tiers().seal(log))));
        }
        let Some(sweeper) = self.sweeper() else { return };
        if has_work {
            sweeper.retention().nudge();
        }
        if let Some(worker) = sweeper.compaction()
            && !decide::choose(&kept, &now, 0, &Default::default()).chosen.is_empty()
        {
            worker.nudge();
        }
    }
}

impl Exclusive<'_> {
    fn wanted_bytes(&self, topic: &Topic) -> Option<u64> {
        self.segment_bytes(&self.store.policies().stored().get(topic).fields)
    }

    /// Applies the topic's segment size if it has changed.
    pub(crate) fn resize(&self, topic: &Topic, partitions: Vec<RangeNumber>) -> Result<()> {
        if self.state.segment_bytes.lock().get(topic).copied() == self.wanted_bytes(topic) {
            return Ok(());
        }
        block_on(self.open_sized(topic, partitions))
    }

    /// Opens or creates logs. Those that are created together share a manifest commit.
    pub(crate) fn open_all(&self, logs: impl IntoIterator<Item = (LogId, LogOptions)>) -> Result<Vec<Log>> {
        block_on(self.open_all_async(Vec::from_iter(logs)))
    }

    pub(crate) async fn open_all_async(&self, logs: Vec<(LogId, LogOptions)>) -> Result<Vec<Log>> {
        let mut opened = Vec::new();
        for some in logs.chunks(self.requests_at_once()) {
            for log in join_all(some.iter().map(|(id, options)| self.store.open_claimed(id.clone(), *options))).await {
                opened.push(log?);
            }
        }
        Ok(opened)
    }

    /// Opens or creates partitions with the topic's segment size.
    pub(crate) async fn open_sized(&self, topic: &Topic, partitions: Vec<RangeNumber>) -> Result<()> {
        let wanted = self.wanted_bytes(topic);
        let was_set = self.state.segment_bytes.lock().remove(topic).is_some();
        let options = LogOptions {
            segment_bytes: wanted.or(was_set.then_some(self.store.config().segment_bytes)),
            ..LogOptions::default()
        };
        let logs = partitions.into_iter().map(|partition| (LogId { topic: topic.clone(), partition }, options));
        self.open_all_async(logs.collect()).await?;
        self.state.segment_bytes.lock().extend(wanted.map(|bytes| (topic.clone(), bytes)));
        Ok(())
    }
}
