//! Checks that other clients do not slow a producer down, and that a waiting consumer is woken at once.
//!
//! `cargo bench -p strandline-broker --bench latency`, on an idle machine. Exits with 1 if a target is missed.

#[allow(dead_code, reason = "the tests use the rest of it")]
#[path = "../tests/broker/common.rs"]
mod common;
#[path = "../tests/broker/loads.rs"]
mod loads;

use kafka_protocol::messages::FetchRequest;
use loads::produce_one;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use strandline_testkit::kafka::Client;

/// The p50 and p99 of a producer that waits for each record, while `others` runs.
fn produce_latency(client: &mut Client, others: impl FnOnce() + Send) -> [Duration; 2] {
    std::thread::scope(|scope| {
        let (others, mut times) = (scope.spawn(others), Vec::new());
        while !others.is_finished() || times.len() < 300 {
            let begin = Instant::now();
            produce_one(client, 1_000);
            times.push(begin.elapsed());
        }
        times.sort_unstable();
        [50, 99].map(|percent| times[times.len() * percent / 100])
    })
}

/// The time from a record's acknowledgement to its delivery to a consumer that has waited for two seconds.
fn wake_latency(broker: &common::Running) -> Duration {
    let consumer = &mut broker.client();
    let end = common::fetch(consumer, "t", 0).high_watermark;
    consumer.send(11, &common::fetch_request("t", end, 20_000, 1)).expect("sent");
    std::thread::sleep(Duration::from_secs(2));
    produce_one(&mut broker.client(), 1);
    let begin = Instant::now();
    consumer.receive::<FetchRequest>(11).expect("a response");
    begin.elapsed()
}

fn main() -> ExitCode {
    let (_dir, broker) = loads::broker();
    let (producer, admin) = (&mut broker.client(), &mut broker.client());
    let [p50, p99] = produce_latency(producer, || {});
    println!("produce alone: p50 {p50:?}, p99 {p99:?}");
    let churn = produce_latency(producer, || loads::churn_topics(admin, 0));
    let mut beside = |_connected: Vec<Client>| produce_latency(producer, || {})[0];
    let ms = Duration::from_millis;
    let rows = [
        ("produce p50 while 500 topics are created and deleted", churn[0], 2 * p50 + ms(1)),
        ("produce p99 while 500 topics are created and deleted", churn[1], 2 * p99 + ms(20)),
        ("produce p50 beside 5,000 idle clients", beside(loads::idle_clients(&broker)), 2 * p50 + ms(1)),
        ("produce p50 beside 300 misbehaving clients", beside(loads::misbehaving_clients(&broker)), 2 * p50 + ms(1)),
        ("waking a consumer", wake_latency(&broker), ms(250)),
    ];
    for (what, measured, limit) in rows {
        println!("{what}: {measured:?}, limit {limit:?}{}", if measured > limit { ": MISSED" } else { "" });
    }
    if rows.iter().all(|(_, measured, limit)| measured <= limit) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
