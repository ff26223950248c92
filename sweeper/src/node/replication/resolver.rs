//! Takes atomic writes through their [stages](super::rules::writes) as the replicas report.

use super::rules::writes::{self, Action, Gap, Link, Share, Stage, WriteId};
use super::{Replication, Term, changing_role, links, next_version_rows, unless_offline};
use crate::node::background::{Background, Worker};
use crate::node::clock;
use crate::node::drive::{Committed, GroupChange};
use crate::node::error::Result;
use antidote::{Mutex, MutexGuard};
use futures_util::future::join_all;
use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use strandline::Reservation;
use strandline::pending::block_on;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Each removal of links is a write on every copy, so those of this long share one.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(20);
/// A node that is demoted partition by partition can pause this long, before its remaining terms release their writes.
const HANDOVER_TIME: Duration = Duration::from_secs(1);
/// How long a write waits for the application to give its other partitions their roles.
const ROLE_WAIT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Signal {
    /// The terms that may have links, by the handle IDs of their logs.
    terms: Mutex<HashMap<(usize, u64), Weak<Term>>>,
    background: Background,
}

impl Signal {
    /// Call it after a link was added to the term's ledger.
    pub(crate) fn watch(&self, term: &Arc<Term>) {
        let mut terms = self.terms.lock();
        if terms.is_empty() {
            self.wake();
        }
        terms.insert((term.log.handle_id(), term.epoch), Arc::downgrade(term));
    }

    pub(crate) fn wake(&self) {
        self.background.wake();
    }

    /// The terms that have links.
    pub(crate) fn terms(&self) -> Vec<Arc<Term>> {
        let mut terms = Vec::new();
        self.terms.lock().retain(|_, term| {
            let term = term.upgrade().filter(|term| !term.has_ended() && !term.with_ledger(|ledger| ledger.is_empty()));
            term.map(|term| terms.push(term)).is_some()
        });
        // The map's order depends on addresses, which a simulation cannot repeat.
        strandline::outlined::sort_by(&mut terms, |one, other| one.log.id().cmp(other.log.id()));
        terms
    }
}

#[derive(Default)]
pub(super) struct Resolver {
    pub signal: Arc<Signal>,
    /// Held while links are removed.
    removing: Mutex<()>,
    removed_at: Mutex<Option<Instant>>,
    /// When a term last ended.
    pub resigned_at: Mutex<Option<Instant>>,
}

impl Resolver {
    pub(crate) fn close(&self) {
        self.signal.background.stop();
    }
}

struct Resolving(Arc<Replication>);

impl Worker for Resolving {
    const NAME: &'static str = "strandline-links";
    // The ledgers could differ from the stored links.
    const SURVIVES_PANICS: bool = false;

    fn step(&mut self, _now: Instant) -> Option<Duration> {
        self.0.resolve();
        let has_links = !self.0.resolver.signal.terms.lock().is_empty();
        has_links.then_some(RETRY_INTERVAL)
    }
}

/// The links of one term that move on, in order.
struct Steps {
    term: Arc<Term>,
    steps: Vec<(Share, Action)>,
}

fn has_action(plan: &[Steps], wanted: Action) -> bool {
    plan.iter().flat_map(|own| &own.steps).any(|(_, action)| *action == wanted)
}

impl Replication {
    pub(super) fn start_resolver(self: &Arc<Self>) -> Result<()> {
        Ok(self.resolver.signal.background.start(|| Resolving(self.clone()))?)
    }

    /// Keeps all links while the guard lives. A backup must not have one drive's pending link without the others.
    pub(in crate::node) fn keep_links(&self) -> MutexGuard<'_, ()> {
        self.resolver.removing.lock()
    }

    fn resolve(&self) {
        let removing = self.resolver.removing.try_lock().ok();
        let mut plan = self.plan(removing.is_some());
        if !has_action(&plan, Action::Release) {
            self.postpone_removals(&mut plan);
            return self.execute(&plan);
        }
        drop(removing);
        // No write may be added behind one that is being released. A backup runs between rounds too, so none does now.
        self.host().between_rounds(&mut || self.execute(&self.plan(true)));
    }

    fn postpone_removals(&self, plan: &mut Vec<Steps>) {
        let mut removed_at = self.resolver.removed_at.lock();
        if removed_at.is_some_and(|at| clock::since(at) < REMOVAL_INTERVAL) {
            plan.retain_mut(|own| {
                own.steps.retain(|(_, action)| *action != Action::Remove);
                !own.steps.is_empty()
            });
        } else if has_action(plan, Action::Remove) {
            *removed_at = Some(clock::now());
        }
    }

    fn plan(&self, may_remove: bool) -> Vec<Steps> {
        let terms = self.resolver.signal.terms();
        let mut partitions = Vec::new();
        let mut at_hand = HashSet::new();
        for term in &terms {
            if let Err(error) = self.settle_doubts(term) {
                tracing::debug!(%error, log = %term.log.id(), "an atomic write is still in doubt");
            }
            let shares = term.with_ledger(|ledger| Vec::from_iter(ledger.shares().cloned()));
            at_hand.extend(shares.iter().map(|share| (term.log.id().clone(), share.link.write)));
            partitions.push(shares);
        }
        let mut gaps = HashMap::<WriteId, Gap>::new();
        for (term, shares) in terms.iter().zip(&partitions) {
            for Share { link, .. } in shares {
                if !links::next_log(link).is_some_and(|next| at_hand.contains(&(next, link.write))) {
                    let waited = term.with_ledger(|ledger| ledger.wait_time(clock::now()));
                    let gap = self.gap_after(link, waited).unwrap_or(Gap::Undetermined);
                    gaps.entry(link.write).and_modify(|known| *known = gap.max(*known)).or_insert(gap);
                }
            }
        }
        let actions = writes::plan(&partitions, &gaps);
        let mut plan = Vec::new();
        for (term, shares) in terms.into_iter().zip(partitions) {
            // A write in doubt could not be released with one that it follows.
            let may_release = may_remove && shares.iter().all(|share| share.stage != Stage::InDoubt);
            let mut steps = Vec::from_iter(shares.into_iter().map(|share| (share.clone(), actions[&share.link.write])));
            steps.retain(|(share, action)| match (share.stage, action) {
                (Stage::Pending, Action::Decide) => true,
                (Stage::Pending, Action::Release) => may_release,
                (Stage::Decided, Action::Remove | Action::Release) => may_remove && share.is_replicated,
                _ => false,
            });
            if !steps.is_empty() {
                plan.push(Steps { term, steps });
            }
        }
        plan
    }

    /// Looks up whether recovery has stored the writes of failed rounds.
    fn settle_doubts(&self, term: &Term) -> Result<()> {
        let is_in_doubt = |share: &&Share| share.stage == Stage::InDoubt;
        let doubts = term.with_ledger(|ledger| Vec::from_iter(ledger.shares().filter(is_in_doubt).cloned()));
        let log = &term.log;
        if doubts.is_empty() || log.reservation() == Reservation::Blocked || !log.has_current_bounds() {
            return Ok(());
        }
        let drive = self.drive_of(log.id())?;
        block_on(unless_offline(log, pin!(drive.catch_up_offsets())))?;
        log.note_commit();
        for Share { link, .. } in doubts {
            let stage = links::find(&drive, log.id(), link.write).map(|_| Stage::Pending);
            term.change_links(|ledger| ledger.advance(&link, stage, log.commit_count()));
        }
        Ok(())
    }

    /// Why the link after this one is not at hand.
    fn gap_after(&self, link: &Link, waited: Duration) -> Result<Gap> {
        let Some(id) = links::next_log(link) else { return Ok(Gap::Unknown) };
        if let Some(term) = self.term(&id) {
            if term.with_ledger(|ledger| ledger.shares().any(|share| share.link.write == link.write)) {
                return Ok(Gap::Undetermined);
            }
            return Ok(links::gap(&self.drive_of(&id)?, &term.log, link));
        }
        let Some(log) = self.host().find(&id)? else { return Ok(Gap::Unknown) };
        let requested = self.partition(&log).state().requested;
        let may_lead = match requested.or(log.stored_role()) {
            Some(role) if role.is_replica => false,
            _ if requested.is_some() || !log.is_available() => true,
            role => role.is_some() && waited < ROLE_WAIT,
        };
        let is_handover =
            requested.is_some() && self.resolver.resigned_at.lock().is_some_and(|at| clock::since(at) < HANDOVER_TIME);
        Ok(if may_lead || is_handover { Gap::Undetermined } else { Gap::Unknown })
    }

    fn execute(&self, plan: &[Steps]) {
        for result in block_on(join_all(plan.iter().map(|steps| self.take_steps(steps)))) {
            if let Err(error) = result {
                tracing::debug!(%error, "cannot store the next stage of an atomic write; retrying");
            }
        }
    }

    async fn take_steps(&self, Steps { term, steps }: &Steps) -> Result<()> {
        let log = &term.log;
        let drive = self.drive_of(log.id())?;
        let changes = changes_of(steps, links::last_released(&drive, log.id()));
        let has_commits =
            steps.iter().any(|(share, action)| *action == Action::Decide && !share.link.groups.is_empty());
        let on_submit = || {
            if term.has_ended() {
                return Err(changing_role(log));
            }
            if has_commits { next_version_rows(&drive, std::slice::from_ref(term)) } else { Ok(Vec::new()) }
        };
        drive.change_groups_with(log, changes, &on_submit).await?;
        term.change_links(|ledger| {
            for (share, action) in steps {
                let stage = match (share.stage, action) {
                    (_, Action::Decide) => Some(Stage::Decided),
                    (Stage::Pending, _) => Some(Stage::Released),
                    _ => None,
                };
                ledger.advance(&share.link, stage, log.commit_count());
            }
        });
        if has_commits && drive.store.policies().stored().is_queue(&log.id().topic) {
            drive.note_consumption(log);
        }
        Ok(())
    }
}

/// The changes are in an order of which a crash may keep any prefix.
fn changes_of(steps: &[(Share, Action)], last_released: u64) -> Vec<GroupChange> {
    for (share, action) in steps {
        assert!(*action != Action::Decide || share.is_present, "a commit never outlives its output");
        assert!(share.stage != Stage::Decided || share.is_replicated, "a decision stays until the replicas have it");
    }
    assert!(steps.is_sorted_by_key(|(share, _)| share.link.sequence), "commits take effect in order");
    let mut changes = Vec::new();
    // A released link must never look missing.
    if let Some((last, _)) = steps.iter().rfind(|(_, action)| *action == Action::Release) {
        changes.push(links::released_through(last.link.sequence.max(last_released)));
    }
    // No write stays without one that it follows.
    for (share, _) in steps.iter().rev().filter(|(_, action)| *action != Action::Decide) {
        changes.push(links::removed(&share.link));
    }
    // A decided link has applied its commits.
    for (Share { link, .. }, _) in steps.iter().filter(|(_, action)| *action == Action::Decide) {
        changes.extend(link.commits().map(|(group, offset)| (group.clone(), Some(Committed::new(offset)))));
        changes.push(links::stored(&Link { decided: true, groups: Vec::new(), ..Link::clone(link) }));
    }
    changes
}
