//! Turns a producer's batch into one for the store.

use crate::broker::Broker;
use crate::errors::Refused;
use crate::produce_rules::ProduceRules;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use std::sync::Arc;
use strandline::batch::BatchLimits;
use strandline::{Batch, Codec, ForeignBatch, Log};
use strandline_kafka::{BatchHeader, Entries, HEADER_BYTES, RecordError};

/// The store applies its own limits.
const LIMITS: BatchLimits = BatchLimits { records_max: u32::MAX, bytes_max: u32::MAX };

pub(super) struct Validated {
    pub batch: Batch,
    pub header: BatchHeader,
    pub has_keyless: bool,
    /// The bytes that the network thread has decompressed or now holds for this batch.
    pub cost: usize,
}

pub(super) async fn validate(
    broker: &Arc<Broker>,
    log: &Log,
    sent: &Bytes,
    rules: ProduceRules,
    version: i16,
) -> Result<Validated, Refused> {
    let header = BatchHeader::check(sent).map_err(refusal)?;
    if header.producer >= 0 && header.sequence < 0 {
        let text = format!("producer {} sent the negative sequence number {}", header.producer, header.sequence);
        return Err((ResponseError::InvalidRecord, text));
    }
    if header.codec == Codec::Zstd && version < 7 {
        return Err((ResponseError::UnsupportedCompressionType, "zstd needs Produce version 7".to_owned()));
    }
    // Reject a batch that no commit could hold before copying it.
    let config = broker.store().config();
    check_size(
        sent.len(),
        rules.bytes_max.or((sent.len() > config.commit_bytes_max as usize).then_some(config.batch_bytes_max as usize)),
    )?;
    let codec = rules.codec.unwrap_or(header.codec);
    let mut inspected = Ok(0);
    let inspect = |records: &[u8]| inspected = check_timestamps(records, &header, rules).map(|()| records.len());
    let buffer = log.buffer_for(sent.len());
    let mut start = buffer.len();
    let (buffer, seen) = match (codec == header.codec)
        .then(|| strandline_kafka::normalize_small(sent, &header, rules.append_time_ms, buffer, inspect))
        .flatten()
    {
        Some(normalized) => normalized,
        None => {
            start = 0;
            let sent = sent.clone();
            let convert = broker.run_decompression(move |_| {
                if let Some((_, records)) = rules.timestamps.and_then(|_| strandline_kafka::decompress(&sent)) {
                    check_timestamps(&records, &header, rules)?;
                }
                strandline_kafka::normalize(&sent, &header, codec, rules.append_time_ms).map_err(refusal)
            });
            Box::pin(convert).await.unwrap_or(Err(refusal(RecordError::Records)))?
        }
    };
    let payload = &buffer[start..];
    let cost = inspected?.max(payload.len());
    check_size(payload.len(), rules.bytes_max)?;
    let header = BatchHeader::read(payload).map_err(refusal)?;
    let foreign = ForeignBatch {
        payload: buffer,
        codec,
        records: header.records.unsigned_abs(),
        client_time_max_ms: Some(header.time_max_ms).filter(|time_ms| *time_ms >= 0),
        has_keyless: seen.keyless,
        has_tombstones: seen.tombstones,
        ..ForeignBatch::default()
    };
    let batch = Batch::foreign_from(start, foreign, LIMITS)
        .map_err(|error| (ResponseError::InvalidRecord, error.to_string()))?;
    Ok(Validated { batch, header, has_keyless: seen.keyless, cost })
}

fn check_size(bytes: usize, limit: Option<usize>) -> Result<(), Refused> {
    let Some(limit) = limit.filter(|limit| bytes > *limit) else { return Ok(()) };
    let text = format!("a batch of {bytes} bytes exceeds max.message.bytes = {limit}");
    crate::limits::report("max.message.bytes", &text);
    Err((ResponseError::MessageTooLarge, text))
}

fn check_timestamps(records: &[u8], header: &BatchHeader, rules: ProduceRules) -> Result<(), Refused> {
    let Some((earliest, latest)) = rules.timestamps else { return Ok(()) };
    let mut times =
        Entries::new(records, header.records, header.base_time_ms).flatten().map(|(entry, _)| entry.time_ms);
    let Some(time_ms) = times.find(|time_ms| *time_ms != -1 && !(earliest..=latest).contains(time_ms)) else {
        return Ok(());
    };
    let side = if time_ms > latest { "after" } else { "before" };
    Err((
        ResponseError::InvalidTimestamp,
        format!("timestamp {time_ms} is further from the broker's time than message.timestamp.{side}.max.ms allows"),
    ))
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
