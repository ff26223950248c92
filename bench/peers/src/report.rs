//! Formats the measurements and the durability check as Markdown, JSON and SVG.

use crate::engine::Kind;
use crate::host::Host;
use crate::ratios::{self, Comparison};
use crate::rounds::Row;
use crate::syncs::CheckResult;
use crate::verdict::{Figure, Verdict, judge, judge_partitions, wins_of_peers};
use crate::workload::WORKLOADS;
use serde::Serialize;
use std::fmt::Write;
use strandline_measure::partitions::Skipped;
use strandline_measure::runner::summary;
use strandline_measure::table::{self, header, thousands};

/// A whole run.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Where it ran, and with which versions.
    pub host: Host,
    /// The command line.
    pub command: String,
    /// The length of a window, in seconds.
    pub window_s: f64,
    /// How many windows each engine had.
    pub rounds: u32,
    /// The results of the durability check, or `None` if it was skipped.
    pub syncs: Option<Vec<CheckResult>>,
    /// The measurements.
    pub rows: Vec<Row>,
    /// Cases that could not be measured.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Skipped>,
    /// Strandline against each peer, round by round.
    pub ratios: Vec<Comparison>,
    /// Strandline against the best peer.
    pub verdicts: Vec<Verdict>,
    /// Strandline against naive-grouped, which is a baseline rather than a real engine.
    pub against_grouped: Vec<Verdict>,
}

impl Report {
    /// The engines that failed the durability check and are excluded from comparisons.
    pub fn excluded(syncs: Option<&[CheckResult]>) -> Vec<&'static str> {
        let not_durable = syncs.unwrap_or_default().iter().filter(|found| !found.is_durable);
        not_durable.map(|found| found.engine).collect()
    }

    /// Evaluates the measurements against the targets.
    pub fn new(
        host: Host,
        command: String,
        (window_s, rounds): (f64, u32),
        syncs: Option<Vec<CheckResult>>,
        rows: Vec<Row>,
    ) -> Report {
        let excluded = Report::excluded(syncs.as_deref());
        let grouped = Kind::NaiveGrouped.name();
        let verdicts =
            [judge(&rows, &excluded, |engine| engine != grouped), judge_partitions(&rows, &excluded)].concat();
        let against_grouped = judge(&rows, &excluded, |engine| engine == grouped);
        let ratios = ratios::compare(&rows, &excluded);
        Report { host, command, window_s, rounds, syncs, rows, skipped: Vec::new(), ratios, verdicts, against_grouped }
    }

    /// The report as Markdown.
    pub fn markdown(&self) -> String {
        let Report { host, rounds, window_s, command, .. } = self;
        let heading = format!("{}\nCommit {}; {}.\n", host.machine.summary(), host.commit, host.versions());
        let method = format!("Medians of {rounds} rounds of {window_s} s. `{command}`\n");
        let skipped = self.skipped.iter().map(|skipped| format!("\n{skipped}\n")).collect();
        let ratios = ratios::table(&self.ratios);
        [
            heading,
            method,
            skipped,
            self.table(),
            ratios,
            self.targets_table(),
            self.peer_wins(),
            self.durability_table(),
        ]
        .concat()
    }

    /// A bar chart of each workload, as SVG.
    pub fn chart(&self) -> String {
        let excluded = Report::excluded(self.syncs.as_deref());
        let bar = |Row { engine, producers, median, is_ours, .. }: &Row| {
            let class = if *is_ours { "store" } else { "baseline" };
            let label = format!("{}, p99 {:.2} ms", thousands(median.records_per_second), median.p99_us / 1e3);
            let name = format!("{engine}, {producers}");
            (if excluded.contains(engine) { "excluded" } else { class }, name, median.records_per_second, label)
        };
        let workloads = self.rows.chunk_by(|one, next| one.workload == next.workload);
        let captions = Vec::from_iter(workloads.clone().map(|rows| self.caption(rows[0].workload)));
        let charts = workloads.zip(&captions).map(|(rows, caption)| {
            let (height, content) = strandline_measure::chart::bars(&Vec::from_iter(rows.iter().map(bar)));
            (caption.as_str(), height, content)
        });
        let title = format!("Records per second, {} cores, medians of {} rounds", self.host.machine.cores, self.rounds);
        strandline_measure::chart::image(&title, 760.0, &Vec::from_iter(charts))
    }

    /// The workload's name and, if it has only one peer, the ratio of the rates.
    fn caption(&self, workload: &str) -> String {
        match Vec::from_iter(self.ratios.iter().filter(|comparison| comparison.workload == workload))[..] {
            [Comparison { rate, .. }] => format!("{workload}: ratio {}, {}", rate.summary(), rate.outcome.name()),
            _ => workload.to_owned(),
        }
    }

    fn table(&self) -> String {
        let mut text = String::new();
        let excluded = Report::excluded(self.syncs.as_deref());
        for workload in WORKLOADS.iter() {
            let mut rows: Vec<&Row> = self.rows.iter().filter(|row| row.workload == workload.name).collect();
            if rows.is_empty() {
                continue;
            }
            rows.sort_by(|a, b| b.median.records_per_second.total_cmp(&a.median.records_per_second));
            let _ = writeln!(text, "\n### {}\n\n{}\n", workload.name, workload.layout.note());
            let columns = "engine | producers | >records/s | >p50 ms | >p99 ms | >max ms | >CPU us/record".to_owned();
            text += &header(&(columns + rows[0].volume.map_or("", |_| " | >payload MiB/round | >written/payload")));
            for row in rows {
                let median = row.median;
                let volume = row.volume.map_or_else(String::new, |volume| {
                    format!(" {:.0} | {:.2} |", volume.payload_mib, volume.write_amplification.unwrap_or(f64::NAN))
                });
                let engine = match excluded.contains(&row.engine) {
                    true => format!("~~{}~~ not durable", row.engine),
                    false if row.is_ours => format!("**{}**", row.engine),
                    false => row.engine.to_owned(),
                };
                let _ = writeln!(
                    text,
                    "| {engine} | {} | {} | {:.3} | {:.3} | {:.1} | {:.1} |{volume}",
                    row.producers,
                    summary(row.rounds.iter().map(|round| round.records_per_second)),
                    median.p50_us / 1e3,
                    median.p99_us / 1e3,
                    median.max_us / 1e3,
                    median.cpu_us_per_record
                );
            }
        }
        text
    }

    fn targets_table(&self) -> String {
        let mut text = "\n### Targets\n\n".to_owned();
        text += &header("workload | producers | metric | compared with | >ratio | >target | result");
        for verdict in self.verdicts.iter().chain(&self.against_grouped) {
            let (figure, sign) = match verdict.figure {
                Figure::Rate => ("records/s", "&ge;"),
                Figure::P99 => ("p99", "&le;"),
            };
            // Targets apply only to real engines, which naive-grouped is not.
            let outcome =
                if verdict.peer == Kind::NaiveGrouped.name() { "no target" } else { table::verdict(verdict.is_met) };
            let Verdict { workload, ours, peer, ratio, bound, .. } = verdict;
            let _ = writeln!(
                text,
                "| {workload} | {ours} | {figure} | {peer} | {ratio:.2} | {sign} {bound:.2} | {outcome} |"
            );
        }
        text
    }

    fn peer_wins(&self) -> String {
        let wins = wins_of_peers(&self.rows, &Report::excluded(self.syncs.as_deref()));
        let mut text = "\n### Where another engine has a better median at the same concurrency\n\n".to_owned();
        if wins.is_empty() {
            text += "None in this run.\n";
        }
        for (workload, peer, what, ratio) in wins {
            let _ = writeln!(text, "- {workload}: {peer}, {what} (strandline / {peer} = {ratio:.2})");
        }
        text
    }

    fn durability_table(&self) -> String {
        match &self.syncs {
            Some(found) => format!("\n### Durability check (strace)\n\n{}", durability_table(found)),
            None => "\nThe durability check was skipped, so these results may not be comparable.\n".to_owned(),
        }
    }
}

/// Formats the results of the durability check as a table.
pub fn durability_table(found: &[CheckResult]) -> String {
    let mut text = header("engine | >appends | >durable when acknowledged | evidence | result");
    for CheckResult { engine, syncs, commits, is_durable } in found {
        let mut calls = syncs.call_counts();
        if let Some(commits) = commits {
            calls.push(format!("{commits} commits reported by the engine"));
        }
        let durable = commits.map_or(syncs.durable, |commits| commits.min(syncs.appends));
        let verdict = if *is_durable { "durable" } else { "**not durable, excluded**" };
        let _ = writeln!(text, "| {engine} | {} | {durable} | {} | {verdict} |", syncs.appends, calls.join(", "));
    }
    text
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::verdict::tests::row;
    use std::path::Path;
    use strandline_measure::strace::Syncs;

    /// A run in which a peer was not durable.
    pub fn example() -> Report {
        let found = |engine, durable| {
            let syncs = Syncs { appends: 200, durable, ..Syncs::default() };
            CheckResult { engine, is_durable: durable == 200, syncs, commits: None }
        };
        let syncs = vec![found("okaywal", 200), found("walrus", 0)];
        let rows = vec![
            row("strandline", false, 1_500_000.0, 50.0),
            row("walrus", false, 9_000_000.0, 1.0),
            row("okaywal", false, 1_000_000.0, 40.0),
        ];
        Report::new(Host::probe(Path::new("/")), "strandline-peers".to_owned(), (4.0, 5), Some(syncs), rows)
    }

    #[test]
    fn a_peer_that_is_not_durable_is_shown_and_not_compared() {
        let text = example().markdown();
        assert!(text.contains("~~walrus~~ not durable") && text.contains("**not durable, excluded**"), "{text}");
        assert!(text.contains("| okaywal | 1.50 | &ge; 1.50 | met |"), "{text}");
        assert!(text.contains("| okaywal | 1.25 | &le; 0.50 | **missed** |"), "{text}");
        assert!(text.contains("- 64 producers, 1 KiB: okaywal, p99 (strandline / okaywal = 1.25)"), "{text}");
        assert!(!text.contains("walrus, p99"), "{text}");
        let bars = |class| example().chart().matches(&format!("<rect class=\"{class}\"")).count();
        assert_eq!(["store", "baseline", "excluded"].map(bars), [1; 3]);
    }
}
