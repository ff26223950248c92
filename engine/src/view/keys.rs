//! The topic keys of a store or a snapshot.

use super::view::{View, ViewError};
use crate::encryption::{KeyId, KeyProvider, Keyring};
use crate::id::Topic;
use crate::manifest::key_files;
use std::sync::Arc;

/// A topic key, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedKey {
    /// Its topic.
    pub topic: Topic,
    /// Its name.
    pub id: KeyId,
    /// The master key that wraps it.
    pub master: KeyId,
}

/// The result of [`View::keys`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedKeys {
    /// Sorted by topic.
    pub keys: Vec<ListedKey>,
    /// The files with a damaged copy.
    pub damage: Vec<String>,
}

impl View {
    /// Lists the topic keys. This needs no master key.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn keys(&self) -> Result<ListedKeys, ViewError> {
        let keyring = Keyring::default();
        let (mut damage, all) = (self.run(key_files::load(&self.disk, &keyring))?.damage, keyring.all());
        let repairable = all.iter().filter(|stored| stored.needs_repair);
        damage.extend(repairable.map(|stored| {
            format!("the two copies of the key of topic {} differ; opening the store repairs them", stored.record.topic)
        }));
        let keys = all.into_iter().map(|stored| ListedKey {
            id: stored.record.wrapped.id,
            master: stored.record.wrapped.master(),
            topic: stored.record.topic,
        });
        Ok(ListedKeys { keys: keys.collect(), damage })
    }

    /// Makes [`View::batches`] decrypt, and fail where it lacks a key. Otherwise it yields batches as they are stored.
    ///
    /// # Errors
    /// The master keys are unavailable or wrong.
    pub fn decrypting(mut self, provider: Option<&dyn KeyProvider>) -> Result<View, ViewError> {
        let keyring = Keyring::default();
        self.run(key_files::load(&self.disk, &keyring))?;
        provider.map(|provider| keyring.set_masters(provider.master_keys()?)).transpose()?;
        self.keyring = Some(Arc::new(keyring));
        Ok(self)
    }
}
