//! Replication of partitions with tiered storage.

use crate::atomic::batch;
use crate::common::until;
use crate::host::{Host, values};
use crate::replication::{LONG, assign, catch_up, exchange, poll, topic};
use crate::replication_rules::Pair;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use strandline::remote::{Bucket, Condition, Object, ObjectInfo, RemoteError, Request};
use strandline_embed::{Policy, Strandline};
use strandline_sweeper::tiering::{RestoreMode, restore};

/// A bucket whose reads can be made to hang.
#[derive(Debug)]
struct Hanging(Arc<dyn Bucket>, AtomicBool);

impl Bucket for Hanging {
    fn url(&self) -> &str {
        self.0.url()
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Request<Object> {
        if self.1.load(SeqCst) && range.is_some() { Box::pin(std::future::pending()) } else { self.0.get(key, range) }
    }

    fn put(&self, key: &str, bytes: Bytes, condition: Condition) -> Request<()> {
        self.0.put(key, bytes, condition)
    }

    fn delete(&self, keys: Vec<String>) -> Request<()> {
        self.0.delete(keys)
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, RemoteError>> {
        self.0.list(directory)
    }
}

fn open(host: &Host, name: &str, bucket: Arc<Hanging>) -> Strandline {
    Strandline::builder(host.path(name)).options(|options| options.remote(bucket)).open().expect("opened")
}

fn tiered_pair() -> (Pair, Arc<Hanging>) {
    let hosts = [Host::new(), Host::new()];
    std::fs::create_dir(hosts[0].path("bucket")).expect("created");
    let directory = strandline_remote::Remote::from(format!("file://{}", hosts[0].text("bucket")).as_str());
    let bucket = Arc::new(Hanging(directory.connect().expect("a bucket"), AtomicBool::new(false)));
    let nodes = [open(&hosts[0], "a", bucket.clone()), hosts[1].open(&["a"])];
    let logs = nodes.each_ref().map(|node| topic(node, 1));
    assign(1, 0, &logs[0], &logs[1]);
    (Pair { logs, nodes, hosts }, bucket)
}

#[test]
fn a_restore_serves_all_uploaded_records() {
    let (pair, bucket) = tiered_pair();
    pair.fill(0, 1);
    pair.fill(0, 49);
    pair.logs[0][0].engine().seal().wait().expect("sealed");
    pair.hosts[0].await_uploads(&["a"], "t", 1);
    let options = strandline::Config::new(pair.hosts[0].path("x")).remote(bucket.clone());
    restore(options, RestoreMode::ReadOnly).expect("restored");
    assert_eq!(values(&open(&pair.hosts[0], "x", bucket).existing_log("t", 0).expect("listed")).len(), 50);
}

#[test]
fn a_bucket_that_hangs_holds_up_no_local_partition() {
    let (pair, bucket) = tiered_pair();
    catch_up(&pair.nodes, 0, &pair.logs[0]);
    let evicted = pair.nodes[0].create_topic("old", 10, &Policy::default().with_local_max_bytes(1)).expect("created");
    for log in &evicted {
        log.become_leader(1, &[]).and_then(|()| log.append("old")).expect("stored");
        log.engine().seal().wait().expect("sealed");
        log.local().append("new").expect("stored");
    }
    until(|| {
        pair.nodes[0].with(|_, sweeper| sweeper.nudge()).expect("open");
        evicted.iter().all(|log| log.engine().eviction().evicted_end().0 > 0)
    });
    bucket.1.store(true, SeqCst);
    let copies = pair.nodes[1].create_topic("old", 10, &Policy::default()).expect("created");
    for copy in &copies {
        copy.become_replica(1, 0).expect("demoted");
        exchange(&pair.nodes, 0, 1);
    }
    let mut appending = pin!(pair.logs[0][0].append_replicated_async(batch(&pair.logs[0][0], "v"), LONG));
    until(|| {
        assert!(exchange(&pair.nodes, 0, 1).is_empty(), "it has waited until the reads failed");
        poll(appending.as_mut()).transpose().expect("acknowledged").is_some()
    });
    assert!(copies.iter().all(|copy| copy.offsets().is_empty()));
}
