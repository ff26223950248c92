//! Creates the [`Error`]s of a cluster, and says which of them end a request.

use std::fmt::Display;
use strandline_embed::{Error, ErrorKind};

pub(crate) fn unavailable(cause: impl Display) -> Error {
    Error::new(ErrorKind::Unavailable, cause)
}

pub(crate) fn invalid(cause: impl Display) -> Error {
    Error::new(ErrorKind::Invalid, cause)
}

pub(crate) fn not_found(message: String) -> Error {
    Error::new(ErrorKind::NotFound, message)
}

/// An error of the files or sockets that a member needs. Unless the system has failed, a setting is wrong.
pub(crate) fn of_setup(error: anyhow::Error) -> Error {
    let kind = match error.downcast_ref::<Error>() {
        Some(own) => own.kind(),
        None if error.is::<std::io::Error>() => ErrorKind::Other,
        None => ErrorKind::Invalid,
    };
    Error::new(kind, error)
}

/// A member of a later release may know it.
pub(crate) fn unknown_request(cause: rmp_serde::decode::Error) -> Error {
    unavailable(format!("it does not understand the request: {cause}"))
}

/// Whether every member would give this error, now and later.
pub(crate) fn is_final(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Conflict
            | ErrorKind::Deleted
            | ErrorKind::Expired
            | ErrorKind::Invalid
            | ErrorKind::Limit
            | ErrorKind::NotFound
            | ErrorKind::OutOfRange
            | ErrorKind::TooLarge
    )
}

/// Remembers whether any attempt of a request may have taken effect, which the last error has to say.
#[derive(Default)]
pub(crate) struct Attempts {
    is_in_doubt: bool,
}

impl Attempts {
    pub(crate) fn failed(&mut self, error: Error) -> Error {
        self.is_in_doubt |= error.may_have_taken_effect();
        if self.is_in_doubt { error.in_doubt() } else { error }
    }
}
