//! The CLI on a store of Kafka batches.

use crate::common::*;
use serde_json::json;
use strandline::batch::BatchLimits;
use strandline::{Batch, Codec, ForeignBatch, Header};
use strandline_kafka::{BatchHeader, normalize, own};

/// A compacted topic with two batches of two values for one key.
fn store_with(change: fn(&mut [u8])) -> StoreDir {
    let (dir, headers) = (StoreDir::new(), [Header { name: b"h", value: Some(b"1") }]);
    let store = dir.open();
    let plain = own::batch(0, [b"1", b"2"].map(|value| (Some(5), Some(&b"a"[..]), Some(&value[..]), &headers[..])));
    for codec in [Codec::None, Codec::Lz4] {
        let (mut payload, _) =
            normalize(&plain, &BatchHeader::read(&plain).expect("a header"), codec, None).expect("valid");
        change(&mut payload);
        let batch = Batch::foreign(
            ForeignBatch { payload, codec, records: 2, ..ForeignBatch::default() },
            BatchLimits { records_max: 2, bytes_max: 999 },
        );
        log(&store, "t").append_blocking(batch.expect("a batch")).expect("appended");
    }
    log(&store, "t").seal().wait().expect("sealed");
    drop(store);
    dir.json(&["policy", "global", "--set", "cleanup=DELETE, compact"]);
    dir
}

#[test]
fn kafka_batches_are_dumped_and_compacted() {
    let dir = store_with(|_| {});
    let record = |offset, value| json!([{ "offset": offset, "timestamp_ms": 5, "key": "a", "value": value, "headers": [["h", "1"]] }]);
    assert_eq!(dir.json(&["dump", "t", "--limit", "1", "--values", "TEXT"])["records"], record(0, "1"));
    assert_eq!(dir.json(&["compact", "--once"])["logs"][0]["superseded"], 3);
    assert_eq!(dir.json(&["dump", "t"])["records"], record(3, "2"));
}

#[test]
fn unreadable_batches_stay_dirty_and_count_towards_the_dump_limit() {
    let dir = store_with(|payload| payload[17] ^= 1);
    assert!(dir.json(&["dump", "t", "--limit", "1"])["records"][0]["unreadable"].is_string());
    assert_eq!(dir.json(&["compact", "--once"])["logs"][0]["superseded"], 0);
    assert_eq!(log(&dir.open(), "t").stats().wait().expect("stats").cleaned.unwrap_or_default().to.0, 0);
}
