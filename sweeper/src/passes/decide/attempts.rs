//! Failed orphan removals.

use super::entry::DirectoryName;
use std::collections::HashMap;

/// Failed removals per directory. Directories with failures are tried last, so they cannot starve the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attempts(HashMap<DirectoryName, u32>);

impl Attempts {
    /// Records a failure.
    pub fn failed(&mut self, name: &DirectoryName) {
        let failures = self.0.entry(name.clone()).or_default();
        *failures = failures.saturating_add(1);
    }

    /// Drops the directories for which `is_there` is false.
    pub fn retain(&mut self, is_there: impl Fn(&DirectoryName) -> bool) {
        self.0.retain(|name, _| is_there(name));
    }

    /// The number of failures of a directory.
    #[must_use]
    pub fn failures(&self, name: &DirectoryName) -> u32 {
        self.0.get(name).copied().unwrap_or_default()
    }
}
