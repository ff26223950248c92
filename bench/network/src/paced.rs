//! An open-loop producer, whose rate does not depend on response times. Each record carries its sequence number, which
//! gives its scheduled time.

use crate::kafka::{self, PRODUCE};
use anyhow::Result;
use bytes::Bytes;
use kafka_protocol::messages::ProduceRequest;
use rustix::thread::set_current_timer_slack;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};
use strandline_client::Client;
use strandline_measure::{Window, noise};

/// Bytes of a record.
const RECORD_BYTES: usize = 1 << 10;

/// A fixed-rate schedule of records.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The scheduled time of the first record.
    pub start: Instant,
    /// Records per second.
    pub rate: u64,
    /// The total number of records.
    pub records: u64,
    /// The number of initial records that are only a warm-up.
    pub warm_up: u64,
}

impl Pace {
    /// A schedule that starts shortly, with a warm-up of a fifth of the measured time.
    pub fn of(rate: u64, time: Duration) -> Pace {
        let measured = rate * time.as_millis() as u64 / 1_000;
        let start = Instant::now() + Duration::from_millis(20);
        Pace { start, rate, records: measured * 6 / 5, warm_up: measured / 5 }
    }

    /// When a record is due.
    pub fn due(&self, number: u64) -> Instant {
        self.start + Duration::from_nanos(number * 1_000_000_000 / self.rate)
    }

    /// The time since a record was due, or `None` for a warm-up record.
    pub fn age(&self, number: u64) -> Option<Duration> {
        (number >= self.warm_up).then(|| self.due(number).elapsed())
    }
}

/// Sends the records to the partitions round-robin, and waits for every response.
pub fn produce(address: SocketAddr, topic: &str, partitions: usize, pace: Pace, window: &mut Window) -> Result<()> {
    let mut sending = Client::connect(address)?;
    let mut responses = Client::over(sending.stream.try_clone()?);
    std::thread::scope(|scope| {
        let sender = scope.spawn(move || {
            // Remove the default timer slack of 50 us. If this fails, the latencies are higher by that much.
            let _ = set_current_timer_slack(NonZeroU64::new(1));
            let (topic, mut value) = (kafka::name(topic), noise(RECORD_BYTES));
            for number in 0..pace.records {
                value[..8].copy_from_slice(&number.to_be_bytes());
                let batch = kafka::batch([Bytes::copy_from_slice(&value)])?;
                let request = kafka::produce(&topic, number as usize % partitions, batch);
                std::thread::sleep(pace.due(number).saturating_duration_since(Instant::now()));
                sending.send(PRODUCE, &request)?;
            }
            Ok(())
        });
        let acked = window.timed(|window| {
            (0..pace.records).try_for_each(|number| {
                let response = responses.receive::<ProduceRequest>(PRODUCE)?;
                pace.age(number).into_iter().for_each(|age| window.took(age));
                kafka::check_response(&response)
            })
        });
        if acked.is_err() {
            // Unblock the sender, since no more responses will be read.
            let _ = responses.stream.shutdown(std::net::Shutdown::Both);
        }
        acked.and(sender.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
