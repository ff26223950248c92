//! Probes the host before a run.

use crate::limits;
use crate::output::print_line;
use crate::quick_text;
use crate::resources::{Needs, Resources};
use crate::subject::{self, Subject};
use anyhow::Result;
use std::path::Path;
use std::time::{Duration, Instant};
use strandline_measure::table::figure;
use strandline_measure::{Host, noise, workdir};

/// Prints the host's description, its limits and a first figure. Opens a small store for them, if there is space for one.
pub(crate) fn probe(directory: &Path) -> Result<(Host, Resources)> {
    let mut host = Host::probe(directory);
    print_line(host.summary());
    let mut latency = None;
    // The scenarios report why appends fail.
    let resources = with_store(directory, &mut host, |subject| latency = append_latency(subject).ok())?;
    if let Some(backend) = host.capabilities["backend"].as_str() {
        print_line(limits::backend_line(backend));
    }
    limits::met().iter().for_each(print_line);
    if let Some(latency) = latency {
        let ms = figure(latency.as_secs_f64() * 1e3);
        print_line(format_args!("first figure: a durable append of 1 KiB takes {ms} ms (median, without a warm-up)"));
    }
    Ok((host, resources))
}

/// Like [`probe`], for the default run, which has its own first figure.
pub(crate) fn probe_briefly(directory: &Path) -> Result<(Host, Resources)> {
    let mut host = Host::probe(directory);
    let resources = with_store(directory, &mut host, |_| ())?;
    print_line(quick_text::host_line(&host));
    for limit in limits::met() {
        print_line(quick_text::wrapped(&limit.to_string()));
    }
    Ok((host, resources))
}

/// Opens a small store, if there is space for one, and adds its capabilities to `host`.
fn with_store(directory: &Path, host: &mut Host, measure: impl FnOnce(&Subject)) -> Result<Resources> {
    let mut resources = Resources::of(directory)?;
    if resources.shortage(Needs::PROBE).is_none() {
        let subject = Subject::open_many(subject::many_logs_config(&directory.join("probe"), 0), 0)?;
        host.capabilities = subject.capabilities();
        resources.has_io_uring = host.capabilities["backend"] == "uring";
        measure(&subject);
        subject.close()?;
        workdir::remove(&directory.join("probe"))?;
    }
    Ok(resources)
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
