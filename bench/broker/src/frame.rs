//! Kafka request and response framing.

use crate::shape::{self, Malformed};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::{Decodable, Encodable};

/// A request with a parsed header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// API key.
    pub key: i16,
    /// API version.
    pub version: i16,
    /// Correlation ID, echoed in the response.
    pub correlation: i32,
    /// Client ID. Set only for ApiVersions, Metadata, JoinGroup, SyncGroup and Fetch.
    pub client: String,
    /// The undecoded request body.
    pub body: Bytes,
}

impl Frame {
    /// Parses the header of a frame whose length prefix has been stripped.
    ///
    /// # Errors
    /// [`Malformed`] if the header is invalid.
    pub fn read(mut bytes: Bytes) -> Result<Frame, Malformed> {
        if bytes.len() < 8 {
            return Err(Malformed);
        }
        let (key, version, correlation) = (bytes.get_i16(), bytes.get_i16(), bytes.get_i32());
        let mut frame = Frame { key, version, correlation, client: String::new(), body: bytes };
        // The header length of an unsupported request is unknown.
        let Some(known) = frame.api().filter(|key| shape::of(*key, version).is_some()) else { return Ok(frame) };
        let header_version = known.request_header_version(version);
        let mut rest = &frame.body[..];
        if header_version >= 1 {
            let client = rest.try_get_i16().map_err(|_| Malformed)?.max(0);
            let (client, after) = rest.split_at_checked(client.unsigned_abs().into()).ok_or(Malformed)?;
            if matches!(
                known,
                ApiKey::ApiVersions | ApiKey::Metadata | ApiKey::JoinGroup | ApiKey::SyncGroup | ApiKey::Fetch
            ) {
                frame.client = String::from_utf8_lossy(client).into_owned();
            }
            rest = after;
        }
        if header_version >= 2 {
            shape::skip_tags(&mut rest).ok_or(Malformed)?;
        }
        let header = frame.body.len() - rest.len();
        frame.body.advance(header);
        Ok(frame)
    }

    /// The API key, if the protocol defines it.
    #[must_use]
    pub fn api(&self) -> Option<ApiKey> {
        ApiKey::try_from(self.key).ok()
    }

    /// Validates and decodes the body.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn decode<T: Decodable>(&self) -> Result<T, Malformed> {
        shape::check(self.api().ok_or(Malformed)?, self.version, &self.body)?;
        T::decode(&mut self.body.clone(), self.version).map_err(|_| Malformed)
    }

    /// Encodes a response frame. Returns `None` if encoding fails.
    #[must_use]
    pub fn respond<T: Encodable>(&self, response: &T) -> Option<BytesMut> {
        self.respond_in(response, self.version)
    }

    /// Like [`Frame::respond`], in the given API version.
    #[must_use]
    pub fn respond_in<T: Encodable>(&self, response: &T, version: i16) -> Option<BytesMut> {
        let mut frame = self.begin(response.compute_size(version).ok()?);
        if self.api()?.response_header_version(version) >= 1 {
            frame.put_u8(0);
        }
        if let Err(error) = response.encode(&mut frame, version) {
            tracing::error!(%error, key = self.key, version, "cannot encode response");
            return None;
        }
        Some(finish(frame))
    }

    /// Encodes a response that holds only an error code.
    #[must_use]
    pub fn error(&self, code: i16) -> BytesMut {
        let mut frame = self.begin(2);
        frame.put_i16(code);
        finish(frame)
    }

    fn begin(&self, bytes: usize) -> BytesMut {
        let mut frame = BytesMut::with_capacity(bytes + 9);
        frame.put_i32(0);
        frame.put_i32(self.correlation);
        frame
    }
}

/// Fills in the frame's length prefix.
fn finish(mut frame: BytesMut) -> BytesMut {
    let length = frame.len().saturating_sub(4) as u32;
    if let Some(front) = frame.first_chunk_mut::<4>() {
        *front = length.to_be_bytes();
    }
    frame
}
