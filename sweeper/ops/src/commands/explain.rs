//! `explain`: reports the retention decision for each segment.

use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::request::AdminRequest;
use crate::service::segment;
use crate::store_handle::StoreHandle;
use crate::topic_text::show;
use crate::wire::{Explained, Topics};
use clap::Args;

/// Arguments of `explain`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Explain {
    /// Topic name or segment directory name.
    #[arg(value_name = "TOPIC|SEGMENT")]
    what: String,
}

impl Explain {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        let handle = StoreHandle::open(globals)?;
        let explained = self.explain(&handle)?;
        explained.iter().try_for_each(|log| print(globals, log))?;
        handle.close()?;
        super::expiring::note_hold(globals);
        let is_well = explained.iter().all(|log| log.warnings.is_empty());
        Ok(if is_well { Exit::Well } else { Exit::Found })
    }

    fn explain(&self, handle: &StoreHandle) -> Result<Vec<Explained>, OpsError> {
        let topics: Topics = handle.request(AdminRequest::Topics {})?;
        // A topic may have the same name as a segment directory. The topic takes precedence.
        if let Some(topic) = topics.topics.iter().find(|topic| topic.topic == crate::service::canonical(&self.what)) {
            let request = |range| handle.request(AdminRequest::Explain { topic: topic.topic.clone(), range });
            return topic.ranges.iter().map(|log| request(log.range)).collect();
        }
        let unknown = || {
            let message = format!("no topic or segment {:?}: run `strandline ls` to list topics", self.what);
            OpsError::new(Exit::Refused, "no_such_topic", message)
        };
        let id = segment(&self.what).map_err(|_| unknown())?;
        let (topic, range) = (show(&id.log.topic), id.log.partition.get());
        let mut log: Explained = handle.request(AdminRequest::Explain { topic, range }).map_err(|_| unknown())?;
        log.segments.retain(|segment| segment.segment == self.what);
        if log.segments.is_empty() { Err(unknown()) } else { Ok(vec![log]) }
    }
}
