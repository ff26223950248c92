//! Names the leader in the errors of a replica.

use crate::{Error, Log, Strandline};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The node that a replica follows. It may have failed or been replaced since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Leader {
    /// Its ID, as passed to [`Log::become_replica`].
    pub node: u64,
    /// Its name, in a cluster or after [`Strandline::set_node_address`].
    pub name: Option<String>,
    /// Its `HOST:PORT`, likewise.
    pub endpoint: Option<String>,
}

impl Leader {
    /// A leader of which only the ID is known.
    #[must_use]
    pub fn new(node: u64) -> Leader {
        Leader { node, name: None, endpoint: None }
    }

    /// Adds its name and its `HOST:PORT`.
    #[must_use]
    pub fn at(self, name: impl Into<String>, endpoint: impl Into<String>) -> Leader {
        Leader { name: Some(name.into()), endpoint: Some(endpoint.into()), ..self }
    }
}

impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.name, &self.endpoint) {
            (Some(name), Some(endpoint)) => write!(f, "{name}={endpoint}"),
            _ => write!(f, "node {}", self.node),
        }
    }
}

/// The details of [`Error::NotLeader`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redirect {
    /// Why this node has refused the call.
    pub message: String,
    /// Where to send the call instead, if this node knows.
    pub leader: Option<Box<Leader>>,
}

impl From<String> for Redirect {
    fn from(message: String) -> Redirect {
        Redirect { message, leader: None }
    }
}

impl fmt::Display for Redirect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.leader {
            Some(leader) => write!(f, "{} (the leader is {leader})", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl Strandline {
    /// Gives the node with this ID a name and a `HOST:PORT`, which [`Error::leader`] then reports. They are not stored.
    /// `strandline-cluster` does this for its members.
    pub fn set_node_address(&self, node: u64, name: &str, endpoint: &str) {
        self.addresses().insert(node, Leader::new(node).at(name, endpoint));
    }

    /// Converts the error of a call on `log`. If that is a replica's refusal, it names the leader.
    pub(crate) fn redirect(&self, log: &strandline::Log, error: impl Into<Error>) -> Error {
        let mut error = error.into();
        if let Error::NotLeader(redirect) = &mut error
            && let Ok(own) = self.node()
            && let Some(node) = own.leader_of(log)
        {
            let known = self.addresses().get(&node).cloned();
            redirect.leader = Some(Box::new(known.unwrap_or(Leader::new(node))));
        }
        error
    }
}

impl Log {
    /// Like [`Strandline::redirect`], for this log.
    pub(crate) fn redirect(&self, error: impl Into<Error>) -> Error {
        match &self._store {
            Some(store) => store.redirect(&self.inner, error),
            None => error.into(),
        }
    }
}
