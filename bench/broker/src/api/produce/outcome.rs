//! The outcome of one batch, and its part of the Produce response.

use crate::errors::{self, Refused};
use crate::partition::Partition;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use strandline::{AppendError, Appending, Level, Log, Offset, ReadOptions, Receipt};
use strandline_kafka::batch;

pub(super) enum Outcome {
    Queued,
    /// The batch was submitted, with this append time or -1.
    Appending(Arc<Partition>, Appending, i64),
    /// The batch duplicates the one at this offset, and is to be acknowledged at this level.
    Duplicate(Arc<Partition>, Offset, Level),
    /// The response is ready.
    Known(Box<PartitionProduceResponse>),
}

impl Outcome {
    pub(crate) fn refused(why: Refused) -> Outcome {
        Outcome::Known(Box::new(refused(why)))
    }

    pub(crate) fn submitted(partition: Arc<Partition>, mut appending: Appending, append_time_ms: i64) -> Outcome {
        match appending.try_take() {
            Some(result) => Outcome::Known(Box::new(appended(&partition.log, result, append_time_ms))),
            None => Outcome::Appending(partition, appending, append_time_ms),
        }
    }

    pub(crate) async fn response(self) -> PartitionProduceResponse {
        match self {
            Outcome::Queued => unreachable!("all batches are submitted before any response"),
            Outcome::Known(response) => *response,
            Outcome::Appending(partition, appending, append_time_ms) => {
                appended(&partition.log, partition.log.outcome(appending).await, append_time_ms)
            }
            Outcome::Duplicate(partition, offset, level) => {
                let response = Box::pin(partition.log.unless_offline(duplicate(&partition.log, offset, level))).await;
                response.unwrap_or_else(|| appended(&partition.log, Err(AppendError::ShardGone), -1))
            }
        }
    }
}

fn appended(log: &Log, result: Result<Receipt, AppendError>, append_time_ms: i64) -> PartitionProduceResponse {
    match result {
        Ok(receipt) => stored_at(log, receipt.first).with_log_append_time_ms(append_time_ms),
        Err(error) => refused((errors::of_append(&error), error.to_string())),
    }
}

async fn duplicate(log: &Log, offset: Offset, level: Level) -> PartitionProduceResponse {
    if level == Level::Durable && log.latest() <= offset && !log.flush().await.is_ok_and(|end| end > offset) {
        return refused((ResponseError::RequestTimedOut, "the batch is not durable yet; retry".to_owned()));
    }
    let read = log.read_with(offset, ReadOptions { bytes: 1, past_durable: true }).await.unwrap_or_default();
    let original = read.batches.first().filter(|batch| batch.first() == offset);
    stored_at(log, offset)
        .with_log_append_time_ms(original.and_then(|batch| batch::append_time_ms(batch.payload())).unwrap_or(-1))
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
