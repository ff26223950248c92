//! The orphan sweep's mode.

use super::guard::Skipped;
use std::fmt;
use std::str::FromStr;

/// What the sweep does with orphans.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mode {
    /// Quarantine them, and delete them after the hold time.
    Delete,
    /// Only report them. The default.
    #[default]
    Report,
    /// Do not scan.
    Off,
}

/// An invalid mode name. There is no fallback, so a mistyped `off` cannot delete data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid orphan mode {asked:?}; expected one of delete, report, off")]
pub struct ModeError {
    /// The rejected name.
    pub asked: String,
}

impl Mode {
    /// Checks that the sweep is enabled.
    ///
    /// # Errors
    /// [`Skipped::Off`].
    pub fn begin(self) -> Result<(), Skipped> {
        if self == Mode::Off { Err(Skipped::Off) } else { Ok(()) }
    }
}

impl FromStr for Mode {
    type Err = ModeError;

    fn from_str(asked: &str) -> Result<Mode, ModeError> {
        let modes = [Mode::Delete, Mode::Report, Mode::Off];
        let mode = modes.into_iter().find(|mode| mode.to_string() == asked);
        mode.ok_or_else(|| ModeError { asked: asked.to_owned() })
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mode::Delete => "delete",
            Mode::Report => "report",
            Mode::Off => "off",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn only_the_three_mode_names_parse(asked in "(delete|report|off|Delete|OFF| off|false|)[a-z ]{0,2}") {
            let is_mode = ["delete", "report", "off"].contains(&asked.as_str());
            match asked.parse::<Mode>() {
                Ok(mode) => prop_assert!(is_mode && mode.to_string() == asked),
                Err(error) => {
                    let quoted = format!("{asked:?}");
                    prop_assert!(!is_mode && error.to_string().contains(&quoted));
                }
            }
        }
    }
}
