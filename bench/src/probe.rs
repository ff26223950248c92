//! Probes the host before a run.

use crate::limits;
use crate::output::print_line;
use crate::resources::{Needs, Resources};
use crate::subject::{self, Subject};
use anyhow::Result;
use std::path::Path;
use strandline_measure::{Host, workdir};

/// Prints the host's description and limits. Opens a small store to detect them, if there is space for one.
pub fn probe(directory: &Path) -> Result<(Host, Resources)> {
    let mut host = Host::probe(directory);
    let mut resources = Resources::of(directory)?;
    print_line(host.summary());
    if resources.shortage(Needs::PROBE).is_none() {
        let subject = Subject::open_many(subject::many_logs_config(&directory.join("probe"), 0), 0)?;
        host.capabilities = subject.capabilities();
        subject.close()?;
        workdir::remove(&directory.join("probe"))?;
    }
    if let Some(backend) = host.capabilities["backend"].as_str() {
        resources.has_io_uring = backend == "uring";
        print_line(limits::backend_line(backend));
    }
    limits::met().iter().for_each(print_line);
    Ok((host, resources))
}
