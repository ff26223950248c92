//! The HTTP client for the admin socket. Each request uses its own connection.
//!
//! It uses HTTP/1.0, so a response is never chunked and ends at EOF. Only the status and the body need parsing.

use crate::admin::{ACTOR_HEADER, socket_path};
use crate::error::{Exit, OpsError, exit_of};
use crate::wire::Refusal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// The read timeout. A pass over a large store takes minutes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The maximum response size.
const RESPONSE_BYTES_MAX: u64 = 1 << 30;

/// A client of the process that has a store open.
#[derive(Debug)]
pub struct Client {
    root: File,
}

impl Client {
    /// Returns a client for the store at `root`, or `None` if no process listens on its admin socket.
    #[must_use]
    pub fn find(root: &Path) -> Option<Client> {
        let client = Client { root: File::open(root).ok()? };
        client.connect().is_ok().then_some(client)
    }

    fn connect(&self) -> io::Result<UnixStream> {
        UnixStream::connect(socket_path(&self.root))
    }

    /// Calls a route, given as `METHOD /path`.
    pub fn call<T: DeserializeOwned>(&self, route: &str, body: &impl Serialize) -> Result<T, OpsError> {
        serde_json::from_str(&self.text(route, body)?).map_err(|error| failed(error.into()))
    }

    /// Like `call`, but returns the response body as text.
    pub fn text(&self, route: &str, body: &impl Serialize) -> Result<String, OpsError> {
        let response = self.exchange(route, body, &crate::desk::actor("cli")).map_err(failed)?;
        let (status, body) = split(&response).ok_or_else(|| failed(io::Error::other("invalid HTTP response")))?;
        if status == 200 {
            return Ok(String::from_utf8_lossy(body).into_owned());
        }
        match serde_json::from_slice(body) {
            Ok(Refusal { error, message }) => Err(OpsError::new(exit_of(&error), &error, message)),
            Err(_) => Err(failed(io::Error::other(format!("status {status}")))),
        }
    }

    fn exchange(&self, route: &str, body: &impl Serialize, actor: &str) -> io::Result<Vec<u8>> {
        let mut stream = self.connect()?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let body = if route.starts_with("GET") { Vec::new() } else { serde_json::to_vec(body)? };
        let length = body.len();
        // A line break in the name would end the header.
        let actor: String = actor.chars().filter(|letter| !letter.is_control()).collect();
        write!(
            stream,
            "{route} HTTP/1.0\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n{ACTOR_HEADER}: {actor}\r\n\r\n"
        )?;
        stream.write_all(&body)?;
        let mut response = Vec::new();
        stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response)?;
        Ok(response)
    }
}

fn failed(error: io::Error) -> OpsError {
    let message = format!("no response from the server ({error}): check its log, or stop it and retry");
    OpsError::new(Exit::Failed, "no_answer", message)
}

/// Splits a response into its status code and body.
fn split(response: &[u8]) -> Option<(u16, &[u8])> {
    let end = response.windows(4).position(|four| four == b"\r\n\r\n")?;
    let (head, body) = (response.get(..end)?, response.get(end + 4..)?);
    let line = std::str::from_utf8(head.split(|byte| *byte == b'\r').next()?).ok()?;
    let status = line.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
    Some((status, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_parses_valid_responses_and_rejects_others() {
        assert_eq!(split(b"HTTP/1.0 200 OK\r\na: b\r\n\r\n{}\r\n\r\n"), Some((200, &b"{}\r\n\r\n"[..])));
        assert_eq!(split(b"HTTP/1.1 409 Conflict\r\n\r\n"), Some((409, &b""[..])));
        for response in [&b""[..], b"HTTP/1.0 200 OK", b"HTTP/2 200\r\n\r\n", b"HTTP/1.0\r\n\r\n", b"\xff\r\n\r\n"] {
            assert_eq!(split(response), None);
        }
    }
}
