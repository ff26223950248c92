//! Lists and adds drives.

use crate::policies::ACTOR;
use crate::{DriveInfo, Result, Strandline};
use std::path::Path;

impl Strandline {
    /// The state of each drive. Does not block.
    pub fn drives(&self) -> Result<Vec<DriveInfo>> {
        Ok(self.node()?.drives())
    }

    /// Adds an empty directory as a drive, or takes back one that was restored there, and returns its number. Pass it to
    /// [`Builder::drive`](crate::Builder::drive) from the next start on. Blocks.
    pub fn add_drive(&self, directory: impl AsRef<Path>) -> Result<usize> {
        Ok(self.services()?.node.add_drive(directory.as_ref(), ACTOR)?.done)
    }
}
