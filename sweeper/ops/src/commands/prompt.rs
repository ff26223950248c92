//! Questions on a terminal.

use crate::error::{Exit, OpsError};
use std::io::IsTerminal;

/// Whether the user answers yes.
pub(super) fn agrees(question: &str) -> bool {
    eprint!("{question} [y/N] ");
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply).is_ok() && matches!(reply.trim().to_lowercase().as_str(), "y" | "yes")
}

/// Fails unless the user wants to continue despite `warning`.
pub(super) fn confirm(warning: &str) -> Result<(), OpsError> {
    let cancelled = || OpsError::new(Exit::Refused, "cancelled", "cancelled; nothing was changed");
    agrees(&format!("{warning} Continue?")).then_some(()).ok_or_else(cancelled)
}

/// Like [`confirm`], unless `--yes` was passed. Without a terminal, only that flag confirms.
pub(super) fn require(has_yes_flag: bool, warning: &str) -> Result<(), OpsError> {
    match (has_yes_flag, std::io::stdin().is_terminal()) {
        (true, _) => Ok(()),
        (false, true) => confirm(&crate::text::escaped_lines(warning)),
        (false, false) => Err(OpsError::new(Exit::Refused, "cancelled", format!("{warning} Pass --yes to confirm."))),
    }
}
