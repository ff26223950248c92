//! Memory use and produce latency beside many idle or misbehaving clients.
//!
//! A separate binary, because the tests measure the whole process and must run alone.

#[allow(dead_code, reason = "other tests use the rest of it")]
mod common;

use common::{Running, create, fetch_request, name, produce, produce_request, start_with};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use strandline_broker::client::Client;
use strandline_broker::limits::Limits;
use strandline_broker::record::own;

/// They measure: one at a time.
static ALONE: Mutex<()> = Mutex::new(());

fn batch(bytes: usize) -> Vec<u8> {
    own::batch(0, [(Some(1), None, Some(&vec![7; bytes][..]), &[][..])])
}

/// Memory of this process, broker and clients, in bytes.
fn resident() -> usize {
    let told = std::fs::read_to_string("/proc/self/statm").expect("told");
    told.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("a number") * 4_096
}

/// What half of its records take a producer at most that waits for each.
fn median(client: &mut Client) -> Duration {
    let mut times: Vec<_> = (0..300)
        .map(|_| {
            let begin = Instant::now();
            assert_eq!(produce(client, "t", batch(1_000)).error_code, 0);
            begin.elapsed()
        })
        .collect();
    times.sort_unstable();
    times[times.len() / 2]
}

/// The same, and for the slowest of a hundred, while others do something.
fn times_while(client: &mut Client, others: impl FnOnce() + Send) -> [Duration; 2] {
    std::thread::scope(|scope| {
        let others = scope.spawn(others);
        let mut times = Vec::new();
        while !others.is_finished() || times.len() < 300 {
            let begin = Instant::now();
            assert_eq!(produce(client, "t", batch(1_000)).error_code, 0);
            times.push(begin.elapsed());
        }
        times.sort_unstable();
        [50, 99].map(|part| times[times.len() * part / 100])
    })
}

/// That others do not double what a record takes; a millisecond is this machine's to lose.
fn is_served_beside(broker: &Running, others: impl FnOnce()) {
    let client = &mut broker.client();
    let alone = median(client);
    others();
    let beside = median(client);
    println!("{alone:?} alone, {beside:?} beside them");
    assert!(beside <= 2 * alone + Duration::from_millis(1), "{beside:?} beside them, {alone:?} alone");
}

fn crowd(connections_max: usize) -> (tempfile::TempDir, Running) {
    let place = tempfile::tempdir().expect("a directory");
    let broker = start_with(place.path(), Limits { connections_max, ..Limits::default() });
    assert_eq!(create(&mut broker.client(), "t", 1, &[]), 0);
    (place, broker)
}

#[test]
fn five_thousand_clients_at_rest_cost_little_and_one_more_is_served_as_before() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }).expect("up to what is allowed");
    assert!(most.is_none_or(|most| most > 11_000), "{most:?} files may be open: raise the hard limit (ulimit -Hn)");
    let (_place, broker) = crowd(5_010);
    let (before, mut clients) = (resident(), Vec::new());
    is_served_beside(&broker, || {
        for _ in 0..5_000 {
            let mut client = broker.client();
            // Half of them have asked something before they rest.
            if clients.len() % 2 == 0 {
                client.ask(0, &kafka_protocol::messages::ApiVersionsRequest::default()).expect("an answer");
            }
            clients.push(client);
        }
    });
    let each = resident().saturating_sub(before) / clients.len();
    println!("{each} bytes for each");
    assert!(each < 24 << 10, "{each} bytes for each client at rest");
}

#[test]
fn who_reads_slowly_says_half_or_says_nonsense_costs_the_others_nothing() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let (_place, broker) = crowd(1_024);
    let client = &mut broker.client();
    for _ in 0..40 {
        assert_eq!(produce(client, "t", batch(900_000)).error_code, 0);
    }
    let corpus = std::fs::read_dir("../../fuzz/corpus/request").expect("the corpus");
    let mut corpus: Vec<_> =
        corpus.map(|entry| std::fs::read(entry.expect("an entry").path()).expect("a frame")).collect();
    // Requests that read make topics; what is tried here is what does not.
    corpus.iter_mut().for_each(|frame| frame.truncate(frame.len() * 9 / 10));
    let (before, mut bad) = (resident(), Vec::new());
    is_served_beside(&broker, || {
        for number in 0..300_u32 {
            let mut client = broker.client();
            match number % 4 {
                // Asks for much, again and again, and reads nothing of it.
                0 => (0..20).for_each(|_| {
                    let mut request = fetch_request("t", 0, 0, 1).with_max_bytes(8 << 20);
                    request.topics[0].partitions[0].partition_max_bytes = 8 << 20;
                    drop(client.send(11, &request));
                }),
                // Says that eight megabytes will come, and sends half of them.
                1 => {
                    let mut frame = vec![0; 4 << 20];
                    frame[..8].copy_from_slice(&[0, 0x7f, 0, 0, 0, 0, 0, 9]);
                    client.stream.set_write_timeout(Some(Duration::from_millis(20))).expect("set");
                    drop(client.stream.write(&frame));
                }
                2 => drop(client.stream.write(&[0xff; 64])),
                3 if number % 8 == 3 => {
                    let frame = &corpus[number as usize / 8 % corpus.len()];
                    let length = (frame.len() as u32).to_be_bytes();
                    drop(client.stream.write_all(&[&length, &frame[..]].concat()));
                }
                _ => drop(client.stream.write(&[0, 0, 0])),
            }
            bad.push(client);
        }
    });
    let more = resident().saturating_sub(before) >> 20;
    println!("{more} MiB more");
    // The 256 MiB that all share for large requests and answers, and what the kernel's side of this very process holds.
    assert!(more < 400, "{more} MiB more");
    assert!(is_closed(&mut bad[2].stream), "who talks nonsense is let go");
}

fn is_closed(stream: &mut TcpStream) -> bool {
    stream.set_read_timeout(Some(Duration::from_secs(5))).expect("set");
    matches!(stream.read(&mut [0; 1]), Ok(0)) || stream.take_error().is_ok_and(|error| error.is_some())
}

#[test]
fn a_thousand_topics_are_made_and_deleted_and_leave_nothing() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let (place, broker) = crowd(16);
    let client = &mut broker.client();
    let make = |client: &mut Client, round: usize| {
        let topics = |from: usize| (from..from + 100).map(move |number| name(&format!("many-{round}-{number}")));
        for from in (0..500).step_by(100) {
            let wanted = topics(from).map(|name| {
                CreatableTopic::default().with_name(name).with_num_partitions(1).with_replication_factor(1)
            });
            let made = client.ask(5, &CreateTopicsRequest::default().with_topics(wanted.collect())).expect("an answer");
            assert!(made.topics.iter().all(|topic| topic.error_code == 0), "{:?}", made.topics[0]);
            let topic = &*format!("many-{round}-{from}");
            assert_eq!(client.ask(9, &produce_request(topic, -1, batch(10))).map(|_| ()).ok(), Some(()));
        }
        for from in (0..500).step_by(100) {
            let request = DeleteTopicsRequest::default().with_topic_names(topics(from).collect());
            let deleted = client.ask(5, &request).expect("an answer");
            assert!(deleted.responses.iter().all(|topic| topic.error_code == 0), "{:?}", deleted.responses[0]);
        }
    };
    let producer = &mut broker.client();
    let alone = times_while(producer, || {});
    let beside = times_while(producer, || make(client, 0));
    println!("p50 and p99 {alone:?} alone, {beside:?} while 500 topics are made and deleted");
    assert!(beside[0] <= 2 * alone[0] + Duration::from_millis(1), "{beside:?} beside them, {alone:?} alone");
    // The margin allows for other load on the machine.
    assert!(beside[1] <= 2 * alone[1] + Duration::from_millis(20), "{beside:?} beside them, {alone:?} alone");
    let before = resident();
    make(client, 1);
    let more = resident().saturating_sub(before) >> 10;
    println!("{more} KiB more after another 500");
    assert!(more < 8 << 10, "{more} KiB more after another 500 topics");
    let left = || {
        let entries = std::fs::read_dir(place.path()).expect("listed").flatten();
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("many-")).count()
    };
    let until = Instant::now() + Duration::from_secs(60);
    while left() > 0 && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(left(), 0, "directories of topics that were deleted");
}
