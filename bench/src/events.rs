//! Events that a job's process sends to the supervisor on stdout. They use MessagePack, as JSON has no NaN or infinity.

use crate::limits::{self, Limit};
use crate::rounds::Outcome;
use serde::{Deserialize, Serialize};
use std::io::Write;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    /// What is running now.
    Status(String),
    /// A case's results after one more round.
    Round(Outcome),
    /// What a case has measured so far, within a round.
    Partial(Outcome),
    /// The host limits that the process has run into.
    Limits(Vec<Limit>),
    /// The final results of all its cases.
    Finished(Vec<Outcome>),
    /// The host lacks a resource that the job needs.
    CannotRun(String),
    Failed(String),
}

/// Sends an event to the supervisor, preceded by the host limits hit so far.
/// If the supervisor is gone, this process is killed.
pub(crate) fn send(event: Event) {
    let mut output = std::io::stdout().lock();
    for event in [Event::Limits(limits::met()), event] {
        let _ = output.write_all(&rmp_serde::to_vec(&event).expect("plain data"));
    }
    let _ = output.flush();
}
