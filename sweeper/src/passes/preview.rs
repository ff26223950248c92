//! Previews the data that a policy change would permanently delete.

use crate::passes::compaction::compact::CompactLimits;
use crate::passes::compaction::context::PassContext;
use crate::passes::compaction::report::LogCompacted;
use crate::passes::decide::{
    self, CleanablePrefix, Deletion, Fate, KeptLog, LogPlan, Now, Roll, Segment, SegmentExplained,
};
use crate::passes::inputs::clock::{self, SharedClock};
use crate::passes::inputs::cuts;
use crate::passes::inputs::logs::{Skip, Source};
use crate::passes::inputs::pins::PinBoard;
use crate::passes::retention::pass::Limits;
use crate::passes::runtime::stopping::Stopping;
use strandline::id::SegmentId;
use strandline::policy::PolicyName;
use strandline::{LogId, OperationError, Store, Topic};

/// What retention and compaction would remove, ignoring the per-pass limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preview {
    /// Every expiry and trim, oldest first within a log.
    pub deletions: Vec<Deletion>,
    /// The segments that exceed the size limit, and are kept because they cannot be read to shorten them.
    pub unreadable: Vec<(SegmentId, OperationError)>,
    /// The compaction result for each log, if the policy compacts.
    pub compacted: Vec<LogCompacted>,
}

impl Preview {
    /// Previews binding `topic` to `policy`, without changing anything. A compacting policy requires reading the logs.
    /// The result is empty for a nonexistent topic or an undefined policy.
    ///
    /// # Errors
    /// [`Skip`] if the policies or logs cannot be read.
    pub fn in_detail(
        (store, clock, pins): (&Store, &SharedClock, &PinBoard),
        (topic, policy): (&Topic, &PolicyName),
        limits: &CompactLimits,
    ) -> Result<Preview, Skip> {
        Preview::from_source(&mut limits.source(store, pins)?, clock, (topic, policy), limits)
    }

    /// Like [`Preview::in_detail`], under the policies of `source`.
    pub(crate) fn from_source(
        source: &mut Source<'_>,
        clock: &SharedClock,
        (topic, policy): (&Topic, &PolicyName),
        limits: &CompactLimits,
    ) -> Result<Preview, Skip> {
        let Source { store, pins, .. } = *source;
        let at = clock::read_of(store);
        let limits = CompactLimits { dry_run: true, ..*limits };
        let now = clock.look(at);
        let mut inputs = source.read_as(topic, policy)?;
        let compacts = inputs.iter().filter(|input| input.effective.cleanup.value.compacts());
        let compacts = Vec::from_iter(compacts.map(|input| source.for_compaction(input.clone())));
        let expiries = look_ahead(store, &mut inputs, &now);
        let stopping = Stopping::default();
        let context = PassContext::begin((store, pins), (at, now), &limits, &stopping);
        let compact = |log: &KeptLog| {
            let outcome = context.compact(log, |log| Some(CleanablePrefix::of(log, 0, &now))).transpose()?;
            let outcome = outcome.map_or_else(Into::into, |(outcome, _)| outcome);
            Some(LogCompacted { log: log.id.clone(), due: None, outcome })
        };
        Ok(Preview { compacted: compacts.iter().filter_map(compact).collect(), ..expiries })
    }

    /// What the next retention passes will delete from a log under the policy that it has.
    ///
    /// # Errors
    /// As [`Preview::in_detail`].
    pub fn pending(
        (store, clock, pins): (&Store, &SharedClock, &PinBoard),
        log: &LogId,
        limits: &Limits,
    ) -> Result<Preview, Skip> {
        let mut inputs = limits.source(store, pins)?.read_logs(std::slice::from_ref(log))?;
        Ok(look_ahead(store, &mut inputs, &clock.look(clock::read_of(store))))
    }

    /// The segments that are not in [`Preview::deletions`] but would later expire by age without further appends, each
    /// with its logical bytes. This includes an active segment that rolls by age.
    ///
    /// # Errors
    /// As [`Preview::in_detail`].
    pub fn later(
        (store, clock, pins): (&Store, &SharedClock, &PinBoard),
        (topic, policy): (&Topic, &PolicyName),
        (limits, schedule): (&Limits, &decide::Schedule),
    ) -> Result<Vec<(SegmentExplained, u64)>, Skip> {
        let now = clock.look(clock::read_of(store));
        let mut inputs = limits.source(store, pins)?.read_as(topic, policy)?;
        look_ahead(store, &mut inputs, &now);
        let later = inputs.iter().flat_map(|input| expiring_later(input, &now, schedule));
        Ok(later.map(|(explained, segment)| (explained, segment.byte_size)).collect())
    }

    /// The records and bytes of [`Preview::later`] under the policies of `source`, without those that a trim deletes first.
    pub(crate) fn later_totals(
        source: &mut Source<'_>,
        clock: &SharedClock,
        (topic, policy): (&Topic, &PolicyName),
        schedule: &decide::Schedule,
    ) -> Result<(u64, u64), Skip> {
        let now = clock.look(clock::read_of(source.store));
        let mut records = 0;
        let mut bytes = 0;
        for mut input in source.read_as(topic, policy)? {
            let deletions = look_ahead(source.store, std::slice::from_mut(&mut input), &now).deletions;
            let start = deletions.last().map_or(input.info.bounds.start, |last| last.offsets.end);
            if let Some((_, last)) = expiring_later(&input, &now, schedule).pop() {
                records += last.end.0.saturating_sub(start.0);
                bytes += input.bytes_in(&(start..last.end));
            }
        }
        Ok((records, bytes))
    }
}

/// The segments that are not due, but will expire by age.
fn expiring_later<'a>(
    input: &'a KeptLog,
    now: &Now,
    schedule: &decide::Schedule,
) -> Vec<(SegmentExplained, &'a Segment)> {
    if input.effective.max_age_ms.value.is_none() {
        return Vec::new();
    }
    let explained = decide::explain_log(input, now, schedule, None).segments;
    let mut later = Vec::new();
    for (explained, segment) in explained.into_iter().zip(&input.segments) {
        let stays = explained.window.earliest_ms.is_none() || matches!(explained.roll, Roll::Off | Roll::Empty);
        if !stays && !matches!(explained.fate, Fate::Expire(_)) {
            later.push((explained, segment));
        }
    }
    later
}

/// Advances `inputs` past the rolls that are due, and returns all that the passes would delete.
fn look_ahead(store: &Store, inputs: &mut [KeptLog], now: &Now) -> Preview {
    let plan = |input: &KeptLog| input.plan(now, &Default::default(), &mut Default::default());
    for input in &mut *inputs {
        if plan(input).roll.is_some() {
            input.assume_rolled(now);
        }
    }
    let unreadable = cuts::search(store, inputs);
    let deletions = inputs.iter().map(plan).flat_map(|LogPlan { expire, trim, .. }| expire.into_iter().chain(trim));
    Preview { deletions: deletions.collect(), unreadable, compacted: Vec::new() }
}
