//! Reads secret files after checking their owner and permissions.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The maximum size of a secret file.
const SECRET_BYTES_MAX: u64 = 1 << 20;

/// Why a secret file was rejected.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The file cannot be read.
    #[error("{}: {source}", file.display())]
    Io {
        /// The file's path.
        file: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file has group or world permissions.
    #[error("{} is accessible to other users (mode {mode:04o}): chmod 600 it", file.display())]
    Exposed {
        /// The file's path.
        file: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The file belongs to neither this user nor root.
    #[error("{} is owned by user {owner}: chown it to the broker's user ({user}) or to root", file.display())]
    Foreign {
        /// The file's path.
        file: PathBuf,
        /// The owner's user ID.
        owner: u32,
        /// The effective user ID of this process.
        user: u32,
    },
    /// The file exceeds 1 MiB.
    #[error("{} exceeds the limit of {SECRET_BYTES_MAX} bytes for a secret file", file.display())]
    TooLong {
        /// The file's path.
        file: PathBuf,
    },
}

/// Reads a file that belongs to this user or root and that only its owner can access, or a systemd credential.
///
/// # Errors
/// [`SecretError`].
pub fn read(path: &Path) -> Result<Vec<u8>, SecretError> {
    let file = || path.to_owned();
    let io_error = |source| SecretError::Io { file: file(), source };
    // Check the open file rather than the path, so that it cannot be swapped in between.
    let opened = File::open(path).map_err(io_error)?;
    let metadata = opened.metadata().map_err(io_error)?;
    let (owner, user) = (metadata.uid(), rustix::process::geteuid().as_raw());
    if owner != user && owner != 0 {
        return Err(SecretError::Foreign { file: file(), owner, user });
    }
    let mode = metadata.mode() & 0o7777;
    // systemd grants access through an ACL, whose mask shows as the group bits. Kubernetes uses its `fsGroup`.
    let is_credential = mode == 0o440
        && (owner == 0
            || metadata.gid() == 0
            || std::env::var_os("CREDENTIALS_DIRECTORY")
                .is_some_and(|directory| path.parent() == Some(directory.as_ref())));
    if mode & 0o077 != 0 && !is_credential {
        return Err(SecretError::Exposed { file: file(), mode });
    }
    let mut bytes = Vec::new();
    opened.take(SECRET_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(io_error)?;
    if bytes.len() as u64 > SECRET_BYTES_MAX { Err(SecretError::TooLong { file: file() }) } else { Ok(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::{PermissionsExt, chown};

    #[test]
    fn only_a_private_file_is_accepted() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("secret");
        write(&path, "s").expect("written");
        for mode in [0o640, 0o604, 0o620, 0o602] {
            set_permissions(&path, Permissions::from_mode(mode)).expect("set");
            let refused = read(&path).expect_err("exposed").to_string();
            assert!(refused.contains(&format!("mode {mode:04o}")) && refused.contains("chmod 600"), "{refused}");
        }
        set_permissions(&path, Permissions::from_mode(0o600)).expect("set");
        assert_eq!(read(&path).expect("a private file"), b"s");
        write(&path, vec![0; SECRET_BYTES_MAX as usize + 1]).expect("written");
        assert!(matches!(read(&path), Err(SecretError::TooLong { .. })));
        if rustix::process::geteuid().is_root() {
            write(&path, "s").and_then(|()| set_permissions(&path, Permissions::from_mode(0o440))).expect("set");
            chown(&path, None, Some(2_000)).expect("given to a group");
            assert_eq!(read(&path).expect("a mounted secret"), b"s");
            chown(&path, Some(65_534), None).expect("given to another user");
            assert!(matches!(read(&path), Err(SecretError::Foreign { owner: 65_534, .. })));
        }
    }
}
