//! SASL/PLAIN authentication. If the broker has users, only ApiVersions is served before it. The client sends
//! SaslHandshake, then SaslAuthenticate or, after handshake version 0, a bare token.

use super::connection::{Allowed, BUFFER_BYTES, read_frame};
use super::line::Line;
use super::socket::End;
use crate::api::versions;
use crate::broker::Broker;
use crate::frame::Frame;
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
const LEAVES_WITHIN: Duration = Duration::from_secs(1);

/// Completes the TLS handshake and authentication, if configured. Returns the client's name for the audit log.
pub(super) async fn greet(
    broker: &Arc<Broker>,
    (line, peer): (&Line, SocketAddr),
    buffer: &mut BytesMut,
) -> Result<Arc<str>, End> {
    line.shake_hands(Instant::now() + broker.limits.greeting_max).await?;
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
    let (deadline, mut is_agreed) = (Instant::now() + broker.limits.greeting_max, false);
    loop {
        let (frame, _) = read_frame(broker, line, buffer, Allowed::Stranger(deadline)).await?;
        let mut known = None;
        let answer = match frame.api() {
            Some(ApiKey::ApiVersions) => versions::answer(&frame, true),
            Some(ApiKey::SaslHandshake) if frame.version <= 1 => {
                let request: SaslHandshakeRequest = frame.decode().map_err(|_| End::Unreadable)?;
                let refusal = (&*request.mechanism != MECHANISM).then_some(ResponseError::UnsupportedSaslMechanism);
                is_agreed = refusal.is_none();
                shake_hands(&frame, refusal)
            }
            Some(ApiKey::SaslAuthenticate) if is_agreed => {
                let request: SaslAuthenticateRequest = frame.decode().map_err(|_| End::Unreadable)?;
                known = check(&request.auth_bytes).await;
                authenticate(&frame, known.is_some())
            }
            _ => return Err(End::Stranger),
        };
        line.send(answer.ok_or(End::Unreadable)?, deadline + REFUSED_WAIT).await?;
        match (known, frame.api()) {
            (Some(user), _) => return Ok(user),
            // This form has no error code: a client that is refused sees the connection close.
            (None, Some(ApiKey::SaslHandshake)) if is_agreed && frame.version == 0 => {
                let user = check(&read_token(line, buffer, deadline).await?).await.ok_or(End::Refused)?;
                return line.send(BytesMut::zeroed(4), deadline).await.map(|()| user);
            }
            (None, Some(ApiKey::SaslAuthenticate)) => {
                // Let the client close first. Some lose a response that is followed by a close, and retry silently.
                let _ = line.read(&mut BytesMut::with_capacity(1), Instant::now() + LEAVES_WITHIN).await;
                return Err(End::Refused);
            }
            _ => {}
        }
    }
}

/// Reads a length and that many bytes.
async fn read_token(line: &Line, buffer: &mut BytesMut, deadline: Instant) -> Result<BytesMut, End> {
    loop {
        match buffer.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) {
            Some(length) if length > BUFFER_BYTES => return Err(End::TooLong(length)),
            Some(length) if buffer.len() >= length + 4 => return Ok(buffer.split_to(length + 4).split_off(4)),
            _ => buffer.reserve(BUFFER_BYTES),
        }
        line.read(buffer, deadline).await?;
    }
}

fn shake_hands(frame: &Frame, refusal: Option<ResponseError>) -> Option<BytesMut> {
    let error = refusal.map_or(0, |error| error.code());
    let mechanisms = vec![StrBytes::from_static_str(MECHANISM)];
    frame.answer(&SaslHandshakeResponse::default().with_error_code(error).with_mechanisms(mechanisms))
}

fn authenticate(frame: &Frame, is_known: bool) -> Option<BytesMut> {
    let answer = SaslAuthenticateResponse::default();
    if is_known {
        return frame.answer(&answer);
    }
    let text = StrBytes::from_static_str("invalid username or password");
    let error = ResponseError::SaslAuthenticationFailed.code();
    frame.answer(&answer.with_error_code(error).with_error_message(Some(text)))
}
