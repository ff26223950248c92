//! Whole runs of the benchmark on hosts that lack something, and runs that end badly.

use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use strandline_testkit::{seccomp, skipped};
use tempfile::TempDir;

const BENCH: &str = env!("CARGO_BIN_EXE_strandline-bench");

struct Run {
    child: Child,
    directory: TempDir,
}

struct Ended {
    code: Option<i32>,
    output: String,
    report: Value,
    page: String,
}

impl Run {
    fn start(arguments: &str) -> Run {
        Run::start_with(Command::new(BENCH), arguments)
    }

    /// `command` must execute the benchmark with the arguments that are added to it.
    fn start_with(mut command: Command, arguments: &str) -> Run {
        let directory = tempfile::tempdir().expect("a directory");
        command.args("--allow-tmpfs --dir scratch --json report.json --html report.html".split(' '));
        command.args(arguments.split(' ')).current_dir(&directory);
        // The load test reads its settings from these, and rejects those that only tests know.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"STRANDLINE_")) {
            command.env_remove(name);
        }
        Run { child: command.stdout(Stdio::piped()).spawn().expect("it starts"), directory }
    }

    /// Waits for the process that runs `scenario`.
    fn job(&self, scenario: &str) -> Pid {
        let read = |path: String| std::fs::read_to_string(path).unwrap_or_default();
        let deadline = Instant::now() + Duration::from_secs(300);
        loop {
            let children = read(format!("/proc/{0}/task/{0}/children", self.child.id()));
            let is_job = |pid: &&str| read(format!("/proc/{pid}/cmdline")).contains(scenario);
            if let Some(pid) = children.split_whitespace().find(is_job) {
                return pid.parse().ok().and_then(Pid::from_raw).expect("a process ID");
            }
            assert!(Instant::now() < deadline, "{scenario} never started");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("it is running");
    }

    /// Also checks that no scratch directory is left.
    fn wait(mut self) -> Ended {
        let output = self.child.stdout.take().map(|pipe| std::io::read_to_string(pipe).expect("text"));
        let code = self.child.wait().expect("it ends").code();
        let path = |name| self.directory.path().join(name);
        assert_eq!(std::fs::read_dir(path("scratch")).expect("a directory").count(), 0, "{output:?}");
        let [json, page] = ["report.json", "report.html"].map(|name| std::fs::read_to_string(path(name)).expect(name));
        Ended { code, output: output.unwrap_or_default(), report: serde_json::from_str(&json).expect("JSON"), page }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl Ended {
    /// The distinct values of `field` in one of the report's lists.
    fn listed(&self, list: &str, field: &str) -> Vec<&str> {
        let entries = self.report[list].as_array().into_iter().flatten();
        let mut values = Vec::from_iter(entries.filter_map(|entry| entry[field].as_str()));
        values.dedup();
        values
    }

    fn shows(&self, text: &str) -> bool {
        self.output.contains(text) && self.page.contains(text)
    }
}

#[test]
fn without_io_uring_only_the_comparison_with_it_is_left_out() {
    seccomp::deny_io_uring();
    let ended = Run::start("--smoke --scenario append-latency --scenario read-cold").wait();
    assert_eq!(ended.code, Some(0), "{}", ended.output);
    assert_eq!(ended.listed("results", "scenario"), ["append-latency", "read-cold"]);
    assert_eq!(ended.listed("skipped", "name"), ["append-latency, 1 KiB, plain calls and a ring"]);
    for text in ["backend: POSIX", "limit: io_uring", "seccomp profile", "not measured: needs io_uring"] {
        assert!(ended.shows(text), "{text}: {}", ended.output);
    }
}

#[test]
fn the_share_of_the_bandwidth_is_in_the_summary_the_page_and_the_json() {
    let ended = Run::start("--smoke --scenario bandwidth --enforce").wait();
    assert_eq!(ended.code, Some(0), "{}", ended.output);
    let rows = ended.report["results"].as_array().expect("results");
    for case in ["100 logs, 4096 x 1 KiB", "100 logs, 64 x 16 KiB"] {
        let figure = |metric: &str, field: &str| {
            let row = rows.iter().find(|row| row["case"] == case && row["metric"] == metric).expect(metric);
            row[field].as_f64().expect(field)
        };
        let percent = figure("bandwidth_share_percent", "value");
        assert!((percent / figure("mib_per_second", "ratio") - 100.0).abs() < 1e-6, "{}", ended.output);
        let record_bytes =
            figure("mib_per_second", "value") * f64::from(1 << 20) / figure("records_per_second", "value");
        assert_eq!(record_bytes.round(), 1_024.0);
        assert!(ended.shows(&format!("{percent:.0}% of the drive's bandwidth becomes payload")), "{}", ended.output);
    }
}

#[test]
fn the_load_curve_offers_shares_of_the_saturated_rate_and_needs_no_io_uring() {
    seccomp::deny_io_uring();
    let ended = Run::start("--smoke --scenario load-curve").wait();
    assert_eq!(ended.code, Some(0), "{}", ended.output);
    let rows = ended.report["results"].as_array().expect("results");
    for (case, share) in [("30 % load", 0.3), ("50 % load", 0.5), ("70 % load", 0.7)] {
        let value = |metric: &str| {
            let row = rows.iter().find(|row| row["case"] == case && row["metric"] == metric).expect(metric);
            row["value"].as_f64().expect("a number")
        };
        assert!((value("offered_per_second") / value("saturated_records_per_second") - share).abs() < 1e-6);
    }
    assert!(ended.shows("Latency under load") && ended.page.contains("class=\"load-curve\""), "{}", ended.output);
}

#[test]
fn a_case_without_space_is_reported_up_front_and_fails_only_with_enforce() {
    let arguments = "--smoke --scenario partitions --scenario idle --min-payload-mib 4000000000";
    for (flag, code) in [("", 0), (" --enforce", 1)] {
        let ended = Run::start(&format!("{arguments}{flag}")).wait();
        assert_eq!((ended.code, ended.listed("results", "scenario")), (Some(code), vec!["idle"]));
        let (before, after) = ended.output.split_once("\nidle, 100 logs").expect("the results");
        assert_eq!([before, after, &ended.page].map(|text| text.matches("the free space is").count()), [14; 3]);
    }
}

#[test]
fn a_first_figure_is_printed_before_any_scenario_ends() {
    let run = Run::start("--smoke --scenario idle --rounds 10");
    kill_process(run.job("Idle"), Signal::STOP).expect("it is running");
    run.signal(Signal::TERM);
    let output = run.wait().output;
    assert!(output.contains("first figure: a durable append of 1 KiB takes"), "{output}");
}

#[test]
fn a_job_that_dies_fails_the_run_and_the_others_go_on() {
    let run = Run::start("--smoke --scenario read-tail --scenario idle --rounds 10");
    kill_process(run.job("ReadTail"), Signal::KILL).expect("it is running");
    let ended = run.wait();
    assert_eq!((ended.code, ended.listed("failed", "name")), (Some(2), vec!["read-tail, 1 KiB"]));
    assert!(ended.listed("results", "scenario").contains(&"idle"));
    assert!(ended.shows("read-tail, 1 KiB: FAILED: its process was killed"), "{}", ended.output);
}

#[test]
fn signals_leave_a_partial_report_even_if_a_job_hangs_and_nobody_reads_the_output() {
    for signal in [Signal::INT, Signal::TERM] {
        let mut run = Run::start("--smoke --scenario read-tail --scenario idle --rounds 10");
        kill_process(run.job("Idle"), Signal::STOP).expect("it is running");
        drop(run.child.stdout.take());
        run.signal(signal);
        std::thread::sleep(Duration::from_millis(5));
        run.signal(signal); // `timeout` sends two.
        let ended = run.wait();
        assert_eq!((ended.code, ended.listed("interrupted", "name")), (Some(2), vec!["idle, 100 logs"]));
        assert!(ended.listed("results", "scenario").contains(&"read-tail") && ended.page.contains("is partial"));
    }
}

#[test]
fn an_interrupted_load_test_keeps_its_finished_trials() {
    let mut run = Run::start("--rate 200 --logs 2 --seconds 1 --p99 10s --no-confine");
    let lines = BufReader::new(run.child.stdout.take().expect("a pipe")).lines();
    lines.map_while(Result::ok).find(|line| line.contains("200 records/s")).expect("the first trial");
    run.signal(Signal::TERM);
    let ended = run.wait();
    assert_eq!((ended.code, ended.listed("variants", "error")), (Some(2), vec!["interrupted"]));
    assert_eq!(ended.report["variants"][0]["at_rate"]["rate"], 200.0);
    assert_eq!(ended.report["confinement"]["decision"], "off");
}

#[test]
fn an_interrupted_search_keeps_the_peak_rate() {
    let run = Run::start("--smoke --scenario broker-day --rounds 1000");
    let job = run.job("BrokerDay");
    let scratch = std::fs::read_dir(run.directory.path().join("scratch")).expect("a directory").flatten().next();
    // Each trial starts by creating this directory.
    let orphan = scratch.expect("the run's directory").path().join("job/case/store").join("orphan-r0-s0");
    let deadline = Instant::now() + Duration::from_secs(300);
    while !orphan.exists() {
        assert!(Instant::now() < deadline, "no trial started");
        std::thread::sleep(Duration::from_millis(2));
    }
    kill_process(job, Signal::STOP).expect("it is running");
    run.signal(Signal::TERM);
    let ended = run.wait();
    assert!(ended.code == Some(2) && ended.shows("Short burst"), "{}", ended.output);
}

#[test]
fn the_quick_run_fits_80_columns_and_ends_with_a_rate_that_held_or_with_none() {
    seccomp::deny_io_uring(); // For the long text about it.
    let ended = Run::start("--smoke --scenario quick").wait();
    assert_eq!((ended.code, ended.listed("results", "case").len()), (Some(0), 11), "{}", ended.output);
    assert!(ended.output.lines().all(|line| line.len() <= 80), "{}", ended.output);
    let rows = Vec::from_iter(ended.output.lines().skip_while(|line| !line.ends_with("delivery p99")).skip(1));
    let rows = Vec::from_iter(rows.iter().take_while(|line| !line.is_empty()).filter(|line| !line.starts_with(' ')));
    assert!(rows.len() == 8 && rows.iter().all(|row| ended.page.contains(**row)), "{}", ended.output);
    assert_eq!(ended.page.matches("<rect class=\"store\"").count(), 3 * rows.len());

    let results = ended.report["results"].as_array().expect("results");
    let has_held = results.iter().any(|row| row["metric"] == "within_target_records_per_second");
    let last = ended.output.lines().last().expect("a line");
    assert!(last.starts_with(if has_held { "p99 <= 10 ms holds up to" } else { "p99 <= 10 ms failed" }), "{last}");
}

#[test]
fn the_quick_run_prints_rows_as_they_finish_and_keeps_them_after_a_signal() {
    let mut run = Run::start("--smoke --scenario quick --seconds 4");
    let mut lines = BufReader::new(run.child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    lines.find(|line| line.starts_with("one at a time")).expect("the first row");
    run.signal(Signal::TERM);
    assert!(lines.any(|line| line == "The run is incomplete: interrupted."));
    let ended = run.wait();
    assert_eq!(ended.code, Some(2));
    assert!(ended.listed("results", "case").starts_with(&["raw drive", "one at a time"]));
    assert!(!ended.listed("interrupted", "name").contains(&"quick, one at a time"));
}

/// Returns the `confinement` of a short run, the cores of its job, and the run.
fn confinement_of(command: Command) -> (Value, CpuSet, Ended) {
    let run = Run::start_with(command, "--scenario idle --seconds 2 --rounds 1");
    let cores = sched_getaffinity(Some(run.job("Idle"))).expect("it is running");
    let ended = run.wait();
    assert_eq!(ended.code, Some(0), "{}", ended.output);
    (ended.report["confinement"].clone(), cores, ended)
}

/// Runs the benchmark as in a container that hides the interrupts, with a `/proc/stat` in which every core but the last
/// loses half of its time. Returns `None` without the privilege to mount.
fn confinement_under_steal(allowed: &[usize]) -> Option<(Value, CpuSet, Ended)> {
    let stat = tempfile::NamedTempFile::new().expect("a file");
    let write = |ticks: u128| {
        let mut text = "cpu  0 0 0 0 0 0 0 0\n".to_owned();
        for core in allowed {
            text += &format!("cpu{core} 0 0 0 0 0 0 0 {}\n", if Some(core) == allowed.last() { 0 } else { ticks + 1 });
        }
        stat.as_file().write_all_at(text.as_bytes(), 0).expect("written");
    };
    write(0);
    let inside = |program: &str| {
        let script = r#"mount --bind "$0" /proc/stat && mount --bind /dev/null /proc/interrupts &&
            mount --bind /dev/null /proc/softirqs && exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).arg(stat.path()).arg(program);
        command
    };
    if !inside("true").output().is_ok_and(|output| output.status.success()) {
        return None;
    }
    let is_over = AtomicBool::new(false);
    let started = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                write(started.elapsed().as_millis() / 20);
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        Some(strandline_measure::set_after(&is_over, || confinement_of(inside(BENCH))))
    })
}

#[test]
fn under_steal_that_spares_one_core_the_jobs_run_there() {
    let affinity = sched_getaffinity(None).expect("an affinity");
    let allowed = Vec::from_iter((0..CpuSet::MAX_CPU).filter(|core| affinity.is_set(*core)));
    let Some((confinement, cores, ended)) = confinement_under_steal(&allowed) else {
        return skipped("cannot replace /proc/stat in a mount namespace");
    };
    let lacks_space = confinement["error"].as_str().is_some_and(|error| error.starts_with("it needs"));
    if lacks_space || confinement["decision"] == "one_core" || confinement["decision"] == "affinity_set" {
        return skipped(format_args!("no trial can run here: {confinement}"));
    }
    // Whether one core keeps up depends on the machine.
    assert!(confinement["decision"] == "confined" || confinement["decision"] == "too_slow", "{confinement}");
    assert!(confinement["core_source"] == "guess" && confinement["one_core"]["steal_percent"] == 0.0, "{confinement}");
    assert_eq!(ended.shows("Confined to core"), confinement["decision"] == "confined", "{}", ended.output);
    if confinement["decision"] == "confined" {
        assert!(cores.count() == 1 && cores.is_set(confinement["core"].as_u64().expect("a core") as usize));
        assert_eq!(ended.report["host"]["cores"], 1);
    } else {
        assert_eq!(cores, affinity, "{confinement}");
    }
}

#[test]
fn an_affinity_that_the_user_has_set_is_kept_without_a_trial() {
    let allowed = sched_getaffinity(None).expect("an affinity");
    let mut first = CpuSet::new();
    first.set((0..CpuSet::MAX_CPU).find(|core| allowed.is_set(*core)).expect("a core"));
    sched_setaffinity(None, &first).expect("an allowed core");
    let (confinement, cores, _) = confinement_of(Command::new(BENCH));
    sched_setaffinity(None, &allowed).expect("the former cores");
    assert_eq!(cores, first);
    assert!(confinement["all_cores"].is_null(), "{confinement}");
    assert!(confinement["decision"] == "affinity_set" || allowed.count() == 1, "{confinement}");
}
