//! Violations of the store's guarantees, which the harness calls promises.

use std::fmt;

/// A guarantee that a run violated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The guarantee, as a sentence.
    pub promise: &'static str,
    /// What was seen instead.
    pub seen: String,
}

/// A value, or the violation that occurred while computing it.
pub type Checked<T = ()> = Result<T, Violation>;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broken promise: {}: {}", self.promise, self.seen)
    }
}

/// Returns a violation.
///
/// # Errors
/// Always.
pub fn broken<T>(promise: &'static str, seen: impl Into<String>) -> Checked<T> {
    Err(Violation { promise, seen: seen.into() })
}

/// Checks that a guarantee holds. Calls `seen` only if it does not.
///
/// # Errors
/// The violation.
pub fn ensure(holds: bool, promise: &'static str, seen: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { broken(promise, seen()) }
}
