//! Measures how consumers that read a backlog from disk at full speed affect a producer with a fixed rate.

use crate::consumer::Consumer;
use crate::paced::{self, Pace};
use crate::server::{Kind, Server};
use crate::workload::BATCHES;
use crate::{Run, kafka, report};
use anyhow::Result;
use bytes::Bytes;
use std::net::SocketAddr;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use strandline_client::Client;
use strandline_measure::table::{header, verdict};
use strandline_measure::{Load, Stats, Window, median, noise};

/// The numbers of concurrent consumers.
const READERS: [usize; 3] = [0, 1, 4];

/// The highest acceptable ratio of the produce p99 with consumers to that without.
const RATIO_MAX: f64 = 1.5;

const OLD: &str = "old";
const NEW: &str = "new";

/// Runs the benchmark and prints the results.
pub fn run(&Run { options, programs, runner, scratch, .. }: &Run<'_>, rate: u64, old_mib: u64) -> Result<()> {
    let server = Server::start(Kind::Strandline, programs, &scratch.join("catch-up"))?;
    let mut client = Client::connect(server.address)?;
    kafka::create_topic(&mut client, OLD, 1, None)?;
    kafka::create_topic(&mut client, NEW, 1, None)?;
    let end = fill(&mut client, old_mib << 20)?;
    let (load, time) = (Load::watch(), Duration::from_secs(options.seconds));
    let rounds =
        runner.run(READERS.len(), |side| window(server.address, (READERS[side], end), Pace::of(rate, time)))?;
    let figures: Vec<(Vec<_>, Vec<_>)> = rounds.into_iter().map(|rounds| rounds.into_iter().unzip()).collect();
    println!("{}", report::host(scratch, load));
    println!("{rate} records/s of 1 KiB, medians of {} rounds of {} s.\n", options.rounds, options.seconds);
    let columns = ">consumers | >read MiB/s | >produce p50 ms | >p99 ms | >p99 / idle p99";
    print!("{}", header(&format!("{columns} | at most {RATIO_MAX}")));
    let idle = figures.first().and_then(|(produced, _)| Stats::medians(produced));
    for (readers, (produced, read)) in READERS.iter().zip(&figures) {
        if let (Some(idle), Some(produced), Some(read)) = (idle, Stats::medians(produced), median(read.iter().copied()))
        {
            let (p50, p99, ratio) = (produced.p50_us / 1e3, produced.p99_us / 1e3, produced.p99_us / idle.p99_us);
            let verdict = verdict(ratio <= RATIO_MAX);
            println!("| {readers} | {:.0} | {p50:.2} | {p99:.2} | {ratio:.2} | {verdict} |", read / f64::from(1 << 20));
        }
    }
    Ok(())
}

/// Writes the backlog and returns its end offset.
fn fill(client: &mut Client, bytes: u64) -> Result<i64> {
    let value = Bytes::from(noise(BATCHES.record_bytes));
    let batch = kafka::batch(std::iter::repeat_n(value, BATCHES.records))?;
    let (batches, request) = (bytes.div_ceil(batch.len() as u64), kafka::produce(&kafka::name(OLD), 0, batch));
    (0..batches).try_for_each(|_| {
        let response = client.ask(kafka::PRODUCE, &request)?;
        kafka::check_response(&response)
    })?;
    Ok((batches * BATCHES.records as u64) as i64)
}

/// Produces for one window while `readers` consumers read the backlog in a loop. Also returns the bytes that they read
/// per second.
fn window(address: SocketAddr, (readers, end): (usize, i64), pace: Pace) -> Result<(Stats, f64)> {
    let (mut produced, is_over, read) = (Window::without_series(), AtomicBool::new(false), AtomicU64::new(0));
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let reading = || {
            let mut consumer = Consumer::connect(address, OLD, 1)?;
            while !is_over.load(Ordering::Relaxed) {
                consumer.poll(|batches| _ = read.fetch_add(batches.len() as u64, Ordering::Relaxed))?;
                if consumer.has_reached(end) {
                    consumer.rewind();
                }
            }
            Ok(())
        };
        let threads: Vec<_> = (0..readers).map(|_| scope.spawn(reading)).collect();
        let done = strandline_measure::set_after(&is_over, || paced::produce(address, NEW, 1, pace, &mut produced));
        let joined =
            threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        joined.fold(done, Result::and)
    })?;
    Ok((produced.stats(), read.into_inner() as f64 / begun.elapsed().as_secs_f64()))
}
