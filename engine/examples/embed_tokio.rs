//! Embedding in a tokio broker: one task per client, with the acknowledgement level chosen per request.
//!
//! A request is a level byte (0 accepted, 1 written, 2 durable), a 2-byte length and the value. The response is the
//! 8-byte offset. The example runs its own clients and exits when they finish.
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use strandline::{Config, Level, Log, Offset, RangeNumber, Record, Store, Topic};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const CLIENTS: u64 = 8;
const RECORDS: u64 = 50;

/// Serves one client until it disconnects. Concurrent clients share flushes.
async fn serve(log: Log, mut client: TcpStream) -> Outcome<()> {
    let (requests, mut responses) = client.split();
    let (mut requests, mut last) = (BufReader::new(requests), None);
    while let Ok(level) = requests.read_u8().await {
        let level = match level {
            0 => Level::Accepted,
            1 => Level::Written,
            _ => Level::Durable,
        };
        let mut value = vec![0; requests.read_u16().await?.into()];
        requests.read_exact(&mut value).await?;
        let mut batch = log.batch();
        batch.push(&Record { value: Some(&value), ..Record::default() })?;
        // Fails if the store is overloaded; `Log::append_when_room` would wait instead.
        let receipt = log.append_with(batch.build()?, level)?.await?;
        responses.write_u64(receipt.first.0).await?;
        last = Some(receipt);
    }
    if let Some(last) = last {
        log.until_durable(&last, true).await?; // Flush appends acknowledged at a lower level.
    }
    Ok(())
}

async fn produce(broker: SocketAddr, level: u8) -> Outcome<()> {
    let mut broker = TcpStream::connect(broker).await?;
    for number in 0..RECORDS {
        let value = format!("click {number}");
        broker.write_all(&[&[level, 0, value.len() as u8], value.as_bytes()].concat()).await?;
        broker.read_u64().await?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let directory = std::env::temp_dir().join(format!("strandline-tokio-{}", std::process::id()));
    let config = Config::new(&directory);
    // Open (recovery) and close (draining requests) block, so keep them off the runtime's threads.
    let store = Store::open_async(config).await?;
    let log = store.log_async(&Topic::new("clicks")?, RangeNumber::default()).await?;

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    let clients: Vec<_> = (0..CLIENTS).map(|client| tokio::spawn(produce(address, (client % 3) as u8))).collect();
    let mut served = Vec::new();
    for _ in 0..CLIENTS {
        served.push(tokio::spawn(serve(log.clone(), listener.accept().await?.0)));
    }
    for task in clients.into_iter().chain(served) {
        task.await??;
    }

    let read = log.read(Offset(0), 64 << 10).await?;
    println!(
        "{} records are durable in {} commits; read {} batches",
        log.latest(),
        store.counters().commits,
        read.batches.len()
    );
    store.close_async().await?;
    std::fs::remove_dir_all(&directory)?;
    Ok(())
}
