//! The state that a store keeps when it is reopened in place.

use super::clock::StoreClock;
use crate::config::CheckedConfig;
use crate::encryption::Keyring;
use crate::id::StoreId;
use crate::manifest::PublishedPolicies;
use crate::manifest::changes::TopicChanges;
use crate::policy::Enforcement;
use crate::scheduler::Scheduler;
use std::sync::{Arc, OnceLock};

#[derive(Clone, Debug, Default)]
pub(crate) struct ReopenState {
    /// Once this is set, no other store is opened, and none is created.
    pub(crate) id: Arc<OnceLock<StoreId>>,
    pub(crate) clock: Arc<StoreClock>,
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) policies: PublishedPolicies,
    pub(crate) enforcement: Arc<Enforcement>,
    pub(crate) log_changes: Arc<TopicChanges>,
}

impl ReopenState {
    #[must_use]
    pub(crate) fn new(config: &CheckedConfig) -> ReopenState {
        ReopenState { scheduler: Arc::new(Scheduler::new(config)), ..ReopenState::default() }
    }
}
