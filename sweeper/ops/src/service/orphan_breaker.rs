//! The orphan sweep's circuit breaker: the directories that it has blocked, and the operator's confirmation.

use super::AdminService;
use crate::error::{Exit, OpsError};
use crate::text::count;
use crate::wire::Done;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use strandline_sweeper::orphans::OrphanReport;

/// The directories that wait for confirmation.
#[derive(Serialize, Deserialize)]
pub(crate) struct UnconfirmedOrphans {
    pub directories: Vec<String>,
    /// Identifies this list, so that a confirmation covers only what the operator saw.
    pub digest: String,
}

impl UnconfirmedOrphans {
    fn of(report: Option<&OrphanReport>) -> UnconfirmedOrphans {
        let mut directories: Vec<_> =
            report.into_iter().flat_map(OrphanReport::braked).map(|held| held.name.to_string()).collect();
        directories.sort();
        let digest = Sha256::digest(directories.join("/")).iter().map(|byte| format!("{byte:02x}")).collect();
        UnconfirmedOrphans { directories, digest }
    }
}

impl AdminService {
    pub(super) fn orphan_report(&self) -> Option<OrphanReport> {
        self.sweeper.as_ref()?.orphans()?.health().last_report
    }

    /// Selects the next drive that waits for confirmation, unless the caller chose this drive.
    pub(crate) fn on_unconfirmed_drive(&self) -> AdminService {
        self.on_drive_with(|service| self.is_pinned_to_drive || !service.unconfirmed_orphans().directories.is_empty())
    }

    pub(crate) fn unconfirmed_orphans(&self) -> UnconfirmedOrphans {
        UnconfirmedOrphans::of(self.orphan_report().as_ref())
    }

    pub(crate) fn confirm_orphans(&self, digest: &str, actor: &str) -> Result<Done, OpsError> {
        let report = self.orphan_report();
        let unconfirmed = UnconfirmedOrphans::of(report.as_ref());
        let Some((sweeper, report)) = self.sweeper.as_ref().zip(report).filter(|_| unconfirmed.digest == digest) else {
            return Err(OpsError::new(
                Exit::Refused,
                "orphans_changed",
                "the list of held directories has changed: review it again",
            ));
        };
        self.store.audit_orphans("orphans_confirmed", actor, &unconfirmed.directories, None);
        sweeper.confirm_orphans(report.braked());
        let confirmed = count(unconfirmed.directories.len() as u64, "directory");
        Ok(super::done(format!("{confirmed} confirmed; orphans.mode and orphans.removals_per_pass still apply"), None))
    }
}
