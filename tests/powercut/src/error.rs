//! Errors that abort a run. Violations are reported as results instead.

use std::io;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// A program is not installed, or cannot be run.
    #[error("{program}: {source}: install it, and run this as root")]
    Program { program: &'static str, source: io::Error },
    /// A program failed.
    #[error("{program} {arguments}: {stderr}")]
    Failed {
        program: &'static str,
        arguments: String,
        /// The program's standard error.
        stderr: String,
    },
    /// A system operation failed.
    #[error("{doing}: {source}")]
    System {
        /// The operation that failed.
        doing: &'static str,
        source: io::Error,
    },
    /// The workload's store failed without a power cut.
    #[error("the workload: {0}")]
    Workload(String),
    /// The user interrupted the run.
    #[error("stopped by a signal; everything was taken down")]
    Interrupted,
}

/// Returns a `map_err` adapter that names the failed operation.
pub(crate) fn system(doing: &'static str) -> impl FnOnce(io::Error) -> RunError {
    move |source| RunError::System { doing, source }
}
