//! Journalled appends and their replay, on both backends and under a memory limit.

use std::path::Path;
use strandline::{Config, Log, Store, WriteRoute};
use strandline_disk::host::BACKEND_VARIABLE;
use strandline_testkit::child::{child_at, root_of_child};
use strandline_testkit::control_group::{self, ControlGroup, Limit};
use strandline_tests::real::{append, bytes_of, log_of, one, open, temp_dir, values};

/// Tells the children how many logs to use.
const LOGS: &str = "STRANDLINE_TEST_LOGS";
const RECORDS: usize = 40;

fn logs(store: &Store) -> Vec<Log> {
    if let Ok(backend) = std::env::var(BACKEND_VARIABLE) {
        assert!(backend == "auto" || backend == store.capabilities().backend);
    }
    let count: usize = std::env::var(LOGS).expect("set by the parent").parse().expect("a number");
    (0..count).map(|log| log_of(store, format!("t{log}"))).collect()
}

fn value(log: usize, offset: usize) -> Vec<u8> {
    bytes_of((log * RECORDS + offset) as u64, 16).repeat(1_000)
}

fn assert_records(logs: &[Log], count: usize) {
    for (at, log) in logs.iter().enumerate() {
        assert!(values(log).into_iter().eq((0..count).map(|offset| value(at, offset))), "log {at}");
    }
}

#[test]
fn child_appends_and_exits() {
    let Some(root) = root_of_child() else { return };
    // Large enough that nothing is written back.
    let options = Config::new(&root).write_back_bytes(512 << 20).journal_bytes(128 << 20);
    let store = Store::open(options.write_route(WriteRoute::Journal));
    let store = store.expect("an open store");
    let logs = logs(&store);
    for offset in 0..RECORDS {
        // Not after the last round: on a slow machine, write-back would come due during the reads.
        if offset == RECORDS - 1 {
            assert_records(&logs, offset);
        }
        let appends: Vec<_> =
            logs.iter().enumerate().map(|(at, log)| log.append(one(log, &value(at, offset)))).collect();
        for append in appends {
            append.expect("queued").wait().expect("durable");
        }
    }
    std::process::exit(0);
}

#[test]
fn child_replays() {
    let Some(root) = root_of_child() else { return };
    let store = open(Config::new(&root));
    assert_eq!(store.report().damaged, [""; 0]);
    let logs = logs(&store);
    assert_records(&logs, RECORDS);
    append(&logs[0], b"written back by the close");
    store.close().expect("a clean close");
    assert!(first_segment_contains(&root, b"written back by the close"));
}

#[test]
fn child_replays_in_a_control_group() {
    if root_of_child().is_some() {
        control_group::enter();
        child_replays();
    }
}

fn first_segment_contains(root: &Path, bytes: &[u8]) -> bool {
    std::fs::read(root.join("t0-r0-s0/data.0")).expect("a segment").windows(bytes.len()).any(|found| found == bytes)
}

/// Leaves a store whose latest records are only in its journal.
fn append_and_exit(root: &Path, environment: &[(&str, &str)]) {
    let status = child_at("journal::child_appends_and_exits", root, false, |child| child.envs(environment.to_vec()));
    assert!(status.expect("the child ran").success());
    assert!(!first_segment_contains(root, &value(0, RECORDS - 1)), "there is nothing to replay");
}

#[test]
fn either_backend_replays_the_journal_of_either() {
    for (writer, reader) in [("posix", "posix"), ("posix", "uring"), ("uring", "posix")] {
        if writer != reader && !strandline_testkit::has_io_uring() {
            return;
        }
        let dir = temp_dir();
        append_and_exit(dir.path(), &[(LOGS, "3"), (BACKEND_VARIABLE, writer)]);
        let status = child_at("journal::child_replays", dir.path(), false, |child| {
            child.env(LOGS, "3").env(BACKEND_VARIABLE, reader)
        });
        assert!(status.expect("the child ran").success(), "written on {writer}, replayed on {reader}");
    }
}

#[test]
fn journal_larger_than_the_memory_limit_is_replayed() {
    let Some(group) = ControlGroup::for_child(Limit::Memory(48 << 20)) else { return };
    let dir = temp_dir();
    append_and_exit(dir.path(), &[(LOGS, "100")]);
    let test = "journal::child_replays_in_a_control_group";
    let status = child_at(test, dir.path(), false, |child| group.pass_to(child).env(LOGS, "100"));
    assert!(status.expect("the child ran").success(), "{status:?}");
}
