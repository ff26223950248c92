//! Defines a setting, which has the same name in the file, the environment and the documentation.

use super::{PREFIX, Settings};
use std::fmt;

/// The definition of one setting.
pub struct Knob {
    /// Key in the configuration file. Store settings share their names with [`strandline::Config`] fields.
    pub name: &'static str,
    /// Short description.
    pub about: &'static str,
    /// Parses and stores a value. The error describes the expected syntax.
    pub(super) set: fn(&mut Settings, &str) -> Result<(), String>,
    /// Formats the value in configuration syntax.
    pub(super) get: fn(&Settings) -> String,
    /// Copies the value from other settings.
    pub(super) copy: fn(&mut Settings, &Settings),
}

impl Knob {
    /// The environment variable for this setting.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("{PREFIX}{}", self.name.replace('.', "_").to_uppercase())
    }

    /// Whether a reload applies this setting. True for policy defaults and for sweeper settings other than `*.enabled`.
    #[must_use]
    pub fn is_live(&self) -> bool {
        if self.name.starts_with("remote.") || self.name.starts_with("encryption.") {
            return strandline::policy::TIERING_FIELDS.contains(&self.name);
        }
        self.name.contains('.') && !self.name.ends_with(".enabled")
    }

    /// Formats the value in configuration syntax.
    #[must_use]
    pub fn value(&self, settings: &Settings) -> String {
        (self.get)(settings)
    }
}

impl fmt::Debug for Knob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Knob").field("name", &self.name).finish_non_exhaustive()
    }
}
