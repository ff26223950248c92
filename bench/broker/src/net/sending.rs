//! Sends responses so that a slow client delays only itself. When the memory for Fetch responses is scarce, its unsent
//! records are dropped, and are read again when the socket can take them.

use super::socket::{CloseReason, SHARED_WAIT};
use super::transport::Transport;
use crate::api::{self, Response};
use crate::broker::Broker;
use crate::memory::Transfer;
use crate::old_data::PIECE_BYTES;
use crate::output::{Output, Run};
use bytes::BytesMut;
use std::io::IoSlice;
use std::time::Duration;
use strandline::ReadError;
use tokio::time::{Instant, timeout_at};

/// A client is slow if it reads fewer bytes than this in [`SLOW_INTERVAL`].
const SLOW_BYTES: usize = 256 << 10;
const SLOW_INTERVAL: Duration = Duration::from_millis(15);

/// A part of an unsent response whose records were dropped from memory.
enum Piece {
    Bytes(BytesMut),
    Records { run: Run, checksum: u32, sent: usize },
}

/// Sends one response.
struct Sender<'a> {
    transport: &'a Transport,
    broker: &'a Broker,
    deadline: Instant,
    /// Whether `--old-data-rate` applies.
    is_paced: bool,
}

pub(super) async fn send(transport: &Transport, broker: &Broker, response: Response) -> Result<(), CloseReason> {
    let Response { frame: mut out, held, is_old } = response;
    let mut sender = Sender { transport, broker, deadline: Instant::now() + broker.limits.stall_max, is_paced: is_old };
    let runs = std::mem::take(&mut out.runs);
    if runs.is_empty() && !is_old {
        return match &held {
            Some(held) => sender.send_watched(&out.flatten(), broker.memory_of(held).watch(held, 0)).await,
            None => transport.send(out, sender.deadline).await,
        };
    }
    let pieces = sender.send_until_slow(out, 0).await?.map(|(bytes, sent)| without_records(&bytes, runs, sent));
    drop(held);
    for piece in pieces.unwrap_or_default() {
        match piece {
            Piece::Bytes(bytes) => transport.send(bytes, sender.deadline).await?,
            Piece::Records { run, checksum, sent } => Box::pin(sender.resend(&run, checksum, sent)).await?,
        }
    }
    transport.drain(sender.deadline).await
}

impl Sender<'_> {
    /// Sends bytes that cannot be reread from the log. Fails if the client is slow while others wait for its memory.
    async fn send_watched(&self, bytes: &[u8], mut transfer: Transfer<'_>) -> Result<(), CloseReason> {
        // A large send buffer would hide the client's progress for seconds.
        self.transport.limit_unsent(crate::limits::SMALL_BYTES as u32);
        let mut sent = 0;
        loop {
            let until = self.deadline.min(transfer.next_check);
            sent += self.transport.write_until(&mut [IoSlice::new(&bytes[sent..])], until).await?;
            if sent == bytes.len() {
                self.transport.limit_unsent(0);
                return self.transport.drain(self.deadline).await;
            }
            if until == self.deadline {
                return Err(CloseReason::Stalled);
            }
            if transfer.blocks_others(sent) {
                return Err(CloseReason::Slow);
            }
        }
    }

    /// Writes `out` from `sent` on. If the client is slow while memory is scarce, returns the bytes and the count sent.
    async fn send_until_slow(
        &mut self,
        mut out: Output,
        mut sent: usize,
    ) -> Result<Option<(BytesMut, usize)>, CloseReason> {
        let started = Instant::now();
        // The position up to which the rate limit allows sending.
        let mut allowed = sent;
        loop {
            if self.is_paced || started.elapsed() >= SHARED_WAIT {
                out = out.flatten().into();
            }
            if self.is_paced && sent == allowed {
                allowed = out.len().min(sent + PIECE_BYTES);
                let wait_started = Instant::now();
                self.broker.old_data.throttle(allowed - sent).await;
                self.deadline += wait_started.elapsed();
            }
            let mut slices = if self.is_paced { vec![IoSlice::new(&out.buffer[..allowed])] } else { out.slices() };
            let mut rest = &mut slices[..];
            IoSlice::advance_slices(&mut rest, sent);
            let written = self.transport.write_until(rest, self.deadline.min(Instant::now() + SLOW_INTERVAL)).await?;
            sent += written;
            if sent == out.len() {
                return Ok(None);
            }
            if Instant::now() >= self.deadline {
                return Err(CloseReason::Stalled);
            }
            if written < SLOW_BYTES && self.broker.fetch_memory.is_scarce() {
                return Ok(Some((out.flatten(), sent)));
            }
        }
    }

    /// Rereads a dropped run and sends it from `sent` on. Fails if its bytes have changed.
    async fn resend(&mut self, run: &Run, checksum: u32, mut sent: usize) -> Result<(), CloseReason> {
        let broker = self.broker;
        loop {
            self.transport.wait_for_space(self.deadline).await?;
            let read = async {
                // Take the permit first, or a hung bucket would pin the memory of any number of clients.
                let _permit = if run.from < run.log.eviction().evicted_end() {
                    broker.downloads.acquire().await.ok()
                } else {
                    None
                };
                (broker.fetch_memory.take(run.span.len()).await, api::read_again(run).await)
            };
            let (held, read) = timeout_at(self.deadline, read).await.map_err(|_| CloseReason::Stalled)?;
            match read {
                Ok(bytes) if crc32c::crc32c(&bytes) == checksum => {
                    match self.send_until_slow(bytes.into(), sent).await? {
                        Some((_, further)) => sent = further,
                        None => return Ok(()),
                    }
                }
                Err(ReadError::Overloaded { .. }) if Instant::now() < self.deadline => {
                    drop(held);
                    tokio::time::sleep(SLOW_INTERVAL).await;
                }
                _ => return Err(CloseReason::Outdated),
            }
        }
    }
}

/// The rest of a response after `sent` bytes, with each run of records replaced by its position and checksum.
fn without_records(bytes: &[u8], runs: Vec<Run>, sent: usize) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut next = sent;
    for run in runs.into_iter().filter(|run| run.span.end > sent) {
        if next < run.span.start {
            pieces.push(Piece::Bytes(bytes[next..run.span.start].into()));
        }
        next = run.span.end;
        let checksum = crc32c::crc32c(&bytes[run.span.clone()]);
        pieces.push(Piece::Records { sent: sent.saturating_sub(run.span.start), run, checksum });
    }
    pieces.push(Piece::Bytes(bytes[next..].into()));
    pieces
}
