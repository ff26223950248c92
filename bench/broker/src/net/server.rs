//! Accepts connections and distributes them over the network threads.

use super::transport::Transport;
use super::{connection, socket};
use crate::broker::{Advertised, Broker};
use crate::producer_state;
use crate::runtime::LocalRuntime;
use rustls::ServerConfig;
use std::net::TcpListener;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::Instant;

/// How long shutdown waits for connections to close.
const END_WAIT: Duration = Duration::from_secs(6);

/// The pause after `accept` fails, which it does when file descriptors or memory have run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A listener with optional TLS.
#[derive(Debug)]
pub struct Listener {
    /// The bound socket.
    pub listener: TcpListener,
    /// TLS configuration, or `None` for plaintext.
    pub tls: Option<Arc<ServerConfig>>,
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Listener {
        Listener { listener, tls: None }
    }
}

/// What the connections of one listener share.
#[derive(Clone)]
struct Endpoint {
    tls: Option<Arc<ServerConfig>>,
    advertised: Arc<Advertised>,
}

/// A new connection, with its permit under the connection limit.
type Accepted = (TcpStream, SocketAddr, Endpoint, OwnedSemaphorePermit);

/// Serves Kafka clients until `stop` completes, then drains pending responses. Requires a `LocalSet` on a
/// current-thread tokio runtime, such as that of `tokio-uring`. Its thread is the first of the network threads.
/// Each listener advertises its own address to its clients.
pub async fn serve(broker: Arc<Broker>, listeners: Vec<(Listener, Advertised)>, stop: impl Future<Output = ()>) {
    let listen = |(Listener { listener, tls }, advertised)| {
        Some((socket::listen(listener)?, Endpoint { tls, advertised: Arc::new(advertised) }))
    };
    let Some(listeners) = listeners.into_iter().map(listen).collect::<Option<Vec<_>>>() else { return };
    let (stopping, stops) = watch::channel(false);
    let mut local = None;
    let mut threads = Vec::new();
    let mut senders = Vec::new();
    for index in 0..broker.network_threads {
        let (sender, connections) = mpsc::unbounded_channel();
        let worker = Worker { broker: broker.clone(), stops: stops.clone(), connections };
        if index == 0 {
            local = Some(spawn_local(worker.run()));
        } else {
            match worker.spawn() {
                Ok(thread) => threads.push(thread),
                Err(error) => {
                    tracing::warn!(%error, "cannot start more than {index} network threads");
                    break;
                }
            }
        }
        senders.push(sender);
    }
    let shared = broker.clone();
    let background = spawn_local(async move {
        tokio::join!(shared.groups.run_timers(&shared.node), save_periodically(&shared), save_groups(&shared))
    });
    // A task of its own, since the local set polls its main future at every wake-up.
    let most = broker.limits.connections_max;
    let accepting = spawn_local(async move {
        let permits = Arc::new(Semaphore::new(most));
        let all = listeners.into_iter().map(|listener| accept(listener, (&permits, most), &senders));
        futures_util::future::join_all(all).await
    });
    stop.await;
    accepting.abort();
    background.abort();
    let _ = stopping.send(true);
    futures_util::future::OptionFuture::from(local).await;
    broker.run_blocking(|_| threads.into_iter().for_each(|thread| drop(thread.join()))).await;
    broker.save_groups().await;
    broker.run_serialized(save_producer_state).await;
}

async fn save_groups(broker: &Arc<Broker>) {
    loop {
        // The timeout retries a save that has failed.
        let _ = tokio::time::timeout(Duration::from_secs(5), broker.groups.unsaved.notified()).await;
        broker.save_groups().await;
    }
}

fn save_producer_state(broker: &Broker) {
    producer_state::save(&broker.node, broker.topics.writable());
}

async fn save_periodically(broker: &Arc<Broker>) {
    loop {
        producer_state::due(&broker.node).await;
        broker.refresh().await;
        broker.run_serialized(save_producer_state).await;
    }
}

async fn accept(
    (listener, endpoint): (tokio::net::TcpListener, Endpoint),
    (permits, most): (&Arc<Semaphore>, usize),
    workers: &[mpsc::UnboundedSender<Accepted>],
) {
    for worker in workers.iter().cycle() {
        match listener.accept().await.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) {
            Ok((stream, peer)) => match permits.clone().try_acquire_owned() {
                Ok(permit) => drop(worker.send((stream, peer, endpoint.clone(), permit))),
                Err(_) => tracing::warn!(%peer, most, "connection rejected: the --connections limit is reached"),
            },
            Err(error) => {
                tracing::warn!(%error, "cannot accept connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// One network thread.
struct Worker {
    broker: Arc<Broker>,
    stops: watch::Receiver<bool>,
    connections: mpsc::UnboundedReceiver<Accepted>,
}

impl Worker {
    fn spawn(self) -> std::io::Result<std::thread::JoinHandle<()>> {
        let runtime = LocalRuntime::new()?;
        std::thread::Builder::new().name("strandline-net".to_owned()).spawn(move || runtime.block_on(self.run()))
    }

    async fn run(mut self) {
        let mut tasks = JoinSet::new();
        while let Some((stream, peer, Endpoint { tls, advertised }, permit)) = self.connections.recv().await {
            while tasks.try_join_next().is_some() {}
            match tokio::net::TcpStream::from_std(stream)
                .map_err(Into::into)
                .and_then(|stream| Transport::new(stream, tls.as_ref()))
            {
                Ok(transport) => {
                    let broker = self.broker.clone();
                    let stops = self.stops.clone();
                    tasks.spawn_local(async move {
                        Box::pin(connection::serve(broker, (&transport, peer), Some(advertised), stops)).await;
                        transport.wait_until_closable().await;
                        // Release the permit first, since the client may reconnect as soon as it sees the close.
                        drop(permit);
                        transport.close_by(Instant::now()).await;
                    });
                }
                Err(end) => tracing::warn!(%peer, %end, "cannot set up connection"),
            }
        }
        let _ = tokio::time::timeout(END_WAIT, async { while tasks.join_next().await.is_some() {} }).await;
    }
}
