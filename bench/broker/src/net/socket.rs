//! Reads and writes a socket within a deadline.

use crate::output::Output;
use bytes::BytesMut;
use std::io::{ErrorKind, IoSlice};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};

/// How long a response may be sent from the store's buffers. After that it is copied, which releases them.
pub(crate) const SHARED_WAIT: Duration = Duration::from_millis(100);

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the client disconnected")]
    Left,
    #[error("the broker is shutting down")]
    Stopped,
    #[error("the client timed out")]
    Stalled,
    #[error("the client was idle")]
    Idle,
    #[error("its transfer was slow and held memory that others need")]
    Slow,
    #[error("a request of {0} bytes exceeds the size limit")]
    TooLong(usize),
    #[error("the records of an unsent response were deleted or rewritten")]
    Outdated,
    #[error("malformed request")]
    Unreadable,
    #[error("the client sent a request before authenticating")]
    Stranger,
    #[error("invalid username or password")]
    Refused,
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Registers a listener with the current runtime, or logs why not.
pub(crate) fn listen(listener: std::net::TcpListener) -> Option<TcpListener> {
    listener
        .set_nonblocking(true)
        .and_then(|()| TcpListener::from_std(listener))
        .inspect_err(|error| tracing::error!(%error, "cannot listen"))
        .ok()
}

pub(crate) async fn readable(stream: &TcpStream, deadline: Instant) -> Result<(), CloseReason> {
    Ok(timeout_at(deadline, std::future::poll_fn(|context| stream.poll_read_ready(context)))
        .await
        .map_err(|_| CloseReason::Stalled)??)
}

/// Appends the next bytes to `buffer`, which must have spare capacity.
pub(crate) async fn read(stream: &TcpStream, buffer: &mut BytesMut, deadline: Instant) -> Result<(), CloseReason> {
    loop {
        readable(stream, deadline).await?;
        match stream.try_read_buf(buffer) {
            Ok(0) => return Err(CloseReason::Left),
            Ok(_) => break,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
    }
    // A short read has emptied the socket, so clear its readiness. Only this thread polls it, so no event is lost.
    if buffer.len() < buffer.capacity() {
        let _ = stream.try_io(Interest::READABLE, || Err::<(), _>(ErrorKind::WouldBlock.into()));
    }
    Ok(())
}

/// Writes all bytes. One deadline covers the whole transfer, however slowly the client reads.
pub(crate) async fn send(stream: &TcpStream, output: impl Into<Output>, deadline: Instant) -> Result<(), CloseReason> {
    let output: Output = output.into();
    let sent = write_until(stream, &mut output.slices(), deadline.min(Instant::now() + SHARED_WAIT)).await?;
    if sent == output.len() {
        return Ok(());
    }
    let rest = output.flatten().split_off(sent);
    if write_until(stream, &mut [IoSlice::new(&rest)], deadline).await? < rest.len() {
        Err(CloseReason::Stalled)
    } else {
        Ok(())
    }
}

/// Writes until the slices are sent or the deadline passes, and returns the bytes written.
pub(crate) async fn write_until(
    stream: &TcpStream,
    mut slices: &mut [IoSlice<'_>],
    deadline: Instant,
) -> Result<usize, CloseReason> {
    let mut sent = 0;
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        match stream.try_write_vectored(slices) {
            Ok(0) => return Err(CloseReason::Left),
            Ok(bytes) => {
                sent += bytes;
                IoSlice::advance_slices(&mut slices, bytes);
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                match timeout_at(deadline, stream.writable()).await {
                    Ok(writable) => writable?,
                    Err(_) => break,
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(sent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::time::Duration;

    #[test]
    fn slow_reads_do_not_extend_the_send_deadline() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut client = std::net::TcpStream::connect(listener.local_addr().expect("an address")).expect("connected");
        let slow = std::thread::spawn(move || {
            let mut piece = vec![0; 256 << 10];
            while client.read(&mut piece).is_ok_and(|bytes| bytes > 0) {
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        crate::runtime::LocalRuntime::new().expect("a runtime").block_on(async {
            let stream = listen(listener).expect("a listener").accept().await.expect("a connection").0;
            let sent = send(&stream, BytesMut::zeroed(64 << 20), Instant::now() + Duration::from_millis(400)).await;
            assert!(matches!(sent, Err(CloseReason::Stalled)), "{sent:?}");
        });
        slow.join().expect("read");
    }
}
