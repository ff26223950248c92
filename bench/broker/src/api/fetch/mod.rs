//! Handles Fetch. It returns whole, durable batches once `min_bytes` are available or `max_wait_ms` has passed.

mod encode;
mod read;
mod session;

pub(crate) use encode::read_again;

use super::Response;
use crate::broker::Broker;
use crate::frame::Frame;
use crate::limits::SMALL_BYTES;
use crate::memory::{self, Reservation};
use crate::shape::Malformed;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use read::{FetchReader, Fetched, Part};
use session::Session;
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use strandline::LogId;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// The longest that a client may wait for records.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a large response waits for memory.
const MEMORY_WAIT: Duration = Duration::from_millis(100);
/// While memory is scarce, a response gets a quarter of what is free, but at least this much.
const SHARE_BYTES_MIN: usize = 1 << 20;
/// The first version that names topics by ID.
const BY_ID: i16 = 13;
/// The shortest pause between two reads that find too little.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// How many fetched partitions a connection remembers.
const KNOWN_MAX: usize = 1_024;

/// The fetch state of one connection. Its session ends with it, and the client then starts another.
#[derive(Default)]
pub(super) struct Fetcher {
    session: Cell<Option<Box<Session>>>,
    /// See [`FetchReader::batch_bytes`].
    batch_bytes: Cell<usize>,
    /// Whether the consumer has just fallen behind: its last response was cut short and held only recent records.
    is_lagging: Cell<bool>,
    /// The partitions that this connection has fetched, up to a limit.
    known: RefCell<HashSet<LogId>>,
}

impl Fetcher {
    pub(crate) async fn handle(&self, broker: &Arc<Broker>, frame: &Frame) -> Result<Response, Malformed> {
        let request: FetchRequest = frame.decode()?;
        let refuse = |error: ResponseError| {
            Ok(frame.respond(&FetchResponse::default().with_error_code(error.code())).unwrap_or_default().into())
        };
        let mut session = match self.session_of(&request) {
            Ok(session) => session,
            Err(error) => return refuse(error),
        };
        if request.session_epoch > 0 && session.uses_ids != (frame.version >= BY_ID) {
            return refuse(ResponseError::FetchSessionTopicIdError);
        }
        session.uses_ids = frame.version >= BY_ID;
        let added = session.update(broker, &request);
        if session.id != 0 && !session.reserve(broker) {
            crate::limits::report("--memory", "there is no memory for its fetch session");
            if request.session_epoch != 0 {
                return refuse(ResponseError::FetchSessionIdNotFound);
            }
            session.id = 0;
        }
        if session.has_failed() {
            broker.refresh().await;
            session.resolve(broker);
        }
        let begun = added.iter().map(|key| &session.entries[*key]);
        let begun = begun.filter_map(|new| Some((new.log.as_ref().ok()?, new.offset)));
        // Only a connection's first fetch counts, since a running consumer may share a new member's client ID.
        for (log, offset) in begun.filter(|(log, _)| self.is_first_fetch(log.id())) {
            broker.starts.note(&broker.node, &frame.client, log, offset);
        }

        let wait_ms = if session.len() == 0 { 0 } else { request.max_wait_ms.max(0) };
        let deadline = Instant::now() + Duration::from_millis(wait_ms as u64).min(WAIT_MAX);
        let reader = FetchReader {
            broker,
            version: frame.version,
            deadline,
            batch_bytes: &self.batch_bytes,
            is_lagging: self.is_lagging.get(),
        };
        let (held, Fetched { mut parts, bytes, is_old, is_final, .. }) = collect(&reader, &mut session, &request).await;
        self.is_lagging.set(
            is_final && bytes > 0 && !parts.iter().filter_map(|part| part.batches.first()).any(crate::old_data::is_old),
        );
        parts.iter().for_each(|part| session.note_served(part.key, part.error.is_some()));
        // A partition that is new, or whose bounds have moved, is listed even without records.
        let moved = session.update_bounds(parts.iter().map(|part| part.key).chain(added.iter().copied()));
        parts.extend(added.into_iter().chain(moved).map(|key| Part { key, ..Part::default() }));
        parts.sort_by_key(|part| part.key);
        parts.dedup_by_key(|part| part.key);
        let frame = encode::response(frame, &session, &parts, bytes > SMALL_BYTES);
        broker.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
        if session.id != 0 {
            self.session.set(Some(session));
        }
        Ok(Response { held: memory::shrink(held, frame.len()), frame, is_old })
    }

    fn is_first_fetch(&self, log: &LogId) -> bool {
        let mut known = self.known.borrow_mut();
        !known.contains(log) && (known.len() >= KNOWN_MAX || known.insert(log.clone()))
    }

    /// Epoch 0 starts a session, and -1 fetches without one. Both end the session that they name.
    fn session_of(&self, request: &FetchRequest) -> Result<Box<Session>, ResponseError> {
        static SESSIONS: AtomicU32 = AtomicU32::new(0);
        let mut kept = self.session.take();
        let named = kept.take_if(|session| session.id == request.session_id);
        self.session.set(kept);
        let mut session = match (request.session_epoch, named) {
            (-1 | 0, _) => Box::default(),
            (epoch, Some(session)) if session.epoch == epoch => session,
            (_, Some(session)) => {
                self.session.set(Some(session));
                return Err(ResponseError::InvalidFetchSessionEpoch);
            }
            (_, None) => return Err(ResponseError::FetchSessionIdNotFound),
        };
        if request.session_epoch == 0 {
            session.id = (SESSIONS.fetch_add(1, Ordering::Relaxed) % i32::MAX as u32) as i32 + 1;
        }
        session.epoch = session.epoch.wrapping_add(1).max(1);
        Ok(session)
    }
}

/// Reads until it has `min_bytes` or the deadline passes. It holds no memory while it waits.
async fn collect(reader: &FetchReader<'_>, session: &mut Session, request: &FetchRequest) -> (Reservation, Fetched) {
    let limit = (request.max_bytes.max(0) as usize).min(reader.broker.limits.fetch_bytes_max);
    let deadline = reader.deadline;
    if request.min_bytes > 0 && request.max_wait_ms > 0 && session.len() > 0 && !session.has_failed() {
        let _ = timeout_at(deadline, session.wait()).await;
    }
    let first_read = Instant::now();
    loop {
        let (held, fetched) = read_within(reader, session, limit).await;
        if fetched.is_final || fetched.bytes >= request.min_bytes.max(0) as usize || Instant::now() >= deadline {
            return (held, fetched);
        }
        drop(held);
        let seen = Vec::from_iter(fetched.parts.into_iter().map(|part| (part.key, part.next)));
        seen.iter().for_each(|(key, next)| session.watch_from(*key, Some(*next)));
        let _ = timeout_at(deadline, session.wait()).await;
        seen.iter().for_each(|(key, _)| session.watch_from(*key, None));
        // Each round rereads everything, so the pause between rounds grows.
        sleep_until(deadline.min(Instant::now() + (first_read.elapsed() / 4).max(PAUSE_MIN))).await;
    }
}

/// Reserves memory for the response, then reads. If stalled clients hold all of the memory, it reads a response that
/// is small enough to need no reservation.
async fn read_within(reader: &FetchReader<'_>, session: &mut Session, limit: usize) -> (Reservation, Fetched) {
    let permit = reader.download_permit(session).await;
    // Without a bucket, let the read run, so that it fails with a specific error.
    let may_download = permit.is_some() || reader.broker.store().config().bucket().is_none();
    let memory = &reader.broker.fetch_memory;
    let limit = limit.min((memory.free_bytes() / 4).max(SHARE_BYTES_MIN));
    let granted = timeout(MEMORY_WAIT, memory.take(limit)).await.ok();
    let limit = if granted.is_some() { limit } else { SMALL_BYTES };
    let mut fetched = reader.read(session, limit, may_download).await;
    fetched.is_final |= granted.is_none() && fetched.bytes > 0;
    if fetched.bytes <= limit.max(SMALL_BYTES) {
        return (granted.flatten(), fetched);
    }
    // The first batch alone exceeds the limit, and batches are never split.
    let needed = fetched.bytes;
    drop(granted);
    if let Some(held) = memory.try_take(needed) {
        return (Some(held), fetched);
    }
    drop(fetched);
    (memory.take(needed).await, reader.read(session, limit, may_download).await)
}
