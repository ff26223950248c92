//! Calls the application's segment registry with a deadline. Late responses are ignored.

use crate::passes::decide::{AuthorityError, Standing};
use std::fmt::Display;
use std::time::Instant;
use strandline::id::SegmentId;
use strandline::pending::{Pending, block_until};
use strandline::{Forgotten, Store};

pub(crate) struct RegistryClient<'a> {
    pub(crate) store: &'a Store,
    pub(crate) deadline: Instant,
    pub(crate) at_once: usize,
}

impl RegistryClient<'_> {
    pub(crate) fn standings(&self, page: &[SegmentId]) -> Result<Vec<(SegmentId, Standing)>, AuthorityError> {
        let received = lookup(self.store, page, self.deadline)?;
        received.ok_or_else(|| request_failed("the application stopped providing a segment list"))
    }
}

/// Looks segments up. Returns `None` if there is no registry.
pub(crate) fn lookup(
    store: &Store,
    page: &[SegmentId],
    deadline: Instant,
) -> Result<Option<Vec<(SegmentId, Standing)>>, AuthorityError> {
    await_response(store.ask_host(page), deadline)
}

/// Deregisters segments. Returns `None` if there is no registry.
pub(crate) fn deregister(
    store: &Store,
    page: &[SegmentId],
    deadline: Instant,
) -> Result<Option<Vec<(SegmentId, Forgotten)>>, AuthorityError> {
    await_response(store.have_host_forget(page), deadline)
}

fn await_response<T, E: Display>(
    pending: Option<Pending<Result<Option<T>, E>>>,
    deadline: Instant,
) -> Result<Option<T>, AuthorityError> {
    let Some(pending) = pending else { return Ok(None) };
    let response = block_until(pending, Some(deadline)).ok_or_else(|| request_failed("timed out"))?;
    response.map_err(|failed| request_failed(failed.to_string()))
}

pub(crate) fn request_failed(reason: impl Into<String>) -> AuthorityError {
    AuthorityError { reason: reason.into() }
}
