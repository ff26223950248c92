//! The section of the `quick` scenario, with the terminal's rows as text and as charts.

use crate::metrics::Metric;
use crate::quick_text;
use crate::rounds::Outcome;
use maud::{Markup, html};
use strandline_measure::Host;
use strandline_measure::table::figure;

pub(crate) fn section(host: &Host, outcomes: &[Outcome]) -> Markup {
    html! {
        @if !outcomes.is_empty() {
            section id="quick" {
                h2 { "Strandline on this drive" }
                pre {
                    (quick_text::host_line(host)) "\n"
                    @for text in outcomes.iter().filter_map(|outcome| quick_text::case(outcome, host.cores)) { (text) "\n" }
                }
                div.charts {
                    (bars(outcomes, "records per second", Metric::RecordsPerSecond, 1.0))
                    (bars(outcomes, "append p99 in ms", Metric::P99All, 1e-3))
                    (bars(outcomes, "delivery p99 in ms", Metric::DeliveryP99, 1e-3))
                    @for curve in outcomes.iter().filter_map(|outcome| outcome.chart.load.as_ref()) { (super::load::curve(curve)) }
                }
            }
        }
    }
}

/// A bar for each row. Only rows have a delivery latency.
fn bars(outcomes: &[Outcome], caption: &str, metric: Metric, scale: f64) -> Markup {
    let mut bars = Vec::new();
    for outcome in outcomes.iter().filter(|outcome| outcome.value(Metric::DeliveryP99).is_some()) {
        let value = scale * outcome.value(metric).unwrap_or(0.0);
        bars.push(("store", outcome.chart.case.clone(), value, figure(value)));
    }
    let (height, content) = strandline_measure::chart::bars(&bars);
    html! {
        figure {
            figcaption { (caption) }
            svg.rows viewBox=(format!("0 0 620 {height}")) role="img" aria-label=(caption) { (content) }
        }
    }
}
