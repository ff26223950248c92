//! The guarantees that the power cut and fault tests on real file systems check. They are an enum because they pass
//! between processes. The rest of the harness names its guarantees with strings.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A guarantee. If several are broken at once, the one declared first takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Promise {
    /// Nothing that was acknowledged as durable, or was readable, is lost.
    Kept,
    /// The log holds only what was appended, and nothing that was deleted.
    Right,
    /// Stored data is readable, and is not reported as corrupt.
    Readable,
    /// The directories match the manifest.
    Placed,
    /// No request fails without a fault.
    GoesOn,
    /// One log's failure does not affect another.
    Apart,
    /// No process dies, panics or hangs.
    Survives,
    /// The underlying file system mounts again.
    Mounts,
}

impl Promise {
    /// The guarantee as a sentence.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Promise::Kept => "what was acknowledged or shown is there",
            Promise::Right => "only what was appended is there, in its order",
            Promise::Readable => "what is there can be read",
            Promise::Placed => "every directory is accounted for",
            Promise::GoesOn => "nothing is refused where nothing fails",
            Promise::Apart => "one log's failure is not another's",
            Promise::Survives => "no process dies, panics or hangs",
            Promise::Mounts => "the file system comes up",
        }
    }
}

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// A violation of a guarantee.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Broken {
    /// The guarantee.
    pub promise: Promise,
    /// What was seen instead.
    pub seen: String,
}

impl Broken {
    /// A violation of `promise`.
    pub fn new(promise: Promise, seen: impl Into<String>) -> Broken {
        Broken { promise, seen: seen.into() }
    }

    /// Prefixes the description with where it was observed.
    #[must_use]
    pub fn of(self, place: impl fmt::Display) -> Broken {
        Broken { seen: format!("{place}: {}", self.seen), ..self }
    }
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.promise, self.seen)
    }
}
