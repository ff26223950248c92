//! Produce: batches go into the store as they were sent, and are answered when they are as safe as the producer asked for.

use super::{Unreadable, Waiting};
use crate::broker::Broker;
use crate::errors;
use crate::frame::Frame;
use crate::internal;
use crate::produce_rules::ProduceRules;
use crate::producers::{End, Numbered, Verdict, kept};
use crate::record::{BatchHeader, HEADER_BYTES, RecordError, batch};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use std::time::Duration;
use strandline::batch::BatchLimits;
use strandline::{AppendError, Appending, Batch, Codec, ForeignBatch, Level, Log, MultiAppend, Offset, Overloaded};
use tokio::task::JoinHandle;

/// How long is waited before a store that has too much in hand is asked again.
const ROOM_WAIT: Duration = Duration::from_millis(1);

/// The broker does not refuse what the store would take.
const LIMITS: BatchLimits = BatchLimits { records_max: u32::MAX, bytes_max: u32::MAX };

/// What the answer for one partition holds until it is given, about, in bytes.
const WAITING_BYTES: usize = 128;

/// Converted batches are handed over at this size, since conversion can make them larger than their request.
const GROUP_BYTES_MAX: usize = 1 << 20;

/// What is said of a batch that is not stored.
type Refused = (ResponseError, String);

/// What becomes of the batch for one partition.
enum Taken {
    /// A batch with a sequence number. Its outcome is recorded even if nobody waits for the response any more.
    Handed(JoinHandle<PartitionProduceResponse>),
    /// A batch without one.
    Appending(LocalBoxFuture<'static, PartitionProduceResponse>),
    /// The store refused it at once.
    Answered(Box<PartitionProduceResponse>),
    /// A duplicate of the batch at this offset, to be acknowledged at this level.
    Stored(Log, Offset, Level),
    Refused(Refused),
}

/// A valid batch that is ready for the store.
struct Ready {
    log: Log,
    batch: Batch,
    numbered: Option<Numbered>,
}

/// Hands all batches of a request over, in their order, and waits for room where the store has none. The answer comes later.
pub(super) async fn take(broker: &Arc<Broker>, frame: Frame) -> Waiting {
    let request: ProduceRequest = match frame.decode() {
        Ok(request) => request,
        Err(_) => return Waiting { answering: Box::pin(async { Err(Unreadable) }), bytes: 0 },
    };
    // The batches go into the store: nothing of them, and nothing that is a part of the same memory, is held until the answer.
    let frame = Frame { body: Bytes::new(), ..frame };
    let mut bytes = 0;
    let acks = request.acks;
    let level = match acks {
        0 => Ok(Level::Accepted),
        1 => Ok(Level::Written),
        -1 => Ok(Level::Durable),
        _ => Err((ResponseError::InvalidRequiredAcks, format!("acks = {acks}: set 0, 1 or all"))),
    };
    let (mut topics, mut taken) = (Vec::with_capacity(request.topic_data.len()), Vec::new());
    let (mut group, mut group_bytes, mut sent) = (Vec::new(), 0, Vec::new());
    for topic in request.topic_data {
        let mut partitions = Vec::with_capacity(topic.partition_data.len());
        for data in topic.partition_data {
            let records = data.records.unwrap_or_default();
            sent.push((topic.name.clone(), records.clone()));
            let ready = match &level {
                Ok(_) => prepare(broker, &topic.name, data.index, records, frame.version).await,
                Err(refused) => Err(refused.clone()),
            };
            group_bytes += ready.as_ref().map_or(0, |ready| ready.batch.payload().len());
            group.push(ready);
            partitions.push(data.index);
            if group_bytes >= GROUP_BYTES_MAX {
                group_bytes = 0;
                taken
                    .extend(hand_over_all(broker, std::mem::take(&mut group), level.clone().unwrap_or_default()).await);
            }
        }
        let name = topic.name.to_string();
        bytes += name.len() + partitions.len() * WAITING_BYTES;
        topics.push((name, partitions));
    }
    taken.extend(hand_over_all(broker, group, level.unwrap_or_default()).await);
    for ((topic, records), taken) in sent.into_iter().zip(&mut taken) {
        if let Taken::Answered(response) = taken {
            super::record_errors::add(broker, &topic, records, response).await;
        }
    }
    let mut taken = taken.into_iter();
    let answering = Box::pin(async move {
        let mut responses = Vec::with_capacity(topics.len());
        for (name, partitions) in topics {
            let mut answers = Vec::with_capacity(partitions.len());
            for (index, taken) in partitions.into_iter().zip(&mut taken) {
                answers.push(answer(taken).await.with_index(index));
            }
            let name = StrBytes::from_string(name).into();
            responses.push(TopicProduceResponse::default().with_name(name).with_partition_responses(answers));
        }
        // Closing the connection is the only way to tell such a producer.
        if acks == 0
            && responses.iter().flat_map(|topic| &topic.partition_responses).any(|answer| answer.error_code != 0)
        {
            return Err(Unreadable);
        }
        let response = ProduceResponse::default().with_responses(responses);
        let answer = if acks == 0 { None } else { frame.answer(&response) };
        Ok(answer.unwrap_or_default().into())
    });
    Waiting { answering, bytes }
}

async fn prepare(
    broker: &Arc<Broker>,
    topic: &str,
    partition: i32,
    records: Bytes,
    version: i16,
) -> Result<Ready, Refused> {
    let unknown = || (ResponseError::UnknownTopicOrPartition, format!("the topic has no partition {partition}"));
    let log = broker.topics.partition(topic, partition).ok_or_else(unknown)?;
    broker.old_data.note_produced(records.len());
    internal::refuse(topic)?;
    let header = BatchHeader::check(&records).map_err(refusal)?;
    if header.producer >= 0 && header.sequence < 0 {
        let text = format!("producer {} sent the negative sequence number {}", header.producer, header.sequence);
        return Err((ResponseError::InvalidRecord, text));
    }
    if header.codec == Codec::Zstd && version < 7 {
        return Err((ResponseError::UnsupportedCompressionType, "zstd needs Produce version 7".to_owned()));
    }
    let batch = stored(broker, records, header, ProduceRules::of(&broker.store, &log.id().topic)).await?;
    let numbered = (header.producer >= 0).then_some(Numbered {
        producer: header.producer,
        epoch: header.epoch,
        sequence: header.sequence,
        records: header.records,
    });
    Ok(Ready { log, batch, numbered })
}

/// Gives batches to the store in one call. Those that have to wait, for capacity or for a search, follow one by one.
async fn hand_over_all(broker: &Arc<Broker>, group: Vec<Result<Ready, Refused>>, level: Level) -> Vec<Taken> {
    let (mut targets, mut batches) = (Vec::with_capacity(group.len()), Vec::with_capacity(group.len()));
    for ready in group {
        let (target, batch) = match ready {
            Ok(Ready { log, batch, numbered }) => (Ok((log, numbered, append_time_ms(&batch))), Some(batch)),
            Err(refused) => (Err(refused), None),
        };
        targets.push(target);
        batches.push(batch);
    }
    // Nothing is awaited from the first verdict until every submitted batch is being settled.
    let (mut appends, mut verdicts) = (MultiAppend::with_capacity(targets.len()), Vec::with_capacity(targets.len()));
    for (target, batch) in targets.iter().zip(&mut batches) {
        let (Ok((log, numbered, _)), Some(ready)) = (target, batch.take()) else {
            verdicts.push(None);
            continue;
        };
        let verdict = numbered.map(|numbered| broker.producers.judge(log.id(), position(log), numbered));
        match verdict {
            None => appends.push(log, ready, level),
            Some(Verdict::Take(refusals)) => appends.push_in_order(log, ready, level, refusals),
            Some(Verdict::InDoubt) => {
                *batch = Some(ready);
                break;
            }
            Some(_) => {}
        }
        verdicts.push(verdict);
    }
    let (mut submitted, mut verdicts) = (appends.submit().collect::<Vec<_>>().into_iter(), verdicts.into_iter());
    let outcomes: Vec<Result<Taken, Box<Ready>>> = targets
        .into_iter()
        .zip(batches)
        .map(|(target, batch)| {
            let verdict = verdicts.next().flatten();
            let (log, numbered, stamp) = match target {
                Ok(target) => target,
                Err(why) => return Ok(Taken::Answered(Box::new(refused(why)))),
            };
            if let Some(batch) = batch {
                return Err(Box::new(Ready { log, batch, numbered }));
            }
            if let Some(Err(taken)) = verdict.map(|verdict| follow_verdict(&log, level, verdict)) {
                return Ok(taken);
            }
            let result = submitted.next().expect("a result for each submitted batch");
            track(broker, (log, numbered, stamp), result)
        })
        .collect();
    let mut all = Vec::with_capacity(outcomes.len());
    for outcome in outcomes {
        all.push(match outcome {
            Ok(taken) => taken,
            Err(ready) => hand_over(broker, *ready, level).await,
        });
    }
    all
}

fn append_time_ms(batch: &Batch) -> i64 {
    batch::append_time_ms(batch.payload()).unwrap_or(-1)
}

/// A log's end and its count of refusals. The count is read first: a batch that a later search misses may be there.
fn position(log: &Log) -> (Offset, u64) {
    let refusals = log.refusals();
    let end = log.bounds().end;
    // A restart reads the batches that saved producer state does not cover, and must not need the bucket for that.
    log.eviction().hold_from(end);
    (end, refusals)
}

/// Follows a submitted batch, or returns one for which the store had no capacity.
fn track(
    broker: &Arc<Broker>,
    (log, numbered, stamp): (Log, Option<Numbered>, i64),
    submitted: Result<Appending, Overloaded>,
) -> Result<Taken, Box<Ready>> {
    match submitted {
        Ok(appending) => {
            let mut settling = Box::pin(settle(broker.clone(), log, appending, numbered, stamp));
            // Before the producer's next batch is judged: behind one that was refused it is out of order.
            Ok(match (&mut settling).now_or_never() {
                Some(answer) => Taken::Answered(Box::new(answer)),
                None if numbered.is_none() => Taken::Appending(settling),
                None => Taken::Handed(tokio_uring::spawn(settling)),
            })
        }
        Err(Overloaded { batch, .. }) => {
            // The connection may break while this waits, and nobody would say that the batch was not stored.
            if let Some(numbered) = numbered {
                broker.producers.end(log.id(), numbered, End::Refused);
            }
            Err(Box::new(Ready { log, batch, numbered }))
        }
    }
}

/// Gives a batch to the store, when it comes next and there is room. Meanwhile nothing more is read from the producer.
async fn hand_over(broker: &Arc<Broker>, mut ready: Ready, level: Level) -> Taken {
    loop {
        let Ready { log, batch, numbered } = ready;
        let stamp = append_time_ms(&batch);
        let submitted = match numbered {
            None => log.append_with(batch, level),
            Some(numbered) => match judged(broker, &log, level, numbered).await {
                Ok(refusals) => log.append_in_order(batch, level, refusals),
                Err(taken) => return taken,
            },
        };
        match track(broker, (log, numbered, stamp), submitted) {
            Ok(taken) => return taken,
            Err(returned) => ready = *returned,
        }
        tokio::time::sleep(ROOM_WAIT).await;
    }
}

/// Behind how many refusals a numbered batch is stored that comes next; or what is said of one that does not.
async fn judged(broker: &Arc<Broker>, log: &Log, level: Level, numbered: Numbered) -> Result<u64, Taken> {
    let (end, refusals) = position(log);
    let verdict = match broker.producers.judge(log.id(), (end, refusals), numbered) {
        Verdict::InDoubt => {
            let looking = log.clone();
            match broker.aside(move |broker| kept::look(&broker.producers, &looking)).await {
                Some(Ok(())) => broker.producers.looked(log.id(), refusals, numbered),
                _ => Verdict::InDoubt,
            }
        }
        verdict => verdict,
    };
    follow_verdict(log, level, verdict)
}

fn follow_verdict(log: &Log, level: Level, verdict: Verdict) -> Result<u64, Taken> {
    let (error, text) = match verdict {
        Verdict::Take(refusals) => return Ok(refusals),
        Verdict::Stored(offset) => return Err(Taken::Stored(log.clone(), offset, level)),
        Verdict::Underway => (ResponseError::RequestTimedOut, "an earlier attempt is still in flight; retry"),
        Verdict::InDoubt => {
            (ResponseError::RequestTimedOut, "cannot determine whether an earlier failed write stored the batch; retry")
        }
        // Clients that hear of a gap begin to count anew, and what is stored already is stored again.
        Verdict::TooEarly => (ResponseError::RequestTimedOut, "an earlier batch must complete first; retry in order"),
        Verdict::OutOfOrder => {
            (ResponseError::OutOfOrderSequenceNumber, "not the next sequence number, nor an exact duplicate")
        }
        Verdict::OldEpoch => (ResponseError::InvalidProducerEpoch, "the producer is fenced by a newer epoch"),
    };
    Err(Taken::Refused((error, text.to_owned())))
}

/// Sees a batch to its end. Its producer may ask for it by another connection: what became of it is kept though this one has broken.
async fn settle(
    broker: Arc<Broker>,
    log: Log,
    appending: Appending,
    numbered: Option<Numbered>,
    append_time_ms: i64,
) -> PartitionProduceResponse {
    let receipt = appending.await;
    if let Some(numbered) = numbered {
        let end = match &receipt {
            Ok(receipt) => End::Stored(receipt.first),
            Err(AppendError::Failed { .. }) => End::Failed,
            Err(_) => End::Refused,
        };
        broker.producers.end(log.id(), numbered, end);
    }
    match receipt {
        Ok(receipt) => stored_at(&log, receipt.first).with_log_append_time_ms(append_time_ms),
        Err(error) => {
            if matches!(error, AppendError::Deleted { .. }) {
                // Somebody else did it, by another way, and may have made it again.
                let topic = log.id().topic.clone();
                let find =
                    move |broker: &Broker| topic.as_readable().map(|name| broker.topics.find(&topic, name).is_ok());
                broker.aside_alone(find).await;
            }
            refused((errors::of_append(&error), error.to_string()))
        }
    }
}

/// The batch as the store takes it.
async fn stored(
    broker: &Arc<Broker>,
    records: Bytes,
    header: BatchHeader,
    rules: ProduceRules,
) -> Result<Batch, Refused> {
    let (sent_bytes, codec) = (records.len(), rules.codec.unwrap_or(header.codec));
    let convert = move || crate::record::normalize(&records, &header, codec, rules.append_time_ms);
    let (payload, seen) = match (header.codec, codec) {
        (Codec::None, Codec::None) => convert(),
        _ => broker.aside_unpacking(move |_| convert()).await.unwrap_or(Err(RecordError::Records)),
    }
    .map_err(refusal)?;
    let (header, bytes) = (BatchHeader::read(&payload).map_err(refusal)?, sent_bytes.max(payload.len()));
    if bytes > rules.bytes_max {
        return Err((
            ResponseError::MessageTooLarge,
            format!("a batch of {bytes} bytes exceeds max.message.bytes = {}", rules.bytes_max),
        ));
    }
    let foreign = ForeignBatch {
        payload,
        codec: header.codec,
        records: header.records.unsigned_abs(),
        client_time_max_ms: Some(header.time_max_ms).filter(|time_ms| *time_ms >= 0),
        has_keyless: seen.keyless,
        has_tombstones: seen.tombstones,
        ..ForeignBatch::default()
    };
    Batch::foreign(foreign, LIMITS).map_err(|error| (ResponseError::InvalidRecord, error.to_string()))
}

fn refusal(error: RecordError) -> Refused {
    let code = match error {
        // No batch, or several. Clients would retry CORRUPT_MESSAGE in vain.
        RecordError::Length { stated, given } if given == 0 || given >= stated + HEADER_BYTES as u64 => {
            ResponseError::InvalidRecord
        }
        RecordError::Checksum | RecordError::Length { .. } => ResponseError::CorruptMessage,
        RecordError::Magic { .. } => ResponseError::UnsupportedForMessageFormat,
        RecordError::Codec { .. } => ResponseError::UnsupportedCompressionType,
        RecordError::Count { .. } | RecordError::Records | RecordError::Transaction => ResponseError::InvalidRecord,
    };
    (code, error.to_string())
}

async fn answer(taken: Taken) -> PartitionProduceResponse {
    match taken {
        Taken::Answered(answer) => *answer,
        Taken::Appending(settling) => settling.await,
        Taken::Stored(log, offset, level) => {
            if level == Level::Durable && log.latest() <= offset && !log.flush().await.is_ok_and(|end| end > offset) {
                return refused((ResponseError::RequestTimedOut, "the batch is not durable yet; retry".to_owned()));
            }
            let read = log
                .read_with(offset, strandline::ReadOptions { bytes: 1, past_durable: true })
                .await
                .unwrap_or_default();
            let original = read.batches.first().filter(|batch| batch.first() == offset);
            stored_at(&log, offset).with_log_append_time_ms(
                original.and_then(|batch| batch::append_time_ms(batch.payload())).unwrap_or(-1),
            )
        }
        Taken::Refused(why) => refused(why),
        Taken::Handed(settling) => settling.await.unwrap_or_else(|_| {
            let text = "the batch may or may not have been stored; see the broker log";
            refused((ResponseError::UnknownServerError, text.to_owned()))
        }),
    }
}

fn stored_at(log: &Log, offset: Offset) -> PartitionProduceResponse {
    PartitionProduceResponse::default().with_log_start_offset(log.earliest().0 as i64).with_base_offset(offset.0 as i64)
}

fn refused((error, text): Refused) -> PartitionProduceResponse {
    PartitionProduceResponse::default()
        .with_log_append_time_ms(-1)
        .with_base_offset(-1)
        .with_log_start_offset(-1)
        .with_error_code(error.code())
        .with_error_message(Some(StrBytes::from_string(text)))
}
