//! Replication and failover: a follower copies the leader and takes over; the old leader drops its unreplicated tail.
use std::error::Error;
use strandline::{Config, Log, LogOptions, Offset, RangeNumber, Record, Store, Topic};

type Outcome<T> = Result<T, Box<dyn Error>>;

fn append(log: &Log, value: &str) -> Outcome<()> {
    let mut batch = log.batch();
    batch.push(&Record { value: Some(value.as_bytes()), ..Record::default() })?;
    log.append(batch.build()?)?.wait()?;
    Ok(())
}

/// Copies the batches that the follower lacks, preserving batch boundaries.
fn copy(leader: &Log, follower: &Log) -> Outcome<()> {
    // `Log::follower` returns a tailing reader.
    let mut batches = leader.follower(follower.latest());
    while follower.latest() < leader.latest() {
        for batch in batches.next_blocking(64 << 10, None)?.batches {
            let copied = batch.to_batch().ok_or("the batch was compacted before it was replicated")?;
            follower.follow(batch.first(), copied)?.wait()?;
        }
    }
    Ok(())
}

fn main() -> Outcome<()> {
    let directory = std::env::temp_dir().join(format!("strandline-replica-{}", std::process::id()));
    std::fs::create_dir(&directory)?;
    let stores = [Store::open(Config::new(directory.join("a")))?, Store::open(Config::new(directory.join("b")))?];
    let (topic, partition) = (Topic::new("ledger")?, RangeNumber::default());
    let first = stores[0].log(&topic, partition)?;
    append(&first, "zero")?;
    first.trim(Offset(1)).wait()?;
    let options = LogOptions { begins_at: first.earliest(), ..LogOptions::default() };
    let second = stores[1].log_with(&topic, partition, options)?;
    for value in ["one", "two", "three"] {
        append(&first, value)?;
    }
    copy(&first, &second)?;
    println!("the follower has {} to {}", second.earliest(), second.latest());

    // This record is not replicated before the failover, so the fenced old leader must truncate it.
    append(&first, "stray")?;
    println!("the old leader ends at {}", first.fence(None).wait()?);
    let end = second.latest();
    append(&second, "four")?;
    let cut = first.truncate_to(end).wait()?;
    println!("it dropped {} record, and is in epoch {}", cut.dropped, cut.epoch);
    first.unfence().wait()?;
    copy(&second, &first)?;
    println!("it follows, and has {} to {}", first.earliest(), first.latest());
    drop(stores);
    std::fs::remove_dir_all(&directory)?;
    Ok(())
}
