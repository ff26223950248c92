//! Sends responses so that a slow client delays only itself. When the memory for Fetch responses is scarce, its unsent
//! records are dropped, and are read again when the socket can take them.

use super::line::Line;
use super::socket::{End, SHARED_WAIT};
use crate::api;
use crate::broker::Broker;
use crate::memory::Held;
use crate::output::{Output, Run};
use bytes::BytesMut;
use std::io::IoSlice;
use std::time::Duration;
use strandline::ReadError;
use tokio::time::Instant;

/// A client is slow if it takes fewer bytes than this in this time.
const SLOW: (usize, Duration) = (256 << 10, Duration::from_millis(15));

/// A piece of a response that waits without its records.
enum Piece {
    Bytes(BytesMut),
    /// With the checksum of its bytes, and how many of them were sent.
    Records(Run, u32, usize),
}

pub(super) async fn send(line: &Line, broker: &Broker, mut out: Output, held: Held) -> Result<(), End> {
    let deadline = Instant::now() + broker.limits.stall_max;
    let runs = std::mem::take(&mut out.runs);
    if runs.is_empty() {
        return line.send(out, deadline).await;
    }
    let pieces = offer(line, broker, out, 0, deadline).await?.map(|(bytes, sent)| without_records(&bytes, runs, sent));
    drop(held);
    for piece in pieces.unwrap_or_default() {
        match piece {
            Piece::Bytes(bytes) => line.send(bytes, deadline).await?,
            Piece::Records(run, checksum, sent) => {
                Box::pin(resend(line, broker, &run, (checksum, sent), deadline)).await?
            }
        }
    }
    line.drain(deadline).await
}

/// Writes `out` from `sent` on. If the client is slow while memory is scarce, returns its bytes and how far it came.
async fn offer(
    line: &Line,
    broker: &Broker,
    mut out: Output,
    mut sent: usize,
    deadline: Instant,
) -> Result<Option<(BytesMut, usize)>, End> {
    let started = Instant::now();
    loop {
        let mut slices = out.slices();
        let mut rest = &mut slices[..];
        IoSlice::advance_slices(&mut rest, sent);
        let written = line.write_until(rest, deadline.min(Instant::now() + SLOW.1)).await?;
        sent += written;
        if sent == out.len() {
            return Ok(None);
        }
        if Instant::now() >= deadline {
            return Err(End::Stalled);
        }
        if written < SLOW.0 && broker.fetch_memory.is_scarce() {
            return Ok(Some((out.flatten(), sent)));
        }
        if started.elapsed() >= SHARED_WAIT {
            out = out.flatten().into();
        }
    }
}

/// What is left of a response after `sent` bytes.
fn without_records(bytes: &[u8], runs: Vec<Run>, sent: usize) -> Vec<Piece> {
    let (mut pieces, mut next) = (Vec::new(), sent);
    for run in runs.into_iter().filter(|run| run.span.end > sent) {
        if next < run.span.start {
            pieces.push(Piece::Bytes(bytes[next..run.span.start].into()));
        }
        next = run.span.end;
        let (checksum, done) = (crc32c::crc32c(&bytes[run.span.clone()]), sent.saturating_sub(run.span.start));
        pieces.push(Piece::Records(run, checksum, done));
    }
    pieces.push(Piece::Bytes(bytes[next..].into()));
    pieces
}

async fn resend(
    line: &Line,
    broker: &Broker,
    run: &Run,
    (checksum, mut sent): (u32, usize),
    deadline: Instant,
) -> Result<(), End> {
    loop {
        line.wait_for_space(deadline).await?;
        let held = broker.fetch_memory.take(run.span.len()).await;
        match api::read_again(run).await {
            Ok(bytes) if crc32c::crc32c(&bytes) == checksum => {
                match offer(line, broker, bytes.into(), sent, deadline).await? {
                    Some((_, further)) => sent = further,
                    None => return Ok(()),
                }
            }
            Err(ReadError::Overloaded { .. }) if Instant::now() < deadline => {
                drop(held);
                tokio::time::sleep(SLOW.1).await;
            }
            _ => return Err(End::Outdated),
        }
    }
}
