//! Memory use beside many idle or misbehaving clients. `benches/latency.rs` times the same loads.
//!
//! A separate binary, because the tests measure the whole process and must run alone.

#[allow(dead_code, reason = "other tests use the rest of it")]
mod common;
mod loads;

use loads::{churn_topics, idle_clients, misbehaving_clients, produce_one};
use std::io::Read;
use std::net::TcpStream;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Serializes the tests, since they measure the whole process.
static ALONE: Mutex<()> = Mutex::new(());

/// Memory of this process, broker and clients, in bytes.
fn resident() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("readable");
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("a number") * 4_096
}

#[test]
fn five_thousand_idle_clients_cost_little_memory_and_one_more_is_served() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let (_dir, broker) = loads::broker();
    let before = resident();
    let clients = idle_clients(&broker);
    produce_one(&mut broker.client(), 1_000);
    let each = resident().saturating_sub(before) / clients.len();
    println!("{each} bytes for each");
    assert!(each < 24 << 10, "{each} bytes for each idle client");
}

#[test]
fn misbehaving_clients_take_bounded_memory_and_others_are_served() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let (_dir, broker) = loads::broker();
    let (before, client) = (resident(), &mut broker.client());
    let mut bad = misbehaving_clients(&broker);
    (0..300).for_each(|_| produce_one(client, 1_000));
    let more = resident().saturating_sub(before) >> 20;
    println!("{more} MiB more");
    // The limit covers the 256 MiB for large messages, plus what the kernel side of this process holds.
    assert!(more < 400, "{more} MiB more");
    assert!(is_closed(&mut bad[2].stream), "a client that sends garbage is disconnected");
}

fn is_closed(stream: &mut TcpStream) -> bool {
    matches!(stream.read(&mut [0; 1]), Ok(0)) || stream.take_error().is_ok_and(|error| error.is_some())
}

#[test]
fn creating_and_deleting_a_thousand_topics_leaks_nothing() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let (dir, broker) = loads::broker();
    let client = &mut broker.client();
    churn_topics(client, 0);
    let before = resident();
    churn_topics(client, 1);
    let more = resident().saturating_sub(before) >> 10;
    println!("{more} KiB more after another 500");
    assert!(more < 8 << 10, "{more} KiB more after another 500 topics");
    let left = || {
        let entries = std::fs::read_dir(dir.path()).expect("listed").flatten();
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("many-")).count()
    };
    let until = Instant::now() + Duration::from_secs(60);
    while left() > 0 && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(left(), 0, "directories of topics that were deleted");
}
