//! The loop on Raft's leader that chooses the voters, and moves copies and leaders.

use super::{Member, membership};
use crate::metadata::{Command, Metadata};
use crate::net::connection::CALL_TIMEOUT;
use crate::net::protocol::Pong;
use crate::rules::voters::Step;
use crate::rules::{Flaw, balance, voters};
use anyhow::Result;
use openraft::ChangeMembers;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_millis(250);
/// A member gets copies and leaders once it has been healthy for this long, so one that keeps failing gets none.
const SETTLING_TIME: Duration = Duration::from_secs(5);

pub(crate) async fn run(member: &Member) -> Infallible {
    let mut planner = Planner { member, fit_since: BTreeMap::new(), balanced: None };
    loop {
        sleep(INTERVAL).await;
        planner.observe();
        if member.raft_leader() == Some(member.node) {
            // The next step tries again, if it is still needed.
            _ = timeout(CALL_TIMEOUT, planner.step()).await;
        }
    }
}

struct Planner<'a> {
    member: &'a Member,
    /// The members that are healthy and have no copy that is corrupt or takes no records.
    fit_since: BTreeMap<String, Instant>,
    /// The index of the metadata and the settled members for which nothing had to move.
    balanced: Option<(u64, BTreeSet<String>)>,
}

fn has_corruption(flaws: &BTreeMap<String, Flaw>) -> bool {
    flaws.values().any(|flaw| *flaw == Flaw::Corrupt)
}

impl Planner<'_> {
    fn observe(&mut self) {
        let member = self.member;
        let is_fit =
            |pong: &Pong| pong.is_healthy && pong.report.faults.is_empty() && !has_corruption(&pong.report.flaws);
        let mut fit =
            BTreeSet::from_iter(member.peers.alive().into_iter().filter(|(_, pong)| is_fit(pong)).map(|own| own.0));
        if member.is_healthy()
            && member.progress.borrow().as_ref().is_some_and(|own| own.faults.is_empty() && !has_corruption(&own.flaws))
        {
            fit.insert(member.peers.name.clone());
        }
        self.fit_since.retain(|name, _| fit.contains(name));
        for name in fit {
            self.fit_since.entry(name).or_insert_with(Instant::now);
        }
    }

    async fn step(&mut self) -> Result<()> {
        let member = self.member;
        member.record_members().await?;
        let metadata = member.metadata();
        self.change_voters(&metadata).await?;
        let settled = self.fit_since.iter().filter(|(_, since)| since.elapsed() >= SETTLING_TIME);
        let state = (metadata.index, settled.map(|(name, _)| name.clone()).collect());
        if self.balanced.as_ref() != Some(&state) {
            match balance::next(&metadata, &state.1) {
                Some(command) => _ = member.commit(command).await?,
                None => self.balanced = Some(state),
            }
        }
        Ok(())
    }

    async fn change_voters(&self, metadata: &Metadata) -> Result<()> {
        let member = self.member;
        let raft = &member.consensus.raft;
        let _changing = member.changing_nodes.lock().await;
        if let [_, last] = &membership::effective(member).await?.get_joint_config()[..] {
            // An earlier leader has left a change half done.
            raft.change_membership(ChangeMembers::ReplaceAllVoters(last.clone()), true).await?;
            return Ok(());
        }
        let mut running = BTreeSet::from([member.node]);
        for pong in member.peers.alive().into_values() {
            if pong.report.is_ready {
                running.insert(pong.node);
            }
        }
        let Some(step) = voters::next(metadata, member.node, &running) else { return Ok(()) };
        // Unlike a command, a change of the nodes does not check the metadata that it is based on.
        if member.read_index().await? != metadata.index {
            return Ok(());
        }
        match step {
            Step::SetVoters(voters) => {
                _ = raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), true).await?
            }
            Step::RemoveLearners(nodes) => _ = raft.change_membership(ChangeMembers::RemoveNodes(nodes), false).await?,
            Step::Forget(name) => _ = member.commit(Command::ForgetMember(name)).await?,
        }
        Ok(())
    }
}
