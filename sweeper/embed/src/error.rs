//! One error type for all calls.

/// A result with [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A name, number or setting is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The store was closed through this handle or a clone.
    #[error("the store is closed")]
    Closed,
    /// The store did not open.
    #[error(transparent)]
    Open(#[from] strandline::OpenError),
    /// A log did not open.
    #[error(transparent)]
    Log(#[from] strandline::LogError),
    /// A record is too large or invalid.
    #[error(transparent)]
    Record(#[from] strandline::BatchError),
    /// An append failed.
    #[error(transparent)]
    Append(#[from] strandline::AppendError),
    /// A read failed.
    #[error(transparent)]
    Read(#[from] strandline::ReadError),
    /// A batch is in an application's own layout.
    #[error(transparent)]
    Decode(#[from] strandline::batch::DecodeError),
    /// A policy was rejected.
    #[error(transparent)]
    Policy(#[from] strandline::PolicyError),
    /// Listing or deleting failed.
    #[error(transparent)]
    Operation(#[from] strandline::VerbError),
    /// The store did not close cleanly. Acknowledged records are safe.
    #[error(transparent)]
    Close(#[from] strandline::CloseError),
    /// A thread or socket could not be created.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
