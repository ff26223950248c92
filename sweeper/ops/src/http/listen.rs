//! An HTTP server with timeouts and graceful shutdown.
//!
//! Connections are capped because the server shares its file descriptor limit with the store.

use antidote::Mutex;
use axum::Router;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::future::Future;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{AcquireError, Notify, OwnedSemaphorePermit, Semaphore, watch};

/// Maximum concurrent connections. At the limit the oldest idle connection is closed; if none is idle, new ones wait in
/// the listen backlog.
pub const CONNECTIONS_MAX: usize = 128;

/// The length of the listen backlog.
const BACKLOG_MAX: i32 = 4_096;

/// The timeout for reading request headers. It also closes idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a shutdown waits for running requests.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// The maximum size of the request line and headers, in bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// How long a new connection is safe from eviction while its first request is on the way.
const GRACE: Duration = Duration::from_secs(1);

/// The same during a flood of silent connections, so that the listen backlog still drains quickly.
const FLOOD_GRACE: Duration = Duration::from_millis(50);

/// How long an eviction may take to free a slot before another connection is evicted.
const EVICTION_WAIT: Duration = Duration::from_millis(100);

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
    let (slots, eviction) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Arc::<Eviction>::default());
    if let Err(error) = rustix::net::listen(&listener, BACKLOG_MAX) {
        tracing::warn!(%error, "cannot raise the listen backlog");
    }
    loop {
        let next = async {
            let stream = listener.next().await?;
            io::Result::Ok((eviction.admit(&slots).await, stream))
        };
        let accepted = tokio::select! {
            next = next => next,
            _ = stop.wait_for(|stop| *stop) => break,
        };
        match accepted {
            Ok((Ok(slot), stream)) => {
                let (router, stop, eviction) = (router.clone(), stop.clone(), eviction.clone());
                tokio::spawn(async move {
                    let _slot = slot;
                    serve_connection(stream, router, &eviction, stop).await;
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
            Ok((Err(_), _)) => break,
        }
    }
    drop(listener);
    let all = slots.acquire_many(CONNECTIONS_MAX as u32);
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, all).await.is_err() {
        tracing::warn!("shutdown timed out with requests still in progress");
    }
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    /// No request has arrived yet.
    New,
    Busy,
    Idle,
}

/// Closes idle connections to admit new ones.
#[derive(Default)]
struct Eviction {
    /// Evictable connections queue here, oldest first.
    requested: Notify,
    /// When a connection that never sent a request was last evicted.
    last_silent: Mutex<Option<Instant>>,
}

impl Eviction {
    async fn admit(&self, slots: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, AcquireError> {
        loop {
            if slots.available_permits() == 0 {
                self.requested.notify_one();
            }
            if let Ok(slot) = tokio::time::timeout(EVICTION_WAIT, slots.clone().acquire_owned()).await {
                // Withdraws the eviction request if no connection has received it.
                std::pin::pin!(self.requested.notified()).enable();
                return slot;
            }
        }
    }

    /// Completes when a connection must close, with its state at that time.
    async fn evicted(&self, mut states: watch::Receiver<State>) -> State {
        loop {
            let state = *states.borrow_and_update();
            tokio::select! {
                biased;
                _ = states.changed() => {}
                () = self.wait_for_turn(state), if state != State::Busy => return state,
            }
        }
    }

    async fn wait_for_turn(&self, state: State) {
        let last_silent = || self.last_silent.lock();
        if state == State::New {
            let is_flooded = last_silent().is_some_and(|at| at.elapsed() < GRACE);
            tokio::time::sleep(if is_flooded { FLOOD_GRACE } else { GRACE }).await;
        }
        self.requested.notified().await;
        // Lets the runtime poll the socket, so that a request that has already arrived cancels the eviction.
        tokio::task::yield_now().await;
        if state == State::New {
            *last_silent() = Some(Instant::now());
        }
    }
}

async fn serve_connection<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    router: Router,
    eviction: &Eviction,
    mut stop: watch::Receiver<bool>,
) {
    let (router, (state, states)) = (TowerToHyperService::new(router), watch::channel(State::New));
    let service = service_fn(|request| {
        state.send_replace(State::Busy);
        let (response, state) = (router.call(request), state.clone());
        async move {
            let response = response.await;
            state.send_replace(State::Idle);
            response
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => {}
        _ = connection.as_mut() => return,
        state = eviction.evicted(states) => if state == State::New { return },
    }
    // Finishes the response that is being sent.
    connection.as_mut().graceful_shutdown();
    let _ = connection.await;
}
