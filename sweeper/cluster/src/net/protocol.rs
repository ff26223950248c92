//! The requests of clients and members. Each response is a `Result`, and an error is followed by its [`ErrorReport`].
//!
//! Structs are encoded with their field names, so a release ignores the fields that a later one has added.

use crate::error::{invalid, is_final, unavailable};
use crate::metadata::{Command, Roster};
use crate::rules::{CopyFault, Flaw};
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest, VoteRequest};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::io::Cursor;
use strandline_embed::{Error, ErrorKind, ErrorReport};

// A node's `addr` is its member's name, which the roster turns into an address.
openraft::declare_raft_types!(pub(crate) Types: D = Command, R = Result<(), ErrorReport>);

#[derive(Serialize, Deserialize)]
pub(crate) enum Request<T = ()> {
    /// A request of the application's protocol, with the names of the members that the client was given.
    Client(Vec<String>, T),
    Admin(AdminRequest),
    Ping(Ping),
    /// What a member has stored. It needs no Raft.
    Inventory,
    /// What a member says about a change to this topic. It is behind the gate.
    Survey(String),
    /// Only the node with this ID responds. A member that has lost its disk must not act as the node that it was.
    Peer(u64, PeerRequest),
}

/// A request whose part for the application is not decoded yet.
pub(crate) type Envelope = Request<IgnoredAny>;

#[derive(Serialize, Deserialize)]
pub(crate) enum AdminRequest {
    Status,
    Roster,
    Decide(Box<Command>),
    AcceptLoss { is_confirmed: bool },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    Fetch(ByteBuf),
    /// Makes a node the sender's only one, and records that its process has started.
    Join(u64),
    Propose(Command),
    /// The index up to which a node has to apply the Raft log to know every decision so far.
    ReadIndex,
    /// Reads a part of a partition, and responds with the offset after it, or `None` at the end.
    Verify {
        topic: String,
        partition: u32,
        from: u64,
    },
    AppendEntries(AppendEntriesRequest<Types>),
    Vote(VoteRequest<u64>),
    InstallSnapshot(InstallSnapshotRequest<Types>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Ping {
    pub name: String,
    pub cluster: Option<u64>,
    pub node: u64,
    pub process: u64,
    /// The counter on its disk when this process started, and now.
    pub first_count: u64,
    pub count: u64,
    /// The receiver may have been away so long that it knows no member to ask for it.
    pub roster: Roster,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Pong {
    pub node: u64,
    /// It has never been part of a cluster.
    pub is_new: bool,
    /// It follows the metadata, some drive of it takes appends, and it is not about to stop.
    pub is_healthy: bool,
    pub verdict: Verdict,
    pub report: Report,
}

/// What a member says about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub roster: Roster,
    /// The generation of its Raft state, which its roster can be ahead of.
    pub generation: u64,
    /// Its release's [level](crate::metadata::gate::LEVEL).
    #[serde(default)]
    pub level: u32,
    /// Always true. A member of the previous level requires the field.
    pub is_finalized: bool,
    pub is_ready: bool,
    pub has_quorum: bool,
    /// Whether its store holds back retention, as after a restore.
    pub has_hold: bool,
    /// The index of the last metadata on which it has acted.
    pub applied: u64,
    /// By placement group.
    pub flaws: BTreeMap<String, Flaw>,
    #[serde(default)]
    pub faults: BTreeMap<String, CopyFault>,
    pub problems: Vec<String>,
}

/// What a member says about the disk of a ping's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    Accepted,
    /// The disk has gone back in time, or its node was replaced.
    Rejected,
    /// This member was away when the sender stopped.
    Unknown,
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("plain data")
}

/// What an error means for the request. A member or client of the previous level reads only this, and sends no report.
#[derive(Serialize, Deserialize)]
enum Outcome {
    Unavailable(String),
    Conflict(String),
    Refused(String),
}

/// A successful response.
pub(crate) fn reply(value: impl Serialize) -> Result<Vec<u8>, Error> {
    // The request has been carried out.
    rmp_serde::to_vec_named(&Ok::<_, Outcome>(value)).map_err(|error| invalid(error).in_doubt())
}

pub(crate) fn encode_error(error: &Error) -> Vec<u8> {
    let outcome = match error.kind() {
        ErrorKind::Conflict => Outcome::Conflict(error.to_string()),
        _ if is_final(error) => Outcome::Refused(error.to_string()),
        _ => Outcome::Unavailable(error.to_string()),
    };
    [encode(&Err::<(), _>(outcome)), encode(&ErrorReport::from(error))].concat()
}

/// The outer error says that the bytes are no response.
pub(crate) fn decode_response<T: DeserializeOwned>(
    mut bytes: &[u8],
) -> Result<Result<T, Error>, rmp_serde::decode::Error> {
    Ok(Err(match rmp_serde::from_read(&mut bytes)? {
        Ok(value) => return Ok(Ok(value)),
        Err(_) if !bytes.is_empty() => rmp_serde::from_slice::<ErrorReport>(bytes)?.into(),
        Err(Outcome::Unavailable(message)) => unavailable(message).in_doubt(),
        Err(Outcome::Conflict(message)) => Error::new(ErrorKind::Conflict, message),
        Err(Outcome::Refused(message)) => invalid(message),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_embed::Leader;

    #[test]
    fn an_error_is_readable_with_and_without_its_report() {
        let decode = |bytes: &[u8]| decode_response::<u64>(bytes).expect("a response").expect_err("an error");
        let leader = Leader::new(7).at("b", "b:1");
        let sent = Error::new(ErrorKind::NotLeader, "why").with_leader(leader.clone());
        let error = decode(&encode_error(&sent));
        assert_eq!((error.kind(), error.leader()), (ErrorKind::NotLeader, Some(&leader)));
        assert!(!error.may_have_taken_effect() && error.to_string() == sent.to_string());

        let unavailable = b"\x81\xa3Err\x81\xabUnavailable\xa3why";
        assert!(encode_error(&Error::new(ErrorKind::BacklogFull, "why")).starts_with(unavailable));
        assert!(decode(unavailable).kind() == ErrorKind::Unavailable && decode(unavailable).may_have_taken_effect());
        let refused = b"\x81\xa3Err\x81\xa7Refused\xa3why";
        assert!(encode_error(&Error::new(ErrorKind::Deleted, "why")).starts_with(refused));
        assert!(decode(refused).kind() == ErrorKind::Invalid && !decode(refused).may_have_taken_effect());
    }
}
