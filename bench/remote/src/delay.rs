//! Adds latency to a bucket's reads.

use futures_util::FutureExt;
use futures_util::stream::BoxStream;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline::remote::{Bucket, Bytes, Condition, Object, ObjectInfo, RemoteError, Request};

#[derive(Debug)]
pub struct Delayed {
    pub bucket: Arc<dyn Bucket>,
    pub delay: Duration,
    pub runtime: tokio::runtime::Handle,
}

impl Delayed {
    fn later(&self, request: impl FnOnce(&dyn Bucket) -> Request<Object> + Send + 'static) -> Request<Object> {
        let (bucket, delay) = (self.bucket.clone(), self.delay);
        let request = self.runtime.spawn(async move {
            tokio::time::sleep(delay).await;
            request(&*bucket).await
        });
        request.map(|joined| joined.expect("the runtime outlives the store")).boxed()
    }
}

impl Bucket for Delayed {
    fn url(&self) -> &str {
        self.bucket.url()
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Request<Object> {
        let key = key.to_owned();
        self.later(move |bucket| bucket.get(&key, range))
    }

    fn get_into(&self, key: &str, range: Range<u64>, buffer: Vec<u8>) -> Request<Object> {
        let key = key.to_owned();
        self.later(move |bucket| bucket.get_into(&key, range, buffer))
    }

    fn put(&self, key: &str, bytes: Bytes, condition: Condition) -> Request<()> {
        self.bucket.put(key, bytes, condition)
    }

    fn delete(&self, keys: Vec<String>) -> Request<()> {
        self.bucket.delete(keys)
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, RemoteError>> {
        self.bucket.list(directory)
    }
}
