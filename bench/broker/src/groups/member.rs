//! The state of one group member.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use std::time::{Duration, Instant};
use tokio::sync::oneshot::{self, Sender};

/// What a consumer sends when it joins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JoinRequest {
    /// The member ID, or empty if none has been assigned yet.
    pub(crate) id: String,
    /// The `group.instance.id` of a static member, which identifies it across restarts.
    pub(crate) instance: Option<String>,
    /// Usually `consumer`.
    pub(crate) protocol_type: String,
    /// The supported protocols in order of preference, each with its metadata for the leader.
    pub(crate) protocols: Vec<(String, Bytes)>,
    /// The session timeout.
    pub(crate) session_timeout: Duration,
    /// The rebalance timeout.
    pub(crate) rebalance_timeout: Duration,
    /// The client ID.
    pub(crate) client: String,
    pub(crate) host: String,
    /// Whether its JoinGroup version has `skip_assignment`.
    pub(crate) can_skip_assignment: bool,
}

impl JoinRequest {
    /// The memory that it uses, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let names = [&self.id, &self.protocol_type, &self.client, &self.host].into_iter().chain(&self.instance);
        let protocols = self.protocols.iter().map(|(name, metadata)| name.len() + metadata.len());
        protocols.chain(names.map(String::len)).sum()
    }
}

/// The topics in a consumer's subscription.
pub(super) fn topics_of(metadata: &[u8]) -> Option<Vec<&[u8]>> {
    let (count, mut rest) = metadata.get(2..)?.split_first_chunk()?;
    let next = |_| {
        let (length, after) = rest.split_first_chunk()?;
        let topic;
        (topic, rest) = after.split_at_checked(usize::try_from(i16::from_be_bytes(*length)).ok()?)?;
        Some(topic)
    };
    (0..i32::from_be_bytes(*count)).map(next).collect()
}

/// A member's result of the join phase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinResult {
    pub(crate) id: String,
    pub(crate) generation: i32,
    pub(crate) protocol: String,
    pub(crate) leader: String,
    /// The ID, instance ID and protocol metadata of every member. Empty except for the leader.
    pub(crate) members: Vec<(String, Option<String>, Bytes)>,
    /// The member is a restarted static leader, and the assignment stays.
    pub(crate) skips_assignment: bool,
}

/// A member's result of the sync phase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SyncResult {
    pub(crate) assignment: Bytes,
    pub(crate) protocol: String,
}

/// The member ID, instance ID and generation in a request.
pub(crate) type MemberIdentity<'a> = (&'a str, Option<&'a str>, i32);

/// Completes a pending request. The receiver is dropped when the client disconnects.
pub(super) type Responder<T> = Sender<Result<T, ResponseError>>;

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) request: JoinRequest,
    pub(crate) assignment: Bytes,
    pub(super) last_seen: Instant,
    /// When it was loaded from the store, if it was.
    pub(super) restored: Option<Instant>,
    pub(super) pending_join: Option<Responder<JoinResult>>,
    pub(super) pending_sync: Option<Responder<SyncResult>>,
}

impl Member {
    pub(super) fn new(request: JoinRequest, now: Instant) -> Member {
        Member {
            request,
            assignment: Bytes::new(),
            last_seen: now,
            restored: None,
            pending_join: None,
            pending_sync: None,
        }
    }

    /// The error for a request with this member's instance ID but another member ID. Fencing is fatal for a client, so
    /// a restored member, which may be the outdated one, fences others only after it has sent a request.
    pub(super) fn fencing_error(&self) -> ResponseError {
        if self.restored == Some(self.last_seen) {
            ResponseError::UnknownMemberId
        } else {
            ResponseError::FencedInstanceId
        }
    }

    /// Whether it has a pending JoinGroup on a connection that is still open.
    pub(super) fn has_joined(&self) -> bool {
        self.pending_join.as_ref().is_some_and(|responder| !responder.is_closed())
    }

    /// Whether it has a pending JoinGroup or SyncGroup, which keeps its session alive.
    pub(super) fn is_waiting(&self) -> bool {
        self.has_joined() || self.pending_sync.as_ref().is_some_and(|responder| !responder.is_closed())
    }

    /// When its session expires, unless it sends another request.
    pub(super) fn session_deadline(&self) -> Instant {
        self.last_seen + self.request.session_timeout
    }

    /// When to check it next. A waiting member is checked early, to record that it is still connected.
    pub(super) fn due(&self) -> Instant {
        if self.is_waiting() { self.last_seen + self.request.session_timeout / 8 } else { self.session_deadline() }
    }

    pub(super) fn is_expired(&self, now: Instant) -> bool {
        !self.is_waiting() && now >= self.session_deadline()
    }

    pub(super) fn supports(&self, protocol: &str) -> bool {
        self.request.protocols.iter().any(|(name, _)| name == protocol)
    }

    /// Whether it may consume `topic`. True if its subscription cannot be decoded.
    pub(crate) fn subscribes_to(&self, topic: &str) -> bool {
        self.request
            .protocols
            .iter()
            .any(|(_, metadata)| topics_of(metadata).is_none_or(|topics| topics.contains(&topic.as_bytes())))
    }

    /// Its metadata for a protocol.
    pub(crate) fn metadata(&self, protocol: &str) -> Bytes {
        let of = self.request.protocols.iter().find(|(name, _)| name == protocol);
        of.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }

    pub(super) fn complete_join(&mut self, result: Result<JoinResult, ResponseError>) {
        if let Some(responder) = self.pending_join.take() {
            let _ = responder.send(result);
        }
    }

    pub(super) fn complete_sync(&mut self, result: Result<SyncResult, ResponseError>) {
        if let Some(responder) = self.pending_sync.take() {
            let _ = responder.send(result);
        }
    }
}

/// A receiver that already holds its result.
pub(super) fn ready<T>(result: Result<T, ResponseError>) -> oneshot::Receiver<Result<T, ResponseError>> {
    let (sender, receiver) = oneshot::channel();
    let _ = sender.send(result);
    receiver
}
