//! Admin sessions. The client authenticates with a token, and each request counts against that token's rate limit.

use super::requests::handle;
use super::wire::{BadFrame, Reader, Writer};
use crate::net::Listener;
use crate::net::socket::CloseReason;
use crate::net::transport::Transport;
use bytes::BytesMut;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_ops::error::{Exit, OpsError};
use strandline_ops::http::{Access, Holder};
use strandline_ops::request::Role;
use strandline_ops::service::AdminService;
use tokio::sync::Semaphore;
use tokio::sync::watch;

/// The key of the first request of a session. Its body is the token, as a string.
const LOGIN: u16 = 0;

/// The maximum frame size. A policy takes a few hundred bytes.
const FRAME_BYTES_MAX: usize = 64 << 10;

/// The maximum number of concurrent sessions.
const SESSIONS_MAX: usize = 64;

/// The idle timeouts after and before authentication.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for receiving a request, from its first byte, and for sending a response.
const FRAME_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves admin connections until the future is dropped. Requires a tokio `LocalSet`, such as that of `tokio-uring`.
/// Replacing the tokens in `access` ends the open sessions.
pub async fn serve(service: AdminService, access: watch::Receiver<Arc<Access>>, endpoint: Listener) {
    let Some(listener) = crate::net::socket::listen(endpoint.listener) else { return };
    let permits = Arc::new(Semaphore::new(SESSIONS_MAX));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, peer)) => {
                let (service, access, tls) = (service.clone(), access.clone(), endpoint.tls.clone());
                tokio::task::spawn_local(async move {
                    let _permit = permit;
                    let Ok(transport) = Transport::new(stream, tls.as_ref()) else { return };
                    let end = run_session(&service, &access, &transport).await;
                    tracing::debug!(%peer, ?end, "admin session closed");
                    transport.close().await;
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept admin connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn run_session(
    service: &AdminService,
    tokens: &watch::Receiver<Arc<Access>>,
    transport: &Transport,
) -> Result<(), CloseReason> {
    let access = &tokens.borrow().clone();
    transport.handshake(tokio::time::Instant::now() + LOGIN_TIMEOUT).await?;
    let (mut buffer, mut holder) = (BytesMut::new(), None);
    loop {
        let timeout = if holder.is_some() { IDLE_TIMEOUT } else { LOGIN_TIMEOUT };
        let frame = read_frame(transport, &mut buffer, timeout).await?;
        if !Arc::ptr_eq(access, &tokens.borrow()) {
            return Ok(());
        }
        let mut reader = Reader(&frame);
        let (key, correlation) = (reader.u16().map_err(unreadable)?, reader.u32().map_err(unreadable)?);
        let result = match key {
            LOGIN => login(access, reader).map(|found| {
                holder = Some(found);
                Writer::default()
            }),
            key => execute(service, holder.as_ref(), key, reader.0).await,
        };
        let should_close = holder.is_none();
        transport.send(encode_response(correlation, result), tokio::time::Instant::now() + FRAME_TIMEOUT).await?;
        if should_close {
            return Ok(());
        }
    }
}

fn unreadable(_: BadFrame) -> CloseReason {
    CloseReason::Unreadable
}

async fn read_frame(transport: &Transport, buffer: &mut BytesMut, timeout: Duration) -> Result<BytesMut, CloseReason> {
    let mut deadline = tokio::time::Instant::now() + if buffer.is_empty() { timeout } else { FRAME_TIMEOUT };
    loop {
        let length = buffer.first_chunk::<4>().map(|length| u32::from_be_bytes(*length) as usize);
        match length {
            Some(length) if length > FRAME_BYTES_MAX => return Err(CloseReason::TooLong(length)),
            Some(length) if buffer.len() >= length + 4 => return Ok(buffer.split_to(length + 4).split_off(4)),
            length => buffer.reserve(length.unwrap_or_default() + 1_024),
        }
        let was_idle = buffer.is_empty();
        transport.read(buffer, deadline).await?;
        if was_idle {
            deadline = tokio::time::Instant::now() + FRAME_TIMEOUT;
        }
    }
}

/// Authenticates a token. Read-only tokens are rejected.
fn login(access: &Access, mut body: Reader<'_>) -> Result<Holder, OpsError> {
    let refused = |message: &str| OpsError::new(Exit::Refused, "not_allowed", message);
    let token = body.text().map_err(|error| refused(&error.to_string()))?;
    let holder = access.holder_of(&token).ok_or_else(|| refused("invalid token"))?;
    match holder.role {
        Role::Administrator => Ok(holder.clone()),
        Role::Reader => Err(refused("this token is read-only: use an administrator token")),
    }
}

async fn execute(service: &AdminService, holder: Option<&Holder>, key: u16, body: &[u8]) -> Result<Writer, OpsError> {
    let Some(holder) = holder else {
        return Err(OpsError::new(
            Exit::Refused,
            "not_allowed",
            "not authenticated: first send a frame with key 0 and your token",
        ));
    };
    if let Err(wait) = holder.charge(Instant::now()) {
        let message = format!("too many requests: retry in {} ms", wait.as_millis() + 1);
        return Err(OpsError::new(Exit::Refused, "too_many_requests", message));
    }
    let (service, body, actor) = (service.clone(), body.to_vec(), holder.name.clone());
    let result = tokio::task::spawn_blocking(move || handle(&service, key, &body, &actor)).await;
    result.unwrap_or_else(|_| Err(OpsError::new(Exit::Failed, "broke_down", "internal error; see the broker log")))
}

/// Encodes a response: the correlation ID, then either a null string and the body, or an error code and message.
fn encode_response(correlation: u32, result: Result<Writer, OpsError>) -> BytesMut {
    let mut frame = Writer::default();
    frame.bytes(&[0; 4]);
    frame.bytes(&correlation.to_be_bytes());
    match result {
        Ok(body) => {
            frame.text(None);
            frame.bytes(&body.0);
        }
        Err(error) => {
            frame.text(Some(&error.code));
            frame.text(Some(&error.message));
        }
    }
    let length = (frame.0.len() - 4) as u32;
    frame.0[..4].copy_from_slice(&length.to_be_bytes());
    BytesMut::from(&frame.0[..])
}
