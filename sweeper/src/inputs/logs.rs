//! Reads each log with its effective policy and pins. Passes, `explain` and previews all start here, so they agree.

use super::consumers::{Consumed, ConsumerLink};
use super::pins::PinBoard;
use super::policy::in_force;
use crate::decide::{self, KeptLog, Pin, State};
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::sync::Arc;
use strandline::cooperate::yield_every;
use strandline::id::SegmentId;
use strandline::pending::block_on;
use strandline::policy::RetentionRules;
use strandline::{LogId, LogInfo, OperationError, Policies, PolicyError, PolicyName, Stage, Store, Topic};

/// The holder name under which reports show the engine's pins.
const ENGINE_PIN: &str = "Log::pin";

/// Batches that exceed a tiny limit share segments of up to this size.
const SMALL_SEGMENT_BYTES: u64 = 256 << 10;

/// Listing one topic costs about as much as this many logs in a full listing.
const FEW_FRACTION: usize = 64;

/// Why a retention or compaction pass was skipped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Skip {
    /// The policies could not be read.
    #[error("cannot read policies: {0}; retention and compaction are paused")]
    Policies(#[from] PolicyError),
    /// The logs could not be listed.
    #[error("cannot list logs: {0}; retention and compaction are paused")]
    Inventory(#[from] OperationError),
}

impl Skip {
    /// The value of the `cause` metric label.
    #[must_use]
    pub fn cause(&self) -> &'static str {
        match self {
            Skip::Policies(_) => "policies",
            Skip::Inventory(_) => "inventory",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) logs: Vec<KeptLog>,
    /// The engine's view of `logs`, in the same order.
    pub(crate) infos: Vec<LogInfo>,
    /// Topics bound to an undefined policy.
    pub(crate) unresolved: Vec<Topic>,
    pub(crate) rules: TopicRules,
}

#[derive(Debug)]
pub(crate) struct TopicRules {
    /// The topics under Kafka's retention rules.
    kafka: BTreeSet<Topic>,
    /// The logs with retention by consumption.
    pub(crate) consumed: HashMap<LogId, Consumed>,
}

impl TopicRules {
    pub(crate) fn of(&self, log: &LogId) -> decide::Rules {
        let limits = if self.kafka.contains(&log.topic) { RetentionRules::Kafka } else { RetentionRules::Strandline };
        decide::Rules { limits, consumed: self.consumed.get(log).map(|consumed| consumed.end).unwrap_or_default() }
    }
}

/// Under Kafka's rules the active segment expires too, once all records of its log are too old or `max_bytes` is 0.
fn mark_expired(log: &mut KeptLog, now_ms: u64) -> Option<SegmentId> {
    let decide::Effective { max_age_ms, max_bytes, cleanup, .. } = log.effective;
    let is_old = |segment: &decide::Segment| {
        segment
            .sealed_at_ms
            .zip(max_age_ms.value)
            .is_some_and(|(time_ms, max_ms)| now_ms.saturating_sub(time_ms) > max_ms)
    };
    let is_due = cleanup.value.deletes() && (max_bytes.value == Some(0) || log.segments.iter().all(is_old));
    let active = log.segments.last_mut().filter(|last| is_due && last.state == State::Active && last.holds_data())?;
    active.state = State::Sealed;
    Some(SegmentId { log: log.id.clone(), seq: active.seq })
}

impl Snapshot {
    pub(crate) fn plan(&self, now: &decide::Now, caps: &decide::Caps, turn: decide::Turn) -> decide::Plan {
        decide::plan_under(|log| self.rules.of(log), &self.logs, now, caps, turn)
    }

    /// A pass seals an active segment that alone exceeds its log's `max_bytes`, so that it expires, if the disk is
    /// short of space or the limit was lowered. Returns those segments, and marks them as sealed in this snapshot only.
    pub(crate) fn mark_oversized(&mut self, store: &Store) -> Vec<SegmentId> {
        let is_short = store.pressure().stage != Stage::Calm;
        let follows_limits = store.policies().default_retention().follows_max_bytes;
        let mark = |log: &mut KeptLog| {
            if self.rules.of(&log.id).limits == RetentionRules::Kafka {
                return mark_expired(log, store.now().wall_ms);
            }
            let max = log.effective.max_bytes.value.filter(|_| log.effective.cleanup.value.deletes())?;
            let active = log.segments.last_mut().filter(|last| last.state == State::Active && last.byte_size > max)?;
            let would_have_rolled = active.byte_size > SMALL_SEGMENT_BYTES && active.end.since(active.base) > 1;
            if !(is_short || (follows_limits && would_have_rolled)) {
                return None;
            }
            active.state = State::Sealed;
            Some(SegmentId { log: log.id.clone(), seq: active.seq })
        };
        self.logs.iter_mut().filter_map(mark).collect()
    }

    /// The snapshot as the next pass would plan from it.
    pub(crate) fn with_oversized_sealed(mut self, store: &Store) -> Snapshot {
        self.mark_oversized(store);
        self
    }

    /// The state of a segment, if it exists.
    pub(crate) fn state(&self, id: &SegmentId) -> Option<State> {
        let log = &self.logs[self.logs.binary_search_by(|log| log.id.cmp(&id.log)).ok()?];
        log.segments.iter().rfind(|segment| segment.seq == id.seq).map(|segment| segment.state)
    }
}

pub(crate) struct Source<'a> {
    pub(crate) store: &'a Store,
    pub(crate) pins: &'a PinBoard,
    /// The byte limit of the named pins in `pins`. The engine's pins have the store's limit.
    pub(crate) pin_bytes_max: u64,
    pub(crate) backstop_max_age_ms: Option<u64>,
    /// The time of a pass that deletes, or 0 for a report.
    pub(crate) pass_ms: u64,
}

impl Source<'_> {
    /// Reads the policies and the inventory once each.
    pub(crate) fn read(&self) -> Result<Snapshot, Skip> {
        let policies = self.store.policies().list()?;
        self.resolve(&policies, block_on(self.store.list_logs())?)
    }

    /// Reads the logs of the compacted topics.
    pub(crate) fn read_compacted(&self) -> Result<Snapshot, Skip> {
        let policies = self.store.policies().list()?;
        let topics = Vec::from_iter(policies.bindings.keys().filter(|topic| policies.cleanup(topic).compacts()));
        let are_few = topics.len() < self.store.log_count() / FEW_FRACTION;
        if !are_few || policies.global.cleanup.is_some_and(strandline::Cleanup::compacts) {
            let mut infos = block_on(self.store.list_logs())?;
            infos.retain(|info| policies.cleanup(&info.id.topic).compacts());
            return self.resolve(&policies, infos);
        }
        let mut infos = Vec::new();
        for topic in topics {
            infos.extend(self.list_topic(topic)?);
        }
        self.resolve(&policies, infos)
    }

    fn list_topic(&self, topic: &Topic) -> Result<Vec<LogInfo>, OperationError> {
        let mut infos = Vec::new();
        // A shard lists each request in one turn.
        for ranges in block_on(self.store.ranges(topic))?.chunks(512) {
            let logs = ranges.iter().map(|range| LogId { topic: topic.clone(), range: *range });
            infos.extend(self.store.inventory_of(logs.collect())?.into_values().flatten());
        }
        Ok(infos)
    }

    /// Reads those of `logs` that still exist.
    pub(crate) fn read_logs(&self, logs: impl IntoIterator<Item = LogId>) -> Result<Snapshot, Skip> {
        let policies = self.store.policies().list()?;
        let inventory = self.store.inventory_of(logs.into_iter().collect())?;
        self.resolve(&policies, inventory.into_values().flatten().collect())
    }

    /// Reads one topic as if it were bound to `policy`.
    pub(crate) fn read_as(&self, topic: &Topic, policy: &PolicyName) -> Result<Snapshot, Skip> {
        let mut policies = self.store.policies().list()?;

        Arc::make_mut(&mut policies).bindings.insert(topic.clone(), policy.clone());
        self.resolve(&policies, self.list_topic(topic)?)
    }

    fn consumed(&self, policies: &Policies, infos: &[LogInfo]) -> HashMap<LogId, Consumed> {
        let has_records = |info: &&LogInfo| info.bounds.start < info.bounds.end;
        let queues = Vec::from_iter(
            infos.iter().filter(has_records).map(|info| &info.id).filter(|id| policies.expires_consumed(&id.topic)),
        );
        // An application may have declared a field of that name before it existed.
        if queues.is_empty()
            || self.store.config().host_fields.iter().any(|name| name == strandline::policy::CONSUMED_FIELD)
        {
            return HashMap::new();
        }
        let consumed = ConsumerLink::of(self.store).consumed(self.store, &queues, self.pass_ms > 0);
        queues.into_iter().cloned().zip(consumed).collect()
    }

    fn resolve(&self, policies: &Policies, infos: Vec<LogInfo>) -> Result<Snapshot, Skip> {
        let Policies { definitions, bindings, .. } = policies;
        self.store.policies().note_enforced();
        let defaults = (self.store.policies().default_retention(), self.store.segment_max_age_ms());
        let needs_room = self.store.pressure().stage == Stage::Hard;
        let bound = bindings.iter().map(|(topic, name)| (topic, name.as_str()));
        let unresolved = decide::unresolved_policies(bound, definitions).into_iter().cloned().collect();
        let engine_pin = |from| Pin { holder: ENGINE_PIN.to_owned(), from, bytes_max: self.store.pin_bytes_max() };
        let is_kafka = |topic: &&Topic| policies.rules(topic, defaults.0) == RetentionRules::Kafka;
        let kafka = infos.iter().map(|log| &log.id.topic).filter(is_kafka).cloned().collect();
        let rules = TopicRules { kafka, consumed: self.consumed(policies, &infos) };

        let mut pause = yield_every(1024);
        let logs = infos.iter().map(|info| {
            info.segments.iter().for_each(|_| pause(&()));
            let effective = in_force(policies, &info.id.topic, defaults, self.backstop_max_age_ms);
            let mut pins = self.pins.of(&info.id, self.pin_bytes_max);
            // A pin at the end holds nothing. Every idle replicated log has one, and a lookup waits for the shard.
            let pinned = info.pinned.filter(|from| info.segments.iter().any(|segment| segment.end > *from));
            let log = pinned.and_then(|_| self.store.find(&info.id.topic, info.id.range).ok()?);
            let watermark = log.and_then(|log| log.high_watermark());
            pins.extend(watermark.map(|from| Pin {
                holder: "the high watermark".to_owned(),
                from,
                bytes_max: u64::MAX,
            }));
            pins.extend(pinned.filter(|from| Some(*from) != watermark).map(engine_pin));
            KeptLog { pins, needs_room, ..KeptLog::new(info, effective) }
        });
        let mut logs: Vec<KeptLog> = logs.collect();
        super::timestamps::apply(
            self.store,
            self.pass_ms,
            logs.iter_mut().filter(|log| rules.kafka.contains(&log.id.topic)),
        )?;
        Ok(Snapshot { logs, infos, unresolved, rules })
    }
}
