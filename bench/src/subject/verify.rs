//! Reads every segment of a closed store in full, as `strandline verify` does.

use anyhow::{Context as _, Result, bail};
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;
use strandline::view::{ListedSegment, View};
use strandline_measure::Window;

/// Verifies all segments, `jobs` at a time. Each segment counts as one operation.
pub fn verify(root: &Path, jobs: usize, window: &mut Window) -> Result<()> {
    let snapshot = View::open(root).context("cannot inspect the store")?.read().context("cannot inspect the store")?;
    let segments: Vec<ListedSegment> = snapshot.logs.into_iter().flat_map(|log| log.segments).collect();
    let (next, bytes) = (AtomicUsize::new(0), AtomicU64::new(0));
    let work = |window: &mut Window| -> Result<()> {
        let view = View::open(root).context("cannot inspect the store")?;
        while let Some(segment) = segments.get(next.fetch_add(1, Ordering::Relaxed)) {
            let started = Instant::now();
            let read = |read| _ = bytes.fetch_add(read, Ordering::Relaxed);
            let found = view.verify(segment, read).context("cannot verify")?;
            match found {
                Some(found) if found.damage.is_empty() && found.index.is_none() => window.records += found.batches,
                found => bail!("verification failed: {found:?}"),
            }
            window.took(started.elapsed());
        }
        Ok(())
    };
    let mut windows: Vec<Window> = (0..jobs).map(|_| window.helper()).collect();
    window.timed(|_| {
        std::thread::scope(|scope| {
            let workers: Vec<_> = windows.iter_mut().map(|window| scope.spawn(|| work(window))).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("a reader does not panic"))
        })
    })?;
    windows.iter().for_each(|of_thread| window.absorb(of_thread));
    window.bytes += bytes.into_inner();
    Ok(())
}
