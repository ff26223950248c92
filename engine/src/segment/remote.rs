//! Reads of evicted segments, through one bounded cache of chunks that all threads of a store share.
//!
//! Chunks that were read ahead keep their space until they are used or stale. The others are evicted in LRU order, and
//! whoever waits for a chunk gets it regardless.

use super::cache::{Extent, ExtentRead};
use crate::batch::ReadMemory;
use crate::format::object::Objects;
use crate::id::Uid;
use crate::remote::{Bucket, RemoteError, RemoteErrorKind};
use event_listener::Event;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, Shared, ready, select};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use strandline_disk::{DiskError, Errno, Position, Verb};

/// The size of a request. It divides the size of a part.
pub const CHUNK_BYTES: usize = 2 << 20;
const CACHE_BYTES: usize = 48 << 20;
/// For all readers together.
pub const AHEAD_BYTES: usize = 40 << 20;
/// Fetches that run at once. Each holds two chunks, or those of one large batch.
const READERS_MAX: usize = 8;
pub const MEMORY_BYTES_MAX: usize = CACHE_BYTES + READERS_MAX * 2 * CHUNK_BYTES;
/// Small chunks count as this much, which bounds the requests in flight.
const CHARGE_BYTES_MIN: usize = 512 << 10;
/// An evicted chunk's buffer serves the next download.
const SPARE_BUFFERS: usize = 4;
const STALE_NS: u64 = 5_000_000_000;

type Download = Shared<BoxFuture<'static, Result<Arc<Extent>, DiskError>>>;

struct Chunk {
    download: Download,
    charge: usize,
    used_ns: u64,
    is_ahead: bool,
}

#[derive(Default)]
struct Chunks {
    map: BTreeMap<(Uid, Position), Chunk>,
    readers: usize,
    /// How many requests have found the bucket unavailable, and the last error.
    outages: (u64, Option<DiskError>),
    /// Dropping it ends all downloads.
    open: Option<oneshot::Sender<()>>,
}

impl Chunks {
    /// Evicts until `charge` more bytes fit. Returns false if read-ahead should wait.
    fn make_space(&mut self, charge: usize, is_ahead: bool, now_ns: u64) -> bool {
        let is_reserved = |chunk: &Chunk| chunk.is_ahead && now_ns < chunk.used_ns + STALE_NS;
        let reserved: usize = self.map.values().filter(|chunk| is_reserved(chunk)).map(|chunk| chunk.charge).sum();
        if is_ahead && reserved + charge > AHEAD_BYTES {
            return false;
        }
        while self.map.values().map(|chunk| chunk.charge).sum::<usize>() + charge > CACHE_BYTES
            && let Some((&key, _)) = self.map.iter().min_by_key(|(_, chunk)| (is_reserved(chunk), chunk.used_ns))
        {
            self.map.remove(&key);
        }
        true
    }
}

pub struct RemoteCache {
    /// Or else where the manifest says that the bucket is.
    bucket: Result<Arc<dyn Bucket>, String>,
    chunks: Arc<Mutex<Chunks>>,
    memory: ReadMemory,
    reader_left: Event,
    closed: Shared<oneshot::Receiver<()>>,
}

impl std::fmt::Debug for RemoteCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("RemoteCache").field(&self.url()).finish()
    }
}

impl Default for RemoteCache {
    fn default() -> RemoteCache {
        RemoteCache::new(None, "")
    }
}

/// The right to run a fetch.
pub struct Turn<'a>(&'a RemoteCache);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        lock(&self.0.chunks).readers -= 1;
        self.0.reader_left.notify(1);
    }
}

fn lock(chunks: &Mutex<Chunks>) -> MutexGuard<'_, Chunks> {
    chunks.lock().unwrap_or_else(PoisonError::into_inner)
}

impl RemoteCache {
    #[must_use]
    pub fn new(bucket: Option<Arc<dyn Bucket>>, recorded_url: &str) -> RemoteCache {
        let (open, closed) = oneshot::channel();
        let chunks = Arc::new(Mutex::new(Chunks { open: Some(open), ..Chunks::default() }));
        let bucket = bucket.ok_or_else(|| recorded_url.to_owned());
        RemoteCache {
            bucket,
            chunks,
            memory: ReadMemory::new(SPARE_BUFFERS, CHUNK_BYTES),
            reader_left: Event::new(),
            closed: closed.shared(),
        }
    }

    /// Empty if the store has never had a bucket.
    pub fn url(&self) -> &str {
        self.bucket.as_ref().map_or_else(String::as_str, |bucket| bucket.url())
    }

    /// Whether a chunk that was asked for has not arrived.
    pub fn is_downloading(&self) -> bool {
        lock(&self.chunks).map.values().any(|chunk| !chunk.is_ahead && chunk.download.peek().is_none())
    }

    /// Fails all reads, so that closing does not wait for the bucket.
    pub fn close(&self) {
        let mut chunks = lock(&self.chunks);
        (chunks.open, chunks.map) = Default::default();
    }

    /// Waits until few enough fetches run. If the bucket fails meanwhile, so does this: the queue would otherwise take
    /// a timeout for every few reads.
    pub async fn turn(&self) -> Result<Turn<'_>, DiskError> {
        let seen = lock(&self.chunks).outages.0;
        loop {
            let left = self.reader_left.listen();
            {
                let mut chunks = lock(&self.chunks);
                if let Some(error) = chunks.outages.1.clone().filter(|_| chunks.outages.0 != seen) {
                    drop((chunks, left));
                    self.reader_left.notify(usize::MAX);
                    return Err(error);
                }
                if chunks.readers < READERS_MAX {
                    chunks.readers += 1;
                    let is_free = chunks.readers < READERS_MAX;
                    drop((chunks, left));
                    self.reader_left.notify(usize::from(is_free)); // Notifications do not add up.
                    return Ok(Turn(self));
                }
            }
            left.await;
        }
    }

    fn download(&self, objects: Objects, span: Range<Position>) -> Download {
        let part = objects.part_at(span.start);
        let (key, base) = (objects.key(part), objects.span(part).start);
        let range = span.start.0 - base..span.end.0 - base;
        // A smaller chunk would hold more memory than it is charged.
        let memory = (span.end.since(span.start) == CHUNK_BYTES as u64).then(|| self.memory.clone());
        let request = match (&self.bucket, &memory) {
            (Ok(bucket), Some(memory)) => bucket.get_into(&key, range, memory.buffer(CHUNK_BYTES)),
            (Ok(bucket), None) => bucket.get(&key, Some(range)),
            (Err(url), _) => {
                let message = format!("the segment is only in {url}: set remote.url");
                ready(Err(RemoteError::new(RemoteErrorKind::Invalid, message))).boxed()
            }
        };
        let (chunks, closed) = (Arc::downgrade(&self.chunks), self.closed.clone());
        let download = async move {
            let RemoteError { kind, message } = match select(request, closed).await {
                Either::Left((Ok(object), _)) if object.bytes.len() as u64 == span.end.since(span.start) => {
                    let bytes = match memory {
                        Some(memory) => memory.share(object.bytes),
                        None => object.bytes.into(),
                    };
                    return Ok(Arc::new(Extent::owned(span.start, bytes)));
                }
                Either::Left((Ok(_), _)) => RemoteError::new(RemoteErrorKind::Invalid, "the object is too short"),
                Either::Left((Err(error), _)) => error,
                Either::Right(_) => RemoteError::new(RemoteErrorKind::Unavailable, "the store is closing"),
            };
            // Never EIO, which would count as local corruption.
            let errno = if kind == RemoteErrorKind::Unavailable { Errno::AGAIN } else { Errno::REMOTE };
            let error = DiskError::new(Verb::Read, format!("{key} ({message})"), errno);
            if let Some(chunks) = chunks.upgrade().filter(|_| errno == Errno::AGAIN) {
                let outages = &mut lock(&chunks).outages;
                *outages = (outages.0 + 1, Some(error.clone()));
            }
            Err(error)
        };
        download.boxed().shared()
    }
}

/// Marks a segment as evicted, and says how to reach it.
#[derive(Clone, Debug)]
pub struct Evicted {
    pub cache: Arc<RemoteCache>,
    pub term: u16,
}

impl PartialEq for Evicted {
    fn eq(&self, other: &Evicted) -> bool {
        self.term == other.term
    }
}

impl Eq for Evicted {}

/// An evicted segment's objects, read as one file.
#[derive(Clone, Debug)]
pub struct RemoteFile {
    pub cache: Arc<RemoteCache>,
    pub objects: Objects,
}

impl RemoteFile {
    /// The chunk with `at`. The index and the footer are one of their own, unless the segment is small.
    fn chunk(&self, at: Position) -> Range<Position> {
        let (index_at, size) = (self.objects.index_at(), Position(self.objects.size()));
        match at.block_floor(CHUNK_BYTES) {
            _ if index_at.0 <= CHUNK_BYTES as u64 => Position(0)..size,
            _ if at >= index_at => index_at..size,
            start => start..start.plus(CHUNK_BYTES).min(index_at),
        }
    }

    /// Starts reading the chunk with `at`, and returns where it ends.
    pub(super) fn read(&self, at: Position, now_ns: u64) -> (Position, ExtentRead) {
        if at.0 >= self.objects.size() {
            return (at.plus(CHUNK_BYTES), ready(Ok(Arc::new(Extent::owned(at, Vec::new().into())))).boxed_local());
        }
        let span = self.chunk(at);
        let key = (self.objects.uid, span.start);
        let cached = lock(&self.cache.chunks).map.get_mut(&key).map(|chunk| {
            (chunk.used_ns, chunk.is_ahead) = (now_ns, false);
            chunk.download.clone()
        });
        // Polled outside the lock, which a failing download takes.
        let is_usable = |download: &Download| {
            download.clone().now_or_never().is_none_or(|result| result.is_ok_and(|extent| !extent.is_suspect()))
        };
        let download = cached.filter(is_usable).unwrap_or_else(|| {
            let mut chunks = lock(&self.cache.chunks);
            chunks.map.remove(&key);
            chunks.make_space(charge(&span), false, now_ns);
            self.insert(&mut chunks, span.clone(), false, now_ns)
        });
        (span.end, download.boxed_local())
    }

    /// Starts downloading `range`. Returns false if there was not space for all of it.
    pub fn prefetch(&self, range: Range<Position>, now_ns: u64) -> bool {
        let (mut chunks, mut at) = (lock(&self.cache.chunks), range.start);
        while at < range.end.min(Position(self.objects.size())) {
            let span = self.chunk(at);
            at = span.end;
            if let Some(chunk) = chunks.map.get_mut(&(self.objects.uid, span.start)) {
                chunk.used_ns = now_ns;
            } else if chunks.make_space(charge(&span), true, now_ns) {
                drop(self.insert(&mut chunks, span, true, now_ns));
            } else {
                return false;
            }
        }
        true
    }

    fn insert(&self, chunks: &mut Chunks, span: Range<Position>, is_ahead: bool, used_ns: u64) -> Download {
        let (key, charge) = ((self.objects.uid, span.start), charge(&span));
        let download = self.cache.download(self.objects, span);
        chunks.map.insert(key, Chunk { download: download.clone(), charge, used_ns, is_ahead });
        download
    }
}

fn charge(span: &Range<Position>) -> usize {
    (span.end.since(span.start) as usize).max(CHARGE_BYTES_MIN)
}
