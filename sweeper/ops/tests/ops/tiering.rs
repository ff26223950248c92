//! Tiered storage through the CLI, with a directory as the bucket.
#![cfg(feature = "remote")]

use crate::common::{CliOutput, StoreDir, assert_output, fill, log, run, strandline};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use strandline::Store;
use strandline_ops::dashboard::Overview;
use strandline_ops::service::AdminService;
use strandline_ops::settings::Settings;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::schedule::Sweeper;
use strandline_sweeper::series::{Publisher, Pulse, SERIES};
use strandline_sweeper::tiering::{TierLimits, TierSweep};

pub(crate) struct Tiered {
    pub dir: StoreDir,
    bucket: tempfile::TempDir,
    pub url: String,
}

impl Tiered {
    /// Topic `t` has three remote segments and an active one, of ten records each.
    pub(crate) fn new() -> Tiered {
        let bucket = tempfile::tempdir().expect("a directory");
        let tiered = Tiered { dir: StoreDir::new(), url: format!("file://{}", bucket.path().display()), bucket };
        let store = tiered.dir.open();
        fill(&log(&store, "t"), 4);
        drop(store);
        tiered.dir.json(&[
            "policy",
            "define",
            "cold",
            "--set",
            "remote.local_max_bytes=0",
            "--set",
            "remote.enabled=on",
        ]);
        tiered.dir.json(&["policy", "bind", "t", "cold"]);
        assert_eq!(tiered.pass(&tiered.dir.root()), None);
        tiered
    }

    /// Returns the error of a pass.
    fn pass(&self, root: &Path) -> Option<String> {
        let settings =
            Settings::new(root).with("remote.url", &self.url).and_then(|all| all.with("journal_bytes", "4MiB"));
        let (store, mut limits) =
            (Store::open(settings.expect("settings").options()).expect("a store"), TierLimits::default());
        limits.delete_delay = std::time::Duration::ZERO;
        let report = TierSweep::new(SharedClock::of(&store)).pass(&store, read_of(&store), &limits).expect("a pass");
        report.error.map(|error| error.to_string())
    }

    pub(crate) fn run(&self, root: &Path, args: &[&str]) -> CliOutput {
        run(&[&["--root", root.to_str().expect("text")], args].concat(), &[("STRANDLINE_REMOTE_URL", &self.url)])
    }

    pub(crate) fn records(&self, root: &Path) -> usize {
        let output = self.run(root, &["--json", "dump", "t"]);
        assert_eq!(output.code, 0, "{}{}", output.out, output.err);
        output
            .out
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).expect("JSON")["records"].as_array().map_or(0, Vec::len))
            .sum()
    }

    pub(crate) fn objects(&self) -> Vec<std::path::PathBuf> {
        let segments = std::fs::read_dir(self.bucket.path().join("segments")).into_iter().flatten();
        segments.map(|entry| entry.expect("an entry").path().join("0000")).collect()
    }
}

#[test]
fn commands_show_where_data_is() {
    let tiered = Tiered::new();
    let (dir, root) = (&tiered.dir, tiered.dir.root());
    dir.json(&["seal", "t"]);
    let (listed, usage) = (dir.json(&["ls", "t"]), dir.json(&["du"]));
    assert_eq!(listed["remote"]["segments"], json!({"t-r0-s0": "remote", "t-r0-s1": "remote", "t-r0-s2": "remote"}));
    let size = |segment: usize| listed["ranges"][0]["segments"][segment]["logical_bytes"].as_u64().expect("a size");
    assert_eq!(
        [&usage["remote"]["remote_only_bytes"], &usage["remote"]["backlog_bytes"]],
        [size(0) + size(1) + size(2), size(3)]
    );
    assert_output(dir.run(&["ls"]), 0, "waiting for upload, the oldest for");
    assert_output(dir.run(&["explain", "t-r0-s1"]), 0, "in the bucket only");
    assert_output(dir.run(&["policy", "get", "t"]), 0, "remote.local_max_age_ms");
    assert_output(dir.run(&["doctor"]), 1, "set remote.url");
    assert_output(dir.run(&["dump", "t"]), 1, "set remote.url");
    assert_output(dir.run(&["verify"]), 0, "not read: 3 segments");
    assert_eq!((tiered.records(&root), tiered.run(&root, &["verify", "--remote"]).code), (40, 0));
    let object = tiered.objects().remove(0);
    let mut bytes = std::fs::read(&object).expect("an object");
    bytes[4096 + 70] ^= 1;
    std::fs::write(object, bytes).expect("a write");
    assert_output(tiered.run(&root, &["verify", "--remote"]), 1, "damaged");
    std::fs::remove_file(tiered.bucket.path().join("owner")).expect("a removal");
    assert_output(tiered.run(&root, &["doctor"]), 1, "no owner object");
}

#[test]
fn a_restore_from_the_bucket_has_the_uploaded_records_and_the_policies() {
    let tiered = Tiered::new();
    let [copy, heir] = ["copy", "heir"].map(|name| tiered.dir.root().with_file_name(name));
    let restore = |to: &Path, more: &[&str]| {
        run(&[&["restore", &tiered.url, "--to", to.to_str().expect("text")], more].concat(), &[])
    };
    assert_output(restore(&copy, &[]), 0, "needs 3 segments");
    assert_output(restore(&copy, &["--take-over"]), 3, "not empty");
    assert_eq!((tiered.records(&copy), tiered.pass(&tiered.dir.root())), (30, None));
    assert_output(restore(&heir, &["--take-over"]), 0, "3 segments");
    assert_output(tiered.run(&heir, &["policy", "list"]), 0, "topic t");
    assert!(tiered.pass(&tiered.dir.root()).is_some_and(|error| error.contains("taken it over")));
    assert_eq!(tiered.run(&heir, &["topic", "delete", "t", "--yes"]).code, 0);
    assert_eq!((tiered.pass(&heir), tiered.objects()), (None, vec![]));
}

#[test]
fn a_snapshot_states_what_it_needs_and_can_take_over() {
    let tiered = Tiered::new();
    let (root, to) = (tiered.dir.root(), tiered.dir.root().with_file_name("restored"));
    assert_output(tiered.dir.run(&["snapshot", "take", "monday"]), 0, "needs 3 segments");
    assert_eq!(tiered.dir.json(&["snapshot", "list"])[0]["remote"]["url"], tiered.url);
    assert_output(
        tiered.run(&root, &["restore", "monday", "--take-over", "--to", to.to_str().expect("text")]),
        0,
        "4 segments",
    );
    assert_eq!((tiered.records(&to), tiered.pass(&to), tiered.objects().len()), (40, None, 4));
    assert!(tiered.pass(&root).is_some());
}

#[test]
fn compaction_is_refused_with_tiering_and_downloads_a_formerly_tiered_topic() {
    let tiered = Tiered::new();
    let root = tiered.dir.root();
    let define = ["policy", "define", "cold", "--set", "cleanup=compact", "--set", "remote.enabled=true"];
    assert_output(tiered.dir.run(&define), 2, "compacted topic");
    tiered.dir.json(&define[..5]);
    assert_output(tiered.run(&root, &["compact", "--once"]), 0, "t-r0");
    assert_eq!((tiered.pass(&root), tiered.records(&root)), (None, 20));
}

#[test]
fn without_keys_nothing_is_contacted_and_secrets_stay_hidden() {
    for (url, expected) in
        [("s3://bucket/a", "no credentials"), ("s3://key:hunter2@bucket", "must not hold credentials")]
    {
        let variables = [("STRANDLINE_REMOTE_URL", url), ("STRANDLINE_REMOTE_ENDPOINT", "http://127.0.0.1:1")];
        let output = strandline().env_clear().envs(variables).args(["config", "show"]).output().expect("an exit");
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && message.contains(expected) && !message.contains("hunter2"),
            "{message}"
        );
    }
}

#[test]
fn a_served_store_reports_a_failing_bucket_and_its_backlog() {
    let tiered = Tiered::new();
    std::fs::remove_file(tiered.bucket.path().join("owner")).expect("a removal");
    let options = Settings::new(&tiered.dir.root()).with("remote.url", &tiered.url).expect("settings").options();
    let store = Arc::new(Store::open(options.journal_bytes(4 << 20)).expect("a store"));
    log(&store, "t").seal().wait().expect("a seal");
    let sweeper = Arc::new(Sweeper::start(store.clone(), Default::default()).expect("a sweeper"));
    let started = std::time::Instant::now();
    while sweeper.tier_status().is_some_and(|status| status.error.is_none()) {
        assert!(started.elapsed().as_secs() < 60);
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let pulse = Arc::new(Pulse::start(&store, std::time::Duration::from_secs(10)).expect("a thread"));
    metrics::with_local_recorder(&recorder, || Publisher::new(pulse.clone()).publish(&store, Some(&sweeper)));
    let text = recorder.handle().render();
    assert!(
        SERIES.iter().all(|series| !series.name.contains("_remote_") || text.contains(&format!("\n{} ", series.name)))
    );
    assert!(text.contains("strandline_remote_failing 1") && !text.contains("remote_backlog_bytes 0"), "{text}");
    let overview =
        Overview::new(pulse).read(&AdminService::new(store, Some(sweeper), Default::default())).expect("an overview");
    let overview: Value = serde_json::from_slice(&overview).expect("JSON");
    assert!(
        overview["remote"]["backlog_bytes"] != 0 && overview["warnings"].to_string().contains("no owner object"),
        "{overview}"
    );
}

impl Tiered {
    /// Topic `u` also has a segment with two copies, whose file and object are returned, and an active one.
    fn with_two_copies() -> (Tiered, std::path::PathBuf, std::path::PathBuf) {
        let tiered = Tiered::new();
        let others = tiered.objects();
        fill(&log(&tiered.open(), "u"), 2);
        assert_eq!(tiered.pass(&tiered.dir.root()), None);
        let object = tiered.objects().into_iter().find(|object| !others.contains(object)).expect("an object");
        let file = tiered.dir.root().join("u-r0-s0/data.0");
        (tiered, file, object)
    }

    fn open(&self) -> Store {
        let settings = Settings::new(&self.dir.root()).with("remote.url", &self.url).expect("settings");
        Store::open(settings.options().journal_bytes(4 << 20)).expect("a store")
    }

    fn restore(&self, name: &str) -> CliOutput {
        run(&["restore", &self.url, "--to", self.dir.root().with_file_name(name).to_str().expect("text")], &[])
    }
}

fn corrupt(path: &Path) {
    let mut bytes = std::fs::read(path).expect("a file");
    bytes[4096 + 70] ^= 1;
    std::fs::write(path, bytes).expect("a write");
}

#[test]
fn repair_takes_records_from_the_bucket_and_drops_none_without_it() {
    let (tiered, file, _) = Tiered::with_two_copies();
    let root = tiered.dir.root();
    corrupt(&file);
    assert_output(tiered.dir.run(&["repair", "--apply"]), 1, "set remote.url");
    assert_output(tiered.run(&root, &["repair", "--apply"]), 0, "has lost no records");
    assert_eq!(tiered.dir.json(&["verify", "u"])["batches"], 20);
}

#[test]
fn a_scrub_heals_either_copy() {
    for is_local in [false, true] {
        let (tiered, file, object) = Tiered::with_two_copies();
        corrupt(if is_local { &file } else { &object });
        assert_output(tiered.run(&tiered.dir.root(), &["verify", "--remote"]), 1, "u-r0-s0");
        let store = tiered.open();
        store
            .scrub(&strandline::id::SegmentId { log: log(&store, "u").id().clone(), seq: Default::default() })
            .expect("a scrub");
        TierSweep::new(SharedClock::of(&store)).pass(&store, read_of(&store), &TierLimits::default()).expect("a pass");
        drop(store);
        assert_output(tiered.run(&tiered.dir.root(), &["verify", "--remote", "u"]), 0, "20 batches");
    }
}

#[test]
fn verify_and_restore_name_what_the_bucket_lacks() {
    let (tiered, _, object) = Tiered::with_two_copies();
    let root = tiered.dir.root();
    std::fs::remove_file(object).expect("a removal");
    assert_output(tiered.restore("first"), 1, "not restored: u-r0-s0: offsets 0 to 10");
    std::fs::remove_dir_all(tiered.bucket.path().join("catalog")).expect("a removal");
    assert_output(tiered.run(&root, &["verify", "--remote"]), 1, "a restore would fail");
    fill(&log(&tiered.open(), "new"), 1);
    assert_eq!([(); 2].map(|()| tiered.pass(&root).is_some()), [true, false]);
    assert_output(tiered.restore("second"), 0, "not restored: topic new");
}

#[test]
fn an_old_snapshot_takes_over_only_with_discard_newer() {
    let tiered = Tiered::new();
    let root = tiered.dir.root();
    let to = root.with_file_name("restored");
    tiered.dir.json(&["snapshot", "take", "monday"]);
    fill(&log(&tiered.open(), "t"), 3);
    assert_eq!(tiered.pass(&root), None);
    let restore = ["restore", "monday", "--take-over", "--to", to.to_str().expect("text"), "--discard-newer"];
    assert_output(tiered.run(&root, &restore[..5]), 3, "would drop 20 records in 2 uploaded segments");
    assert!(!to.exists() && tiered.pass(&root).is_none());
    assert_output(tiered.run(&root, &restore), 0, "4 segments");
}

#[test]
fn a_store_moves_to_an_empty_bucket_unless_that_loses_evicted_segments() {
    let (mut tiered, ..) = Tiered::with_two_copies();
    let root = tiered.dir.root();
    assert_output(tiered.run(&root, &["move-bucket"]), 3, "already");
    tiered.bucket = tempfile::tempdir().expect("a directory");
    tiered.url = format!("file://{}", tiered.bucket.path().display());
    assert!(tiered.pass(&root).is_some_and(|error| error.contains("move-bucket")));
    assert_output(tiered.run(&root, &["move-bucket"]), 3, "lacks evicted segment");
    tiered.dir.json(&["topic", "delete", "t", "--yes"]);
    assert_output(tiered.run(&root, &["move-bucket"]), 0, "uploads 1 segment");
    assert_eq!(tiered.pass(&root), None);
    assert_output(tiered.restore("copy"), 0, "needs 1 segment");
}

#[test]
fn an_undefined_policy_uploads_nothing() {
    let tiered = Tiered::new();
    tiered.dir.json(&["policy", "delete", "cold", "--force"]);
    tiered.dir.json(&["seal", "t"]);
    assert_eq!((tiered.pass(&tiered.dir.root()), tiered.objects().len()), (None, 3));
}

#[test]
fn a_sweeper_that_stops_publishes_the_catalog() {
    let tiered = Tiered::new();
    let store = Arc::new(tiered.open());
    let sweeper = Sweeper::start(store.clone(), Default::default()).expect("a sweeper");
    while sweeper.tiering().is_some_and(|worker| worker.health().passes == 0) {
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    log(&store, "t").trim(strandline::Offset(20)).wait().expect("a trim");
    drop(sweeper);
    assert_output(tiered.restore("copy"), 0, "needs 1 segment");
}

#[test]
fn repair_takes_the_records_of_a_rewrite_from_the_objects_that_it_replaces() {
    let (tiered, file, _) = Tiered::with_two_copies();
    log(&tiered.open(), "u").truncate_to(strandline::Offset(8)).wait().expect("a truncation");
    corrupt(&file.with_extension("1"));
    assert_output(tiered.run(&tiered.dir.root(), &["repair", "--apply"]), 0, "has lost no records");
    assert_eq!(tiered.dir.json(&["verify", "u"])["batches"], 8);
}
