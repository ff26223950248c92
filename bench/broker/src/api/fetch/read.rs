//! Reads a fetch's partitions within its size limit. Cached data is read inline, and other data concurrently.

use super::session::{Entry, Session};
use crate::api::acknowledged_end;
use crate::broker::Broker;
use crate::{errors, old_data};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::ResponseError;
use std::cell::Cell;
use std::time::Duration;
use strandline::{Codec, Log, Offset, ReadError, ReadOptions, ReadResponse, StoredBatch};
use tokio::time::{Instant, timeout_at};

const READS_AT_ONCE: usize = 16;

/// A read is not split into smaller shares than this.
const SHARE_BYTES_MIN: usize = 64 << 10;

/// The longest wait for the bucket. The download continues, and a later fetch finds it in the cache.
const REMOTE_WAIT: Duration = Duration::from_secs(2);
/// The shortest wait for the bucket, if there is nothing else to send.
const REMOTE_WAIT_MIN: Duration = Duration::from_millis(50);

/// The result for one partition.
#[derive(Default)]
pub(super) struct Part {
    /// The partition's index in the session's entries.
    pub key: usize,
    pub error: Option<ResponseError>,
    pub batches: Vec<StoredBatch>,
    pub next: Offset,
}

#[derive(Default)]
pub(super) struct Fetched {
    pub parts: Vec<Part>,
    pub bytes: usize,
    /// Some of the records were stored long ago.
    pub is_old: bool,
    /// Waiting would not help: there is an error to report, or more to read than fits.
    pub is_final: bool,
    /// The partition that has waited longest. It gets a batch of any size, so that a large one cannot starve.
    first: Option<usize>,
}

pub(super) struct FetchReader<'a> {
    pub broker: &'a Broker,
    pub version: i16,
    /// The end of the client's wait.
    pub deadline: Instant,
    /// The size of the last batch that was not in memory. A read returns at least one, whatever its share.
    pub batch_bytes: &'a Cell<usize>,
    /// Whether the consumer has just fallen behind, so that bulk producers wait for its reads.
    pub is_lagging: bool,
}

/// Whether the entry's offset is only in the bucket.
fn is_evicted(entry: &Entry) -> bool {
    entry.log.as_ref().is_ok_and(|log| (log.earliest()..log.eviction().evicted_end()).contains(&entry.offset))
}

impl FetchReader<'_> {
    /// Waits for a download permit if the fetch needs one. A hung bucket must not tie up all memory for responses.
    pub(crate) async fn download_permit(&self, session: &mut Session) -> Option<tokio::sync::SemaphorePermit<'_>> {
        let is_needed = self.broker.store().config().bucket().is_some()
            && session.ready().iter().any(|key| is_evicted(&session.entries[*key]));
        if is_needed { timeout_at(self.deadline, self.broker.downloads.acquire()).await.ok()?.ok() } else { None }
    }

    pub(crate) async fn read(&self, session: &mut Session, limit: usize, may_download: bool) -> Fetched {
        let mut keys = session.ready();
        let mut fetched =
            Fetched { parts: Vec::with_capacity(keys.len()), first: keys.first().copied(), ..Fetched::default() };
        let remote_deadline = || self.broker.store().config().bucket().map(|_| Instant::now() + REMOTE_WAIT);
        let evicted = Vec::from_iter(keys.iter().copied().filter(|key| is_evicted(&session.entries[*key])));
        if !evicted.is_empty() {
            // Local partitions keep half of the response, and wait no longer than the client allows.
            let share = if evicted.len() < keys.len() { limit / 2 } else { limit };
            let until = match evicted.len() {
                count if count < keys.len() => remote_deadline().min(Some(self.deadline)),
                count if count < session.len() => {
                    remote_deadline().min(Some(self.deadline.max(Instant::now() + REMOTE_WAIT_MIN)))
                }
                _ => remote_deadline(),
            };
            if may_download {
                self.read_some(session, &evicted, share, until, &mut fetched).await;
            }
            keys = session.ready();
            keys.retain(|key| !is_evicted(&session.entries[*key]) && fetched.parts.iter().all(|part| part.key != *key));
        }
        if fetched.bytes == 0 {
            fetched.first = keys.first().copied();
        }
        let _priority = self.is_lagging.then(|| self.broker.fairness.prioritize());
        // A damaged local file is read from the bucket too.
        self.read_some(session, &keys, limit, remote_deadline(), &mut fetched).await;
        fetched
    }

    async fn read_some(
        &self,
        session: &Session,
        keys: &[usize],
        limit: usize,
        until: Option<Instant>,
        fetched: &mut Fetched,
    ) {
        let mut uncached = Vec::new();
        for &key in keys {
            let entry = &session.entries[key];
            let bytes = limit.saturating_sub(fetched.bytes).min(entry.bytes_max);
            match &entry.log {
                // An offline drive does not end the wait, or the client would retry in a tight loop.
                Err(error @ ResponseError::KafkaStorageError) => {
                    fetched.parts.push(Part { key, error: Some(*error), ..Part::default() })
                }
                Err(error) => fetched.fail(key, *error),
                Ok(_) if bytes == 0 && fetched.bytes > 0 && fetched.first != Some(key) => fetched.is_final = true,
                // Cached partitions leave half of the limit for uncached ones, which would otherwise starve.
                Ok(log)
                    if fetched.bytes + bytes <= if uncached.is_empty() { limit } else { limit / 2 }
                        && self.broker.old_data.piece_limit().is_none()
                        && let Some(read) =
                            log.read_cached(entry.offset, ReadOptions { bytes, past_durable: false }) =>
                {
                    self.add(fetched, key, entry, read, bytes)
                }
                Ok(log) => uncached.push((key, log)),
            }
        }
        if !uncached.is_empty() {
            let reading = Box::pin(self.read_concurrently(session, uncached, limit, fetched));
            match until {
                Some(until) => {
                    if timeout_at(until, reading).await.is_err() {
                        fetched.is_final = true;
                    }
                }
                None => reading.await,
            }
        }
    }

    async fn read_concurrently(
        &self,
        session: &Session,
        logs: Vec<(usize, &Log)>,
        limit: usize,
        fetched: &mut Fetched,
    ) {
        let share = (limit.saturating_sub(fetched.bytes) / logs.len().min(READS_AT_ONCE)).max(SHARE_BYTES_MIN);
        let mut logs = logs.into_iter().peekable();
        let mut reads = FuturesUnordered::new();
        let mut reserved = 0;
        loop {
            while let Some(&(key, log)) = logs.peek().filter(|_| reads.len() < READS_AT_ONCE) {
                let entry = &session.entries[key];
                let left = limit.saturating_sub(fetched.bytes + reserved);
                let bytes = share.min(entry.bytes_max).min(left).max(1);
                let expected = bytes.max(self.batch_bytes.get());
                // A batch that cannot be sent would be read in vain.
                if expected > left && fetched.first != Some(key) && (fetched.bytes > 0 || !reads.is_empty()) {
                    break;
                }
                reserved += expected;
                let read = log.unless_offline(read_batches(self.broker, log, entry.offset, bytes));
                reads.push(async move { (key, expected, read.await.unwrap_or((Err(ReadError::ShardGone), false))) });
                logs.next();
            }
            let Some((key, expected, (read, is_old))) = reads.next().await else { break };
            let entry = &session.entries[key];
            reserved -= expected;
            read.iter()
                .filter_map(|read| read.batches.first())
                .for_each(|first| self.batch_bytes.set(first.payload().len()));
            fetched.is_old |= is_old;
            self.add(fetched, key, entry, read, limit.saturating_sub(fetched.bytes).min(entry.bytes_max));
        }
        fetched.is_final |= logs.peek().is_some();
    }

    fn add(&self, fetched: &mut Fetched, key: usize, entry: &Entry, read: ReadResponse, bytes_max: usize) {
        let mut read = match read {
            Ok(read) => read,
            Err(ReadError::Overloaded { .. }) => return,
            Err(error) => return fetched.fail(key, errors::of_read(&error)),
        };
        if self.version < 10 && read.batches.iter().any(|batch| batch.is_foreign() && batch.codec() == Codec::Zstd) {
            return fetched.fail(key, ResponseError::UnsupportedCompressionType);
        }
        // Batches that an application compressed are sent uncompressed.
        read.limit_decoded(bytes_max);
        let bytes: usize = read.batches.iter().map(StoredBatch::decoded_bytes).sum();

        if bytes > bytes_max && fetched.first != Some(key) && fetched.bytes > 0 {
            fetched.is_final = true;
        } else if read.next > entry.offset {
            let is_behind = entry.log.as_ref().is_ok_and(|log| read.next < log.latest());
            fetched.is_final |= bytes == 0 || is_behind;
            fetched.bytes += bytes;
            fetched.parts.push(Part { key, error: None, batches: read.batches, next: read.next });
        }
    }
}

impl Fetched {
    fn fail(&mut self, key: usize, error: ResponseError) {
        self.is_final = true;
        self.parts.push(Part { key, error: Some(error), ..Part::default() });
    }
}

/// Reads batches, and returns whether they are old data. While producers are active, old data is read in small pieces.
async fn read_batches(broker: &Broker, log: &Log, from: Offset, bytes: usize) -> (ReadResponse, bool) {
    // A client may know offsets that `acks=1` has acknowledged.
    if from > log.latest() && from > acknowledged_end(log).await && from <= log.bounds().written_end {
        return (Ok(Default::default()), false);
    }
    let Some(piece) = broker.old_data.piece_limit() else { return (log.read(from, bytes).await, false) };
    let read = log.read(from, piece.min(bytes)).await;
    let is_old = matches!(&read, Ok(read) if read.batches.first().is_some_and(old_data::is_old));
    let has_more = matches!(&read, Ok(read) if !read.batches.is_empty() && read.next < log.latest());
    // The data is recent, so read the full size. The first piece is now cached.
    if !is_old && has_more && bytes > piece { (log.read(from, bytes).await, false) } else { (read, is_old) }
}
