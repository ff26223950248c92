//! Accepts connections, and lets only members and operators make their requests.

use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::error::{invalid, unavailable, unknown_request};
use crate::member::host::Host;
use crate::member::{Member, fetch, membership, recovery, repair};
use crate::metadata::Command;
use crate::net::connection::{CALL_TIMEOUT, frames};
use crate::net::protocol::{AdminRequest, Envelope, PeerRequest, Request, encode_error, reply};
use crate::net::tls::{Trust, expiry_ms, is_for, name_in};
use crate::service::Handler;
use anyhow::{Context, Result};
use futures_util::{SinkExt, StreamExt};
use rustls::pki_types::CertificateDer;
use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::Error;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_util::bytes::Bytes;

/// This also ends the connections that a network partition has left half open.
const IDLE_TIME: Duration = Duration::from_secs(60);
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// Anyone can begin a handshake. Beyond this many, the oldest is closed, so that none keeps a member out.
const HANDSHAKES_MAX: usize = 256;
/// The connections that each other member and each operator has besides those of the clients.
const RESERVED_CONNECTIONS: usize = 64;

#[derive(Clone)]
pub(crate) struct Server {
    pub host: Arc<Host>,
    pub handler: Option<Handler>,
    pub operators: Arc<[String]>,
    pub connections_max: usize,
}

/// The open connections of each member and operator, and under `None` those of all other clients.
type Counts = HashMap<Option<String>, Arc<()>>;

/// The other end of a connection.
struct Sender {
    chain: Vec<CertificateDer<'static>>,
    expires_ms: u64,
    trust: Trust,
    caller: Caller,
    /// The name that the certificate was last found to have.
    name: Option<String>,
}

impl Sender {
    fn is(&mut self, name: &str) -> bool {
        if self.name.as_deref() != Some(name) && is_for(&self.chain[0], name) {
            self.name = Some(name.to_owned());
        }
        self.name.as_deref() == Some(name)
    }

    fn member(&mut self, host: &Host) -> Result<String, Error> {
        if let Some(name) = self.name.as_ref().filter(|name| host.peers.is_member(name)) {
            return Ok(name.clone());
        }
        host.peers.others().into_iter().find(|name| self.is(name)).ok_or_else(wrong_certificate)
    }
}

fn wrong_certificate() -> Error {
    invalid("the certificate is not that of the member")
}

/// A client sends its request before it learns that its certificate was refused. Closing earlier would reset the
/// connection, and the client would report that instead of the reason.
async fn close_after_client(mut stream: TcpStream) -> std::io::Result<()> {
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}

impl Server {
    /// Dropping the future closes all connections.
    pub(crate) async fn run(self, listener: TcpListener) -> Infallible {
        let mut handshakes = JoinSet::new();
        let mut pending = VecDeque::<AbortHandle>::new();
        let mut connections = JoinSet::new();
        let mut counts = Counts::new();
        let refusals = Arc::new(());
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        pending.retain(|handshake| !handshake.is_finished());
                        if pending.len() >= HANDSHAKES_MAX {
                            pending.pop_front().inspect(AbortHandle::abort);
                        }
                        pending.push_back(handshakes.spawn(self.clone().shake_hands(stream)));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        tokio::time::sleep(ACCEPT_DELAY).await;
                    }
                },
                Some(ended) = handshakes.join_next() => {
                    if let Ok(Ok((stream, mut sender))) = ended {
                        let place = self.admit(&mut counts, &mut sender);
                        // A refusal also takes a descriptor, until the client has sent its request.
                        if place.is_ok() || Arc::strong_count(&refusals) <= HANDSHAKES_MAX {
                            connections.spawn(self.clone().serve(stream, sender, place.map_err(|error| (error, refusals.clone()))));
                        }
                    }
                }
                Some(_) = connections.join_next() => {}
            }
        }
    }

    async fn shake_hands(self, stream: TcpStream) -> Result<(TlsStream<TcpStream>, Sender)> {
        stream.set_nodelay(true)?;
        let trust = self.host.peers.tls.trust();
        let stream = match timeout(CALL_TIMEOUT, self.host.peers.tls.acceptor().accept(stream).into_fallible()).await? {
            Ok(stream) => stream,
            Err((error, stream)) => {
                _ = timeout(CALL_TIMEOUT, close_after_client(stream)).await;
                return Err(error.into());
            }
        };
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let own = chain.first().context("it has no certificate")?;
        let is_operator = self.operators.iter().any(|name| is_for(own, name));
        let caller = Caller { name: name_in(own).unwrap_or_default(), is_operator };
        Ok((stream, Sender { expires_ms: expiry_ms(&chain).unwrap_or(0), chain, trust, caller, name: None }))
    }

    /// Returns what counts the connection while it is held. A member or an operator gets in however many clients there are.
    fn admit(&self, counts: &mut Counts, sender: &mut Sender) -> Result<Arc<()>, Error> {
        let reserved = sender.member(&self.host).ok().or(sender.caller.is_operator.then(|| sender.caller.name.clone()));
        let limits =
            reserved.map(|name| (Some(name), RESERVED_CONNECTIONS)).into_iter().chain([(None, self.connections_max)]);
        for (owner, limit) in limits {
            let count = counts.entry(owner).or_default();
            if Arc::strong_count(count) <= limit {
                return Ok(count.clone());
            }
        }
        Err(unavailable(format!("it has {} connections of clients, which is its limit", self.connections_max)))
    }

    async fn serve(
        self,
        stream: TlsStream<TcpStream>,
        mut sender: Sender,
        place: Result<Arc<()>, (Error, Arc<()>)>,
    ) -> Result<()> {
        let mut stream = frames(stream);
        if let Err((refusal, _counted)) = &place {
            timeout(CALL_TIMEOUT, stream.next()).await?;
            return Ok(timeout(CALL_TIMEOUT, stream.send(Bytes::from(encode_error(refusal)))).await??);
        }
        while let Some(frame) = timeout(IDLE_TIME, stream.next()).await? {
            // The certificate may have expired since, or its authority may have been removed.
            if let Err(error) = self.host.peers.tls.verify_again(&sender.chain, sender.expires_ms, &mut sender.trust) {
                let refusal = unavailable(format!("the certificate is no longer valid: {error}"));
                return Ok(timeout(CALL_TIMEOUT, stream.send(Bytes::from(encode_error(&refusal)))).await??);
            }
            let response = self.respond(&mut sender, frame?.freeze()).await;
            let response = response.unwrap_or_else(|error| encode_error(&error));
            timeout(IDLE_TIME, stream.send(Bytes::from(response))).await??;
        }
        Ok(())
    }

    async fn respond(&self, sender: &mut Sender, frame: Bytes) -> Result<Vec<u8>, Error> {
        let host = &self.host;
        match rmp_serde::from_slice::<Envelope>(&frame).map_err(unknown_request)? {
            Request::Client(names, _) => {
                if let Some(name) = names.iter().find(|name| !host.peers.is_known(name)) {
                    return Err(unavailable(format!("its cluster has no member {name:?}")));
                }
                let handler = self.handler.as_ref().ok_or_else(|| invalid("this cluster has no service"))?;
                handler(Cluster::for_request(host.clone(), sender.caller.clone()), frame).await
            }
            Request::Admin(request) => respond_to_operator(host, &sender.caller, request).await,
            Request::Ping(ping) if sender.is(&ping.name) => reply(host.pong(&ping).await?),
            Request::Ping(_) => Err(wrong_certificate()),
            Request::Inventory => {
                sender.member(host)?;
                reply(recovery::inventory(host).await?)
            }
            Request::Survey(topic) => {
                sender.member(host)?;
                reply(host.survey(&topic).await?)
            }
            Request::Peer(node, request) => {
                let sender = sender.member(host)?;
                let member = host.member()?;
                if node != member.node {
                    return Err(unavailable(format!("it is not node {node}")));
                }
                respond_to_peer(&member, &sender, request).await
            }
        }
    }
}

/// Any client may read the state, which it needs to find the members.
async fn respond_to_operator(host: &Arc<Host>, caller: &Caller, request: AdminRequest) -> Result<Vec<u8>, Error> {
    if !matches!(request, AdminRequest::Status | AdminRequest::Roster) {
        caller.require_operator()?;
    }
    match request {
        AdminRequest::Status => reply(host.status().await),
        AdminRequest::Roster => reply(host.peers.roster()),
        AdminRequest::Decide(command) => match *command {
            Command::CreateTopic(name, config) => {
                Cluster::for_request(host.clone(), caller.clone()).create_topic(&name, &config).await?;
                reply(host.metadata().index)
            }
            command if command.is_for_clients() => reply(host.member()?.propose(command).await?),
            _ => Err(invalid("only the cluster itself may decide that")),
        },
        AdminRequest::AcceptLoss { is_confirmed } => reply(recovery::accept_loss(host, is_confirmed).await?),
    }
}

async fn respond_to_peer(member: &Member, sender: &str, request: PeerRequest) -> Result<Vec<u8>, Error> {
    let raft = &member.consensus.raft;
    match request {
        PeerRequest::Fetch(request) => reply(fetch::serve(member, &request).await?),
        PeerRequest::Join(node) => reply(membership::admit(member, sender, node).await?),
        PeerRequest::Propose(command) => reply(member.commit(command).await?),
        PeerRequest::ReadIndex => reply(member.read_index().await?),
        PeerRequest::Verify { topic, partition, from } => reply(repair::verify(member, &topic, partition, from).await?),
        PeerRequest::AppendEntries(request) => reply(raft.append_entries(request).await.map_err(unavailable)?),
        PeerRequest::Vote(request) => reply(raft.vote(request).await.map_err(unavailable)?),
        PeerRequest::InstallSnapshot(request) => reply(raft.install_snapshot(request).await),
    }
}
