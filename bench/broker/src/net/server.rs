//! The server: takes connections, as many as there may be, until it is told to stop.

use super::connection;
use super::line::Line;
use crate::broker::Broker;
use crate::producers::kept;
use crate::topics;
use rustls::ServerConfig;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// How long connections are waited for when the broker stops.
const END_WAIT: Duration = Duration::from_secs(6);

/// How long nothing is taken after the host refused a connection: it has no descriptor left, or no memory.
const REFUSED_WAIT: Duration = Duration::from_millis(100);

/// A listener with optional TLS.
#[derive(Debug)]
pub struct Door {
    /// The bound socket.
    pub listener: TcpListener,
    /// TLS configuration, or `None` for plaintext.
    pub tls: Option<Arc<ServerConfig>>,
}

impl From<TcpListener> for Door {
    fn from(listener: TcpListener) -> Door {
        Door { listener, tls: None }
    }
}

/// Serves Kafka clients until `stop` completes, then drains pending responses. Requires a `tokio-uring` runtime.
pub async fn serve(broker: Arc<Broker>, door: Door, stop: impl Future<Output = ()>) {
    let listener = tokio_uring::net::TcpListener::from_std(door.listener);
    let most = broker.limits.connections_max;
    let places = Arc::new(Semaphore::new(most));
    let (stopping, stops) = watch::channel(false);
    let mut stop = std::pin::pin!(stop);
    // Before anybody asks: a new topic of an old name begins anew.
    broker.groups.forget_others(|topic| broker.topics.get(topic).is_some()).await;
    let keeper = broker.clone();
    let keeping = tokio_uring::spawn(async move {
        tokio::join!(
            keeper.groups.keep_time(),
            kept::keep_on(&keeper),
            topics::follow_on(&keeper),
            crate::timers::run(&keeper)
        )
    });
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stop => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept connection");
                tokio::time::sleep(REFUSED_WAIT).await;
                continue;
            }
        };
        let Ok(place) = places.clone().try_acquire_owned() else {
            tracing::warn!(%peer, most, "connection rejected: the --connections limit is reached");
            continue;
        };
        let (broker, tls, stops) = (broker.clone(), door.tls.clone(), stops.clone());
        tokio_uring::spawn(async move {
            match Line::new(stream, tls.as_ref()) {
                Ok(line) => connection::serve(broker, line, peer, stops).await,
                Err(end) => tracing::warn!(%peer, %end, "cannot set up connection"),
            }
            drop(place);
        });
    }
    keeping.abort();
    let _ = stopping.send(true);
    let _ = tokio::time::timeout(END_WAIT, places.acquire_many(most as u32)).await;
    broker.aside_alone(kept::keep).await;
}
