//! The admin socket in the store's directory, for the owner of the store alone.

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
pub fn bind(root: &Path) -> io::Result<UnixListener> {
    let root = File::open(root)?;
    let path = socket_path(&root);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // The root is 0700 by its own check, so nobody else gets in before the mode is set.
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(path.parent().unwrap_or(&path).join(SOCKET), Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}
