//! Shards that the application drives.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;
use strandline::{AppendError, Config, Log, OpenError, OperationError, ShardDriver, Store};
use strandline_tests::real::{append, log_of, one, open, small, temp_dir, topic, values};

const TIMEOUT: Duration = Duration::from_secs(30);

fn poll_until_closed(mut driver: ShardDriver) {
    let Ok(readiness) = driver.readiness() else { return driver.run() };
    while let Some(timeout) = driver.poll() {
        let _ = poll(&mut [PollFd::new(&readiness, PollFlags::IN)], Timespec::try_from(timeout).ok().as_ref());
    }
}

#[test]
fn polled_shards_serve_other_threads_and_end_with_the_store() {
    let dir = temp_dir();
    let config = Config { shards: 2, ..small(&dir.path().join("store")) };
    std::thread::scope(|scope| {
        let store =
            Store::open_driven(config.clone(), |shard| _ = scope.spawn(|| shard.start().map(poll_until_closed)))
                .expect("opens");
        let logs = store.create_topic(&topic("t"), 2).expect("created");
        assert_ne!(store.shard_of(logs[0].id()), store.shard_of(logs[1].id()));
        logs.iter().cycle().take(100).for_each(|log| _ = append(log, &[7; 9_000]));
        store.close().expect("closes");
    });
    assert_eq!(values(&log_of(&open(config), "t")).len(), 50);
}

/// Some kernels do not wake a thread that polls the ring's own descriptor; `.ci/vm` runs this on one.
#[test]
fn a_request_from_another_thread_makes_an_idle_shard_readable() {
    let dir = temp_dir();
    let missed = AtomicUsize::new(0);
    let drive = |mut driver: ShardDriver| {
        let Ok(readiness) = driver.readiness() else { return driver.run() };
        while let Some(timeout) = driver.poll() {
            let limit = Timespec::try_from(timeout.min(TIMEOUT)).expect("a short time");
            let ready = poll(&mut [PollFd::new(&readiness, PollFlags::IN)], Some(&limit));
            missed.fetch_add(usize::from(ready == Ok(0) && timeout >= TIMEOUT), Ordering::Relaxed);
        }
    };
    let mut config = small(&dir.path().join("store"));
    // No timer may end the wait.
    (config.segment_max_age, config.idle_clean_after) = (None, Duration::from_secs(3600));
    std::thread::scope(|scope| {
        let store = Store::open_driven(config, |shard| _ = scope.spawn(|| shard.start().map(drive))).expect("opens");
        for name in ["a", "b", "c"] {
            std::thread::sleep(Duration::from_millis(200));
            log_of(&store, name);
        }
        store.close().expect("closes");
    });
    assert_eq!(missed.into_inner(), 0);
}

#[test]
fn a_store_dropped_or_closed_in_a_callback_closes_in_the_background() {
    for closes in [false, true] {
        let dir = temp_dir();
        let config = Config { linger: Duration::from_millis(200), ..small(dir.path()) };
        let (store, (done, finished)) = (open(config.clone()), mpsc::channel());
        let log = log_of(&store, "t");
        log.append(one(&log, b"kept")).expect("admitted").on_ready(move |_| {
            if closes {
                store.close().expect("closes")
            } else {
                drop(store)
            }
            done.send(()).expect("sent");
        });
        finished.recv_timeout(TIMEOUT).expect("the callback returns");
        assert_eq!(values(&log_of(&open(config), "t")), [b"kept"]);
    }
}

#[test]
fn appends_on_the_driving_thread_are_durable_when_its_driver_is_dropped() {
    let (dir, (assign, assigned)) = (temp_dir(), mpsc::channel::<strandline::ShardStarter>());
    let (config, (give, given)) =
        (small(&dir.path().join("store")), strandline::pending::pair::<Result<Log, OperationError>>());
    let thread = std::thread::spawn(move || {
        assigned.recv().ok()?.start()?.block_on(async {
            let log = given.await.expect("a log");
            log.append(one(&log, b"local")).expect("admitted").await.expect("durable");
        })
    });
    let store = Store::open_driven(config.clone(), |shard| assign.send(shard).expect("sent")).expect("opens");
    let log = log_of(&store, "t");
    give.give(Ok(log.clone()));
    assert_eq!((thread.join().expect("no panic"), store.counters().shards_gone), (Some(()), 1));
    assert!(matches!(log.append_blocking(one(&log, b"late")), Err(AppendError::Closed | AppendError::ShardGone)));
    assert!(store.close().is_err());
    assert_eq!(values(&log_of(&open(config), "t")), [b"local"]);
}

#[test]
fn a_shard_that_is_never_started_fails_the_open() {
    let dir = temp_dir();
    assert!(matches!(Store::open_driven(small(&dir.path().join("store")), drop), Err(OpenError::ShardGone(_))));
}

#[test]
fn a_store_dropped_on_its_driving_thread_closes() {
    let (dir, (assign, assigned)) = (temp_dir(), mpsc::channel::<strandline::ShardStarter>());
    let (config, (give, given)) =
        (small(&dir.path().join("store")), strandline::pending::pair::<Result<Store, OperationError>>());
    let thread = std::thread::spawn(move || {
        let mut driver = assigned.recv().expect("assigned").start().expect("starts");
        drop(driver.block_on(given));
        driver.run();
    });
    let store = Store::open_driven(config.clone(), |shard| assign.send(shard).expect("sent")).expect("opens");
    append(&log_of(&store, "t"), b"kept");
    give.give(Ok(store));
    thread.join().expect("no panic");
    assert_eq!(values(&log_of(&open(Config { lock_wait: TIMEOUT, ..config }), "t")), [b"kept"]);
}
