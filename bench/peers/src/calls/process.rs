//! Servers on loopback, which are children of a workload's process and end with it.

use super::part::Part;
use anyhow::{Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::net::{Ipv4Addr, TcpListener};
use std::process::Stdio;
use std::time::{Duration, Instant};
use strandline_measure::child::Child;
use tokio::net::TcpStream;

/// How long a server has to start.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Dropping it kills the process.
pub struct Server {
    child: Child,
    id: u32,
}

impl Server {
    /// Call it on the main thread, since the server is killed when the calling thread ends.
    pub fn start(name: &str, part: &Part, errors: Stdio) -> Result<Server> {
        let mut child = Child::spawn(name, part.command()?.stderr(errors))?;
        Ok(Server { id: child.process().id(), child })
    }

    /// Waits until it prints a line.
    pub fn await_ready(&mut self) -> Result<()> {
        self.child.line().map(drop)
    }

    pub fn id(&self) -> u32 {
        self.id
    }

    /// Lets it shut down in order.
    pub fn stop(mut self) -> Result<()> {
        // The child has not been waited for, so the ID is still its own.
        kill_process(Pid::from_child(self.child.process()), Signal::TERM)?;
        self.child.process().wait()?;
        Ok(())
    }
}

/// Distinct ports that are free on loopback.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    let mut listeners = Vec::new();
    for _ in 0..count {
        listeners.push(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?);
    }
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

/// Waits for a server on loopback.
pub async fn connect(port: u16) -> Result<TcpStream> {
    let started = Instant::now();
    loop {
        match TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => ensure!(started.elapsed() < START_TIMEOUT, "the server has not started: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
