//! Asks the application's segment registry, if there is one, whether segments may be deleted.

use super::authority::{lookup, request_failed};
use super::deregistration::Deregistration;
use super::reply::Refused;
use crate::passes::decide::{AuthorityError, Standing};
use std::collections::HashMap;
use std::time::Instant;
use strandline::Store;
use strandline::id::SegmentId;

const LOOKUP_BATCH: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Approval {
    /// There is no registry, so no approval is needed.
    NotNeeded,
    /// The registry's responses.
    Responses(HashMap<SegmentId, Standing>),
    /// The lookup failed or timed out.
    Failed(AuthorityError),
}

impl Approval {
    pub(crate) fn request(store: &Store, segments: &[SegmentId], deadline: Instant) -> Approval {
        let mut standings = HashMap::new();
        for page in segments.chunks(LOOKUP_BATCH) {
            match lookup(store, page, deadline) {
                Ok(Some(responses)) => standings.extend(responses),
                Ok(None) => return Approval::NotNeeded,
                Err(error) => return Approval::Failed(error),
            }
        }
        Approval::Responses(standings)
    }

    /// Deregisters the segments in `expiring` that the registry still lists.
    pub(crate) fn deregister(&self, store: &Store, expiring: &[SegmentId], deadline: Instant) -> Deregistration {
        let Approval::Responses(standings) = self else { return Deregistration::default() };
        let known = expiring.iter().filter(|segment| standings.get(segment) == Some(&Standing::Known));
        Deregistration::of(store, known.cloned().collect(), deadline)
    }

    /// Checks that a segment may be deleted.
    ///
    /// # Errors
    /// It is migrating, misplaced or unroutable, or the registry did not respond.
    pub(crate) fn check(&self, segment: &SegmentId) -> Result<(), Refused> {
        let standings = match self {
            Approval::NotNeeded => return Ok(()),
            Approval::Failed(error) => return Err(Refused::Silent(error.clone())),
            Approval::Responses(standings) => standings,
        };
        match standings.get(segment) {
            // An interrupted pass may have deregistered it already.
            Some(Standing::Known | Standing::Unknown) => Ok(()),
            Some(other) => Err(Refused::Standing(*other)),
            None => Err(Refused::Silent(request_failed("the response omitted the segment"))),
        }
    }
}
