//! A minimal blocking Kafka client for tests and benchmarks.

use bytes::{Buf, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Request, StrBytes, encode_request_header_into_buffer};
use std::io::{Error, Read, Write};
use std::net::{SocketAddr, TcpStream};

/// A connection to a broker.
#[derive(Debug)]
pub struct Client<S = TcpStream> {
    /// The underlying stream, for sending raw bytes.
    pub stream: S,
    sent: i32,
}

impl Client {
    /// Connects over TCP.
    ///
    /// # Errors
    /// Any socket error.
    pub fn connect(address: SocketAddr) -> std::io::Result<Client> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Client::over(stream))
    }
}

impl<S: Read + Write> Client<S> {
    /// Wraps an established stream, such as a TLS session.
    pub fn over(stream: S) -> Client<S> {
        Client { stream, sent: 0 }
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    /// An I/O, encoding or decoding error.
    pub fn request<R: Request>(&mut self, version: i16, request: &R) -> std::io::Result<R::Response> {
        self.send(version, request)?;
        self.receive::<R>(version)
    }

    /// Sends a request.
    ///
    /// # Errors
    /// As [`Client::request`].
    pub fn send<R: Request>(&mut self, version: i16, request: &R) -> std::io::Result<()> {
        self.sent += 1;
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.sent)
            .with_client_id(Some(StrBytes::from_static_str("strandline")));
        let mut frame = BytesMut::zeroed(4);
        encode_request_header_into_buffer(&mut frame, &header).map_err(Error::other)?;
        request.encode(&mut frame, version).map_err(Error::other)?;
        let length = (frame.len() - 4) as u32;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        self.stream.write_all(&frame)
    }

    /// Waits for the response to the oldest outstanding request.
    ///
    /// # Errors
    /// As [`Client::request`].
    pub fn receive<R: Request>(&mut self, version: i16) -> std::io::Result<R::Response> {
        let mut frame = self.receive_frame()?;
        let header = ApiKey::try_from(R::KEY).map_err(|()| Error::other("unknown API key"))?;
        ResponseHeader::decode(&mut frame, header.response_header_version(version)).map_err(Error::other)?;
        let response = R::Response::decode(&mut frame, version).map_err(Error::other)?;
        if frame.has_remaining() { Err(Error::other("trailing bytes after the response")) } else { Ok(response) }
    }

    /// Reads the next frame and strips its length prefix.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn receive_frame(&mut self) -> std::io::Result<bytes::Bytes> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut frame)?;
        Ok(frame.into())
    }
}
