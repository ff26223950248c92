//! Serves the admin socket and HTTP from a thread of its own.

use super::{Access, Office, bind_socket, listen};
use crate::admin::SOCKET;
use crate::desk::Desk;
use std::net::TcpListener;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::watch;

/// How long a shutdown waits for running requests.
const END_WAIT: Duration = Duration::from_secs(30);

/// A store's admin interfaces. They stop when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct AdminServer {
    office: Office,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

impl AdminServer {
    /// Serves the CLI's socket in the store directory and, with `http`, the dashboard, metrics and API, unencrypted.
    /// The caller needs no async runtime. A socket that cannot be created, as on a full disk, is only logged.
    ///
    /// # Errors
    /// A thread could not be started, or the listener is unusable.
    pub fn start(desk: Desk, http: Option<(TcpListener, Access)>) -> std::io::Result<AdminServer> {
        let (root, (http, access)) = (desk.store.config().root.clone(), http.unzip());
        let (office, (stop, stopped)) = (Office::open(desk, access.unwrap_or_default())?, watch::channel(false));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (_context, mut servers) = (runtime.enter(), tokio::task::JoinSet::new());
        if let Some(http) = http {
            http.set_nonblocking(true)?;
            servers.spawn(listen::serve(tokio::net::TcpListener::from_std(http)?, office.router(), stopped.clone()));
        }
        match bind_socket(&root).and_then(tokio::net::UnixListener::from_std) {
            Ok(socket) => _ = servers.spawn(listen::serve(socket, office.socket_router(), stopped)),
            Err(error) => {
                tracing::warn!(%error, "cannot create the admin socket; the `strandline` CLI cannot reach this process")
            }
        }
        let thread = std::thread::Builder::new().name("strandline-admin".to_owned()).spawn(move || {
            runtime.block_on(servers.join_all());
            let _ = std::fs::remove_file(root.join(SOCKET));
            runtime.shutdown_timeout(END_WAIT);
        })?;
        Ok(AdminServer { office, stop, thread: Some(thread) })
    }

    /// Replaces the accepted tokens.
    pub fn set_tokens(&self, access: Access) {
        self.office.take_tokens(access);
    }
}

impl Drop for AdminServer {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
