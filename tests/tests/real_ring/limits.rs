//! Process limits on file size and cgroup memory. Each test runs in its own process.

use crate::lifecycle::{attempt, with_timeout, within};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, setrlimit};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use strandline::{
    AppendError, Codec, Config, DirectIo, Log, LogOptions, Offset, OpenError, RangeNumber, Record, Store,
};
use strandline_disk::host::SetupError;
use strandline_testkit::child::{become_nobody, child_at, child_with, ignore_file_size_signal, root_of_child};
use strandline_testkit::control_group::{self, ControlGroup, Limit};
use strandline_tests::real::{append, bytes_of, log_of, open, read_from, small, temp_dir, topic, values};

/// Sets the soft `RLIMIT_FSIZE`, which can be raised again.
fn limit_files(bytes: Option<u64>) {
    setrlimit(Resource::Fsize, Rlimit { current: bytes, maximum: None }).expect("set");
}

#[test]
fn files_above_the_size_limit_fail_the_open_with_details_and_without_a_signal() {
    let test = "limits::files_above_the_size_limit_fail_the_open_with_details_and_without_a_signal";
    let Some(root) = child_with(test, true, |child| child) else { return };
    ignore_file_size_signal(false);
    let config = Config { manifest_bytes: 64 << 10, audit_bytes: 64 << 10, reserve_bytes: 0, ..small(&root) };
    let refused = |config: &Config| match Store::open(config.clone()) {
        Err(OpenError::Setup(why)) => why,
        other => panic!("{other:?}"),
    };
    for limit_bytes in [0, 8 << 10, (128 << 10) - 1] {
        limit_files(Some(limit_bytes));
        let why = refused(&config);
        println!("{why}");
        assert_eq!(*why, SetupError::FileSizeLimit { what: "segment_bytes", needed_bytes: 128 << 10, limit_bytes });
        assert!(why.to_string().contains("LimitFSIZE="), "{why}");
        assert_eq!(std::fs::read_dir(&root).expect("there").count(), 0, "nothing was changed");
    }
    limit_files(Some(128 << 10));
    let why = refused(&Config { manifest_bytes: 256 << 10, ..config.clone() });
    let wanted = SetupError::FileSizeLimit { what: "manifest_bytes", needed_bytes: 256 << 10, limit_bytes: 128 << 10 };
    assert_eq!(*why, wanted);
    // Every file of the store fits exactly at the limit.
    with_timeout(move || {
        let store = open(config);
        let log = log_of(&store, "fits");
        let wanted: Vec<Vec<u8>> = (0..40).map(|number| bytes_of(number, 10_000)).collect();
        for value in &wanted {
            append(&log, value);
        }
        log.seal().wait().expect("sealed");
        assert!(store.counters().rolls >= 3 && values(&log) == wanted, "{:?}", store.counters());
        store.close().expect("a clean close");
    });
}

/// A log may override the segment size, which the check at open cannot foresee.
#[test]
fn a_log_with_segments_above_the_size_limit_fails_alone_and_resumes_when_it_is_raised() {
    let test = "limits::a_log_with_segments_above_the_size_limit_fails_alone_and_resumes_when_it_is_raised";
    let Some(root) = child_with(test, true, |child| child) else { return };
    ignore_file_size_signal(false);
    limit_files(Some(1 << 20));
    with_timeout(move || {
        let store = open(Config { audit_bytes: 64 << 10, reserve_bytes: 0, ..small(&root) });
        let options = LogOptions { segment_bytes: Some(2 << 20), ..LogOptions::default() };
        let large = store.log_with(&topic("large"), RangeNumber::default(), options).expect("a log");
        // The file grows with its data until it would pass the limit.
        let value = bytes_of(0, 30_000);
        let kept = (0..40).take_while(|_| attempt(&large, &value).is_ok()).count();
        for _ in 0..3 {
            let refused = attempt(&large, &value).expect_err("past the limit");
            println!("{refused}");
            let AppendError::Prepare { source, .. } = &refused else { panic!("{refused}") };
            assert_eq!((source.errno, source.path.starts_with("large-")), (Errno::FBIG, true), "{refused}");
            assert!(refused.to_string().contains("raise the limit on the size of files"), "{refused}");
        }
        let log = log_of(&store, "other");
        for number in 0..30 {
            append(&log, &bytes_of(number, 10_000));
        }
        assert_eq!(values(&log).len(), 30);
        limit_files(Some(2 << 20));
        assert!(within(30, || attempt(&large, &value).is_ok()), "{:?}", attempt(&large, &value));
        assert!(values(&large) == vec![value; kept + 1]);
        store.close().expect("a clean close");
    });
}

/// Covers writes to existing segments in a process that ignores SIGXFSZ, as an application may.
#[test]
fn a_size_limit_lowered_under_an_open_segment_fails_appends_until_it_is_raised() {
    let test = "limits::a_size_limit_lowered_under_an_open_segment_fails_appends_until_it_is_raised";
    let Some(root) = child_with(test, true, |child| child) else { return };
    ignore_file_size_signal(true);
    with_timeout(move || {
        let store = strandline::Store::open(small(&root).journal_bytes(4 << 20)).expect("a store");
        let (log, other) = (log_of(&store, "log"), log_of(&store, "other"));
        append(&other, b"v");
        let mut kept: Vec<Vec<u8>> = (0..8).map(|number| bytes_of(number, 10_000)).collect();
        for value in &kept {
            append(&log, value);
        }
        limit_files(Some(64 << 10));
        let refused = first_refusal(&log);
        println!("{refused}");
        let AppendError::Failed { failure, .. } = &refused else { panic!("{refused}") };
        assert_eq!(failure.source.errno, Errno::FBIG, "{refused}");
        assert!(refused.to_string().contains("raise the limit on the size of files"), "{refused}");
        assert!(refused.to_string().contains("resume when space is freed"), "{refused}");
        assert!(values(&log).starts_with(&kept), "reads go on");
        append(&other, b"where the file still may be written, it is");
        limit_files(None);
        assert!(within(30, || attempt(&log, b"raised").is_ok()), "{:?}", attempt(&log, b"raised"));
        let found = values(&log);
        assert!(found.starts_with(&kept) && found.last().is_some_and(|last| last == b"raised"));
        kept = found;
        store.close().expect("a clean close");
        assert!(values(&log_of(&open(small(&root)), "log")) == kept);
    });
}

/// Appends until one is refused. A few can still go to a file that is written below the limit.
fn first_refusal(log: &Log) -> AppendError {
    (8..24).find_map(|number| attempt(log, &bytes_of(number, 10_000)).err()).expect("past the limit")
}

/// Lowers the limit under an open segment without ignoring SIGXFSZ.
#[test]
fn child_that_dies_of_the_limit() {
    let Some(root) = root_of_child() else { return };
    ignore_file_size_signal(false);
    let store = open(small(&root));
    let log = log_of(&store, "log");
    for number in 0..8 {
        append(&log, &bytes_of(number, 10_000));
    }
    limit_files(Some(64 << 10));
    let refused = first_refusal(&log);
    // No signal is delivered if the kernel performs the write in a worker thread.
    println!("it lives: {refused}");
    std::process::exit(7);
}

#[test]
fn a_process_killed_by_sigxfsz_keeps_its_acknowledged_records() {
    let dir = temp_dir();
    let root = dir.path().join("store");
    std::fs::create_dir(&root).expect("made");
    let Some(status) = child_at("limits::child_that_dies_of_the_limit", &root, false, |child| child) else { return };
    println!("{status}");
    assert!(status.signal() == Some(libc::SIGXFSZ) || status.code() == Some(7), "{status}");
    let store = open(small(&root));
    let log = log_of(&store, "log");
    assert!(values(&log).starts_with(&(0..8).map(|number| bytes_of(number, 10_000)).collect::<Vec<_>>()));
    append(&log, b"goes on");
}

#[test]
fn ur_01_a_store_works_under_any_memlock_limit_and_reports_what_it_lacks() {
    let test = "limits::ur_01_a_store_works_under_any_memlock_limit_and_reports_what_it_lacks";
    let Some(root) = child_with(test, true, |child| child) else { return };
    for (incarnation, limit_bytes) in [8 << 20, 64 << 10, 4096].into_iter().enumerate() {
        let limit_bytes = rustix::process::getrlimit(Resource::Memlock).maximum.unwrap_or(u64::MAX).min(limit_bytes);
        setrlimit(Resource::Memlock, Rlimit { current: Some(limit_bytes), maximum: Some(limit_bytes) }).expect("set");
        let config = Config { arena_bytes: 16 << 20, ..small(&root) };
        with_timeout(move || {
            let store = open(config);
            let (found, log) = (store.capabilities(), log_of(&store, "log"));
            println!("{limit_bytes}: {:?} {:?}", found.ring, found.warnings);
            assert_eq!(found.limits.memlock_bytes, Some(limit_bytes));
            if found.backend == "uring" {
                assert!(!found.ring.buffers_registered || found.ring.arena_bytes <= limit_bytes, "{:?}", found.ring);
                let reported =
                    found.ring.reasons.iter().any(|why| why.contains(&format!("limited to {limit_bytes} bytes")));
                assert!(reported && !found.warnings.is_empty(), "{found:?}");
            }
            append(&log, &bytes_of(incarnation as u64, 20_000));
            assert_eq!(values(&log).len(), incarnation + 1);
            store.close().expect("a clean close");
        });
    }
}

#[test]
fn a_memory_limit_below_what_the_configuration_needs_refuses_the_open() {
    let test = "limits::a_memory_limit_below_what_the_configuration_needs_refuses_the_open";
    let limit_bytes = 40 << 20;
    let Some(group) = ControlGroup::for_child(Limit::Memory(limit_bytes)) else { return };
    let Some(root) = child_with(test, false, |child| group.pass_to(child)) else { return };
    control_group::enter();
    become_nobody(&root);
    let refused = Store::open(small(&root)).expect_err("too little");
    println!("{refused}");
    let OpenError::MemoryLimit { needed_bytes: 50_331_648, limit_bytes: found } = refused else { panic!("{refused}") };
    assert_eq!(found, limit_bytes);
    assert_eq!(std::fs::read_dir(&root).expect("there").count(), 0, "nothing was changed");
}

/// At the minimum accepted limit and slightly above it, a store that uses its whole budget is not OOM-killed.
#[test]
fn at_a_memory_limit_that_was_accepted_a_store_under_load_is_not_killed() {
    let test = "limits::at_a_memory_limit_that_was_accepted_a_store_under_load_is_not_killed";
    for (limit_bytes, direct) in [(48 << 20, DirectIo::Auto), (64 << 20, DirectIo::Off)] {
        let Some(group) = ControlGroup::for_child(Limit::Memory(limit_bytes)) else { return };
        let child = child_with(test, false, |child| group.pass_to(child).env(DIRECT, format!("{direct:?}")));
        let Some(root) = child else { continue };
        control_group::enter();
        become_nobody(&root);
        let direct =
            if std::env::var_os(DIRECT).is_some_and(|value| value == "Off") { DirectIo::Off } else { DirectIo::Auto };
        return with_timeout(move || run_load(&Config { direct, ..low_memory_config(&root) }));
    }
}

/// With glibc's default of a heap per thread, each producer keeps the memory of its burst, and the process is killed.
#[test]
fn with_one_malloc_arena_a_memory_limit_holds_for_many_producer_threads() {
    let test = "limits::with_one_malloc_arena_a_memory_limit_holds_for_many_producer_threads";
    let Some(group) = ControlGroup::for_child(Limit::Memory(48 << 20)) else { return };
    let Some(root) = child_with(test, false, |child| group.pass_to(child).env("MALLOC_ARENA_MAX", "1")) else { return };
    control_group::enter();
    with_timeout(move || {
        let store = open(low_memory_config(&root));
        assert!(store.capabilities().warnings.iter().any(|warning| warning.contains("MALLOC_ARENA_MAX=1")));
        let (log, value) = (log_of(&store, "log"), bytes_of(1, 200_000));
        let (turn, finished) = (std::sync::Mutex::new(()), std::sync::Barrier::new(12));
        std::thread::scope(|scope| {
            for _ in 0..12 {
                scope.spawn(|| {
                    let turn = turn.lock();
                    append_burst(&log, &value, 40);
                    drop(turn);
                    finished.wait(); // A thread that exits passes its heap on.
                });
            }
        });
        assert_eq!(log.latest(), Offset(480));
        store.close().expect("a clean close");
    });
}

/// Appends `count` records with as many in flight as the store accepts.
fn append_burst(log: &Log, value: &[u8], count: usize) {
    let mut waiting = std::collections::VecDeque::new();
    let mut taken = 0;
    while taken < count {
        match log.append(strandline_tests::real::one(log, value)) {
            Ok(pending) => {
                waiting.push_back(pending);
                taken += 1;
            }
            Err(_) => match waiting.pop_front() {
                Some(pending) => {
                    pending.wait().expect("an append");
                }
                None => std::thread::yield_now(),
            },
        }
    }
    for pending in waiting {
        pending.wait().expect("an append");
    }
}

/// The configuration for tests under a memory limit.
fn low_memory_config(root: &Path) -> Config {
    Config { segment_bytes: 4 << 20, manifest_bytes: 1 << 20, ..Config::new(root) }
}

/// The number of dirty logs when the store is killed, and the batches in each.
const DIRTY: (u32, usize) = (100, 6);

/// Writes batches of 800 KB that compress to almost nothing, and exits without closing while more are in flight.
#[test]
fn child_that_exits_while_writing() {
    let Some(root) = root_of_child() else { return };
    let (store, value) = (open(low_memory_config(&root)), vec![7; 800_000]);
    let packed = |log: &Log| {
        let mut builder = log.batch();
        builder.push(&Record { value: Some(&value), ..Record::default() }).expect("fits");
        builder.build_compressed(Codec::Zstd).expect("a record")
    };
    let logs: Vec<_> = (0..DIRTY.0).map(|number| log_of(&store, format!("dirty-{number}"))).collect();
    for _ in 0..DIRTY.1 {
        let waiting: Vec<_> = logs.iter().map(|log| log.append(packed(log)).expect("queued")).collect();
        for pending in waiting {
            pending.wait().expect("an append");
        }
    }
    let _in_flight: Vec<_> = logs.iter().map(|log| log.append(packed(log))).collect();
    std::process::exit(0);
}

/// Recovers many logs concurrently within the memory limit, and decompresses their batches.
#[test]
fn child_that_recovers_in_little_memory() {
    let Some(root) = root_of_child() else { return };
    control_group::enter();
    become_nobody(&root);
    with_timeout(move || {
        let store = open(low_memory_config(&root));
        assert!(store.report().damaged.is_empty(), "{:?}", store.report());
        for number in 0..DIRTY.0 {
            let (log, mut next, mut records) = (log_of(&store, format!("dirty-{number}")), Offset(0), 0);
            loop {
                let read = log.read(next, 1 << 20).wait().expect("readable");
                if read.batches.is_empty() {
                    break;
                }
                for batch in &read.batches {
                    records += batch
                        .records()
                        .map(|record| record.expect("a record"))
                        .filter(|record| record.value.is_some_and(|value| value.len() == 800_000))
                        .count();
                }
                next = read.next;
            }
            assert!([DIRTY.1, DIRTY.1 + 1].contains(&records), "{records} in log {number}");
            append(&log, b"goes on");
        }
        store.close().expect("a clean close");
    });
}

#[test]
fn a_killed_store_is_recovered_and_read_with_the_minimum_memory() {
    let Some(group) = ControlGroup::for_child(Limit::Memory(48 << 20)) else { return };
    let dir = temp_dir();
    let root = dir.path().join("store");
    std::fs::create_dir(&root).expect("made");
    let left = child_at("limits::child_that_exits_while_writing", &root, true, |child| child);
    let Some(left) = left else { return };
    assert!(left.success(), "{left}");
    let test = "limits::child_that_recovers_in_little_memory";
    let status = child_at(test, &root, false, |child| group.pass_to(child)).expect("as before");
    assert!(status.success(), "{status}");
}

/// Passes the direct I/O mode to the child.
const DIRECT: &str = "STRANDLINE_TEST_DIRECT";

/// Runs four writers at the in-flight limit, with both catch-up and tail readers.
fn run_load(config: &Config) {
    let store = open(config.clone());
    let warned = &store.capabilities().warnings;
    println!("{warned:?} {:?}", store.capabilities().ring.arena_bytes);
    assert!(warned.iter().any(|warning| warning.contains("memory limit of the control group")), "{warned:?}");
    let logs = ["a", "b", "c", "d"].map(|name| log_of(&store, name));
    let value = bytes_of(1, 200_000);
    std::thread::scope(|scope| {
        for log in &logs {
            scope.spawn(|| append_burst(log, &value, 100));
            scope.spawn(|| {
                for from in [0, 50] {
                    let mut next = Offset(from);
                    while let Ok(read) = log.read(next, 1 << 20).wait() {
                        if read.batches.is_empty() {
                            break;
                        }
                        next = read.next;
                    }
                }
            });
        }
    });
    for log in &logs {
        assert_eq!(log.latest(), Offset(100));
        let mut next = Offset(0);
        while next < Offset(100) {
            next = log.read(next, 1 << 20).wait().expect("readable").next;
        }
    }
    assert!(!read_from(&logs[0], Offset(99)).expect("readable").is_empty());
    store.close().expect("a clean close");
}
