//! The script that runs with a fault armed. It continues after errors.

use super::job::{Job, JobResult};
use super::model::{Model, Shutdown};
use super::plan::End;
use super::session::Session;
use crate::content::{LOGS, LONG};
use std::time::Duration;
use strandline::Level;

/// The log that stays idle during the first part of the script.
const IDLE: usize = LOGS - 1;

/// Long enough for a log to become idle.
const IDLE_TIME: Duration = Duration::from_millis(40);

/// Creates a store with data in every log.
pub(crate) fn create(job: &Job) -> JobResult {
    let models: Vec<Model> = (0..LOGS).map(|log| Model::new(LONG + log)).collect();
    let mut session = Session::new(job, &models);
    session.strict = true;
    session.open();
    for (log, batches) in [(0, 24), (1, 10), (2, 6), (IDLE, 4)] {
        session.open_log(log);
        session.append(log, batches, Level::Durable);
    }
    session.seal(1);
    std::thread::sleep(IDLE_TIME);
    session.close(Shutdown::Lost);
    session.result
}

/// Runs the script.
pub(crate) fn load(job: &Job, models: &[Model], (once, drops): (bool, bool), end: End) -> JobResult {
    let mut session = Session::new(job, models);
    let unclean = if drops { Shutdown::Lost } else { Shutdown::Killed };
    if session.open() {
        first_part(&mut session);
        check_idle_log(&mut session, once);
        session.close(unclean);
    }
    for _ in 0..2 {
        // A one-time fault that has already fired cannot excuse later errors.
        session.strict = once && session.times_fired() > 0;
        if session.open() {
            second_part(&mut session);
            break;
        }
    }
    match end {
        End::Close => session.close(unclean),
        End::Kill | End::PowerAll | End::PowerSome => {
            // The process exits with these appends in flight.
            for log in [0, 1] {
                session.start(log, 4, Level::Durable);
            }
            session.leave(if end == End::Kill { unclean } else { Shutdown::Lost });
        }
    }
    session.result
}

fn first_part(session: &mut Session<'_>) {
    (0..LOGS).for_each(|log| session.open_log(log));
    let together = [(0, 8, Level::Durable), (1, 4, Level::Written), (2, 3, Level::Accepted)];
    let waiting = together.map(|(log, batches, level)| (log, session.start(log, batches, level)));
    for (log, waiting) in waiting {
        session.finish(log, waiting);
    }
    session.read(0);
    session.append(0, 12, Level::Durable);
    session.append(1, 8, Level::Durable);
    session.seal(1);
    session.truncate(0, 2);
    session.append(0, 2, Level::Durable);
    session.trim(0, 9);
    session.merge(1);
    session.read(1);
    session.delete_oldest(1);
    session.append(1, 4, Level::Written);
    session.delete(2);
    session.open_log(2);
    session.append(2, 2, Level::Durable);
    (0..IDLE).for_each(|log| drop(session.read(log)));
    session.verify(1);
    std::thread::sleep(IDLE_TIME);
}

/// Checks that a log that was idle during a one-time fault elsewhere still accepts appends.
fn check_idle_log(session: &mut Session<'_>, once: bool) {
    let over = once && session.times_fired() > 0;
    let before = session.result.refusals.len();
    if session.append(IDLE, 1, Level::Durable) == 0 && over {
        let last = session.result.refusals.get(before..).and_then(|errors| errors.last().cloned());
        session.result.quiet = Some(last.unwrap_or_else(|| "it was refused, or not open".to_owned()));
    }
}

fn second_part(session: &mut Session<'_>) {
    (0..LOGS).for_each(|log| session.open_log(log));
    let waiting = [0, 1, 2, IDLE].map(|log| (log, session.start(log, 4, Level::Durable)));
    for (log, waiting) in waiting {
        session.finish(log, waiting);
    }
    (0..LOGS).for_each(|log| drop(session.read(log)));
    session.trim(0, 4);
    session.seal(2);
    session.append(2, 2, Level::Durable);
}
