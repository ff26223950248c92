//! As much of the NATS client protocol as the workloads need.

use crate::calls::process::{START_TIMEOUT, connect};
use crate::calls::wire::{self, Outbox, Reader};
use antidote::Mutex;
use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// A cluster without a leader does not respond at all, so a request is repeated after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Message {
    pub reply: String,
    /// `None` for a status, such as that the subject has no responder.
    pub payload: Option<Vec<u8>>,
}

/// The senders of a connection's inboxes, by the number of their subscription.
type Subscriptions = Arc<Mutex<Vec<UnboundedSender<Message>>>>;

pub struct Connection {
    port: u16,
    outbox: Outbox,
    subscriptions: Subscriptions,
}

impl Connection {
    pub async fn open(port: u16) -> Result<Connection> {
        let (reader, outbox) = wire::split(connect(port).await?);
        let subscriptions = Arc::new(Mutex::new(Vec::new()));
        let options = json!({"verbose": false, "headers": true, "no_responders": true});
        outbox.send(|bytes| _ = write!(bytes, "CONNECT {options}\r\n"));
        tokio::spawn(receive(reader, outbox.clone(), subscriptions.clone()));
        Ok(Connection { port, outbox, subscriptions })
    }

    pub fn inbox(&self) -> Inbox {
        let (sender, messages) = unbounded_channel();
        let mut subscriptions = self.subscriptions.lock();
        let number = subscriptions.len();
        let subject = format!("_INBOX.{}.{number}", self.port);
        self.outbox.send(|bytes| _ = write!(bytes, "SUB {subject} {number}\r\n"));
        subscriptions.push(sender);
        Inbox { outbox: self.outbox.clone(), subject, messages }
    }

    /// Repeats a request to JetStream's API until it has a response that `pick` takes.
    pub async fn request<T>(&self, subject: &str, body: &str, pick: impl Fn(&Value) -> Option<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            let response = self.request_once(subject, body).await;
            if let Ok(response) = &response
                && let Some(picked) = pick(response)
            {
                return Ok(picked);
            }
            ensure!(started.elapsed() < START_TIMEOUT, "{subject} has failed: {response:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn request_once(&self, subject: &str, body: &str) -> Result<Value> {
        let mut inbox = self.inbox();
        inbox.publish(&format!("$JS.API.{subject}"), true, None, body.as_bytes());
        let response = tokio::time::timeout(REQUEST_TIMEOUT, inbox.response()).await??;
        Ok(serde_json::from_slice(&response)?)
    }
}

async fn receive(reader: Reader, outbox: Outbox, subscriptions: Subscriptions) {
    if let Err(error) = dispatch(reader, &outbox, &subscriptions).await {
        eprintln!("{error}");
    }
    // This fails the calls that are waiting.
    subscriptions.lock().clear();
}

async fn dispatch(mut reader: Reader, outbox: &Outbox, subscriptions: &Subscriptions) -> Result<()> {
    let mut line = String::new();
    loop {
        line.clear();
        if reader.read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let words = Vec::from_iter(line.split_ascii_whitespace());
        let (subscription, reply, length, is_status) = match words[..] {
            ["MSG", _, subscription, ref reply @ .., length] => (subscription, reply, length, false),
            ["HMSG", _, subscription, ref reply @ .., _, length] => (subscription, reply, length, true),
            ["PING"] => {
                outbox.send(|bytes| bytes.extend(b"PONG\r\n"));
                continue;
            }
            ["-ERR", ..] => bail!("NATS: {line}"),
            _ => continue,
        };
        let length: usize = length.parse()?;
        let mut payload = vec![0; length + "\r\n".len()];
        reader.read_exact(&mut payload).await?;
        payload.truncate(length);
        let message = Message { reply: reply.concat(), payload: if is_status { None } else { Some(payload) } };
        if let Some(inbox) = subscriptions.lock().get(subscription.parse::<usize>()?) {
            _ = inbox.send(message);
        }
    }
}

/// A subject for replies.
pub struct Inbox {
    outbox: Outbox,
    subject: String,
    messages: UnboundedReceiver<Message>,
}

impl Inbox {
    /// The server stores a message with an `id` at most once.
    pub fn publish(&self, subject: &str, wants_reply: bool, id: Option<&str>, payload: &[u8]) {
        let reply = if wants_reply { &self.subject } else { "" };
        let header = id.map(|id| format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n"));
        self.outbox.send(|bytes| {
            _ = match header {
                None => write!(bytes, "PUB {subject} {reply} {}\r\n", payload.len()),
                Some(header) => {
                    let length = header.len() + payload.len();
                    write!(bytes, "HPUB {subject} {reply} {} {length}\r\n{header}", header.len())
                }
            };
            bytes.extend(payload);
            bytes.extend(b"\r\n");
        });
    }

    pub async fn message(&mut self) -> Result<Message> {
        self.messages.recv().await.context("NATS has closed the connection")
    }

    /// The next message, which must be neither a status nor an error of JetStream.
    pub async fn response(&mut self) -> Result<Vec<u8>> {
        const ERROR_FIELD: &[u8] = br#""error":"#;
        let payload = self.message().await?.payload.context("the subject has no responder")?;
        let is_error = payload.windows(ERROR_FIELD.len()).any(|window| window == ERROR_FIELD);
        ensure!(!is_error, "NATS: {}", String::from_utf8_lossy(&payload));
        Ok(payload)
    }
}
