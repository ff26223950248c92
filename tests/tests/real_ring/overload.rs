//! Appends cannot starve reads, control operations or maintenance.

use std::time::Duration;
use strandline::{AppendError, Config, Level, Offset, PolicyChange};
use strandline_tests::real::{append, log_of, one, open, small, temp_dir, topic};

#[test]
fn everything_else_works_while_the_append_queue_is_full() {
    let dir = temp_dir();
    let config = Config { outstanding_max: 2, ..small(dir.path()) };
    let store = open(config.clone());
    let other = log_of(&store, "other");
    append(&other, b"old");
    let segment = other.seal().wait().expect("sealed").segment.expect("a segment");
    append(&other, b"new");
    store.close().expect("closed");

    // Lingering appends hold the whole queue for a second.
    let store = open(Config { linger: Duration::from_secs(1), ..config });
    let (busy, other) = (log_of(&store, "busy"), log_of(&store, "other"));
    let fill = || std::iter::from_fn(|| busy.append(one(&busy, b"v")).ok()).for_each(drop);
    fill();
    assert_eq!(other.follower(Offset(0)).next_blocking(1, None).expect("a read").next, Offset(1));
    fill();
    store.log(&topic("new"), Default::default()).expect("a new log");
    fill();
    let change = PolicyChange::Define { name: "short".to_owned(), fields: Default::default() };
    store.policies().change(change, "test").wait().expect("a policy");
    fill();
    assert_eq!(store.inventory().expect("an inventory").len(), 3);
    fill();
    other.expire_segment(segment.seq, Offset(1)).wait().expect("an expiry");
    let mut receipt = other.append_blocking(one(&other, b"v")).expect("an append");
    receipt.level = Level::Written;
    fill();
    assert_eq!(other.until_durable(&receipt, true).wait(), Ok::<(), AppendError>(()));
}

#[test]
fn tailing_readers_wait_for_read_capacity() {
    let dir = temp_dir();
    let store = open(Config { outstanding_max: 1, ..small(dir.path()) });
    let log = log_of(&store, "t");
    (0..200).for_each(|_| _ = append(&log, b"v"));
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                let mut follower = log.follower(Offset(0));
                while follower.position() < Offset(200) {
                    follower.next_blocking(1, None).expect("a read");
                }
            });
        }
    });
}
