//! Previews the data that a policy change would permanently delete.

use crate::compaction::context::PassContext;
use crate::compaction::pass::CompactLimits;
use crate::compaction::report::LogCompacted;
use crate::decide::{self, Caps, CleanablePrefix, Fate, KeptLog, Planned, Roll, SegmentExplained, Turn};
use crate::inputs::clock::{self, SharedClock};
use crate::inputs::logs::Skip;
use crate::inputs::pins::PinBoard;
use crate::retention::pass::Limits;
use crate::runtime::stopping::Stopping;

use strandline::policy::PolicyName;
use strandline::{Store, Topic};

/// What retention and compaction would remove, ignoring the per-pass limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preview {
    /// The segments that would expire, oldest first within a log.
    pub expires: Vec<Planned>,
    /// The compaction result for each log, if the policy compacts.
    pub compacted: Vec<LogCompacted>,
}

impl Preview {
    /// Previews binding `topic` to `policy`, without changing anything. A compacting policy requires reading the logs.
    /// The result is empty for a nonexistent topic or an undefined policy.
    ///
    /// # Errors
    /// [`Skip`] if the policies or logs cannot be read.
    pub fn of(
        (store, clock, pins): (&Store, &SharedClock, &PinBoard),
        (topic, policy): (&Topic, &PolicyName),
        limits: &CompactLimits,
    ) -> Result<Preview, Skip> {
        let (at, limits) = (clock::read_of(store), CompactLimits { dry_run: true, ..*limits });
        let now = clock.look(at);
        let kept = limits.source(store, pins).read_as(topic, policy)?.with_oversized_sealed(store);
        let all = Caps { segments_per_pass: usize::MAX, segments_per_log: usize::MAX };
        let expires = kept.plan(&now, &all, Turn::default()).expire;
        let stopping = Stopping::default();
        let context = PassContext::begin((store, pins), (at, now), &limits, &stopping);
        let compact = |log: &KeptLog| {
            let outcome = context.compact(log, |log| Some(CleanablePrefix::of(log, 0, &now))).transpose()?;
            let outcome = outcome.map_or_else(Into::into, |(outcome, _)| outcome);
            Some(LogCompacted { log: log.id.clone(), due: None, outcome })
        };
        let compacts = kept.logs.iter().filter(|log| log.effective.cleanup.value.compacts());
        Ok(Preview { expires, compacted: compacts.filter_map(compact).collect() })
    }

    /// The segments that are not in [`Preview::expires`] but would later expire by age without further appends, each
    /// with its logical bytes. This includes an active segment that rolls by age.
    ///
    /// # Errors
    /// As [`Preview::of`].
    pub fn later(
        (store, clock, pins): (&Store, &SharedClock, &PinBoard),
        (topic, policy): (&Topic, &PolicyName),
        (limits, schedule): (&Limits, &decide::Schedule),
    ) -> Result<Vec<(SegmentExplained, u64)>, Skip> {
        let now = clock.look(clock::read_of(store));
        let kept = limits.source(store, pins).read_as(topic, policy)?.with_oversized_sealed(store);
        let mut later = Vec::new();
        for log in kept.logs.iter().filter(|log| log.effective.max_age_ms.value.is_some()) {
            let explained = decide::explain_under(kept.rules.of(&log.id), log, &now, schedule, None).segments;
            for (explained, segment) in explained.into_iter().zip(&log.segments) {
                let stays = explained.window.earliest_ms.is_none() || matches!(explained.roll, Roll::Off | Roll::Empty);
                if !stays && !matches!(explained.fate, Fate::Expire(_)) {
                    later.push((explained, segment.byte_size));
                }
            }
        }
        Ok(later)
    }
}
