//! Serves topics whose times are shorter than the store's minimum roll age or the sweeper's interval: rolls their
//! segments, and starts a pass when one has work.

use crate::broker::Broker;

use std::sync::Arc;
use std::time::Duration;
use strandline::policy::SEGMENT_MAX_AGE_MS_MIN;
use strandline::{Log, SegmentState};
use strandline_sweeper::decide::{self, Effective, KeptLog, Now};

const TICK: Duration = Duration::from_secs(1);
const SHORT_MS: u64 = 2 * SEGMENT_MAX_AGE_MS_MIN;

pub(crate) async fn run(broker: &Arc<Broker>) {
    loop {
        tokio::time::sleep(TICK).await;
        broker.aside(tick).await;
    }
}

fn tick(broker: &Broker) {
    if broker.sweeper.as_ref().is_some_and(|sweeper| sweeper.schedule().retention.limits.dry_run) {
        return;
    }
    let Ok(policies) = broker.store.policies().list() else { return };
    let defaults = (broker.store.policies().default_retention(), broker.store.segment_max_age_ms());
    let (mut expires, mut compacts) = (false, false);
    for (_, partitions) in broker.topics.all() {
        let Some(topic) = partitions.values().next().map(|log| &log.id().topic) else { continue };
        let effective = strandline_sweeper::in_force(&policies, topic, defaults, None);
        let cleanup = effective.cleanup.value;
        let roll_ms = effective.segment_max_age_ms.value.filter(|ms| *ms < SHORT_MS);
        let expires_soon = cleanup.deletes() && effective.max_age_ms.value.is_some_and(|ms| ms < SHORT_MS);
        if roll_ms.is_some()
            || expires_soon
            || (cleanup.compacts() && effective.delete_retention_ms.value.is_some_and(|ms| ms < SHORT_MS))
        {
            for due in partitions.values().filter_map(|log| check(log, effective, roll_ms, broker.store.now().wall_ms))
            {
                (expires, compacts) = (expires || due.0, compacts || due.1);
            }
        }
    }
    let Some(sweeper) = &broker.sweeper else { return };
    if expires {
        sweeper.retention().nudge();
    }
    sweeper.compaction().into_iter().filter(|_| compacts).for_each(|worker| worker.nudge());
}

/// Rolls the log if that is due. Returns whether retention and compaction have work, which the passes decide again.
fn check(log: &Log, effective: Effective, roll_ms: Option<u64>, now_ms: u64) -> Option<(bool, bool)> {
    let is_older =
        |since_ms: u64, limit: Option<u64>| limit.is_some_and(|limit| now_ms.saturating_sub(since_ms) > limit);
    let mut info = log.stats().wait().ok()?;
    if info.segments.last().is_some_and(|last| {
        last.state == SegmentState::Active && last.end > last.base && is_older(last.opened_at_ms, roll_ms)
    }) && log.seal().wait().is_ok()
    {
        info = log.stats().wait().ok()?;
    }
    let expires = is_older(info.segments.first()?.sealed_at_ms?, effective.max_age_ms.value)
        || effective.max_bytes.value.is_some_and(|limit| info.byte_size() > limit);
    let cleanup = effective.cleanup.value;
    Some((
        cleanup.deletes() && expires,
        cleanup.compacts() && decide::judge(&KeptLog::new(&info, effective), &Now::trusted(now_ms), 0, None).is_ok(),
    ))
}
