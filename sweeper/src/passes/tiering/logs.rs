//! Turns the manifest's state into the input of the decisions, one log at a time.

use super::report::{TierStatus, TierUsage};
use crate::passes::decide::{TieredLog, TieredSegment};
use strandline::LogId;
use strandline::id::{Generation, Seq, Uid};
use strandline::manifest::state::{LogRecord, SegmentRecord, Stage, State};
use strandline::policy::{DefaultRetention, Policies};
use strandline::remote::Location;

pub(super) struct ListedLog<'a> {
    pub id: &'a LogId,
    pub record: &'a LogRecord,
    pub log: TieredLog,
    /// In the order of `log.segments`.
    pub segments: Vec<(Seq, &'a SegmentRecord)>,
}

pub(super) fn list<'a>(
    state: &'a State,
    catalog: &'a State,
    policies: &'a Policies,
    defaults: DefaultRetention,
    is_roll_age_configured: bool,
) -> impl Iterator<Item = ListedLog<'a>> {
    state.logs.iter().map(move |(id, record)| {
        let cataloged = catalog.logs.get(id);
        let readable = record.segments.iter().filter(|(_, segment)| record.is_readable(segment));
        let active_since_ms = match readable.clone().next_back().map(|(_, last)| last.stage) {
            Some(Stage::Live(opening)) => Some(opening.opened_at_ms),
            _ => None,
        };
        let sealed = readable.map_while(|(seq, segment)| {
            let Stage::Sealed { closing, .. } = segment.stage else { return None };
            let tiered = TieredSegment {
                location: segment.tier.location,
                end: closing.end,
                bytes: closing.logical_bytes,
                sealed_at_ms: closing.sealed_at_ms,
                is_cataloged: cataloged.and_then(|log| log.segments.get(seq)).is_some_and(|listed| {
                    let is_predecessor = !segment.tier.location.is_uploaded() && listed.opening() == segment.opening();
                    listed.is_remote() && (listed.uid == segment.uid || is_predecessor)
                }),
            };
            Some((tiered, (*seq, segment)))
        });
        let (tiered, segments) = sealed.unzip();
        let tiering = policies.tiering(&id.topic, defaults);
        let skips_rewrites = policies.cleanup(&id.topic).compacts() || policies.is_undefined(&id.topic);
        let is_copied = policies.is_copied(&id.topic, defaults);
        let has_roll_age = is_roll_age_configured || policies.has_roll_age(&id.topic);
        let log = TieredLog { segments: tiered, active_since_ms, tiering, skips_rewrites, is_copied, has_roll_age };
        ListedLog { id, record, log, segments }
    })
}

impl ListedLog<'_> {
    /// The uploadable bytes that a local retention limit cannot evict until they are uploaded.
    pub(crate) fn awaited_bytes(&self, is_stalled: impl Fn(&Uid) -> bool) -> u64 {
        let TieredLog { segments, tiering, .. } = &self.log;
        let has_limit = !self.log.is_copied && tiering.local_max_bytes.or(tiering.local_max_age_ms).is_some();
        let committed = self.record.replica.high_watermark;
        let backlog = self.log.backlog().filter(|index| has_limit && !is_stalled(&self.segments[*index].1.uid));
        let backlog =
            backlog.map(|index| segments[index]).filter(|segment| committed.is_none_or(|end| segment.end <= end));
        backlog.map(|segment| segment.bytes).sum()
    }

    fn usage(&self) -> TierUsage {
        let segments = &self.log.segments;
        let bytes =
            |from| segments.iter().filter(|segment| segment.location >= from).map(|segment| segment.bytes).sum();
        // A damaged segment holds up all later ones, which count as backlog too.
        let later =
            self.record.segments.values().filter(|segment| self.record.is_readable(segment)).skip(segments.len());
        let held_up = later.filter_map(|segment| match segment.stage {
            Stage::Sealed { closing, .. } if self.log.tiering.is_enabled => {
                Some((closing.logical_bytes, Some(closing.sealed_at_ms)))
            }
            _ => None,
        });
        // A compacted segment keeps its original seal time, which is not when it joined the backlog.
        let since_ms = |index: usize| {
            let is_compacted = self.log.is_copied && self.segments[index].1.generation > Generation(0);
            (!is_compacted).then_some(segments[index].sealed_at_ms)
        };
        let backlog = self.log.backlog().map(|index| (segments[index].bytes, since_ms(index))).chain(held_up);
        let mut usage = TierUsage {
            uploaded_bytes: bytes(Location::Both),
            remote_only_bytes: bytes(Location::Remote),
            ..TierUsage::default()
        };
        for (backlog_bytes, since_ms) in backlog {
            usage.add(&TierUsage { backlog_bytes, backlog_since_ms: since_ms, ..TierUsage::default() });
        }
        usage
    }
}

impl TierStatus {
    /// The status that a manifest shows, as [`View`](strandline::view::View) reads it. `policies` are those in force.
    #[must_use]
    pub fn of(state: &State, policies: &Policies, defaults: DefaultRetention) -> TierStatus {
        let claim = state.remote.claim.clone().unwrap_or_default();
        let pending_deletions = state.remote.deletions.len() as u64;
        let mut status =
            TierStatus { url: claim.url, is_read_only: claim.is_read_only, pending_deletions, ..TierStatus::default() };
        for listed in list(state, state, policies, defaults, false) {
            let mut usage = listed.usage();
            if claim.is_read_only {
                usage = TierUsage { backlog_bytes: 0, backlog_since_ms: None, ..usage };
            }
            if usage != TierUsage::default() {
                status.total.add(&usage);
                status.topics.entry(listed.id.topic.clone()).or_default().add(&usage);
            }
        }
        status
    }
}
