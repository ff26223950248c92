//! What is not taken: answered in the words of its request where an error has a place there, so that no client waits or loses its connection.

use crate::frame::Frame;
use bytes::BytesMut;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    AddOffsetsToTxnResponse, AlterPartitionReassignmentsResponse, ApiKey, ConsumerGroupHeartbeatResponse,
    CreateDelegationTokenResponse, DescribeAclsResponse, DescribeClientQuotasResponse, DescribeDelegationTokenResponse,
    DescribeUserScramCredentialsResponse, ElectLeadersResponse, EndTxnResponse, ExpireDelegationTokenResponse,
    ListPartitionReassignmentsResponse, ListTransactionsResponse, RenewDelegationTokenResponse,
    SaslAuthenticateResponse, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;

/// An answer that says that the request is not supported. Where its words are not known it is the error alone.
pub(super) fn answer(frame: &Frame) -> BytesMut {
    let is_known = frame.api().is_some_and(|key| {
        let versions = key.valid_versions();
        (versions.min..=versions.max).contains(&frame.version)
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
    // Each request with its answer, where that has a place for an error of the whole, and for a message.
    macro_rules! said {
        ($($request:ident: $answer:ident $(. $with_message:ident)?),* $(,)?) => {
            match frame.api().filter(|_| is_known) {
                $(Some(ApiKey::$request) => frame.answer(&$answer::default().with_error_code(error)$(.$with_message(text()))?),)*
                _ => None,
            }
        };
    }
    let said = said!(
        AddOffsetsToTxn: AddOffsetsToTxnResponse,
        AlterPartitionReassignments: AlterPartitionReassignmentsResponse.with_error_message,
        ConsumerGroupHeartbeat: ConsumerGroupHeartbeatResponse.with_error_message,
        CreateDelegationToken: CreateDelegationTokenResponse,
        DescribeAcls: DescribeAclsResponse.with_error_message,
        DescribeClientQuotas: DescribeClientQuotasResponse.with_error_message,
        DescribeDelegationToken: DescribeDelegationTokenResponse,
        DescribeUserScramCredentials: DescribeUserScramCredentialsResponse.with_error_message,
        ElectLeaders: ElectLeadersResponse,
        EndTxn: EndTxnResponse,
        ExpireDelegationToken: ExpireDelegationTokenResponse,
        ListPartitionReassignments: ListPartitionReassignmentsResponse.with_error_message,
        ListTransactions: ListTransactionsResponse,
        RenewDelegationToken: RenewDelegationTokenResponse,
        SaslAuthenticate: SaslAuthenticateResponse.with_error_message,
        SaslHandshake: SaslHandshakeResponse,
    );
    said.unwrap_or_else(|| frame.error(error))
}
