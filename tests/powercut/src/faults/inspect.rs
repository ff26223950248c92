//! Opens a store after the fault has ended and checks it against the models. Any error is now a violation.

use super::job::{Job, JobResult};
use super::model::{Model, Shutdown};
use super::session::Session;
use crate::check::{misplaced, read};
use strandline::Level;
use strandline_tests::tiers::promise::{Broken, Promise};

/// The number of batches appended to each log after its check.
const EXTRA_BATCHES: usize = 2;

/// Checks every log, and then appends to it.
pub(crate) fn check_all(job: &Job, models: &[Model], closes: bool) -> JobResult {
    let mut session = Session::new(job, models);
    session.strict = true;
    if !session.open() {
        return session.result;
    }
    for log in 0..models.len() {
        check_log(&mut session, log);
        check_append(&mut session, log);
    }
    match session.store().map(misplaced) {
        Some(Ok(wrong)) => wrong.into_iter().for_each(|wrong| session.violated(Broken::new(Promise::Placed, wrong))),
        Some(Err(error)) => session.violated(Broken::new(Promise::GoesOn, error)),
        None => {}
    }
    if closes {
        session.close(Shutdown::Lost);
    } else {
        session.leave(Shutdown::Lost);
    }
    session.result
}

fn check_log(session: &mut Session<'_>, which: usize) {
    session.find_log(which);
    session.result.checked += session.model(which).durable_count();
    let of = session.model(which).log();
    let found = match session.log(which).map(|log| read(&log, of)).transpose() {
        Ok(found) => found,
        Err(error) => return session.violated(error.broken().of(format_args!("log {which}"))),
    };
    match session.model(which).allows(found.as_ref()) {
        Ok(()) => session.model(which).reset_to(found.as_ref()),
        Err(broken) => session.violated(broken.of(format_args!("log {which}"))),
    }
}

fn check_append(session: &mut Session<'_>, which: usize) {
    session.verify(which);
    session.open_log(which);
    session.append(which, EXTRA_BATCHES, Level::Durable);
    session.read(which);
}
