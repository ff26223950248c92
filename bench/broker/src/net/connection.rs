//! Reads a connection's requests and sends the responses in order. An idle connection holds no buffer, large messages
//! reserve shared memory, and pending requests are limited. A stalled client is disconnected.

use super::authentication::authenticate;
use super::sending;
use super::socket::CloseReason;
use super::transport::Transport;
use crate::api::{self, PendingRequest, Response};
use crate::broker::{Advertised, Broker};
use crate::frame::Frame;
use crate::limits::{self, Limits, SMALL_BYTES};
use crate::memory::{Reservation, Transfer};
use crate::output::Output;
use crate::profile::{Profile, Role};
use bytes::BytesMut;
use kafka_protocol::messages::ApiKey;
use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

/// The largest request before authentication, in bytes.
pub(super) const BUFFER_BYTES: usize = 4 << 10;

/// Clients with default settings send no larger request.
const USUAL_BYTES_MAX: usize = 2 << 20;

/// A larger request is most likely read only to be refused.
const OVERSIZED_BYTES: usize = 16 << 20;

/// A pending request, with its share of the connection's `waiting_bytes_max` and its memory reservation.
type Queued = (PendingRequest, OwnedSemaphorePermit, Reservation);

/// How long shutdown waits for pending responses.
const END_WAIT: Duration = Duration::from_secs(5);
/// How long a long poll or a join may delay later requests during shutdown.
const POLL_END_WAIT: Duration = Duration::from_millis(500);

/// Serves a client until it disconnects, violates the protocol or a limit, or the broker stops.
pub(super) async fn serve(
    broker: Arc<Broker>,
    (transport, peer): (&Transport, SocketAddr),
    advertised: Option<Arc<Advertised>>,
    mut stop: watch::Receiver<bool>,
) {
    let (queue, queued) = mpsc::channel(broker.limits.requests_max);
    let disconnected = Rc::<Cell<bool>>::default();
    let mut writing = std::pin::pin!(write(transport, queued, &broker, &disconnected));
    let end = tokio::select! {
        // Reading first lets a request that it queues be served in the same poll.
        biased;
        end = read(&broker, (transport, peer), advertised, queue, &mut stop, &disconnected) => end.err(),
        end = &mut writing => return log_close(peer, end.err()),
    };
    let end = match end {
        // The queue is closed, so the writer ends after the last response.
        Some(CloseReason::Stopped) => match tokio::time::timeout(POLL_END_WAIT, &mut writing).await {
            Ok(result) => result.err(),
            Err(_) => {
                disconnected.set(true);
                tokio::time::timeout(END_WAIT, writing).await.map_or(end, Result::err)
            }
        },
        // Requests that have already arrived are still executed.
        end => {
            disconnected.set(true);
            let written = tokio::time::timeout(broker.limits.stall_max, writing).await;
            end.or(written.ok().and_then(Result::err))
        }
    };
    log_close(peer, end);
}

fn log_close(peer: SocketAddr, end: Option<CloseReason>) {
    match end {
        None | Some(CloseReason::Left) => {}
        Some(end @ CloseReason::Stalled) => limits::report("--transfer-timeout", format_args!("{peer}: {end}")),
        Some(end @ CloseReason::Slow) => limits::report("--memory", format_args!("{peer}: {end}")),
        Some(end) => tracing::debug!(%peer, %end, "connection closed"),
    }
}

fn idle_if_stalled(end: CloseReason) -> CloseReason {
    if matches!(end, CloseReason::Stalled) { CloseReason::Idle } else { end }
}

/// Reads and queues requests until the connection or its writer ends.
async fn read(
    broker: &Arc<Broker>,
    (transport, peer): (&Transport, SocketAddr),
    advertised: Option<Arc<Advertised>>,
    queue: mpsc::Sender<Queued>,
    stop: &mut watch::Receiver<bool>,
    disconnected: &Rc<Cell<bool>>,
) -> Result<(), CloseReason> {
    let mut buffer = BytesMut::new();
    let profile = Profile::new(broker.applications.clone(), peer.ip());
    let actor = tokio::select! {
        authenticated = authenticate(broker, (transport, peer), &mut buffer, &profile) => {
            authenticated.map_err(idle_if_stalled)?
        }
        _ = stop.wait_for(|stops| *stops) => return Err(CloseReason::Stopped),
    };
    let client = Rc::new(api::Client::new(actor, advertised, profile, disconnected.clone()));
    let allowance_bytes = broker.limits.waiting_bytes_max;
    let allowance = Arc::new(Semaphore::new(allowance_bytes));
    let mut stopped = std::pin::pin!(stop.wait_for(|stops| *stops));
    let mut produce_must_wait = false;
    loop {
        let (frame, held) = tokio::select! {
            next = read_frame(broker, transport, &mut buffer, Allowed::All) => next?,
            _ = &mut stopped => return Err(CloseReason::Stopped),
        };
        produce_must_wait |= api::precedes_produce(&frame);
        // A Produce runs as soon as it is read, so first wait for earlier requests that it must not overtake.
        if api::is_produce(&frame) && std::mem::take(&mut produce_must_wait) {
            tokio::select! {
                _completed = allowance.acquire_many(allowance_bytes as u32) => {}
                _ = &mut stopped => return Err(CloseReason::Stopped),
            }
        }
        let keeps_memory = needs_waiting_memory(frame.key, frame.body.len(), &broker.limits);
        // Batches are copied out of the frame, so the frame is freed by the end of this statement.
        let accepted = if api::is_produce(&frame) {
            let buffered = std::iter::from_fn(|| buffered_produce(&mut buffer, &broker.limits)).take(queue.capacity());
            let frames = std::iter::once(Ok(frame)).chain(buffered).collect::<Result<_, CloseReason>>()?;
            client.profile.add_role(Role::Producer);
            api::dispatch_produces(broker, frames).await
        } else {
            vec![api::dispatch(broker, frame, &client)]
        };
        if held.is_some() {
            // Copy the unread bytes, or they would keep the large request's allocation alive.
            buffer = BytesMut::from(&buffer[..]);
        }
        let mut held = held.filter(|_| keeps_memory);
        for waiting in accepted {
            let Ok(part) = allowance.clone().acquire_many_owned(waiting.bytes.min(allowance_bytes) as u32).await else {
                return Ok(());
            };
            let Ok(()) = queue.send((waiting, part, held.take())).await else { return Ok(()) };
        }
    }
}

/// Whether a request exceeds `waiting_bytes_max`, and so needs shared memory until its response is ready.
fn needs_waiting_memory(key: i16, bytes: usize, limits: &Limits) -> bool {
    key != ApiKey::Produce as i16 && bytes > limits.waiting_bytes_max
}

/// Which limits apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Allowed {
    /// The configured limits.
    All,
    /// The client must authenticate by this deadline, and may send only small requests until then.
    Unauthenticated(Instant),
}

impl Allowed {
    /// The maximum size of the request that starts with `frame`.
    fn longest(self, frame: &[u8], limits: &Limits) -> usize {
        let is_not_produce = frame.get(4..6).is_some_and(|key| key != (ApiKey::Produce as i16).to_be_bytes());
        match self {
            Allowed::Unauthenticated(_) => BUFFER_BYTES,
            Allowed::All if is_not_produce => limits.request_bytes_max(),
            Allowed::All => limits.frame_bytes_max,
        }
    }

    fn until(self, timeout: Duration) -> Instant {
        let until = Instant::now() + timeout;
        match self {
            Allowed::Unauthenticated(end) => until.min(end),
            Allowed::All => until,
        }
    }
}

/// Reads the next request, and returns it with its memory reservation.
pub(super) async fn read_frame(
    broker: &Broker,
    transport: &Transport,
    buffer: &mut BytesMut,
    allowed: Allowed,
) -> Result<(Frame, Reservation), CloseReason> {
    let (limits, mut held) = (&broker.limits, None);
    let mut transfer: Option<Transfer<'_>> = None;
    // The idle timeout applies between requests. From the first byte on, one deadline covers the whole request.
    let mut deadline = allowed.until(if buffer.is_empty() { limits.idle_max } else { limits.stall_max });
    loop {
        let length = buffer.first_chunk::<4>().map(|length| u32::from_be_bytes(*length) as usize);
        if let Some(length) = length.filter(|length| *length > allowed.longest(buffer, limits)) {
            if allowed == Allowed::All {
                let setting = if length > limits.frame_bytes_max { "batch_bytes_max" } else { "--memory" };
                limits::report(setting, CloseReason::TooLong(length));
            }
            return Err(CloseReason::TooLong(length));
        }
        let whole = length.map_or(4, |length| length + 4);
        // Reserve only once data has arrived, so that a length prefix alone cannot tie up memory.
        if held.is_none() && length.is_some() && buffer.len() >= whole.min(SMALL_BYTES) {
            let wait_started = Instant::now();
            let is_oversized = whole > OVERSIZED_BYTES.max(2 * broker.store().config().batch_bytes_max as usize);
            let key = buffer.get(4..6).map_or(0, |key| i16::from_be_bytes([key[0], key[1]]));
            let memory = match is_oversized {
                _ if needs_waiting_memory(key, whole, limits) => &broker.waiting_memory,
                true => &broker.oversized_memory,
                false if whole > USUAL_BYTES_MAX => &broker.large_memory,
                false => &broker.memory,
            };
            held = memory.take(whole).await;
            transfer = held.as_ref().map(|held| memory.watch(held, buffer.len()));
            deadline += wait_started.elapsed();
        }
        if length.is_some() && buffer.len() >= whole {
            let frame = buffer.split_to(whole).split_off(4).freeze();
            return Ok((Frame::read(frame).map_err(|_| CloseReason::Unreadable)?, held));
        }
        let was_idle = buffer.is_empty();
        if was_idle {
            *buffer = BytesMut::new();
            transport.readable(deadline).await.map_err(idle_if_stalled)?;
        }
        // The extra space shows whether a read has emptied the socket.
        let wanted = if held.is_some() { whole + BUFFER_BYTES } else { SMALL_BYTES };
        if buffer.capacity() < whole.min(wanted) {
            buffer.reserve(wanted - buffer.len());
        }
        let until = transfer.as_ref().map_or(deadline, |transfer| transfer.next_check.min(deadline));
        match (transport.read(buffer, until).await, &mut transfer) {
            (Err(CloseReason::Stalled), Some(transfer)) if until < deadline => {
                if transfer.blocks_others(buffer.len()) {
                    return Err(CloseReason::Slow);
                }
            }
            // The readiness event was spurious.
            (Err(CloseReason::Stalled), _) if was_idle => return Err(CloseReason::Idle),
            (result, _) => result?,
        }
        if was_idle {
            deadline = allowed.until(limits.stall_max);
        }
    }
}

/// Takes the next request if it is a Produce that has fully arrived.
fn buffered_produce(buffer: &mut BytesMut, limits: &Limits) -> Option<Result<Frame, CloseReason>> {
    let &[a, b, c, d, 0, 0, 0, version] = buffer.first_chunk()? else { return None };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    crate::shape::of(ApiKey::Produce, version.into())?;
    let is_ready = length + 4 <= buffer.len() && length <= limits.frame_bytes_max;
    is_ready
        .then(|| Frame::read(buffer.split_to(length + 4).split_off(4).freeze()).map_err(|_| CloseReason::Unreadable))
}

/// Sends responses in request order. Queued requests are still executed after the client has disconnected.
async fn write(
    transport: &Transport,
    mut queue: mpsc::Receiver<Queued>,
    broker: &Broker,
    disconnected: &Cell<bool>,
) -> Result<(), CloseReason> {
    let mut waiting = None;
    let result = match respond(transport, (&mut queue, &mut waiting), broker).await {
        Err(CloseReason::Left | CloseReason::Io(_)) => Ok(()),
        Err(CloseReason::Unreadable) if disconnected.get() => Ok(()),
        result @ (Ok(()) | Err(CloseReason::Unreadable)) => return result,
        // The client may still be sending, so only what is queued is carried out.
        result => {
            queue.close();
            result
        }
    };
    disconnected.set(true);
    while let Some(next) = match waiting.take() {
        None => queue.recv().await,
        next => next,
    } {
        let _unsent = next.0.response.await;
    }
    result
}

/// Writes responses until one fails, coalescing small ones. `waiting` holds the next request if it was not ready.
async fn respond(
    transport: &Transport,
    (queue, waiting): (&mut mpsc::Receiver<Queued>, &mut Option<Queued>),
    broker: &Broker,
) -> Result<(), CloseReason> {
    let timeout = broker.limits.stall_max;
    let (mut out, mut held) = (Output::default(), None);
    loop {
        let next = match waiting.take() {
            Some(next) => Some(next),
            None if out.is_empty() => match queue.recv().await {
                Some(next) => Some(next),
                None => return Ok(()),
            },
            None => queue.try_recv().ok(),
        };
        let response = match next {
            None => None,
            Some(mut next) => {
                match std::future::poll_fn(|context| Poll::Ready(next.0.response.as_mut().poll(context))).await {
                    Poll::Ready(response) => Some(response),
                    Poll::Pending if out.is_empty() => Some(next.0.response.await),
                    Poll::Pending => {
                        *waiting = Some(next);
                        None
                    }
                }
            }
        };
        let is_last = response.is_none();
        if let Some(response) = response {
            let response = response.map_err(|_| CloseReason::Unreadable)?;
            if response.is_old {
                transport.send(std::mem::take(&mut out), Instant::now() + timeout).await?;
                sending::send(transport, broker, response).await?;
                held = None;
            } else {
                out.append(response.frame);
                held = held.or(response.held);
            }
        }
        if !out.is_empty() && (is_last || out.len() >= SMALL_BYTES) {
            let responses = Response { frame: std::mem::take(&mut out), held: held.take(), is_old: false };
            sending::send(transport, broker, responses).await?;
        }
    }
}
