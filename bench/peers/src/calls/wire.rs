//! The sending half of a pipelined connection. Strandline's and NATS's clients share it, so they cost about the same.

use antidote::Mutex;
use std::sync::Arc;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;

const READ_BUFFER_BYTES: usize = 256 << 10;

pub type Reader = BufReader<OwnedReadHalf>;

struct Pending {
    bytes: Mutex<Vec<u8>>,
    has_bytes: Notify,
}

/// Collects messages, and sends all that are waiting with one write.
#[derive(Clone)]
pub struct Outbox(Arc<Pending>);

impl Outbox {
    pub fn send(&self, encode: impl FnOnce(&mut Vec<u8>)) {
        encode(&mut self.0.bytes.lock());
        self.0.has_bytes.notify_one();
    }
}

pub fn split(stream: TcpStream) -> (Reader, Outbox) {
    let (reader, writer) = stream.into_split();
    let pending = Arc::new(Pending { bytes: Mutex::new(Vec::new()), has_bytes: Notify::new() });
    tokio::spawn(write_pending(writer, pending.clone()));
    (BufReader::with_capacity(READ_BUFFER_BYTES, reader), Outbox(pending))
}

async fn write_pending(mut writer: OwnedWriteHalf, pending: Arc<Pending>) -> std::io::Result<()> {
    let mut bytes = Vec::new();
    loop {
        pending.has_bytes.notified().await;
        std::mem::swap(&mut bytes, &mut pending.bytes.lock());
        writer.write_all(&bytes).await?;
        bytes.clear();
    }
}
