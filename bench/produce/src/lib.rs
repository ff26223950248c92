//! The Kafka requests that this benchmark shares with `bench/network`.
#![forbid(unsafe_code)]

pub mod kafka;

use anyhow::{Context as _, Result};
use std::{net::SocketAddr, path::Path, process::Command};
use strandline_measure::child::Child;

/// Starts `strandline-broker` on a free loopback port.
pub fn start_broker(command: &mut Command, store: &Path) -> Result<(Child, SocketAddr)> {
    command.args(["--listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0", "--data"]).arg(store);
    let mut child = Child::spawn("the broker", command).context("build strandline-broker, or pass --broker")?;
    let address = child.line()?.trim().parse()?;
    Ok((child, address))
}
