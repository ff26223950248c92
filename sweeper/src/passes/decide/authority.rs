//! Orphan sweep, step 2: lists the segment IDs to look up and evaluates the responses.

use super::candidates::{Candidate, Candidates};
use super::entry::DirectoryName;
use std::collections::{BTreeSet, HashMap};
pub use strandline::Standing;
use strandline::id::SegmentId;
use strandline::outlined;

/// A request to the [`Authority`](super::Authority) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("segment registry request failed: {reason}")]
pub struct AuthorityError {
    /// The error message or timeout.
    pub reason: String,
}

/// Why an orphan pass was aborted. It does not count as a sighting of any suspected orphan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Aborted {
    /// A lookup failed.
    #[error(transparent)]
    Failed(AuthorityError),
    /// The response was incomplete.
    #[error("the segment registry's response omitted {no_response} segments, including {first}")]
    Partial {
        /// The number of omitted segments.
        no_response: usize,
        /// One of them.
        first: SegmentId,
    },
}

/// The lookups that an orphan pass needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupRequest {
    candidates: Vec<Candidate>,
    directories: usize,
    ids: Vec<SegmentId>,
}

impl LookupRequest {
    /// Collects the distinct segment IDs that the candidates' names can denote.
    #[must_use]
    pub fn new(candidates: &Candidates) -> LookupRequest {
        let ids: BTreeSet<&SegmentId> =
            outlined::collect(candidates.found.iter().flat_map(|candidate| &candidate.readings));
        let ids = ids.into_iter().cloned().collect();
        LookupRequest { candidates: candidates.found.clone(), directories: candidates.directories, ids }
    }

    /// The IDs in pages of at most `ids_max`; 0 counts as 1.
    pub fn pages(&self, ids_max: usize) -> impl Iterator<Item = &[SegmentId]> {
        self.ids.chunks(ids_max.max(1))
    }
}

/// Accumulated lookup responses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LookupResponses {
    standings: HashMap<SegmentId, Standing>,
    failed: Option<AuthorityError>,
}

impl LookupResponses {
    /// Adds one page. If responses conflict, the one that keeps the directory wins. Unrequested IDs are ignored.
    pub fn take(&mut self, page: Result<Vec<(SegmentId, Standing)>, AuthorityError>) {
        match page {
            Err(error) => self.failed = self.failed.take().or(Some(error)),
            Ok(responses) => {
                for (id, standing) in responses {
                    let kept = self.standings.entry(id).or_insert(standing);
                    *kept = standing.max(*kept);
                }
            }
        }
    }
}

/// Candidates that neither the manifest nor the registry, whichever is the source of truth, knows. Only [`explain`]
/// creates this, so a directory cannot be removed without a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unexplained {
    pub(super) candidates: Vec<Candidate>,
    pub(super) directories: usize,
}

impl Unexplained {
    /// The names, oldest first.
    pub fn names(&self) -> impl Iterator<Item = &DirectoryName> {
        self.candidates.iter().map(|candidate| &candidate.name)
    }
}

/// The candidates, classified by the lookup responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explained {
    /// Directories of a known segment, which are kept.
    pub known: Vec<DirectoryName>,
    /// Directories kept for this pass, with the segment whose status is uncertain.
    pub undecided: Vec<(DirectoryName, SegmentId, Standing)>,
    /// Suspected orphans.
    pub unexplained: Unexplained,
}

/// Classifies each candidate: known if any of its IDs is known, unexplained if all are unknown, otherwise undecided.
///
/// # Errors
/// [`Aborted`] if a lookup failed or omitted an ID.
pub fn explain(request: LookupRequest, responses: &LookupResponses) -> Result<Explained, Aborted> {
    if let Some(error) = &responses.failed {
        return Err(Aborted::Failed(error.clone()));
    }
    let mut no_response = request.ids.iter().filter(|id| !responses.standings.contains_key(id));
    if let Some(first) = no_response.next() {
        let no_response = no_response.count().saturating_add(1);
        return Err(Aborted::Partial { no_response, first: first.clone() });
    }
    let unexplained = Unexplained { candidates: Vec::new(), directories: request.directories };
    let mut explained = Explained { known: Vec::new(), undecided: Vec::new(), unexplained };
    for candidate in request.candidates {
        let standing = |id: &SegmentId| responses.standings.get(id).copied().unwrap_or(Standing::Unroutable);
        let best = candidate.readings.iter().map(|id| (standing(id), id)).max_by_key(|(standing, _)| *standing);
        match best {
            Some((Standing::Known, _)) => explained.known.push(candidate.name),
            Some((Standing::Unknown, _)) => explained.unexplained.candidates.push(candidate),
            Some((standing, id)) => explained.undecided.push((candidate.name.clone(), id.clone(), standing)),
            // Every candidate has at least one segment ID.
            None => {}
        }
    }
    Ok(explained)
}
