//! The admin socket: HTTP over a Unix socket in the store directory.
//!
//! In addition to the API routes it serves `POST /ask`, which takes an
//! [`AdminRequest`](crate::request::AdminRequest) as JSON. The response is 200 with the result of
//! the [`AdminService`](crate::service::AdminService), or an error status with a
//! [`Refusal`](crate::wire::Refusal). Anyone who can open the socket (mode 0600) is an administrator.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// File name of the socket in the store directory.
pub const SOCKET: &str = "strandline.sock";

/// The route that accepts any admin request.
pub const REQUEST_ROUTE: &str = "/ask";

/// The header that names the caller in the audit log.
pub const ACTOR_HEADER: &str = "strandline-actor";

/// Returns a socket path that fits the 107-byte address limit however long the store's path is. Valid while `root`
/// stays open.
#[must_use]
pub fn socket_path(root: &impl AsRawFd) -> PathBuf {
    Path::new("/proc/self/fd").join(root.as_raw_fd().to_string()).join(SOCKET)
}
