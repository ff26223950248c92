//! Exports metrics.

use crate::{Result, Strandline};
use antidote::Mutex;
use std::sync::Arc;
use strandline_sweeper::node::Problem;
use strandline_sweeper::series::{EVERY, Publisher, Pulse};

/// Each exporter starts on first use, since it needs a thread that samples commit latency.
#[derive(Debug, Default)]
pub(crate) struct Exporters {
    publisher: Mutex<Option<Publisher>>,
    #[cfg(feature = "ops")]
    scrape: Mutex<Option<strandline_ops::http::Scrape>>,
}

fn with_exporter<E, T>(
    slot: &Mutex<Option<E>>,
    node: &strandline_sweeper::node::Node,
    start: fn(Arc<Pulse>) -> E,
    call: impl FnOnce(&mut E) -> T,
) -> Result<T> {
    Ok(call(match &mut *slot.lock() {
        Some(exporter) => exporter,
        empty => empty.insert(start(Arc::new(node.pulse(EVERY, || None)?))),
    }))
}

impl Strandline {
    /// Sends the current metrics, including consumer lag, to the application's recorder for the `metrics` crate. Call
    /// it about every 10 s. Commit latency is sampled from the first call on.
    pub fn publish_metrics(&self) -> Result<()> {
        let services = self.services()?;
        with_exporter(&services.exporters.publisher, &services.node, Publisher::new, |publisher| {
            services.node.publish_drives(publisher);
        })?;
        services.node.publish_lag();
        services.node.publish_metrics();
        Ok(())
    }

    /// Everything that an operator must act on, as `strandline doctor` and the dashboard list it.
    pub fn problems(&self) -> Result<Vec<Problem>> {
        Ok(self.services()?.node.problems())
    }

    /// The non-blocking form of [`Strandline::problems`].
    pub async fn problems_async(&self) -> Result<Vec<Problem>> {
        self.unblock(Strandline::problems).await
    }

    /// The non-blocking form of [`Strandline::publish_metrics`], for a global recorder.
    pub async fn publish_metrics_async(&self) -> Result<()> {
        self.unblock(Strandline::publish_metrics).await
    }
}

#[cfg(feature = "ops")]
impl Strandline {
    /// The metrics, including consumer lag, in the Prometheus text format and at most a second old. Needs no recorder.
    /// Commit latency is sampled from the first call on.
    pub fn metrics(&self) -> Result<String> {
        let services = self.services()?;
        with_exporter(&services.exporters.scrape, &services.node, strandline_ops::http::Scrape::new, |scrape| {
            String::from_utf8_lossy(&scrape.read(&services.admin.service)).into_owned()
        })
    }

    /// The non-blocking form of [`Strandline::metrics`].
    pub async fn metrics_async(&self) -> Result<String> {
        self.unblock(Strandline::metrics).await
    }
}
