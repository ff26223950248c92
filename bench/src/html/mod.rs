//! The HTML report, which is one self-contained file without scripts or external resources.

mod latency;
pub(crate) mod load;
mod load_curve;
mod quick;
mod series;

use crate::overview;
use crate::report::{Report, Row};
use crate::trace::Chart;
use maud::{DOCTYPE, Markup, PreEscaped, html};
use strandline_measure::Host;
use strandline_measure::table::figure;

pub(crate) const STYLE: &str = include_str!("style.css");

/// Renders a report.
pub(crate) fn page(report: &Report) -> String {
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Strandline: " (report.host.date) }
                style { (PreEscaped(STYLE)) }
            }
            body {
                header {
                    h1 { "Strandline benchmark" }
                    p.facts { (report.host.date) ", commit " code { (report.commit) } }
                }
                main {
                    (warnings(report))
                    (quick::section(&report.host, &report.quick))
                    (overview(report))
                    @if report.target_count() > 0 { (summary(report)) }
                    (cases(report))
                    (host(&report.host))
                }
            }
        }
    };
    markup.into_string()
}

fn warnings(report: &Report) -> Markup {
    html! {
        @if let Some(backend) = report.backend() { p.facts { (backend) } }
        @if let Some(text) = report.confinement_text() { p.warning { (text) } }
        @for warning in report.host.warnings() { p.warning { (warning) } }
        @for limit in &report.limits { p.warning { (limit) } }
        @for gap in report.gaps() { p.warning { (gap) } }
    }
}

fn overview(report: &Report) -> Markup {
    let lines = overview::lines(report);
    html! {
        @if !lines.is_empty() {
            section id="overview" {
                h2 { (overview::TITLE) }
                dl { @for (label, text) in lines { dt { (label) } dd { (text) } } }
                div.charts {
                    @if let Some(curve) = report.broker_day_curve() { (load::curve(curve)) }
                    @if let Some(drawn) = load_curve::chart(report) { (drawn) }
                }
            }
        }
    }
}

fn summary(report: &Report) -> Markup {
    html! {
        section id="summary" {
            h2 { "Targets" }
            p { "Targets refer to baselines on the same disk in the same run. Raw I/O is shown for information." }
            p.verdict { (report.tally()) }
            (listing(report, "Missed targets", report.missed().collect()))
            (listing(report, "Inconclusive targets", report.inconclusive().collect()))
        }
    }
}

fn listing(report: &Report, heading: &str, rows: Vec<&Row>) -> Markup {
    html! {
        @if !rows.is_empty() {
            h3 { (heading) }
            ul { @for row in rows { li {
                a href={ "#" (anchor(row.scenario, &row.case)) } { (row.scenario) ", " (row.case) }
                ": " (row.metric.name()) " " (figure(row.value))
                @if let Some(ratio) = row.ratio { " (" (format!("{ratio:.2}")) " x)" }
                @if let Some(target) = row.target { ", target " (target.to_string()) }
                @if let Some(whole) = report.whole_p99(row) { " " (whole) }
            } } }
        }
    }
}

/// Renders a section per case, with its table and any charts.
fn cases(report: &Report) -> Markup {
    html! {
        @for rows in report.cases() {
            @let (scenario, case) = (rows[0].scenario, rows[0].case.as_str());
            section id=(anchor(scenario, case)) {
                h2 { (scenario) ", " (case) }
                p { (rows[0].about()) }
                (table(rows))
                @if let Some(chart) = report.chart(scenario, case) { (charts(chart)) }
            }
        }
    }
}

fn table(rows: &[Row]) -> Markup {
    html! {
        div.scroll { table {
            thead { tr {
                th { "metric" } th.number { "strandline" } th.number { "baseline" } th.number { "ratio" }
                th.number { "raw I/O" } th { "target" } th { "result" }
            } }
            tbody { @for row in rows { tr {
                td title=(row.metric.about()) { (row.metric.name()) }
                td.number { (figure(row.value)) }
                td.number { @if let Some(baseline) = row.baseline { (figure(baseline)) } }
                td.number { @if let Some(ratio) = row.ratio { (format!("{ratio:.2}")) } }
                td.number { @if let Some(raw) = row.raw { (figure(raw)) } }
                td { @if let Some(target) = row.target { (target.to_string()) } }
                @match row.met {
                    Some(true) => { td.met { "met" } }
                    Some(false) => { td.missed { "missed" } }
                    None => { td { @if row.inconclusive { "inconclusive" } } }
                }
            } } }
        } }
    }
}

fn charts(chart: &Chart) -> Markup {
    html! {
        div.charts {
            @if let Some(drawn) = latency::percentiles(chart) { (drawn) }
            @if let Some(drawn) = series::p99(chart) { (drawn) }
            @if let Some(drawn) = series::throughput(chart) { (drawn) }
            @for gauge in &chart.gauges { (series::gauge(gauge)) }
        }
    }
}

fn host(host: &Host) -> Markup {
    let facts = [
        ("kernel", host.kernel.clone()),
        ("CPU", host.cpu.clone()),
        ("cores", host.cores.to_string()),
        ("memory", format!("{} MiB", host.memory_mib)),
        ("file system", host.mount.filesystem.clone()),
        ("mount options", host.mount.options.join(", ")),
        ("device", host.mount.device.clone()),
        ("build", if host.optimised { "release" } else { "debug" }.to_owned()),
        ("cores used by other processes", format!("{:.2}", host.cores_of_others)),
    ];
    let capabilities = serde_json::to_string_pretty(&host.capabilities).unwrap_or_default();
    html! {
        section id="host" {
            h2 { "Host" }
            dl { @for (name, value) in facts { dt { (name) } dd { (value) } } }
            h3 { "Capabilities detected by the store" }
            pre { (capabilities) }
        }
    }
}

/// The ID of a case's section, made of letters, digits and dashes.
fn anchor(scenario: &str, case: &str) -> String {
    let plain = |letter: char| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '-' };
    format!("{scenario}-{case}").chars().map(plain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::example;

    /// Void elements, which have no closing tag.
    const VOID: [&str; 1] = ["meta"];

    /// The elements of a page in order, after checking that each is closed where it must be.
    fn elements(page: &str) -> Vec<&str> {
        let (mut open, mut seen, mut rest) = (Vec::new(), Vec::new(), page);
        while let Some(at) = rest.find(['<', '>']) {
            assert!(rest[at..].starts_with('<'), "a stray > before {:.60}", &rest[at..]);
            let end = at + rest[at..].find('>').expect("a tag ends");
            let tag = &rest[at + 1..end];
            assert!(!tag.contains('<'), "a stray < in {tag}");
            assert!(tag.matches('"').count().is_multiple_of(2), "an open quote in {tag}");
            let name = tag.split([' ', '/']).find(|word| !word.is_empty()).expect("a name");
            if tag.starts_with('/') {
                assert_eq!(open.pop(), Some(name), "closed out of turn");
            } else if name != "!DOCTYPE" {
                seen.push(name);
                if !VOID.contains(&name) {
                    open.push(name);
                }
            }
            rest = &rest[end + 1..];
        }
        assert!(open.is_empty(), "never closed: {open:?}");
        seen
    }

    #[test]
    fn a_page_is_well_formed_and_shows_every_row_and_a_curve_per_case() {
        let report = example();
        let page = page(&report);
        let seen = elements(&page);
        let count = |name: &str| seen.iter().filter(|element| **element == name).count();
        assert_eq!(count("tbody"), report.charts.len());
        assert_eq!(count("tr"), report.results.len() + report.charts.len());
        assert_eq!(page.matches("class=\"percentiles\"").count(), report.charts.len());
        assert_eq!(count("svg"), 3 * report.charts.len());
        let overview = page.find("p50 0.12 ms, p99 0.40 ms").expect("the overview");
        assert!(page[overview..].contains("1 of 2 targets met") && page.contains("target &lt;= "));
    }

    #[test]
    fn an_inconclusive_target_is_listed_separately_with_the_p99_of_all_appends() {
        let page = page(&crate::report::tests::paused_day(3_500.0, 36.0, 0.0));
        for text in ["1 inconclusive", "Inconclusive targets", "all appends: 48,000 us", "<td>inconclusive</td>"] {
            assert!(page.contains(text), "{text}");
        }
        assert!(!page.contains("Missed targets"));
    }

    #[test]
    fn a_page_loads_nothing_and_runs_nothing() {
        let page = page(&example());
        let seen = elements(&page);
        for name in ["script", "link", "img", "iframe", "object", "use", "image"] {
            assert!(!seen.contains(&name), "{name}");
        }
        for text in ["http", "url(", "@import", "src="] {
            assert!(!page.contains(text), "{text}");
        }
    }

    #[test]
    fn external_text_is_escaped() {
        let evil = "</pre><script>\"&'";
        let mut report = example();
        report.commit = evil.into();
        report.host.cpu = evil.into();
        report.host.mount.options = vec![evil.into()];
        report.host.capabilities = serde_json::json!({ "reason": evil });
        report.results[0].case = evil.into();
        let page = page(&report);
        assert!(!elements(&page).contains(&"script"));
        assert!(page.matches("&lt;/pre&gt;&lt;script&gt;").count() >= 5);
    }
}
