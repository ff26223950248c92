//! The budget for threads, and the process's limit on them. Each test runs in a child, which drops root privileges.

use futures_util::future::try_join_all;
use futures_util::{FutureExt, TryFutureExt};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::{Duration, Instant};
use strandline::pending::{block_on, block_until};
use strandline::{Backend, Config, Store};
use strandline_embed::{ErrorKind, Policy, Strandline};
use strandline_testkit::child::child_with;
use strandline_tests::real::{append, eventually, log_of, small};

fn child_root(test: &str) -> Option<PathBuf> {
    child_with(&format!("threads::{test}"), true, |child| child)
}

/// Includes the kernel's workers for io_uring.
fn threads() -> usize {
    std::fs::read_dir("/proc/self/task").expect("listed").count()
}

fn allow_threads(is_allowed: bool) {
    let maximum = getrlimit(Resource::Nproc).maximum;
    setrlimit(Resource::Nproc, Rlimit { current: if is_allowed { maximum } else { Some(1) }, maximum }).expect("set");
    assert_eq!(std::thread::Builder::new().spawn(|| ()).map(std::thread::JoinHandle::join).is_ok(), is_allowed);
}

fn three_drives(root: &Path, shards: usize, backend: Backend) -> strandline_embed::Builder {
    let builder = Strandline::builder(root.join("a")).drive(root.join("b")).drive(root.join("c"));
    let tune = move |config: &mut Config| {
        *config = Config { shards, backend, reserve_bytes: 0, manifest_bytes: 2 << 20, ..small(&config.root) };
    };
    builder.configure(tune).options(|options| options.journal_bytes(1 << 20))
}

#[test]
fn a_burst_stays_within_the_budget_and_its_threads_end() {
    let Some(root) = child_root("a_burst_stays_within_the_budget_and_its_threads_end") else { return };
    let node = three_drives(&root, 8, Backend::Posix).options(|options| options.io_threads_max(48)).open();
    let node = node.expect("opened");
    let idle = threads();
    assert!(idle < 24 + 48 + 48, "{idle} threads");
    let logs = node.create_topic("t", 600, &Policy::default()).expect("created");
    let mut peak = 0;
    std::thread::scope(|scope| {
        let burst = scope.spawn(|| block_on(try_join_all(logs.iter().map(|log| log.append_async("v")))).map(drop));
        while !burst.is_finished() {
            peak = peak.max(threads());
            std::thread::sleep(Duration::from_millis(1));
        }
        burst.join().expect("no panic").expect("stored");
    });
    assert!(peak <= 24 + 48 + 48, "{peak} threads");
    let workers = || {
        let name = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("comm")).ok();
        let names = std::fs::read_dir("/proc/self/task").expect("listed").flatten().filter_map(name);
        names.filter(|name| ["strandline-io", "strandline-fs", "strandline-sync"].contains(&name.trim())).count()
    };
    // Each drive keeps three for its shards, and two for each background thread.
    eventually("idle workers end", || workers() <= 3 * 7);
    node.close().expect("closed");
}

#[test]
fn a_node_outlasts_the_limit_on_threads_and_closes_at_it() {
    let Some(root) = child_root("a_node_outlasts_the_limit_on_threads_and_closes_at_it") else { return };
    let node = three_drives(&root, 1, Backend::Auto).open().expect("opened");
    let logs = node.create_topic("t", 3, &Policy::default()).expect("created");
    let has_problem = |code| node.problems().expect("open").iter().any(|problem| problem.code == code);
    allow_threads(false);
    eventually("the shortage is reported", || has_problem("threads"));
    for _ in 0..20 {
        logs.iter().for_each(|log| _ = log.append("v").expect("stored"));
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(!has_problem("drive_offline"));
    allow_threads(true);
    std::fs::rename(root.join("c"), root.join("away")).expect("renamed");
    eventually("a later failure is noticed", || has_problem("drive_offline"));
    std::fs::rename(root.join("away"), root.join("c")).expect("renamed");
    eventually("the drive returns", || !has_problem("drive_offline"));
    node.create_topic("later", 3, &Policy::default()).expect("created");
    allow_threads(false);
    node.close().expect("closed");
    allow_threads(true);
    let node = three_drives(&root, 1, Backend::Auto).open().expect("opened");
    (0..3).for_each(|partition| assert_eq!(node.log("t", partition).expect("opened").offsets(), 0..20));
}

#[test]
fn an_open_at_the_limit_on_threads_fails_and_changes_nothing() {
    let Some(root) = child_root("an_open_at_the_limit_on_threads_fails_and_changes_nothing") else { return };
    append(&log_of(&Store::open(small(&root)).expect("opened"), "t"), b"v");
    allow_threads(false);
    assert!(Store::open(small(&root)).is_err() && Strandline::builder(&root).open().is_err());
    assert!(block_on(Store::open_async(small(&root))).is_err());
    assert!(block_on(Strandline::builder(&root).open_async()).is_err());
    allow_threads(true);
    assert_eq!(log_of(&Store::open(small(&root)).expect("opened"), "t").latest().0, 1);
}

#[test]
fn a_sync_waits_until_the_kernel_can_start_a_worker() {
    use strandline_disk::{Disk, transfer};
    let Some(root) = child_root("a_sync_waits_until_the_kernel_can_start_a_worker") else { return };
    let disk = strandline_disk::real::RealDisk::open(&root, &Default::default()).expect("opened");
    let directory = disk.root();
    let mut sync = pin!(transfer::sync_directory(&disk, &directory));
    let mut turn = || {
        let polled = sync.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        disk.turn(strandline_disk::Wait::Until(disk.now().boot_ns + 10_000_000)).expect("a turn");
        polled
    };
    allow_threads(false);
    for number in 0.. {
        if let std::task::Poll::Ready(result) = turn() {
            return result.expect("synced");
        }
        if number == 100 {
            allow_threads(true);
        }
    }
}

/// Polls a future whenever it is woken, for 200 ms at most. Returns its output, and how often it was polled.
fn poll_briefly<F: Future + Unpin>(future: &mut F) -> (Option<F::Output>, u32) {
    let mut polls = 0;
    let counted = std::future::poll_fn(|context| {
        polls += 1;
        std::pin::Pin::new(&mut *future).poll(context)
    });
    let output = block_until(counted, Some(Instant::now() + Duration::from_millis(200)));
    (output, polls)
}

#[test]
fn async_calls_neither_spin_nor_block_at_the_limit_on_threads() {
    let Some(root) = child_root("async_calls_neither_spin_nor_block_at_the_limit_on_threads") else { return };
    let node = three_drives(&root, 1, Backend::Auto).open().expect("opened");
    let log = node.create_topic("t", 1, &Policy::default().with_backlog_max_bytes(1)).expect("created").remove(0);
    log.append("v").expect("stored");
    node.commit("g", &log, 0).expect("committed");
    let mut consumer = node.consumer("g", "t").expect("opened");
    // This makes the consumer list its partitions again.
    node.log("other", 0).expect("created");
    allow_threads(false);

    let (output, polls) = poll_briefly(&mut pin!(log.wait_for_room_async(Duration::from_secs(600))));
    assert!(output.is_none() && polls < 50, "{polls} polls");
    assert_eq!(log.wait_for_room(Duration::from_millis(50)).expect_err("full").kind(), ErrorKind::BacklogFull);
    assert_eq!(block_on(node.committed_async("g", &log)).expect("known"), Some(0));
    assert_eq!(block_on(consumer.recv_async()).expect("received").offset(), 0);

    // These need a thread.
    let mut waiting = [
        node.policy_async("t").map_ok(drop).boxed(),
        node.problems_async().map_ok(drop).boxed(),
        node.consumer_groups_async().map_ok(drop).boxed(),
        node.with_async(|_, _| ()).boxed(),
        strandline::pending::unblock(|| Ok(())).boxed(),
    ];
    let mut unfinished = Vec::new();
    for call in &mut waiting {
        let (output, polls) = poll_briefly(call);
        assert!(polls < 50, "{polls} polls");
        match output {
            // A pool's thread from before the limit has run it.
            Some(result) => result.expect("done"),
            None => unfinished.push(call),
        }
    }
    assert!(unfinished.len() >= 2);
    allow_threads(true);
    block_on(try_join_all(unfinished)).expect("done");

    allow_threads(false);
    let mut closing = node.clone().close_async().boxed();
    assert!(poll_briefly(&mut closing).0.is_none());
    allow_threads(true);
    block_on(closing).expect("closed");
}

#[test]
fn a_reopened_node_expires_segments_and_feeds_consumers_at_the_limit_on_threads() {
    let test = "a_reopened_node_expires_segments_and_feeds_consumers_at_the_limit_on_threads";
    let Some(root) = child_root(test) else { return };
    let open = || {
        let tune =
            |config: &mut Config| *config = Config { reserve_bytes: 0, spare_bytes_max: 0, ..small(&config.root) };
        Strandline::builder(&root).configure(tune).open().expect("opened")
    };
    let node = open();
    node.create_topic("t", 1, &Policy::default().with_max_bytes(256 << 10)).expect("created");
    node.close().expect("closed");
    let node = open();
    let log = node.log("t", 0).expect("opened");
    let mut consumer = node.consumer("g", "t").expect("opened");
    node.log("other", 0).expect("created");
    allow_threads(false);
    eventually("files are removed", || {
        let offset = log.append([7; 20_000]).expect("stored");
        assert_eq!(consumer.try_recv().expect("received").map(|record| record.offset()), Some(offset));
        node.with(|store, _| store.counters().removal.files > 3).expect("open")
    });
    assert!(node.with(|store, _| store.is_available()).expect("open"));
    node.close().expect("closed");
}
