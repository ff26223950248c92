//! Keeps retention by consumption from passing the commits that a leader's replicas have. After a failover, the groups
//! continue from those.

use super::Replication;
use super::rules::writes::Stage;
use super::term::{Term, Wanted};
use crate::node::clock;
use crate::passes::decide::{Consumed, Holder};
use std::collections::HashMap;
use std::time::Duration;
use strandline::pending::block_until;
use strandline::{Log, LogId, Offset};

/// How long a pass waits for replicas. A later pass finds the answers of slower ones.
const REPLICA_WAIT: Duration = Duration::from_millis(250);

impl Replication {
    /// The groups and offsets of the atomic writes that wait for replicas. They hold records, but release none.
    pub(in crate::node) fn undecided_commits(&self) -> HashMap<LogId, Vec<(String, i64)>> {
        let mut all = HashMap::<_, Vec<_>>::new();
        for term in self.resolver.signal.terms() {
            let own = all.entry(term.log.id().clone()).or_default();
            term.with_ledger(|ledger| {
                for share in ledger.shares().filter(|share| !matches!(share.stage, Stage::Decided | Stage::Released)) {
                    own.extend(share.link.commits().map(|(group, offset)| (group.clone(), offset)));
                }
            });
        }
        all
    }

    /// Lowers each end, which was just read from the leader's offsets, to what its replicas have confirmed.
    pub(in crate::node) fn limit_to_replicated(&self, leaders: Vec<(Log, &mut Consumed)>, is_pass: bool) {
        let mut asked = Vec::new();
        for (log, consumed) in leaders.into_iter().filter(|(log, consumed)| consumed.end > log.earliest()) {
            match self.term_of(&log) {
                Ok(Some(term)) => {
                    let wanted = if is_pass { ask(&term, consumed.end) } else { None };
                    asked.push((term, wanted, consumed));
                }
                _ => *consumed = Consumed::default(),
            }
        }
        let deadline = clock::now() + REPLICA_WAIT;
        for (term, wanted, consumed) in asked {
            if let Some(wanted) = wanted {
                block_until(term.confirm(wanted), Some(deadline));
            }
            let end = confirmed_end(&term);
            // A report asks nothing, and removes nothing.
            let is_likely = !is_pass && term.is_confirmed(&term.all_commits());
            if end < consumed.end && !is_likely {
                *consumed = Consumed { end, holder: Holder::Replicas };
                if is_pass && let Ok(drive) = self.drive_of(term.log.id()) {
                    drive.store.scheduler().sweeps.note_consumption();
                }
            }
        }
    }
}

/// Asks the replicas to confirm the commits up to `end`, unless an earlier question is open.
fn ask(term: &Term, end: Offset) -> Option<Wanted> {
    confirmed_end(term);
    let mut consumption = term.consumption.lock();
    if end <= consumption.end {
        // A group may have moved back.
        consumption.end = end;
        consumption.next = None;
        return None;
    }
    if consumption.next.is_some() {
        return None;
    }
    // A commit can be read before it is counted. This also shows that the replicas have no later leader.
    term.log.note_commit();
    Some(consumption.next.insert((end, term.all_commits())).1.clone())
}

fn confirmed_end(term: &Term) -> Offset {
    let mut consumption = term.consumption.lock();
    if let Some((end, _)) = consumption.next.take_if(|(_, wanted)| term.is_confirmed(wanted)) {
        consumption.end = end;
    }
    consumption.end
}
