//! Removes segments from the application's registry. This must be durable before the store deletes them.

use super::authority;
use super::reply::Refused;
use crate::decide::AuthorityError;
use std::collections::{HashMap, HashSet};
use std::time::Instant;
use strandline::id::SegmentId;
use strandline::{Forgotten, LogId, Store};

const FORGOTTEN_AT_ONCE: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Deregistration {
    /// Segments that must be deregistered before deletion.
    due: HashSet<SegmentId>,
    answers: HashMap<SegmentId, Forgotten>,
    /// Why the remaining responses are missing.
    silent: Option<AuthorityError>,
}

impl Deregistration {
    /// Deregisters `due`, oldest first. After a refusal, later pages omit that log.
    pub(crate) fn of(store: &Store, due: Vec<SegmentId>, deadline: Instant) -> Deregistration {
        let mut deregistration = Deregistration { due: due.iter().cloned().collect(), ..Deregistration::default() };
        let mut stopped = HashSet::<LogId>::new();
        for page in due.chunks(FORGOTTEN_AT_ONCE) {
            let page: Vec<SegmentId> = page.iter().filter(|segment| !stopped.contains(&segment.log)).cloned().collect();
            if page.is_empty() {
                continue;
            }
            let answered = match authority::forget(store, &page, deadline) {
                Ok(Some(answers)) => answers,
                Ok(None) => {
                    deregistration.silent =
                        Some(authority::no_answer("Host::lookup is implemented but Host::forget is not"));
                    break;
                }
                Err(error) => {
                    deregistration.silent = Some(error);
                    break;
                }
            };
            deregistration.answers.extend(answered);
            let kept = page.iter().filter(|segment| deregistration.to(segment).is_err());
            stopped.extend(kept.map(|segment| segment.log.clone()));
        }
        deregistration
    }

    /// Checks that a segment may be deleted.
    ///
    /// # Errors
    /// The registry refused or did not respond.
    pub(crate) fn to(&self, segment: &SegmentId) -> Result<(), Refused> {
        if !self.due.contains(segment) {
            return Ok(());
        }
        match self.answers.get(segment) {
            Some(Forgotten::Ok | Forgotten::NoSuchSegment) => Ok(()),
            Some(other) => Err(Refused::Kept(other.clone())),
            None => {
                let left_out = || authority::no_answer("the response omitted the segment");
                Err(Refused::Silent(self.silent.clone().unwrap_or_else(left_out)))
            }
        }
    }
}
