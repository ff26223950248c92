//! Measures the share of the drive's sequential durable write bandwidth that becomes payload under a deep queue.
//!
//! The store chooses between journalled and direct segment writes while it is saturated, so each measurement follows
//! its warm-up without a break. Raw writes run before and after. A size limit on each log bounds the disk space,
//! however fast the drive is.

use super::{Context, Scale};
use crate::metrics::{Figures, Metric};
use crate::raw_baseline::Payload;
use crate::rounds::Outcome;
use crate::workload::Workload;
use anyhow::Result;
use std::time::Duration;
use strandline_measure::{Until, Window, mib, noise, process};
use strandline_sweeper::schedule::Schedule;

#[derive(Clone, Copy)]
pub(crate) struct Case {
    batch_records: u32,
    in_flight: usize,
}

pub(crate) const CASES: [(&str, Case); 2] = [
    ("100 logs, 4096 x 1 KiB", Case { batch_records: 1, in_flight: 4_096 }),
    ("100 logs, 64 x 16 KiB", Case { batch_records: 16, in_flight: 64 }),
];

const RECORD_BYTES: usize = 1 << 10;
/// The store measures the drive for about two seconds before it chooses how to write.
const WARM_UP: Duration = Duration::from_secs(3);
/// Long enough that the writes still buffered at either end matter little.
const WINDOW_MIN: Duration = Duration::from_secs(3);
const RAW_WRITE_BYTES: usize = 1 << 20;
const RAW_DEPTH: usize = 4;

pub(crate) fn run(context: &Context<'_>, name: &str, case: Case) -> Result<Outcome> {
    let interrupt = context.interrupt;
    let is_smoke = context.plan.scale == Scale::Smoke;
    let directory = context.new_directory()?;
    let mut raw = context.append_baseline(&directory, RECORD_BYTES)?;
    raw.reshape(Payload { bytes: RAW_WRITE_BYTES as f64, records: 1.0 }, RAW_DEPTH)?;

    let subject = context.open_size_limited(&directory, 8 << 20)?;
    let sweeper = subject.sweeper(Schedule::default())?;
    let load =
        Workload { logs: subject.logs(), value: noise(RECORD_BYTES), batch_records: case.batch_records, interrupt };

    let time = if is_smoke { context.plan.window() } else { context.plan.window().max(WINDOW_MIN) };
    let warm_up = if is_smoke { time } else { WARM_UP };
    // Retention may lag by more data than a smoke run has space for, so limit the payload there.
    let bytes_max = if is_smoke { 16 << 20 } else { u64::MAX };
    let saturate = |time| load.saturate_until(case.in_flight, Until::new(time, bytes_max, interrupt));
    let outcome = context.rounds(name, |rounds| {
        let before = raw.window(time / 4, interrupt)?;
        saturate(warm_up)?;
        let written_before = process::disk_written_bytes();
        let mut window = saturate(time)?;
        let written = process::disk_written_bytes() - written_before;
        window.records *= u64::from(case.batch_records);
        context.wait_for_quiet_disk()?;
        let after = raw.window(time / 4, interrupt)?;

        let drive = mib(before.bytes + after.bytes) / (before.seconds() + after.seconds());
        let figures = [
            (Metric::BandwidthShare, 100.0 * mib(window.bytes) / window.seconds() / drive),
            (Metric::WriteAmplification, written / window.bytes as f64),
        ];
        rounds.store(&window, Figures::from(figures));
        rounds.baseline(&Window::new(), Figures::from([(Metric::MibPerSecond, drive)]));
        Ok(())
    })?;
    drop(sweeper);
    subject.close().map(|()| outcome)
}
