//! Checks the metric definitions against a real scrape, the Grafana dashboard, the alert rules and the manual.

use crate::server::{TestServer, append, get, log_of, topic};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use strandline::{Fields, Store};
use strandline_sweeper::schedule::Schedule;
use strandline_sweeper::series::{Kind, OTHERS, SERIES, TOPICS_MAX};
use strandline_testkit::skipped;

const DASHBOARD: &str = include_str!("../../assets/grafana.json");
const RULES: &str = include_str!("../../assets/alerts.yml");
const SETTINGS: &str = include_str!("../../../../docs/reference/settings.md");
const DOCUMENT: &str = include_str!("../../../../docs/reference/metrics.md");

/// Series that a healthy store without backups, consumers or replication does not publish.
const SILENT: [&str; 21] = [
    "strandline_cluster_quorum",
    "strandline_cluster_members",
    "strandline_cluster_members_down",
    "strandline_cluster_copies_missing",
    "strandline_cluster_groups_unavailable",
    "strandline_queue_backlog_percent",
    "strandline_queue_held_bytes",
    "strandline_queue_jobs",
    "strandline_queue_oldest_job_seconds",
    "strandline_queue_dead_letters",
    "strandline_certificate_remaining_seconds",
    "strandline_partition_role",
    "strandline_partition_leader_epoch",
    "strandline_partition_high_watermark",
    "strandline_replica_in_sync",
    "strandline_replica_lag",
    "strandline_replica_lag_seconds",
    "strandline_backup_age_seconds",
    "strandline_consumer_lag",
    "strandline_passes_skipped_total",
    "strandline_expiry_failures_total",
];

/// The names of series in a text.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words
        .filter(|word| word.starts_with("strandline_") && !word.ends_with('_'))
        .map(|word| word.trim_end_matches("_bucket"))
        .collect()
}

fn declared(scrape: &str) -> BTreeSet<&str> {
    scrape.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect()
}

fn known() -> BTreeSet<&'static str> {
    SERIES.iter().map(|series| series.name).collect()
}

/// Creates more topics than get their own label. One expires at once, and one is bound to an undefined policy.
fn fill(store: &Store) {
    let fields: Fields = serde_json::from_str(r#"{"retention.max_bytes": 0}"#).expect("fields");
    (0..TOPICS_MAX + 5).for_each(|number| append(store, &format!("t{number}"), b"one"));
    store.policies().define("none", fields, "test").expect("a policy");
    store.policies().bind(&topic("t7"), "none", "test").expect("bound");
    log_of(store, "t7").seal().wait().expect("sealed");
    store.policies().define("gone", Fields::new(), "test").expect("a policy");
    store.policies().bind(&topic("t8"), "gone", "test").expect("bound");
    store.policies().delete("gone", true, "test").expect("deleted");
}

#[test]
fn a_scrape_has_exactly_the_defined_series() {
    let server = TestServer::with(fill, Schedule::default());
    let expected: BTreeSet<&str> =
        known().into_iter().filter(|name| !SILENT.contains(name) && !name.starts_with("strandline_remote_")).collect();
    let begun = Instant::now();
    // The workers finish their first passes in any order.
    let text = loop {
        let text = get(server.address, "/metrics", &server.reader).body;
        let passes =
            ["strandline_expired_bytes_total{", "strandline_topic_unresolved_passes_total{", "worker=\"scrub\""];
        let missing = Vec::from_iter(expected.difference(&declared(&text)).map(ToString::to_string));
        if missing.is_empty() && passes.iter().all(|one| text.contains(one)) {
            break text;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{missing:?}\n{text}");
        std::thread::sleep(Duration::from_millis(300));
    };
    let published = declared(&text);
    assert!(published.is_subset(&known()), "{published:?}");
    assert!(
        text.contains("# TYPE strandline_pass_duration_seconds histogram"),
        "not as quantiles, which cannot be aggregated"
    );
    let topics = text.lines().filter(|line| line.starts_with("strandline_topic_bytes{")).count();
    assert_eq!(topics, TOPICS_MAX + 1, "one series per labelled topic, and one for the rest");
    assert!(text.contains(&format!("topic=\"{OTHERS}\"")));
    assert!(!text.contains("-r0-s"), "no segment is ever a label");
    promtool(&["check", "metrics"], &text);
}

#[test]
fn dashboard_rules_and_settings_refer_only_to_defined_series() {
    serde_json::from_str::<serde_json::Value>(DASHBOARD).expect("JSON");
    for (what, text) in [("the dashboard", DASHBOARD), ("the rules", RULES), ("docs/reference/settings.md", SETTINGS)] {
        let named = names(text);
        let unknown: Vec<_> = named.difference(&known()).copied().collect();
        assert!(named.len() > 8 && unknown.is_empty(), "{what}: {unknown:?}");
    }
    promtool(&["check", "rules", "alerts.yml"], "");
    promtool(&["test", "rules", "alerts.test.yml"], "");
}

#[test]
fn the_manual_has_each_series_with_its_kind_labels_and_description() {
    for series in SERIES {
        let kind = match series.kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let row = format!("| `{}` | {kind} | {} | {} |", series.name, series.labels.join(", "), series.about);
        assert!(DOCUMENT.contains(&row), "docs/reference/metrics.md lacks\n{row}");
    }
    let named = DOCUMENT.replace("strandline_sweeper::", "");
    let unknown: Vec<_> = names(&named).difference(&known()).copied().collect();
    assert!(unknown.is_empty(), "docs/reference/metrics.md speaks of {unknown:?}");
}

/// Runs `promtool` and asserts that it succeeds. Reports a skip if it is not installed.
fn promtool(arguments: &[&str], input: &str) {
    let assets = Path::new(env!("CARGO_MANIFEST_DIR")).join("assets");
    let tool = Command::new("promtool")
        .args(arguments)
        .current_dir(assets)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let Ok(mut tool) = tool else {
        return skipped("there is no promtool");
    };
    tool.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("it reads");
    let output = tool.wait_with_output().expect("it ends");
    let printed = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success(), "promtool {arguments:?}: {printed}");
}
