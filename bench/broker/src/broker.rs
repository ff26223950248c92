//! Broker state and configuration.

use crate::groups::{Groups, Starts};
use crate::limits::{GroupLimits, Limits};
use crate::memory::Memory;
use crate::old_data::OldData;
use crate::producers::{ProducerIds, RefusedBatches};
use crate::settings;
use crate::topics::Topics;
use crate::users::Users;
use crate::{produce_rules, producer_state};
use antidote::Mutex;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use strandline::{Config, SharedFieldRule, SharedLayout, Store};
use strandline_kafka::layout::KafkaLayout;
use strandline_ops::service::ConsumerLag;
use strandline_sweeper::node::{Node, NodeError, Rolling, TopicLimits};
use tokio::sync::Semaphore;

/// The address advertised to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertised {
    /// Host name or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

/// The string is not an address that a client can connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a HOST:PORT that clients can reach, such as broker.example:9092 or [fd00::1]:9092")]
pub struct NoAddress;

impl From<SocketAddr> for Advertised {
    fn from(address: SocketAddr) -> Advertised {
        Advertised { host: address.ip().to_string(), port: address.port() }
    }
}

impl FromStr for Advertised {
    type Err = NoAddress;

    fn from_str(text: &str) -> Result<Advertised, NoAddress> {
        let (host, port) = text.rsplit_once(':').ok_or(NoAddress)?;
        let port = port.parse().ok().filter(|port| *port > 0).ok_or(NoAddress)?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = match bare {
            Some(bare) => bare.parse::<Ipv6Addr>().map_err(|_| NoAddress)?.to_string(),
            None => host.to_owned(),
        };
        let is_wildcard = host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified());
        let is_name =
            !host.is_empty() && host.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter));
        if is_wildcard || !(is_name || bare.is_some()) { Err(NoAddress) } else { Ok(Advertised { host, port }) }
    }
}

/// Broker options other than [`Limits`].
#[derive(Clone, Debug)]
pub struct BrokerOptions {
    /// The address advertised to clients.
    pub advertised: Advertised,
    /// Whether a Metadata request may create a missing topic.
    pub creates_topics: bool,
    /// Default number of partitions per topic.
    pub partitions: i32,
    /// Default segment size in bytes.
    pub segment_bytes: u64,
    /// The sweeper's maximum age for topics bound to an undefined policy, in milliseconds.
    pub backstop_max_age_ms: Option<u64>,
    /// The path reported by DescribeLogDirs.
    pub directory: String,
    /// SASL/PLAIN users. `None` disables authentication.
    pub users: Option<Arc<Users>>,
}

/// Thread-safe state shared by all request handlers.
#[derive(Debug)]
pub struct Broker {
    pub(crate) node: Node,
    pub(crate) cluster_id: String,
    pub(crate) refused: RefusedBatches,
    pub(crate) topics: Topics,
    pub(crate) producer_ids: ProducerIds,
    pub(crate) groups: Groups,
    pub(crate) starts: Starts,
    pub(crate) applications: Arc<crate::profile::Applications>,
    /// Memory for requests. Requests, Fetch responses and other responses have separate pools, so that clients that do
    /// not read their responses block no producer, and consumers block no other response.
    pub(crate) memory: Memory,
    /// For Produce requests above the usual size, so that a client that sends one slowly blocks no ordinary request.
    pub(crate) large_memory: Memory,
    pub(crate) fetch_memory: Memory,
    pub(crate) response_memory: Memory,
    pub(crate) session_memory: Memory,
    /// For one oversized request at a time, so that such requests block only each other.
    pub(crate) oversized_memory: Memory,
    /// For large requests other than Produce, which hold it until their response is ready.
    pub(crate) waiting_memory: Memory,
    /// Limits the concurrent fetches that read from the bucket.
    pub(crate) downloads: Semaphore,
    pub(crate) old_data: OldData,
    pub(crate) fairness: crate::fairness::Fairness,
    /// Bytes of records in Fetch responses.
    pub(crate) bytes_out: AtomicU64,
    decompressions: Arc<Semaphore>,
    pub(crate) limits: Limits,
    pub(crate) options: BrokerOptions,
    pub(crate) network_threads: usize,
    /// Makes reading and changing a policy one step, and keeps waiting changes off the blocking threads.
    changing: Arc<tokio::sync::Mutex<()>>,
    refreshing: Arc<tokio::sync::Mutex<()>>,
    /// The current users, initially those of `options`.
    users: Mutex<Option<Arc<Users>>>,
}

/// The limit on concurrent decompressions. Each may need
/// [`UNPACKED_BYTES_MAX`](strandline_kafka::layout::UNPACKED_BYTES_MAX).
const DECOMPRESSIONS_MAX: usize = 4;

/// This broker's node ID.
pub(crate) const NODE: i32 = 0;

/// The cluster ID of a node whose ID has no checksum. Clients must not see it change.
const FIXED_CLUSTER_ID: &str = "strandline";

/// The store's topics could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot open the store's topics: {0}")]
pub struct NoTopics(String);

/// Adds the Kafka batch layout and the policy fields of topic configs to a store configuration.
#[must_use]
pub fn configured(mut config: Config) -> Config {
    config.layout = Some(SharedLayout(Arc::new(KafkaLayout)));
    for field in settings::HOST_FIELDS.into_iter().chain(crate::inert_configs::FIELDS).map(str::to_owned) {
        if !config.host_fields.contains(&field) && config.host_fields.len() < strandline::policy::HOST_FIELDS_MAX {
            config.host_fields.push(field);
        }
    }
    let raised = Config { batch_bytes_max: crate::produce_rules::KAFKA_MESSAGE_BYTES, ..config.clone() };
    if config.batch_bytes_max == Config::new("").batch_bytes_max && raised.clone().check().is_ok() {
        config = produce_rules::with_large_commits(raised);
    }
    if config.batch_records_max == Config::new("").batch_records_max {
        config.batch_records_max = 1 << 24; // Kafka limits only the bytes.
    }
    let defaults = config.clone();
    let rule = move |field: &str, value: &str| settings::check_field(&defaults, field, value);
    config.field_rule = Some(SharedFieldRule(Arc::new(rule)));
    config
}

fn topic_limits(limits: &Limits, groups: GroupLimits) -> TopicLimits {
    let mut topics = TopicLimits::default();
    topics.topics = Some(limits.topics_max);
    topics.partitions = Some(limits.partitions_max.max(0).unsigned_abs());
    topics.groups = Some(groups.groups_max);
    topics.kafka_names = true;
    topics
}

impl Broker {
    /// Opens every log of the store and restores producer state and committed offsets.
    ///
    /// # Errors
    /// [`NoTopics`].
    pub fn new(store: Arc<Store>, limits: Limits, options: BrokerOptions) -> Result<Broker, NoTopics> {
        store.policies().set_default_retention(Rolling::Kafka.apply(store.policies().default_retention()));
        let node = Node::attach(store, None);

        Broker::on_node(node, limits, options, Node::with_maintenance).map_err(|error| NoTopics(error.to_string()))
    }

    /// Serves a node that was opened with [`configured`] and [`Rolling::Kafka`]. `start` starts its background work,
    /// once the producer state is restored, so that no batch that the restore needs is evicted.
    ///
    /// # Errors
    /// The topics cannot be opened, or `start` fails.
    pub fn on_node(
        node: Node,
        limits: Limits,
        options: BrokerOptions,
        start: impl FnOnce(Node) -> Result<Node, NodeError>,
    ) -> Result<Broker, NodeError> {
        node.set_limits(topic_limits(&limits, GroupLimits::default()));
        crate::shape::raise_elements_limit(node.store().config().logs_max);
        node.protect_internal_topics()?;
        node.recover();
        let topics = Topics::default();
        topics.refresh(&node)?;
        // An offline drive's producer state is restored later, on its first idempotent batch.
        let restored = producer_state::restore(&node, topics.writable());
        if !node.home().can_go_offline() {
            restored?;
        }
        let groups = Groups::new(limits.memory_bytes_max / 4);
        groups.restore(&node);
        let starts = Starts::default();
        groups.for_each_member(|member, assignment| starts.expect(&node, |log| topics.has(log), member, assignment));
        let eighths = |count: usize| Memory::new(limits.memory_bytes_max / 8 * count);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Broker {
            network_threads: cores.saturating_sub(node.store().config().shards * node.all_drives().len()).max(1),
            cluster_id: Some(node.id())
                .filter(|id| id.is_checksummed())
                .map_or(FIXED_CLUSTER_ID.to_owned(), |id| id.to_string()),
            refused: RefusedBatches::default(),
            node: start(node)?,
            topics,
            producer_ids: ProducerIds::default(),
            groups,
            starts,
            applications: Arc::default(),
            memory: eighths(4),
            large_memory: eighths(2),
            fetch_memory: eighths(3),
            response_memory: eighths(1),
            session_memory: eighths(2),
            oversized_memory: Memory::new(1),
            waiting_memory: eighths(2),
            downloads: Semaphore::new((limits.memory_bytes_max / 4 / limits.fetch_bytes_max.max(1)).clamp(1, 1_024)),
            fairness: Default::default(),
            old_data: OldData::new(limits.old_bytes_per_second),
            bytes_out: AtomicU64::new(0),
            decompressions: Arc::new(Semaphore::new(DECOMPRESSIONS_MAX)),
            changing: Arc::default(),
            refreshing: Arc::default(),
            users: Mutex::new(options.users.clone()),
            limits,
            options,
        })
    }

    /// Sets how many threads serve connections. By default there is one for each core that has no shard.
    #[must_use]
    pub fn with_network_threads(self, threads: usize) -> Broker {
        Broker { network_threads: threads.max(1), ..self }
    }

    /// Replaces the default limits on consumer groups.
    #[must_use]
    pub fn with_group_limits(mut self, limits: GroupLimits) -> Broker {
        self.node.set_limits(topic_limits(&self.limits, limits));
        self.groups.limits = limits;
        self
    }

    /// The node that it serves.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        self.node.store()
    }

    /// The pool that a response's memory came from.
    pub(crate) fn memory_of(&self, held: &tokio::sync::OwnedSemaphorePermit) -> &Memory {
        if self.fetch_memory.owns(held) { &self.fetch_memory } else { &self.response_memory }
    }

    /// Picks up topic changes that were made through any interface.
    pub(crate) async fn refresh(self: &Arc<Self>) {
        if !self.topics.listing().catalog.is_current(&self.node)
            && let guard = self.refreshing.clone().lock_owned().await
            && let Some(Err(error)) = self.run_holding(guard, |broker| broker.topics.refresh(&broker.node)).await
        {
            tracing::debug!(%error, "cannot list the topics");
        }
    }

    /// Saves the groups that have changed. A failure costs them a rebalance after the next restart.
    pub(crate) async fn save_groups(self: &Arc<Self>) {
        let mut guard = self.groups.saved.clone().lock_owned().await;
        if self.groups.has_unsaved() {
            self.run_blocking(move |broker| broker.groups.save(&broker.node, &mut guard)).await;
        }
    }

    /// Replaces the users for new connections, if the broker was started with any.
    pub fn set_users(&self, users: Arc<Users>) {
        if let Some(current) = &mut *self.users.lock() {
            *current = users;
        }
    }

    pub(crate) fn users(&self) -> Option<Arc<Users>> {
        self.users.lock().clone()
    }

    /// The lag of every committed offset.
    #[must_use]
    pub fn consumer_lags(&self) -> Vec<ConsumerLag> {
        self.node.group_offsets().iter().map(ConsumerLag::from).collect()
    }

    /// Runs `work` on the blocking thread pool.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Broker) -> T + Send + 'static,
    ) -> Option<T> {
        let broker = self.clone();
        tokio::task::spawn_blocking(move || work(&broker)).await.ok()
    }

    /// Like `run_blocking`, for changes to topics. They run one at a time, even if the caller is cancelled.
    pub(crate) async fn run_serialized<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Broker) -> T + Send + 'static,
    ) -> Option<T> {
        let guard = self.changing.clone().lock_owned().await;
        self.run_holding(guard, work).await
    }

    /// Like `run_blocking`, for decompression, with limited concurrency.
    pub(crate) async fn run_decompression<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Broker) -> T + Send + 'static,
    ) -> Option<T> {
        let permit = self.decompressions.clone().acquire_owned().await.ok()?;
        self.run_holding(permit, work).await
    }

    /// Like `run_blocking`, and holds `guard` until the work is done.
    async fn run_holding<T: Send + 'static>(
        self: &Arc<Self>,
        guard: impl Send + 'static,
        work: impl FnOnce(&Broker) -> T + Send + 'static,
    ) -> Option<T> {
        let work = move |broker: &Broker| {
            let done = work(broker);
            drop(guard);
            done
        };
        self.run_blocking(work).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_address_needs_a_reachable_host_and_port() {
        let read = |text: &str| text.parse().map(|Advertised { host, port }| (host, port));
        assert_eq!(read("broker.example:9092"), Ok(("broker.example".to_owned(), 9092)));
        assert_eq!(read("10.0.0.1:1"), Ok(("10.0.0.1".to_owned(), 1)));
        assert_eq!(read("[fd00::1]:9092"), Ok(("fd00::1".to_owned(), 9092)));
        for text in [
            "broker",
            "broker:",
            ":9092",
            "broker:0",
            "broker:65536",
            "fd00::1:9092",
            "[x]:1",
            "a b:1",
            "0.0.0.0:1",
            "[::]:1",
        ] {
            assert_eq!(read(text), Err(NoAddress), "{text}");
        }
    }
}
