//! Responds to unsupported requests with an error, so that the client neither hangs nor loses its connection.

use crate::frame::Frame;
use bytes::BytesMut;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{self, ApiKey, ElectLeadersResponse};
use kafka_protocol::protocol::StrBytes;

/// Encodes the error in the request's response type. If that type is unknown, the body is only the error code.
pub(super) fn handle(frame: &Frame) -> BytesMut {
    let is_known = frame.api().is_some_and(|key| {
        let versions = key.valid_versions();
        (0..=versions.max).contains(&frame.version)
    });
    // SASL is handled before the session starts.
    let is_sasl = is_known && matches!(frame.api(), Some(ApiKey::SaslHandshake | ApiKey::SaslAuthenticate));
    let error = if is_sasl { ResponseError::IllegalSaslState } else { ResponseError::UnsupportedVersion }.code();
    let text = || {
        Some(StrBytes::from_string(match frame.api() {
            Some(key) if !is_sasl => format!("this broker does not support {key:?}"),
            _ => "this connection is already authenticated, or the broker has no users".to_owned(),
        }))
    };
    // A client that ignores ApiVersions sends version 0. Where Kafka has dropped that, the response did not change.
    let version = frame.api().map_or(0, |key| frame.version.max(key.valid_versions().min));
    // Maps each request to a response type that has a top-level error code, and possibly a message.
    macro_rules! error_response {
        ($($request:ident: $response:ident $(. $with_message:ident)?),* $(,)?) => {
            match frame.api().filter(|_| is_known) {
                $(Some(ApiKey::$request) => frame.respond_in(&messages::$response::default().with_error_code(error)$(.$with_message(text()))?, version),)*
                Some(key) => itemized(frame, key, version, text()),
                _ => None,
            }
        };
    }
    let encoded = error_response!(
        AddOffsetsToTxn: AddOffsetsToTxnResponse,
        AlterPartitionReassignments: AlterPartitionReassignmentsResponse.with_error_message,
        ConsumerGroupHeartbeat: ConsumerGroupHeartbeatResponse.with_error_message,
        CreateDelegationToken: CreateDelegationTokenResponse,
        DescribeAcls: DescribeAclsResponse.with_error_message,
        DescribeClientQuotas: DescribeClientQuotasResponse.with_error_message,
        DescribeDelegationToken: DescribeDelegationTokenResponse,
        DescribeUserScramCredentials: DescribeUserScramCredentialsResponse.with_error_message,

        EndTxn: EndTxnResponse,
        ExpireDelegationToken: ExpireDelegationTokenResponse,
        ListPartitionReassignments: ListPartitionReassignmentsResponse.with_error_message,
        ListTransactions: ListTransactionsResponse,
        RenewDelegationToken: RenewDelegationTokenResponse,
        SaslAuthenticate: SaslAuthenticateResponse.with_error_message,
        SaslHandshake: SaslHandshakeResponse,
    );
    encoded.unwrap_or_else(|| frame.error(error))
}

/// For responses that have an error only for each item. The request is not read, so they get one item.
fn itemized(frame: &Frame, key: ApiKey, version: i16, text: Option<StrBytes>) -> Option<BytesMut> {
    let error = ResponseError::UnsupportedVersion.code();
    macro_rules! refused {
        ($item:ty) => {
            vec![<$item>::default().with_error_code(error).with_error_message(text)]
        };
    }
    match key {
        ApiKey::CreateAcls => {
            let results = refused!(messages::create_acls_response::AclCreationResult);
            frame.respond_in(&messages::CreateAclsResponse::default().with_results(results), version)
        }
        ApiKey::DeleteAcls => {
            let results = refused!(messages::delete_acls_response::DeleteAclsFilterResult);
            frame.respond_in(&messages::DeleteAclsResponse::default().with_filter_results(results), version)
        }
        ApiKey::AlterClientQuotas => {
            let results = refused!(messages::alter_client_quotas_response::EntryData);
            frame.respond(&messages::AlterClientQuotasResponse::default().with_entries(results))
        }
        ApiKey::AlterUserScramCredentials => {
            let results = refused!(messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult);
            frame.respond(&messages::AlterUserScramCredentialsResponse::default().with_results(results))
        }
        ApiKey::ElectLeaders => {
            let results = refused!(messages::elect_leaders_response::PartitionResult);
            let topic =
                messages::elect_leaders_response::ReplicaElectionResult::default().with_partition_result(results);
            frame.respond(
                &ElectLeadersResponse::default()
                    .with_error_code(if version > 0 { error } else { 0 })
                    .with_replica_election_results(vec![topic]),
            )
        }
        ApiKey::AddPartitionsToTxn if version < 4 => {
            use messages::add_partitions_to_txn_response::{
                AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
            };
            let topic = AddPartitionsToTxnTopicResult::default().with_results_by_partition(vec![
                AddPartitionsToTxnPartitionResult::default().with_partition_error_code(error),
            ]);
            frame.respond(
                &messages::AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(vec![topic]),
            )
        }
        ApiKey::TxnOffsetCommit => {
            use messages::txn_offset_commit_response::{
                TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
            };
            let topic = TxnOffsetCommitResponseTopic::default()
                .with_partitions(vec![TxnOffsetCommitResponsePartition::default().with_error_code(error)]);
            frame.respond(&messages::TxnOffsetCommitResponse::default().with_topics(vec![topic]))
        }
        _ => None,
    }
}
