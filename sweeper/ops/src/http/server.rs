//! Serves the admin socket and HTTP from a thread of its own.

use super::{Access, HttpApi, bind_socket, listen};
use crate::admin::SOCKET;
use crate::service::AdminService;
use std::collections::HashMap;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::thread::JoinHandle;
use std::time::Duration;
use strandline::pending::try_unblock;
use strandline_sweeper::node::{Drive, Node};
use tokio::sync::watch;

const BIND_RETRY: Duration = Duration::from_secs(10);
const DRIVES_POLL: Duration = Duration::from_millis(100);

/// How long a shutdown waits for running requests.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// A store's admin interfaces. They stop when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct AdminServer {
    api: HttpApi,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

impl AdminServer {
    /// Serves the CLI's socket in the store directory and, with `http`, the dashboard, metrics and API, unencrypted.
    /// The caller needs no async runtime. A socket that cannot be created, as on a full disk, is only logged.
    ///
    /// # Errors
    /// A thread could not be started, or the listener is unusable.
    pub fn start(service: AdminService, http: Option<(TcpListener, Access)>) -> std::io::Result<AdminServer> {
        let node = service.node().without_workers();
        let (http, access) = http.unzip();
        let (api, (stop, stopped)) = (HttpApi::open(service, access.unwrap_or_default())?, watch::channel(false));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (_context, mut servers) = (runtime.enter(), tokio::task::JoinSet::new());
        if let Some(http) = http {
            http.set_nonblocking(true)?;
            servers.spawn(listen::serve(tokio::net::TcpListener::from_std(http)?, api.router(), stopped.clone()));
        }
        servers.spawn(serve_sockets(node, api.clone(), stopped));
        let thread = std::thread::Builder::new().name("strandline-admin".to_owned()).spawn(move || {
            runtime.block_on(servers.join_all());
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        })?;
        Ok(AdminServer { api, stop, thread: Some(thread) })
    }

    /// Replaces the accepted tokens.
    pub fn set_tokens(&self, access: Access) {
        self.api.take_tokens(access);
    }
}

/// Keeps a socket on each drive that is online. The first ones are bound before this returns.
fn serve_sockets(node: Node, api: HttpApi, mut stopped: watch::Receiver<bool>) -> impl Future<Output = ()> {
    let online = move || node.all_drives().to_vec().into_iter().filter(|drive| drive.store().is_available());
    let bind = |drive: &Drive| bind_socket(&drive.store().config().root);
    let mut bound = HashMap::<_, _>::from_iter(online().map(|drive| (drive.store().id(), bind(&drive))));
    async move {
        let mut tasks = HashMap::<_, tokio::task::JoinHandle<()>>::new();
        loop {
            tasks.retain(|_, task| !task.is_finished());
            for drive in online() {
                let socket = bound.remove(&drive.store().id());
                tasks
                    .entry(drive.store().id())
                    .or_insert_with(|| tokio::spawn(serve_socket(api.on(&drive), drive, socket, stopped.clone())));
            }
            bound.clear();
            if tokio::time::timeout(DRIVES_POLL, stopped.wait_for(|stop| *stop)).await.is_ok() {
                break;
            }
        }
        for task in tasks.into_values() {
            let _ = task.await;
        }
    }
}

/// Ends when the drive goes offline, since a socket would keep it from being unmounted.
async fn serve_socket(
    api: HttpApi,
    drive: Drive,
    bound: Option<std::io::Result<UnixListener>>,
    mut stopped: watch::Receiver<bool>,
) {
    let root = drive.store().config().root.clone();
    let path = root.join(SOCKET);
    let serving = async {
        match unblock_if_possible(move || bound.unwrap_or_else(|| bind_socket(&root)))
            .await
            .and_then(tokio::net::UnixListener::from_std)
        {
            Ok(socket) => listen::serve(socket, api.socket_router(), stopped).await,
            Err(error) => {
                tracing::warn!(%error, "cannot create the admin socket; the `strandline` CLI cannot reach this process");
                // The caller retries, since space may be freed on a full disk.
                return drop(tokio::time::timeout(BIND_RETRY, stopped.wait_for(|stop| *stop)).await);
            }
        }
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, unblock_if_possible(|| std::fs::remove_file(path))).await;
    };
    drive.store().unless_offline(serving).await;
}

impl Drop for AdminServer {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Runs a blocking call on a thread of its own or, at the limit on threads, on this one.
async fn unblock_if_possible<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    match try_unblock(call) {
        Ok(running) => running.await,
        Err(call) => call(),
    }
}
