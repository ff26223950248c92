//! Accepts connections, and lets only members make the requests of members.

use crate::cluster::Cluster;
use crate::error::{invalid, unavailable, unknown_request};
use crate::member::host::Host;
use crate::member::{Member, fetch, membership, recovery, repair};
use crate::net::connection::{CALL_TIMEOUT, frames};
use crate::net::protocol::{AdminRequest, Envelope, PeerRequest, Request, encode_error, reply};
use crate::net::tls::is_for;
use crate::service::Handler;
use anyhow::{Context, Result};
use futures_util::{SinkExt, StreamExt};
use rustls::pki_types::CertificateDer;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::Error;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::bytes::Bytes;

/// This also ends the connections that a network partition has left half open.
const IDLE_TIME: Duration = Duration::from_secs(60);
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct Server {
    pub host: Arc<Host>,
    pub handler: Option<Handler>,
}

/// The other end of a connection.
struct Sender {
    certificate: CertificateDer<'static>,
    /// The name that the certificate was last found to have.
    name: Option<String>,
}

impl Sender {
    fn is(&mut self, name: &str) -> bool {
        if self.name.as_deref() != Some(name) && is_for(&self.certificate, name) {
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

impl Server {
    /// Dropping the future closes all connections.
    pub(crate) async fn run(self, listener: TcpListener) -> Infallible {
        let mut connections = JoinSet::new();
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(connections.spawn(self.clone().serve(stream))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_DELAY).await;
                }
            }
            while connections.try_join_next().is_some() {}
        }
    }

    async fn serve(self, stream: TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        let stream = timeout(CALL_TIMEOUT, self.host.peers.tls.acceptor().accept(stream)).await??;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let mut sender = Sender { certificate: certificate.context("it has no certificate")?.clone(), name: None };
        let mut stream = frames(stream);
        while let Some(frame) = timeout(IDLE_TIME, stream.next()).await? {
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
                handler(Cluster::for_request(host.clone()), frame).await
            }
            Request::Admin(request) => respond_to_operator(host, request).await,
            Request::Ping(ping) if sender.is(&ping.name) => reply(host.pong(&ping).await?),
            Request::Ping(_) => Err(wrong_certificate()),
            Request::Inventory => {
                sender.member(host)?;
                reply(recovery::inventory(host).await?)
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

async fn respond_to_operator(host: &Host, request: AdminRequest) -> Result<Vec<u8>, Error> {
    match request {
        AdminRequest::Status => reply(host.status().await),
        AdminRequest::Roster => reply(host.peers.roster()),
        AdminRequest::Decide(command) if command.is_for_clients() => reply(host.member()?.propose(*command).await?),
        AdminRequest::Decide(_) => Err(invalid("only the cluster itself may decide that")),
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
