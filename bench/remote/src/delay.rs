//! Adds latency to a bucket's reads.

use futures_util::FutureExt;
use futures_util::stream::BoxStream;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline::remote::{Bucket, Condition, Object, ObjectInfo, RemoteError, Request};

#[derive(Debug)]
pub struct Delayed {
    pub bucket: Arc<dyn Bucket>,
    pub delay: Duration,
    pub runtime: tokio::runtime::Handle,
}

impl Bucket for Delayed {
    fn url(&self) -> &str {
        self.bucket.url()
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Request<Object> {
        let (bucket, key, delay) = (self.bucket.clone(), key.to_owned(), self.delay);
        let request = self.runtime.spawn(async move {
            tokio::time::sleep(delay).await;
            bucket.get(&key, range).await
        });
        request.map(|joined| joined.expect("the runtime outlives the store")).boxed()
    }

    fn put(&self, key: &str, bytes: Vec<u8>, condition: Condition) -> Request<()> {
        self.bucket.put(key, bytes, condition)
    }

    fn delete(&self, keys: Vec<String>) -> Request<()> {
        self.bucket.delete(keys)
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, RemoteError>> {
        self.bucket.list(directory)
    }
}
