//! Which commands migrate a stopped store of an older format, on every golden archive.
#![cfg(feature = "remote")]

use crate::common::{CliOutput, assert_output, run};
use crate::host::{Host, unpack};
use crate::server::{TestServer, http_request};
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use strandline::needs_migration;
use strandline::view::View;

/// The encrypted archives, each with the byte that its master key repeats.
const KEYS: [(&str, &str); 2] = [("store-3-encrypted", "03"), ("store-4-rules", "02")];

/// A store or node of an older format.
struct Old {
    host: Host,
    archive: String,
    root: PathBuf,
    /// The directories of all its drives, each with its files.
    drives: BTreeMap<PathBuf, BTreeMap<PathBuf, Vec<u8>>>,
    /// Holds the settings, backups and restored stores.
    scratch: tempfile::TempDir,
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("listed") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), std::fs::read(path).expect("read"));
        }
    }
    found
}

/// The stores at or below `directory`, without backups and snapshots.
fn stores(directory: &Path) -> Vec<PathBuf> {
    if directory.join("strandline.snapshot").exists() || !directory.is_dir() {
        return Vec::new();
    }
    if directory.join("strandline.id").exists() {
        return vec![directory.to_owned()];
    }
    let entries = std::fs::read_dir(directory).expect("listed");
    let mut found = Vec::from_iter(entries.flat_map(|entry| stores(&entry.expect("an entry").path())));
    found.sort();
    found
}

fn archives() -> Vec<String> {
    let entries = std::fs::read_dir("../../tests/golden").expect("listed");
    let names = entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("text"));
    let archives = Vec::from_iter(names.filter_map(|name| name.strip_suffix(".tar.gz").map(str::to_owned)));
    assert!(archives.len() >= 13, "{archives:?}");
    archives
}

impl Old {
    fn new(archive: &str) -> Old {
        let host = unpack(archive);
        let roots = stores(&host.path(""));
        let scratch = tempfile::tempdir().expect("a directory");
        let mut settings = String::new();
        if host.path("bucket").exists() {
            settings += &format!("remote.url = \"file://{}\"\n", host.text("bucket"));
        }
        if let Some((_, byte)) = KEYS.iter().find(|(name, _)| *name == archive) {
            let file = scratch.path().join("key");
            std::fs::write(&file, byte.repeat(32)).expect("written");
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).expect("set");
            settings += &format!("encryption.key_file = {file:?}\n");
        }
        std::fs::write(scratch.path().join("store.toml"), &settings).expect("written");
        if archive.starts_with("node") {
            // The drives were recorded under other paths.
            settings += &format!("drives = {roots:?}\n");
        }
        std::fs::write(scratch.path().join("node.toml"), settings).expect("written");
        let drives = roots.iter().map(|root| (root.clone(), files(root))).collect();
        Old { host, archive: archive.to_owned(), root: roots[0].clone(), drives, scratch }
    }

    fn scratch(&self, name: &str) -> String {
        self.scratch.path().join(name).display().to_string()
    }

    fn run_at(&self, root: &Path, line: &str) -> CliOutput {
        // A restored drive does not belong to the archive's node.
        let settings = self.scratch(if self.drives.contains_key(root) { "node.toml" } else { "store.toml" });
        let line = format!("--root {} --config {settings} {line}", root.display());
        run(&Vec::from_iter(line.split(' ')), &[])
    }

    /// Runs a command, and asserts that it exits with one of `codes` and changes no file.
    fn leaves_unchanged(&self, line: &str, codes: &[i32]) -> CliOutput {
        let output = self.run_at(&self.root, line);
        assert!(
            codes.contains(&output.code),
            "{}: {line}: {}: {}{}",
            self.archive,
            output.code,
            output.out,
            output.err
        );
        self.assert_unchanged(line);
        output
    }

    fn assert_unchanged(&self, by: &str) {
        for (root, before) in &self.drives {
            let after = files(root);
            let changed = before.keys().chain(after.keys()).find(|path| before.get(*path) != after.get(*path));
            assert_eq!(changed, None, "{}: {by}", self.archive);
        }
    }

    /// A topic of the application's.
    fn topic(&self) -> String {
        let listed = self.leaves_unchanged("--json ls", &[0]).json();
        let mut names = listed["topics"].as_array().expect("a list").iter().filter_map(|topic| topic["topic"].as_str());
        names
            .find(|name| name.starts_with(char::is_alphabetic) && !name.contains(':') && *name != "cluster.metadata")
            .expect("a topic")
            .to_owned()
    }

    /// The batches of each partition on the drive at `root`, other than those of internal topics.
    fn batches(&self, root: &Path) -> Vec<(String, u64, u64)> {
        let logs = View::open(root).and_then(|view| view.read()).expect("a store").logs;
        let mut batches = Vec::new();
        for log in logs.iter().filter(|log| {
            !log.id.topic.as_bytes().starts_with(b"__") && !log.id.topic.as_bytes().starts_with(b"strandline:")
        }) {
            let topic = strandline_sweeper::topic_text::show(&log.id.topic);
            let output = self.run_at(root, &format!("--json dump {topic} --range {}", log.id.partition.get()));
            assert_eq!(output.code, 0, "{}: {}: {}", self.archive, log.id, output.err);
            for line in output.out.lines() {
                let batch: serde_json::Value = serde_json::from_str(line).expect("JSON");
                let [first, end] = ["first", "end"].map(|field| batch[field].as_u64().expect("an offset"));
                batches.push((format!("{} {}", log.id, batch["records"]), first, end));
            }
        }
        batches
    }
}

#[test]
fn commands_that_only_read_change_no_file() {
    for archive in archives() {
        let old = Old::new(&archive);
        let (topic, bundle) = (old.topic(), old.scratch("bundle.json"));
        let lines = format!(
            "du,verify --this-drive,repair --plan,audit,snapshot list,orphans list,drive list,replication list,policy list,policy global --show,\
             policy get {topic},explain {topic},dump {topic},sweep --dry-run,compact --dry-run,debug-bundle {bundle}"
        );
        for line in lines.split(',') {
            old.leaves_unchanged(line, &[0, 1]);
        }
        let report = old.leaves_unchanged("doctor", &[0, 1]).out;
        assert!(!report.contains("cannot check the store"), "{archive}: {report}");
    }
}

#[test]
fn a_backup_changes_no_file_and_restores_whole() {
    for archive in archives() {
        let old = Old::new(&archive);
        let mut batches = 0;
        for (number, root) in old.drives.keys().enumerate() {
            let output = old.run_at(
                root,
                &format!("--json backup {} --rate=0 --this-drive", old.scratch(&format!("backups-{number}"))),
            );
            assert_eq!(output.code, 0, "{archive}: {}{}", output.out, output.err);
            old.assert_unchanged("backup");

            let backup = output.json()["path"].as_str().expect("a path").to_owned();
            let target = old.scratch(&format!("restored-{number}"));
            let output = old.run_at(Path::new(&target), &format!("restore {backup} --to {target}"));
            assert_eq!(output.code, 0, "{archive}: {}{}", output.out, output.err);
            let restored = old.batches(Path::new(&target));
            assert!(old.batches(root) == restored, "{archive}: {target}");
            batches += restored.len();
        }
        assert!(batches > 0, "{archive}");
    }
}

#[test]
fn backup_and_verify_of_a_moved_node_cover_the_listed_drives_or_fail() {
    let old = Old::new("node-7");
    let lines = [format!("--json backup {}", old.scratch("backups")), "--json verify".to_owned()];
    let backup = old.leaves_unchanged(&lines[0], &[0]).json();
    assert!(Path::new(backup["path"].as_str().expect("a path")).join("drive-1").exists(), "{backup}");
    let verified = old.leaves_unchanged(&lines[1], &[0]).json();
    assert_eq!(verified["drives"].as_array().map(Vec::len), Some(2), "{verified}");
    std::fs::copy(old.scratch("store.toml"), old.scratch("node.toml")).expect("copied");
    for line in &lines {
        let output = old.leaves_unchanged(line, &[3]);
        assert!((output.out + &output.err).contains("--this-drive"), "{line}");
    }
    assert!(old.leaves_unchanged("ls", &[0]).err.contains("only the drive at --root"));
}

#[test]
fn a_refused_command_does_not_migrate_and_an_accepted_one_does() {
    for archive in ["store-2-killed", "node-7"] {
        let old = Old::new(archive);
        let topic = old.topic();
        let lines = format!(
            "topic delete {topic},topic delete none --yes,topic create {topic},seal none,trim none --before 1,restamp none,\
             policy define p --set unknown=1,policy bind {topic} none,drive retire 0 --discard"
        );
        for line in lines.split(',') {
            old.leaves_unchanged(line, &[2, 3]);
        }
        assert_output(old.run_at(&old.root, "topic create new"), 0, "new");
        assert!(!old.drives.keys().any(|root| needs_migration(root)), "{archive}");
        assert_output(old.run_at(&old.root, "ls new"), 0, "SEGMENT");
    }
}

#[test]
fn upgrade_migrates_every_drive_of_a_stopped_store() {
    for (archive, line) in [("store-1-killed", "upgrade"), ("node-5", "upgrade --finalize")] {
        let old = Old::new(archive);
        assert!(old.drives.keys().all(|root| needs_migration(root)), "{archive}");
        assert_output(old.run_at(&old.root, line), 0, "was migrated from format");
        assert!(!stores(&old.host.path("")).iter().any(|root| needs_migration(root)), "{archive}");
        assert_eq!(old.run_at(&old.root, line).out, "the store is current: it has format 8\n");
    }
}

#[test]
fn upgrade_reports_that_a_running_store_is_current() {
    let server = TestServer::new();
    assert_output(crate::common::cli(server.root.path(), &["upgrade", "--finalize"]), 0, "the store is current");
    let response = http_request(server.address, "POST", "/upgrade/finalize", &server.administrator, b"");
    assert!(response.status == 200 && response.body.contains("the store is current"), "{response:?}");
}
