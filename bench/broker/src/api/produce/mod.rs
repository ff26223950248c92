//! Handles Produce. A connection's buffered requests are validated, submitted together, and acknowledged in order.

mod outcome;
mod record_errors;
mod submit;
mod validate;

use super::{PendingRequest, Response};
use crate::broker::Broker;
use crate::errors::Refused;
use crate::frame::Frame;
use crate::internal;
use crate::partition::Partition;
use crate::produce_rules::ProduceRules;
use crate::producers::BatchId;
use crate::shape::Malformed;
use crate::topics::ServedTopic;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::TopicProduceData;
use kafka_protocol::messages::produce_response::TopicProduceResponse;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::StrBytes;
use outcome::Outcome;
use std::collections::VecDeque;
use std::sync::Arc;
use strandline::{Batch, Level};
use strandline_kafka::BatchHeader;
use submit::{Target, submit_all};
use uuid::Uuid;
use validate::{Validated, validate};

/// The approximate memory of one partition's pending response.
const WAITING_BYTES: usize = 128;

/// Once the queued batches cost this many bytes, they are submitted and the task yields to other connections.
/// Decompression can make that cost exceed the request's size.
const TURN_BYTES: usize = 1 << 20;

/// The outcomes of one request, by topic and partition.
type Outcomes = Vec<(String, Uuid, Vec<(i32, Outcome)>)>;

/// The first version that names topics by ID.
const BY_ID: i16 = 13;

/// Submits all batches to the store, and returns the pending responses, which hold no reference to the frames.
pub(crate) async fn dispatch(broker: &Arc<Broker>, frames: Vec<Frame>) -> Vec<PendingRequest> {
    broker.fairness.admit(frames.iter().map(|frame| frame.body.len()).sum()).await;
    let mut requests = Vec::from_iter(frames.iter().map_while(|frame| frame.decode::<ProduceRequest>().ok()));
    for topic in
        requests.iter_mut().flat_map(|request| &mut request.topic_data).filter(|topic| !topic.topic_id.is_nil())
    {
        let mut name = broker.topics.name_of(topic.topic_id);
        if name.is_none() {
            broker.refresh().await;
            name = broker.topics.name_of(topic.topic_id).or_else(|| broker.topics.name_of_deleted(topic.topic_id));
        }
        topic.name = StrBytes::from_string(name.unwrap_or_default()).into();
    }
    let count = requests.iter().flat_map(|request| &request.topic_data).map(|topic| topic.partition_data.len()).sum();
    let mut turn = Turn { broker, queue: VecDeque::with_capacity(count), outcomes: Vec::with_capacity(count), cost: 0 };
    for (request, frame) in requests.iter().zip(&frames) {
        broker.old_data.note_produced(frame.body.len());
        for topic in &request.topic_data {
            turn.add_topic(topic, request.acks, frame.version).await;
        }
    }
    submit_all(broker, &mut turn.queue, &mut turn.outcomes).await;

    let is_malformed = requests.len() < frames.len();
    let mut outcomes = turn.outcomes.into_iter();
    let mut responses = Vec::with_capacity(frames.len());
    for (request, frame) in requests.into_iter().zip(frames) {
        let mut topics = Outcomes::with_capacity(request.topic_data.len());
        for topic in request.topic_data {
            let mut partitions = Vec::with_capacity(topic.partition_data.len());
            for (data, mut outcome) in topic.partition_data.into_iter().zip(&mut outcomes) {
                if let Outcome::Known(response) = &mut outcome {
                    record_errors::add(broker, &topic.name, data.records.unwrap_or_default(), response).await;
                }
                partitions.push((data.index, outcome));
            }
            topics.push((topic.name.to_string(), topic.topic_id, partitions));
        }
        let bytes = topics.iter().map(|(name, _, partitions)| name.len() + partitions.len() * WAITING_BYTES).sum();
        responses.push(PendingRequest {
            response: Box::pin(respond(Frame { body: Bytes::new(), ..frame }, request.acks, topics)),
            bytes,
        });
    }
    if is_malformed {
        responses.push(PendingRequest { response: Box::pin(async { Err(Malformed) }), bytes: 0 });
    }
    responses
}

/// The batches of a connection's buffered requests, which are queued until they are submitted together.
struct Turn<'a> {
    broker: &'a Arc<Broker>,
    queue: VecDeque<(Target, Batch)>,
    /// One for each batch so far.
    outcomes: Vec<Outcome>,
    /// The total cost of the queued batches, in bytes.
    cost: usize,
}

impl Turn<'_> {
    async fn add_topic(&mut self, topic: &TopicProduceData, acks: i16, version: i16) {
        let broker = self.broker;
        let listing = broker.topics.listing();
        let (mut served, is_current) =
            (listing.topics.get(&**topic.name).cloned(), listing.catalog.is_current(&broker.node));
        let is_known = |index| {
            served
                .as_ref()
                .and_then(|served| served.partitions.get(&index))
                .is_some_and(|partition| partition.log.is_open() && partition.log.is_available())
        };
        if !is_current && !topic.partition_data.iter().all(|data| is_known(data.index)) {
            broker.refresh().await;
            served = broker.topics.get(&topic.name);
        }
        let level = match &served {
            _ if version < BY_ID => level(acks),
            Some(served) if served.id() == topic.topic_id => level(acks),
            _ => Err((ResponseError::UnknownTopicId, "no topic has this ID".to_owned())),
        };
        let level = level.and_then(|level| internal::refuse(&topic.name).map(|()| level));
        // If the catalog is stale, read this topic's settings directly instead of waiting for a new one.
        let latest = |served: &ServedTopic| {
            ProduceRules::of(&broker.node.stored_settings(&served.entry.settings.policy.topic), broker.store().config())
        };
        let rules = served.as_ref().map(|served| if is_current { served.rules } else { latest(served) });
        let rules = rules.map(|rules| rules.at(|| broker.store().now().wall_ms as i64));
        for data in &topic.partition_data {
            // By name, since a producer continues its sequence on a topic that is created again.
            let name = (topic.name.as_bytes(), data.index);
            let queued = async {
                let level = level.clone()?;
                let unknown =
                    || (ResponseError::UnknownTopicOrPartition, format!("the topic has no partition {}", data.index));
                let (partition, rules) = served
                    .as_ref()
                    .and_then(|served| served.partitions.get(&data.index))
                    .zip(rules)
                    .ok_or_else(unknown)?;
                let validated =
                    validate(broker, &partition.log, data.records.as_ref().unwrap_or(&Bytes::new()), rules, version)
                        .await?;
                check_ready(broker, partition, validated.header.producer >= 0)?;
                let batch = batch_id(&validated.header);
                if let Some(batch) = batch.filter(|_| served.as_ref().is_some_and(|served| served.is_successor))
                    && !partition.sequencer().producers.knows(batch)
                {
                    Box::pin(self.inherit_refusal(&topic.name, data.index, partition, batch)).await?;
                }
                let predecessor = batch.and_then(|batch| broker.refused.take(name, batch));
                self.enqueue(partition, validated, predecessor, level, rules);
                Ok(Outcome::Queued)
            };
            let queued: Result<_, Refused> = queued.await;
            if queued.as_ref().is_err_and(|(error, _)| error.is_retriable())
                && let Some(batch) = data.records.as_ref().and_then(|bytes| batch_id(&BatchHeader::read(bytes).ok()?))
            {
                broker.refused.add(name, batch);
            }
            let outcome = queued.unwrap_or_else(Outcome::refused);
            self.outcomes.push(outcome);
            if self.cost >= TURN_BYTES {
                self.cost = 0;
                submit_all(broker, &mut self.queue, &mut self.outcomes).await;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Finds an earlier batch of this one's producer that a deleted topic of the same name has refused.
    async fn inherit_refusal(
        &mut self,
        topic: &str,
        index: i32,
        partition: &Partition,
        batch: BatchId,
    ) -> Result<(), Refused> {
        submit_all(self.broker, &mut self.queue, &mut self.outcomes).await;
        if partition.sequencer().producers.knows(batch) {
            return Ok(());
        }
        let deleted = self.broker.topics.deleted_partitions(topic, index);
        let Some(last) = deleted.iter().find(|old| old.lock().producers.knows(batch)) else { return Ok(()) };
        let producers = &mut last.lock().producers;
        if producers.has_in_flight(batch) {
            return Err((
                ResponseError::RequestTimedOut,
                "an earlier batch must complete first; retry in order".to_owned(),
            ));
        }
        if let Some(failed) = producers.first_failed(batch) {
            self.broker.refused.add((topic.as_bytes(), index), failed);
        }
        Ok(())
    }

    fn enqueue(
        &mut self,
        partition: &Arc<Partition>,
        Validated { batch, header, has_keyless, cost }: Validated,
        predecessor: Option<BatchId>,
        level: Level,
        rules: ProduceRules,
    ) {
        let config = self.broker.store().config();
        let exceeds_limit = batch.payload().len() > config.batch_bytes_max as usize;
        let is_irregular =
            exceeds_limit || batch.record_count() > config.batch_records_max || (has_keyless && rules.needs_keys);
        let target = Target {
            slot: self.outcomes.len(),
            partition: partition.clone(),
            level,
            batch_id: batch_id(&header),
            predecessor,
            append_time_ms: rules.append_time_ms.unwrap_or(-1),
            is_large: exceeds_limit && rules.bytes_max.is_some(),
            may_be_rejected: header.producer >= 0 && is_irregular,
            searched: None,
        };
        // A batch that may be rejected needs a submission of its own, so yield after 64 of them at most.
        self.cost += if target.may_be_rejected { cost.max(TURN_BYTES / 64) } else { cost };
        self.queue.push_back((target, batch));
    }
}

fn batch_id(&BatchHeader { producer, epoch, sequence, records, .. }: &BatchHeader) -> Option<BatchId> {
    (producer >= 0).then_some(BatchId { producer, epoch, sequence, records })
}

/// Refuses a partition whose drive is offline. If it was offline at startup, its producer state is restored first.
fn check_ready(broker: &Arc<Broker>, partition: &Arc<Partition>, is_idempotent: bool) -> Result<(), Refused> {
    let has_producer_state =
        move |partition: &Partition| !is_idempotent || partition.is_restored.load(std::sync::atomic::Ordering::Acquire);
    if partition.log.is_available() && !has_producer_state(partition) {
        let partition = partition.clone();
        let restore = move |broker: &Broker| {
            (!has_producer_state(&partition))
                .then(|| crate::producer_state::restore(&broker.node, broker.topics.writable()))
        };
        // The restore continues in the background, so it delays no other partition.
        futures_util::FutureExt::now_or_never(broker.run_serialized(restore));
    }
    let is_ready = partition.log.is_available() && has_producer_state(partition);
    is_ready
        .then_some(())
        .ok_or_else(|| (ResponseError::KafkaStorageError, "the partition's drive is offline".to_owned()))
}

fn level(acks: i16) -> Result<Level, Refused> {
    match acks {
        0 => Ok(Level::Accepted),
        1 => Ok(Level::Written),
        -1 => Ok(Level::Durable),
        _ => Err((ResponseError::InvalidRequiredAcks, format!("acks = {acks}: set 0, 1 or all"))),
    }
}

async fn respond(frame: Frame, acks: i16, topics: Outcomes) -> Result<Response, Malformed> {
    let mut response = ProduceResponse::default();
    for (name, id, outcomes) in topics {
        let mut partitions = Vec::with_capacity(outcomes.len());
        for (index, outcome) in outcomes {
            partitions.push(outcome.response().await.with_index(index));
        }
        response.responses.push(
            TopicProduceResponse::default()
                .with_name(StrBytes::from_string(name).into())
                .with_topic_id(id)
                .with_partition_responses(partitions),
        );
    }
    if acks != 0 {
        return Ok(frame.respond(&response).unwrap_or_default().into());
    }
    // With `acks=0`, closing the connection is the only way to report an error.
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    if partitions.any(|partition| partition.error_code != 0) { Err(Malformed) } else { Ok(Response::default()) }
}
