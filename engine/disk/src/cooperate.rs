//! Keeps long background loops from holding a CPU for a whole time slice while a shard waits for it.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

/// The time between yields: a small fraction of a commit's latency on a fast drive.
const TURN: Duration = Duration::from_micros(15);
/// A yield that takes longer went to a CPU-bound thread rather than a commit.
const LONG_YIELD: Duration = Duration::from_millis(1);

/// Compressing this much takes about 0.1 ms. Smaller zstd blocks would compress worse.
const STEP_BYTES: usize = 16 << 10;

thread_local! {
    static IS_YIELDING: Cell<bool> = const { Cell::new(false) };
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs `work` with [`yield_if_due`] enabled or disabled. By default it does nothing, so shards can share such code.
pub fn yielding<T>(is_enabled: bool, work: impl FnOnce() -> T) -> T {
    let was_enabled = IS_YIELDING.replace(is_enabled);
    let result = work();
    IS_YIELDING.set(was_enabled);
    result
}

/// Yields the CPU if this thread has run long enough since its last yield. Call it every few microseconds of work.
pub fn yield_if_due() {
    if !IS_YIELDING.get() {
        return;
    }
    let started = Instant::now();
    if NEXT_YIELD.get().is_none_or(|due| started >= due) {
        std::thread::yield_now();
        let resumed = Instant::now();
        NEXT_YIELD.set(Some(resumed + turn_after(resumed - started)));
    }
}

/// How long to run before the next yield. It grows with the last yield's duration, so that busy threads on the same
/// core cannot starve this one.
fn turn_after(yielded: Duration) -> Duration {
    if yielded < LONG_YIELD { TURN.max(yielded / 2) } else { yielded.min(100 * LONG_YIELD) * 8 }
}

/// Whether this thread should compress or decompress `bytes` bytes in steps.
#[must_use]
pub fn needs_steps(bytes: usize) -> bool {
    bytes > STEP_BYTES && IS_YIELDING.get()
}

/// Like `write_all` to a compressor, in steps if they are needed.
///
/// # Errors
/// Those of `to`.
pub fn write_in_steps(to: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    if !needs_steps(bytes.len()) {
        return to.write_all(bytes);
    }
    // Without the flush, the compressor would collect the steps and compress them at once.
    bytes.chunks(STEP_BYTES).inspect(check_every(1)).try_for_each(|step| to.write_all(step).and_then(|()| to.flush()))
}

/// Reads from a decompressor in steps if they are needed.
pub struct ReadInSteps<R>(pub R);

impl<R: Read> Read for ReadInSteps<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        yield_if_due();
        let length = if needs_steps(buffer.len()) { STEP_BYTES } else { buffer.len() };
        self.0.read(&mut buffer[..length])
    }
}

/// For `Iterator::inspect`: calls [`yield_if_due`] after every `items` items, to save reading the clock.
pub fn check_every<T>(items: usize) -> impl FnMut(&T) {
    every(items, yield_if_due)
}

/// For `Iterator::inspect`: yields the CPU after every `items` items.
pub fn yield_every<T>(items: usize) -> impl FnMut(&T) {
    every(items, std::thread::yield_now)
}

fn every<T>(items: usize, action: impl Fn()) -> impl FnMut(&T) {
    let mut seen = 0_usize;
    move |_| {
        seen += 1;
        if seen.is_multiple_of(items) {
            action();
        }
    }
}

/// Drops a large collection, yielding the CPU after every `items` items.
pub fn drop_gradually(collection: impl IntoIterator, items: usize) {
    let mut pause = yield_every(items);
    collection.into_iter().for_each(|item| pause(&item));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yields_take_at_most_two_thirds_of_the_time_and_little_beside_busy_threads() {
        let turns = [0, 20, 600, 3_000, 60_000_000].map(|us| turn_after(Duration::from_micros(us)).as_micros());
        assert_eq!(turns, [15, 15, 300, 24_000, 800_000]);
    }

    #[test]
    fn a_thread_yields_only_when_enabled_and_after_its_turn() {
        for (is_enabled, seconds, yields) in [(true, 0, true), (true, 3_600, false), (false, 0, false)] {
            let due = Some(Instant::now() + Duration::from_secs(seconds));
            NEXT_YIELD.set(due);
            yielding(is_enabled, yield_if_due);
            assert!(!IS_YIELDING.get());
            assert_eq!(NEXT_YIELD.get() != due, yields);
        }
    }
}
