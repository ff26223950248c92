//! Collects the alternating store and baseline windows of a case, and reduces them to measurements and a chart.

use crate::metrics::{self, Figures, Measurement, Metric};
use crate::trace::{self, Chart, Trace};
use hdrhistogram::Histogram;
use strandline_measure::Window;

/// The result of a case.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Outcome {
    /// One measurement per metric.
    pub measurements: Vec<Measurement>,
    /// The chart data.
    pub chart: Chart,
}

impl Outcome {
    /// The store's value of a metric.
    pub(crate) fn value(&self, metric: Metric) -> Option<f64> {
        self.measurements.iter().find(|measurement| measurement.metric == metric).map(|measurement| measurement.value)
    }

    /// Adds a value that covers all rounds.
    pub(crate) fn add(&mut self, metric: Metric, value: f64) {
        self.measurements.push(Measurement { metric, value, baseline: None, raw: None });
        self.measurements.sort_by_key(|measurement| measurement.metric);
    }
}

/// The rounds of one case, in which the store and the baseline alternate.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    store: Side,
    baseline: Side,
    raw: Side,
}

/// All rounds of one side: the store, the baseline or raw I/O.
#[derive(Debug, Default)]
struct Side {
    figures: Vec<Figures>,
    latency: Option<Histogram<u64>>,
    trace: Trace,
}

impl Rounds {
    /// Adds the store's and the baseline's measurements for one round.
    pub(crate) fn pair(&mut self, store: &Window, baseline: &Window) {
        self.store(store, Figures::new());
        self.baseline(baseline, Figures::new());
    }

    /// Adds the store's window for a round, with any scenario-specific metrics.
    pub(crate) fn store(&mut self, window: &Window, extra: Figures) {
        self.store.add(window, extra);
    }

    /// Adds the baseline's window for a round, with any scenario-specific metrics.
    pub(crate) fn baseline(&mut self, window: &Window, extra: Figures) {
        self.baseline.add(window, extra);
    }

    /// Adds the raw I/O window for a round. It is reported, but no target refers to it.
    pub(crate) fn raw(&mut self, window: &Window, extra: Figures) {
        self.raw.add(window, extra);
    }

    /// A measurement for each metric that the store has a figure for, in the order of [`Metric::ALL`], and the chart.
    pub(crate) fn outcome(&self, scenario: &str, case: &str) -> Outcome {
        let measurement = |metric| {
            let (value, baseline) = (self.store.figure(metric)?, self.baseline.figure(metric));
            Some(Measurement { metric, value, baseline, raw: self.raw.figure(metric) })
        };
        let measurements = Metric::ALL.into_iter().filter_map(measurement).collect();
        let (store, baseline) = (self.store.traced(), self.baseline.traced());
        Outcome {
            measurements,
            chart: Chart {
                scenario: scenario.to_owned(),
                case: case.to_owned(),
                store,
                baseline,
                gauges: Vec::new(),
                load: None,
            },
        }
    }
}

impl Side {
    fn add(&mut self, window: &Window, extra: Figures) {
        let mut figures = metrics::figures(window);
        figures.extend(extra);
        self.figures.push(figures);
        let latency = self.latency.get_or_insert_with(strandline_measure::latencies);
        latency.add(window.all_latencies()).expect("all windows have the same bounds");
        self.trace.rounds.push(window.slices());
    }

    fn figure(&self, metric: Metric) -> Option<f64> {
        metric.combine(self.figures.iter().filter_map(|figures| figures.get(&metric).copied()))
    }

    fn traced(&self) -> Trace {
        Trace { curve: self.latency.as_ref().map(trace::curve).unwrap_or_default(), rounds: self.trace.rounds.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn rounds_combine_by_median_except_for_maxima() {
        let figures = |p99, max| Figures::from([(Metric::P99, p99), (Metric::Max, max)]);
        let mut rounds = Rounds::default();
        for (store, baseline) in [((3.0, 90.0), (1.0, 10.0)), ((30.0, 40.0), (2.0, 20.0)), ((4.0, 50.0), (9.0, 30.0))] {
            rounds.store(&Window::new(), figures(store.0, store.1));
            rounds.baseline(&Window::new(), figures(baseline.0, baseline.1));
        }
        let measured = rounds.outcome("read-cold", "1 reader").measurements;
        let values: Vec<_> = measured.iter().map(|m| (m.metric, m.value, m.baseline)).collect();
        assert_eq!(values, [(Metric::P99, 4.0, Some(2.0)), (Metric::Max, 90.0, Some(30.0))]);
    }

    #[test]
    fn a_chart_has_the_latencies_and_time_series_of_all_rounds() {
        let mut rounds = Rounds::default();
        for micros in [10, 20] {
            let mut window = Window::new();
            let done: Result<(), ()> = window.timed(|window| {
                window.took(Duration::from_micros(micros));
                Ok(())
            });
            done.expect("cannot fail");
            rounds.store(&window, Figures::new());
        }
        let chart = rounds.outcome("read-cold", "1 reader").chart;
        assert_eq!(chart.store.rounds.iter().map(Vec::len).collect::<Vec<_>>(), [1, 1]);
        let us: Vec<f64> = chart.store.curve.iter().map(|point| point.us.round()).collect();
        assert_eq!((us.first(), us.last()), (Some(&10.0), Some(&20.0)));
        assert_eq!(chart.baseline, Trace::default());
    }
}
