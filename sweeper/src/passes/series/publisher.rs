//! Publishes metrics.

use super::pulse::Pulse;
use super::table::{self as s, SERIES};
use super::topics::TopicLabels;
use super::totals::Totals;
use super::workers::Workers;
use crate::passes::schedule::Sweeper;
use std::cmp::Reverse;
use std::sync::Arc;
use strandline::cooperate::yield_every;
use strandline::outlined;
use strandline::{Counters, Inventory, LogInfo, Pressure, Store, Topic, WriteRoute};

/// Sends one store's metrics to the current recorder.
#[derive(Debug)]
pub struct Publisher {
    pulse: Arc<Pulse>,
    labels: TopicLabels,
    /// Keyed by store ID.
    workers: std::collections::HashMap<u128, Workers>,
    totals: Totals,
    described: bool,
}

impl Publisher {
    /// Creates a publisher that takes commit latency from `pulse`.
    #[must_use]
    pub fn new(pulse: Arc<Pulse>) -> Publisher {
        Publisher {
            pulse,
            labels: TopicLabels::default(),
            workers: Default::default(),
            totals: Totals::default(),
            described: false,
        }
    }

    /// Publishes all current values, including the workers' if `sweeper` is given. Blocks while listing the logs.
    pub fn publish(&mut self, store: &Store, sweeper: Option<&Sweeper>) {
        self.publish_all([(store, sweeper)].into_iter(), store.inventory());
    }

    /// Publishes the totals of several stores.
    pub(crate) fn publish_all<'a>(
        &mut self,
        stores: impl Iterator<Item = (&'a Store, Option<&'a Sweeper>)>,
        inventory: Result<Inventory, strandline::OperationError>,
    ) {
        if !self.described {
            SERIES.iter().for_each(s::Series::describe);
            self.described = true;
        }
        match inventory {
            Ok(inventory) => self.topics(&inventory),
            Err(error) => tracing::warn!(%error, "cannot list logs; topic metrics were not updated"),
        }
        let mut totals = std::mem::take(&mut self.totals);
        let mut unresolved = None;
        for (store, sweeper) in stores {
            totals.add(store.id().0, || self.publish_store(store, sweeper));
            if let Some(sweeper) = sweeper {
                let topics = unresolved.get_or_insert_with(std::collections::BTreeSet::new);
                topics.extend(
                    sweeper.retention().health().last_report.iter().flat_map(|report| report.unresolved.clone()),
                );
            }
        }
        if let Some(topics) = unresolved {
            s::UNRESOLVED.set(topics.len() as u64, &[]);
        }
        totals.send();
        self.totals = totals;
    }

    fn publish_store(&mut self, store: &Store, sweeper: Option<&Sweeper>) {
        let counters = store.counters();
        appends(&counters, &self.pulse);
        s::MEMORY_MAX.set(store.memory_bounds().total(), &[]);
        s::BUFFERED.set(u64::from(!store.capabilities().direct.effective), &[]);
        s::READS_FAILING.set(store.failed_reads().len() as u64, &[]);
        files(&counters);
        reclaiming(&store.reclaim_status());
        writes(&store.write_status());
        budget(&store.budget_status());
        disk_space(&store.pressure());
        if let Some(at_ms) =
            store.is_available().then(|| crate::passes::inputs::backups::last_ms(&store.config().root)).flatten()
        {
            s::BACKUP_AGE.set(store.now().wall_ms.saturating_sub(at_ms) / 1_000, &[]);
        }
        if let Some(sweeper) = sweeper {
            self.workers.entry(store.id().0).or_default().publish(sweeper, &self.labels, store.now().wall_ms);
        }
    }

    fn topics(&mut self, inventory: &Inventory) {
        let logs = || inventory.values().flatten();
        s::TOPICS.set(inventory.len() as u64, &[]);
        s::LOGS.set(logs().count() as u64, &[]);
        s::LOGS_FAILED.set(logs().filter(|log| log.failed.is_some()).count() as u64, &[]);
        s::SEGMENTS.set(logs().map(|log| log.segments.len() as u64).sum(), &[]);
        let mut pause = yield_every(2048);
        let mut sizes = |logs: &Vec<LogInfo>| {
            logs.iter().fold([0, 0], |[bytes, file_bytes], log| {
                log.segments.iter().for_each(|_| pause(&()));
                [bytes + log.byte_size(), file_bytes + log.file_bytes()]
            })
        };
        let mut sized: Vec<(&Topic, [u64; 2])> = inventory.iter().map(|(topic, logs)| (topic, sizes(logs))).collect();
        outlined::sort_by_key(&mut sized, |(_, [_, file_bytes])| Reverse(*file_bytes));
        self.labels.retain(|topic| inventory.contains_key(topic));
        self.labels.assign(sized.iter().map(|(topic, _)| *topic));
        for (topic, [bytes, file_bytes]) in self.labels.sums(sized) {
            s::TOPIC_BYTES.set(bytes, &[topic]);
            s::TOPIC_FILES.set(file_bytes, &[topic]);
        }
    }
}

fn appends(counters: &Counters, pulse: &Pulse) {
    let last = pulse.last();
    s::COMMIT_P50.set_f64(last.p50_us as f64 / 1e6, &[]);
    s::COMMIT_P99.set_f64(last.p99_us as f64 / 1e6, &[]);
    for (series, value) in [
        (s::COMMITS, counters.commits),
        (s::RECORDS, counters.records),
        (s::APPENDED, counters.bytes),
        (s::LOST, counters.lost),
        (s::FLUSHES, counters.flushes),
        (s::BARRIERS, counters.barriers),
        (s::READS, counters.reads),
        (s::ROLLS, counters.rolls),
        (s::ROLLS_WAITED, counters.rolls_waited),
        (s::ENTERS, counters.enters),
        (s::OPERATIONS, counters.submitted),
        (s::WITHOUT_RING, counters.without_ring),
        (s::SHARDS_GONE, counters.shards_gone),
        (s::DESCRIPTORS, counters.descriptors),
        (s::DESCRIPTORS_MAX, counters.descriptors_max),
        (s::HEADS_LET_GO, counters.heads_let_go),
        (s::DESCRIPTORS_REFUSED, counters.descriptors_refused),
    ] {
        series.set(value, &[]);
    }
}

fn writes(status: &strandline::WriteStatus) {
    s::WRITTEN.set(status.journal_bytes, &["journal"]);
    s::WRITTEN.set(status.direct_bytes, &["direct"]);
    s::WRITTEN.set(status.write_back_bytes, &["write_back"]);
    s::WRITTEN.set(status.spill_bytes, &["spill"]);
    for route in [WriteRoute::Journal, WriteRoute::Direct, WriteRoute::Spill] {
        s::WRITE_ROUTE.set(u64::from(status.route == route), &[route.name()]);
    }
}

fn reclaiming(status: &strandline::ReclaimStatus) {
    s::PENDING_BYTES.set(status.pending_bytes, &[]);
    s::PENDING_AGE.set_f64(status.pending_age_ms as f64 / 1e3, &[]);
    s::APPEND_LIMIT.set(status.append_limit.unwrap_or(0), &[]);
    s::APPEND_DELAY.set(status.append_delay_ms / 1_000, &[]);
}

fn budget(status: &strandline::BudgetStatus) {
    s::USUAL_LATENCY.set_f64(status.usual_latency_us as f64 / 1e6, &[]);
    s::SURPLUS.set_f64(status.surplus, &[]);
    status.exceeded_seconds.iter().for_each(|(work, seconds)| s::BUDGET_EXCEEDED.set(*seconds, &[work]));
}

fn files(counters: &Counters) {
    let removal = &counters.removal;
    for (series, value) in [
        (s::SPARE_FILES, counters.spare_files),
        (s::SPARE_BYTES, counters.spare_bytes),
        (s::SPARED, counters.spared),
        (s::REUSED, counters.reused),
        (s::REMOVED, removal.files),
        (s::REMOVED_BYTES, removal.bytes),
        (s::REMOVALS_FAILED, removal.failures),
        (s::TO_REMOVE, removal.waiting),
        (s::REMOVAL_RATE, removal.rate),
        (s::HELD_BACK, removal.held_back),
        (s::SCRUBBED, counters.scrub.bytes),
        (s::DAMAGED, counters.scrub.damaged),
    ] {
        series.set(value, &[]);
    }
}

fn disk_space(pressure: &Pressure) {
    s::FREE.set(pressure.free, &[]);
    s::SIZE.set(pressure.total, &[]);
    s::FREE_SOFT.set(pressure.marks.soft, &[]);
    s::FREE_HARD.set(pressure.marks.hard, &[]);
    s::STAGE.set(pressure.stage as u64, &[]);
}
