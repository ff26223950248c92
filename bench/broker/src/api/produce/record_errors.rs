//! Names the records for which a batch was rejected, in the `record_errors` of a Produce response.

use crate::broker::Broker;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_response::{BatchIndexAndErrorMessage, PartitionProduceResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use strandline::Topic;
use strandline_kafka::layout::UNPACKED_BYTES_MAX;
use strandline_kafka::{BatchHeader, Entries, HEADER_BYTES, codec};

/// Keeps the response small when every record of a large batch is invalid.
const RECORD_ERRORS_MAX: usize = 100;

/// Adds the record errors to an `INVALID_RECORD` response. Other responses are left alone.
pub(super) async fn add(broker: &Arc<Broker>, topic: &str, batch: Bytes, response: &mut PartitionProduceResponse) {
    if response.error_code == ResponseError::InvalidRecord.code() {
        let needs_keys =
            Topic::new(topic).is_ok_and(|topic| broker.node.stored_settings(&topic).effective.cleanup.value.compacts());
        response.record_errors =
            broker.run_decompression(move |_| find(&batch, needs_keys)).await.flatten().unwrap_or_default();
    }
}

/// Returns `None` if the batch as a whole is invalid.
fn find(batch: &[u8], needs_keys: bool) -> Option<Vec<BatchIndexAndErrorMessage>> {
    let header = BatchHeader::check(batch).ok()?;
    let records = codec::unpack(header.codec, batch.get(HEADER_BYTES..)?, UNPACKED_BYTES_MAX)?;
    let mut errors = Vec::new();
    for (index, entry) in (0..header.records).zip(Entries::new(&records, header.records, header.base_time_ms)) {
        let message = match &entry {
            None => "the record is malformed",
            Some((entry, _)) if entry.delta != index.unsigned_abs() => {
                "the record's offset delta is not its index in the batch"
            }
            Some((entry, _)) if needs_keys && entry.key.is_none() => {
                "the topic is compacted, so the record needs a key"
            }
            Some(_) => continue,
        };
        let message = Some(StrBytes::from_static_str(message));
        errors
            .push(BatchIndexAndErrorMessage::default().with_batch_index(index).with_batch_index_error_message(message));
        if entry.is_none() || errors.len() == RECORD_ERRORS_MAX {
            break;
        }
    }
    Some(errors)
}
