//! Binds the admin socket in the store directory, accessible only to the store's owner.

use crate::admin::{SOCKET, socket_path};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;

/// Binds the admin socket in `root`, replacing a stale one. Call this only while holding the store open: its lock
/// ensures that no other process is using the socket.
///
/// # Errors
/// The socket could not be replaced, bound or restricted to its owner.
pub fn bind_socket(root: &Path) -> io::Result<UnixListener> {
    let root = File::open(root)?;
    let path = socket_path(&root);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // The store checks that its root has mode 0700, so no other user can connect before the socket's mode is set.
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(path.parent().unwrap_or(&path).join(SOCKET), Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}
