//! Preconditions of an orphan pass.

use super::authority::Aborted;
use super::clock::Hold;

/// The state of the list of live segments, from the manifest or the application's registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveSet {
    /// Whether it was loaded completely and verified.
    pub complete: bool,
    /// How many segments it lists.
    pub segments: u64,
}

/// Why an orphan pass was skipped. It does not count as a sighting of any suspected orphan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Skipped {
    /// The sweep is off.
    #[error("the orphan sweep is off")]
    Off,
    /// The clock is untrusted.
    #[error("{0}")]
    ClockHeld(Hold),
    /// The segment list is incomplete, so live segments could look orphaned.
    #[error("the segment list is incomplete")]
    AuthorityPartial,
    /// The segment list is empty but segment directories exist, so it may have been lost.
    #[error("the segment list is empty but {directories} segment directories exist: the list may be lost")]
    AuthorityEmpty {
        /// The number of segment directories.
        directories: usize,
    },
    /// A lookup failed or was incomplete.
    #[error(transparent)]
    Aborted(#[from] Aborted),
}

impl From<Hold> for Skipped {
    fn from(hold: Hold) -> Skipped {
        Skipped::ClockHeld(hold)
    }
}

/// Checks that the segment list is safe to use with `directories` segment directories on disk.
///
/// # Errors
/// [`Skipped::AuthorityPartial`] and [`Skipped::AuthorityEmpty`].
pub fn check_authority(live: LiveSet, directories: usize) -> Result<(), Skipped> {
    match live {
        LiveSet { complete: false, .. } => Err(Skipped::AuthorityPartial),
        LiveSet { segments: 0, .. } if directories > 0 => Err(Skipped::AuthorityEmpty { directories }),
        LiveSet { .. } => Ok(()),
    }
}
