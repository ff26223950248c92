//! Dispatches Kafka requests. Each supported API has its own module.

mod alter_configs;
mod create_partitions;
mod create_topics;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod fetch;
mod find_coordinator;
mod heartbeat;
mod init_producer;
mod join_group;
mod leader_epoch;
mod leave_group;
mod list_groups;
mod list_offsets;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod produce;
mod sync_group;
mod unsupported;
pub(crate) mod versions;

pub(crate) use fetch::read_again;
pub(crate) use produce::dispatch as dispatch_produces;

use crate::broker::{Advertised, Broker};
use crate::frame::Frame;
use crate::limits::SMALL_BYTES;
use crate::memory::{self, Reservation};
use crate::output::Output;
use crate::profile::{Profile, Role};
use crate::shape::Malformed;
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

/// An encoded response and its memory reservation. It is empty if the request gets no response.
#[derive(Debug, Default)]
pub(crate) struct Response {
    pub(crate) frame: Output,
    pub(crate) held: Reservation,
    /// Whether it holds old data, which is rate-limited.
    pub(crate) is_old: bool,
}

impl From<BytesMut> for Response {
    fn from(frame: BytesMut) -> Response {
        Response { frame: frame.into(), held: None, is_old: false }
    }
}

/// A future response. An error closes the connection, as for a malformed request.
pub(crate) type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response, Malformed>>>>;

/// A request that is waiting for its response.
pub(crate) struct PendingRequest {
    pub(crate) response: ResponseFuture,
    /// The memory that the request holds until then.
    pub(crate) bytes: usize,
}

/// What the requests of one connection share.
#[derive(Default)]
pub(crate) struct Client {
    /// The client's name in the audit log.
    actor: Arc<str>,
    /// The listener's advertised address, if it overrides the broker's.
    advertised: Option<Arc<Advertised>>,
    fetcher: fetch::Fetcher,
    pub(crate) profile: Profile,
    /// Set when the client disconnects. This wakes no task, so the caller must poll the pending response again.
    disconnected: Rc<Cell<bool>>,
}

impl Client {
    pub(crate) fn new(
        actor: Arc<str>,
        advertised: Option<Arc<Advertised>>,
        profile: Profile,
        disconnected: Rc<Cell<bool>>,
    ) -> Client {
        Client { actor, advertised, fetcher: fetch::Fetcher::default(), profile, disconnected }
    }

    /// Abandons a waiting request once the client has disconnected. Its effects before the wait remain.
    async fn unless_disconnected(
        &self,
        response: impl Future<Output = Result<Response, Malformed>>,
    ) -> Result<Response, Malformed> {
        let mut response = std::pin::pin!(response);
        std::future::poll_fn(|context| match response.as_mut().poll(context) {
            Poll::Pending if self.disconnected.get() => Poll::Ready(Err(Malformed)),
            poll => poll,
        })
        .await
    }
}

/// Whether a request is for [`dispatch_produces`].
pub(crate) fn is_produce(frame: &Frame) -> bool {
    frame.key == ApiKey::Produce as i16 && versions::is_supported(frame)
}

/// Whether a later Produce must wait for this request's response. Requests that wait for other clients do not block it.
pub(crate) fn precedes_produce(frame: &Frame) -> bool {
    !is_produce(frame) && !matches!(frame.api(), Some(ApiKey::Fetch | ApiKey::JoinGroup | ApiKey::SyncGroup))
}

/// Accepts a request other than Produce. It runs once all earlier responses are ready.
pub(crate) fn dispatch(broker: &Arc<Broker>, frame: Frame, client: &Rc<Client>) -> PendingRequest {
    let is_supported = versions::is_supported(&frame);
    if !matches!(frame.api(), Some(ApiKey::ApiVersions | ApiKey::Metadata | ApiKey::InitProducerId)) && is_supported {
        client.profile.add_role(Role::Other);
    }
    if frame.api() == Some(ApiKey::ApiVersions) {
        client.profile.identify(&frame);
    }
    // Copy, since a slice would keep the whole read buffer alive.
    let body = if is_supported { Bytes::copy_from_slice(&frame.body) } else { Bytes::new() };
    let (bytes, frame) = (body.len() + frame.client.len(), Frame { body, ..frame });
    let (broker, client) = (broker.clone(), client.clone());
    if is_supported && frame.key == ApiKey::Fetch as i16 {
        let fetch = async move { client.unless_disconnected(client.fetcher.handle(&broker, &frame)).await };
        return PendingRequest { response: Box::pin(fetch), bytes };
    }
    if matches!(frame.api(), Some(ApiKey::JoinGroup | ApiKey::SyncGroup)) {
        let wait = async move { client.unless_disconnected(handle_with_memory(&broker, &frame, &client)).await };
        return PendingRequest { response: Box::pin(wait), bytes };
    }
    PendingRequest { response: Box::pin(async move { handle_with_memory(&broker, &frame, &client).await }), bytes }
}

/// Handles a request, and reserves memory if the response is large. If none is free, a read-only request drops its
/// response while it waits, and then runs again.
async fn handle_with_memory(broker: &Arc<Broker>, frame: &Frame, client: &Client) -> Result<Response, Malformed> {
    let first = handle(broker, frame, client).await?;
    let length = first.frame.len();
    let key = frame.api();

    if length <= SMALL_BYTES {
        return Ok(first);
    }
    if let Some(held) = broker.response_memory.take(length).now_or_never() {
        return Ok(Response { held, ..first });
    }
    if !key.is_some_and(is_read_only) {
        return Ok(Response { held: broker.response_memory.take(length).await, ..first });
    }
    drop(first);
    let held = broker.response_memory.take(length).await;
    let again = handle(broker, frame, client).await?;
    Ok(Response { held: memory::shrink(held, again.frame.len()), ..again })
}

/// Whether a request is safe to run twice.
fn is_read_only(key: ApiKey) -> bool {
    use ApiKey::{DescribeConfigs, DescribeGroups, DescribeLogDirs, ListGroups, ListOffsets, Metadata, OffsetFetch};
    matches!(
        key,
        Metadata | ListOffsets | DescribeConfigs | DescribeLogDirs | OffsetFetch | DescribeGroups | ListGroups
    )
}

async fn handle(broker: &Arc<Broker>, frame: &Frame, client: &Client) -> Result<Response, Malformed> {
    if frame.api().is_some_and(|key| matches!(key, ApiKey::ApiVersions)) {
        return Ok(versions::handle(frame, broker.options.users.is_some()).unwrap_or_default().into());
    }
    let Some(key) = frame.api().filter(|_| versions::is_supported(frame)) else {
        return Ok(unsupported::handle(frame).into());
    };
    let actor = &*client.actor;
    let advertised = client.advertised.as_deref().unwrap_or(&broker.options.advertised);
    if !matches!(
        key,
        ApiKey::Heartbeat | ApiKey::JoinGroup | ApiKey::SyncGroup | ApiKey::LeaveGroup | ApiKey::InitProducerId
    ) {
        broker.refresh().await;
    }
    let response = match key {
        ApiKey::Metadata => {
            let mut response = metadata::handle(broker, frame.decode()?, frame.version, actor, advertised).await;
            metadata::adapt(broker, &mut response, &client.profile, frame);
            frame.respond(&response)
        }
        ApiKey::CreateTopics => frame.respond(&create_topics::handle(broker, frame.decode()?, actor).await),
        ApiKey::OffsetForLeaderEpoch => frame.respond(&leader_epoch::handle(broker, frame.decode()?).await),
        ApiKey::ListOffsets => frame.respond(&list_offsets::handle(broker, frame.decode()?, frame.version).await),
        ApiKey::InitProducerId => frame.respond(&init_producer::handle(broker, &frame.decode()?)),
        ApiKey::DeleteTopics => frame.respond(&delete_topics::handle(broker, frame.decode()?, actor).await),
        ApiKey::CreatePartitions => frame.respond(&create_partitions::handle(broker, frame.decode()?, actor).await),
        ApiKey::DeleteRecords => frame.respond(&delete_records::handle(broker, frame.decode()?, actor).await),
        ApiKey::DescribeConfigs => frame.respond(&describe_configs::handle(broker, frame.decode()?).await),
        ApiKey::AlterConfigs => frame.respond(&alter_configs::handle(broker, frame.decode()?, actor).await),
        ApiKey::IncrementalAlterConfigs => {
            frame.respond(&alter_configs::handle_incremental(broker, frame.decode()?, actor).await)
        }
        ApiKey::DescribeLogDirs => {
            frame.respond(&describe_log_dirs::handle(broker, frame.decode()?, frame.version).await)
        }
        ApiKey::DescribeCluster => frame.respond(&describe_cluster::handle(broker, &frame.decode()?, advertised)),
        ApiKey::FindCoordinator => {
            frame.respond(&find_coordinator::handle(broker, frame.decode()?, frame.version, advertised).await)
        }
        ApiKey::JoinGroup => frame.respond(&join_group::handle(broker, frame.decode()?, frame, actor).await),
        ApiKey::SyncGroup => frame.respond(&sync_group::handle(broker, frame.decode()?, frame).await),
        ApiKey::Heartbeat => frame.respond(&heartbeat::handle(broker, &frame.decode()?)),
        ApiKey::LeaveGroup => frame.respond(&leave_group::handle(broker, frame.decode()?, frame.version)),
        ApiKey::OffsetCommit => frame.respond(&offset_commit::handle(broker, frame.decode()?).await),
        ApiKey::OffsetFetch => frame.respond(&offset_fetch::handle(broker, frame.decode()?, frame.version)),
        ApiKey::OffsetDelete => frame.respond(&offset_delete::handle(broker, frame.decode()?).await),
        ApiKey::ListGroups => frame.respond(&list_groups::handle(broker, &frame.decode()?)),
        ApiKey::DescribeGroups => frame.respond(&describe_groups::handle(broker, frame.decode()?)),
        ApiKey::DeleteGroups => frame.respond(&delete_groups::handle(broker, frame.decode()?).await),
        _ => None,
    };
    Ok(response.unwrap_or_else(|| unsupported::handle(frame)).into())
}

/// There are no ACLs, so every operation on a resource is allowed. Each bit is an ACL operation code.
const TOPIC_OPERATIONS: i32 = 0b1101_1111_1000;
const GROUP_OPERATIONS: i32 = 0b1_0100_1000;
const CLUSTER_OPERATIONS: i32 = 0b1_1111_1010_0000;

fn operations(is_requested: bool, allowed: i32) -> i32 {
    if is_requested { allowed } else { i32::MIN }
}

/// Looks up a partition and checks the request's leader epoch. An epoch of -1 skips the check.
fn partition_at_epoch(
    broker: &Broker,
    topic: &str,
    partition: i32,
    epoch: i32,
) -> Result<strandline::Log, ResponseError> {
    let log = broker.topics.log(topic, partition).ok_or(ResponseError::UnknownTopicOrPartition)?;
    let current = kafka_epoch(log.leader_epoch());
    match epoch {
        _ if !log.is_available() => Err(ResponseError::KafkaStorageError),
        _ if epoch == -1 || epoch == current => Ok(log),
        _ if epoch > current => Err(ResponseError::UnknownLeaderEpoch),
        _ => Err(ResponseError::FencedLeaderEpoch),
    }
}

fn kafka_epoch(epoch: u64) -> i32 {
    epoch.try_into().unwrap_or(i32::MAX)
}

/// The log's end, after flushing what `acks=1` has acknowledged: clients may already know those offsets.
async fn acknowledged_end(log: &strandline::Log) -> strandline::Offset {
    if log.bounds().written_end > log.latest() {
        log.unless_offline(log.flush()).await;
    }
    log.latest()
}

/// Removes duplicates, so that a request cannot inflate its response by naming one item many times.
fn deduplicate<T, K: Ord>(items: Vec<T>, name: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.into_iter().filter(|one| seen.insert(name(one))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::{BrokerOptions, configured};
    use crate::limits::Limits;
    use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
    use kafka_protocol::messages::{DescribeGroupsRequest, ProduceRequest};
    use kafka_protocol::protocol::{Request, StrBytes};
    use strandline::{Config, Store, Topic};
    use strandline_kafka::own;

    fn broker(root: &std::path::Path) -> Arc<Broker> {
        let config = Config { segment_bytes: 4 << 20, ..configured(Config::new(root)) };
        let options = BrokerOptions {
            advertised: std::net::SocketAddr::from(([127, 0, 0, 1], 9092)).into(),
            creates_topics: true,
            partitions: 1,
            segment_bytes: config.segment_bytes,
            backstop_max_age_ms: None,
            directory: String::new(),
            users: None,
        };
        let store = Arc::new(Store::open(config).expect("a store"));
        Arc::new(Broker::new(store, Limits::default(), options).expect("a broker"))
    }

    fn frame<R: Request>(request: &R, version: i16) -> Frame {
        let mut body = BytesMut::new();
        request.encode(&mut body, version).expect("a request");
        Frame { key: R::KEY, version, correlation: 1, client: String::new(), body: body.freeze() }
    }

    /// Topic names are slices of the frame, so keeping one would keep the whole frame alive.
    #[test]
    fn a_pending_produce_does_not_hold_its_frame() {
        let dir = tempfile::tempdir().expect("a directory");
        let broker = broker(dir.path());
        broker.store().create_topic(&Topic::new("t").expect("a valid name"), 1).expect("created");
        let batch = own::batch(0, [(None, None, Some(&b"value"[..]), &[][..])]);
        let data = PartitionProduceData::default().with_records(Some(batch.into()));
        let name = StrBytes::from_static_str("t").into();
        let topic = TopicProduceData::default().with_name(name).with_partition_data(vec![data]);
        let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
        let frame = frame(&request, 9);
        let sent = frame.body.clone();
        crate::runtime::LocalRuntime::new().expect("a runtime").block_on(async {
            let waiting = dispatch_produces(&broker, vec![frame]).await;
            assert!(sent.is_unique(), "the frame is still referenced");
            drop(waiting);
        });
    }

    /// Otherwise thousands of clients could each request megabytes and never read them.
    #[test]
    fn a_large_response_waits_for_memory() {
        let dir = tempfile::tempdir().expect("a directory");
        let broker = broker(dir.path());
        let groups = (0..3_000).map(|number| StrBytes::from_string(format!("{number:040}")).into()).collect();
        let frame = frame(&DescribeGroupsRequest::default().with_groups(groups), 5);
        crate::runtime::LocalRuntime::new().expect("a runtime").block_on(async {
            let all = broker.response_memory.take(usize::MAX).await;
            let mut waiting = dispatch(&broker, frame, &Rc::default());
            assert!((&mut waiting.response).now_or_never().is_none(), "all memory is held by others");
            drop(all);
            let response = waiting.response.await.expect("a response");
            assert!(response.frame.len() > SMALL_BYTES && response.held.is_some(), "{} bytes", response.frame.len());
        });
    }
}
