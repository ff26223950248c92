//! Asks the application's segment registry, if there is one, whether segments may be deleted.

use super::authority::{ask, no_answer};
use super::deregistration::Deregistration;
use super::reply::Refused;
use crate::decide::{AuthorityError, Planned, Standing};
use std::collections::HashMap;
use std::time::Instant;
use strandline::Store;
use strandline::id::SegmentId;

const ASKED_AT_ONCE: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Approval {
    /// There is no registry, so no approval is needed.
    Own,
    /// The registry's responses.
    Host(HashMap<SegmentId, Standing>),
    /// The lookup failed or timed out.
    Silent(AuthorityError),
}

impl Approval {
    pub(crate) fn ask(store: &Store, segments: &[SegmentId], deadline: Instant) -> Approval {
        let mut standings = HashMap::new();
        for page in segments.chunks(ASKED_AT_ONCE) {
            match ask(store, page, deadline) {
                Ok(Some(answers)) => standings.extend(answers),
                Ok(None) => return Approval::Own,
                Err(error) => return Approval::Silent(error),
            }
        }
        Approval::Host(standings)
    }

    /// Deregisters the segments in `going` that the registry still lists.
    pub(crate) fn forget(&self, store: &Store, going: &[Planned], deadline: Instant) -> Deregistration {
        let Approval::Host(standings) = self else { return Deregistration::default() };
        let going = going.iter().map(|planned| &planned.segment);
        let known = going.filter(|segment| standings.get(segment) == Some(&Standing::Known));
        Deregistration::of(store, known.cloned().collect(), deadline)
    }

    /// Checks that a segment may be deleted.
    ///
    /// # Errors
    /// It is migrating, misplaced or unroutable, or the registry did not respond.
    pub(crate) fn to(&self, segment: &SegmentId) -> Result<(), Refused> {
        let standings = match self {
            Approval::Own => return Ok(()),
            Approval::Silent(error) => return Err(Refused::Silent(error.clone())),
            Approval::Host(standings) => standings,
        };
        match standings.get(segment) {
            // An interrupted pass may have deregistered it already.
            Some(Standing::Known | Standing::Unknown) => Ok(()),
            Some(other) => Err(Refused::Standing(*other)),
            None => Err(Refused::Silent(no_answer("the response omitted the segment"))),
        }
    }
}
