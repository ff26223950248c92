//! What a member knows of the others, from pings. These need no quorum, so they also work before Raft starts.

use super::identity::Identity;
use super::link::{Idle, Link};
use crate::address::Address;
use crate::error::invalid;
use crate::metadata::Roster;
use crate::net::connection::CONNECT_TIMEOUT;
use crate::net::protocol::{Ping, Pong, Request, Verdict};
use crate::net::tls::Tls;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_embed::Error;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(200);
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// A member that has not responded for this long counts as failed.
pub(crate) const SILENCE: Duration = Duration::from_millis(1_500);

/// The last pings to one member.
#[derive(Default)]
struct Contact {
    /// When the last completed one was sent, and whether it had a response.
    last: Option<(Instant, bool)>,
    /// The last response, with its time and the endpoint that it came from.
    response: Option<(Instant, Arc<Pong>, String)>,
}

type Contacts = BTreeMap<String, Contact>;

pub(crate) struct Peers {
    pub name: String,
    pub identity: Identity,
    pub tls: Tls,
    /// The last ID of this member that another has rejected.
    pub rejected: watch::Sender<Option<u64>>,
    /// Why this process must not be a member.
    pub refusal: watch::Sender<Option<String>>,
    pub is_removed: watch::Sender<bool>,
    /// The endpoints that this process was started with, by name.
    pub listed: BTreeMap<String, String>,
    roster: watch::Sender<Roster>,
    contacts: watch::Sender<Contacts>,
    pub(super) idle: Idle,
}

impl Peers {
    pub(crate) fn new(identity: Identity, listed: BTreeMap<String, String>, tls: Tls) -> Peers {
        Peers {
            name: tls.name().to_owned(),
            identity,
            tls,
            rejected: Default::default(),
            refusal: Default::default(),
            is_removed: Default::default(),
            roster: watch::Sender::new(Roster::of(listed.clone())),
            listed,
            contacts: Default::default(),
            idle: Idle::default(),
        }
    }

    pub(crate) fn roster(&self) -> Roster {
        self.roster.borrow().clone()
    }

    pub(crate) fn watch_roster(&self) -> watch::Receiver<Roster> {
        self.roster.subscribe()
    }

    /// Takes a roster if it is later than the known one.
    pub(crate) fn adopt(&self, roster: &Roster) {
        self.roster.send_if_modified(|known| {
            if (roster.generation, roster.version) <= (known.generation, known.version) {
                return false;
            }
            known.clone_from(roster);
            self.identity.set_others(&roster.members.keys().filter(|name| **name != self.name).collect());
            true
        });
    }

    pub(crate) fn is_member(&self, name: &str) -> bool {
        let roster = self.roster.borrow();
        roster.members.contains_key(name) || (self.listed.contains_key(name) && !roster.former.contains(name))
    }

    /// Whether it is or was a member.
    pub(crate) fn is_known(&self, name: &str) -> bool {
        self.is_member(name) || self.roster.borrow().former.contains(name)
    }

    pub(crate) fn others(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::from_iter(self.roster.borrow().members.keys().chain(self.listed.keys()).cloned());
        names.retain(|name| *name != self.name && self.is_member(name));
        names
    }

    /// Where a member may be: this process's own list can be later or earlier than the roster.
    fn endpoints(&self, name: &str) -> Vec<String> {
        let roster = self.roster.borrow();
        let stored = roster.members.get(name).map(|entry| &entry.endpoint);
        let mut all = Vec::from_iter(self.listed.get(name).into_iter().chain(stored).cloned());
        all.dedup();
        all
    }

    /// Where it has last responded, or else where it should be.
    pub(crate) fn address(&self, name: &str) -> Option<Address> {
        let reached = self.contacts.borrow().get(name).and_then(|own| Some(own.response.as_ref()?.2.clone()));
        let endpoint = reached.or_else(|| self.endpoints(name).into_iter().next())?;
        Some(Address { name: name.to_owned(), endpoint })
    }

    pub(crate) fn link(self: &Arc<Self>, name: &str) -> Link {
        Link::new(self, name)
    }

    /// Keeps one task running for each other member, until the future is dropped.
    pub(crate) async fn for_each_other<F>(&self, start: impl Fn(String) -> F) -> Infallible
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut changes = self.roster.subscribe();
        let mut tasks = JoinSet::new();
        let mut handles = BTreeMap::<String, AbortHandle>::new();
        loop {
            let others = self.others();
            for (_, handle) in handles.extract_if(.., |name, _| !others.contains(name)) {
                handle.abort();
            }
            for name in others {
                handles.entry(name.clone()).or_insert_with(|| tasks.spawn(start(name)));
            }
            while tasks.try_join_next().is_some() {}
            changes.changed().await.expect("the sender is in `self`");
        }
    }

    pub(crate) async fn run(self: &Arc<Self>) -> Infallible {
        self.for_each_other(|name| self.clone().ping(name)).await
    }

    async fn ping(self: Arc<Self>, name: String) {
        let mut link = self.link(&name);
        let mut was_reachable = None;
        let mut failures = 0;
        loop {
            let endpoints = self.endpoints(&name);
            if let Some(endpoint) = endpoints.get(failures % endpoints.len().max(1)) {
                let response = self.ping_once(&mut link, endpoint).await;
                failures += usize::from(response.is_err());
                if response.is_err() {
                    self.idle.forget(&name);
                }
                if was_reachable.replace(response.is_ok()) != Some(response.is_ok()) {
                    match response {
                        Ok(node) => tracing::info!("member {name} is reachable, as node {node}"),
                        Err(error) => tracing::warn!("member {name} is unreachable: {error}"),
                    }
                }
            }
            tokio::time::sleep(PING_INTERVAL).await;
        }
    }

    /// Returns the other's node ID.
    async fn ping_once(&self, link: &mut Link, endpoint: &str) -> Result<u64, Error> {
        let ping = self.identity.ping(self.roster());
        let node = ping.node;
        let sent_at = Instant::now();
        let address = Address { name: link.name.clone(), endpoint: endpoint.to_owned() };
        let mut response = link.call_at::<Pong>(address, &Request::Ping(ping), CONNECT_TIMEOUT).await.map(Arc::new);
        if let Ok(pong) = &response {
            if let Err(refusal) = self.check_roster(pong) {
                response = Err(self.refuse(refusal));
            } else if pong.verdict == Verdict::Rejected {
                self.rejected.send_replace(Some(node));
            }
        }
        self.contacts.send_modify(|contacts| {
            let contact = contacts.entry(link.name.clone()).or_default();
            contact.last = Some((sent_at, response.is_ok()));
            if let Ok(pong) = &response {
                contact.response = Some((Instant::now(), pong.clone(), endpoint.to_owned()));
            }
        });
        response.map(|pong| pong.node)
    }

    fn refuse(&self, refusal: String) -> Error {
        self.refusal.send_replace(Some(refusal.clone()));
        invalid(refusal)
    }

    /// Whether all that it knows of its cluster is the list that it was started with.
    fn has_only_list(&self) -> bool {
        self.identity.cluster().is_none() && self.roster.borrow().version == 0
    }

    fn check_listed(&self, name: &str) -> Result<(), String> {
        if self.listed.contains_key(name) {
            return Ok(());
        }
        Err(format!(
            "the list of members lacks member {name}: add it, since a member with an empty directory needs the whole list"
        ))
    }

    fn check_roster(&self, pong: &Pong) -> Result<(), String> {
        let report = &pong.report;
        if report.is_ready && self.has_only_list() {
            for (name, entry) in &report.roster.members {
                if entry.has_joined && !entry.is_leaving {
                    self.check_listed(name)?;
                }
            }
        }
        if report.is_ready || !self.has_only_list() {
            self.adopt(&report.roster);
        }
        if report.roster.former.contains(&self.name) && *self.roster.borrow() == report.roster {
            self.is_removed.send_replace(true);
        }
        Ok(())
    }

    /// Refuses the ping of another cluster. If that of its own shows that its list is wrong, this member stops.
    pub(crate) fn check_ping(&self, ping: &Ping) -> Result<(), Error> {
        if self.identity.is_of_other_cluster(ping) {
            return Err(invalid("its directory is of another cluster: empty the one that is wrong"));
        }
        if ping.cluster.is_some() && self.has_only_list() {
            self.check_listed(&ping.name).map_err(|refusal| self.refuse(refusal))?;
        }
        if ping.cluster.is_some() && ping.cluster == self.identity.cluster() {
            self.adopt(&ping.roster);
        }
        Ok(())
    }

    fn responses(&self, counts: impl Fn(&Contact, Instant) -> bool) -> BTreeMap<String, Arc<Pong>> {
        let mut all = BTreeMap::new();
        for (name, contact) in &*self.contacts.borrow() {
            if let Some((at, pong, _)) = &contact.response
                && counts(contact, *at)
            {
                all.insert(name.clone(), pong.clone());
            }
        }
        all
    }

    /// The last response of each member that has not failed.
    pub(crate) fn alive(&self) -> BTreeMap<String, Arc<Pong>> {
        self.responses(|_, at| at.elapsed() < SILENCE)
    }

    /// Whether the last response of any member, however long ago, says that it holds back retention.
    pub(crate) fn has_hold(&self) -> bool {
        self.responses(|_, _| true).iter().any(|(name, pong)| pong.report.has_hold && self.is_member(name))
    }

    /// Like `alive`, but only with responses to pings that are sent from now on.
    pub(crate) async fn alive_now(&self) -> BTreeMap<String, Arc<Pong>> {
        let started = Instant::now();
        let others = self.others();
        let outcome = |contact: &Contact| contact.last.filter(|(sent_at, _)| *sent_at >= started);
        let has_all = |all: &Contacts| others.iter().all(|name| all.get(name).and_then(outcome).is_some());
        _ = timeout(SILENCE, self.contacts.subscribe().wait_for(has_all)).await;
        self.responses(|contact, _| outcome(contact).is_some_and(|(_, has_responded)| has_responded))
    }

    /// The other members that have joined, each with its verdict on this one if it has responded.
    fn verdicts(&self) -> Vec<Option<Verdict>> {
        let responses = self.responses(|_, _| true);
        let mut members = self.roster().members;
        members.retain(|name, entry| *name != self.name && entry.has_joined);
        members.keys().map(|name| responses.get(name).map(|pong| pong.verdict)).collect()
    }

    /// Waits for the others' verdict on this member's disk: that of all, or after a while of enough for a quorum. Only
    /// those count then that have seen this member stop.
    pub(crate) async fn await_verdict(&self) {
        let started = Instant::now();
        let mut warned_at = started;
        let mut changes = self.contacts.subscribe();
        loop {
            let verdicts = self.verdicts();
            let known = verdicts.iter().flatten().filter(|verdict| **verdict != Verdict::Unknown).count();
            let has_quorum = known >= verdicts.len().div_ceil(2);
            if verdicts.iter().all(Option::is_some) || (has_quorum && started.elapsed() >= SILENCE) {
                return;
            }
            if warned_at.elapsed() >= WARNING_INTERVAL {
                tracing::warn!("waiting for a member that has seen this one stop, or for all members");
                warned_at = Instant::now();
            }
            _ = timeout(PING_INTERVAL, changes.changed()).await;
        }
    }
}
