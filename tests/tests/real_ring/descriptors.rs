//! Many logs under a low limit on open files. The limit is per process, so each test runs in a child, which drops root
//! privileges.

use rustix::fd::OwnedFd;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use strandline::{AppendError, Config, Log, Offset, OpenError, ReadError, Store, SyncMode};
use strandline_embed::DriveStatus;
use strandline_testkit::child::child_with;
use strandline_tests::real::{append, eventually, log_of, one, small, values};

/// Returns the store's root in the child. The parent reruns the test in a child.
fn child_root(test: &str) -> Option<PathBuf> {
    child_with(&format!("descriptors::{test}"), true, |child| child)
}

/// Sets the soft `RLIMIT_NOFILE`.
fn limit(files: u64) {
    let hard = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: Some(files), maximum: hard }).expect("lowered");
}

/// How many files this process has open.
fn open_now() -> usize {
    // Exclude the descriptor of the listing itself.
    std::fs::read_dir("/proc/self/fd").map_or(0, |listed| listed.count() - 1)
}

/// Segments of 64 KiB, so that many logs take little space.
fn config(root: &Path) -> Config {
    Config {
        segment_bytes: 64 << 10,
        batch_bytes_max: 4 << 10,
        commit_bytes_max: 16 << 10,
        logs_max: 1_000,
        manifest_bytes: 4 << 20,
        spare_bytes_max: 0,
        ..small(root)
    }
}

/// Journalled appends and their reads need no descriptor until they are written back.
fn early_write_back(root: &Path) -> Config {
    Config { idle_clean_after: Duration::from_millis(200), ..config(root) }
}

fn value(log: usize, round: usize) -> Vec<u8> {
    format!("value {round} of log {log}").into_bytes()
}

fn logs(store: &Store, count: usize) -> Vec<Log> {
    (0..count).map(|number| log_of(store, format!("t{number}"))).collect()
}

/// Appends one record to each log concurrently, in an order that depends on the round.
fn append_to_all(logs: &[Log], round: usize) {
    let order = (0..logs.len()).map(|index| (index * 211 + round * 97) % logs.len());
    let appends: Vec<_> = order
        .map(|index| (index, logs[index].append(one(&logs[index], &value(index, round))).expect("capacity")))
        .collect();
    for (index, pending) in appends {
        let receipt = pending.wait().unwrap_or_else(|error| panic!("log {index}: {error}"));
        assert_eq!(receipt.first, Offset(round as u64), "log {index}");
    }
}

fn check_all(logs: &[Log], rounds: usize) {
    for (index, log) in logs.iter().enumerate() {
        let wanted: Vec<_> = (0..rounds).map(|round| value(index, round)).collect();
        assert!(values(log) == wanted, "log {index} holds {} of {rounds}", values(log).len());
    }
}

/// Sets the flag when dropped.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn sc_04_five_hundred_logs_are_written_and_read_where_128_files_may_be_open() {
    let test = "sc_04_five_hundred_logs_are_written_and_read_where_128_files_may_be_open";
    let Some(root) = child_root(test) else { return };
    const LOGS: usize = 500;
    limit(128);
    let before = open_now();
    let (peak, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                peak.fetch_max(open_now(), Ordering::Relaxed);
                std::thread::sleep(Duration::from_micros(200));
            }
        });
        // Stop the counting thread on a panic too, since the scope joins it.
        let _guard = SetOnDrop(&done);
        for (round, sync) in [SyncMode::Auto, SyncMode::Auto, SyncMode::Dsync, SyncMode::Dsync].into_iter().enumerate()
        {
            let store = Store::open(Config { sync, ..config(&root) }).expect("an open store");
            let (limit, budget) = (store.report().open_files_limit, store.report().descriptors_max);
            assert_eq!((limit, budget), (Some(128), Some(58)));
            let logs = logs(&store, LOGS);
            check_all(&logs, round);
            append_to_all(&logs, round);
            check_all(&logs, round + 1);
            let counters = store.counters();
            assert!(counters.descriptors <= counters.descriptors_max, "{counters:?}");
            // Journalled logs close their files without being evicted.
            assert!(sync == SyncMode::Auto || counters.heads_let_go > 400, "{counters:?}");
            assert_eq!(counters.descriptors_refused, 0, "it stays within what it may have");
            assert!(store.report().damaged.is_empty(), "{:?}", store.report());
            if round % 2 == 0 { store.close().expect("a clean close") } else { drop(store) }
        }
    });
    // A quarter of the limit is reserved for the application.
    let peak = peak.load(Ordering::Relaxed);
    println!("at most {peak} files were open, {before} of them before");
    assert!(peak <= 96 + before, "{peak}");
}

/// Opens files until there is no descriptor left.
fn exhaust_descriptors() -> Vec<OwnedFd> {
    let mut taken = Vec::new();
    while let Ok(file) = std::fs::File::open("/dev/null") {
        taken.push(file.into());
    }
    taken
}

#[test]
fn descriptor_exhaustion_by_the_application_is_reported_and_the_store_recovers() {
    let test = "descriptor_exhaustion_by_the_application_is_reported_and_the_store_recovers";
    let Some(root) = child_root(test) else { return };
    limit(128);
    for sync in [SyncMode::Auto, SyncMode::Dsync] {
        compete_for_descriptors(&root.join(format!("{sync:?}")), sync);
    }
}

fn compete_for_descriptors(root: &Path, sync: SyncMode) {
    const LOGS: usize = 120;
    let store = Store::open(Config { sync, ..early_write_back(root) }).expect("an open store");
    let logs = logs(&store, LOGS);
    append_to_all(&logs, 0);
    let taken = exhaust_descriptors();
    // The store closes some of its own files and continues.
    append(&logs[0], &value(0, 1));
    drop(taken);
    let mut rounds = vec![1; LOGS];
    rounds[0] = 2;
    // This evicts the files of the first logs.
    for (index, log) in logs.iter().enumerate().skip(20) {
        append(log, &value(index, 1));
        rounds[index] += 1;
    }
    // A competing thread takes every freed descriptor, so some requests are rejected, but no log may fail. It only wins
    // the race between a close and the next open.
    let (stop, mut refused, began) = (AtomicBool::new(false), 0, Instant::now());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut taken = Vec::new();
            while !stop.load(Ordering::Relaxed) {
                taken.extend(exhaust_descriptors());
                std::thread::yield_now();
            }
        });
        let _guard = SetOnDrop(&stop);
        std::thread::sleep(Duration::from_millis(50));
        for (attempts, (index, log)) in logs.iter().enumerate().cycle().enumerate() {
            if attempts >= 12 && refused > 0 || began.elapsed() > Duration::from_secs(60) {
                break;
            }
            match log.append(one(log, &value(index, rounds[index]))).expect("capacity").wait() {
                Ok(_) => rounds[index] += 1,
                Err(error @ AppendError::TooManyOpen { .. }) => {
                    let message = error.to_string();
                    assert!(message.contains("RLIMIT_NOFILE") && message.contains("descriptors_max"), "{message}");
                    refused += 1;
                }
                Err(error) => panic!("log {index}: {error}"),
            }
            match log.read(Offset(0), 4_096).wait() {
                Ok(_) => {}
                Err(ReadError::TooManyOpen { .. }) => refused += 1,
                Err(error) => panic!("log {index}: {error}"),
            }
        }
    });
    println!("{refused} were refused; {:?}", store.counters());
    assert!(refused > 0 && store.counters().descriptors_refused > 0);
    for (index, log) in logs.iter().enumerate() {
        append(log, &value(index, rounds[index]));
        rounds[index] += 1;
    }
    store.close().expect("a clean close");
    let store = Store::open(config(root)).expect("an open store");
    for (index, log) in self::logs(&store, LOGS).iter().enumerate() {
        assert_eq!(values(log).len(), rounds[index], "log {index}");
    }
}

#[test]
fn a_reservation_survives_a_reopen_and_ends_with_a_close_or_a_failed_open() {
    let Some(root) = child_root("a_reservation_survives_a_reopen_and_ends_with_a_close_or_a_failed_open") else {
        return;
    };
    limit(1_024);
    std::fs::create_dir_all(&root).expect("a directory");
    let budget_of_another = || {
        let other = Store::open(config(&root.join("other"))).expect("a store");
        other.config().descriptors_max.expect("a budget")
    };
    let alone = budget_of_another();
    let store = Store::open(config(&root.join("store"))).expect("a store");
    Store::open(Config { lock_wait: Duration::ZERO, ..config(&root.join("store")) }).expect_err("the root is locked");
    assert!(budget_of_another() < alone);
    store.reopen().expect("reopened");
    assert!(budget_of_another() < alone);
    store.close().expect("closed");
    assert_eq!(budget_of_another(), alone);

    let removed_drive = Store::open(config(&root.join("removed"))).expect("a store");
    removed_drive.release();
    removed_drive.close_handles();
    assert_eq!(budget_of_another(), alone);
}

#[test]
fn write_back_without_descriptors_fails_no_log() {
    let Some(root) = child_root("write_back_without_descriptors_fails_no_log") else { return };
    limit(128);
    let store = Store::open(early_write_back(&root)).expect("an open store");
    let logs = logs(&store, 120);
    let mut rounds = 0;
    // Write-back may finish before the limit falls.
    while rounds == 0 || store.counters().descriptors_refused == 0 {
        assert!(rounds < 20, "write-back is never refused a descriptor");
        append_to_all(&logs, rounds);
        rounds += 1;
        limit(0);
        // An open is retried for about 130 ms before it fails.
        std::thread::sleep(Duration::from_millis(700));
        limit(128);
    }
    append_to_all(&logs, rounds);
    store.close().expect("a clean close");
    check_all(&self::logs(&Store::open(config(&root)).expect("an open store"), 120), rounds + 1);
}

/// The failed log pins the journal, so the others must reopen their files to write their durable markers.
#[test]
fn store_closes_after_a_seal_got_no_descriptor() {
    let Some(root) = child_root("store_closes_after_a_seal_got_no_descriptor") else { return };
    limit(128);
    let store =
        Store::open(Config { idle_mark_after: Duration::from_millis(1), ..config(&root) }).expect("an open store");
    let logs = logs(&store, 120);
    append_to_all(&logs, 0);
    limit(0);
    let error = logs.iter().find_map(|log| log.seal().wait().err()).expect("most files are closed");
    assert!(error.to_string().contains("RLIMIT_NOFILE"), "{error}");
    std::thread::sleep(Duration::from_millis(300)); // The rescue file cannot be created either.
    limit(128);
    let closing = std::thread::spawn(move || drop(store));
    eventually("the store is closed", || closing.is_finished());
    check_all(&self::logs(&Store::open(config(&root)).expect("an open store"), 120), 1);
}

#[test]
fn sc_04_too_low_a_limit_is_rejected_and_the_reported_minimum_works() {
    let test = "sc_04_too_low_a_limit_is_rejected_and_the_reported_minimum_works";
    let Some(root) = child_root(test) else { return };
    limit(40);
    let error = Store::open(config(&root)).expect_err("too few");
    println!("{error}");
    let OpenError::TooFewDescriptors { limit: 40, least } = error else { panic!("{error}") };
    assert!(error.to_string().contains("RLIMIT_NOFILE"), "{error}");
    limit(least);
    for round in 0..2 {
        let store = Store::open(config(&root)).expect("the reported minimum works");
        let logs = logs(&store, 20);
        append_to_all(&logs, round);
        check_all(&logs, round + 1);
        assert_eq!(store.counters().descriptors_refused, 0);
        store.close().expect("a clean close");
    }
}

#[test]
fn sc_04_idle_logs_have_no_file_open() {
    let test = "sc_04_idle_logs_have_no_file_open";
    let Some(root) = child_root(test) else { return };
    // On a slow machine, files close before they are counted.
    let attempt = |idle_ms: u64| {
        let idle_close_after = Some(Duration::from_millis(idle_ms));
        let store = Store::open(Config { idle_close_after, ..config(&root) }).expect("an open store");
        let none = open_now();
        let logs = logs(&store, 100);
        append_to_all(&logs, 0);
        if open_now() >= none + 90 {
            return Some((store, logs, none));
        }
        store.close().expect("a clean close");
        std::fs::remove_dir_all(&root).expect("removed");
        None
    };
    let (_store, logs, none) =
        [300, 2_000, 10_000].into_iter().find_map(attempt).expect("each has its active segment open");
    eventually("idle logs close their files", || open_now() <= none + 2);
    check_all(&logs, 1);
    append_to_all(&logs, 1);
    check_all(&logs, 2);
}

#[test]
fn a_shortage_fails_a_snapshot_as_a_whole_and_leaves_the_drives_online() {
    let Some(root) = child_root("a_shortage_fails_a_snapshot_as_a_whole_and_leaves_the_drives_online") else { return };
    limit(512);
    let builder = strandline_embed::Strandline::builder(root.join("a")).drive(root.join("b"));
    let builder = builder.configure(|own| *own = Config { shards: 1, reserve_bytes: 0, ..config(&own.root) });
    let node = builder.options(|options| options.journal_bytes(1 << 20)).open().expect("opened");
    let logs = node.create_topic("t", 400, &Default::default()).expect("created");
    let append_to_each = || logs.iter().for_each(|log| eventually("it is stored", || log.append("v").is_ok()));
    append_to_each();
    let take = |store: &Store, _: &_| {
        let draft = store.begin_snapshot("short").expect("begun");
        (0..2).for_each(|_| append_to_each());
        limit(0);
        let updated = store.update_snapshot(draft, &|_| true);
        // The drives are checked four times a second.
        std::thread::sleep(Duration::from_secs(1));
        let offline = node.drives().expect("open").into_iter().filter(|drive| drive.status == DriveStatus::Offline);
        limit(512);
        assert_eq!(offline.count(), 0);
        updated
    };
    let error = node.with(take).expect("open").expect_err("it leaves no log out");
    assert!(error.to_string().contains("RLIMIT_NOFILE"), "{error}");
    append_to_each();
    let is_whole = |name: &str| {
        node.node().expect("open").snapshot(name, "test").is_ok_and(|taken| taken.done.left_out.is_empty())
    };
    let mut attempts = 0..;
    eventually("a later snapshot is whole", || is_whole(&format!("later{}", attempts.next().unwrap_or_default())));
}
