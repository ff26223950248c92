//! Data that was stored under higher limits stays usable after they are lowered.

use std::path::Path;
use strandline::{AppendError, Config, Log, LogOptions, Offset, RangeNumber, ReplicationError};
use strandline_tests::real::{append, batch_of, block_on, bytes_of, log_of, open, small, temp_dir, topic, values};

fn high_limits(root: &Path) -> Config {
    Config { segment_bytes: 4 << 20, tail_cache_bytes: 0, ..Config::new(root) }
}

fn catch_up(leader: &Log, replica: &Log) -> Result<(), ReplicationError> {
    while replica.latest() < leader.latest() {
        let update = block_on(leader.fetch_for_replica(replica.replica_position(), 1 << 20))?;
        block_on(replica.replicate(&update))?;
    }
    Ok(())
}

#[test]
fn stored_logs_and_batches_can_be_read_verified_cut_and_continued() {
    let dir = temp_dir();
    let (store, stored) = (open(high_limits(dir.path())), Vec::from_iter((0..4).map(|seed| bytes_of(seed, 900 << 10))));
    for name in ["a", "b", "c"] {
        stored.iter().for_each(|value| _ = append(&log_of(&store, name), value));
    }
    store.close().expect("closed");

    let store = open(Config { logs_max: 1, batch_records_max: 1, read_bytes_max: 1, ..small(dir.path()) });
    for log in ["a", "b", "c"].map(|name| log_of(&store, name)) {
        assert!(values(&log) == stored);
        log.verify(None).wait().expect("verified");
        log.truncate_to(Offset(3)).wait().expect("truncated");
        assert_eq!(append(&log, b"small").first, Offset(3));
        log.seal().wait().expect("sealed");
        assert_eq!(log.trim(Offset(4)).wait(), Ok(Offset(4)));
    }
}

#[test]
fn a_replica_copies_batches_that_it_would_not_accept_as_new() {
    let (here, there) = (temp_dir(), temp_dir());
    let lowered = Config { batch_bytes_max: 1 << 10, batch_records_max: 1, ..high_limits(there.path()) };
    let (leader_store, store) = (open(high_limits(here.path())), open(lowered.clone()));
    let (leader, large) = (log_of(&leader_store, "t"), bytes_of(1, 900 << 10));
    append(&leader, &large);
    leader.append(batch_of(&leader, &[b"x", b"y"])).expect("admitted").wait().expect("durable");
    catch_up(&leader, &log_of(&store, "t")).expect("copied");

    let options = LogOptions { segment_bytes: Some(128 << 10), ..LogOptions::default() };
    let narrow = store.log_with(&topic("narrow"), RangeNumber::default(), options).expect("a log");
    let refused = catch_up(&leader, &narrow);
    assert!(matches!(refused, Err(ReplicationError::Append(AppendError::BatchTooLarge { .. }))), "{refused:?}");
    assert_eq!(append(&narrow, b"v").first, Offset(0));
    store.close().expect("closed");
    assert!(values(&log_of(&open(lowered), "t")) == values(&leader));
}
