//! Counting syncs: each server under strace with a client that sends one record at a time, so that nothing is believed that was not seen.
//!
//! strace does not see a ring. In its place the reference broker runs over plain system calls, where its store does the same writes.

use crate::producer::Producer;
use crate::server::{Kind, Programs, Server};
use crate::workload::ALONE;
use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use strandline_measure::strace::{self, Syncs};
use tokio::runtime::Runtime;

/// Has a server answer so many records under strace, and looks at when each was durable.
pub fn look(kind: Kind, programs: &Programs, place: &Path, records: u64) -> Result<Syncs> {
    let directory = place.join(format!("syncs-{}", kind.name()));
    let written = place.join(format!("strace-{}", kind.name()));
    let mut command = strace::trace_self(&written)?;
    command.arg("--broker").arg(&programs.broker).arg("--nats").arg(&programs.nats);
    command.args(["marked", kind.name(), &records.to_string()]).arg(&directory);
    let status = command.status().context("cannot run strace (is it installed?)")?;
    ensure!(status.success(), "{} failed under strace: {status}", kind.name());
    let syncs = strace::read(&written, &directory.join("store"), ALONE.record_bytes)?;
    ensure!(syncs.appends == records, "strace saw only {} of {records} appends to {}", syncs.appends, kind.name());
    Ok(syncs)
}

/// What runs under strace: the server, and a client that marks where each record begins.
pub fn marked(runtime: &Runtime, kind: Kind, programs: &Programs, directory: &Path, records: u64) -> Result<()> {
    let server = Server::start(kind, programs, directory)?;
    let mut producer = Producer::connect(runtime, &server, &[ALONE])?;
    // The first ones make files and threads.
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
