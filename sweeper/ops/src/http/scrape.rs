//! The scrape: all series as text for a Prometheus, from a recorder of their own, so that a host's is left alone.

use super::Fresh;
use crate::desk::ConsumerLag;
use crate::desk::Desk;
use crate::topic_text::read_bytes;
use axum::body::Bytes;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use metrics_util::MetricKindMask;
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use strandline_sweeper::series::{Publisher, Pulse, bounds, publish_consumer_lag};

/// An answer is given again for so long, however many ask.
const FRESH: Duration = Duration::from_secs(1);

/// Less than that, so a series is gone as soon as a scrape does not publish it, as when its topic was deleted.
const IDLE: Duration = Duration::from_millis(500);

/// Reads the series of one store.
pub struct Scrape {
    recorder: PrometheusRecorder,
    publisher: Mutex<Publisher>,
    last: Fresh,
}

impl fmt::Debug for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scrape")
    }
}

impl Scrape {
    /// Begins with nothing counted.
    #[must_use]
    pub fn new(pulse: Arc<Pulse>) -> Scrape {
        // Without bounds a histogram would come out as quantiles, which nobody can add up.
        let builder =
            PrometheusBuilder::new().idle_timeout(MetricKindMask::GAUGE | MetricKindMask::COUNTER, Some(IDLE));
        let recorder = builder.set_buckets(&bounds()).expect("there are bounds").build_recorder();
        Scrape { recorder, publisher: Mutex::new(Publisher::new(pulse)), last: Fresh::new(FRESH) }
    }

    /// The text. It blocks while the store says what it holds.
    #[must_use]
    pub fn read(&self, desk: &Desk) -> Bytes {
        let Ok(text) = self.last.read(|| {
            let mut publisher = self.publisher.lock().unwrap_or_else(PoisonError::into_inner);
            metrics::with_local_recorder(&self.recorder, || {
                desk.node().publish_drives(&mut publisher);
                let lags = desk.consumers().into_iter().map(|ConsumerLag { group, topic, partition, lag, .. }| {
                    (group, read_bytes(&topic).unwrap_or_default(), partition, lag)
                });
                publish_consumer_lag(lags.collect());
                desk.node().publish_metrics();
            });
            self.recorder.handle().run_upkeep();
            Ok::<_, Infallible>(Bytes::from(self.recorder.handle().render()))
        });
        text
    }
}
