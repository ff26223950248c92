//! A view of a bucket in which every key has a prefix. Each drive of a node has its own.

use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use std::ops::Range;
use std::sync::Arc;
use strandline::remote::{Bucket, Bytes, Condition, Object, ObjectInfo, RemoteError, Request};

#[derive(Debug)]
struct Prefixed {
    inner: Arc<dyn Bucket>,
    /// Includes the trailing slash.
    prefix: String,
    url: String,
}

/// The part of a bucket below `prefix`.
pub fn below(bucket: Arc<dyn Bucket>, prefix: &str) -> Arc<dyn Bucket> {
    if prefix.is_empty() {
        return bucket;
    }
    let url = format!("{}/{prefix}", bucket.url().trim_end_matches('/'));
    Arc::new(Prefixed { inner: bucket, prefix: format!("{prefix}/"), url })
}

impl Prefixed {
    fn key(&self, key: &str) -> String {
        self.prefix.clone() + key
    }
}

impl Bucket for Prefixed {
    fn url(&self) -> &str {
        &self.url
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Request<Object> {
        self.inner.get(&self.key(key), range)
    }

    fn get_into(&self, key: &str, range: Range<u64>, buffer: Vec<u8>) -> Request<Object> {
        self.inner.get_into(&self.key(key), range, buffer)
    }

    fn put(&self, key: &str, bytes: Bytes, condition: Condition) -> Request<()> {
        self.inner.put(&self.key(key), bytes, condition)
    }

    fn delete(&self, keys: Vec<String>) -> Request<()> {
        self.inner.delete(keys.iter().map(|key| self.key(key)).collect())
    }

    fn reload(&self) -> Result<(), RemoteError> {
        self.inner.reload()
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, RemoteError>> {
        let prefix = self.prefix.clone();
        let own = move |mut object: ObjectInfo| {
            object.key = object.key.strip_prefix(&prefix).unwrap_or(&object.key).to_owned();
            object
        };
        self.inner.list(&self.key(directory)).map_ok(own).boxed()
    }
}
