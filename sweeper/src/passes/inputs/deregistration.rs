//! Removes segments from the application's registry. This must be durable before the store deletes them.

use super::authority;
use super::reply::Refused;
use crate::passes::decide::AuthorityError;
use std::collections::{HashMap, HashSet};
use std::time::Instant;
use strandline::id::SegmentId;
use strandline::{Forgotten, LogId, Store};

const DEREGISTER_BATCH: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Deregistration {
    /// Segments that must be deregistered before deletion.
    due: HashSet<SegmentId>,
    responses: HashMap<SegmentId, Forgotten>,
    /// Why the remaining responses are missing.
    failure: Option<AuthorityError>,
}

impl Deregistration {
    /// Deregisters `due`, oldest first. After a refusal, later pages omit that log.
    pub(crate) fn of(store: &Store, due: Vec<SegmentId>, deadline: Instant) -> Deregistration {
        let mut deregistration = Deregistration { due: due.iter().cloned().collect(), ..Deregistration::default() };
        let mut stopped = HashSet::<LogId>::new();
        for page in due.chunks(DEREGISTER_BATCH) {
            let page: Vec<SegmentId> = page.iter().filter(|segment| !stopped.contains(&segment.log)).cloned().collect();
            if page.is_empty() {
                continue;
            }
            let received = match authority::deregister(store, &page, deadline) {
                Ok(Some(responses)) => responses,
                Ok(None) => {
                    deregistration.failure =
                        Some(authority::request_failed("Host::lookup is implemented but Host::forget is not"));
                    break;
                }
                Err(error) => {
                    deregistration.failure = Some(error);
                    break;
                }
            };
            deregistration.responses.extend(received);
            let kept = page.iter().filter(|segment| deregistration.check(segment).is_err());
            stopped.extend(kept.map(|segment| segment.log.clone()));
        }
        deregistration
    }

    /// Checks that a segment may be deleted.
    ///
    /// # Errors
    /// The registry refused or did not respond.
    pub(crate) fn check(&self, segment: &SegmentId) -> Result<(), Refused> {
        if !self.due.contains(segment) {
            return Ok(());
        }
        match self.responses.get(segment) {
            Some(Forgotten::Ok | Forgotten::NoSuchSegment) => Ok(()),
            Some(other) => Err(Refused::Kept(other.clone())),
            None => {
                let left_out = || authority::request_failed("the response omitted the segment");
                Err(Refused::Silent(self.failure.clone().unwrap_or_else(left_out)))
            }
        }
    }
}
