//! DescribeLogDirs: how much there is of each partition, in the only directory.

use crate::broker::Broker;
use crate::errors;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use strandline::{Inventory, LogInfo};

pub(super) async fn answer(
    broker: &Arc<Broker>,
    request: DescribeLogDirsRequest,
    version: i16,
) -> DescribeLogDirsResponse {
    let inventory = broker.aside(|broker| broker.node.inventory()).await;
    let directory = StrBytes::from_string(broker.manners.directory.clone());
    let mut result = DescribeLogDirsResult::default().with_log_dir(directory);
    match inventory {
        Some(Ok(inventory)) => result.topics = told(&inventory, &request),
        Some(Err(error)) => result.error_code = errors::of_verb(&error).code(),
        None => result.error_code = kafka_protocol::ResponseError::UnknownServerError.code(),
    }
    let pressure = broker.store().pressure();
    // It is looked at while segments are made; before that nobody knows.
    if version >= 4 && pressure.total > 0 {
        (result.total_bytes, result.usable_bytes) = (pressure.total as i64, pressure.free as i64);
    }
    DescribeLogDirsResponse::default().with_results(vec![result])
}

fn told(inventory: &Inventory, request: &DescribeLogDirsRequest) -> Vec<DescribeLogDirsTopic> {
    let partition = |log: &LogInfo| {
        DescribeLogDirsPartition::default().with_partition_index(log.id.range.get() as i32).with_partition_size(
            log.segments.iter().filter(|segment| !segment.is_remote()).map(|segment| segment.byte_size as i64).sum(),
        )
    };
    let topics = inventory.iter().filter_map(|(topic, logs)| {
        let name = topic.as_readable()?;
        // Without a list all are wanted.
        let wanted = match &request.topics {
            None => None,
            Some(topics) => Some(&topics.iter().find(|topic| &**topic.topic == name)?.partitions),
        };
        let is_wanted = |log: &&LogInfo| wanted.is_none_or(|wanted| wanted.contains(&(log.id.range.get() as i32)));
        let partitions = logs.iter().filter(is_wanted).map(partition).collect();
        Some(
            DescribeLogDirsTopic::default()
                .with_name(StrBytes::from_string(name.to_owned()).into())
                .with_partitions(partitions),
        )
    });
    topics.collect()
}
