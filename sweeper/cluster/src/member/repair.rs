//! Finds corrupt copies, and replaces them.

use super::Member;
use crate::metadata::Assignment;
use crate::net::connection::CALL_TIMEOUT;
use crate::net::protocol::{PeerRequest, Request};
use anyhow::Result;
use std::collections::HashMap;
use strandline::LogId;
use strandline_embed::{Error, Log, Strandline};
use strandline_sweeper::node::Node;

const VERIFY_BYTES: usize = 16 << 20;
const VERIFY_RECORDS: usize = 100_000;

/// The logs in which a read or a scrub has found corruption, each with the end of the last corrupt region.
pub(crate) fn corrupt_logs(node: &Node) -> HashMap<LogId, u64> {
    let mut all = HashMap::<LogId, u64>::new();
    for drive in node.all_drives().iter() {
        for (segment, to) in drive.store().corrupt_segments() {
            let end = all.entry(segment.log).or_default();
            *end = to.0.max(*end);
        }
    }
    all
}

fn forget_corruption(store: &Strandline, log: &LogId) -> Result<()> {
    for drive in store.node()?.all_drives().iter() {
        for segment in drive.store().corrupt_segments().into_keys().filter(|segment| segment.log == *log) {
            drive.store().forget_corruption(&segment);
        }
    }
    Ok(())
}

/// On the leader: reads a part of a partition, and returns the offset after it, or `None` at the end.
pub(crate) async fn verify(member: &Member, topic: &str, partition: u32, from: u64) -> Result<Option<u64>, Error> {
    let log = member.store.existing_log_async(topic, partition).await?.local();
    let readable = log.offsets();
    let entries = log.read_async(from.clamp(readable.start, readable.end), VERIFY_RECORDS, VERIFY_BYTES).await?;
    Ok(entries.last().map(|last| last.offset() + 1).filter(|next| *next < readable.end))
}

/// The partition that is being repaired, the leader's epoch, and how far that leader has read it.
#[derive(Default)]
pub(crate) struct Repair(Option<(LogId, u64, u64)>);

impl Repair {
    /// A corrupt copy may be the only one of its other records, so it is deleted only after the leader has read them all.
    pub(crate) async fn step(&mut self, member: &Member, assignment: &Assignment, log: &Log) -> Result<()> {
        let Assignment { leader, epoch, .. } = *assignment;
        let Some((name, _)) = member.peers.alive().into_iter().find(|(_, pong)| pong.node == leader) else {
            return Ok(());
        };
        let id = log.engine().id();
        let from = match self.0.take() {
            Some((other, other_epoch, from)) if other == *id && other_epoch == epoch => from,
            _ => 0,
        };
        let request = PeerRequest::Verify { topic: log.topic(), partition: log.partition(), from };
        match member.peers.link(&name).call(&Request::Peer(leader, request), CALL_TIMEOUT).await {
            Ok(Some(next)) => self.0 = Some((id.clone(), epoch, next)),
            Ok(None) => {
                tracing::warn!("partition {} of {} is corrupt, and is copied again", log.partition(), log.topic());
                log.reset_replica_async().await?;
                forget_corruption(&member.store, id)?;
            }
            // If the leader is corrupt too, it now knows, and hands over to a whole copy.
            Err(_) => self.0 = Some((id.clone(), epoch, from)),
        }
        Ok(())
    }
}
