//! What a shard that stops leaves to its successor, so that callers' handles outlive a reopening of the store.

use super::command::LogNumber;
use crate::config::LogOptions;
use crate::id::LogId;
use crate::log::SharedLog;
use crate::log::pipeline::Losses;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The state of a log that recovery cannot rebuild.
#[derive(Clone)]
pub(crate) struct Survivor {
    pub number: LogNumber,
    pub shared: Arc<SharedLog>,
    pub options: LogOptions,
    pub losses: Losses,
}

#[derive(Default)]
pub(crate) struct Handover {
    /// The count of slots in the table of logs.
    pub numbers: usize,
    pub logs: BTreeMap<LogId, Survivor>,
    /// Whether a running shard has taken the logs over.
    pub is_adopted: bool,
}

impl Handover {
    /// Registers a log before the store's first open.
    pub(crate) fn expect(&mut self, id: &LogId) -> &Survivor {
        self.logs.entry(id.clone()).or_insert_with(|| {
            self.numbers += 1;
            Survivor {
                number: LogNumber(self.numbers - 1),
                shared: Arc::new(SharedLog::new(id.clone())),
                options: LogOptions::default(),
                losses: Losses::default(),
            }
        })
    }
}
