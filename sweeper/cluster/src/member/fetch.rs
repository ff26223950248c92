//! Copies the partitions that the other members lead, with their consumer offsets.

use super::Member;
use super::link::Link;
use crate::error::unavailable;
use crate::net::connection::CALL_TIMEOUT;
use crate::net::protocol::{PeerRequest, Request};
use futures_util::future::join_all;
use serde_bytes::ByteBuf;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::Error;

/// Two fetches in flight keep the network and both drives busy.
const LANES: usize = 2;
const RESPONSE_BYTES: usize = 1 << 20;
const WAIT: Duration = Duration::from_millis(200);
/// A replica names its new partitions only in its next request, and their writes wait for that. So for a while after a
/// change of roles, no request waits for long.
const HANDOVER_TIME: Duration = Duration::from_secs(1);
const HANDOVER_WAIT: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) async fn run(member: &Arc<Member>) -> Infallible {
    let follow = |name: String| {
        let member = member.clone();
        async move { _ = join_all((0..LANES).map(|lane| run_lane(&member, &name, lane))).await }
    };
    member.peers.for_each_other(follow).await
}

async fn run_lane(member: &Member, name: &str, lane: usize) {
    let mut link = member.peers.link(name);
    loop {
        if exchange(member, &mut link, lane).await.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

async fn exchange(member: &Member, link: &mut Link, lane: usize) -> Result<(), Error> {
    let pong = member.peers.alive().remove(&link.name);
    let leader = pong.ok_or_else(|| unavailable("it is unreachable"))?.node;
    let request = member.store.pipelined_fetch_request(member.node, leader, lane)?;
    let response: ByteBuf = link.call(&Request::Peer(leader, PeerRequest::Fetch(request.into())), CALL_TIMEOUT).await?;
    // Later requests retry the partitions that fail, and the controller finds their conflicts in the status.
    member.store.apply_fetch_async(response.into_vec()).await?;
    Ok(())
}

pub(crate) async fn serve(member: &Member, request: &[u8]) -> Result<ByteBuf, Error> {
    let wait = if member.decided_at.borrow().elapsed() < HANDOVER_TIME { HANDOVER_WAIT } else { WAIT };
    Ok(member.store.serve_fetch_async(request, RESPONSE_BYTES, wait).await?.into())
}
