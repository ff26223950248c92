//! Runs the closed-loop load on an engine, with retention on a second thread.

use crate::engine::Engine;
use anyhow::Result;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_measure::{Producers, Until, Window, set_after};

/// The interval between retention runs.
const RECLAIM_EVERY: Duration = Duration::from_millis(100);

/// Appends until a limit of `until` is reached, recording into `window`.
pub fn produce(
    engine: &dyn Engine,
    producers: Producers,
    value: &[u8],
    until: Until<'_>,
    window: &mut Window,
) -> Result<()> {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reclaimer = scope.spawn(|| reclaim_until(engine, &over));
        let produced = set_after(&over, || {
            window.timed(|window| match producers {
                Producers::Threads(threads) => {
                    until.appending(value.len()).threads(threads, window, |thread| move || engine.append(thread, value))
                }
                Producers::Outstanding(depth) => engine.outstanding(depth, value, until, window),
            })
        });
        reclaimer.thread().unpark();
        produced.and(reclaimer.join().expect("housekeeping does not panic"))
    })
}

fn reclaim_until(engine: &dyn Engine, over: &AtomicBool) -> Result<()> {
    while !over.load(Ordering::Relaxed) {
        std::thread::park_timeout(RECLAIM_EVERY);
        engine.reclaim()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Kind, Setting};
    use strandline_measure::Interrupt;

    #[test]
    fn a_loop_ends_with_its_bytes_and_counts_every_append() {
        let directory = tempfile::tempdir().expect("a directory");
        let engine = Kind::Naive.open(directory.path(), Setting::small(), &Interrupt::default()).expect("opened");
        let (interrupt, mut window) = (Interrupt::default(), Window::without_series());
        let until = Until::new(Duration::from_secs(60), 10 << 10, &interrupt);
        let produced = produce(&*engine, Producers::Threads(3), &[7; 1 << 10], until, &mut window);
        produced.expect("appended");
        assert_eq!(window.records, 10);
        let refused = produce(&*engine, Producers::Outstanding(8), &[7; 1 << 10], until, &mut window);
        assert!(refused.expect_err("it cannot pipeline").to_string().contains("in flight"));
    }
}
