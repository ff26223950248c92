//! Questions on a terminal.

use crate::error::{Exit, OpsError};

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
