//! Measures producer-to-consumer latency at a fixed rate, with 1, 10 and 100 partitions.

use crate::consumer::Consumer;
use crate::paced::{self, Pace};
use crate::server::{Kind, Server};
use crate::{Run, kafka, report};
use anyhow::Result;
use kafka_protocol::records::RecordBatchDecoder;
use std::net::SocketAddr;

use std::time::Duration;
use strandline_client::Client;
use strandline_measure::table::{header, verdict};
use strandline_measure::{Load, Stats, Window};

const PARTITIONS: [usize; 3] = [1, 10, 100];

/// The highest acceptable ratio of the end-to-end p99 to the produce p99.
const RATIO_MAX: f64 = 3.0;

/// Runs the benchmark and prints the results.
pub fn run(&Run { options, programs, runner, scratch, .. }: &Run<'_>, rate: u64) -> Result<()> {
    let server = Server::start(Kind::Strandline, programs, &scratch.join("end-to-end"))?;
    let mut client = Client::connect(server.address)?;
    let topic = |partitions: usize| format!("of-{partitions}");
    let mut consumers = Vec::new();
    for partitions in PARTITIONS {
        kafka::create_topic(&mut client, &topic(partitions), partitions, None)?;
        consumers.push(Consumer::connect(server.address, &topic(partitions), partitions)?);
    }
    let (load, time) = (Load::watch(), Duration::from_secs(options.seconds));
    let rounds = runner.run(PARTITIONS.len(), |side| {
        window(server.address, &topic(PARTITIONS[side]), PARTITIONS[side], Pace::of(rate, time), &mut consumers[side])
    })?;
    let figures: Vec<(Vec<_>, Vec<_>)> = rounds.into_iter().map(|rounds| rounds.into_iter().unzip()).collect();
    println!("{}", report::host(scratch, load));
    println!("{rate} records/s of 1 KiB, medians of {} rounds of {} s.\n", options.rounds, options.seconds);
    let columns = ">partitions | >produce p50 ms | >p99 ms | >end-to-end p50 ms | >p99 ms | >p99 ratio";
    print!("{}", header(&format!("{columns} | at most {RATIO_MAX}")));
    for (partitions, (produced, consumed)) in PARTITIONS.iter().zip(&figures) {
        if let (Some(produced), Some(consumed)) = (Stats::medians(produced), Stats::medians(consumed)) {
            let ratio = consumed.p99_us / produced.p99_us;
            let cells = |stats: Stats| format!("{:.2} | {:.2}", stats.p50_us / 1e3, stats.p99_us / 1e3);
            let verdict = verdict(ratio <= RATIO_MAX);
            println!("| {partitions} | {} | {} | {ratio:.2} | {verdict} |", cells(produced), cells(consumed));
        }
    }
    Ok(())
}

/// Runs one window. Returns the produce latencies and the end-to-end latencies.
fn window(
    address: SocketAddr,
    topic: &str,
    partitions: usize,
    pace: Pace,
    consumer: &mut Consumer,
) -> Result<(Stats, Stats)> {
    let (mut produced, mut consumed) = (Window::without_series(), Window::without_series());
    std::thread::scope(|scope| {
        let producer = scope.spawn(|| paced::produce(address, topic, partitions, pace, &mut produced));
        let mut left = pace.records;
        let read = consumed.timed(|window| {
            while left > 0 && !(producer.is_finished() && left == pace.records) {
                let mut numbers = Vec::new();
                consumer.poll(|mut batches| {
                    let records = RecordBatchDecoder::decode_all(&mut batches).into_iter().flatten();
                    let values = records.flat_map(|set| set.records).filter_map(|record| record.value);
                    numbers.extend(values.filter_map(|value| value.first_chunk().copied().map(u64::from_be_bytes)));
                })?;
                numbers.iter().filter_map(|number| pace.age(*number)).for_each(|age| window.took(age));
                left = left.saturating_sub(numbers.len() as u64);
            }
            Ok(())
        });
        producer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).and(read)
    })?;
    Ok((produced.stats(), consumed.stats()))
}
