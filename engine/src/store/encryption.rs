//! Encrypts appends on the caller's thread, and manages topic keys as logs are created and deleted.

use super::{Audited, Log, Store};
use crate::audit::AuditRecord;
use crate::batch::{Batch, StoredBatch};
use crate::encryption::{KeyError, KeyId, Keyring};
use crate::error::{AppendError, OperationError, Overloaded};
use crate::format::batch::ENCRYPTED;
use crate::format::key::WrappedKey;
use crate::id::Topic;
use crate::log::AppendPosition;
use crate::outlined;
use crate::pending::{Pending, pair};
use crate::shard::protocol::{Class, Command, KeyChange, OperationResult, Queue};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The result of [`Store::rotate_keys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rotated {
    /// The master key that is current now.
    pub master: KeyId,
    /// How many topic keys were rewritten.
    pub keys: u64,
}

/// Bypasses admission control. Each caller waits for the response, which bounds the number of these requests.
pub(super) fn change_keys(queue: &Queue, change: KeyChange) -> Pending<OperationResult<u64>> {
    let (reply, pending) = pair();
    queue.push(Command::Keys { change, reply, admitted: None });
    pending
}

impl Log {
    /// `None` if the store has no keys.
    #[inline]
    pub(super) fn keyring(&self) -> Option<&Arc<Keyring>> {
        self.queue.keyring.get().filter(|keyring| keyring.is_active())
    }

    /// Stores the topic's key if it needs one. Reading and trimming must work on a full disk, so a failure is left for
    /// the appends to report.
    pub(super) async fn with_key(self) -> Log {
        if self.keyring().is_some_and(|keyring| keyring.lacks_key(&self.id().topic))
            && let Err(error) = change_keys(&self.queue, KeyChange::Create(self.id().topic.clone())).await
        {
            tracing::debug!(%error, log = %self.id(), "cannot store the topic's key");
        }
        self
    }

    /// Checks a batch and encrypts it if need be. A replica's copies stay as they are.
    #[inline]
    pub(super) fn prepare(&self, batch: &mut Batch, place: AppendPosition) -> Option<AppendError> {
        self.check(batch, place).or_else(|| match self.keyring() {
            Some(keyring) if !matches!(place, AppendPosition::Copy { .. }) => self.encrypt(keyring, batch).err(),
            _ => None,
        })
    }

    fn encrypt(&self, keyring: &Keyring, batch: &mut Batch) -> Result<(), AppendError> {
        let key = match self.shared.key.get() {
            Some(key) => key,
            None => match keyring.append_key(&self.id().topic).map_err(|error| self.without_key(keyring, error))? {
                Some(key) => self.shared.key.get_or_init(|| key),
                None => return Ok(()),
            },
        };
        key.encrypt_batch(batch);
        Ok(())
    }

    #[cold]
    fn without_key(&self, keyring: &Keyring, error: KeyError) -> AppendError {
        let log = self.id().clone();
        if !self.shared.is_open() {
            return if self.queue.is_closed() { AppendError::Closed } else { AppendError::Deleted { log } };
        }
        // Later appends of a pipeline must not overtake this one.
        self.shared.note_refusal();
        if keyring.lacks_key(&log.topic)
            && keyring.files.try_lock().is_some()
            && let Ok(admitted) = self.queue.admit(Class::Maintenance)
        {
            self.queue.push(Command::Keys {
                change: KeyChange::Create(log.topic.clone()),
                reply: pair().0,
                admitted: Some(admitted),
            });
        }
        let error = AppendError::Key { log, source: error };
        self.queue.faults.note_append(&self.shared, &error);
        error
    }

    /// Decrypts a rejected batch, so that the caller gets back what it submitted.
    #[cold]
    pub(super) fn returned(&self, mut overloaded: Overloaded) -> Overloaded {
        if let Some(key) = self.shared.key.get().filter(|_| overloaded.batch.uncompressed_bytes & ENCRYPTED != 0) {
            key.decrypt_batch(&mut overloaded.batch);
        }
        overloaded
    }

    /// On a leader: `first`, and the other keys of these batches.
    pub(super) fn wrapped_keys(&self, first: Option<WrappedKey>, batches: &[StoredBatch]) -> Vec<WrappedKey> {
        let Some(keyring) = self.keyring() else { return Vec::new() };
        let used: BTreeSet<_> = outlined::collect(batches.iter().filter_map(StoredBatch::key));
        let all = keyring.of_topic(&self.id().topic).into_iter().map(|stored| stored.record.wrapped);
        let is_other =
            |wrapped: &WrappedKey| used.contains(&wrapped.id) && first.is_none_or(|first| first.id != wrapped.id);
        first.into_iter().chain(all.filter(is_other)).collect()
    }

    /// On a replica: makes a leader's keys durable, before their batches.
    pub(super) async fn import_keys(&self, keys: &[WrappedKey], batches: &[StoredBatch]) -> OperationResult<()> {
        let known = self
            .keyring()
            .filter(|_| !keys.is_empty())
            .map(|keyring| keyring.of_topic(&self.id().topic))
            .unwrap_or_default();
        let is_wanted = |wrapped: &WrappedKey| match known.iter().find(|stored| stored.record.wrapped.id == wrapped.id)
        {
            Some(stored) => stored.is_superseded_by(wrapped),
            // Otherwise it came only with the fingerprint.
            None => batches.iter().any(|batch| batch.key() == Some(wrapped.id)),
        };
        let new = Vec::from_iter(keys.iter().copied().filter(is_wanted));
        if new.is_empty() {
            return Ok(());
        }
        change_keys(&self.queue, KeyChange::Import(self.id().topic.clone(), new)).await.map(drop)
    }

    /// Deletes the log, and the keys of its topic if it was the last. Once the deletion has started, both happen even
    /// if the future is dropped. `first` is the queue of the first shard.
    pub async fn delete_with_keys(&self, first: &Arc<Queue>) -> OperationResult<()> {
        let (topic, first) = (self.id().topic.clone(), first.clone());
        let delete = || self.request(|reply| crate::shard::protocol::Operation::Delete { reply });
        let Some(keyring) = self.keyring() else { return delete().await };
        let deleting = keyring.topics.delete(&topic).await;
        if keyring.of_topic(&topic).iter().any(|stored| !stored.is_marked)
            && let Err(error) = change_keys(&self.queue, KeyChange::Mark(topic.clone())).await
        {
            tracing::warn!(%error, %topic, "a crash during this deletion would leave the topic's key: delete the topic again then");
        }
        let (reply, pending) = pair();
        let reply = deleting.until(reply);
        delete().on_ready(move |deleted| match deleted {
            Ok(()) => first.push(Command::DestroyKeys { topic, reply }),
            Err(error) => reply.give(Err(error)),
        });
        pending.await
    }

    /// Creates the topic's key as [`Store::log`] does, for a shard that a test drives.
    #[cfg(feature = "simulation")]
    pub async fn simulated_with_key(self) -> Log {
        self.with_key().await
    }
}

impl Store {
    /// Reloads the master keys from the [key provider](crate::Config::encryption), and durably wraps all topic keys
    /// with the first, in snapshots too. No data is rewritten. Opening the store does the same, so the provider must
    /// return the previous key as well until one of the two has succeeded. Audited under `actor`.
    ///
    /// # Errors
    /// There is no provider, its keys are wrong, or a file could not be written.
    pub fn rotate_keys(&self, actor: &str) -> Result<Audited<Rotated>, OperationError> {
        let rotate = || {
            let provider = self
                .config()
                .key_provider()
                .ok_or(KeyError::new("the store has no master key: set encryption.key_file"));
            let master =
                provider.and_then(|provider| self.reopen_state.keyring.set_masters(provider.master_keys()?))?;
            Ok(Rotated { master, keys: change_keys(self.manifest_queue(), KeyChange::Rewrap).wait()? })
        };
        self.audited(actor, rotate, |rotated, record| {
            let reason = rotated.map(|rotated| format!("master key {}", rotated.master)).or(record.reason);
            AuditRecord { event: "key_rotated", reason, ..record }
        })
    }

    /// Whether the store has topic keys that it cannot use, for lack of their master key.
    #[must_use]
    pub fn lacks_master_key(&self) -> bool {
        self.reopen_state.keyring.lacks_master()
    }

    /// Why the next open would fail for its master keys, if the provider can be polled.
    #[must_use]
    pub fn master_key_error(&self) -> Option<KeyError> {
        let provider = self.config().key_provider().filter(|provider| provider.may_be_polled())?;
        match provider.master_keys() {
            Ok(masters) => {
                let missing = self.reopen_state.keyring.master_missing_from(&masters)?;
                Some(KeyError::new(format!("master key {missing} is in use, but no longer in the key file")))
            }
            Err(error) => Some(error),
        }
    }

    /// The topics with a key that is only in memory, because its file was removed or emptied. Blocks.
    #[must_use]
    pub fn topics_without_key_file(&self) -> Vec<crate::Topic> {
        let keyring = &self.reopen_state.keyring;
        let directory = self.config().root.join(crate::layout::KEYS_DIRECTORY);
        let is_lost = |stored: &crate::encryption::StoredKey| {
            let file = directory.join(crate::manifest::key_files::name_of(stored).as_str()).metadata();
            file.map_or_else(|error| error.kind() == std::io::ErrorKind::NotFound, |file| file.len() == 0)
        };
        let mut topics = Vec::from_iter(keyring.all().into_iter().filter(is_lost).map(|stored| stored.record.topic));
        // A file that is being renamed or destroyed is not lost.
        topics
            .retain(|topic| keyring.files.try_lock().is_some_and(|_lock| keyring.of_topic(topic).iter().any(is_lost)));
        topics.dedup();
        topics
    }

    /// The key files, relative to the root, that had another hard link when a rotation or a topic's deletion changed
    /// them. That link, as from `cp -al`, keeps the old key. Returns the latest 100 since the last call; all are
    /// logged.
    #[must_use]
    pub fn take_linked_key_files(&self) -> Vec<String> {
        self.reopen_state.keyring.take_hard_linked()
    }

    /// Destroys a topic's keys, when its deletion is retried after its logs are gone.
    pub(super) async fn destroy_keys(&self, topic: &Topic) -> OperationResult<()> {
        if self.reopen_state.keyring.of_topic(topic).is_empty() {
            return Ok(());
        }
        let (reply, pending) = pair();
        self.manifest_queue().push(Command::DestroyKeys { topic: topic.clone(), reply });
        pending.await
    }
}
