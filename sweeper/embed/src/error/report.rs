//! Creates errors outside the store, and carries them between processes.

use super::{Error, ErrorKind, Leader, Redirect};
use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// All that a program needs to know of an [`Error`], in a form that can be cloned and serialized.
///
/// ```
/// use strandline_embed::{Error, ErrorKind, ErrorReport};
///
/// let sent = ErrorReport::from(&Error::new(ErrorKind::Unavailable, "no response").in_doubt());
/// let received = Error::from(sent);
/// assert_eq!(received.kind(), ErrorKind::Unavailable);
/// assert!(received.may_have_taken_effect());
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct ErrorReport {
    /// See [`Error::kind`].
    pub kind: ErrorKind,
    /// The cause, for people.
    pub message: String,
    /// See [`Error::may_have_taken_effect`].
    pub may_have_taken_effect: bool,
    /// See [`Error::leader`].
    pub leader: Option<Leader>,
}

impl From<&Error> for ErrorReport {
    fn from(error: &Error) -> ErrorReport {
        let message = match error {
            // The report has the leader in its own field.
            Error::NotLeader(redirect) => redirect.message.clone(),
            other => other.to_string(),
        };
        ErrorReport {
            kind: error.kind(),
            message,
            may_have_taken_effect: error.may_have_taken_effect(),
            leader: error.leader().cloned(),
        }
    }
}

impl From<ErrorReport> for Error {
    /// Uses the kind's own variant if that can hold the whole report.
    fn from(report: ErrorReport) -> Error {
        match (report.kind, report.may_have_taken_effect, &report.leader) {
            (ErrorKind::NotLeader, false, _) => {
                Error::NotLeader(Redirect { message: report.message, leader: report.leader.map(Box::new) })
            }
            (ErrorKind::Unconfirmed, _, None) => Error::Unconfirmed(report.message),
            (ErrorKind::Conflict, false, None) => Error::Conflict(report.message),
            (ErrorKind::Deleted, false, None) => Error::Deleted(report.message),
            (ErrorKind::Invalid, false, None) => Error::Invalid(report.message),
            (ErrorKind::Limit, false, None) => Error::Limit(report.message),
            _ => Error::Reported(Box::new(report)),
        }
    }
}

impl Error {
    /// An error of the application, such as the response of a cluster's service. Unless its kind is
    /// [`Unconfirmed`](ErrorKind::Unconfirmed), it says that nothing was written.
    pub fn new(kind: ErrorKind, message: impl Display) -> Error {
        ErrorReport { kind, message: format!("{message:#}"), may_have_taken_effect: false, leader: None }.into()
    }

    /// The same error, for a write that [may have taken effect](Error::may_have_taken_effect).
    #[must_use]
    pub fn in_doubt(self) -> Error {
        ErrorReport { may_have_taken_effect: true, ..ErrorReport::from(&self) }.into()
    }

    /// The same error, naming a [leader](Error::leader).
    #[must_use]
    pub fn with_leader(self, leader: Leader) -> Error {
        ErrorReport { leader: Some(leader), ..ErrorReport::from(&self) }.into()
    }
}
