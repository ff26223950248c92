//! Runs manual retention and compaction passes, previews policies, and explains why segments are retained.

use super::policies::fields;
use super::{AdminService, topic};
use crate::error::OpsError;
use crate::text::{bytes, instant};
use crate::topic_text::show;
use crate::wire::{
    Compacted, CompactedLog, Explained, ExplainedSegment, Left, PolicyPreview, Previewed, SweepReport, Swept,
    SweptSegment,
};
use strandline::format::manifest::PolicyEdit;
use strandline::id::SegmentId;
use strandline::layout::directory_name;
use strandline::policy::PolicyName;
use strandline::policy::RetentionRules;
use strandline::{AuditEvent, Audited, LogInfo, Offset, PolicyError};
use strandline_sweeper::cleaning::Ended;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::compact::{CompactLimits, CompactReport, CompactSweep, LogCompacted};
use strandline_sweeper::decide::{self, Deletion, LogExplained, Planned, Roll, SegmentExplained};
use strandline_sweeper::node::STATE_TOPIC;
use strandline_sweeper::pass::{Limits, Skip, Sweep};
use strandline_sweeper::pins::PinBoard;
use strandline_sweeper::preview::Preview;
use strandline_sweeper::report::{Expired, Report};

fn name(segment: &SegmentId) -> String {
    directory_name(segment).to_string()
}

impl AdminService {
    /// The application's pins. Empty without a sweeper.
    fn pins(&self) -> PinBoard {
        self.sweeper.as_ref().map(|sweeper| sweeper.pins().clone()).unwrap_or_default()
    }

    pub(super) fn sweep(&self, dry_run: bool, actor: &str) -> Result<SweepReport, OpsError> {
        self.load_queue_offsets();
        let mut limits = Limits { dry_run, ..self.schedule().retention.limits };
        let pins = self.pins();
        if self.sweeper.is_none() {
            limits.pin_bytes_max = u64::MAX;
            self.pin_kafka_queues(&pins)?;
        }
        let mut sweep = Sweep::new(SharedClock::of(&self.store)).with_pins(pins);
        let pass = || Ok(sweep.pass_in_detail(&self.store, read_of(&self.store), &limits)?);
        let expired = |report: &Report| {
            let Expired { segments, bytes } = report.expired_in_all();
            (segments, bytes)
        };
        let event = |report: Option<&Report>| AuditEvent::StoreSwept { expired: report.map(expired) };
        let Audited { done, unaudited } = self.run_pass(dry_run, actor, pass, event)?;
        if let Some(sweeper) = &self.sweeper {
            sweeper.count_pass(&done);
        }
        Ok(SweepReport {
            swept: Swept { unaudited: unaudited.map(|error| error.to_string()), ..swept(&done) },
            trimmed: done.deletions.iter().filter(|own| own.is_trim()).map(deletion).collect(),
            rewritten: done.rewritten.iter().map(ToString::to_string).collect(),
        })
    }

    /// Only a running Kafka broker knows which groups are assigned a topic without having committed in it.
    fn pin_kafka_queues(&self, pins: &PinBoard) -> Result<(), OpsError> {
        let catalog = self.node().catalog()?;
        if catalog.get(&topic(STATE_TOPIC)?).is_none() {
            return Ok(());
        }
        let policies = self.node().stored_policies();
        let pin = decide::Pin { holder: "the stopped Kafka broker".to_owned(), from: Offset(0), bytes_max: u64::MAX };
        for (_, entry) in catalog.topics().filter(|(topic, _)| policies.is_queue(topic)) {
            for log in entry.partitions.values() {
                pins.hold(log.id(), pin.clone());
            }
        }
        Ok(())
    }

    /// A stopped node has not loaded them. If they stay unknown, queues keep their records.
    fn load_queue_offsets(&self) {
        if self.sweeper.is_none() {
            _ = self.node().require_offsets();
        }
    }

    pub(super) fn compact(&self, dry_run: bool, actor: &str) -> Result<Compacted, OpsError> {
        let limits = self.schedule().compaction.map(|every| every.limits).unwrap_or_default();
        let limits = CompactLimits { dry_run, ..limits };
        let _guard = dry_run.then(|| self.lock_preview()).transpose()?;
        let mut sweep = CompactSweep::new(SharedClock::of(&self.store)).with_pins(self.pins());
        let pass = || Ok(sweep.pass(&self.store, read_of(&self.store), &limits)?);
        let freed = |report: &CompactReport| {
            let through = report.logs.iter().filter(|log| matches!(log.outcome.ended, Ended::Through(_)));
            through.fold((0, 0), |(logs, bytes): (u64, u64), log| (logs + 1, bytes.saturating_add(log.freed_bytes())))
        };
        let event = |report: Option<&CompactReport>| AuditEvent::StoreCompacted { compacted: report.map(freed) };
        let Audited { done: report, unaudited } = self.run_pass(dry_run, actor, pass, event)?;
        let left = report.left.iter().map(|(log, why)| Left {
            topic: show(&log.topic),
            range: log.partition.get(),
            why: why.to_string(),
        });
        Ok(Compacted {
            dry_run,
            logs: report.logs.iter().map(compacted).collect(),
            left: left.collect(),
            unaudited: unaudited.map(|error| error.to_string()),
        })
    }

    /// Previews a policy on every drive of the topic. Fails if one is unavailable.
    pub(super) fn preview(&self, text: &str, policy: &str) -> Result<PolicyPreview, OpsError> {
        let entry = self.node().topic(&topic(text)?)?;
        let logs = entry.iter().flat_map(|entry| entry.partitions.values());
        let drives = std::collections::BTreeMap::from_iter(logs.map(|log| (log.identity().0, log.id())));
        let mut each = drives.into_values().map(|log| self.on_drive_of(log)?.preview_drive(text, policy));
        let first = each.next().unwrap_or_else(|| self.preview_drive(text, policy))?;
        each.try_fold(first, |mut all, other| {
            let other = other?;
            all.now.expires.extend(other.now.expires);
            all.now.compacted.extend(other.now.compacted);
            all.later.extend(other.later);
            all.warnings.extend(other.warnings);
            all.records += other.records;
            all.later_bytes += other.later_bytes;
            Ok(all)
        })
    }

    fn preview_drive(&self, text: &str, policy: &str) -> Result<PolicyPreview, OpsError> {
        let (topic, name) = (topic(text)?, PolicyName::new(policy).map_err(PolicyError::from)?);
        if !self.node().policies()?.definitions.contains_key(&name) {
            return Err(PolicyError::NoSuchPolicy { name }.into());
        }
        let entry = self.node().topic(&topic)?.ok_or_else(|| PolicyError::NoSuchTopic { topic: topic.clone() })?;
        let pressure = self.store.pressure();
        if self.store.tiers().is_used() && pressure.total > 0 {
            let (_, state) = self.store.tiers().state().wait()?;
            let edit = PolicyEdit::Bound { topic: topic.clone(), name: name.clone() };
            state
                .check_download_space(&edit, pressure.free.saturating_sub(pressure.marks.soft))
                .map_err(PolicyError::from)?;
        }
        let limits = self.schedule().compaction.map(|every| every.limits).unwrap_or_default();
        let (clock, _guard) = (SharedClock::of(&self.store), self.lock_preview()?);
        let schedule = self.schedule();
        let limits = CompactLimits { pin_bytes_max: schedule.retention.limits.pin_bytes_max, ..limits };
        let mut bound = (*self.node().policies()?).clone();
        bound.bindings.insert(topic.clone(), name.clone());
        let is_queue = bound.is_queue(&topic);
        if is_queue {
            // Unknown offsets would hide what is deleted once they are known.
            entry.partitions.values().try_for_each(|log| self.node().require_offsets_of(log.id()))?;
        }
        let preview = Preview::in_detail((&self.store, &clock, &self.pins()), (&topic, &name), &limits)?;
        let retention = (&schedule.retention.limits, &schedule.decided());
        let later = Preview::later((&self.store, &clock, &self.pins()), (&topic, &name), retention)?;
        let mut now = Previewed {
            topic: text.to_owned(),
            policy: policy.to_owned(),
            expires: preview.deletions.iter().map(deletion).collect(),
            compacted: preview.compacted.iter().map(compacted).collect(),
        };
        reword_for_kafka_rules(
            bound.rules(&topic, self.store.policies().default_retention()),
            now.expires.iter_mut().map(|segment| &mut segment.why),
        );
        let later_bytes = later.iter().map(|(_, bytes)| bytes).sum();
        let later = later.iter().map(|(segment, _)| explained(segment)).collect();
        let records = preview.deletions.iter().map(Deletion::records).sum();
        Ok(PolicyPreview { now, later, later_bytes, records, is_queue, warnings: warnings(&preview) })
    }

    /// Runs a pass, and audits it unless it is a dry run.
    fn run_pass<T>(
        &self,
        dry_run: bool,
        actor: &str,
        pass: impl FnOnce() -> Result<T, OpsError>,
        event: impl FnOnce(Option<&T>) -> AuditEvent,
    ) -> Result<Audited<T>, OpsError> {
        if dry_run {
            return Ok(Audited { done: pass()?, unaudited: None });
        }
        // A change to the drive layout briefly suspends passes.
        self.store.passes_suspended().then(|| self.node().recover());
        if self.store.passes_suspended() {
            let message = "the drive is offline, or its policies may be outdated: see `strandline drive list`";
            return Err(OpsError::new(crate::error::Exit::Failed, "drive_offline", message));
        }
        self.store.audited(actor, pass, |done, base| event(done).record(base))
    }

    pub(super) fn explain(&self, topic: &str, range: u32) -> Result<Explained, OpsError> {
        let id = AdminService::log_id(topic, range)?;
        self.load_queue_offsets();
        let explained = match &self.sweeper {
            Some(sweeper) => sweeper.explain_log(&id)?,
            None => {
                let (sweep, limits, schedule) = self.standalone_sweep();
                sweep.explain_log((&self.store, &id), read_of(&self.store), &limits, schedule)?
            }
        };
        let mut log = explained_log(&explained.ok_or_else(|| AdminService::no_such_log(&id))?);
        let inputs = (&*self.store, &SharedClock::of(&self.store), &self.pins());
        let preview = Preview::pending(inputs, &id, &self.schedule().retention.limits)?;
        log.warnings.extend(warnings(&preview));
        if let Some(last) = preview.deletions.last()
            && let Some(segment) = log.segments.iter_mut().find(|own| own.segment == name(&last.segment))
            && !segment.says.starts_with("due")
        {
            segment.says =
                format!("due below offset {}: {}; otherwise {}", last.offsets.end, last.reasons, segment.says);
        }
        let policies = self.node().policies()?;
        let defaults = self.store.policies().default_retention();
        log.fields.extend(super::policies::queue_fields(&policies, &id.topic));
        log.fields.extend(super::policies::rules_field(&policies, &id.topic, defaults));
        reword_for_kafka_rules(
            policies.rules(&id.topic, defaults),
            log.segments.iter_mut().map(|segment| &mut segment.says).chain(&mut log.compaction),
        );
        self.explain_tiers(&id, log)
    }

    /// Explains every log.
    pub(crate) fn explain_all(&self) -> Result<Vec<(LogInfo, LogExplained)>, Skip> {
        match &self.sweeper {
            Some(sweeper) => sweeper.explain_all(),
            None => {
                let (sweep, limits, schedule) = self.standalone_sweep();
                sweep.explain_all(&self.store, read_of(&self.store), &limits, schedule)
            }
        }
    }

    /// The sweep, limits and schedule used for explanations when no sweeper is running.
    fn standalone_sweep(&self) -> (Sweep, Limits, decide::Schedule) {
        let schedule = self.schedule();
        (Sweep::new(SharedClock::of(&self.store)), schedule.retention.limits, schedule.decided())
    }
}

/// Under Kafka's rules, the age in a reason is that of the segment's newest record.
fn reword_for_kafka_rules<'a>(rules: RetentionRules, reasons: impl Iterator<Item = &'a mut String>) {
    for reason in reasons.filter(|_| rules == RetentionRules::Kafka) {
        *reason = reason
            .replace(": sealed ", ": last timestamped ")
            .replace("was sealed ", "was last timestamped ")
            .replace("seal time", "last timestamp");
    }
}

fn planned(planned: &Planned) -> SweptSegment {
    SweptSegment { segment: name(&planned.segment), bytes: planned.byte_size, why: planned.to_string() }
}

fn deletion(deletion: &Deletion) -> SweptSegment {
    SweptSegment { segment: name(&deletion.segment), bytes: deletion.bytes, why: deletion.to_string() }
}

fn warnings(preview: &Preview) -> Vec<String> {
    let warning =
        |(segment, error): &(SegmentId, _)| format!("{segment} exceeds max_bytes, but cannot be shortened: {error}");
    preview.unreadable.iter().map(warning).collect()
}

fn swept(report: &Report) -> Swept {
    let held = report.held.iter().map(|held| SweptSegment {
        segment: name(&held.segment),
        bytes: held.byte_size,
        why: held.to_string(),
    });
    let timers =
        report.timers_failed.iter().map(|(log, error)| format!("cannot update the segment roll age of {log}: {error}"));
    Swept {
        dry_run: report.dry_run,
        expired: report.expired.iter().map(planned).collect(),
        held: held.collect(),
        rolled: report.rolled.iter().map(name).collect(),
        failures: report.failures.iter().map(ToString::to_string).chain(timers).collect(),
        unresolved: report.unresolved.iter().map(show).collect(),
        clock_held: report.clock_held.as_ref().map(ToString::to_string),
        stamps_ahead: report.stamps_ahead.iter().map(|(segment, ahead)| format!("{segment}: {ahead}")).collect(),
        backlog_bytes: report.backlog_bytes.try_into().unwrap_or(u64::MAX),
        unaudited: None,
    }
}

fn compacted(log: &LogCompacted) -> CompactedLog {
    CompactedLog {
        topic: show(&log.log.topic),
        range: log.log.partition.get(),
        superseded: log.outcome.tally.superseded,
        tombstones: log.outcome.tally.tombstones,
        // A dry run cannot know the rewritten size including the index, so use the bytes of the removed records.
        freed_bytes: log.freed_bytes().max(log.outcome.tally.bytes_gone),
        failed: log.has_failed(),
        says: log.to_string(),
    }
}

/// Describes the decision for a segment. Expiry times are separate fields, which the client formats.
fn describe_fate(segment: &SegmentExplained) -> String {
    let mut text = segment.fate.to_string();
    match &segment.roll {
        Roll::NotActive(_) => {}
        Roll::NotBefore { at_ms } => text.push_str(&format!("; rolls by age at {}", instant(*at_ms))),
        roll => text.push_str(&format!("; {roll}")),
    }
    for (holder, bytes_max) in &segment.pins {
        if strandline_sweeper::decide::is_consumer_hold(holder, *bytes_max) {
            text.push_str(&format!("; it waits for {holder}"));
        } else if *bytes_max == u64::MAX {
            text.push_str(&format!("; {holder} pins it"));
        } else {
            text.push_str(&format!("; {holder} may pin up to {} of expired segments starting here", bytes(*bytes_max)));
        }
    }
    text
}

fn explained(segment: &SegmentExplained) -> ExplainedSegment {
    ExplainedSegment {
        segment: name(&segment.segment),
        earliest_ms: segment.window.earliest_ms,
        latest_ms: segment.window.latest_ms,
        says: describe_fate(segment),
    }
}

fn explained_log(log: &LogExplained) -> Explained {
    Explained {
        topic: show(&log.log.topic),
        range: log.log.partition.get(),
        fields: fields(&log.effective),
        record_lives_at_most_ms: log.record_lives_at_most_ms,
        segments: log.segments.iter().map(explained).collect(),
        compaction: log.compaction.as_ref().map(|judged| match judged {
            Ok(due) => format!("compaction is due: {due}"),
            Err(not_due) => format!("compaction is not due: {not_due}"),
        }),
        warnings: log.warnings.iter().map(ToString::to_string).collect(),
    }
}
