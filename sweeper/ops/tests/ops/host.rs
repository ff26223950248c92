//! A machine with several drives. Renaming a directory stands in for unmounting it.

use crate::common::{CliOutput, run};
use std::path::PathBuf;
use strandline::view::View;
use strandline_embed::{DriveStatus, Log, Policy, Strandline};

pub(crate) struct Host(tempfile::TempDir);

impl Host {
    pub(crate) fn new() -> Host {
        let host = Host(tempfile::tempdir().expect("a directory"));
        host.configure("");
        host
    }

    /// With encryption and a bucket.
    pub(crate) fn with_all_features() -> Host {
        let host = Host::new();
        let [key, bucket] = ["key", "bucket"].map(|name| host.text(name));
        std::fs::create_dir(&bucket).expect("created");
        assert_eq!(host.cli("a", &["key", "generate", &key]).code, 0);
        host.configure(&format!("encryption.key_file = {key:?}\nremote.url = \"file://{bucket}\""));
        host
    }

    pub(crate) fn configure(&self, more: &str) {
        let settings = "segment_bytes = \"4MiB\"\nmanifest_bytes = \"1MiB\"\njournal_bytes = \"1MiB\"\nshards = 1\nretention.interval = \"1s\"";
        std::fs::write(self.path("config.toml"), format!("{settings}\n{more}\n")).expect("written");
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    pub(crate) fn try_open(&self, drives: &[&str]) -> strandline_embed::Result<Strandline> {
        let builder = Strandline::builder(self.path(drives[0])).config_file(self.path("config.toml")).admin_socket();
        drives[1..].iter().fold(builder, |builder, name| builder.drive(self.path(name))).open()
    }

    pub(crate) fn open(&self, drives: &[&str]) -> Strandline {
        self.try_open(drives).expect("opened")
    }

    pub(crate) fn cli(&self, drive: &str, args: &[&str]) -> CliOutput {
        run(&[&["--root", &self.text(drive), "--config", &self.text("config.toml")], args].concat(), &[])
    }

    pub(crate) fn succeed(&self, drive: &str, args: &[&str]) -> String {
        let output = self.cli(drive, args);
        assert_eq!(output.code, 0, "{args:?}: {}{}", output.out, output.err);
        output.out
    }

    pub(crate) fn unmount(&self, drive: &str) {
        std::fs::rename(self.path(drive), self.path(&format!("{drive}.away"))).expect("moved");
        std::fs::create_dir(self.path(drive)).expect("a mount point");
    }

    pub(crate) fn mount(&self, drive: &str) {
        std::fs::rename(self.path(&format!("{drive}.away")), self.path(drive)).expect("the mount point is still empty");
    }

    /// Copies a directory as an image of its drive would.
    pub(crate) fn copy(&self, from: &str, to: &str) {
        let copied =
            std::process::Command::new("cp").args(["-a", "--sparse=always", &self.text(from), &self.text(to)]).status();
        assert!(copied.expect("cp is there").success());
    }

    pub(crate) fn lose(&self, drive: &str) {
        std::fs::remove_dir_all(self.path(drive)).expect("removed");
    }

    /// Returns the backup's directory.
    pub(crate) fn back_up(&self, drive: &str, args: &[&str]) -> String {
        let args = if args.is_empty() { &["--this-drive"] } else { args };
        let output = self.cli(drive, &[&["--json", "backup", &self.text("backups"), "--rate=0"], args].concat());
        assert_eq!(output.code, 0, "{}{}", output.out, output.err);
        output.json()["path"].as_str().expect("a path").to_owned()
    }

    /// Waits until these drives have uploaded `count` segments of a topic each.
    pub(crate) fn await_uploads(&self, drives: &[&str], topic: &str, count: usize) {
        let uploaded = |drive: &str| {
            let state = self.state(drive);
            let own = state.records().filter(|(id, _)| id.log.topic.as_bytes() == topic.as_bytes());
            own.filter(|(_, record)| record.tier.location.is_uploaded()).count()
        };
        crate::common::until(|| drives.iter().all(|drive| uploaded(drive) == count));
    }

    pub(crate) fn state(&self, drive: &str) -> strandline::manifest::state::State {
        View::open(&self.path(drive)).and_then(|view| view.read()).expect("a store").state
    }
}

pub(crate) const ALL: &[&str] = &["a", "b", "c"];

/// Gives each partition a sealed segment, an active one and a committed offset.
pub(crate) fn fill(node: &Strandline, topic: &str, partitions: u32, policy: &Policy) -> Vec<Log> {
    let logs = node.create_topic(topic, partitions, policy).expect("created");
    for log in &logs {
        log.append(format!("first of {}", log.partition())).expect("appended");
        log.engine().seal().wait().expect("sealed");
        log.append("second").expect("appended");
        node.commit("group", log, 1).expect("committed");
    }
    logs
}

pub(crate) fn values(log: &Log) -> Vec<String> {
    log.local()
        .records(0)
        .map(|entry| String::from_utf8_lossy(entry.expect("read").value().expect("a value")).into_owned())
        .collect()
}

pub(crate) fn assert_whole(node: &Strandline, topic: &str, partitions: u32) {
    for partition in 0..partitions {
        let log = node.existing_log(topic, partition).expect("listed");
        assert_eq!(values(&log)[..2], [format!("first of {partition}"), "second".to_owned()]);
        assert_eq!(node.committed("group", &log).expect("known"), Some(1));
        log.append("more").expect("appended");
    }
}

pub(crate) fn counts(node: &Strandline) -> Vec<usize> {
    node.drives().expect("open").iter().map(|drive| drive.partitions).collect()
}

pub(crate) fn is_online(node: &Strandline) -> bool {
    node.drives().expect("open").iter().all(|drive| drive.status != DriveStatus::Offline)
}

pub(crate) fn has_problem(node: &Strandline, code: &str) -> bool {
    node.problems().expect("open").iter().any(|problem| problem.code == code)
}

/// A host with the contents of an archive of `tests/golden`.
pub(crate) fn unpack(archive: &str) -> Host {
    let host = Host::new();
    let archive = format!("../../tests/golden/{archive}.tar.gz");
    let tar =
        std::process::Command::new("tar").args(["-xzf", &archive, "--no-same-owner", "-C", &host.text("")]).status();
    assert!(tar.expect("tar is there").success());
    host
}
