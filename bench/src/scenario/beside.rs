//! Runs a producer with one durable append in flight, alone or concurrently with background work.

use super::{Context, Scale};
use crate::metrics::Figures;
use crate::rounds::Outcome;
use crate::subject::Subject;
use anyhow::Result;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use strandline_measure::{Window, noise};

const RECORD_BYTES: usize = 16 << 10;
/// The minimum number of appends for a meaningful p99.
const APPENDS_MIN: u64 = 1_000;
const SMOKE_APPENDS_MIN: u64 = 20;

/// Appends for `time`.
fn append_alone(context: &Context<'_>, subject: &Subject, time: Duration) -> Result<Window> {
    let mut window = Window::new();
    let end = Instant::now() + time;
    subject.timed(&mut window, |window| append(context, subject, window, || Instant::now() < end))?;
    Ok(window)
}

/// Appends until `work` finishes on another thread. Returns the window and the result of `work`.
fn append_beside<T: Send>(
    context: &Context<'_>,
    subject: &Subject,
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<(Window, T)> {
    let (mut window, mut done, over) = (Window::new(), None, AtomicBool::new(false));
    subject.timed(&mut window, |window| {
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| strandline_measure::set_after(&over, work));
            append(context, subject, window, || !over.load(Ordering::Acquire))?;
            done = Some(worker.join().expect("the work does not panic")?);
            Ok(())
        })
    })?;
    // The count includes the background work's `io_uring_enter` calls.
    window.enters = 0;
    Ok((window.without_cpu(), done.expect("it was joined")))
}

/// Appends while `wanted` returns true, and until there are enough records for a p99.
fn append(context: &Context<'_>, subject: &Subject, window: &mut Window, wanted: impl Fn() -> bool) -> Result<()> {
    let appends_min = if context.plan.scale == Scale::Smoke { SMOKE_APPENDS_MIN } else { APPENDS_MIN };
    let (value, mut started) = (noise(RECORD_BYTES), Instant::now());
    while wanted() || window.records < appends_min {
        context.interrupt.check()?;
        subject.log().append(&value)?;
        started = window.completed(started, 1, RECORD_BYTES as u64);
    }
    Ok(())
}

/// In each round, calls `prepare`, measures the producer alone as the baseline, and then again while `job` runs.
pub(crate) fn compare(
    context: &Context<'_>,
    name: &str,
    subject: Subject,
    prepare: impl Fn(&Subject) -> Result<()>,
    job: impl Fn(&Subject) -> Result<Figures> + Sync,
) -> Result<Outcome> {
    let outcome = context.rounds(name, |rounds| {
        prepare(&subject)?;
        append_alone(context, &subject, Duration::ZERO)?; // Warms up.
        context.wait_for_quiet_disk()?;
        rounds.baseline(&append_alone(context, &subject, context.plan.window())?, Figures::new());
        context.wait_for_quiet_disk()?;
        append_beside(context, &subject, || job(&subject)).map(|(window, figures)| rounds.store(&window, figures))
    })?;
    subject.close().map(|()| outcome)
}
