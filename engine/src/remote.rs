//! The interface to object storage, for tiered storage. The `strandline-remote` crate implements it for S3 and for
//! directories.

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use std::fmt;
use std::ops::Range;

pub use bytes::Bytes;

/// A request that has started, and that ends within a deadline. It can be polled on any thread, and may still take
/// effect after it was dropped or has failed.
pub type Request<T> = BoxFuture<'static, Result<T, RemoteError>>;

/// A prefix in an object store that belongs to one Strandline store. Keys are relative to it.
///
/// No method may block. A successful write must be durable and visible to every later request.
pub trait Bucket: fmt::Debug + Send + Sync + 'static {
    /// Names the prefix in messages. It must not contain secrets.
    fn url(&self) -> &str;

    /// Reads an object, or a range of it.
    fn get(&self, key: &str, range: Option<Range<u64>>) -> Request<Object>;

    /// Reads a range like [`Bucket::get`]. `buffer` is empty and large enough, and saves page faults if it is used for
    /// the result.
    fn get_into(&self, key: &str, range: Range<u64>, buffer: Vec<u8>) -> Request<Object> {
        drop(buffer);
        self.get(key, Some(range))
    }

    /// Replaces an object atomically. Fails with [`RemoteErrorKind::Conflict`] unless `condition` holds.
    fn put(&self, key: &str, bytes: Bytes, condition: Condition) -> Request<()>;

    /// Deletes objects. Those that do not exist count as deleted.
    fn delete(&self, keys: Vec<String>) -> Request<()>;

    /// Reads the credentials again, for later requests. Unlike the other methods, it may block.
    ///
    /// # Errors
    /// They are unreadable or invalid, and the previous ones stay in use.
    fn reload(&self) -> Result<(), RemoteError> {
        Ok(())
    }

    /// Lists the objects whose keys start with `directory` and a slash, in any order.
    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, RemoteError>>;
}

/// The precondition of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// None.
    Always,
    /// The object does not exist.
    Absent,
    /// The object has this [version](Object::version).
    Version(String),
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Object {
    /// The requested bytes.
    pub bytes: Vec<u8>,
    /// Changes whenever the contents do, like an ETag. Needed only when a whole object was read.
    pub version: String,
}

impl Object {
    /// Creates a result.
    #[must_use]
    pub fn new(bytes: Vec<u8>, version: String) -> Object {
        Object { bytes, version }
    }
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ObjectInfo {
    /// The whole key.
    pub key: String,
    /// The object's size.
    pub bytes: u64,
    /// When it was written, in Unix milliseconds.
    pub modified_ms: u64,
}

impl ObjectInfo {
    /// Creates an entry.
    #[must_use]
    pub fn new(key: String, bytes: u64, modified_ms: u64) -> ObjectInfo {
        ObjectInfo { key, bytes, modified_ms }
    }
}

/// The class of a [`RemoteError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemoteErrorKind {
    /// A timeout, a network failure or a server error. A retry may succeed.
    Unavailable,
    /// The object, or the requested range of it, does not exist.
    NotFound,
    /// A precondition does not hold, or another store owns the prefix.
    Conflict,
    /// The URL, the bucket, the credentials or the contents are wrong.
    Invalid,
    /// The bucket is out of space or over its quota.
    Full,
}

/// An error from object storage.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct RemoteError {
    /// Its class.
    pub kind: RemoteErrorKind,
    /// Names the URL and the cause.
    pub message: String,
}

impl RemoteError {
    /// Creates an error.
    pub fn new(kind: RemoteErrorKind, message: impl Into<String>) -> RemoteError {
        RemoteError { kind, message: message.into() }
    }
}

/// Where a segment's bytes are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Location {
    /// Only on the local disk.
    #[default]
    Local,
    /// On the local disk, and perhaps partly in the bucket.
    Uploading,
    /// On the local disk and in the bucket.
    Both,
    /// Only in the bucket.
    Remote,
}

impl Location {
    /// Whether the bucket has all of the segment.
    #[must_use]
    pub fn is_uploaded(self) -> bool {
        self >= Location::Both
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Location::Local => "local",
            Location::Uploading => "uploading",
            Location::Both => "both",
            Location::Remote => "remote",
        })
    }
}
