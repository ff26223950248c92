//! How much a log can take, as its shard has measured it.

use crate::claimant::Claimant;
use crate::error::AppendError;
use crate::id::LogId;

#[derive(Clone, Copy, Debug, Default)]
pub struct Room {
    pub(crate) free: u64,
    pub(crate) hard: u64,
    /// Whether producers are refused, which lasts until `free` is well above `hard`.
    pub(crate) is_full: bool,
    /// The readable bytes, and their limit.
    pub(crate) backlog: Option<(u64, u64)>,
}

impl Room {
    /// Whether the disk takes `bytes`, after others have `taken` some since the measurement.
    pub fn check_disk(&self, log: &LogId, claimant: Claimant, bytes: u64, taken: u64) -> Result<(), AppendError> {
        let free = self.free.saturating_sub(taken);
        if (self.is_full && claimant == Claimant::Producer) || !claimant.admits(bytes, free, self.hard) {
            let free = if self.is_full { free } else { free.saturating_sub(bytes) };
            return Err(AppendError::DiskAlmostFull { log: log.clone(), free, mark: self.hard });
        }
        Ok(())
    }

    /// Whether the backlog is below this `multiple` of its limit, after these bytes were `added` since the measurement.
    pub fn check_backlog(&self, log: &LogId, added: u64, multiple: u64) -> Result<(), AppendError> {
        match self.backlog {
            Some((bytes, limit)) if bytes + added >= limit.saturating_mul(multiple) => {
                Err(AppendError::BacklogFull { log: log.clone(), bytes: bytes + added, limit })
            }
            _ => Ok(()),
        }
    }
}
