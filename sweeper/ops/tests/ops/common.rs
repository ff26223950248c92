//! A store in a temporary directory, and helpers that run the CLI on it.

use crate::program;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use strandline::{Config, Log, RangeNumber, Record, Store, Topic};

/// A temporary directory for a store.
pub(crate) struct StoreDir {
    directory: tempfile::TempDir,
}

/// The exit code and output of a command.
pub(crate) struct CliOutput {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl CliOutput {
    /// Parses standard output as JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {} {}", self.out, self.err))
    }
}

impl StoreDir {
    pub(crate) fn new() -> StoreDir {
        StoreDir { directory: tempfile::tempdir().expect("a directory") }
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.directory.path().join("store")
    }

    /// Opens the store in this process, with small segments.
    pub(crate) fn open(&self) -> Store {
        let config = Config {
            segment_bytes: 1 << 20,
            batch_bytes_max: 64 << 10,
            commit_bytes_max: 128 << 10,
            manifest_bytes: 256 << 10,
            ..Config::new(self.root())
        };
        Store::open(config).expect("a store")
    }

    /// A closed store whose topic has `segments` segments of ten records each. The last is active.
    pub(crate) fn filled(topic: &str, segments: u32) -> StoreDir {
        let dir = StoreDir::new();
        let store = dir.open();
        fill(&log(&store, topic), segments);
        store.close().expect("closed");
        dir
    }

    /// Runs the command on the store.
    pub(crate) fn run(&self, args: &[&str]) -> CliOutput {
        cli(&self.root(), args)
    }

    /// The lines of the audit log, oldest first.
    pub(crate) fn audit(&self) -> Vec<Value> {
        audit(&self.root())
    }

    /// Runs the command with `--json`, asserts that it succeeds, and parses its output.
    pub(crate) fn json(&self, args: &[&str]) -> Value {
        let output = self.run(&[&["--json"], args].concat());
        assert_eq!(output.code, 0, "{args:?}: {}{}", output.out, output.err);
        output.json()
    }
}

/// The audit records of the store at `root`, oldest first. Empty if it has no audit log yet.
pub(crate) fn audit(root: &Path) -> Vec<Value> {
    let bytes = std::fs::read(root.join("audit/0.jsonl")).unwrap_or_default();
    // The file is padded with a million newlines, which are slow to visit one by one.
    let blocks = bytes.chunks(4096).map(|block| if block == [b'\n'; 4096] { &block[..1] } else { block });
    let lines = String::from_utf8(blocks.collect::<Vec<_>>().concat()).expect("UTF-8");
    lines.lines().filter(|line| !line.is_empty()).map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

pub(crate) fn log(store: &Store, topic: &str) -> Log {
    store.log(&Topic::new(topic).expect("short"), RangeNumber::default()).expect("a log")
}

/// Appends ten records per segment, and seals all segments but the last.
pub(crate) fn fill(log: &Log, segments: u32) {
    for segment in 0..segments {
        for number in 0..10 {
            let mut batch = log.batch();
            let (key, value) = (format!("k{number}"), format!("{{\"n\":{number}}}"));
            batch
                .push(&Record { key: Some(key.as_bytes()), value: Some(value.as_bytes()), ..Record::default() })
                .expect("space");
            log.append(batch.build().expect("a batch")).expect("space").wait().expect("durable");
        }
        if segment + 1 < segments {
            log.seal().wait().expect("sealed");
        }
    }
}

/// The CLI, without any inherited `STRANDLINE_*` variables.
pub(crate) fn strandline() -> Command {
    let mut command = program::command();
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("STRANDLINE_")) {
        command.env_remove(name);
    }
    command
}

/// Runs the CLI on the store at `root`.
pub(crate) fn cli(root: &Path, args: &[&str]) -> CliOutput {
    run(&[&["--root", root.to_str().expect("text")], args].concat(), &[])
}

/// Runs the CLI with these variables.
pub(crate) fn run(args: &[&str], variables: &[(&str, &str)]) -> CliOutput {
    let Output { status, stdout, stderr } =
        strandline().args(args).envs(variables.iter().copied()).output().expect("run");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    let out = text(stdout).strip_prefix(program::PREAMBLE).expect("the program has started").to_owned();
    CliOutput { code: status.code().expect("no signal"), out, err: text(stderr) }
}

#[track_caller]
pub(crate) fn assert_output(output: CliOutput, code: i32, expected: &str) {
    assert!(
        output.code == code && (output.out.contains(expected) || output.err.contains(expected)),
        "{}: {}{}",
        output.code,
        output.out,
        output.err
    );
}

/// Polls `is_done` for up to a minute.
#[track_caller]
pub(crate) fn until(mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < Duration::from_secs(60), "timed out");
        std::thread::sleep(Duration::from_millis(20));
    }
}
