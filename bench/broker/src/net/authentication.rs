//! SASL/PLAIN authentication. If the broker has users, only ApiVersions is served before it. The client sends
//! SaslHandshake, then SaslAuthenticate or, after handshake version 0, a bare token.

use super::connection::{Allowed, BUFFER_BYTES, read_frame};
use super::socket::CloseReason;
use super::transport::Transport;
use crate::api::versions;
use crate::broker::Broker;
use crate::frame::Frame;
use crate::profile::Profile;
use bytes::BytesMut;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The only supported SASL mechanism.
const MECHANISM: &str = "PLAIN";

/// The delay before a wrong password is rejected and the connection closed.
const REFUSED_WAIT: Duration = Duration::from_secs(1);

/// How long a rejected client has to close the connection itself.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// Completes the TLS handshake and authentication, if configured. Returns the client's name for the audit log.
pub(super) async fn authenticate(
    broker: &Arc<Broker>,
    (transport, peer): (&Transport, SocketAddr),
    buffer: &mut BytesMut,
    profile: &Profile,
) -> Result<Arc<str>, CloseReason> {
    transport.handshake(Instant::now() + broker.limits.greeting_max).await?;
    let Some(users) = &broker.users() else {
        // Without authentication, the audit log identifies the client by its address.
        return Ok(Arc::from(format!("kafka@{peer}")));
    };
    let check = async |token: &[u8]| {
        let user = users.known_by(token).map(|user| Arc::<str>::from(format!("{user}@{peer}")));
        if user.is_none() {
            tracing::warn!(%peer, "authentication failed: invalid username or password");
            tokio::time::sleep(REFUSED_WAIT).await;
        }
        user
    };
    let (deadline, mut has_mechanism) = (Instant::now() + broker.limits.greeting_max, false);
    loop {
        let (frame, _) = read_frame(broker, transport, buffer, Allowed::Unauthenticated(deadline)).await?;
        let mut known = None;
        let response = match frame.api() {
            Some(ApiKey::ApiVersions) => {
                profile.identify(&frame);
                versions::handle(&frame, true)
            }
            Some(ApiKey::SaslHandshake) if frame.version <= 1 => {
                let request: SaslHandshakeRequest = frame.decode().map_err(|_| CloseReason::Unreadable)?;
                let refusal = (&*request.mechanism != MECHANISM).then_some(ResponseError::UnsupportedSaslMechanism);
                has_mechanism = refusal.is_none();
                handshake_response(&frame, refusal)
            }
            Some(ApiKey::SaslAuthenticate) if has_mechanism => {
                let request: SaslAuthenticateRequest = frame.decode().map_err(|_| CloseReason::Unreadable)?;
                known = check(&request.auth_bytes).await;
                authenticate_response(&frame, known.is_some())
            }
            _ => return Err(CloseReason::Stranger),
        };
        transport.send(response.ok_or(CloseReason::Unreadable)?, deadline + REFUSED_WAIT).await?;
        match (known, frame.api()) {
            (Some(user), _) => return Ok(user),
            // A bare token's response has no error code: a client that is refused sees the connection close.
            (None, Some(ApiKey::SaslHandshake)) if has_mechanism && frame.version == 0 => {
                let user = check(&read_token(transport, buffer, deadline).await?).await.ok_or(CloseReason::Refused)?;
                return transport.send(BytesMut::zeroed(4), deadline).await.map(|()| user);
            }
            (None, Some(ApiKey::SaslAuthenticate)) => {
                // Let the client close first. Some lose a response that is followed by a close, and retry silently.
                let _ = transport.read(&mut BytesMut::with_capacity(1), Instant::now() + CLOSE_WAIT).await;
                return Err(CloseReason::Refused);
            }
            _ => {}
        }
    }
}

/// Reads a length and that many bytes.
async fn read_token(transport: &Transport, buffer: &mut BytesMut, deadline: Instant) -> Result<BytesMut, CloseReason> {
    loop {
        match buffer.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) {
            Some(length) if length > BUFFER_BYTES => return Err(CloseReason::TooLong(length)),
            Some(length) if buffer.len() >= length + 4 => return Ok(buffer.split_to(length + 4).split_off(4)),
            _ => buffer.reserve(BUFFER_BYTES),
        }
        transport.read(buffer, deadline).await?;
    }
}

fn handshake_response(frame: &Frame, refusal: Option<ResponseError>) -> Option<BytesMut> {
    let error = refusal.map_or(0, |error| error.code());
    let mechanisms = vec![StrBytes::from_static_str(MECHANISM)];
    frame.respond(&SaslHandshakeResponse::default().with_error_code(error).with_mechanisms(mechanisms))
}

fn authenticate_response(frame: &Frame, is_known: bool) -> Option<BytesMut> {
    let response = SaslAuthenticateResponse::default();
    if is_known {
        return frame.respond(&response);
    }
    let text = StrBytes::from_static_str("invalid username or password");
    let error = ResponseError::SaslAuthenticationFailed.code();
    frame.respond(&response.with_error_code(error).with_error_message(Some(text)))
}
