//! Requests in MessagePack over TLS, one at a time on each connection.

use crate::protocol::{Failure, Request, encode};
use crate::tls::{Tls, parse_name};
use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use std::str::FromStr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const FRAME_BYTES_MAX: usize = 64 << 20;

/// A member's name and where it listens, as `NAME=HOST:PORT`.
#[derive(Clone, Debug)]
pub struct Address {
    pub(crate) name: String,
    pub(crate) endpoint: String,
}

impl FromStr for Address {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Address> {
        let (name, endpoint) = text.split_once('=').context("expected NAME=HOST:PORT")?;
        let has_port = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0);
        ensure!(endpoint.rsplit_once(':').is_some_and(has_port), "expected NAME=HOST:PORT");
        Ok(Address { name: parse_name(name)?, endpoint: endpoint.to_owned() })
    }
}

pub async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<()> {
    stream.write_all(&[&u32::try_from(bytes.len())?.to_be_bytes(), bytes].concat()).await?;
    Ok(stream.flush().await?)
}

pub async fn read_frame<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> Result<T> {
    let length = stream.read_u32().await? as usize;
    ensure!(length <= FRAME_BYTES_MAX, "a message of {length} bytes is too large");
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(rmp_serde::from_slice(&bytes)?)
}

/// Connects when it is first used, and again after a failure or a cancellation.
pub struct Connection {
    pub address: Address,
    tls: Tls,
    stream: Option<TlsStream<TcpStream>>,
    /// A task of its own, since openraft cancels a call sooner than a handshake may take.
    connecting: Option<JoinHandle<Result<TlsStream<TcpStream>>>>,
}

async fn connect(address: Address, tls: Tls) -> Result<TlsStream<TcpStream>> {
    let handshake = async {
        let stream = TcpStream::connect(&address.endpoint).await?;
        stream.set_nodelay(true)?;
        Ok(tls.connector.connect(address.name.clone().try_into()?, stream).await?)
    };
    timeout(CONNECT_TIMEOUT, handshake).await.context("cannot connect in time")?
}

impl Connection {
    pub fn new(address: Address, tls: Tls) -> Connection {
        Connection { address, tls, stream: None, connecting: None }
    }

    pub async fn call<T: DeserializeOwned>(&mut self, request: &Request, limit: Duration) -> Result<T, Failure> {
        let bytes = encode(request);
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(Failure::Refused(format!("a request has at most {FRAME_BYTES_MAX} bytes")));
        }
        let exchanged = timeout(limit, self.exchange(&bytes)).await.context("no response in time");
        exchanged.flatten().unwrap_or_else(|error| Err(Failure::Unavailable(format!("{error:#}"))))
    }

    async fn exchange<T: DeserializeOwned>(&mut self, request: &[u8]) -> Result<T> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let start = || tokio::spawn(connect(self.address.clone(), self.tls.clone()));
                let connected = self.connecting.get_or_insert_with(start).await;
                self.connecting = None;
                connected??
            }
        };
        write_frame(&mut stream, request).await?;
        let response = read_frame(&mut stream).await?;
        self.stream = Some(stream);
        Ok(response)
    }
}
