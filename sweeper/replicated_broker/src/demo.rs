//! Runs a queue on three processes, and kills each of them once. The last also loses its disk.

use crate::{Client, Commit, Partition};
use anyhow::{Context, Result, ensure};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use strandline_cluster::{Address, ErrorKind, Limits, Tls, TopicSpec, generate_certificates};

const NAMES: [&str; 3] = ["a", "b", "c"];
const PATIENCE: Duration = Duration::from_secs(120);
const SETTINGS: &str = "shards = 1\njournal_bytes = \"1MiB\"\nsegment_bytes = \"4MiB\"\n";

/// Kills the process when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn start(place: &Path, name: &str, members: &[String]) -> Result<Process> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["serve", "--name", name, "--directory", name, "--members", &members.join(",")]);
    command.args(["--certificates", "tls", "--config", "settings.toml"]);
    Ok(Process(command.current_dir(place).stderr(Stdio::null()).spawn()?))
}

pub(crate) async fn run() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let place = directory.path();
    generate_certificates(&place.join("tls"), &["a", "b", "c", "client"].map(str::to_owned))?;
    std::fs::write(place.join("settings.toml"), SETTINGS)?;
    let mut members = Vec::new();
    let mut listeners = Vec::new();
    for name in NAMES {
        let free = TcpListener::bind("127.0.0.1:0")?;
        members.push(format!("{name}={}", free.local_addr()?));
        listeners.push(free);
    }
    drop(listeners);
    let mut processes = NAMES.iter().map(|name| start(place, name, &members)).collect::<Result<Vec<_>>>()?;
    let addresses = members.iter().map(|member| member.parse()).collect::<Result<Vec<Address>, _>>()?;
    let mut client = Client::new(&addresses, &Tls::load(&place.join("tls"), "client")?, PATIENCE);

    let spec = |groups| TopicSpec { partitions: 1, placement: "shop".to_owned(), groups, limits: Limits::default() };
    client.create_topic("orders", spec(vec!["billing".to_owned()])).await?;
    client.create_topic("invoices", spec(Vec::new())).await?;
    for (round, name) in NAMES.into_iter().enumerate() {
        await_three_copies(&mut client).await?;
        bill(&mut client, round).await?;
        drop(processes.remove(0));
        if name == "c" {
            std::fs::remove_dir_all(place.join(name))?;
        }
        println!("member {name} is killed{}", if name == "c" { ", and its disk is wiped" } else { "" });
        bill(&mut client, round).await?;
        processes.push(start(place, name, &members)?);
    }
    await_three_copies(&mut client).await?;
    let orders = client.read(&Partition("orders".to_owned(), 0), None, None, 1).await?.end;
    let invoices = client.read(&Partition("invoices".to_owned(), 0), None, None, 1).await?.end;
    ensure!(orders == 300 && invoices == orders, "{orders} orders have {invoices} invoices");
    println!("all three members are in sync again, with one invoice for each of {orders} orders");
    Ok(())
}

/// Adds 50 orders, and turns each into an invoice exactly once.
async fn bill(client: &mut Client, round: usize) -> Result<()> {
    let orders = Partition("orders".to_owned(), 0);
    let values = (0..50).map(|number| format!("order {round}.{number}").into_bytes()).collect();
    client.write(vec![(orders.clone(), values)], None).await?;
    loop {
        let records = client.read(&orders, Some("billing"), None, 10).await?;
        let Some((last, _)) = records.values.last() else {
            println!("{} orders are billed", records.end);
            return Ok(());
        };
        let invoices = records.values.iter().map(|(_, order)| [b"invoice for ", &order[..]].concat()).collect();
        let commit = Commit {
            group: "billing".to_owned(),
            partition: orders.clone(),
            expected: records.committed,
            next: last + 1,
        };
        match client.write(vec![(Partition("invoices".to_owned(), 0), invoices)], Some(commit)).await {
            Ok(_) => {}
            // An earlier attempt has taken effect.
            Err(error) if error.kind() == ErrorKind::Conflict => {}
            Err(error) => return Err(error.into()),
        }
    }
}

async fn await_three_copies(client: &mut Client) -> Result<()> {
    let started = Instant::now();
    while started.elapsed() < PATIENCE {
        let status = client.status().await?;
        if status.placements.get("shop").is_some_and(|shop| shop.is_confirmed && shop.in_sync.len() == NAMES.len()) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    None.context("the members are not in sync")
}
