//! Member: one consumer of a group, as the group knows it.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use std::time::{Duration, Instant};
use tokio::sync::oneshot::{self, Sender};

/// What a consumer says of itself when it joins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entering {
    /// The name that the group gave it; empty before that.
    pub(crate) id: String,
    /// The name that its operator gave it, by which it is known after a restart.
    pub(crate) instance: Option<String>,
    /// How clients of this kind are called together: `consumer`, mostly.
    pub(crate) protocol_type: String,
    /// Ways to share the work that it knows, what it likes best first, each with what the leader is to know of it.
    pub(crate) protocols: Vec<(String, Bytes)>,
    /// How long it may be silent.
    pub(crate) session: Duration,
    /// How long the others wait for it when work is shared anew.
    pub(crate) rebalance: Duration,
    /// What it calls itself, and where it connects from.
    pub(crate) client: String,
    pub(crate) host: String,
    /// Whether its JoinGroup version has `skip_assignment`.
    pub(crate) can_skip_assignment: bool,
}

impl Entering {
    /// What is held of it, in bytes.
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

/// How a round of joining ended for a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Joined {
    pub(crate) id: String,
    pub(crate) generation: i32,
    pub(crate) protocol: String,
    pub(crate) leader: String,
    /// Everybody, for the leader: id, instance, and what it says for the protocol. Nobody for the others.
    pub(crate) members: Vec<(String, Option<String>, Bytes)>,
    /// The member is a restarted static leader, and the assignment stays.
    pub(crate) skips_assignment: bool,
}

/// What a member is to do, in words that only clients understand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Synced {
    pub(crate) assignment: Bytes,
    pub(crate) protocol: String,
}

/// Who asks: its name in the group, that of its instance, and the generation that it knows.
pub(crate) type Asker<'a> = (&'a str, Option<&'a str>, i32);

/// An answer to come. It is dropped with the connection of whoever waits for it.
pub(super) type Waits<T> = Sender<Result<T, ResponseError>>;

/// One of a group.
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

    /// The error for another member ID with its instance ID. Fencing is fatal for a client, and a saved ID that has not
    /// been heard since may be the outdated one.
    pub(super) fn refusal_of_namesake(&self) -> ResponseError {
        if self.restored == Some(self.heard) { ResponseError::UnknownMemberId } else { ResponseError::FencedInstanceId }
    }

    /// Whether it waits for an answer to its joining. One whose connection has broken does not.
    pub(super) fn has_joined(&self) -> bool {
        self.joins.as_ref().is_some_and(|waits| !waits.is_closed())
    }

    /// Whoever waits for an answer is there.
    pub(super) fn waits(&self) -> bool {
        self.has_joined() || self.syncs.as_ref().is_some_and(|waits| !waits.is_closed())
    }

    /// Until when it counts as there, if nothing is heard of it.
    pub(super) fn lives_until(&self) -> Instant {
        self.heard + self.said.session
    }

    /// When to look at it next. One that waits is looked at early, to note that it is still connected.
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

    /// What it says for a protocol.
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

/// An answer that is there already.
pub(super) fn at_once<T>(answer: Result<T, ResponseError>) -> oneshot::Receiver<Result<T, ResponseError>> {
    let (sender, receiver) = oneshot::channel();
    let _ = sender.send(answer);
    receiver
}
