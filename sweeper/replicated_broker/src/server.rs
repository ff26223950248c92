//! Accepts connections, and lets only members make the requests of members.

use crate::member::Member;
use crate::network::{CALL_TIMEOUT, read_frame, write_frame};
use crate::peers::Peers;
use crate::protocol::{Failure, PeerRequest, Ping, Pong, Request, Verdict, encode, reply};
use crate::{api, fetch, membership, tls};
use anyhow::Result;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// This also ends the connections that a network partition has left half open.
const IDLE_TIME: Duration = Duration::from_secs(60);
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

pub struct Server {
    peers: Arc<Peers>,
    /// Until it is set, only pings get a response.
    member: OnceLock<Arc<Member>>,
}

impl Server {
    pub fn start(listener: TcpListener, peers: Arc<Peers>) -> Arc<Server> {
        let server = Arc::new(Server { peers, member: OnceLock::new() });
        tokio::spawn(server.clone().accept(listener));
        server
    }

    pub fn attach(&self, member: Arc<Member>) {
        self.member.get_or_init(|| member);
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(self.clone().serve(stream))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_DELAY).await;
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        let mut stream = timeout(CALL_TIMEOUT, self.peers.tls.acceptor.accept(stream)).await??;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let mut names = self.peers.addresses.iter().map(|address| address.name.as_str());
        let sender = certificate.and_then(|certificate| names.find(|name| tls::is_for(certificate, name)));
        loop {
            let request = timeout(IDLE_TIME, read_frame(&mut stream)).await??;
            let response = self.respond(sender, request).await.unwrap_or_else(|failure| encode(&Err::<(), _>(failure)));
            timeout(IDLE_TIME, write_frame(&mut stream, &response)).await??;
        }
    }

    /// `sender` is the member whose certificate the connection has.
    async fn respond(&self, sender: Option<&str>, request: Request) -> Result<Vec<u8>, Failure> {
        let member = self.member.get().ok_or_else(|| Failure::unavailable("it is starting"));
        match (request, sender) {
            (Request::Client(names, request), _) => match names.iter().find(|name| !self.peers.is_member(name)) {
                Some(name) => Err(Failure::Unavailable(format!("its cluster has no member {name:?}"))),
                None => api::respond(member?, request).await,
            },
            (Request::Ping(ping), Some(_)) if self.peers.identity.is_of_other_cluster(&ping) => {
                Err(Failure::Refused("its directory is of another cluster: empty the one that is wrong".to_owned()))
            }
            (Request::Ping(ping), Some(sender)) if ping.name == sender => reply(self.pong(&ping).await),
            (Request::Peer(node, request), Some(sender)) => {
                let member = member?;
                if node != member.node {
                    return Err(Failure::Unavailable(format!("it is not node {node}")));
                }
                respond_to_peer(member, sender, request).await
            }
            _ => Err(Failure::Refused("the certificate is not that of the member".to_owned())),
        }
    }

    async fn pong(&self, ping: &Ping) -> Pong {
        let identity = &self.peers.identity;
        let mut pong = Pong { node: identity.node(), is_new: false, is_healthy: false, verdict: Verdict::Accepted };
        if let Some(member) = self.member.get() {
            let metadata = member.metadata();
            pong.is_new = metadata.voters.is_empty() && membership::is_new(member).await;
            pong.is_healthy = member.is_healthy();
            if metadata.retired.contains(&ping.node) {
                return Pong { verdict: Verdict::Rejected, ..pong };
            }
        }
        Pong { verdict: identity.observe(ping), ..pong }
    }
}

async fn respond_to_peer(member: &Member, sender: &str, request: PeerRequest) -> Result<Vec<u8>, Failure> {
    let raft = &member.consensus.raft;
    match request {
        PeerRequest::Fetch(request) => reply(fetch::serve(member, &request).await?),
        PeerRequest::Join(node) => reply(membership::admit(member, sender, node).await?),
        PeerRequest::Propose(command) => reply(member.commit(command).await?),
        PeerRequest::AppendEntries(request) => reply(raft.append_entries(request).await.map_err(Failure::unavailable)?),
        PeerRequest::Vote(request) => reply(raft.vote(request).await.map_err(Failure::unavailable)?),
        PeerRequest::InstallSnapshot(request) => reply(raft.install_snapshot(request).await),
    }
}
