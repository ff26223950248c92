//! Reads each log with its effective policy and pins. Passes, `explain` and previews all start here, so they agree.

use super::node_link::{Leadership, NodeLink, Purpose};
use super::pins::PinBoard;
use super::policy::{deletion_policy, in_force};
use crate::defect::Defect;
use crate::passes::decide::{Basis, DeletionPolicy, Effective, KeptLog, Pin};
use std::sync::Arc;
use strandline::cooperate::yield_every;
use strandline::pending::block_on;
use strandline::policy::{CONSUMED_FIELD, RetentionRules};
use strandline::{LogId, LogInfo, Offset, OperationError, Policies, PolicyError, PolicyName, Store, StoredRole, Topic};

/// The holder name under which reports show the engine's pins.
const ENGINE_PIN: &str = "Log::pin";

/// The holder of all of a replica's records.
pub(crate) const LEADER_PIN: &str = "its leader";
/// The same for a leader that has not got its role back, or whose in-sync replicas are silent.
pub(crate) const SUCCESSOR_PIN: &str = "its unconfirmed leadership";
/// The same for a leader whose predecessor's policy kept more.
const OUTDATED_PIN: &str = "its last leader's policy";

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

/// Reads logs under one snapshot of the policies.
pub(crate) struct Source<'a> {
    pub store: &'a Store,
    pub policies: Arc<Policies>,
    /// The store's count of policy changes, from just before the snapshot.
    pub policy_changes: u64,
    pub pins: &'a PinBoard,
    /// The byte limit of the named pins in `pins`. The engine's pins have the store's limit.
    pin_bytes_max: u64,
    backstop_max_age_ms: Option<u64>,
    pub purpose: Purpose,
}

impl<'a> Source<'a> {
    pub(crate) fn new(
        store: &'a Store,
        pins: &'a PinBoard,
        pin_bytes_max: u64,
        backstop_max_age_ms: Option<u64>,
    ) -> Result<Source<'a>, Skip> {
        let policy_changes = store.policies().changes();
        let policies = store.policies().list()?;
        Ok(Source {
            store,
            policies,
            policy_changes,
            pins,
            pin_bytes_max,
            backstop_max_age_ms,
            purpose: Purpose::Report,
        })
    }

    /// Reads the logs of the topics that pass `is_wanted`.
    pub(crate) fn read(&self, is_wanted: &dyn Fn(&Topic) -> bool) -> Result<Vec<KeptLog>, Skip> {
        let log_changes = self.store.log_changes();
        let mut infos = block_on(self.store.list_logs())?;
        infos.retain(|info| is_wanted(&info.id.topic));
        self.resolve(infos, log_changes)
    }

    /// Reads the logs of the compacted topics.
    pub(crate) fn read_compacted(&self) -> Result<Vec<KeptLog>, Skip> {
        let compacts = |topic: &Topic| self.policies.cleanup(topic).compacts();
        let topics = Vec::from_iter(self.policies.bindings.keys().filter(|topic| compacts(topic)));
        let are_few = topics.len() < self.store.log_count() / FEW_FRACTION;
        let inputs = match are_few && !self.policies.global.cleanup.is_some_and(strandline::Cleanup::compacts) {
            true => self.read_topics(&topics)?,
            false => self.read(&compacts)?,
        };
        Ok(inputs.into_iter().map(|input| self.for_compaction(input)).collect())
    }

    /// A replica compacts by itself, once it knows that its leader has the same policy.
    pub(crate) fn for_compaction(&self, mut log: KeptLog) -> KeptLog {
        let follows = || NodeLink::of(self.store).leadership(self.store, &log.id) == Leadership::Follows;
        log.pins.retain(|pin| pin.holder != LEADER_PIN || !follows());
        log
    }

    fn read_topics(&self, topics: &[&Topic]) -> Result<Vec<KeptLog>, Skip> {
        let mut logs = Vec::new();
        for &topic in topics {
            let partitions = block_on(self.store.partitions(topic))?;
            logs.extend(partitions.into_iter().map(|partition| LogId { topic: topic.clone(), partition }));
        }
        self.read_logs(&logs)
    }

    /// Reads those of `logs` that still exist.
    pub(crate) fn read_logs(&self, logs: &[LogId]) -> Result<Vec<KeptLog>, Skip> {
        let log_changes = self.store.log_changes();
        let mut infos = Vec::new();
        // A shard lists each request in one turn.
        for some in logs.chunks(512) {
            infos.extend(self.store.inventory_of(some.into())?.into_values().flatten());
        }
        self.resolve(infos, log_changes)
    }

    /// Reads one topic as if it were bound to `policy`.
    pub(crate) fn read_as(&mut self, topic: &Topic, policy: &PolicyName) -> Result<Vec<KeptLog>, Skip> {
        self.purpose = Purpose::Preview;
        // A preview of many topics would otherwise copy all policies for each.
        if self.policies.bindings.get(topic) != Some(policy) {
            Arc::make_mut(&mut self.policies).bindings.insert(topic.clone(), policy.clone());
        }
        self.read_topics(&[topic])
    }

    pub(crate) fn policy_of(&self, policies: &Policies, topic: &Topic) -> (Effective, DeletionPolicy) {
        let defaults = (self.store.policies().default_retention(), self.store.segment_max_age_ms());
        let effective = in_force(policies, topic, defaults, self.backstop_max_age_ms);
        (effective, deletion_policy(self.store, policies, topic, &effective))
    }

    /// Everything that limits how far a log may be deleted.
    fn pins_of(&self, info: &LogInfo) -> Vec<Pin> {
        let unlimited = |holder: &str, from| Pin { holder: holder.to_owned(), from, bytes_max: u64::MAX };
        let mut pins = self.pins.of(&info.id, self.pin_bytes_max);
        // A pin at the end holds nothing. Every idle replicated log has one, and a lookup waits for the shard.
        if let Some(from) = info.pinned.filter(|from| info.segments.iter().any(|segment| segment.end > *from)) {
            let watermark = match self.store.find(&info.id.topic, info.id.partition) {
                Ok(Some(log)) => log.high_watermark(),
                _ => Some(from),
            };
            pins.extend(watermark.map(|from| unlimited("the high watermark", from)));
            if watermark != Some(from) {
                pins.push(Pin { holder: ENGINE_PIN.to_owned(), from, bytes_max: self.store.pin_bytes_max() });
            }
        }
        if Defect::ExpireWithoutLeading.is_injected() {
            return pins;
        }
        let Some(role) = info.fence.and_then(StoredRole::from_fence) else { return pins };
        if role.is_replica {
            pins.push(unlimited(LEADER_PIN, Offset(0)));
        } else if self.purpose != Purpose::Preview {
            match NodeLink::of(self.store).leadership(self.store, &info.id) {
                Leadership::Leads => {}
                Leadership::Outdated => pins.push(unlimited(OUTDATED_PIN, Offset(0))),
                Leadership::Follows | Leadership::Unknown => pins.push(unlimited(SUCCESSOR_PIN, Offset(0))),
            }
        }
        pins
    }

    fn add_consumed(&self, inputs: &mut [KeptLog]) {
        // An application may have declared a field of that name before it existed.
        if self.store.config().host_fields.iter().any(|name| name == CONSUMED_FIELD) {
            return;
        }
        let queues = Vec::from_iter(inputs.iter_mut().filter(|KeptLog { info, .. }| {
            info.bounds.start < info.bounds.end && self.policies.expires_consumed(&info.id.topic)
        }));
        let ids = Vec::from_iter(queues.iter().map(|input| &input.info.id));
        let consumed = NodeLink::of(self.store).consumed(self.store, &ids, self.purpose);
        for (input, consumed) in queues.into_iter().zip(consumed) {
            input.consumed = Some(consumed);
        }
    }

    fn resolve(&self, infos: Vec<LogInfo>, log_changes: u64) -> Result<Vec<KeptLog>, Skip> {
        self.store.policies().note_enforced();
        let defaults = self.store.policies().default_retention();
        let stage = self.store.pressure().stage;
        let pin_changes = self.pins.changes();
        let mut pause = yield_every(1024);
        let mut inputs = Vec::with_capacity(infos.len());
        for info in infos {
            for _ in &info.segments {
                pause(&());
            }
            let (effective, policy) = self.policy_of(&self.policies, &info.id.topic);
            inputs.push(KeptLog {
                pins: self.pins_of(&info),
                basis: Basis { policy, epoch: info.epoch, log_changes, pin_changes },
                rules: self.policies.rules(&info.id.topic, defaults),
                stage,
                follows_max_bytes: defaults.follows_max_bytes,
                ..KeptLog::new(info, effective)
            });
        }
        self.add_consumed(&mut inputs);
        let pass_ms = if let Purpose::Pass(ms) = self.purpose { ms } else { 0 };
        let dated = inputs.iter_mut().filter(|input| input.rules == RetentionRules::Kafka);
        super::timestamps::apply(self.store, pass_ms, dated)?;
        Ok(inputs)
    }
}
