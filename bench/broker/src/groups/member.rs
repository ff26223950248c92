//! The state of one group member.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use std::time::{Duration, Instant};
use tokio::sync::oneshot::{self, Sender};

/// What a consumer sends when it joins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entering {
    /// The member ID, or empty if none has been assigned yet.
    pub(crate) id: String,
    /// The `group.instance.id` of a static member, which identifies it across restarts.
    pub(crate) instance: Option<String>,
    /// Usually `consumer`.
    pub(crate) protocol_type: String,
    /// The supported protocols in order of preference, each with its metadata for the leader.
    pub(crate) protocols: Vec<(String, Bytes)>,
    /// The session timeout.
    pub(crate) session: Duration,
    /// The rebalance timeout.
    pub(crate) rebalance: Duration,
    /// The client ID.
    pub(crate) client: String,
    pub(crate) host: String,
    /// Whether its JoinGroup version has `skip_assignment`.
    pub(crate) can_skip_assignment: bool,
}

impl Entering {
    /// The memory that it uses, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let names = [&self.id, &self.protocol_type, &self.client, &self.host].into_iter().chain(&self.instance);
        let protocols = self.protocols.iter().map(|(name, says)| name.len() + says.len());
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
pub(crate) struct Joined {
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
pub(crate) struct Synced {
    pub(crate) assignment: Bytes,
    pub(crate) protocol: String,
}

/// The member ID, instance ID and generation in a request.
pub(crate) type Asker<'a> = (&'a str, Option<&'a str>, i32);

/// Completes a pending request. The receiver is dropped when the client disconnects.
pub(super) type Waits<T> = Sender<Result<T, ResponseError>>;

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) said: Entering,
    pub(crate) assignment: Bytes,
    pub(super) heard: Instant,
    /// When it was loaded from the store, if it was.
    pub(super) restored: Option<Instant>,
    pub(super) joins: Option<Waits<Joined>>,
    pub(super) syncs: Option<Waits<Synced>>,
}

impl Member {
    pub(super) fn new(said: Entering, now: Instant) -> Member {
        Member { said, assignment: Bytes::new(), heard: now, restored: None, joins: None, syncs: None }
    }

    /// The error for a request with this member's instance ID but another member ID. Fencing is fatal for a client, so
    /// a restored member, which may be the outdated one, fences others only after it has sent a request.
    pub(super) fn refusal_of_namesake(&self) -> ResponseError {
        if self.restored == Some(self.heard) { ResponseError::UnknownMemberId } else { ResponseError::FencedInstanceId }
    }

    /// Whether it has a pending JoinGroup on a connection that is still open.
    pub(super) fn has_joined(&self) -> bool {
        self.joins.as_ref().is_some_and(|waits| !waits.is_closed())
    }

    /// Whether it has a pending JoinGroup or SyncGroup, which keeps its session alive.
    pub(super) fn waits(&self) -> bool {
        self.has_joined() || self.syncs.as_ref().is_some_and(|waits| !waits.is_closed())
    }

    /// When its session expires, unless it sends another request.
    pub(super) fn lives_until(&self) -> Instant {
        self.heard + self.said.session
    }

    /// When to check it next. A waiting member is checked early, to record that it is still connected.
    pub(super) fn due(&self) -> Instant {
        if self.waits() { self.heard + self.said.session / 8 } else { self.lives_until() }
    }

    pub(super) fn is_gone(&self, now: Instant) -> bool {
        !self.waits() && now >= self.lives_until()
    }

    pub(super) fn knows(&self, protocol: &str) -> bool {
        self.said.protocols.iter().any(|(name, _)| name == protocol)
    }

    /// Whether it may consume `topic`. True if its subscription cannot be decoded.
    pub(crate) fn subscribes_to(&self, topic: &str) -> bool {
        self.said
            .protocols
            .iter()
            .any(|(_, metadata)| topics_of(metadata).is_none_or(|topics| topics.contains(&topic.as_bytes())))
    }

    /// Its metadata for a protocol.
    pub(crate) fn metadata(&self, protocol: &str) -> Bytes {
        let of = self.said.protocols.iter().find(|(name, _)| name == protocol);
        of.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }

    pub(super) fn answer_join(&mut self, answer: Result<Joined, ResponseError>) {
        if let Some(waits) = self.joins.take() {
            let _ = waits.send(answer);
        }
    }

    pub(super) fn answer_sync(&mut self, answer: Result<Synced, ResponseError>) {
        if let Some(waits) = self.syncs.take() {
            let _ = waits.send(answer);
        }
    }
}

/// A receiver that already holds its result.
pub(super) fn at_once<T>(answer: Result<T, ResponseError>) -> oneshot::Receiver<Result<T, ResponseError>> {
    let (sender, receiver) = oneshot::channel();
    let _ = sender.send(answer);
    receiver
}
