//! An HTTP server with timeouts and graceful shutdown.
//!
//! Connections are capped because the server shares its file descriptor limit with the store.

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Notify, Semaphore, watch};

/// Maximum concurrent connections. At the limit the oldest idle connection is closed; if none is idle, new ones wait in
/// the listen backlog.
pub const CONNECTIONS_MAX: usize = 128;

/// How many may wait there.
const QUEUE_MAX: i32 = 4_096;

/// How long a connection may take to say what it wants, and how long one may rest.
const HEADER_WAIT: Duration = Duration::from_secs(15);

/// How long what is being answered may take when everything stops.
const END_WAIT: Duration = Duration::from_secs(5);

/// How long accepting rests after it failed: mostly for want of descriptors.
const ACCEPT_REST: Duration = Duration::from_millis(200);

/// The largest head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// A TCP or Unix listener.
pub trait Listen: AsFd + Send + 'static {
    /// The connection type.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;
    /// Accepts the next connection.
    fn next(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

impl Listen for TcpListener {
    type Stream = tokio::net::TcpStream;

    async fn next(&self) -> io::Result<Self::Stream> {
        let (stream, _) = self.accept().await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

impl Listen for UnixListener {
    type Stream = tokio::net::UnixStream;

    async fn next(&self) -> io::Result<Self::Stream> {
        Ok(self.accept().await?.0)
    }
}

/// Serves `router` until `stop` becomes true or its sender is dropped, then gives running requests 5 seconds to finish.
pub async fn serve(listener: impl Listen, router: Router, mut stop: watch::Receiver<bool>) {
    let (places, guests) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Guests::default());
    if let Err(error) = rustix::net::listen(&listener, QUEUE_MAX) {
        tracing::warn!(%error, "cannot raise the listen backlog");
    }
    loop {
        let next = async {
            let accepted = listener.next().await;
            if accepted.is_ok() && places.available_permits() == 0 {
                guests.send_one_away();
            }
            (places.clone().acquire_owned().await, accepted)
        };
        let (place, accepted) = tokio::select! {
            next = next => next,
            _ = stop.wait_for(|stop| *stop) => break,
        };
        match (place, accepted) {
            (Ok(place), Ok(stream)) => {
                let (router, stop, guest) = (router.clone(), stop.clone(), guests.welcome());
                tokio::spawn(async move {
                    let _place = place;
                    converse(stream, router, guest, stop).await;
                });
            }
            (_, Err(error)) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_REST).await;
            }
            (Err(_), _) => break,
        }
    }
    drop(listener);
    let all = places.acquire_many(CONNECTIONS_MAX as u32);
    if tokio::time::timeout(END_WAIT, all).await.is_err() {
        tracing::warn!("shutdown timed out with requests still in progress");
    }
}

/// Somebody who is connected.
#[derive(Default)]
struct Guest {
    /// How many requests have come, and how many were answered.
    asks: AtomicUsize,
    answered: AtomicUsize,
    leaves: Notify,
}

/// Everybody who is, in the order in which they came.
#[derive(Default)]
struct Guests(Mutex<VecDeque<Weak<Guest>>>);

impl Guests {
    fn welcome(&self) -> Arc<Guest> {
        let guest = Arc::<Guest>::default();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|guest| guest.strong_count() > 0);
        all.push_back(Arc::downgrade(&guest));
        guest
    }

    /// Has the one go who came first of those that wait for no answer.
    fn send_one_away(&self) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let rests = |guest: &Guest| guest.asks.load(Ordering::Relaxed) == guest.answered.load(Ordering::Relaxed);
        let Some(place) = all.iter().position(|guest| guest.upgrade().is_some_and(|guest| rests(&guest))) else {
            return;
        };
        if let Some(guest) = all.remove(place).and_then(|guest| guest.upgrade()) {
            guest.leaves.notify_one();
        }
    }
}

async fn converse<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    router: Router,
    guest: Arc<Guest>,
    mut stop: watch::Receiver<bool>,
) {
    let router = TowerToHyperService::new(router);
    let answer = service_fn(|request| {
        guest.asks.fetch_add(1, Ordering::Relaxed);
        let (answering, guest) = (router.call(request), guest.clone());
        async move {
            let answer = answering.await;
            guest.answered.fetch_add(1, Ordering::Relaxed);
            answer
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_WAIT).max_buf_size(HEAD_BYTES_MAX);
    let conversation = http.serve_connection(TokioIo::new(stream), answer);
    let mut conversation = std::pin::pin!(conversation);
    // Whoever hangs up in the middle of something has told all there is to tell.
    tokio::select! {
        _ = conversation.as_mut() => return,
        _ = stop.wait_for(|stop| *stop) => conversation.as_mut().graceful_shutdown(),
        // Whoever has asked something gets the rest of his answer.
        () = guest.leaves.notified() => match guest.asks.load(Ordering::Relaxed) {
            0 => return,
            _ => conversation.as_mut().graceful_shutdown(),
        },
    }
    let _ = conversation.await;
}
