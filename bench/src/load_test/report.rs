//! The load test's results as text, JSON and a page with p99 against rate.

use super::LoadTest;
use crate::confinement::Confinement;
use crate::html::load::{self, Series};
use crate::limits::{Limit, backend_line};
use crate::search::Variant;
use maud::{DOCTYPE, PreEscaped, html};
use serde::Serialize;
use std::fmt;
use strandline_measure::Host;
use strandline_measure::table::{figure, thousands};

/// Durable writes to one file with group commit, at a rate that the store did not sustain.
#[derive(Serialize)]
pub(crate) struct RawDisk {
    pub rate: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
}

#[derive(Serialize)]
pub(crate) struct Report {
    host: Host,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confinement: Option<Confinement>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<Limit>,
    workload: String,
    target_p99_ms: f64,
    pub variants: Vec<Variant>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raw_disk: Option<RawDisk>,
}

impl Report {
    pub(crate) fn new(
        host: Host,
        &LoadTest { logs, record_bytes, batch_records, consumers, p99, .. }: &LoadTest,
    ) -> Report {
        let workload = format!(
            "logs: {logs}, batch: {batch_records} x {record_bytes} bytes, consumers: {consumers}, p99 target: {p99:?}"
        );
        Report {
            host,
            confinement: None,
            limits: Vec::new(),
            workload,
            target_p99_ms: p99.as_secs_f64() * 1e3,
            variants: Vec::new(),
            raw_disk: None,
        }
    }

    /// The rate at which a variant failed, if one did: `--rate`, or else the lowest rate that it tried.
    pub(crate) fn failed_rate(&self) -> Option<f64> {
        let mut failed = self.variants.iter().filter(|variant| !variant.passed && variant.error.is_none());
        failed.find_map(|variant| Some(variant.at_rate.as_ref().or(variant.points.first())?.rate))
    }

    pub(crate) fn page(&self) -> String {
        let series = Vec::from_iter(self.variants.iter().map(|variant| {
            // The legend has space for the value only, and takes static text.
            let name = variant.name.split_once('=').map_or(&*variant.name, |(_, value)| value).to_owned().leak();
            Series { name, points: &variant.points, ms: |point| point.p99_all_ms }
        }));
        let compared = self.variants.first().and_then(|variant| variant.name.split_once('='));
        let by_setting = compared.map(|(setting, _)| format!(", by {setting}")).unwrap_or_default();
        let caption = format!("Append p99 in ms against records per second{by_setting}");
        html! {
            (DOCTYPE)
            html lang="en" {
                head { meta charset="utf-8"; title { "Strandline load test" } style { (PreEscaped(crate::html::STYLE)) } }
                body {
                    h1 { "Strandline load test" }
                    p.facts { (self.host.summary()) }
                    @if let Some(backend) = self.host.capabilities["backend"].as_str() { p.facts { (backend_line(backend)) } }
                    @if let Some(text) = self.confinement.as_ref().and_then(Confinement::text) { p.warning { (text) } }
                    @for limit in &self.limits { p.warning { (limit) } }
                    pre { (self) }
                    (load::chart(&caption, self.target_p99_ms, &series))
                    @for variant in &self.variants {
                        h2 { (variant.name) }
                        pre { @for point in &variant.points { (point) "\n" } }
                    }
                }
            }
        }
        .into_string()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.workload)?;
        let width = self.variants.iter().map(|variant| variant.name.len()).fold(10, usize::max) + 2;
        let mut row = |label: &str, cell: fn(&Variant) -> Option<String>| {
            let cells: Option<String> =
                self.variants.iter().map(|variant| Some(format!("{:>width$}", cell(variant)?))).collect();
            cells.map_or(Ok(()), |cells| writeln!(f, "{label:<34}{cells}"))
        };
        row("", |variant| Some(variant.name.clone()))?;
        row("p99 at --rate, ms", |variant| Some(figure(variant.at_rate?.p99_all_ms)))?;
        row("highest records/s within target", |variant| Some(variant.highest_rate.map_or("none".into(), thousands)))?;
        row("segments expired", |variant| Some(variant.expired_segments?.to_string()))?;
        row("result", |variant| match (&variant.error, variant.passed) {
            (Some(_), _) => Some("UNFINISHED".into()),
            (None, passed) => Some(if passed { "PASS" } else { "FAIL" }.into()),
        })?;
        for variant in &self.variants {
            variant.error.iter().try_for_each(|error| writeln!(f, "{}: unfinished: {error}", variant.name))?;
        }
        if let Some(RawDisk { rate, p50_ms, p99_ms }) = self.raw_disk {
            let verdict = if p99_ms > self.target_p99_ms { "misses the target too" } else { "meets the target" };
            let (rate, p50, p99) = (thousands(rate), figure(p50_ms), figure(p99_ms));
            writeln!(f, "raw disk at {rate} records/s: p50 {p50} ms, p99 {p99} ms, which {verdict}")?;
        }
        if self.variants.iter().any(|variant| variant.expired_segments == Some(0)) {
            writeln!(f, "warning: retention had no work; raise --seconds, or lower --retention or segment_bytes")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::Point;

    #[test]
    fn a_failure_shows_the_raw_disk_and_the_plot_names_the_compared_values() {
        let variant = |name: &str, passed| {
            let points = vec![Point { rate: 500.0, p99_all_ms: 9.0, ..Point::default() }];
            Variant { name: name.into(), passed, points, ..Variant::default() }
        };
        let (host, variants) = (Host::default(), vec![variant("sync=auto", true)]);
        let mut report = Report {
            host,
            confinement: None,
            limits: Vec::new(),
            workload: String::new(),
            target_p99_ms: 5.0,
            variants,
            raw_disk: None,
        };
        assert_eq!(report.failed_rate(), None);
        report.variants.push(variant("sync=dsync", false));
        report.raw_disk = report.failed_rate().map(|rate| RawDisk { rate, p50_ms: 1.0, p99_ms: 6.0 });
        let page = report.page();
        for text in
            ["at 500 records/s: p50 1.00 ms, p99 6.00 ms, which misses", ", by sync<", ">auto</text>", ">dsync</text>"]
        {
            assert!(page.contains(text), "{text}");
        }
    }
}
