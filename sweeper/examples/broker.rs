//! A minimal broker: a line protocol over loopback TCP, a retention policy and the sweeper.
//!
//! `put TOPIC TEXT` returns the offset once durable. `get TOPIC OFFSET` returns records and a blank line.
//! It serves one built-in client and exits: `cargo run -p strandline-sweeper --example broker`.
use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use strandline::{AppendError, Bound, Config, Log, Offset, Policy, RangeNumber, Record, Store, Topic};
use strandline_sweeper::schedule::{Schedule, Sweeper};

/// Maximum request length in bytes.
const LINE_MAX: u64 = 64 << 10;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Handles one request. Errors are sent to the client and do not close the connection.
fn handle(store: &Store, line: &str) -> Outcome<String> {
    let mut words = line.splitn(3, ' ');
    let (command, topic) = (words.next().unwrap_or_default(), Topic::new(words.next().ok_or("missing topic")?)?);
    let rest = words.next().ok_or("missing text or offset")?;
    let log = store.log(&topic, RangeNumber::default())?;
    match command {
        "put" => put(&log, rest),
        "get" => get(&log, Offset(rest.parse()?)),
        _ => Err(format!("unknown command `{command}`; expected put or get").into()),
    }
}

fn put(log: &Log, text: &str) -> Outcome<String> {
    let mut batch = log.batch();
    batch.push(&Record { value: Some(text.as_bytes()), ..Record::default() })?;
    match log.append_blocking(batch.build()?) {
        Ok(receipt) => Ok(format!("{}\n", receipt.first)),
        // Nothing was written, so the producer can safely retry.
        Err(AppendError::DiskFull { .. }) => Err("disk full: try again later".into()),
        Err(error) => Err(error.into()),
    }
}

fn get(log: &Log, from: Offset) -> Outcome<String> {
    let read = log.read(from, 64 << 10).wait()?;
    let mut lines = String::new();
    for record in read.batches.iter().flat_map(|batch| batch.records()) {
        let record = record?;
        // Reads return whole batches, so the first may start before `from`.
        if record.offset >= from {
            lines += &format!("{} {}\n", record.offset, String::from_utf8_lossy(record.value.unwrap_or_default()));
        }
    }
    Ok(lines + "\n")
}

fn serve(store: &Store, client: TcpStream) -> std::io::Result<()> {
    let mut lines = BufReader::new(client.try_clone()?);
    let mut client = client;
    loop {
        let mut line = String::new();
        if std::io::Read::take(&mut lines, LINE_MAX).read_line(&mut line)? == 0 || !line.ends_with('\n') {
            return Ok(()); // The client disconnected or the line is too long.
        }
        let text = handle(store, line.trim_end()).unwrap_or_else(|error| format!("error: {error}\n"));
        client.write_all(text.as_bytes())?;
    }
}

fn main() -> Outcome<()> {
    let directory = std::env::temp_dir().join(format!("strandline-broker-{}", std::process::id()));
    let store = Arc::new(Store::open(Config::new(&directory))?);
    let week = Policy {
        max_age_ms: Bound::Is(7 * 86_400_000),
        segment_max_age_ms: Bound::Is(86_400_000), // Only sealed segments expire.
        ..Policy::default()
    };
    store.policies().define("week", &week, "broker")?;
    let news = Topic::new("news")?;
    store.log(&news, RangeNumber::default())?; // Creating the first log creates the topic.
    store.policies().bind(&news, "week", "broker")?;
    let sweeper = Sweeper::start(store.clone(), Schedule::default())?;

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let client = std::thread::spawn(move || -> std::io::Result<()> {
        let mut broker = TcpStream::connect(address)?;
        broker.write_all(b"put news high tide at six\nput news wrack on the beach\nput\nget news 0\n")?;
        broker.shutdown(std::net::Shutdown::Write)?;
        BufReader::new(broker).lines().try_for_each(|line| line.map(|line| println!("{line}")))
    });
    // A real broker would accept in a loop, with a thread or task per client.
    let (socket, _) = listener.accept()?;
    serve(&store, socket)?;
    client.join().map_err(|_| "the client panicked")??;

    // Stop the sweeper first, because it holds a reference to the store.
    drop(sweeper);
    Arc::into_inner(store).ok_or("the store is still in use")?.close()?;
    std::fs::remove_dir_all(&directory)?;
    Ok(())
}
