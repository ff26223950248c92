//! Selects the I/O backend from the configuration and the environment.

use super::setup_error::SetupError;
use serde::Serialize;
use std::fmt;

/// The environment variable with which an operator can override the configured backend.
pub const BACKEND_VARIABLE: &str = "STRANDLINE_BACKEND";

/// The I/O backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Backend {
    /// Use io_uring if available; otherwise warn once and use the POSIX backend.
    #[default]
    Auto,
    /// Require io_uring.
    Uring,
    /// Use blocking system calls on a small thread pool.
    Posix,
}

impl Backend {
    const ALL: [Backend; 3] = [Backend::Auto, Backend::Uring, Backend::Posix];

    /// The backend named by [`BACKEND_VARIABLE`], or `self` if that is unset or empty.
    ///
    /// # Errors
    /// [`SetupError::UnknownBackend`].
    pub fn unless_overruled(self) -> Result<Backend, SetupError> {
        self.overridden_by(std::env::var_os(BACKEND_VARIABLE).map(|value| value.to_string_lossy().into_owned()))
    }

    fn overridden_by(self, setting: Option<String>) -> Result<Backend, SetupError> {
        let Some(value) = setting.filter(|value| !value.is_empty()) else { return Ok(self) };
        let named = Backend::ALL.into_iter().find(|backend| backend.to_string() == value);
        named.ok_or(SetupError::UnknownBackend { value })
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Backend::Auto => "auto",
            Backend::Uring => "uring",
            Backend::Posix => "posix",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ur_13_the_environment_overrides_the_backend_and_is_validated() {
        for configured in Backend::ALL {
            assert_eq!(configured.overridden_by(None), Ok(configured));
            assert_eq!(configured.overridden_by(Some(String::new())), Ok(configured));
            for setting in Backend::ALL {
                assert_eq!(configured.overridden_by(Some(setting.to_string())), Ok(setting));
            }
            let refused = configured.overridden_by(Some("Posix".into())).expect_err("names are case-sensitive");
            assert_eq!(refused, SetupError::UnknownBackend { value: "Posix".into() });
            assert!(refused.to_string().contains("STRANDLINE_BACKEND"), "{refused}");
        }
    }
}
