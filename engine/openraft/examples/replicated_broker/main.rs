//! A broker on three processes: `cargo run -p strandline-openraft --example replicated_broker`.
//!
//! Strandline's facade replicates the records and the consumer offsets. openraft holds only the [metadata]: the members,
//! the topics, and each partition's leader and in-sync replicas. `docs/guides/replication.md` walks through it.

mod broker;
mod metadata;
mod network;
mod partition;
#[cfg(test)]
mod tests;

use network::{Addresses, Request, call_any};
use std::net::TcpListener;
use std::process::{Child, Command};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Kills the process when it is dropped.
struct Member(Child);

impl Drop for Member {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Repeats a request until a member accepts it. A record whose response was lost is then stored twice.
async fn send<T: serde::de::DeserializeOwned>(members: &Addresses, request: &Request) -> T {
    loop {
        match call_any(members, request).await {
            Ok(response) => return response,
            Err(_) => tokio::time::sleep(partition::TICK).await,
        }
    }
}

async fn demonstrate() -> Result<()> {
    let place = tempfile::tempdir()?;
    let listeners = (1..=3).map(|id| Ok((id, TcpListener::bind("127.0.0.1:0")?))).collect::<Result<Vec<_>>>()?;
    let addresses =
        listeners.into_iter().map(|(id, free)| Ok((id, free.local_addr()?))).collect::<Result<Addresses>>()?;
    let start = |id: u64| -> Result<Member> {
        let arguments = serde_json::to_string(&(id, place.path().join(id.to_string()), &addresses))?;
        Ok(Member(Command::new(std::env::current_exe()?).arg(arguments).spawn()?))
    };
    let mut members = (1..=3).map(start).collect::<Result<Vec<_>>>()?;
    let orders = ("orders".to_owned(), 0);
    send::<()>(&addresses, &Request::CreateTopic { name: orders.0.clone(), partitions: 1 }).await;
    for id in 1..=3 {
        for number in 0..100 {
            let offset: u64 = send(&addresses, &Request::Produce(orders.clone(), format!("order {id}.{number}"))).await;
            send::<()>(&addresses, &Request::Commit(orders.clone(), "billing".to_owned(), offset + 1)).await;
        }
        println!("{id}00 records and commits are acknowledged; killing and restarting member {id}");
        drop(members.remove(0));
        members.push(start(id)?);
    }
    for (id, address) in &addresses {
        let (records, offsets) = loop {
            let (mut records, offsets) =
                send::<broker::Contents>(&[(*id, *address)].into(), &Request::Read(orders.clone())).await;
            records.dedup();
            if records.len() == 300 && offsets.get("billing") >= Some(&300) {
                break (records.len(), offsets);
            }
            tokio::time::sleep(partition::TICK).await;
        };
        println!("member {id} has {records} records and the offsets {offsets:?}");
    }
    Ok(())
}

/// Runs the member that the arguments describe.
async fn run_member(arguments: &str) -> Result<()> {
    let (id, directory, addresses) = serde_json::from_str(arguments)?;
    broker::run(id, directory, addresses).await
}

#[tokio::main]
async fn main() -> Result<()> {
    match std::env::args().nth(1) {
        Some(arguments) => run_member(&arguments).await,
        None => demonstrate().await,
    }
}
