//! Preview: what would go for good of a topic if another policy applied to it. Who changes `cleanup` cannot take that back.

use crate::compaction::context::PassContext;
use crate::compaction::pass::CompactLimits;
use crate::compaction::report::LogCompacted;
use crate::decide::{self, Caps, KeptLog, Planned, Reach, Turn};
use crate::inputs::clock::{self, SharedClock};
use crate::inputs::logs::Skip;
use crate::inputs::pins::PinBoard;
use crate::runtime::stopping::Stopping;
use strandline::policy::PolicyName;
use strandline::{Store, Topic};

/// What passes would do, caps apart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preview {
    /// The segments that would expire, oldest first within a log.
    pub expires: Vec<Planned>,
    /// What would be compacted of each log, if the policy says so.
    pub compacted: Vec<LogCompacted>,
}

impl Preview {
    /// Of a topic under a policy. Nothing is changed. Where the policy compacts it takes as long as a compaction: the logs are read. There is nothing of a topic that
    /// is not there, and a policy that nobody defined takes nothing.
    ///
    /// # Errors
    /// [`Skip`]: a pass would be skipped as well.
    pub fn of(
        (store, clock, pins): (&Store, &SharedClock, &PinBoard),
        (topic, policy): (&Topic, &PolicyName),
        limits: &CompactLimits,
    ) -> Result<Preview, Skip> {
        let (at, limits) = (clock::read_of(store), CompactLimits { dry_run: true, ..*limits });
        let now = clock.look(at);
        let logs = limits.source(store, pins).read_as(topic, policy)?.logs;
        let all = Caps { segments_per_pass: usize::MAX, segments_per_log: usize::MAX };
        let expires = decide::plan(&logs, &now, &all, Turn::default()).expire;
        let stopping = Stopping::default();
        let context = PassContext::begin((store, pins), (at, now), &limits, &stopping);
        let compact = |log: &KeptLog| {
            let outcome = context.compact(log, |log| Some(Reach::of(log, 0, &now))).transpose()?;
            let outcome = outcome.map_or_else(Into::into, |(outcome, _)| outcome);
            Some(LogCompacted { log: log.id.clone(), due: None, outcome })
        };
        let compacts = logs.iter().filter(|log| log.effective.cleanup.value.compacts());
        Ok(Preview { expires, compacted: compacts.filter_map(compact).collect() })
    }
}
