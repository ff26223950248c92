//! Handles DescribeCluster. The cluster consists of this broker alone.

use crate::broker::{Advertised, Broker, NODE};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeClusterResponse;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::protocol::StrBytes;

pub(super) fn handle(
    broker: &Broker,
    request: &kafka_protocol::messages::DescribeClusterRequest,
    advertised: &Advertised,
) -> DescribeClusterResponse {
    // Endpoint type 1 is brokers, and 2 is controllers.
    if request.endpoint_type != 1 {
        let error = if request.endpoint_type == 2 {
            ResponseError::MismatchedEndpointType
        } else {
            ResponseError::UnsupportedEndpointType
        };
        let text = format!("endpoint type {} is not served here: use 1, for brokers", request.endpoint_type);
        return DescribeClusterResponse::default().with_error_code(error.code()).with_error_message(Some(text.into()));
    }
    let node = DescribeClusterBroker::default()
        .with_broker_id(NODE.into())
        .with_host(StrBytes::from_string(advertised.host.clone()))
        .with_port(advertised.port.into());
    DescribeClusterResponse::default()
        .with_cluster_id(broker.cluster_id.clone().into())
        .with_controller_id(NODE.into())
        .with_brokers(vec![node])
        .with_cluster_authorized_operations(super::operations(
            request.include_cluster_authorized_operations,
            super::CLUSTER_OPERATIONS,
        ))
}
