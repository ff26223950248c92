//! Handles DescribeLogDirs, which reports the size of each partition on each drive.

use crate::broker::Broker;
use crate::errors;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use strandline::{Inventory, LogInfo};

pub(super) async fn handle(
    broker: &Arc<Broker>,
    request: DescribeLogDirsRequest,
    version: i16,
) -> DescribeLogDirsResponse {
    let inventories = broker.run_blocking(|broker| broker.node.on_each_drive(|drive| Ok(drive.inventory()?))).await;
    let results = broker.node.drives().into_iter().zip(inventories.into_iter().flatten()).map(|(drive, inventory)| {
        let uses_drive_paths = broker.node.home().can_go_offline();
        let path = if uses_drive_paths { drive.path.display().to_string() } else { broker.options.directory.clone() };
        let mut result = DescribeLogDirsResult::default().with_log_dir(StrBytes::from_string(path));
        match inventory {
            Ok(inventory) => result.topics = describe_topics(&inventory, &request),
            Err(error) => result.error_code = errors::of_node(error).0.code(),
        }
        if version >= 4 && drive.total_bytes > 0 {
            result.total_bytes = drive.total_bytes as i64;
            result.usable_bytes = drive.free_bytes as i64;
        }
        result
    });
    DescribeLogDirsResponse::default().with_results(results.collect())
}

fn describe_topics(inventory: &Inventory, request: &DescribeLogDirsRequest) -> Vec<DescribeLogDirsTopic> {
    let partition = |log: &LogInfo| {
        DescribeLogDirsPartition::default().with_partition_index(log.id.partition.get() as i32).with_partition_size(
            log.segments.iter().filter(|segment| !segment.is_remote()).map(|segment| segment.byte_size as i64).sum(),
        )
    };
    let topics = inventory.iter().filter_map(|(topic, logs)| {
        let name = topic.as_readable()?;
        // A null list selects all topics.
        let requested = match &request.topics {
            None => None,
            Some(topics) => Some(&topics.iter().find(|topic| &**topic.topic == name)?.partitions),
        };
        let is_requested =
            |log: &&LogInfo| requested.is_none_or(|requested| requested.contains(&(log.id.partition.get() as i32)));
        let partitions = logs.iter().filter(is_requested).map(partition).collect();
        Some(
            DescribeLogDirsTopic::default()
                .with_name(StrBytes::from_string(name.to_owned()).into())
                .with_partitions(partitions),
        )
    });
    topics.collect()
}
