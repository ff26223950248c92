//! Copies the partitions that the other members lead, with their consumer offsets.

use crate::member::Member;
use crate::network::{CALL_TIMEOUT, Connection};
use crate::protocol::{Failure, PeerRequest, Request};
use serde_bytes::ByteBuf;
use std::sync::Arc;
use std::time::Duration;

/// Two fetches in flight keep the network and both drives busy.
const LANES: usize = 2;
const RESPONSE_BYTES: usize = 1 << 20;
const WAIT: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub fn start(member: &Arc<Member>) {
    for address in &member.peers.addresses {
        for lane in 0..LANES {
            let member = member.clone();
            let mut connection = Connection::new(address.clone(), member.peers.tls.clone());
            tokio::spawn(async move {
                loop {
                    if exchange(&member, &mut connection, lane).await.is_err() {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
            });
        }
    }
}

async fn exchange(member: &Member, connection: &mut Connection, lane: usize) -> Result<(), Failure> {
    let pong = member.peers.alive().remove(&connection.address.name);
    let leader = pong.ok_or_else(|| Failure::unavailable("it is unreachable"))?.node;
    let request = member.store.pipelined_fetch_request(member.node, leader, lane)?;
    let response: ByteBuf =
        connection.call(&Request::Peer(leader, PeerRequest::Fetch(request.into())), CALL_TIMEOUT).await?;
    // Later requests retry the partitions that fail, and the controller finds their conflicts in the status.
    member.store.apply_fetch_async(response.into_vec()).await?;
    Ok(())
}

pub async fn serve(member: &Member, request: &[u8]) -> Result<ByteBuf, Failure> {
    Ok(member.store.serve_fetch_async(request, RESPONSE_BYTES, WAIT).await?.into())
}
