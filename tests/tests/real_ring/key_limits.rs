//! Encryption changes no limit: the largest batch is stored and replicated under the tightest valid configuration.

use std::sync::Arc;
use strandline::batch::BatchLimits;
use strandline::encryption::MasterKey;
use strandline::{Batch, Config, ForeignBatch, Offset, Store};
use strandline_tests::real::{block_on, log_of, read_from, small, temp_dir};

fn check(config: &Config) {
    let bytes = config.batch_bytes_max;
    let open = |name| {
        let config = Config { root: config.root.join(name), ..config.clone() };
        Store::open(config.encryption(Arc::new(MasterKey::new([1; 32])))).expect("a store")
    };
    let stores = [open("leader"), open("replica")];
    let [leader, replica] = stores.each_ref().map(|store| log_of(store, "t"));
    for length in [100, bytes, bytes] {
        let foreign = ForeignBatch { payload: vec![7; length as usize], records: 1, ..ForeignBatch::default() };
        let batch = Batch::foreign(foreign, BatchLimits { records_max: 1, bytes_max: bytes }).expect("a batch");
        leader.append_blocking(batch).unwrap_or_else(|error| panic!("{bytes} bytes: {error}"));
        let update = block_on(leader.fetch_for_replica(replica.replica_position(), 1)).expect("an update");
        block_on(replica.replicate(&update)).unwrap_or_else(|error| panic!("a copy of {bytes} bytes: {error}"));
    }
    stores.into_iter().for_each(|store| store.close().expect("closed"));
    let batches = read_from(&log_of(&open("replica"), "t"), Offset(1)).expect("a read");
    assert_eq!(Vec::from_iter(batches.iter().map(|batch| batch.payload().len() as u32)), [bytes; 2]);
}

#[test]
fn a_batch_of_batch_bytes_max_is_accepted_with_a_key() {
    for (segment_bytes, commit_bytes_max) in [(64 << 10, 128 << 10), (1 << 20, 32 << 10)] {
        let dir = temp_dir();
        let with = |bytes: u32| Config {
            segment_bytes,
            commit_bytes_max,
            batch_bytes_max: bytes,
            outstanding_bytes_max: bytes as usize,
            ..small(dir.path())
        };
        check(&(1..64 << 10).rev().map(with).find(|config| config.clone().check().is_ok()).expect("a configuration"));
    }
}

#[test]
#[ignore = "needs 1 GiB of memory"]
fn the_largest_batch_of_the_format_is_accepted_with_a_key() {
    let dir = temp_dir();
    let config = Config::new(dir.path());
    check(&Config {
        batch_bytes_max: 64 << 20,
        commit_bytes_max: 65 << 20,
        segment_bytes: 128 << 20,
        arena_bytes: 256 << 20,
        outstanding_bytes_max: 64 << 20,
        ..config
    });
}
