//! Acknowledged appends to a copied store survive a power cut.
//!
//! Copying keeps the contents of files but not their extents. A write to a hole, an unwritten extent or a shared extent
//! changes file metadata, which a device flush alone does not make durable.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use strandline::{Config, Log, Store};
use strandline_testkit::child::{child_at, root_of_child};
use strandline_testkit::mounted::{EXT4_NO_JOURNAL, Mounted};
use strandline_tests::real::{bytes_of, eventually, log_of, one, open, small, temp_dir, topic, values};

/// Shell commands that copy the store `$1` to `$2`.
const SPARSE: &str = r#"cp -a --sparse=always "$1" "$2""#;
const DIG_HOLES: &str = r#"cp -a "$1" "$2" && find "$2" -type f -size +64k | xargs -n1 fallocate --dig-holes"#;
/// Allocates the holes again, so the block count of each file looks complete.
const UNWRITTEN: &str =
    r#"cp -a --sparse=always "$1" "$2" && find "$2" -type f -size +64k -printf '%s %p\n' | xargs -n2 fallocate -l"#;
/// The only copy that is still in the page cache when the store opens.
const UNSYNCED: &str = r#"cp -a "$1" "$2""#;
const REFLINK: &str = r#"cp -a --sparse=never "$1" "$2.original" && cp -a --reflink=always "$2.original" "$2""#;

/// Tells the child which group of logs to append to.
const GROUP: &str = "STRANDLINE_TEST_LOGS";
/// Records appended to each log of the copy.
const RECORDS: u64 = 12;

/// Logs whose appends all go to one kind of copied file. Each group gets its own power cut, because a sync for one
/// group could hide a missing sync for another.
#[derive(Clone, Copy)]
struct Group {
    name: &'static str,
    logs: usize,
    /// Records in each log before the copy.
    existing: u64,
}

const ACTIVE: Group = Group { name: "active", logs: 40, existing: 1 };
/// Full enough to have their next segment preallocated.
const PREPARED: Group = Group { name: "prepared", logs: 8, existing: 30 };
/// Created after the copy, from the pool of spare files.
const SPARE: Group = Group { name: "spare", logs: 8, existing: 0 };

impl Group {
    fn open(self, store: &Store) -> Vec<Log> {
        (0..self.logs).map(|log| log_of(store, format!("{}{log}", self.name))).collect()
    }
}

fn config(root: &Path) -> Config {
    // Writing the durable marker of an idle log could sync a file between the acknowledgement and the power cut.
    Config { idle_mark_after: Duration::from_secs(30), ..small(root) }
}

fn value(log: usize, offset: u64) -> Vec<u8> {
    bytes_of(log as u64 * 1000 + offset, 3000)
}

/// Appends to all logs at once, so that they share flushes.
fn append_rounds(logs: &[Log], rounds: u64) {
    for _ in 0..rounds {
        let batches: Vec<_> = logs.iter().enumerate().map(|(at, log)| one(log, &value(at, log.latest().0))).collect();
        let pending: Vec<_> = logs.iter().zip(batches).map(|(log, batch)| log.append(batch).expect("queued")).collect();
        for append in pending {
            append.wait().expect("durable");
        }
    }
}

/// Counts the regular files below `root` whose path matches a `find` pattern and that have the size of a segment.
fn segment_files(root: &Path, pattern: &str) -> usize {
    let found = Command::new("find").arg(root).args(["-type", "f", "-size", "128k", "-path", pattern]).output();
    String::from_utf8_lossy(&found.expect("find runs").stdout).lines().count()
}

fn write_original(root: &Path) {
    let store = open(config(root));
    append_rounds(&ACTIVE.open(&store), ACTIVE.existing);
    append_rounds(&PREPARED.open(&store), PREPARED.existing);
    eventually("next segments are prepared", || segment_files(root, "*/prepared*") == 2 * PREPARED.logs);
    // Only segments that were filled and sealed are recycled.
    let deleted = Group { name: "deleted", ..SPARE }.open(&store);
    append_rounds(&deleted, 45);
    for log in &deleted {
        log.seal().wait().expect("sealed");
    }
    (0..SPARE.logs).for_each(|log| store.delete_topic(&topic(format!("deleted{log}"))).expect("deleted"));
    eventually("deleted segments are recycled", || segment_files(root, "*/spare/*") >= SPARE.logs);
    store.close().expect("closed");
}

#[test]
fn child_appends_and_exits_without_closing() {
    let Some(root) = root_of_child() else { return };
    let name = std::env::var(GROUP).expect("set by the parent");
    let group = [ACTIVE, PREPARED, SPARE].into_iter().find(|group| group.name == name).expect("a known group");
    let store = open(config(&root));
    let logs = group.open(&store);
    if group.name == PREPARED.name {
        for log in &logs {
            log.seal().wait().expect("sealed");
        }
    }
    append_rounds(&logs, RECORDS);
    std::process::exit(0);
}

fn check_copies(megabytes: u64, mkfs: &[&str], options: &str, copies: &[&str]) {
    let original = temp_dir();
    write_original(original.path());
    let mut losses = Vec::new();
    let everywhere = [(SPARSE, PREPARED), (SPARSE, SPARE), (UNSYNCED, ACTIVE)];
    for (copy, group) in copies.iter().map(|&copy| (copy, ACTIVE)).chain(everywhere) {
        let Some(mut image) = Mounted::new(megabytes, mkfs, &[], options) else { return };
        let copied = Command::new("sh").args(["-c", copy, "sh"]).arg(original.path()).arg(image.root()).status();
        assert!(copied.expect("sh runs").success(), "{copy}");
        if copy != UNSYNCED {
            image.remount(options);
        }
        let child = "copied::child_appends_and_exits_without_closing";
        let status = child_at(child, &image.root(), false, |child| child.env(GROUP, group.name));
        assert!(status.expect("the child ran").success());

        let Some(rebooted) = image.after_power_cut(options) else { return };
        let store =
            Store::open(config(&rebooted.root())).unwrap_or_else(|error| panic!("{copy}: {error}; {losses:#?}"));
        assert_eq!(store.report().damaged, [""; 0], "{} files, {copy}; {losses:#?}", group.name);
        let mut lost = 0;
        for (at, log) in group.open(&store).iter().enumerate() {
            let expected: Vec<_> = (0..group.existing + RECORDS).map(|offset| value(at, offset)).collect();
            let found = values(log);
            assert!(expected.starts_with(&found), "{} has wrong records after {copy}", log.id());
            lost += expected.len() - found.len();
        }
        if lost > 0 {
            losses.push(format!("{lost} acknowledged records lost in {} files after {copy}", group.name));
        }
        store.close().expect("closed");
    }
    assert!(losses.is_empty(), "{}", losses.join("\n"));
}

#[test]
fn appends_survive_a_power_cut_on_ext4_without_a_journal() {
    check_copies(64, &EXT4_NO_JOURNAL, "defaults", &[SPARSE, DIG_HOLES, UNWRITTEN]);
}

#[test]
fn appends_survive_a_power_cut_on_ext4() {
    check_copies(64, &["mkfs.ext4", "-q", "-F", "-b", "4096"], "defaults", &[SPARSE, DIG_HOLES, UNWRITTEN]);
}

#[test]
fn appends_survive_a_power_cut_on_xfs() {
    check_copies(320, &["mkfs.xfs", "-q", "-f"], "nouuid", &[SPARSE, DIG_HOLES, UNWRITTEN, REFLINK]);
}
