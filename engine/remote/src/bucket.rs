//! Runs the engine's requests on an `object_store` client, in a runtime of its own.

use crate::errors::{explain, place};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline::remote::{Bucket, Bytes, Condition, Object, ObjectInfo, RemoteError, RemoteErrorKind, Request};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

const THREADS: usize = 2;

const LISTED_AT_ONCE: usize = 1_000;

pub struct Target {
    pub store: Arc<dyn ObjectStore>,
    /// For `file://`.
    pub directory: Option<PathBuf>,
    pub endpoint: Option<String>,
    pub secrets: Vec<String>,
}

struct Client {
    url: String,
    target: Target,
    timeout: Duration,
    runtime: tokio::runtime::Handle,
}

pub struct ObjectBucket {
    client: Arc<Client>,
    runtime: Option<Runtime>,
}

impl std::fmt::Debug for ObjectBucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Bucket").field(&self.client.url).finish()
    }
}

impl Drop for ObjectBucket {
    fn drop(&mut self) {
        // Waiting would panic inside the application's own runtime.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl ObjectBucket {
    pub fn start(url: &str, target: Target, timeout: Duration) -> std::io::Result<ObjectBucket> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .max_blocking_threads(16)
            .thread_name("strandline-remote")
            .enable_all()
            .build()?;
        let client = Arc::new(Client { url: url.to_owned(), target, timeout, runtime: runtime.handle().clone() });
        Ok(ObjectBucket { client, runtime: Some(runtime) })
    }
}

impl Client {
    fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Request<T> {
        let (client, timeout) = (self.clone(), self.timeout);
        let mut task = AbortOnDrop(self.runtime.spawn(async move { tokio::time::timeout(timeout, work).await }));
        async move {
            let Client { url, target, .. } = &*client;
            let unavailable =
                |why| RemoteError::new(RemoteErrorKind::Unavailable, format!("{}: {why}", place(url, target)));
            match (&mut task.0).await {
                Ok(Ok(result)) => result.map_err(|error| explain(url, target, &error)),
                Ok(Err(_)) => Err(unavailable(format!("no response within {timeout:?} (remote.timeout)"))),
                Err(_) => Err(unavailable("the request was aborted".to_owned())),
            }
        }
        .boxed()
    }
}

/// A directory has no ETags to rely on, so an object's contents are its version.
fn version_of(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// Compares and writes under a lock on the directory. It runs to its end, so that the lock outlasts the write.
async fn replace_file(
    store: Arc<dyn ObjectStore>,
    directory: PathBuf,
    (path, bytes): (Path, Bytes),
    version: Option<String>,
) -> Result<(), Error> {
    let generic = |error: std::io::Error| Error::Generic { store: "file", source: error.into() };
    let lock = tokio::task::spawn_blocking(move || {
        let file = std::fs::File::options().append(true).create(true).open(directory.join("lock"))?;
        file.lock().map(|()| file)
    });
    let _lock = lock.await?.map_err(generic)?;
    let found = match store.get(&path).await {
        Err(Error::NotFound { .. }) => None,
        found => Some(version_of(&found?.bytes().await?)),
    };
    if found != version {
        return Err(Error::Precondition { path: path.to_string(), source: "its contents differ".into() });
    }
    store.put(&path, bytes.into()).await.map(drop)
}

impl Bucket for ObjectBucket {
    fn url(&self) -> &str {
        &self.client.url
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Request<Object> {
        let (Target { store, directory, .. }, path) = (&self.client.target, Path::from(key));
        let (store, is_whole_file) = (store.clone(), directory.is_some() && range.is_none());
        self.client.spawn(async move {
            let result = store.get_opts(&path, GetOptions::new().with_range(range)).await?;
            let (tag, bytes) = (result.meta.e_tag.clone(), Vec::from(result.bytes().await?));
            let version = if is_whole_file { version_of(&bytes) } else { tag.unwrap_or_default() };
            Ok(Object::new(bytes, version))
        })
    }

    fn get_into(&self, key: &str, range: Range<u64>, mut buffer: Vec<u8>) -> Request<Object> {
        let (Target { store, directory: None, .. }, path) = (&self.client.target, Path::from(key)) else {
            return self.get(key, Some(range)); // A file would be streamed in small pieces.
        };
        let store = store.clone();
        self.client.spawn(async move {
            let mut pieces = store.get_opts(&path, GetOptions::new().with_range(Some(range))).await?.into_stream();
            while let Some(piece) = pieces.try_next().await? {
                buffer.extend_from_slice(&piece);
            }
            Ok(Object::new(buffer, String::new()))
        })
    }

    fn put(&self, key: &str, bytes: Bytes, condition: Condition) -> Request<()> {
        let (store, directory, path) =
            (self.client.target.store.clone(), self.client.target.directory.clone(), Path::from(key));
        self.client.spawn(async move {
            let mode = match (condition, directory) {
                (Condition::Always, _) => PutMode::Overwrite,
                (Condition::Absent, None) => PutMode::Create,
                (Condition::Version(tag), None) => PutMode::Update(UpdateVersion { e_tag: Some(tag), version: None }),
                (Condition::Absent, Some(directory)) => {
                    return tokio::spawn(replace_file(store, directory, (path, bytes), None)).await?;
                }
                (Condition::Version(version), Some(directory)) => {
                    return tokio::spawn(replace_file(store, directory, (path, bytes), Some(version))).await?;
                }
                (condition, _) => return Err(Error::NotSupported { source: format!("{condition:?}").into() }),
            };
            store.put_opts(&path, bytes.into(), mode.into()).await.map(drop)
        })
    }

    fn delete(&self, keys: Vec<String>) -> Request<()> {
        let store = self.client.target.store.clone();
        self.client.spawn(async move {
            let mut results = store.delete_stream(stream::iter(keys).map(|key| Ok(Path::from(key))).boxed());
            while let Some(result) = results.next().await {
                match result {
                    Err(error @ Error::NotFound { .. }) if !error.to_string().contains("NoSuchBucket") => {}
                    result => drop(result?),
                }
            }
            Ok(())
        })
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, RemoteError>> {
        let client = self.client.clone();
        let objects = client.target.store.list(Some(&Path::from(directory)));
        // Each step has its own deadline.
        let steps = stream::try_unfold(Some(objects), move |objects| {
            client.spawn(async move {
                let Some(mut objects) = objects else { return Ok(None) };
                let step: Vec<_> = objects.by_ref().take(LISTED_AT_ONCE).try_collect().await?;
                let rest = (step.len() == LISTED_AT_ONCE).then_some(objects);
                Ok(Some((stream::iter(step).map(Ok), rest)))
            })
        });
        let info = |meta: object_store::ObjectMeta| {
            ObjectInfo::new(meta.location.into(), meta.size, meta.last_modified.timestamp_millis().max(0) as u64)
        };
        steps.try_flatten().map_ok(info).boxed()
    }
}
