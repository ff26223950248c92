//! The error of every request.

use serde::{Deserialize, Serialize};
use strandline_embed::ErrorKind;

/// Why a request has failed.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Failure {
    /// Another member or a later attempt may succeed. A write may have taken effect.
    #[error("{0}")]
    Unavailable(String),
    /// The group has another offset than expected. Nothing was written.
    #[error("{0}")]
    Conflict(String),
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
}

impl Failure {
    pub(crate) fn unavailable(cause: impl std::fmt::Display) -> Failure {
        Failure::Unavailable(format!("{cause:#}"))
    }

    pub(crate) fn refused(cause: impl std::fmt::Display) -> Failure {
        Failure::Refused(format!("{cause:#}"))
    }

    /// A member of a later release may know it.
    pub(crate) fn unknown_request(cause: rmp_serde::decode::Error) -> Failure {
        Failure::Unavailable(format!("it does not understand the request: {cause}"))
    }
}

impl From<strandline_embed::Error> for Failure {
    fn from(error: strandline_embed::Error) -> Failure {
        match error.kind() {
            ErrorKind::Conflict => Failure::Conflict(error.to_string()),
            ErrorKind::Invalid | ErrorKind::TooLarge | ErrorKind::OutOfRange | ErrorKind::Limit => {
                Failure::Refused(error.to_string())
            }
            _ => Failure::Unavailable(error.to_string()),
        }
    }
}
