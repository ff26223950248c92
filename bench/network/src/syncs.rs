//! Verifies durability by running each server under strace, with a client that sends one record at a time.
//!
//! strace cannot see io_uring operations, so the reference broker uses the POSIX backend, which does the same writes.

use crate::producer::Producer;
use crate::server::{Kind, Programs, Server};
use crate::workload::ALONE;
use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use strandline_measure::strace::{self, Syncs};
use tokio::runtime::Runtime;

/// Produces `records` records under strace, and counts those that were durable when acknowledged.
pub fn check(kind: Kind, programs: &Programs, scratch: &Path, records: u64) -> Result<Syncs> {
    let directory = scratch.join(format!("syncs-{}", kind.name()));
    let written = scratch.join(format!("strace-{}", kind.name()));
    let mut command = strace::trace_self(&written)?;
    command.arg("--broker").arg(&programs.broker).arg("--nats").arg(&programs.nats);
    command.args(["marked", kind.name(), &records.to_string()]).arg(&directory);
    let status = command.status().context("cannot run strace (is it installed?)")?;
    ensure!(status.success(), "{} failed under strace: {status}", kind.name());
    let syncs = strace::read(&written, &directory.join("store"), ALONE.record_bytes)?;
    ensure!(syncs.appends == records, "strace saw only {} of {records} appends to {}", syncs.appends, kind.name());
    Ok(syncs)
}

/// Runs under strace. Starts the server and a client that puts a marker in the trace before each record.
pub fn marked(runtime: &Runtime, kind: Kind, programs: &Programs, directory: &Path, records: u64) -> Result<()> {
    let server = Server::start(kind, programs, directory)?;
    let mut producer = Producer::connect(runtime, &server, &[ALONE])?;
    // Warm up, since the first records create files and threads.
    let mut first = 0;
    producer.produce(ALONE, || {
        first += 1;
        first > 5
    })?;
    let mut number = 0;
    producer.produce(ALONE, || {
        strace::mark(number);
        number += 1;
        number > records
    })?;
    Ok(())
}
