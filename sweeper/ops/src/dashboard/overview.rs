//! Collects the data of the dashboard's main page, cached across viewers.

use super::alerts::{self, Alert};
use super::details::{self, Manager};
use super::governor::Governor;
use super::horizon::Horizon;
use super::passes::{self, WorkerStatus};
use crate::error::{Exit, OpsError};
use crate::http::ResponseCache;
use crate::service::AdminService;
use crate::topic_text;
use crate::wire::Orphan;
use axum::body::Bytes;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline::policy::Policies;
use strandline::{Fields, LogInfo, Pressure, Topic};
use strandline_sweeper::decide::{Effective, LogExplained, Setting};
use strandline_sweeper::node::JobCounts;
use strandline_sweeper::node::{INTERNAL_TOPICS, ReplicationStatus};
use strandline_sweeper::series::{Beat, Pulse, Throughput};

/// How long a response is cached.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// The most orphans that are listed.
const ORPHANS_MAX: usize = 200;
const QUEUES_MAX: usize = 100;
const CONSUMERS_MAX: usize = 20;
const REPLICATED_MAX: usize = 20;

/// The number of samples that cover the last minute.
const SAMPLES_PER_MINUTE: usize = 6;

/// Produces the dashboard's data and caches it for two seconds.
#[derive(Debug)]
pub struct Overview {
    pulse: Arc<Pulse>,
    cache: ResponseCache,
}

#[derive(Serialize)]
struct OverviewResponse<'a> {
    at_ms: u64,
    backend: &'a str,
    backup_age_ms: Option<u64>,
    warnings: Vec<String>,
    /// The same warnings with their severities, the most urgent first.
    alerts: Vec<Alert>,
    /// Free disk space and its thresholds.
    room: Pressure,
    spare_files: u64,
    spare_bytes: u64,
    governor: Governor,
    reclaim: strandline::ReclaimStatus,
    budget: strandline::BudgetStatus,
    writes: strandline::WriteStatus,
    /// How many times scrubbing has found a corrupt segment since the store was opened.
    damaged: u64,
    /// Samples of commit latency.
    beats: &'a [Beat],
    throughput: Vec<Throughput>,
    passes: Vec<WorkerStatus>,
    orphans: Vec<Orphan>,
    orphans_in_all: usize,
    trash_bytes: u64,
    topics: Vec<TopicSummary>,
    consumers: Vec<crate::service::ConsumerLag>,
    groups: Vec<crate::service::Group>,
    groups_in_all: usize,
    /// Why the lags may be too low.
    lag_gap: Option<&'static str>,
    /// Those with the oldest jobs.
    queues: Vec<JobCounts>,
    drives: Vec<strandline_sweeper::node::DriveInfo>,
    replication: Vec<ReplicationStatus>,
    replicated_in_all: usize,
    policies: Vec<PolicySummary<'a>>,
    global: Fields,
    /// The policy fields that the application defines.
    host_fields: &'a [String],
    /// The age limit of topics whose policy is undefined.
    backstop_max_age_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote: Option<crate::wire::Tiers>,
}

#[derive(Default, Serialize)]
struct TopicSummary {
    topic: String,
    policy: Option<String>,
    is_undefined: bool,
    is_internal: bool,
    managed_by: Option<Manager>,
    ranges: usize,
    segments: usize,
    failed: usize,
    /// The partitions on offline drives, whose sizes are unknown. They count as `failed` too.
    offline: usize,
    bytes: u64,
    /// Only for sorting.
    #[serde(skip)]
    file_bytes: u64,
    max_age_ms: Option<EffectiveLimit>,
    max_bytes: Option<EffectiveLimit>,
    cleanup: String,
    is_queue: bool,
    backlog_max_bytes: Option<u64>,
    /// The group for which a queue keeps most.
    held_by: Option<String>,
    /// Whether a partition of this queue has reached `backlog_max_bytes`, and so rejects appends.
    is_full: bool,
    horizon: Option<Horizon>,
    /// Like `horizon`, but data that the size limit is expected to delete before its deadline counts as `by_size`.
    forecast: Option<Horizon>,
}

/// An effective limit and its origin. `None` means off.
#[derive(Clone, Serialize)]
struct EffectiveLimit {
    value: Option<u64>,
    origin: String,
}

#[derive(Serialize)]
struct PolicySummary<'a> {
    name: &'a str,
    fields: Fields,
    topics: usize,
}

impl Overview {
    /// Creates an overview with an empty cache.
    #[must_use]
    pub fn new(pulse: Arc<Pulse>) -> Overview {
        Overview { pulse, cache: ResponseCache::new(CACHE_TTL) }
    }

    /// Returns the overview as JSON. Blocks while querying the store.
    ///
    /// # Errors
    /// The store, or the application that keeps its policy bindings, is unavailable.
    pub fn read(&self, service: &AdminService) -> Result<Bytes, OpsError> {
        self.read_with_age(service).map(|(json, _)| json)
    }

    /// Like [`Overview::read`], with the time for which the response has been cached.
    pub(crate) fn read_with_age(&self, service: &AdminService) -> Result<(Bytes, Duration), OpsError> {
        self.cache.read_with_age(|| self.collect_json(service).map(Bytes::from))
    }

    /// Invalidates the cache.
    pub fn forget(&self) {
        self.cache.invalidate();
    }

    fn collect_json(&self, service: &AdminService) -> Result<Vec<u8>, OpsError> {
        let store = &service.store;
        let (now_ms, counters, room) = (store.now().wall_ms, store.counters(), store.pressure());
        let policies =
            service.node().policies().map_err(|error| unavailable(strandline::AuditedRefusal::code(&error), &error))?;
        let quarantined = store.held_orphans().map_err(|error| unavailable("overloaded", &error))?;
        let beats = self.pulse.beats();
        let held_back = beats.iter().rev().take(SAMPLES_PER_MINUTE).map(|beat| beat.held_back).sum();
        let capabilities = store.capabilities();
        let shared = service.clone();
        let mut logs = Vec::new();
        // An offline drive shows among the warnings.
        for own in service.node().on_each_drive(move |drive| Ok(shared.on(drive).explain_all())).into_iter().flatten() {
            logs.extend(own.map_err(|skip| unavailable("overloaded", &skip))?);
        }
        let lags = service.consumers();
        let groups = service.groups(&lags);
        let replication = replication(service);
        let topics = topics(service, &logs, &policies, now_ms);
        let findings = service.findings(&logs, quarantined.len());
        let has_full_queue = topics.iter().any(|topic| topic.is_full);
        let summary = OverviewResponse {
            replicated_in_all: replication.len(),
            replication: replication.into_iter().take(REPLICATED_MAX).collect(),
            throughput: self.pulse.throughput(),
            groups_in_all: groups.len(),
            lag_gap: details::lag_gap(service),
            queues: queues(service),
            groups: groups.into_iter().take(CONSUMERS_MAX).collect(),
            consumers: lags.into_iter().take(CONSUMERS_MAX).collect(),
            at_ms: now_ms,
            backup_age_ms: service.node().backup_age_ms(),
            drives: service.node().drives(),
            backend: &capabilities.backend,
            warnings: findings.lines(),
            alerts: alerts::rank(findings, alerts::of_policies(&logs, &policies), has_full_queue),
            room,
            spare_files: counters.spare_files,
            spare_bytes: counters.spare_bytes,
            governor: Governor::of(&counters.removal, &room, held_back),
            reclaim: store.reclaim_status(),
            budget: store.budget_status(),
            writes: writes_of_all_drives(service),
            damaged: counters.scrub.damaged,
            beats: &beats,
            passes: passes::of(service),
            orphans_in_all: quarantined.len(),
            trash_bytes: quarantined.iter().filter_map(|orphan| orphan.bytes).sum(),
            orphans: quarantined.into_iter().take(ORPHANS_MAX).map(Orphan::of).collect(),
            topics,
            policies: policy_summaries(&policies),
            global: Fields::from(&policies.global),
            host_fields: &store.config().host_fields,
            backstop_max_age_ms: service.schedule().retention.limits.backstop_max_age_ms,
            remote: service.last_tier_status().map(|status| crate::wire::Tiers::new(status, now_ms)),
        };
        serde_json::to_vec(&summary).map_err(|error| OpsError::new(Exit::Failed, "broke_down", error.to_string()))
    }
}

fn queues(service: &AdminService) -> Vec<JobCounts> {
    // An offline drive shows among the warnings.
    let mut all = Vec::from_iter(service.node().all_job_counts().into_iter().flat_map(|(_, counts)| counts).flatten());
    all.sort_by_key(|counts| std::cmp::Reverse(counts.oldest_ms));
    all.truncate(QUEUES_MAX);
    all
}

/// Partitions in trouble come first, and the others of internal topics last.
fn replication(service: &AdminService) -> Vec<ReplicationStatus> {
    let mut all = service.node().replication_status().unwrap_or_default();
    all.sort_by_key(|status| {
        let is_well = !(status.in_conflict || status.stalled || status.recopying || status.damaged);
        (is_well, is_well && INTERNAL_TOPICS.contains(&status.topic.as_str()))
    });
    all
}

/// The bytes of all drives, with the route of the one that has appended most.
fn writes_of_all_drives(service: &AdminService) -> strandline::WriteStatus {
    let mut others = Vec::from_iter(service.node().all_drives().iter().map(|drive| drive.store().write_status()));
    others.sort_by_key(|status| status.appended_bytes);
    let mut total = others.pop().unwrap_or_default();
    for status in others {
        total.appended_bytes += status.appended_bytes;
        total.journal_bytes += status.journal_bytes;
        total.direct_bytes += status.direct_bytes;
        total.write_back_bytes += status.write_back_bytes;
        total.spill_bytes += status.spill_bytes;
    }
    total
}

fn unavailable(code: &str, error: &dyn std::error::Error) -> OpsError {
    OpsError::new(Exit::Refused, code, format!("the store's inventory is temporarily unavailable: {error}"))
}

/// Summarizes the topics, largest first, since those matter most when a disk is full.
fn topics(
    service: &AdminService,
    logs: &[(LogInfo, LogExplained)],
    policies: &Policies,
    now_ms: u64,
) -> Vec<TopicSummary> {
    let mut topics = BTreeMap::<Topic, TopicSummary>::new();
    for (info, explained) in logs {
        let topic = add_log(&mut topics, info, service, policies);
        if service.sweeper.is_some() {
            topic.explain(info, explained, now_ms);
        }
    }
    if let Ok(catalog) = service.node().catalog() {
        let offline =
            catalog.topics().flat_map(|(_, entry)| entry.partitions.values()).filter(|log| !log.is_available());
        for log in offline {
            add_log(&mut topics, &log.offline_info(), service, policies).offline += 1;
        }
    }
    for held in service.node().held_queues() {
        if let Some(topic) = topics.get_mut(&held.topic) {
            topic.held_by = topic.held_by.take().or(held.group);
            topic.is_full |= held.backlog_ratio.is_some_and(|ratio| ratio >= 1.0);
        }
    }
    let mut topics: Vec<TopicSummary> = topics.into_values().collect();
    topics.sort_by_key(|topic| std::cmp::Reverse((topic.file_bytes, topic.bytes)));
    topics
}

/// Adds a log to its topic's summary and returns the summary.
fn add_log<'a>(
    topics: &'a mut BTreeMap<Topic, TopicSummary>,
    info: &LogInfo,
    service: &AdminService,
    policies: &Policies,
) -> &'a mut TopicSummary {
    let topic = &info.id.topic;
    let summary = topics.entry(topic.clone()).or_insert_with(|| {
        let bound = policies.bindings.get(topic);
        let mut summary = TopicSummary {
            topic: topic_text::show(topic),
            policy: bound.map(ToString::to_string),
            is_undefined: bound.is_some_and(|name| !policies.definitions.contains_key(name)),
            is_internal: details::is_internal(service, topic),
            managed_by: details::manager(service, topic),
            is_queue: policies.is_queue(topic),
            backlog_max_bytes: policies.backlog_max_bytes(topic),
            ..TopicSummary::default()
        };
        summary.set_limits(&service.effective(policies, topic));
        summary
    });
    summary.ranges += 1;
    summary.segments += info.segments.len();
    summary.failed += usize::from(info.failed.is_some());
    summary.bytes += info.byte_size();
    summary.file_bytes += info.file_bytes();
    summary
}

impl TopicSummary {
    fn set_limits(&mut self, effective: &Effective) {
        let limit = |Setting { value, origin }: Setting| Some(EffectiveLimit { value, origin: origin.to_string() });
        self.max_age_ms = limit(effective.max_age_ms);
        self.max_bytes = limit(effective.max_bytes);
        self.cleanup = effective.cleanup.value.to_string();
    }

    fn explain(&mut self, info: &LogInfo, explained: &LogExplained, now_ms: u64) {
        self.set_limits(&explained.effective);
        self.horizon.get_or_insert_default().add(info, explained, now_ms);
        self.forecast.get_or_insert_default().add_expected(info, explained, now_ms);
    }
}

fn policy_summaries(policies: &Policies) -> Vec<PolicySummary<'_>> {
    let mut bound = BTreeMap::new();
    policies.bindings.values().for_each(|name| *bound.entry(name.as_str()).or_insert(0) += 1);
    let definitions = policies.definitions.iter().filter(|(name, _)| !strandline_sweeper::node::is_marker(name));
    definitions
        .map(|(name, policy)| PolicySummary {
            name: name.as_str(),
            fields: Fields::from(policy),
            topics: bound.get(name.as_str()).copied().unwrap_or_default(),
        })
        .collect()
}
