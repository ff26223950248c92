//! Reads a connection's requests and sends the responses in order. An idle connection holds no buffer, large messages
//! reserve shared memory, and pending requests are limited. A stalled client is disconnected.

use super::greeting::greet;
use super::line::Line;
use super::sending;
use super::socket::End;
use crate::api::{self, Answer, Waiting};
use crate::broker::{Advertised, Broker};
use crate::frame::Frame;
use crate::limits::{self, Limits, SMALL_BYTES};
use crate::memory::{Held, Transfer};
use crate::output::Output;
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

/// A pending request, with its share of the connection's allowance and its memory reservation.
type Queued = (Waiting, OwnedSemaphorePermit, Held);

/// How long shutdown waits for pending responses.
const END_WAIT: Duration = Duration::from_secs(5);
/// How long a long poll or a join may delay later requests during shutdown.
const POLL_END_WAIT: Duration = Duration::from_millis(500);

/// Serves a client until it disconnects, violates the protocol or a limit, or the broker stops.
pub(super) async fn serve(
    broker: Arc<Broker>,
    (line, peer): (&Line, SocketAddr),
    advertised: Option<Arc<Advertised>>,
    mut stop: watch::Receiver<bool>,
) {
    let (queue, queued) = mpsc::channel(broker.limits.requests_max);
    let has_left = Rc::<Cell<bool>>::default();
    let mut writing = std::pin::pin!(write(line, queued, &broker, &has_left));
    let end = tokio::select! {
        // Reading first lets a request that it queues be served in the same poll.
        biased;
        end = read(&broker, (line, peer), advertised, queue, &mut stop, &has_left) => end.err(),
        end = &mut writing => return note_end(peer, end.err()),
    };
    let end = match end {
        // The queue is closed, so the writer ends after the last response.
        Some(End::Stopped) => match tokio::time::timeout(POLL_END_WAIT, &mut writing).await {
            Ok(result) => result.err(),
            Err(_) => {
                has_left.set(true);
                tokio::time::timeout(END_WAIT, writing).await.map_or(end, Result::err)
            }
        },
        // Requests that have already arrived are still executed.
        end => {
            has_left.set(true);
            let written = tokio::time::timeout(broker.limits.stall_max, writing).await;
            end.or(written.ok().and_then(Result::err))
        }
    };
    note_end(peer, end);
}

fn note_end(peer: SocketAddr, end: Option<End>) {
    match end {
        None | Some(End::Left) => {}
        Some(end @ End::Stalled) => limits::report("--transfer-timeout", format_args!("{peer}: {end}")),
        Some(end @ End::Slow) => limits::report("--memory", format_args!("{peer}: {end}")),
        Some(end) => tracing::debug!(%peer, %end, "connection closed"),
    }
}

fn idle_if_stalled(end: End) -> End {
    if matches!(end, End::Stalled) { End::Idle } else { end }
}

/// Reads and queues requests until the connection or its writer ends.
async fn read(
    broker: &Arc<Broker>,
    (line, peer): (&Line, SocketAddr),
    advertised: Option<Arc<Advertised>>,
    queue: mpsc::Sender<Queued>,
    stop: &mut watch::Receiver<bool>,
    has_left: &Rc<Cell<bool>>,
) -> Result<(), End> {
    let mut buffer = BytesMut::new();
    let actor = tokio::select! {
        greeted = greet(broker, (line, peer), &mut buffer) => greeted.map_err(idle_if_stalled)?,
        _ = stop.wait_for(|stops| *stops) => return Err(End::Stopped),
    };
    let client = Rc::new(api::Client::new(actor, advertised, has_left.clone()));
    let most = broker.limits.waiting_bytes_max;
    let room = Arc::new(Semaphore::new(most));
    let mut stopped = std::pin::pin!(stop.wait_for(|stops| *stops));
    let mut has_earlier = false;
    loop {
        let (frame, held) = tokio::select! {
            next = read_frame(broker, line, &mut buffer, Allowed::All) => next?,
            _ = &mut stopped => return Err(End::Stopped),
        };
        has_earlier |= api::precedes_produce(&frame);
        // A Produce runs as soon as it is read, and must not overtake such a request.
        if api::is_produce(&frame) && std::mem::take(&mut has_earlier) {
            tokio::select! {
                _answered = room.acquire_many(most as u32) => {}
                _ = &mut stopped => return Err(End::Stopped),
            }
        }
        let keeps_memory = waits_with_memory(frame.key, frame.body.len(), &broker.limits);
        // Batches are copied out of the frame, so the frame is freed by the end of this statement.
        let taken = if api::is_produce(&frame) {
            let buffered = std::iter::from_fn(|| buffered_produce(&mut buffer, &broker.limits)).take(queue.capacity());
            let frames = std::iter::once(Ok(frame)).chain(buffered).collect::<Result<_, End>>()?;
            api::take_produces(broker, frames).await
        } else {
            vec![api::take(broker, frame, &client)]
        };
        if held.is_some() {
            // The rest of the buffer would keep all of its memory.
            buffer = BytesMut::from(&buffer[..]);
        }
        let mut held = held.filter(|_| keeps_memory);
        for waiting in taken {
            let Ok(part) = room.clone().acquire_many_owned(waiting.bytes.min(most) as u32).await else { return Ok(()) };
            let Ok(()) = queue.send((waiting, part, held.take())).await else { return Ok(()) };
        }
    }
}

/// Whether a request is too large for its connection's own allowance while it waits for its response.
fn waits_with_memory(key: i16, bytes: usize, limits: &Limits) -> bool {
    key != ApiKey::Produce as i16 && bytes > limits.waiting_bytes_max
}

/// Which limits apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Allowed {
    /// The configured limits.
    All,
    /// The client must authenticate by this deadline, and may send only small requests until then.
    Stranger(Instant),
}

impl Allowed {
    /// The maximum size of the request that starts with `frame`.
    fn longest(self, frame: &[u8], limits: &Limits) -> usize {
        let is_held = frame.get(4..6).is_some_and(|key| key != (ApiKey::Produce as i16).to_be_bytes());
        match self {
            Allowed::Stranger(_) => BUFFER_BYTES,
            Allowed::All if is_held => limits.request_bytes_max(),
            Allowed::All => limits.frame_bytes_max,
        }
    }

    fn until(self, patience: Duration) -> Instant {
        let until = Instant::now() + patience;
        match self {
            Allowed::Stranger(end) => until.min(end),
            Allowed::All => until,
        }
    }
}

/// Reads the next request, and returns it with its memory reservation.
pub(super) async fn read_frame(
    broker: &Broker,
    line: &Line,
    buffer: &mut BytesMut,
    allowed: Allowed,
) -> Result<(Frame, Held), End> {
    let (limits, mut held) = (&broker.limits, None);
    let mut transfer: Option<Transfer<'_>> = None;
    // The idle timeout applies between requests. From the first byte on, one deadline covers the whole request.
    let mut deadline = allowed.until(if buffer.is_empty() { limits.idle_max } else { limits.stall_max });
    loop {
        let length = buffer.first_chunk::<4>().map(|length| u32::from_be_bytes(*length) as usize);
        if let Some(length) = length.filter(|length| *length > allowed.longest(buffer, limits)) {
            if allowed == Allowed::All {
                let setting = if length > limits.frame_bytes_max { "batch_bytes_max" } else { "--memory" };
                limits::report(setting, End::TooLong(length));
            }
            return Err(End::TooLong(length));
        }
        let whole = length.map_or(4, |length| length + 4);
        // Reserve only once data has arrived, so that a length prefix alone cannot tie up memory.
        if held.is_none() && length.is_some() && buffer.len() >= whole.min(SMALL_BYTES) {
            let asked = Instant::now();
            let is_oversized = whole > OVERSIZED_BYTES.max(2 * broker.store().config().batch_bytes_max as usize);
            let key = buffer.get(4..6).map_or(0, |key| i16::from_be_bytes([key[0], key[1]]));
            let memory = match is_oversized {
                _ if waits_with_memory(key, whole, limits) => &broker.waiting_memory,
                true => &broker.oversized_memory,
                false if whole > USUAL_BYTES_MAX => &broker.large_memory,
                false => &broker.memory,
            };
            held = memory.take(whole).await;
            transfer = held.as_ref().map(|held| memory.watch(held, buffer.len()));
            deadline += asked.elapsed();
        }
        if length.is_some() && buffer.len() >= whole {
            let frame = buffer.split_to(whole).split_off(4).freeze();
            return Ok((Frame::read(frame).map_err(|_| End::Unreadable)?, held));
        }
        let has_rested = buffer.is_empty();
        if has_rested {
            *buffer = BytesMut::new();
            line.readable(deadline).await.map_err(idle_if_stalled)?;
        }
        // The extra space shows whether a read has emptied the socket.
        let wanted = if held.is_some() { whole + BUFFER_BYTES } else { SMALL_BYTES };
        if buffer.capacity() < whole.min(wanted) {
            buffer.reserve(wanted - buffer.len());
        }
        let until = transfer.as_ref().map_or(deadline, |transfer| transfer.next_check.min(deadline));
        match (line.read(buffer, until).await, &mut transfer) {
            (Err(End::Stalled), Some(transfer)) if until < deadline => {
                if transfer.blocks_others(buffer.len()) {
                    return Err(End::Slow);
                }
            }
            // The readiness event was spurious.
            (Err(End::Stalled), _) if has_rested => return Err(End::Idle),
            (result, _) => result?,
        }
        if has_rested {
            deadline = allowed.until(limits.stall_max);
        }
    }
}

/// Takes the next request if it is a Produce that has fully arrived.
fn buffered_produce(buffer: &mut BytesMut, limits: &Limits) -> Option<Result<Frame, End>> {
    let &[a, b, c, d, 0, 0, 0, version] = buffer.first_chunk()? else { return None };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    crate::shape::of(ApiKey::Produce, version.into())?;
    let is_ready = length + 4 <= buffer.len() && length <= limits.frame_bytes_max;
    is_ready.then(|| Frame::read(buffer.split_to(length + 4).split_off(4).freeze()).map_err(|_| End::Unreadable))
}

/// Sends responses in request order. Queued requests are still executed after the client has disconnected.
async fn write(
    line: &Line,
    mut queue: mpsc::Receiver<Queued>,
    broker: &Broker,
    has_left: &Cell<bool>,
) -> Result<(), End> {
    let mut waiting = None;
    let result = match respond(line, (&mut queue, &mut waiting), broker).await {
        Err(End::Left | End::Io(_)) => Ok(()),
        Err(End::Unreadable) if has_left.get() => Ok(()),
        result @ (Ok(()) | Err(End::Unreadable)) => return result,
        // The client may still be sending, so only what is queued is carried out.
        result => {
            queue.close();
            result
        }
    };
    has_left.set(true);
    while let Some(next) = match waiting.take() {
        None => queue.recv().await,
        next => next,
    } {
        let _unsent = next.0.answering.await;
    }
    result
}

/// Writes responses until one fails, coalescing small ones. `waiting` holds the next request if it was not ready.
async fn respond(
    line: &Line,
    (queue, waiting): (&mut mpsc::Receiver<Queued>, &mut Option<Queued>),
    broker: &Broker,
) -> Result<(), End> {
    let patience = broker.limits.stall_max;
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
        let answer = match next {
            None => None,
            Some(mut next) => {
                match std::future::poll_fn(|context| Poll::Ready(next.0.answering.as_mut().poll(context))).await {
                    Poll::Ready(answer) => Some(answer),
                    Poll::Pending if out.is_empty() => Some(next.0.answering.await),
                    Poll::Pending => {
                        *waiting = Some(next);
                        None
                    }
                }
            }
        };
        let is_last = answer.is_none();
        if let Some(answer) = answer {
            let answer = answer.map_err(|_| End::Unreadable)?;
            if answer.is_old {
                line.send(std::mem::take(&mut out), Instant::now() + patience).await?;
                sending::send(line, broker, answer).await?;
                held = None;
            } else {
                out.append(answer.frame);
                held = held.or(answer.held);
            }
        }
        if !out.is_empty() && (is_last || out.len() >= SMALL_BYTES) {
            let answers = Answer { frame: std::mem::take(&mut out), held: held.take(), is_old: false };
            sending::send(line, broker, answers).await?;
        }
    }
}
