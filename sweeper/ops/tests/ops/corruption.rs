//! Commands that read or copy stored data name any damage and exit with 1.

use crate::common::{CliOutput, StoreDir, cli};
use crate::server::TestServer;
use std::fs;
use std::path::{Path, PathBuf};

const SEGMENT: &str = "clicks-r0-s1/data.0";
const MANIFEST_BYTES: usize = 256 << 10;
/// A byte of the only frame in a snapshot's manifest.
const FRAME: usize = MANIFEST_BYTES / 2 + 4096 + 40;

#[derive(Clone, Copy, Debug)]
enum Fault {
    At(usize),
    FromEnd(usize),
    Truncate,
    Remove,
}

fn inject(path: &Path, fault: Fault) {
    let mut bytes = fs::read(path).expect("read");
    let length = bytes.len();
    match fault {
        Fault::At(at) => bytes[at..][..4].copy_from_slice(b"oops"),
        Fault::FromEnd(back) => bytes[length - back..][..4].copy_from_slice(b"oops"),
        Fault::Truncate => bytes.truncate(5_000),
        Fault::Remove => return fs::remove_file(path).expect("remove"),
    }
    fs::write(path, bytes).expect("write");
}

fn snapshot() -> (StoreDir, PathBuf) {
    let dir = StoreDir::filled("clicks", 3);
    let store = dir.open();
    store.snapshot("monday", "test").expect("snapshot");
    store.close().expect("close");
    let path = dir.root().join("snapshots/monday");
    (dir, path)
}

#[track_caller]
fn assert_reports(CliOutput { code, out, err }: CliOutput, name: &str) {
    assert!(code == 1 && (out.contains(name) || err.contains(name)), "{name}: exit {code}: {out}{err}");
}

/// Restores a snapshot with each fault in `files` in turn, and passes the store and the copy to `check`.
fn restore_each(files: &[&str], faults: &[Fault], name: &str, check: impl Fn(&StoreDir, &Path)) {
    let (dir, snapshot) = snapshot();
    let paths = files.iter().map(|file| snapshot.join(file));
    let originals: Vec<_> = paths.map(|path| (fs::read(&path).expect("read"), path)).collect();
    for fault in faults {
        println!("{files:?}: {fault:?}");
        for (bytes, path) in &originals {
            fs::write(path, bytes).expect("reset");
            inject(path, *fault);
        }
        let to = dir.root().with_file_name(format!("{fault:?}"));
        assert_reports(dir.run(&["restore", "monday", "--to", to.to_str().expect("UTF-8")]), name);
        check(&dir, &to);
    }
}

#[test]
fn restore_names_a_damaged_segment_and_keeps_the_others() {
    use Fault::{At, FromEnd, Remove, Truncate};
    // Payload, batch header, segment header, index, footer.
    let faults = [At(4096 + 130), At(4096 + 8), At(20), FromEnd(8192), FromEnd(4090), Truncate, Remove];
    restore_each(&[SEGMENT], &faults, "clicks-r0-s1", |_, to| {
        let records = cli(to, &["dump", "clicks"]).out;
        assert!(records.contains("  9\tk9") && records.contains("  29\tk9"), "{records}");
    });
}

#[test]
fn restore_names_a_damaged_manifest_copy_and_uses_the_other() {
    use Fault::{At, FromEnd, Remove, Truncate};
    for file in ["manifest/a", "manifest/b"] {
        let faults = [At(FRAME), At(MANIFEST_BYTES / 2 + 20), FromEnd(4), Truncate, Remove];
        restore_each(&[file], &faults, file, |dir, to| {
            assert_reports(cli(&dir.root().join("snapshots/monday"), &["verify"]), file);
            assert_reports(dir.run(&["snapshot", "list"]), file);
            let verified = cli(to, &["--json", "verify"]);
            assert_eq!((verified.code, &verified.json()["segments"]), (0, &3.into()), "{}", verified.out);
        });
    }
}

#[test]
fn restore_creates_nothing_from_unusable_metadata() {
    let check = |dir: &StoreDir, to: &Path| {
        assert!(!to.exists());
        assert_reports(dir.run(&["snapshot", "list"]), "damaged");
    };
    restore_each(&["manifest/a", "manifest/b"], &[Fault::At(FRAME), Fault::Remove], "manifest", check);
    restore_each(&["strandline.id"], &[Fault::At(20), Fault::Remove], "strandline.id", check);
    restore_each(&["strandline.snapshot"], &[Fault::At(20)], "strandline.snapshot", check);
}

#[test]
fn verify_and_repair_notice_a_lost_manifest_copy() {
    let dir = StoreDir::filled("clicks", 1);
    for fault in [Fault::Remove, Fault::Truncate] {
        inject(&dir.root().join("manifest/b"), fault);
        assert_reports(dir.run(&["verify"]), "manifest/b");
        dir.json(&["repair", "--apply"]);
        dir.json(&["verify"]);
    }
}

#[test]
fn repair_does_not_claim_to_rewrite_the_manifest_of_a_running_store() {
    let server = TestServer::new();
    inject(&server.root.path().join("manifest/b"), Fault::Remove);
    assert_reports(cli(server.root.path(), &["repair", "--apply"]), "next time the store opens");
}

#[test]
fn dump_reports_records_lost_at_the_end_of_a_segment() {
    for segments in [2, 3] {
        let dir = StoreDir::filled("clicks", segments);
        let last = dir.json(&["dump", "clicks", "--from", "19", "--limit", "1"])["position"].as_u64();
        for fault in [Fault::At(last.expect("position") as usize + 130), Fault::Truncate] {
            println!("{segments} segments: {fault:?}");
            inject(&dir.root().join(SEGMENT), fault);
            assert_reports(dir.run(&["dump", "clicks"]), "clicks-r0-s1 is damaged");
        }
    }
}

#[test]
fn restore_names_a_damaged_marker_after_the_last_record() {
    let (dir, snapshot) = snapshot();
    let last = dir.json(&["dump", "clicks", "--from", "29"])["position"].as_u64().expect("position");
    // Closing the store wrote a marker after this 168-byte batch.
    inject(&snapshot.join("clicks-r0-s2/data.0"), Fault::At(last as usize + 168 + 8));
    let to = dir.root().with_file_name("new");
    assert_reports(dir.run(&["restore", "monday", "--to", to.to_str().expect("UTF-8")]), "no records are lost");
}

#[test]
fn an_interrupted_manifest_growth_is_not_reported_as_truncation() {
    let dir = StoreDir::filled("clicks", 1);
    let copy = fs::File::options().write(true).open(dir.root().join("manifest/a")).expect("open");
    let length = copy.metadata().expect("metadata").len();
    copy.set_len(2 * length).expect("extend");
    dir.json(&["verify"]);
    copy.set_len(length - 4096).expect("truncate");
    assert!(dir.run(&["verify"]).out.contains("manifest/a is truncated"));
}
