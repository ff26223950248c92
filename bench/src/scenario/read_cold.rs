//! The `read-cold` scenario reads an uncached log from its first offset to its last, 1 MiB at a time.
//!
//! The store returns whole batches with verified checksums. The baseline is a bare ring that checksums what it reads,
//! with the same read size and one read in flight per reader. Raw I/O is the same without checksums.

use super::Context;
use crate::metrics::{Figures, Metric};
use crate::raw_baseline::ReadBaseline;
use crate::rounds::Outcome;
use crate::subject::{Subject, config};
use anyhow::Result;
use std::ops::Range;
use std::path::Path;
use std::time::Instant;
use strandline_disk::bare::Shape;
use strandline_measure::{Window, noise, process, workdir};

pub(crate) const CASES: [(&str, u64); 2] = [("1 reader", 1), ("4 readers", 4)];

const RECORD_BYTES: u64 = 16 << 10;
const READ_BYTES: u64 = 1 << 20;

/// The store and the baseline alternate this often in a round. Each turn ends with read-ahead that the store has to
/// discard.
const TURNS: u64 = 2;

pub(crate) fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    let directory = context.new_directory()?;
    let store = directory.join("store");
    let bytes: u64 = context.plan.scale.pick(32, if context.plan.core { 256 } else { 512 }, 2_048) << 20;
    let subject = Subject::open(context.config(config(&store)))?;
    subject.log().fill(&noise(RECORD_BYTES as usize), bytes / RECORD_BYTES, context.interrupt)?;
    subject.close()?;
    CASES.iter().map(|case| run_case(context, case, &directory, bytes)).collect()
}

fn run_case(context: &Context<'_>, &(name, readers): &(&str, u64), directory: &Path, bytes: u64) -> Result<Outcome> {
    let shape = Shape { block: READ_BYTES as usize, depth: readers as usize };
    let bare_file = directory.join(format!("baseline-{}", readers));
    let mut baseline = ReadBaseline::create(&bare_file, bytes, shape, RECORD_BYTES)?;
    context.rounds(name, |rounds| {
        // Reopened, since its block cache would serve a later round.
        let subject = context.open(directory)?;
        workdir::drop_cached(directory)?;
        context.wait_for_quiet_disk()?;
        let (mut store, mut bare, mut raw) = (Window::new(), Window::new(), Window::new());
        let read_before = process::disk_read_bytes();
        for turn in 0..TURNS {
            context.interrupt.check()?;
            let records: Vec<_> = parts(readers, turn, bytes / RECORD_BYTES).collect();
            read_side_by_side(&subject, &mut store, &records)?;
            let blocks: Vec<_> = parts(readers, turn, bytes / READ_BYTES).collect();
            baseline.verify(&mut bare, in_turn(&blocks).map(|block| block * READ_BYTES))?;
        }
        let read = process::disk_read_bytes() - read_before - bare.bytes as f64;
        rounds.store(&store, Figures::from([(Metric::DiskRead, read / 1024.0)]));
        rounds.baseline(&bare, Figures::new());
        subject.close()?;
        workdir::drop_cached(directory)?;
        for turn in 0..TURNS {
            let blocks: Vec<_> = parts(readers, turn, bytes / READ_BYTES).collect();
            baseline.read_raw(&mut raw, in_turn(&blocks).map(|block| block * READ_BYTES))?;
        }
        rounds.raw(&raw, Figures::new());
        Ok(())
    })
}

/// The range that each reader reads in this turn. Every reader has its own region, and reads one part of it per turn.
fn parts(readers: u64, turn: u64, total: u64) -> impl Iterator<Item = Range<u64>> {
    let region = total / readers;
    (0..readers).map(move |reader| {
        let start = reader * region;
        start + region * turn / TURNS..start + region * (turn + 1) / TURNS
    })
}

/// Interleaves the numbers of the ranges round-robin.
fn in_turn(ranges: &[Range<u64>]) -> impl Iterator<Item = u64> {
    let longest = ranges.iter().map(|range| range.end - range.start).max().unwrap_or(0);
    (0..longest).flat_map(|at| ranges.iter().filter_map(move |range| range.clone().nth(at as usize)))
}

/// Reads each range of records on its own thread, or on this thread if there is only one.
fn read_side_by_side(subject: &Subject, window: &mut Window, ranges: &[Range<u64>]) -> Result<()> {
    let mut windows: Vec<Window> = ranges.iter().map(|_| window.helper()).collect();
    window.timed(|_| match (windows.as_mut_slice(), ranges) {
        ([only], [range]) => read(subject, only, range),
        (windows, ranges) => std::thread::scope(|scope| {
            let start = |(window, range)| scope.spawn(move || read(subject, window, range));
            let readers: Vec<_> = windows.iter_mut().zip(ranges).map(start).collect();
            readers.into_iter().try_for_each(|reader| reader.join().expect("a reader does not panic"))
        }),
    })?;
    windows.iter().for_each(|reader| window.absorb(reader));
    Ok(())
}

/// Reads all of `records`.
fn read(subject: &Subject, window: &mut Window, records: &Range<u64>) -> Result<()> {
    let mut next = records.start;
    while next < records.end {
        let started = Instant::now();
        let read = subject.log().read(next, READ_BYTES as usize)?;
        window.completed(started, read.records, read.bytes);
        next = read.next;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_of_all_readers_cover_everything_once() {
        for readers in [1, 4] {
            let mut seen: Vec<u64> = (0..TURNS).flat_map(|s| parts(readers, s, 512)).flatten().collect();
            seen.sort_unstable();
            assert_eq!(seen, (0..512).collect::<Vec<_>>());
        }
    }

    #[test]
    fn the_baseline_interleaves_the_regions() {
        assert_eq!(in_turn(&[0..2, 10..13]).collect::<Vec<_>>(), [0, 10, 1, 11, 12]);
        assert_eq!(in_turn(&[]).count(), 0);
    }
}
