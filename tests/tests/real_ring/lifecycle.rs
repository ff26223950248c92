//! A store's whole lifecycle on any file system: open, append, roll, seal, read, reopen, trim and delete.

use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use strandline::{AppendError, Config, Log, Offset, RangeNumber};
use strandline_disk::Capabilities;
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::series::Pulse;
use strandline_testkit::child::{NOBODY, child_at, end_fork, fork, root_of_child};
use strandline_testkit::mounted::Mounted;
use strandline_tests::real::{append, bytes_of, log_of, one, open, read_from, small, temp_dir, topic, values};

/// A store that takes longer than this is considered hung.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `what` on another thread, and panics on timeout.
pub(crate) fn with_timeout<T: Send + 'static>(what: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = mpsc::channel();
    let thread = std::thread::spawn(move || sender.send(what()).is_ok());
    match receiver.recv_timeout(TIMEOUT) {
        Ok(done) => done,
        Err(mpsc::RecvTimeoutError::Timeout) => panic!("it hangs"),
        Err(mpsc::RecvTimeoutError::Disconnected) => std::panic::resume_unwind(thread.join().expect_err("it panicked")),
    }
}

/// Polls a condition, and returns false on timeout.
pub(crate) fn within(seconds: u64, mut condition: impl FnMut() -> bool) -> bool {
    let until = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < until {
        if condition() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    false
}

/// Counts the entries of `root` whose names begin with `start`.
pub(crate) fn directories(root: &Path, start: &str) -> usize {
    let entries = std::fs::read_dir(root).expect("listed");
    entries.filter(|entry| entry.as_ref().expect("an entry").file_name().to_string_lossy().starts_with(start)).count()
}

/// Appends one record and returns any error.
pub(crate) fn attempt(log: &Log, value: &[u8]) -> Result<(), AppendError> {
    log.append(one(log, value)).expect("queued").wait().map(drop)
}

/// Returns the store's root in the child. The parent reruns `test` in an unprivileged child on `image`.
pub(crate) fn unprivileged_on(test: &str, image: impl FnOnce() -> Option<Mounted>) -> Option<PathBuf> {
    if let Some(root) = root_of_child() {
        return Some(root);
    }
    let image = image()?;
    let root = image.root();
    if !root.exists() {
        std::fs::create_dir(&root).expect("made");
    }
    // The child creates its ballast file next to the store.
    chown(image.at(""), Some(NOBODY), Some(NOBODY)).expect("chown");
    let status = child_at(test, &root, true, |child| child)?;
    assert!(status.success(), "the child failed: {status}");
    None
}

/// Runs the lifecycle and returns the capability report. The configuration must have small segments.
pub(crate) fn run_lifecycle(config: Config) -> Capabilities {
    with_timeout(move || lifecycle(&config))
}

fn lifecycle(config: &Config) -> Capabilities {
    let most = u64::from(config.batch_bytes_max) - 100;
    let fresh = |incarnation: u64| {
        (0..24).map(move |number| bytes_of(incarnation * 100 + number, (number * 7_919 % most) as usize))
    };
    let mut wanted: Vec<Vec<u8>> = Vec::new();
    let mut found = Capabilities::default();
    for incarnation in 0..3 {
        let store = open(config.clone());
        found = store.capabilities().clone();
        let log = log_of(&store, "life");
        assert_eq!(store.report().damaged.len(), 0, "{:?}", store.report());
        assert!(
            values(&log) == wanted,
            "incarnation {incarnation}: {} of {} records",
            values(&log).len(),
            wanted.len()
        );
        append(&log_of(&store, "other"), b"v");
        for value in fresh(incarnation) {
            append(&log, &value);
            wanted.push(value);
        }
        log.seal().wait().expect("sealed");
        append(&log, b"behind it");
        wanted.push(b"behind it".to_vec());
        assert!(values(&log) == wanted, "incarnation {incarnation}");
        assert!(store.counters().rolls >= 3, "{:?}", store.counters());
        assert!(log.verify(None).wait().expect("verified").corruption.is_empty(), "incarnation {incarnation}");
        // One incarnation in three is dropped instead of closed.
        if incarnation == 1 { drop(store) } else { store.close().expect("a clean close") }
    }
    let store = open(config.clone());
    let log = log_of(&store, "life");
    let (from, before) = (Offset(wanted.len() as u64 - 3), directories(&config.root, "life-"));
    log.trim(from).wait().expect("trimmed");
    store.delete_log(&topic("other"), RangeNumber::default()).expect("deleted");
    let gone = || directories(&config.root, "life-") < before && directories(&config.root, "other-") == 0;
    assert!(within(20, gone), "{before} directories, and now {}", directories(&config.root, "life-"));
    assert_eq!(read_from(&log, from).expect("readable").len(), 3);
    store.close().expect("a clean close");
    found
}

/// A forked child lacks the store's threads. Dropping the store there must be silent and leave the parent's unaffected.
#[test]
fn a_forked_child_can_drop_the_store() {
    let dir = temp_dir();
    let store = Arc::new(open(small(dir.path())));
    let log = log_of(&store, "kept");
    append(&log, b"before");
    let sweeper = Sweeper::start(store.clone(), Schedule::default()).expect("threads");
    let pulse = Pulse::start(&store, Duration::from_secs(1)).expect("a thread");
    let Some(child) = fork() else {
        drop((log, sweeper, pulse, store));
        end_fork(true)
    };
    assert!(child.is_well(), "the child hung or panicked");
    append(&log, b"after");
    drop((sweeper, pulse));
    Arc::into_inner(store).expect("the last reference").close().expect("a clean close");
    assert_eq!(values(&log_of(&open(small(dir.path())), "kept")), [b"before".as_slice(), b"after"]);
}
