//! The `steady-state` scenario counts file system operations while expiry keeps up with appends to 4 MiB segments.
//!
//! One pipelined producer appends while the sweeper keeps the log at a few segments. Created and unlinked files are
//! counted by scanning the directories. The baseline is a bare ring with writes as large as the store's mean commit.

use super::Context;
use super::append_throughput::{bytes_max, per_commit};
use super::produce::keep_in_flight;
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Expiry, Subject, config, with_segments_of};
use crate::turnover::{Changes, Turnover};
use anyhow::Result;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_measure::{Until, Window, noise};

/// Each case, and whether its store has a pool of spare files.
pub(crate) const CASES: [(&str, bool); 2] = [("pool", true), ("no pool", false)];

const SEGMENT_BYTES: u64 = 4 << 20;
/// The size retention of the log.
const SEGMENTS_KEPT: u64 = 8;
/// Segments written during the warm-up.
const SEGMENTS_GROWN: u64 = 2 * SEGMENTS_KEPT;
/// Spare files prepared in advance. They cover the retained segments and the growth when a pass is late.
const SEGMENTS_SPARE: u64 = 4 * SEGMENTS_KEPT;
const RECORD_BYTES: usize = 64 << 10;
const IN_FLIGHT: usize = 16;
/// Shorter than the time to fill a segment, so that each is seen several times before it is deleted.
const PASS_EVERY: Duration = Duration::from_millis(10);
/// A time limit long enough that the byte limit always applies first.
const UNBOUNDED: Duration = Duration::from_secs(600);

pub(crate) fn run(context: &Context<'_>, name: &str, has_pool: bool) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let mut baseline = context.append_baseline(&directory, RECORD_BYTES)?;
    let root = directory.join("store");
    let subject = open(context, has_pool, &root)?;
    let window = context.plan.window();
    let outcome = context.rounds(name, |rounds| {
        let until = Until::new(window, bytes_max(context.plan), context.interrupt);
        let (store, figures) = turn_over(context, &subject, &root, until)?;
        baseline.reshape(per_commit(&store, RECORD_BYTES), 1)?;
        context.wait_for_quiet_disk()?;
        rounds.store(&store, figures);
        rounds.baseline(&baseline.window(window, context.interrupt)?, Figures::new());
        Ok(())
    })?;
    subject.close().map(|()| outcome)
}

/// Opens a store and fills its log to the retention limit.
fn open(context: &Context<'_>, has_pool: bool, root: &Path) -> Result<Subject> {
    let mut config = with_segments_of(config(root), SEGMENT_BYTES);
    if !has_pool {
        config.spare_bytes_max = 0;
    }
    let subject = Subject::open(config)?;
    if has_pool {
        subject.warm(SEGMENTS_SPARE, context.interrupt)?;
    }
    subject.keep_bytes("bench", SEGMENTS_KEPT * SEGMENT_BYTES)?;
    let grown = SEGMENTS_GROWN * SEGMENT_BYTES;
    turn_over(context, &subject, root, Until::new(UNBOUNDED, grown, context.interrupt))?;
    Ok(subject)
}

/// Appends while another thread runs retention passes and scans the files.
fn turn_over(context: &Context<'_>, subject: &Subject, root: &Path, until: Until<'_>) -> Result<(Window, Figures)> {
    let (value, mut window, over) = (noise(RECORD_BYTES), Window::new(), AtomicBool::new(false));
    context.wait_for_quiet_disk()?;
    let mut turnover = Turnover::begin(root)?;
    let mut expired = 0;
    subject.timed(&mut window, |window| {
        std::thread::scope(|scope| {
            let sweeper = scope.spawn(|| -> Result<()> {
                let mut expiry = Expiry::of(subject);
                while !over.load(Ordering::Acquire) {
                    expired += expiry.pass()?.expired;
                    turnover.scan()?;
                    std::thread::sleep(PASS_EVERY);
                }
                Ok(())
            });
            let appended = strandline_measure::set_after(&over, || {
                keep_in_flight(subject.logs(), &value, IN_FLIGHT, until, window, |_| {})
            });
            sweeper.join().expect("a sweeper does not panic").and(appended)
        })
    })?;
    // Wait for the removal of the last expired segments.
    context.wait_for_quiet_disk()?;
    // The count includes the sweeper's `io_uring_enter` calls.
    window.enters = 0;
    Ok((window.without_cpu(), per_thousand(turnover.end()?, expired)))
}

/// The file system operations per 1,000 expired segments.
fn per_thousand(changes: Changes, expired: u64) -> Figures {
    let scaled = |count: usize| count as f64 * 1_000.0 / expired as f64;
    Figures::from([
        (Metric::Unlinks, scaled(changes.files_removed)),
        (Metric::Rmdirs, scaled(changes.directories_removed)),
        (Metric::Fallocates, scaled(changes.files_created)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;
    use strandline_measure::Interrupt;

    #[test]
    fn expired_files_are_recycled_with_a_pool_and_unlinked_without() {
        let directory = tempfile::tempdir().expect("a directory");
        let plan = <crate::Options as clap::Parser>::parse_from(["bench", "--smoke"]).plan();
        let interrupt = &Interrupt::default();
        let context =
            Context { scenario: Scenario::SteadyState, directory: directory.path(), plan, send: drop, interrupt };
        let figures = |(name, has_pool)| {
            let root = directory.path().join(name);
            let subject = open(&context, has_pool, &root).expect("a store");
            let until = Until::new(UNBOUNDED, 60 * SEGMENT_BYTES, interrupt);
            let (_, figures) = turn_over(&context, &subject, &root, until).expect("turned over");
            subject.close().expect("closed");
            figures
        };
        let [pool, no_pool] = CASES.map(figures);
        assert!(pool.values().all(|figure| *figure == 0.0), "{pool:?}");
        // The last expired segments may remain. Removal first samples the append latency, which takes longer than
        // writing 20 segments.
        assert!((100.0..1_500.0).contains(&no_pool[&Metric::Unlinks]), "{no_pool:?}");
    }

    #[test]
    fn counts_are_per_thousand_segments_and_nan_if_none_expired() {
        let changes = Changes { files_created: 3, files_removed: 2, directories_removed: 1 };
        let figures = per_thousand(changes, 500);
        assert_eq!(figures[&Metric::Unlinks], 4.0);
        assert_eq!((figures[&Metric::Rmdirs], figures[&Metric::Fallocates]), (2.0, 6.0));
        let nothing = Changes { files_created: 0, files_removed: 0, directories_removed: 0 };
        assert!(per_thousand(nothing, 0).values().all(|figure| figure.is_nan()));
    }
}
