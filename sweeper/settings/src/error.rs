//! Errors and exit codes.

use serde::{Deserialize, Serialize};
use std::process::ExitCode;
use strandline::policy::FieldError;
use strandline::view::ViewError;
use strandline::{AuditedRefusal, LogError, OpenError, OperationError, OrphanError, PolicyError, SnapshotError};
use strandline_sweeper::node::NodeError;
use strandline_sweeper::pass::Skip;
use strandline_sweeper::tiering::TierError;

/// Stable process exit codes, documented in docs/reference/cli.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Well = 0,
    /// The command found a problem, such as corruption or a `doctor` warning.
    Found = 1,
    /// Invalid option, value or configuration.
    Usage = 2,
    /// The request was rejected and nothing changed.
    Refused = 3,
    /// The store is locked by a process that has no admin socket.
    InUse = 4,
    /// The disk or the server failed.
    Failed = 5,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Stable, machine-readable error code.
    pub error: String,
    /// Human-readable cause and remedy.
    pub message: String,
}

/// A rejected or failed operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct OpsError {
    /// Exit code for the CLI.
    pub exit: Exit,
    /// Stable, machine-readable error code.
    pub code: String,
    /// Human-readable cause and remedy.
    pub message: String,
}

impl OpsError {
    /// Creates an error.
    pub fn new(exit: Exit, code: &str, message: impl Into<String>) -> OpsError {
        OpsError { exit, code: code.to_owned(), message: message.into() }
    }

    /// Converts the error to its wire format.
    #[must_use]
    pub fn refusal(&self) -> Refusal {
        Refusal { error: self.code.clone(), message: self.message.clone() }
    }

    /// Prints the error to standard error and returns the exit code.
    #[must_use]
    pub fn tell(&self, as_json: bool) -> Exit {
        match serde_json::to_string(&self.refusal()) {
            Ok(json) if as_json => eprintln!("{json}"),
            _ => eprintln!("strandline: {}", crate::text::escaped_lines(&self.message)),
        }
        self.exit
    }
}

/// Maps an error code, local or from the server, to the exit code.
pub fn exit_of(code: &str) -> Exit {
    match code {
        _ if code.starts_with("bad_") => Exit::Usage,
        "disk" | "manifest" | "closed" | "shard_gone" | "latched" | "drive_offline" | "unconfirmed" => Exit::Failed,
        _ => Exit::Refused,
    }
}

impl AuditedRefusal for OpsError {
    fn code(&self) -> &str {
        &self.code
    }

    fn is_unknown(&self) -> bool {
        matches!(self.code.as_str(), "manifest" | "shard_gone" | "unconfirmed")
    }
}

impl From<Skip> for OpsError {
    fn from(skip: Skip) -> OpsError {
        OpsError::new(Exit::Failed, skip.cause(), skip.to_string())
    }
}

impl From<PolicyError> for OpsError {
    fn from(error: PolicyError) -> OpsError {
        let meant = match &error {
            PolicyError::Field(FieldError::Unknown { field, .. }) => crate::settings::suggest::policy_field(field),
            _ => None,
        };
        let hint = meant.map(|field| format!(". Did you mean `{field}`?")).unwrap_or_default();
        OpsError::new(exit_of(error.code()), error.code(), format!("{error}{hint}"))
    }
}

impl From<OperationError> for OpsError {
    fn from(error: OperationError) -> OpsError {
        OpsError::new(exit_of(error.code()), error.code(), error.to_string())
    }
}

impl From<OrphanError> for OpsError {
    fn from(error: OrphanError) -> OpsError {
        OpsError::new(exit_of(error.code()), error.code(), error.to_string())
    }
}

impl From<SnapshotError> for OpsError {
    fn from(error: SnapshotError) -> OpsError {
        OpsError::new(exit_of(error.code()), error.code(), error.to_string())
    }
}

/// The error code for a key that is missing, wrong or unsafe.
pub const BAD_KEY: &str = "bad_key";

impl From<strandline::encryption::KeyError> for OpsError {
    fn from(error: strandline::encryption::KeyError) -> OpsError {
        OpsError::new(Exit::Usage, BAD_KEY, error.to_string())
    }
}

impl From<OpenError> for OpsError {
    fn from(error: OpenError) -> OpsError {
        if matches!(&error, OpenError::Key(_)) {
            return OpsError::new(Exit::Usage, BAD_KEY, error.to_string());
        }
        OpsError::new(Exit::Failed, "not_opened", error.to_string())
    }
}

impl From<ViewError> for OpsError {
    fn from(error: ViewError) -> OpsError {
        match &error {
            ViewError::Key(source) => OpsError::new(Exit::Usage, BAD_KEY, source.to_string()),
            ViewError::NoStore { .. } => OpsError::new(Exit::Usage, "no_store", format!("{error} (see --root)")),
            _ => OpsError::new(Exit::Failed, "unreadable", error.to_string()),
        }
    }
}

impl From<TierError> for OpsError {
    fn from(error: TierError) -> OpsError {
        match error {
            TierError::Open(error) => error.into(),
            error => OpsError::new(Exit::Failed, "remote", error.to_string()),
        }
    }
}

impl From<LogError> for OpsError {
    fn from(error: LogError) -> OpsError {
        OpsError::new(Exit::Refused, "no_log", error.to_string())
    }
}

impl From<NodeError> for OpsError {
    fn from(error: NodeError) -> OpsError {
        match error {
            NodeError::Open(error) => error.into(),
            NodeError::Operation(error) => error.into(),
            NodeError::Policy(error) => error.into(),
            error => OpsError::new(exit_of(error.code()), error.code(), error.to_string()),
        }
    }
}
