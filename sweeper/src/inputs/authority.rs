//! Calls the application's segment registry with a deadline. Late responses are ignored.

use crate::decide::{AuthorityError, Standing};
use std::fmt::Display;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Instant;
use strandline::id::SegmentId;
use strandline::pending::Pending;
use strandline::{Forgotten, Store};

pub(crate) struct HostAuthority<'a> {
    pub(crate) store: &'a Store,
    pub(crate) deadline: Instant,
    pub(crate) at_once: usize,
}

impl HostAuthority<'_> {
    pub(crate) fn standings(&self, page: &[SegmentId]) -> Result<Vec<(SegmentId, Standing)>, AuthorityError> {
        let answered = ask(self.store, page, self.deadline)?;
        answered.ok_or_else(|| no_answer("the application stopped providing a segment list"))
    }
}

/// Looks segments up. Returns `None` if there is no registry.
pub(crate) fn ask(
    store: &Store,
    page: &[SegmentId],
    deadline: Instant,
) -> Result<Option<Vec<(SegmentId, Standing)>>, AuthorityError> {
    answer_of(store.ask_host(page), deadline)
}

/// Deregisters segments. Returns `None` if there is no registry.
pub(crate) fn forget(
    store: &Store,
    page: &[SegmentId],
    deadline: Instant,
) -> Result<Option<Vec<(SegmentId, Forgotten)>>, AuthorityError> {
    answer_of(store.have_host_forget(page), deadline)
}

fn answer_of<T: Send + 'static, E: Display + Send + 'static>(
    pending: Option<Pending<Result<Option<T>, E>>>,
    deadline: Instant,
) -> Result<Option<T>, AuthorityError> {
    let Some(pending) = pending else { return Ok(None) };
    let (give, given) = sync_channel(1);
    // A late response is dropped.
    pending.on_ready(move |answer| drop(give.try_send(answer)));
    let answer =
        given.recv_timeout(deadline.saturating_duration_since(Instant::now())).map_err(|error| match error {
            RecvTimeoutError::Timeout => no_answer("timed out"),
            RecvTimeoutError::Disconnected => no_answer("the request was dropped"),
        })?;
    answer.map_err(|failed| no_answer(failed.to_string()))
}

pub(crate) fn no_answer(reason: impl Into<String>) -> AuthorityError {
    AuthorityError { reason: reason.into() }
}
