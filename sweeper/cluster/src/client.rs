//! A client that finds the right member by trying them in turn.

use crate::address::Address;
use crate::error::{Attempts, is_final};
use crate::metadata::{Command, Limits, Roster, TopicChange, TopicConfig};
use crate::net::connection::{CALL_TIMEOUT, Connection};
use crate::net::protocol::{AdminRequest, Request};
use crate::net::tls::Tls;
use crate::rules::recovery::Loss;
use crate::rules::status::ClusterStatus;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::{Duration, Instant};
use strandline_embed::{Error, ErrorKind};
use tokio::time::sleep;

const RETRY_DELAY: Duration = Duration::from_millis(50);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// Operates a cluster, and sends requests to its [`Service`](crate::Service). Any certificate of the cluster's
/// authority may send those and read the status. Changes need that of an [operator](crate::Builder::operators).
///
/// It repeats each request until a member accepts it, and learns of new members from those that it was given.
///
/// An error that every member would give, such as `Invalid`, `NotFound`, `Deleted` or `Conflict`, ends a request at once.
/// Any other, such as `BacklogFull` or `Unavailable`, is returned once the client's patience is over. Either
/// [says](Error::may_have_taken_effect) whether any attempt may have taken effect.
pub struct Client {
    /// The first is the one that has last responded.
    connections: Vec<Connection>,
    given: Vec<String>,
    tls: Tls,
    patience: Duration,
    discovered_at: Option<Instant>,
}

#[allow(clippy::missing_errors_doc, reason = "the type describes them")]
impl Client {
    /// After `patience`, a request fails with the last error of each member.
    #[must_use]
    pub fn new(members: &[Address], tls: &Tls, patience: Duration) -> Client {
        Client {
            connections: members.iter().map(|address| Connection::new(address.clone(), tls.clone())).collect(),
            given: members.iter().map(|address| address.name.clone()).collect(),
            tls: tls.clone(),
            patience,
            discovered_at: None,
        }
    }

    /// Sends a request of the application's protocol. A member has 3 s to respond, and a request whose response was
    /// lost is repeated, so give each write a [`WriteId`](crate::WriteId) or a condition.
    pub async fn call<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> Result<T, Error> {
        self.send(&Request::Client(self.given.clone(), request), CALL_TIMEOUT, true).await
    }

    /// Like [`Client::call`], but only to the members that this client was given.
    pub async fn call_given<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> Result<T, Error> {
        self.send(&Request::Client(self.given.clone(), request), CALL_TIMEOUT, false).await
    }

    async fn send<T: DeserializeOwned>(
        &mut self,
        request: &Request<impl Serialize>,
        limit: Duration,
        may_discover: bool,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let mut attempts = Attempts::default();
        loop {
            let mut errors = Vec::new();
            for _ in 0..self.connections.len() {
                let connection = &mut self.connections[0];
                if may_discover || self.given.contains(&connection.address.name) {
                    match connection.call_with(request, limit).await.map_err(|error| attempts.failed(error)) {
                        Err(error) if !is_final(&error) => errors.push((connection.address.name.clone(), error)),
                        result => return result,
                    }
                }
                self.connections.rotate_left(1);
            }
            if started.elapsed() >= self.patience {
                return Err(attempts.failed(combine(&errors)));
            }
            if may_discover {
                self.discover().await;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Takes the roster of a member that has just responded.
    async fn discover(&mut self) {
        if self.discovered_at.is_some_and(|at| at.elapsed() < DISCOVERY_INTERVAL) {
            return;
        }
        self.discovered_at = Some(Instant::now());
        let Some(connection) = self.connections.iter_mut().find(|connection| connection.is_open()) else { return };
        let Ok(roster) = connection.call::<Roster>(&Request::Admin(AdminRequest::Roster), CALL_TIMEOUT).await else {
            return;
        };
        let is_kept = |address: &Address| match roster.members.get(&address.name) {
            Some(entry) => entry.endpoint == address.endpoint || self.given.contains(&address.name),
            None => !roster.former.contains(&address.name),
        };
        self.connections.retain(|connection| is_kept(&connection.address));
        for (name, entry) in roster.members {
            if self.connections.iter().all(|connection| connection.address.name != name) {
                self.connections.push(Connection::new(Address { name, endpoint: entry.endpoint }, self.tls.clone()));
            }
        }
    }

    async fn decide(&mut self, command: Command) -> Result<(), Error> {
        command.check()?;
        let request = Request::<()>::Admin(AdminRequest::Decide(Box::new(command)));
        self.send::<u64>(&request, CALL_TIMEOUT, true).await.map(drop)
    }

    /// Like [`Cluster::create_topic`](crate::Cluster::create_topic).
    pub async fn create_topic(&mut self, name: &str, config: &TopicConfig) -> Result<(), Error> {
        self.decide(Command::create_topic(name, config)).await
    }

    /// Like [`Cluster::set_limits`](crate::Cluster::set_limits).
    pub async fn set_limits(&mut self, topic: &str, limits: Limits) -> Result<(), Error> {
        self.decide(Command::SetLimits(topic.to_owned(), limits)).await
    }

    /// Like [`Cluster::set_groups`](crate::Cluster::set_groups).
    pub async fn set_groups(&mut self, topic: &str, groups: &[&str]) -> Result<(), Error> {
        let groups = groups.iter().copied().map(str::to_owned).collect();
        self.decide(Command::ChangeTopic(topic.to_owned(), TopicChange::Groups(groups))).await
    }

    /// Like [`Cluster::set_partitions`](crate::Cluster::set_partitions).
    pub async fn set_partitions(&mut self, topic: &str, partitions: u32) -> Result<(), Error> {
        self.decide(Command::ChangeTopic(topic.to_owned(), TopicChange::Partitions(partitions))).await
    }

    /// Like [`Cluster::set_copies`](crate::Cluster::set_copies).
    pub async fn set_copies(&mut self, placement: &str, copies: usize) -> Result<(), Error> {
        self.decide(Command::SetCopies(placement.to_owned(), copies)).await
    }

    /// Lets a member join, after which it gets its share of the copies. For an existing member, this changes its
    /// address, and cancels its removal.
    pub async fn add_member(&mut self, address: &Address) -> Result<(), Error> {
        self.decide(Command::AddMember { name: address.name.clone(), endpoint: address.endpoint.clone() }).await
    }

    /// Begins to move a member's copies to the others. It then leaves the cluster, and stops if it is running.
    pub async fn remove_member(&mut self, name: &str) -> Result<(), Error> {
        self.decide(Command::RemoveMember(name.to_owned())).await
    }

    /// The view of a member with a quorum, or else that of any member that responds.
    pub async fn status(&mut self) -> Result<ClusterStatus, Error> {
        let request = Request::Admin(AdminRequest::Status);
        let mut status: ClusterStatus = self.send(&request, STATUS_TIMEOUT, true).await?;
        for _ in 1..self.connections.len() {
            if status.has_quorum {
                break;
            }
            self.connections.rotate_left(1);
            if let Ok(other) = self.connections[0].call::<ClusterStatus>(&request, STATUS_TIMEOUT).await
                && other.has_quorum
            {
                status = other;
            }
        }
        Ok(status)
    }

    /// What [`Client::accept_loss`] would give up. This changes nothing.
    pub async fn preview_loss(&mut self) -> Result<Loss, Error> {
        self.send(&Request::<()>::Admin(AdminRequest::AcceptLoss { is_confirmed: false }), RECOVERY_TIMEOUT, true).await
    }

    /// Continues from the best copies on the running members, after a majority of the disks or all in-sync copies of a
    /// placement group were lost or restored. **Whatever only the other members have is lost, even if they return.**
    ///
    /// It does nothing to a cluster that can continue by itself.
    pub async fn accept_loss(&mut self) -> Result<Loss, Error> {
        self.send(&Request::<()>::Admin(AdminRequest::AcceptLoss { is_confirmed: true }), RECOVERY_TIMEOUT, true).await
    }
}

/// One error for the last of each member. Its kind is that of the member that has come closest to accepting the request.
fn combine(errors: &[(String, Error)]) -> Error {
    let progress = |kind: &ErrorKind| match kind {
        ErrorKind::NotLeader => 0,
        ErrorKind::Unavailable => 1,
        _ => 2,
    };
    // The client can go on after one member has stopped.
    let kind_of = |error: &Error| if error.kind() == ErrorKind::Closed { ErrorKind::Unavailable } else { error.kind() };
    let kind = errors.iter().map(|(_, error)| kind_of(error)).max_by_key(progress).unwrap_or(ErrorKind::Unavailable);
    let causes = Vec::from_iter(errors.iter().map(|(name, error)| format!("{name}: {error}")));
    let combined = Error::new(kind, causes.join("; "));
    match errors.iter().find_map(|(_, error)| error.leader()) {
        Some(leader) => combined.with_leader(leader.clone()),
        None => combined,
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("members", &self.given).finish_non_exhaustive()
    }
}
