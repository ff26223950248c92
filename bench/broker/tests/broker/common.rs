//! An in-process broker for tests, and helpers for common requests.

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, CreateTopicsRequest, FetchRequest, ProduceRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use strandline::{Config, Store};
use strandline_broker::broker::{self, Broker, BrokerOptions};
use strandline_broker::limits::{GroupLimits, Limits};
use strandline_broker::net::{self, Listener};
use strandline_broker::runtime::LocalRuntime;
use strandline_broker::users::Users;
use strandline_testkit::kafka::Client;

/// A broker that runs until it is dropped.
pub(crate) struct Running {
    pub address: SocketAddr,
    pub store: Arc<Store>,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// How long a client waits for a response before its test fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(45);

/// Longer than [`TIMEOUT`]. Use it for a timeout that must not be what ends a test's wait.
pub(crate) const NEVER: Duration = Duration::from_secs(600);

const SEGMENT_BYTES: u64 = 4 << 20;

/// A store configuration with small segments.
pub(crate) fn config(root: &Path) -> Config {
    Config { segment_bytes: SEGMENT_BYTES, ..broker::configured(Config::new(root)) }
}

pub(crate) fn start(root: &Path) -> Running {
    start_with(root, Limits::default())
}

pub(crate) fn start_with(root: &Path, limits: Limits) -> Running {
    start_secured(root, limits, None, None)
}

/// Starts a broker with optional TLS and users. `users` is the text of a users file.
pub(crate) fn start_secured(
    root: &Path,
    limits: Limits,
    users: Option<&str>,
    tls: Option<Arc<rustls::ServerConfig>>,
) -> Running {
    start_configured(config(root), limits, users, tls)
}

pub(crate) fn start_configured(
    config: impl Into<strandline::Config>,
    limits: Limits,
    users: Option<&str>,
    tls: Option<Arc<rustls::ServerConfig>>,
) -> Running {
    serve(config.into(), limits, GroupLimits::default(), users, tls)
}

pub(crate) fn start_with_groups_max(root: &Path, groups_max: usize) -> Running {
    let mut groups = GroupLimits::default();
    groups.groups_max = groups_max;
    serve(config(root), Limits::default(), groups, None, None)
}

fn serve(
    config: Config,
    limits: Limits,
    groups: GroupLimits,
    users: Option<&str>,
    tls: Option<Arc<rustls::ServerConfig>>,
) -> Running {
    let store = Arc::new(Store::open(config).expect("a store"));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let options = BrokerOptions {
        advertised: address.into(),
        creates_topics: true,
        partitions: 1,
        segment_bytes: SEGMENT_BYTES,
        backstop_max_age_ms: None,
        directory: "here".to_owned(),
        users: users.map(|users| Arc::new(Users::parse(users.as_bytes()).expect("users"))),
    };
    let broker = Broker::new(store.clone(), limits, options).expect("a broker");
    let broker = Arc::new(broker.with_group_limits(groups).with_network_threads(2));
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let thread = std::thread::spawn(move || {
        let listeners = vec![(Listener { listener, tls }, address.into())];
        LocalRuntime::new().expect("a runtime").block_on(net::serve(broker, listeners, async { drop(stopped.await) }));
    });
    Running { address, store, stop: Some(stop), thread: Some(thread) }
}

impl Running {
    pub(crate) fn client(&self) -> Client {
        let client = Client::connect(self.address).expect("a connection");
        client.stream.set_read_timeout(Some(TIMEOUT)).expect("set");
        client
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.stop.take());
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(std::thread::panicking() || matches!(ended, Some(Ok(()))), "the broker panicked");
    }
}

pub(crate) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(crate) fn name(name: &str) -> TopicName {
    text(name).into()
}

/// Creates a topic, and returns the error code.
pub(crate) fn create<S: Read + Write>(
    client: &mut Client<S>,
    topic: &str,
    partitions: i32,
    configs: &[(&str, &str)],
) -> i16 {
    client.request(5, &create_request(topic, partitions, configs)).expect("a response").topics[0].error_code
}

pub(crate) fn create_request(topic: &str, partitions: i32, configs: &[(&str, &str)]) -> CreateTopicsRequest {
    let config = |(name, value): &(&str, &str)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    };
    let wanted = CreatableTopic::default()
        .with_name(name(topic))
        .with_num_partitions(partitions)
        .with_replication_factor(1)
        .with_configs(configs.iter().map(config).collect());
    CreateTopicsRequest::default().with_topics(vec![wanted])
}

/// The versions that the broker advertises for each API.
pub(crate) fn versions(client: &mut Client) -> impl Fn(ApiKey) -> RangeInclusive<i16> + use<> {
    let supported = client.request(3, &ApiVersionsRequest::default()).expect("a response").api_keys;
    move |key| {
        supported
            .iter()
            .find(|of| of.api_key == key as i16)
            .map(|of| strandline_broker::shape::versions(key).map_or(of.min_version, |(from, _)| from)..=of.max_version)
            .expect("a supported API")
    }
}

pub(crate) fn produce_request(topic: &str, acks: i16, batch: Vec<u8>) -> ProduceRequest {
    let data = PartitionProduceData::default().with_records(Some(batch.into()));
    let topic = TopicProduceData::default().with_name(name(topic)).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(acks).with_timeout_ms(5_000).with_topic_data(vec![topic])
}

pub(crate) fn produce<S: Read + Write>(
    client: &mut Client<S>,
    topic: &str,
    batch: Vec<u8>,
) -> PartitionProduceResponse {
    let response = client.request(9, &produce_request(topic, -1, batch)).expect("a response");
    response.responses[0].partition_responses[0].clone()
}

/// A request for partition 0 from offset `from`.
pub(crate) fn fetch_request(topic: &str, from: i64, wait_ms: i32, min_bytes: i32) -> FetchRequest {
    let partition = FetchPartition::default().with_fetch_offset(from).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(name(topic)).with_partitions(vec![partition]);
    FetchRequest::default()
        .with_max_wait_ms(wait_ms)
        .with_min_bytes(min_bytes)
        .with_max_bytes(1 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}

pub(crate) fn fetch<S: Read + Write>(client: &mut Client<S>, topic: &str, from: i64) -> PartitionData {
    let response = client.request(11, &fetch_request(topic, from, 0, 0)).expect("a response");
    response.responses[0].partitions[0].clone()
}

/// Sends a frame of 256 bytes too slowly. Returns whether the peer closed the connection before the end.
pub(crate) fn is_cut_off_when_dripping(stream: &mut impl Write) -> bool {
    stream.write_all(&[0, 0, 1, 0]).expect("sent");
    (0..250).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        stream.write_all(&[0]).is_err()
    })
}
