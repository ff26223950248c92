//! Encryption at rest. Each topic has a random key, stored wrapped by a master key that the application supplies.
//!
//! ```
//! use strandline::encryption::KeyFile;
//! use strandline::{Config, Store};
//!
//! # let directory = tempfile::tempdir()?;
//! # let (root, path) = (directory.path().join("store"), directory.path().join("master.key"));
//! let keys = KeyFile::new(path);
//! keys.generate()?; // Once.
//! let store = Store::open(Config::new(root).encryption(std::sync::Arc::new(keys)))?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::panic))]

mod cipher;
mod decrypt;
mod key_file;
mod keyring;
mod topic_gate;

pub use crate::format::key::KeyId;
pub(crate) use cipher::{Key, random};
pub(crate) use decrypt::{Decryptor, NotDecrypted};
pub use key_file::KeyFile;
pub use key_file::{parse as parse_key_file, redact_keys};
pub(crate) use keyring::{Keyring, StoredKey};

use crate::format::key::KEY_BYTES;
use zeroize::Zeroizing;

/// Supplies a store's master keys, for example from a KMS.
pub trait KeyProvider: std::fmt::Debug + Send + Sync + 'static {
    /// The current key, then any earlier ones that may still wrap topic keys. It is called when the store opens and by
    /// [`Store::rotate_keys`](crate::Store::rotate_keys), and may block.
    ///
    /// # Errors
    /// The keys are unavailable. The store then changes nothing.
    fn master_keys(&self) -> Result<Vec<MasterKey>, KeyError>;

    /// Whether health checks may call [`KeyProvider::master_keys`] too, to notice that the next open would fail.
    fn may_be_polled(&self) -> bool {
        false
    }
}

/// A random 256-bit key.
#[derive(Clone)]
pub struct MasterKey(Zeroizing<[u8; KEY_BYTES]>);

impl MasterKey {
    /// Takes bytes that must come from a secure random source, not from a password.
    #[must_use]
    pub fn new(bytes: [u8; KEY_BYTES]) -> MasterKey {
        MasterKey(Zeroizing::new(bytes))
    }

    /// The key's ID, which is not secret.
    #[must_use]
    pub fn id(&self) -> KeyId {
        Key::new(self.0.clone()).id
    }
}

impl std::fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MasterKey({})", self.id())
    }
}

/// A fixed key.
impl KeyProvider for MasterKey {
    fn master_keys(&self) -> Result<Vec<MasterKey>, KeyError> {
        Ok(vec![self.clone()])
    }
}

/// A key is missing, wrong or unsafe. The message holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct KeyError(String);

impl KeyError {
    /// Creates an error that names the cause.
    pub fn new(message: impl Into<String>) -> KeyError {
        KeyError(message.into())
    }
}
