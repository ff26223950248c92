//! Loads the topic keys, and completes the rotation or destruction that a crash has interrupted.

use crate::config::CheckedConfig;
use crate::encryption::{KeyError, Keyring, MasterKey};
use crate::error::OpenError;
use crate::manifest::key_files::{self, KeyFiles, Others};
use crate::manifest::state::State;
use strandline_disk::{Disk, DiskError};

/// Fetches the master keys from the provider. If that fails, a reopened store keeps those that it has in memory.
pub(super) fn masters(config: &CheckedConfig, keyring: &Keyring) -> Result<Option<Vec<MasterKey>>, KeyError> {
    match config.key_provider().map(|keys| keys.master_keys()).transpose() {
        Err(error) if keyring.master().is_some() => {
            tracing::warn!(%error, "reopening with the master keys in memory");
            Ok(None)
        }
        masters => masters,
    }
}

/// Changes nothing, so that a wrong key leaves the store as it was.
pub(super) async fn load<D: Disk>(
    disk: &D,
    masters: Option<Vec<MasterKey>>,
    into: &Keyring,
) -> Result<Others, OpenError> {
    let keyring = Keyring::default();
    let others = key_files::load(disk, &keyring).await?;
    let unlocked = match masters {
        Some(masters) => Some(keyring.set_masters(masters)),
        None => into.master().map(|_| keyring.copy_masters(into)),
    };
    unlocked.transpose()?;
    into.adopt(&keyring);
    Ok(others)
}

/// Returns warnings. `state` must be durable.
pub(super) async fn recover<D: Disk>(
    disk: &D,
    (keyring, others): (&Keyring, Others),
    (store, state): (crate::id::StoreId, &State),
) -> Result<Vec<String>, DiskError> {
    let (mut warnings, all) = (others.damage, keyring.all());
    if all.is_empty() && others.remains.is_empty() {
        return Ok(warnings);
    }
    let files = KeyFiles::open(disk, &(), store, &disk.root()).await?;
    // A killed process may have left a file's name unsynced, and batches are about to depend on it.
    files.sync().await?;
    let tidied = async {
        for name in &others.remains {
            files.remove(name).await?;
        }
        for mut stored in all.into_iter().filter(|stored| stored.is_marked) {
            if state.has_topic(&stored.record.topic) {
                files.set_mark(&mut stored, false).await?;
                keyring.update(stored);
                continue;
            }
            for stored in keyring.remove(&stored.record.topic) {
                files.destroy(keyring, &stored).await?;
            }
        }
        files.rewrap(keyring).await?;
        files.sync().await
    };
    match tidied.await {
        Err(error) if !error.is_failed_flush() => {
            warnings.push(format!("a key rotation or destruction is incomplete: {error}"))
        }
        tidied => tidied?,
    }
    Ok(warnings)
}
