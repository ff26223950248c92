//! Makes a partition leader or replica as the metadata says, and proposes changes when a member fails or catches up.

use crate::Result;
use crate::broker::Broker;
use crate::metadata::{Assignment, Change, Command};
use crate::network::TIMEOUT;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::Log;

pub const TICK: Duration = Duration::from_millis(30);
/// A member without a fetch for this long counts as failed.
const SILENCE: Duration = Duration::from_millis(500);
/// A replica joins the in-sync set once it is at most this many offsets behind.
const JOIN_LAG: u64 = 100;

pub async fn follow_assignments(broker: Arc<Broker>, log: Log) {
    // Replicas whose addition was proposed for this version of the assignment.
    let (mut version, mut joining) = (0, BTreeSet::new());
    loop {
        let assignment = broker.metadata.borrow().topics[&log.topic()][log.partition() as usize].clone();
        if std::mem::replace(&mut version, assignment.version) != version {
            joining.clear();
        }
        // A step fails while a member is unreachable or the metadata is outdated, and is then repeated.
        if let Ok(Some(change)) = step(&broker, &log, &assignment, &mut joining).await {
            _ = broker.propose(Command::Assign { partition: (log.topic(), log.partition()), version, change }).await;
        }
        tokio::time::sleep(TICK).await;
    }
}

async fn step(
    broker: &Broker,
    log: &Log,
    assignment: &Assignment,
    joining: &mut BTreeSet<u64>,
) -> Result<Option<Change>> {
    let Assignment { epoch, leader, process, in_sync, .. } = assignment;
    let is_alive = |member: &u64| broker.contacts[member].borrow().elapsed() < SILENCE;
    let elect_self = Change::Elect { leader: broker.id, process: broker.process };
    if *leader != broker.id {
        log.become_replica_async(*epoch, *leader).await?;
        return Ok((!is_alive(leader) && in_sync.contains(&broker.id)).then_some(elect_self));
    }
    if *process != broker.process {
        return Ok(Some(elect_self));
    }
    // Writes wait for every replica that is in the in-sync set, or whose addition may already be committed.
    let lag = log.replica_lag().unwrap_or_default();
    joining.extend(
        lag.iter().filter(|(id, lag)| **lag <= JOIN_LAG && is_alive(id) && !in_sync.contains(id)).map(|(id, _)| id),
    );
    let awaited = in_sync | joining;
    log.become_leader_async(*epoch, &Vec::from_iter(awaited.iter().copied())).await?;
    if !awaited.iter().all(is_alive) {
        return Ok(Some(Change::InSync(in_sync.iter().copied().filter(is_alive).collect())));
    }
    if joining.is_empty() {
        return Ok(None);
    }
    // From here on, the new replicas have everything that is acknowledged.
    log.append_replicated_async(log.batch(), TIMEOUT).await?;
    Ok(Some(Change::InSync(awaited)))
}
