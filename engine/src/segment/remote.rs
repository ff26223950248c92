//! Reads of evicted segments, through one bounded cache of chunks that all threads of a store share.
//!
//! Chunks that were read ahead keep their space until they are consumed or stale. The others are evicted in LRU order,
//! though a reader that is waiting for a chunk still gets it. Without read-ahead a chunk is no larger than its read, so
//! that concurrent readers do not evict each other's unread data.

use super::cache::{Extent, ExtentRead};
use crate::batch::ReadMemory;
use crate::format::object::{OWNER_KEY, Objects};
use crate::id::Uid;
use crate::remote::{Bucket, RemoteError, RemoteErrorKind};
use antidote::Mutex;
use event_listener::Event;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, Shared, ready, select};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use strandline_disk::{BLOCK, DiskError, Errno, OperationKind, Position};

/// No chunk crosses a multiple of this, which divides the size of a part.
pub(crate) const CHUNK_BYTES: usize = 2 << 20;
const CHUNK_BYTES_MIN: usize = 32 << 10;
const CACHE_BYTES: usize = 48 << 20;
/// The read-ahead limit for all readers together.
pub(crate) const AHEAD_BYTES: usize = 40 << 20;
/// Fetches that run at once. Each holds two chunks, or those of one large batch. A small one counts half.
const READERS_MAX: usize = 8;
pub(crate) const MEMORY_BYTES_MAX: usize = CACHE_BYTES + READERS_MAX * 2 * CHUNK_BYTES;
/// Small chunks reserve this much, which bounds the requests in flight.
const RESERVED_BYTES_MIN: usize = 512 << 10;
/// An evicted chunk's buffer serves the next download.
const SPARE_BUFFERS: usize = 4;
const STALE_NS: u64 = 30_000_000_000;

/// Whether a read failed because an object is missing or too short, and not because the bucket refused it.
#[must_use]
pub fn is_missing(error: &DiskError) -> bool {
    error.errno == Errno::NODATA
}

type Download = Shared<BoxFuture<'static, Result<Arc<Extent>, DiskError>>>;

struct Chunk {
    download: Download,
    end: Position,
    charge: usize,
    used_ns: u64,
    is_ahead: bool,
}

#[derive(Default)]
struct Chunks {
    map: BTreeMap<(Uid, Position), Chunk>,
    /// The running fetches. A large one counts as 2, and a small one as 1.
    readers: usize,
    /// How many requests have found the bucket unavailable, and the last error.
    outages: (u64, Option<DiskError>),
    /// Dropping it ends all downloads.
    open: Option<oneshot::Sender<()>>,
}

impl Chunks {
    /// The chunk that contains `at`, and its start.
    fn find(&mut self, uid: Uid, at: Position) -> Option<(Position, &mut Chunk)> {
        let (&(_, start), chunk) = self.map.range_mut((uid, Position(0))..=(uid, at)).next_back()?;
        (at < chunk.end).then_some((start, chunk))
    }

    /// Evicts until `charge` more bytes fit. Returns false if read-ahead should wait.
    fn make_space(&mut self, charge: usize, is_ahead: bool, now_ns: u64) -> bool {
        let is_reserved = |chunk: &Chunk| chunk.is_ahead && now_ns < chunk.used_ns + STALE_NS;
        let reserved =
            self.map.values().filter(|chunk| is_reserved(chunk)).map(|chunk| chunk.charge.max(RESERVED_BYTES_MIN));
        if is_ahead && reserved.sum::<usize>() + charge > AHEAD_BYTES {
            return false;
        }
        let mut used: usize = self.map.values().map(|chunk| chunk.charge).sum();
        while used + charge > CACHE_BYTES
            && let Some((&key, chunk)) = self.map.iter().min_by_key(|(_, chunk)| (is_reserved(chunk), chunk.used_ns))
        {
            used -= chunk.charge;
            self.map.remove(&key);
        }
        true
    }
}

pub struct RemoteCache {
    /// The bucket or, if none is configured, the URL that the manifest records.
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

/// A permit to run one fetch.
pub struct FetchPermit<'a>(&'a RemoteCache, usize);

impl Drop for FetchPermit<'_> {
    fn drop(&mut self) {
        self.0.chunks.lock().readers -= self.1;
        self.0.reader_left.notify(1);
    }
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

    /// Whether a reader is waiting for a download.
    pub fn is_downloading(&self) -> bool {
        self.chunks.lock().map.values().any(|chunk| !chunk.is_ahead && chunk.download.peek().is_none())
    }

    /// Fails all reads, so that closing does not wait for the bucket.
    pub fn close(&self) {
        let mut chunks = self.chunks.lock();
        (chunks.open, chunks.map) = Default::default();
    }

    /// Waits for a fetch permit. Fails if the bucket becomes unavailable meanwhile, since the queue would otherwise
    /// wait out a timeout for every few reads.
    pub async fn turn(&self, bytes: usize) -> Result<FetchPermit<'_>, DiskError> {
        let halves = if bytes <= CHUNK_BYTES / 4 { 1 } else { 2 };
        let seen = self.chunks.lock().outages.0;
        loop {
            let left = self.reader_left.listen();
            {
                let mut chunks = self.chunks.lock();
                if let Some(error) = chunks.outages.1.clone().filter(|_| chunks.outages.0 != seen) {
                    drop((chunks, left));
                    self.reader_left.notify(usize::MAX);
                    return Err(error);
                }
                if chunks.readers < 2 * READERS_MAX {
                    chunks.readers += halves;
                    let is_free = chunks.readers < 2 * READERS_MAX;
                    drop((chunks, left));
                    self.reader_left.notify(usize::from(is_free)); // Notifications do not add up.
                    return Ok(FetchPermit(self, halves));
                }
            }
            left.await;
        }
    }

    /// Returns `error` unless it shows that an object is gone. At a wrong or unmounted prefix, all seem to be.
    pub async fn confirm_missing(&self, error: DiskError) -> Result<(), DiskError> {
        let Some(bucket) = self.bucket.as_ref().ok().filter(|_| is_missing(&error)) else { return Err(error) };
        let unconfirmed = |why| {
            DiskError::new(OperationKind::Read, OWNER_KEY, Errno::REMOTE).with_note(format!("{why}: check remote.url"))
        };
        bucket.get(OWNER_KEY, None).await.map(drop).map_err(unconfirmed)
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
                let message = format!("the records are only in {url}: set remote.url");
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
                Either::Left((Ok(_), _)) => RemoteError::new(RemoteErrorKind::NotFound, "the object is too short"),
                Either::Left((Err(error), _)) => error,
                Either::Right(_) => RemoteError::new(RemoteErrorKind::Unavailable, "the store is closing"),
            };
            // Never EIO, which would count as local corruption.
            let errno = match kind {
                RemoteErrorKind::Unavailable => Errno::AGAIN,
                RemoteErrorKind::NotFound => Errno::NODATA,
                _ => Errno::REMOTE,
            };
            let error = DiskError::new(OperationKind::Read, key, errno).with_note(message);
            if let Some(chunks) = chunks.upgrade().filter(|_| errno == Errno::AGAIN) {
                let outages = &mut chunks.lock().outages;
                *outages = (outages.0 + 1, Some(error.clone()));
            }
            Err(error)
        };
        download.boxed().shared()
    }
}

/// How to reach a segment's copy in the bucket. Also used for an uploaded segment that is not evicted yet.
#[derive(Clone, Debug)]
pub struct Evicted {
    pub cache: Arc<RemoteCache>,
    /// The owner epoch of the bucket prefix under which it was uploaded.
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
    /// The range of a new chunk for the start of `wanted`. The index and footer share one, unless the segment is tiny.
    fn span(&self, chunks: &Chunks, wanted: Range<Position>) -> Range<Position> {
        let uid = self.objects.uid;
        let index_at = self.objects.index_at();
        let size = Position(self.objects.size());
        if index_at.0 <= CHUNK_BYTES_MIN as u64 {
            return Position(0)..size;
        }
        if wanted.start >= index_at {
            return index_at..size;
        }
        let start = wanted.start.block_floor(BLOCK);
        let limit = start.block_floor(CHUNK_BYTES).plus(CHUNK_BYTES).min(index_at);
        let end = wanted.end.max(start.plus(CHUNK_BYTES_MIN)).min(limit).block_ceiling(BLOCK);
        start..chunks.map.range((uid, start.plus(1))..(uid, end)).next().map_or(end, |((_, next), _)| *next)
    }

    /// Starts reading a chunk with the start of `wanted`, and returns where it ends.
    pub(super) fn read(&self, wanted: Range<Position>, now_ns: u64) -> (Position, ExtentRead) {
        let at = wanted.start;
        if at.0 >= self.objects.size() {
            return (at.plus(CHUNK_BYTES), ready(Ok(Arc::new(Extent::owned(at, Vec::new().into())))).boxed_local());
        }
        let cached = self.cache.chunks.lock().find(self.objects.uid, at).map(|(_, chunk)| {
            chunk.used_ns = now_ns;
            (chunk.end, chunk.download.clone())
        });
        // Polled outside the lock, which a failing download takes.
        if let Some((end, download)) = cached
            && download.clone().now_or_never().is_none_or(|result| result.is_ok_and(|extent| !extent.is_suspect()))
        {
            return (end, download.boxed_local());
        }
        let mut chunks = self.cache.chunks.lock();
        if let Some((start, _)) = chunks.find(self.objects.uid, at) {
            chunks.map.remove(&(self.objects.uid, start));
        }
        let span = self.span(&chunks, wanted);
        chunks.make_space(charge(&span), false, now_ns);
        (span.end, self.insert(&mut chunks, span, false, now_ns).boxed_local())
    }

    /// Ends the reservation of the chunks that a reader has passed, or of the index.
    pub fn note_consumed(&self, end: Position) {
        let uid = self.objects.uid;
        let index_at = self.objects.index_at();
        let start = if end > index_at { index_at } else { Position(0) };
        // Durable markers may follow the last batch.
        let is_last = end.plus(2 * BLOCK) >= index_at;
        for (_, chunk) in self.cache.chunks.lock().map.range_mut((uid, start)..(uid, end)) {
            chunk.is_ahead &= chunk.end > end && !is_last;
        }
    }

    /// Starts downloading `range` in requests of `chunk_bytes`. Returns false if there was not space for all of it.
    pub fn prefetch(&self, range: Range<Position>, chunk_bytes: usize, now_ns: u64) -> bool {
        let mut chunks = self.cache.chunks.lock();
        let mut at = range.start;
        while at < range.end.min(Position(self.objects.size())) {
            if let Some((_, chunk)) = chunks.find(self.objects.uid, at) {
                chunk.used_ns = now_ns;
                at = chunk.end;
                continue;
            }
            let span = self.span(&chunks, at..at.plus(chunk_bytes));
            if !chunks.make_space(charge(&span), true, now_ns) {
                return false;
            }
            at = span.end;
            drop(self.insert(&mut chunks, span, true, now_ns));
        }
        true
    }

    /// Drops its chunks from the cache, since the objects may have been replaced.
    pub fn invalidate(&self) {
        self.cache.chunks.lock().map.retain(|(uid, _), _| *uid != self.objects.uid);
    }

    fn insert(&self, chunks: &mut Chunks, span: Range<Position>, is_ahead: bool, used_ns: u64) -> Download {
        let download = self.cache.download(self.objects, span.clone());
        let chunk = Chunk { download: download.clone(), end: span.end, charge: charge(&span), used_ns, is_ahead };
        chunks.map.insert((self.objects.uid, span.start), chunk);
        download
    }
}

fn charge(span: &Range<Position>) -> usize {
    (span.end.since(span.start) as usize).max(CHUNK_BYTES_MIN / 2)
}
