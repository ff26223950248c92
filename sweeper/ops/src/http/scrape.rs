//! Renders metrics in Prometheus text format. It uses its own recorder, so the application's is unaffected.

use super::ResponseCache;
use crate::service::AdminService;
use crate::service::ConsumerLag;
use crate::topic_text::read_bytes;
use antidote::Mutex;
use axum::body::Bytes;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use metrics_util::MetricKindMask;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use strandline_sweeper::series::{Publisher, Pulse, bounds, publish_consumer_lag};

/// How long a response is cached.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// How long a series survives without an update. It is shorter than the cache lifetime, so that a series disappears in
/// the first scrape that omits it, as after a topic is deleted.
const SERIES_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Collects the metrics of one store.
pub struct Scrape {
    recorder: PrometheusRecorder,
    publisher: Mutex<Publisher>,
    cache: ResponseCache,
}

impl fmt::Debug for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scrape")
    }
}

impl Scrape {
    /// Creates a collector with an empty recorder.
    #[must_use]
    pub fn new(pulse: Arc<Pulse>) -> Scrape {
        // Without buckets, histograms would be exported as quantiles, which cannot be aggregated.
        let builder = PrometheusBuilder::new()
            .idle_timeout(MetricKindMask::GAUGE | MetricKindMask::COUNTER, Some(SERIES_IDLE_TIMEOUT));
        let recorder = builder.set_buckets(&bounds()).expect("there are bounds").build_recorder();
        Scrape { recorder, publisher: Mutex::new(Publisher::new(pulse)), cache: ResponseCache::new(CACHE_TTL) }
    }

    /// Returns the metrics as text. Blocks while querying the store.
    #[must_use]
    pub fn read(&self, service: &AdminService) -> Bytes {
        let Ok(text) = self.cache.read(|| {
            let mut publisher = self.publisher.lock();
            metrics::with_local_recorder(&self.recorder, || {
                service.node().publish_drives(&mut publisher);
                let lags =
                    service.consumers().into_iter().map(|ConsumerLag { group, topic, partition, lag, .. }| {
                        (group, read_bytes(&topic).unwrap_or_default(), partition, lag)
                    });
                publish_consumer_lag(lags.collect());
                service.node().publish_metrics();
            });
            self.recorder.handle().run_upkeep();
            Ok::<_, Infallible>(Bytes::from(self.recorder.handle().render()))
        });
        text
    }
}
