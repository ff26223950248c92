//! Runs the engine's requests on an `object_store` client, in a runtime of its own.

use crate::Remote;
use crate::directory::{Directory, version_of};
use crate::errors::{explain, location};
use antidote::RwLock;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, PutMode, UpdateVersion};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};
use strandline::remote::{Bucket, Bytes, Condition, Object, ObjectInfo, RemoteError, RemoteErrorKind, Request};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

const THREADS: usize = 2;

const LISTED_AT_ONCE: usize = 1_000;
/// Writes of this size get a longer deadline after one has timed out, so that a slow uplink makes progress.
const LARGE_BYTES: usize = 64 << 10;
const DEADLINE_FACTOR_MAX: u32 = 16;

pub(crate) struct Target {
    pub store: Arc<dyn ObjectStore>,
    /// Like `store`, without a deadline for each attempt.
    pub upload_store: Arc<dyn ObjectStore>,
    /// For `file://`.
    pub directory: Option<Arc<Directory>>,
    pub endpoint: Option<String>,
    pub secrets: Vec<String>,
}

struct Client {
    url: String,
    settings: Remote,
    target: RwLock<Arc<Target>>,
    /// Multiplies the deadline of large writes.
    deadline_factor: AtomicU32,
    runtime: tokio::runtime::Handle,
}

pub(crate) struct ObjectBucket {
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
    pub(crate) fn start(url: &str, target: Target, settings: Remote) -> std::io::Result<ObjectBucket> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .max_blocking_threads(16)
            .thread_name("strandline-remote")
            .enable_all()
            .build()?;
        let client = Arc::new(Client {
            url: url.to_owned(),
            settings,
            target: RwLock::new(Arc::new(target)),
            deadline_factor: 1.into(),
            runtime: runtime.handle().clone(),
        });
        Ok(ObjectBucket { client, runtime: Some(runtime) })
    }
}

impl Client {
    fn target(&self) -> Arc<Target> {
        self.target.read().clone()
    }

    fn spawn<T: Send + 'static>(&self, work: impl Future<Output = Result<T, Error>> + Send + 'static) -> Request<T> {
        self.spawn_within(self.settings.timeout, work)
    }

    fn spawn_within<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Request<T> {
        let url = self.url.clone();
        let target = self.target();
        let mut task = AbortOnDrop(self.runtime.spawn(async move { tokio::time::timeout(timeout, work).await }));
        async move {
            let unavailable =
                |why| RemoteError::new(RemoteErrorKind::Unavailable, format!("{}: {why}", location(&url, &target)));
            // A caller that blocks inside a tokio task would use up that task's budget, and never be woken.
            match tokio::task::unconstrained(&mut task.0).await {
                Ok(Ok(result)) => result.map_err(|error| explain(&url, &target, &error)),
                Ok(Err(_)) => Err(unavailable(format!("no response within {timeout:?} (remote.timeout)"))),
                Err(_) => Err(unavailable("the request was aborted".to_owned())),
            }
        }
        .boxed()
    }
}

async fn put(target: Arc<Target>, path: Path, bytes: Bytes, condition: Condition) -> Result<(), Error> {
    if let Some(directory) = target.directory.clone() {
        let write = move || match directory.put(path.as_ref(), &bytes, &condition) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Error::Precondition { path: path.into(), source: "its contents differ".into() }),
            Err(error) => Err(Error::Generic { store: "file", source: error.into() }),
        };
        return tokio::task::spawn_blocking(write).await?;
    }
    let mode = match condition {
        Condition::Always => PutMode::Overwrite,
        Condition::Absent => PutMode::Create,
        Condition::Version(tag) => PutMode::Update(UpdateVersion { e_tag: Some(tag), version: None }),
        condition => return Err(Error::NotSupported { source: format!("{condition:?}").into() }),
    };
    let store = if bytes.len() < LARGE_BYTES { &target.store } else { &target.upload_store };
    store.put_opts(&path, bytes.into(), mode.into()).await.map(drop)
}

impl Bucket for ObjectBucket {
    fn url(&self) -> &str {
        &self.client.url
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Request<Object> {
        let (Target { store, directory, .. }, path) = (&*self.client.target(), Path::from(key));
        let (store, is_whole_file) = (store.clone(), directory.is_some() && range.is_none());
        self.client.spawn(async move {
            let result = store.get_opts(&path, GetOptions::new().with_range(range)).await?;
            let (tag, bytes) = (result.meta.e_tag.clone(), Vec::from(result.bytes().await?));
            let version = if is_whole_file { version_of(&bytes) } else { tag.unwrap_or_default() };
            Ok(Object::new(bytes, version))
        })
    }

    fn get_into(&self, key: &str, range: Range<u64>, mut buffer: Vec<u8>) -> Request<Object> {
        let (Target { store, directory: None, .. }, path) = (&*self.client.target(), Path::from(key)) else {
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
        let is_large = bytes.len() >= LARGE_BYTES;
        let client = self.client.clone();
        let write = put(client.target(), Path::from(key), bytes, condition);
        if !is_large {
            return client.spawn(write);
        }
        let started = Instant::now();
        let request =
            client.spawn_within(client.settings.timeout.saturating_mul(client.deadline_factor.load(Relaxed)), write);
        let adapt = move |_: &Result<(), RemoteError>| {
            let needed = (2.0 * started.elapsed().div_duration_f64(client.settings.timeout)).ceil() as u32;
            // The factor drops by at most one per write, since a segment's short last part is not typical.
            let lowest = client.deadline_factor.load(Relaxed) - 1;
            client.deadline_factor.store(needed.max(lowest).clamp(1, DEADLINE_FACTOR_MAX), Relaxed);
        };
        request.inspect(adapt).boxed()
    }

    fn delete(&self, keys: Vec<String>) -> Request<()> {
        let store = self.client.target().store.clone();
        self.client.spawn(async move {
            let mut results = store.delete_stream(stream::iter(keys).map(|key| Ok(Path::from(key))).boxed());
            let mut outcome = Ok(());
            while let Some(result) = results.next().await {
                match result {
                    Err(error @ Error::NotFound { .. }) if !error.to_string().contains("NoSuchBucket") => {}
                    result => outcome = outcome.and(result.map(drop)),
                }
            }
            outcome
        })
    }

    fn reload(&self) -> Result<(), RemoteError> {
        if self.client.target().directory.is_none() {
            let target = Arc::new(self.client.settings.target()?);
            *self.client.target.write() = target;
        }
        Ok(())
    }

    fn list(&self, directory: &str) -> BoxStream<'static, Result<ObjectInfo, RemoteError>> {
        let client = self.client.clone();
        let objects = client.target().store.list(Some(&Path::from(directory)));
        // Each page of `LISTED_AT_ONCE` objects has its own deadline.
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
