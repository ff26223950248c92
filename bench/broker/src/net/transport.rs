//! A client's transport, either plain TCP or TLS. Callers read and write plaintext.

use super::socket::{self, CloseReason};
use crate::output::Output;
use bytes::{BufMut, BytesMut};
use rustls::{ServerConfig, ServerConnection};
use std::cell::RefCell;
use std::io::{BufRead, ErrorKind, IoSlice, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// The bounds on the size of one socket read under TLS. It is small for an idle client, and larger for a busy one.
const PIECE_BYTES: std::ops::RangeInclusive<usize> = 4 << 10..=64 << 10;

/// The timeout for sending TLS's `close_notify`.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One task may read while another sends. After the handshake, reading never writes to the socket, so the TLS records
/// of [`Transport::send`] stay in order.
pub(crate) struct Transport {
    stream: TcpStream,
    /// Never borrowed across an `await`.
    tls: Option<RefCell<ServerConnection>>,
}

impl Transport {
    /// Wraps a new connection, with TLS if it is configured.
    pub(crate) fn new(stream: TcpStream, tls: Option<&Arc<ServerConfig>>) -> Result<Transport, CloseReason> {
        let tls = tls.map(|config| ServerConnection::new(config.clone())).transpose()?.map(RefCell::new);
        let _ = stream.set_nodelay(true);
        Ok(Transport { stream, tls })
    }

    /// Limits the unsent bytes in the kernel; 0 lifts the limit.
    pub(crate) fn limit_unsent(&self, bytes: u32) {
        let _ = socket2::SockRef::from(&self.stream).set_tcp_notsent_lowat(bytes);
    }

    /// Completes the TLS handshake. Call it before reading or sending.
    pub(crate) async fn handshake(&self, deadline: Instant) -> Result<(), CloseReason> {
        let Some(tls) = &self.tls else { return Ok(()) };
        loop {
            self.drain(deadline).await?;
            if !tls.borrow().is_handshaking() {
                return Ok(());
            }
            let mut ciphertext = BytesMut::with_capacity(*PIECE_BYTES.start());
            socket::read(&self.stream, &mut ciphertext, deadline).await?;
            // Data that arrives with the end of the handshake stays buffered for the first read.
            feed_tls(&mut tls.borrow_mut(), &ciphertext, None)?;
        }
    }

    /// Waits until there is input, without allocating a buffer.
    pub(crate) async fn readable(&self, deadline: Instant) -> Result<(), CloseReason> {
        // rustls wants no more input while it has buffered plaintext.
        if self.tls.as_ref().is_some_and(|tls| !tls.borrow().wants_read()) {
            return Ok(());
        }
        socket::readable(&self.stream, deadline).await
    }

    /// Appends the next bytes to `buffer`, which must have spare capacity.
    pub(crate) async fn read(&self, buffer: &mut BytesMut, deadline: Instant) -> Result<(), CloseReason> {
        let Some(tls) = &self.tls else { return socket::read(&self.stream, buffer, deadline).await };
        let begin = buffer.len();
        read_plaintext(&mut tls.borrow_mut(), buffer)?;
        while buffer.len() == begin {
            let spare = buffer.capacity() - begin;
            let mut ciphertext = BytesMut::with_capacity(spare.clamp(*PIECE_BYTES.start(), *PIECE_BYTES.end()));
            socket::read(&self.stream, &mut ciphertext, deadline).await?;
            feed_tls(&mut tls.borrow_mut(), &ciphertext, Some(buffer))?;
        }
        Ok(())
    }

    /// Sends all bytes. One deadline covers the whole transfer, however slowly the client reads.
    pub(crate) async fn send(&self, bytes: impl Into<Output>, deadline: Instant) -> Result<(), CloseReason> {
        let Some(tls) = &self.tls else { return socket::send(&self.stream, bytes, deadline).await };
        let bytes = bytes.into().flatten();
        let mut left = &bytes[..];
        while !left.is_empty() {
            let taken = tls.borrow_mut().writer().write(left)?;
            left = left.get(taken..).unwrap_or_default();
            self.drain(deadline).await?;
        }
        Ok(())
    }

    /// Writes until `until` at most, and returns the bytes accepted. TLS may buffer some until [`Transport::drain`].
    pub(crate) async fn write_until(
        &self,
        mut slices: &mut [IoSlice<'_>],
        until: Instant,
    ) -> Result<usize, CloseReason> {
        let Some(tls) = &self.tls else { return socket::write_until(&self.stream, slices, until).await };
        let mut sent = 0;
        IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            let taken = tls.borrow_mut().writer().write_vectored(slices)?;
            IoSlice::advance_slices(&mut slices, taken);
            sent += taken;
            while tls.borrow().wants_write() {
                let Ok(writable) = tokio::time::timeout_at(until, self.stream.writable()).await else {
                    return Ok(sent);
                };
                writable?;
                match tls.borrow_mut().write_tls(&mut NonBlocking(&self.stream)) {
                    Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
                    _ => {}
                }
            }
        }
        Ok(sent)
    }

    /// Waits until the socket can take more.
    pub(crate) async fn wait_for_space(&self, deadline: Instant) -> Result<(), CloseReason> {
        self.drain(deadline).await?;
        Ok(tokio::time::timeout_at(deadline, self.stream.writable()).await.map_err(|_| CloseReason::Stalled)??)
    }

    /// Flushes pending TLS output, including what [`Transport::write_until`] has buffered.
    pub(crate) async fn drain(&self, deadline: Instant) -> Result<(), CloseReason> {
        let Some(tls) = &self.tls else { return Ok(()) };
        let mut ciphertext = BytesMut::new().writer();
        while tls.borrow().wants_write() {
            tls.borrow_mut().write_tls(&mut ciphertext)?;
        }
        socket::send(&self.stream, ciphertext.into_inner(), deadline).await
    }

    /// Sends any pending TLS alert and `close_notify`.
    pub(crate) async fn close(&self) {
        self.close_by(Instant::now() + CLOSE_TIMEOUT).await;
    }

    /// Waits briefly for the socket to have space for TLS's `close_notify`.
    pub(crate) async fn wait_until_closable(&self) {
        if self.tls.is_some() {
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.stream.writable()).await;
        }
    }

    /// As [`Transport::close`]. It tries one write even if the deadline has passed.
    pub(crate) async fn close_by(&self, deadline: Instant) {
        if let Some(tls) = &self.tls {
            tls.borrow_mut().send_close_notify();
            // A failure is harmless, since the client has stopped reading.
            let _ = self.drain(deadline).await;
        }
    }
}

struct NonBlocking<'a>(&'a TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> std::io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Feeds ciphertext to rustls, and moves the plaintext into `buffer` if one is given.
fn feed_tls(
    tls: &mut ServerConnection,
    mut ciphertext: &[u8],
    mut buffer: Option<&mut BytesMut>,
) -> Result<(), CloseReason> {
    while !ciphertext.is_empty() {
        if tls.read_tls(&mut ciphertext)? == 0 {
            // Data after the client's `close_notify` is ignored.
            return Ok(());
        }
        tls.process_new_packets()?;
        if let Some(buffer) = &mut buffer {
            read_plaintext(tls, buffer)?;
        }
    }
    Ok(())
}

/// Moves decrypted bytes into `buffer`.
fn read_plaintext(tls: &mut ServerConnection, buffer: &mut BytesMut) -> Result<(), CloseReason> {
    let (begin, mut reader) = (buffer.len(), tls.reader());
    loop {
        let bytes = match reader.fill_buf() {
            Ok(plaintext) => {
                buffer.extend_from_slice(plaintext);
                plaintext.len()
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        match bytes {
            // The client has sent `close_notify`. Requests that came before it are still served.
            0 if buffer.len() == begin => return Err(CloseReason::Left),
            0 => return Ok(()),
            bytes => reader.consume(bytes),
        }
    }
}
