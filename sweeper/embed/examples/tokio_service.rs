//! A tokio service: keyed records in 200 partitions, tailing consumers that commit their offsets, a policy
//! change and a Prometheus exporter. It runs twice on one store, to show that the consumers resume.

use std::error::Error;
use std::path::Path;
use std::time::Duration;
use strandline_embed::{ErrorKind, Header, Log, Policy, Record, Strandline};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const PARTITIONS: u32 = 200;
const CUSTOMERS: u32 = 500;
const GROUP: &str = "billing";
const DAY: Duration = Duration::from_secs(86_400);

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for _ in 0..2 {
        run(&directory.path().join("shop/data")).await?;
    }
    Ok(())
}

async fn run(directory: &Path) -> Result<()> {
    let store = Strandline::builder(directory).open_async().await?;
    let orders = store.create_topic_async("orders", PARTITIONS, &Policy::default().with_max_age(DAY)).await?;
    println!("orders has {} partitions", store.topics_async().await?["orders"].len());

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let exporter = tokio::spawn(export(store.clone(), listener));

    let mut consumers: JoinSet<_> = orders.iter().map(|log| consume(log.clone())).collect();
    // Concurrent appends share their disk writes.
    let producers: JoinSet<_> =
        (0..CUSTOMERS).map(|customer| produce(orders[(customer % PARTITIONS) as usize].clone(), customer)).collect();
    producers.join_all().await.into_iter().collect::<Result<()>>()?;

    store.update_policy_async("orders", |policy| policy.with_max_age(7 * DAY).with_max_bytes(1 << 30)).await?;

    while store.consumer_lag()?.iter().filter(|partition| partition.lag == 0).count() < orders.len() {
        if let Some(ended) = consumers.try_join_next() {
            return Err(format!("a consumer ended early: {ended:?}").into());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let (mut scraper, mut response) = (TcpStream::connect(address).await?, String::new());
    scraper.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    scraper.read_to_string(&mut response).await?;
    println!("{}", response.lines().find(|line| line.starts_with("strandline_logs ")).ok_or("a metric is missing")?);

    exporter.abort();
    store.close_async().await?; // Ends the consumers.
    let consumed: u32 = consumers.join_all().await.into_iter().sum::<Result<_>>()?;
    println!("consumed {consumed} records");
    assert_eq!(consumed, 2 * CUSTOMERS);
    Ok(())
}

/// Stores a customer's two events atomically.
async fn produce(log: Log, customer: u32) -> Result<()> {
    let (key, headers) = (format!("customer-{customer}"), [Header { name: b"source", value: Some(b"web") }]);
    let mut batch = log.batch();
    for event in ["placed", "paid"] {
        let (key, value) = (Some(key.as_bytes()), Some(event.as_bytes()));
        batch.push(&Record { key, value, headers: &headers, ..Record::default() })?;
    }
    log.append_batch_async(batch).await?;
    Ok(())
}

/// Consumes a partition until the store closes, and returns how many records it has processed.
async fn consume(log: Log) -> Result<u32> {
    let mut consumer = log.consumer_async(GROUP).await?;
    let mut processed = 0;
    loop {
        let step = async {
            consumer.recv_async().await?;
            processed += 1;
            consumer.commit_async().await
        };
        match step.await {
            Err(error) if error.kind() == ErrorKind::Closed => return Ok(processed),
            result => result?,
        }
    }
}

/// Responds to any request with the metrics. A real service would add a route to its HTTP server.
async fn export(store: Strandline, listener: TcpListener) -> Result<()> {
    loop {
        let (mut connection, _) = listener.accept().await?;
        let mut request = BufReader::new(&mut connection).lines();
        while request.next_line().await?.is_some_and(|line| !line.is_empty()) {}
        let response = format!("HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\n{}", store.metrics_async().await?);
        connection.write_all(response.as_bytes()).await?;
    }
}
