//! A thread-per-core broker: each tokio-uring thread drives one shard and appends to that shard's logs, so an append
//! never leaves its thread.
use strandline::{Config, Log, Record, ShardDriver, Store, Topic};
use tokio::io::{Interest, unix::AsyncFd};
use tokio::sync::mpsc;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Runs beside the thread's other tasks until the store is closed.
async fn drive(mut shard: ShardDriver) -> Result<()> {
    #[allow(deprecated, reason = "sound for an `OwnedFd`, and its replacement is not a safe function")]
    let readiness = AsyncFd::with_interest(shard.readiness()?, Interest::READABLE)?;
    while let Some(timeout) = shard.poll() {
        if timeout.is_zero() {
            tokio::task::yield_now().await;
        } else if let Ok(ready) = tokio::time::timeout(timeout, readiness.readable()).await {
            ready?.clear_ready();
        }
    }
    Ok(())
}

/// Stands for a client connection.
async fn produce(log: Log) -> Result<()> {
    for _ in 0..1_000 {
        let mut batch = log.batch();
        batch.push(&Record { value: Some(b"hello"), ..Record::default() })?;
        log.append(batch.build()?)?.await?;
    }
    println!("{} is durable up to offset {}", log.id(), log.bounds().end);
    Ok(())
}

fn main() -> Result<()> {
    let (directory, (done, results)) = (tempfile::tempdir()?, std::sync::mpsc::channel());
    let (config, mut cores) =
        (Config { shards: 2, ..Config::new(directory.path().join("store")) }, std::collections::BTreeMap::new());
    let store = Store::open_driven(config, |shard| {
        let ((assign, mut logs), done, index) = (mpsc::unbounded_channel(), done.clone(), shard.index());
        let core = std::thread::spawn(move || {
            let shard = shard.start().ok_or("the store did not open")?;
            tokio_uring::start(async {
                tokio_uring::spawn(async move {
                    while let Some(log) = logs.recv().await {
                        let _ = done.send(produce(log).await);
                    }
                });
                drive(shard).await
            })
        });
        cores.insert(index, (assign, core));
    })?;

    // Calls that block stay on this thread.
    for log in store.create_topic(&Topic::new("events")?, 4)? {
        cores[&store.shard_of(log.id())].0.send(log)?;
    }
    drop(done);
    results.iter().take(4).collect::<Result<()>>()?;
    store.close()?;
    cores.into_values().try_for_each(|(_, core)| core.join().map_err(|_| "a thread panicked")?)
}
