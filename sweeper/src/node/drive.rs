//! One store of a node, with its sweeper and all state that is derived from it.

use super::{failures, missing, offsets, watch};
use crate::schedule::Sweeper;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use strandline::{Store, Topic};

#[derive(Clone, Debug)]
pub(super) struct Drive {
    // Dropped in this order.
    pub sweeper: Option<Arc<Sweeper>>,
    pub state: Arc<DriveState>,
    pub store: Arc<Store>,
}

/// What all handles of a drive share.
#[derive(Debug, Default)]
pub(super) struct DriveState {
    pub offsets: offsets::Offsets,
    pub watched: watch::Watched,
    pub probes: failures::Probes,
    pub files: missing::Files,
    /// Why the master keys would not open the store, when they were last read.
    pub key_error: Mutex<Option<String>>,
    /// At the last check.
    pub lacked_inodes: Mutex<bool>,
    /// Why the last backup of the offsets failed.
    pub backup_error: Mutex<Option<String>>,
    /// The segment sizes that policies have set.
    pub segment_bytes: Mutex<BTreeMap<Topic, u64>>,
}
