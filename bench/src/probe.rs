//! Probes the host before a run.

use crate::limits;
use crate::output::print_line;
use crate::resources::{Needs, Resources};
use crate::subject::{self, Subject};
use anyhow::Result;
use std::path::Path;
use std::time::{Duration, Instant};
use strandline_measure::table::figure;
use strandline_measure::{Host, noise, workdir};

/// Prints the host's description, its limits and a first figure. Opens a small store for them, if there is space for one.
pub fn probe(directory: &Path) -> Result<(Host, Resources)> {
    let mut host = Host::probe(directory);
    let mut resources = Resources::of(directory)?;
    print_line(host.summary());
    let mut latency = None;
    if resources.shortage(Needs::PROBE).is_none() {
        let subject = Subject::open_many(subject::many_logs_config(&directory.join("probe"), 0), 0)?;
        host.capabilities = subject.capabilities();
        // The scenarios report why appends fail.
        latency = append_latency(&subject).ok();
        subject.close()?;
        workdir::remove(&directory.join("probe"))?;
    }
    if let Some(backend) = host.capabilities["backend"].as_str() {
        resources.has_io_uring = backend == "uring";
        print_line(limits::backend_line(backend));
    }
    limits::met().iter().for_each(print_line);
    if let Some(latency) = latency {
        let ms = figure(latency.as_secs_f64() * 1e3);
        print_line(format_args!("first figure: a durable append of 1 KiB takes {ms} ms (median, without a warm-up)"));
    }
    Ok((host, resources))
}

/// The median of up to 200 appends, one at a time, within about a second.
fn append_latency(subject: &Subject) -> Result<Duration> {
    let log = subject.default_log(0)?;
    let value = noise(1 << 10);
    let mut latencies = Vec::new();
    while latencies.len() < 200 && latencies.iter().sum::<Duration>() < Duration::from_secs(1) {
        let started = Instant::now();
        log.append(&value)?;
        latencies.push(started.elapsed());
    }
    latencies.sort_unstable();
    Ok(latencies[latencies.len() / 2])
}
