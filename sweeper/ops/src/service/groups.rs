//! Lists consumer groups and resets their offsets.

use super::{AdminService, ConsumerLag, topic};
use crate::error::{Exit, OpsError};
use crate::request::Reset;
use crate::topic_text::show;
use crate::wire::Done;
use jiff::civil;
use jiff::fmt::temporal::Pieces;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strandline::audit::{self, AuditRecord};
use strandline::pending::block_on;
use strandline::{Audited, Log, Time, Topic};
use strandline_sweeper::node::{JobCounts, audit_event};

/// A consumer group.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Group {
    pub group: String,
    /// `None` if the application does not report it.
    pub members: Option<usize>,
    /// Partitions in which it has a committed offset or a lag.
    pub partitions: usize,
    /// Total lag over those partitions.
    pub lag: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OffsetsReset {
    pub dry_run: bool,
    pub partitions: Vec<Moved>,
    pub unaudited: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Moved {
    pub partition: u32,
    pub from: Option<u64>,
    pub to: u64,
}

impl AdminService {
    /// Sums `lags` by group, the largest first.
    pub(crate) fn groups(&self, lags: &[ConsumerLag]) -> Vec<Group> {
        let members = self.application.iter().flat_map(|application| application.groups());
        let mut groups: BTreeMap<_, _> =
            members.map(|(name, members)| (name, Group { members: Some(members), ..Group::default() })).collect();
        if self.consumers.is_none() {
            for group in self.node().groups() {
                groups.entry(group).or_default();
            }
        }
        for ConsumerLag { group, lag, .. } in lags {
            let sum = groups.entry(group.clone()).or_default();
            sum.partitions += 1;
            sum.lag = sum.lag.saturating_add(*lag);
        }
        let mut groups: Vec<_> = groups.into_iter().map(|(group, sum)| Group { group, ..sum }).collect();
        groups.sort_by_key(|group| std::cmp::Reverse(group.lag));
        groups
    }

    /// The jobs of the queues that have workers. It fails if those of one are unknown.
    pub(crate) fn queues(&self) -> Result<Vec<JobCounts>, OpsError> {
        let mut all = Vec::new();
        for (_, counts) in self.node().all_job_counts() {
            all.extend(counts?);
        }
        Ok(all)
    }

    pub(super) fn reset_offsets(&self, reset: &Reset, actor: &str) -> Result<OffsetsReset, OpsError> {
        let topic = topic(&reset.topic)?;
        if reset.dry_run {
            return Ok(OffsetsReset { dry_run: true, partitions: self.plan_reset(reset, &topic)?, unaudited: None });
        }
        let apply = || {
            let plan = self.plan_reset(reset, &topic)?;
            let offsets = plan.iter().map(|moved| (moved.partition, moved.to)).collect();
            self.commit(&reset.group, &topic, &offsets).map(|()| plan)
        };
        let record = |_: Option<&Vec<Moved>>, base| AuditRecord {
            group: Some(audit::text(&reset.group)),
            partition: reset.range,
            to: Some(audit::text(&reset.to)),
            ..audit_event("group_offsets_reset", &topic, base)
        };
        let Audited { done: partitions, unaudited } = self.store.audited(actor, apply, record)?;
        Ok(OffsetsReset { dry_run: false, partitions, unaudited: unaudited.map(|error| error.to_string()) })
    }

    pub(super) fn delete_group(&self, group: &str, actor: &str) -> Result<Done, OpsError> {
        let delete = || {
            self.check_resettable(group)?;
            match &self.application {
                Some(application) if application.groups().contains_key(group) => application.delete_group(group),
                None if self.node().has_group(group) => Ok(block_on(self.node().delete_group(group))?),
                _ => Err(no_such_group(group)),
            }
        };
        let record =
            |_: Option<&()>, base| AuditRecord { event: "group_deleted", group: Some(audit::text(group)), ..base };
        let Audited { unaudited, .. } = self.store.audited(actor, delete, record)?;
        Ok(super::done(format!("group {group:?} is deleted"), unaudited))
    }

    pub(super) fn delete_offsets(&self, group: &str, name: &str, actor: &str) -> Result<Done, OpsError> {
        let topic = topic(name)?;
        let name = show(&topic);
        let delete = || {
            if self.node().is_assigned(group, &topic) {
                let message = format!("members of group {group:?} read topic {name}: stop them first");
                return Err(OpsError::new(Exit::Refused, "group_active", message));
            }
            if block_on(self.node().delete_offsets(group, &topic))? == 0 {
                let message =
                    format!("the store has no offsets of group {group:?} in topic {name}: run `strandline group list`");
                return Err(OpsError::new(Exit::Refused, "no_such_group", message));
            }
            Ok(())
        };
        let record = |_: Option<&()>, base| AuditRecord {
            group: Some(audit::text(group)),
            ..audit_event("group_offsets_deleted", &topic, base)
        };
        let Audited { unaudited, .. } = self.store.audited(actor, delete, record)?;
        Ok(super::done(format!("the offsets of group {group:?} in topic {name} are deleted"), unaudited))
    }

    fn commit(&self, group: &str, topic: &Topic, offsets: &BTreeMap<u32, u64>) -> Result<(), OpsError> {
        if let Some(application) = &self.application {
            return application.commit_offsets(group, topic, offsets);
        }
        let node = self.node();
        Ok(block_on(node.reset(group, &node.offset_changes(topic, offsets)?))?)
    }

    fn check_resettable(&self, group: &str) -> Result<(), OpsError> {
        let node = self.node();
        let is_reported = || !node.has_group(group) && node.group_offsets().iter().any(|offset| offset.group == group);
        match &self.application {
            Some(application) if application.groups().get(group) > Some(&0) => {
                let message =
                    format!("group {group:?} has members, which would overwrite the offsets: stop them first");
                Err(OpsError::new(Exit::Refused, "group_active", message))
            }
            None if self.consumers.is_some() || is_reported() => Err(OpsError::new(
                Exit::Refused,
                "no_groups",
                "the process that has this store open keeps these offsets itself",
            )),
            _ => Ok(()),
        }
    }

    fn plan_reset(&self, reset: &Reset, topic: &Topic) -> Result<Vec<Moved>, OpsError> {
        let group = &reset.group;
        self.check_resettable(group)?;
        let entry = self.entry(&reset.topic)?;
        let ranges =
            reset.range.map_or_else(|| entry.partitions.keys().map(|range| range.get()).collect(), |range| vec![range]);
        let (lags, name) = (self.consumers(), show(topic));
        let own = lags.iter().filter(|lag| lag.group == *group && lag.topic == name && !lag.is_assumed);
        let committed: BTreeMap<_, _> = own.map(|lag| (lag.partition, lag.committed)).collect();
        let moved = |partition| {
            let log = self.log(&reset.topic, partition)?;
            Ok(Moved { partition, from: committed.get(&partition).copied(), to: resolve(&log, &reset.to)? })
        };
        ranges.into_iter().map(moved).collect()
    }
}

pub(crate) fn no_such_group(group: &str) -> OpsError {
    OpsError::new(Exit::Refused, "no_such_group", format!("no group {group:?}: run `strandline group list`"))
}

pub(super) fn resolve(log: &Log, to: &str) -> Result<u64, OpsError> {
    let (first, end, word) = (log.earliest().0, log.latest().0, to.trim().to_uppercase());
    if let Some(time_ms) = read_instant(&word) {
        let found = log.offset_at(Time::Client(time_ms)).wait();
        return found.map(|offset| offset.0).map_err(|error| OpsError::new(Exit::Failed, "disk", error.to_string()));
    }
    match (word.as_str(), crate::text::read_count(to)) {
        ("EARLIEST", _) => Ok(first),
        ("LATEST", _) => Ok(end),
        (_, Ok(offset)) if (first..=end).contains(&offset) => Ok(offset),
        (_, Ok(offset)) => {
            let message = format!("offset {offset} is outside {}: use {first} to {end}", log.id());
            Err(OpsError::new(Exit::Refused, "out_of_range", message))
        }
        _ => {
            let message = format!(
                "invalid position {to:?}: use earliest, latest, an offset, or a time such as 2026-01-31T12:00:00Z or 2026-01-31T14:00:00+02:00"
            );
            Err(OpsError::new(Exit::Usage, "bad_position", message))
        }
    }
}

/// An RFC 3339 time in Unix milliseconds. The zone defaults to UTC, and the time of day to midnight.
fn read_instant(text: &str) -> Option<i64> {
    let mut text = text.replace('\u{2212}', "-");
    // jiff takes at most nine decimals.
    if let Some((whole, rest)) = text.split_once('.') {
        let zone = rest.trim_start_matches(|letter: char| letter.is_ascii_digit());
        text = format!("{whole}.{:.3}{zone}", &rest[..rest.len() - zone.len()]);
    }
    let pieces = Pieces::parse(&text).ok()?;
    // A date without dashes is an offset, and a zone's name would need a database.
    if text.get(4..5) != Some("-") || pieces.time_zone_annotation().is_some() {
        return None;
    }
    let local = pieces.date().to_datetime(pieces.time().unwrap_or(civil::Time::MIN));
    let local_ms = local.duration_since(civil::date(1970, 1, 1).at(0, 0, 0, 0)).as_millis() as i64;
    let offset_ms = pieces.to_numeric_offset().map_or(0, |offset| i64::from(offset.seconds()) * 1_000);
    // jiff reads a leap second as the second before it.
    let leap_ms = if text.get(16..19) == Some(":60") { 1_000 } else { 0 };
    Some(local_ms - offset_ms + leap_ms).filter(|ms| *ms >= 0)
}

#[cfg(test)]
mod tests {
    use super::read_instant;

    #[test]
    fn a_zone_is_applied_or_refused() {
        for text in ["2026-01-01T09:00:00.000+02:00", "2026-01-01T01:30:00-05:30", "2026-01-01 07:00:00"] {
            assert_eq!(read_instant(text), Some(1_767_250_800_000), "{text}");
        }
        assert_eq!(read_instant("2026-01-01"), Some(1_767_225_600_000));
        for text in
            ["2026-01-01T09:00:00.000+2", "2026-01-01T09:00:00[EUROPE/PARIS]", "20260101", "1969-12-31", "2026-02-30"]
        {
            assert_eq!(read_instant(text), None, "{text}");
        }
    }

    #[test]
    fn every_time_of_rfc_3339_is_read() {
        for (text, ms) in [
            ("2026-01-01T00:00:00.1239999999999Z", 1_767_225_600_123),
            ("2026-01-01 00:00:00-00:00", 1_767_225_600_000),
            ("2025-12-31T23:00:00\u{2212}01:00", 1_767_225_600_000),
            ("2025-12-31T23:59:60Z", 1_767_225_600_000),
            ("9999-12-31", 253_402_214_400_000),
        ] {
            assert_eq!(read_instant(text), Some(ms), "{text}");
        }
    }
}
