//! Probes the host before a run.

use crate::limits;
use crate::output::say;
use crate::resources::{Needs, Resources};
use crate::subject::{self, Subject};
use anyhow::Result;
use std::path::Path;
use strandline_measure::{Host, workdir};

/// Prints the host's description and limits. Opens a small store to detect them, if there is space for one.
pub fn probe(directory: &Path) -> Result<(Host, Resources)> {
    let mut host = Host::probe(directory);
    let mut resources = Resources::of(directory)?;
    say(host.summary());
    if resources.shortage(Needs::PROBE).is_none() {
        let subject = Subject::open_many(subject::config_of_many(&directory.join("probe"), 0), 0)?;
        host.capabilities = subject.capabilities();
        subject.close()?;
        workdir::remove(&directory.join("probe"))?;
    }
    if let Some(backend) = host.capabilities["backend"].as_str() {
        resources.has_io_uring = backend == "uring";
        say(limits::backend_line(backend));
    }
    limits::met().iter().for_each(say);
    Ok((host, resources))
}
