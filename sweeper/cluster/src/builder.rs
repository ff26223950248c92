//! Configures and starts a member.

use crate::address::Address;
use crate::cluster::Cluster;
use crate::error::{invalid, of_setup};
use crate::member::host::Host;
use crate::member::identity::Identity;
use crate::member::peers::Peers;
use crate::member::saved::Saved;
use crate::member::unblock;
use crate::metadata::{COPIES_MIN, MEMBERS_MAX};
use crate::net::tls::Tls;
use crate::server::Server;
use crate::service::{Handler, Service, handler};
use anyhow::{Context, Result, ensure};
use rustls::pki_types::ServerName;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline_embed::{Error, Strandline};
use tokio::net::TcpListener;

const LAG_MIN: Duration = Duration::from_secs(1);

/// Settings for [`Cluster::builder`].
#[must_use]
pub struct Builder {
    store: Strandline,
    members: Vec<Address>,
    tls: Tls,
    directory: Option<PathBuf>,
    endpoint: Option<String>,
    lag_max: Duration,
    handler: Option<Handler>,
    operators: Vec<String>,
    connections_max: usize,
}

impl Cluster {
    /// Starts to configure a member. Its name is the one that `tls` was loaded with, and has to be one of `members`.
    ///
    /// The members of a new cluster all need the same names in their lists.
    pub fn builder(store: &Strandline, members: &[Address], tls: &Tls) -> Builder {
        Builder {
            store: store.clone(),
            members: members.to_vec(),
            tls: tls.clone(),
            directory: None,
            endpoint: None,
            lag_max: Duration::from_secs(3),
            handler: None,
            operators: vec!["client".to_owned()],
            connections_max: 1_000,
        }
    }
}

/// Checks a list of members before anything is created for it.
///
/// # Errors
///
/// It is too long, has a name twice, or lacks `name`.
pub fn check_members(name: &str, members: &[Address]) -> Result<(), Error> {
    let names = BTreeSet::from_iter(members.iter().map(Address::name));
    if names.len() < members.len() {
        return Err(invalid("the list of members has a name twice"));
    }
    if members.len() > MEMBERS_MAX {
        return Err(invalid(format!("a cluster has at most {MEMBERS_MAX} members")));
    }
    if !names.contains(name) {
        return Err(invalid(format!(
            "the name {name} is not one of the members: add it to the list, or load the certificate of a member"
        )));
    }
    Ok(())
}

impl Builder {
    /// Sets the directory for its Raft state, which must be outside the store's. For a store in `/srv/data`, the
    /// default is `/srv/data.raft`.
    pub fn directory(mut self, directory: impl Into<PathBuf>) -> Builder {
        self.directory = Some(directory.into());
        self
    }

    /// Listens on this `HOST:PORT`, instead of on its address in the list of members.
    pub fn listen(mut self, endpoint: &str) -> Builder {
        self.endpoint = Some(endpoint.to_owned());
        self
    }

    /// Evicts a replica that has been behind for this long. The default is 3 s, and the minimum 1 s.
    pub fn lag_max(mut self, lag: Duration) -> Builder {
        self.lag_max = lag;
        self
    }

    /// Sets the names whose certificates may change the cluster through a [`Client`](crate::Client), as by removing a member
    /// or accepting a loss. The default is `client`. Give every member the same names.
    pub fn operators<'a>(mut self, names: impl IntoIterator<Item = &'a str>) -> Builder {
        self.operators = names.into_iter().map(str::to_owned).collect();
        self
    }

    /// Sets how many connections of clients it serves at once. A further client gets `Unavailable`. The default is 1,000.
    /// Members and operators have connections of their own.
    pub fn connections_max(mut self, connections: usize) -> Builder {
        self.connections_max = connections;
        self
    }

    /// Serves the application's clients on the cluster's port.
    pub fn service(mut self, service: impl Service) -> Builder {
        self.handler = Some(handler(service));
        self
    }

    /// Starts the member on the current tokio runtime, where it runs until [`Cluster::stop`]. It joins in the
    /// background: see [`Cluster::ready`]. It also serves the store's [admin socket](strandline_embed::Builder::admin_socket).
    ///
    /// # Errors
    ///
    /// A setting is invalid, the address is in use, or the directory is that of another member.
    pub async fn start(self) -> Result<Cluster, Error> {
        self.launch().await.map_err(of_setup)
    }

    async fn launch(self) -> Result<Cluster> {
        let Builder { store, members, tls, directory, endpoint, lag_max, handler, operators, connections_max } = self;
        let name = tls.name().to_owned();
        check_members(&name, &members)?;
        tls.check_member()?;
        for operator in &operators {
            ServerName::try_from(operator.as_str())
                .with_context(|| format!("the operator {operator:?} is no name of a certificate"))?;
        }
        ensure!(lag_max >= LAG_MIN, "the maximum lag is at least {LAG_MIN:?}");
        let node = store.node()?;
        let data = std::path::absolute(&node.store().config().root)?;
        let directory = directory.unwrap_or_else(|| data.with_added_extension("raft"));
        ensure!(
            !std::path::absolute(&directory)?.starts_with(&data),
            "the Raft directory must be outside the store's: choose another with `directory`"
        );
        let listed = BTreeMap::from_iter(members.into_iter().map(|address| (address.name, address.endpoint)));
        let endpoint = endpoint.as_ref().unwrap_or(&listed[&name]);
        let listener = TcpListener::bind(endpoint).await.with_context(|| format!("cannot listen on {endpoint}: stop the process that has this port, or correct the address in the list of members or in `listen`"))?;

        // A member is always running, so the `strandline` command can reach its store in no other way.
        let own = store.clone();
        if let Err(error) = unblock(move || own.serve_admin_socket()).await {
            tracing::warn!("the `strandline` command cannot reach this member's store while it runs: {error}");
        }
        node.replication().set_copies_min(COPIES_MIN.min(listed.len()));
        node.replication().set_policies_agreed();
        let names = Vec::from_iter(listed.keys().cloned());
        let identity = unblock(move || {
            let others = names.iter().map(String::as_str).filter(|other| *other != name).collect();
            Identity::open(directory, data, &name, &others)
        });
        let peers = Peers::new(identity.await?, listed, tls);
        let saved = Saved::open(&store).await;
        let metadata = saved.metadata();
        if metadata.cluster != 0 && peers.identity.cluster().is_none() {
            peers.identity.join(metadata.cluster);
        }
        peers.adopt(&metadata.roster);
        let host = Arc::new(Host::new(store, peers, saved, lag_max.as_millis().try_into().unwrap_or(u64::MAX)));
        tokio::spawn(supervise(
            Server { host: host.clone(), handler, operators: operators.into(), connections_max },
            listener,
        ));
        Ok(Cluster::new(host))
    }
}

/// Reports the end of a member, even by a panic.
async fn supervise(server: Server, listener: TcpListener) {
    let host = server.host.clone();
    let running = tokio::spawn(async move {
        tokio::select! {
            result = server.host.run() => result,
            never = server.clone().run(listener) => match never {},
        }
    });
    let result = running.await.map_err(Into::into).flatten();
    host.finish(result.map_err(|error| format!("{error:#}")));
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").field("members", &self.members).finish_non_exhaustive()
    }
}
