//! A socket on the ring: reads into a buffer that grows, and writes to its end. A client that is not done in time is let go.

use bytes::BytesMut;
use tokio::time::{Instant, timeout_at};
use tokio_uring::buf::BoundedBuf;
use tokio_uring::net::TcpStream;

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum End {
    #[error("the client disconnected")]
    Left,
    #[error("the broker is shutting down")]
    Stopped,
    #[error("the client timed out")]
    Stalled,
    #[error("a request of {0} bytes exceeds the size limit")]
    TooLong(usize),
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

/// Adds what comes next to a buffer that has room.
pub(crate) async fn read(stream: &TcpStream, buffer: &mut BytesMut, deadline: Instant) -> Result<(), End> {
    let begin = buffer.len();
    let reading = stream.read(std::mem::take(buffer).slice(begin..));
    let (read, slice) = timeout_at(deadline, reading).await.map_err(|_| End::Stalled)?;
    *buffer = slice.into_inner();
    if read? == 0 { Err(End::Left) } else { Ok(()) }
}

/// Writes all of it. However little the client takes at a time, it has one time for all.
pub(crate) async fn send(stream: &TcpStream, bytes: BytesMut, deadline: Instant) -> Result<(), End> {
    let mut left = bytes.slice_full();
    while left.bytes_init() > 0 {
        let writing = stream.write(left).submit();
        let (written, slice) = timeout_at(deadline, writing).await.map_err(|_| End::Stalled)?;
        match written? {
            0 => return Err(End::Left),
            written if written == slice.bytes_init() => return Ok(()),
            written => left = slice.slice(written..),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::time::Duration;

    #[test]
    fn who_takes_an_answer_in_small_pieces_has_no_longer_for_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut client = std::net::TcpStream::connect(listener.local_addr().expect("an address")).expect("connected");
        let slow = std::thread::spawn(move || {
            let mut piece = vec![0; 256 << 10];
            while client.read(&mut piece).is_ok_and(|bytes| bytes > 0) {
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        tokio_uring::start(async {
            let stream = TcpStream::from_std(listener.accept().expect("a connection").0);
            let sent = send(&stream, BytesMut::zeroed(64 << 20), Instant::now() + Duration::from_millis(400)).await;
            assert!(matches!(sent, Err(End::Stalled)), "{sent:?}");
            stream.shutdown(std::net::Shutdown::Both).expect("shut down");
        });
        slow.join().expect("read");
    }
}
