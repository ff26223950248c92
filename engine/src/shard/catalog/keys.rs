//! Creates, imports, rewraps and destroys topic keys. The keyring's lock orders the changes of all shards.

use super::Catalog;
use crate::claimant::Claimant;
use crate::encryption::{Key, KeyError, Keyring, StoredKey, random};
use crate::format::key::{KeyRecord, WrappedKey};
use crate::id::Topic;
use crate::manifest::key_files::KeyFiles;
use crate::pending::Answer;
use crate::removal::space::pressure::Stage;
use crate::shard::context::{Context, Env};
use crate::shard::failures::FlushOutcome;
use crate::shard::protocol::{Admitted, KeyChange, OperationResult};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_disk::{Directory, Disk, DiskError};
use strandline_disk::{Errno, OperationKind};

type Files<'a, D> = KeyFiles<'a, D, Rc<Env<D>>>;

async fn with_files<D: Disk, T>(
    env: &Rc<Env<D>>,
    change: impl AsyncFnOnce(&Files<'_, D>, &Keyring) -> OperationResult<T>,
) -> OperationResult<T> {
    let keyring = &env.common.services.keyring;
    let _lock = keyring.files.lock().await;
    let _permit = env.descriptors.reserve(5).await?;
    let result =
        async { change(&KeyFiles::open(&env.disk, env, env.store, &env.disk.root()).await?, keyring).await }.await;
    if let Some(error) = result.failed_flush() {
        env.common.note_failed_flush(error);
    }
    // The catalog in the bucket has the keys too.
    env.common.manifest_commits.fetch_add(1, Ordering::Relaxed);
    result
}

pub(crate) fn start<D: Disk>(
    cx: &Context<D>,
    change: KeyChange,
    reply: Answer<OperationResult<u64>>,
    admitted: Option<Admitted>,
) {
    let env = cx.env();
    cx.spawn_detached(async move {
        let changed = apply(&env, change).await;
        drop(admitted);
        reply.give(changed)
    });
}

async fn apply<D: Disk>(env: &Rc<Env<D>>, change: KeyChange) -> OperationResult<u64> {
    with_files(env, async |files, keyring| match change {
        KeyChange::Create(topic) => {
            let Some(master) = keyring.master().filter(|_| keyring.lacks_key(&topic)) else { return Ok(0) };
            let gauge = &env.common.services.gauge;
            if gauge.stage() == Stage::Hard
                && gauge.free_now(&env.disk) < Claimant::of(&topic).least_left(gauge.read().marks.hard)
            {
                return Err(DiskError::new(OperationKind::Allocate, "a topic's key", Errno::NOSPC).into());
            }
            let key = Arc::new(Key::generate());
            add(files, keyring, KeyRecord { topic, is_own: true, wrapped: master.wrap(&key, 0, random()) }, Some(key))
                .await?;
            Ok(1)
        }
        KeyChange::Import(topic, keys) => {
            for wrapped in &keys {
                import(files, keyring, &topic, wrapped).await?;
            }
            Ok(keys.len() as u64)
        }
        KeyChange::Restore(record, destructions) => restore(files, keyring, *record, destructions).await.map(|()| 1),
        KeyChange::Mark(topic) => {
            for mut stored in keyring.of_topic(&topic).into_iter().filter(|stored| !stored.is_marked) {
                files.set_mark(&mut stored, true).await?;
                keyring.update(stored);
            }
            files.sync().await?;
            Ok(0)
        }
        KeyChange::Rewrap => Ok(files.rewrap(keyring).await?),
    })
    .await
}

async fn add<D: Disk>(
    files: &Files<'_, D>,
    keyring: &Keyring,
    record: KeyRecord,
    key: Option<Arc<Key>>,
) -> Result<(), DiskError> {
    let file = files.create(u128::from_le_bytes(random()), &record).await?;
    keyring.insert(StoredKey { record, file, is_marked: false, needs_repair: false, key });
    Ok(())
}

async fn restore<D: Disk>(
    files: &Files<'_, D>,
    keyring: &Keyring,
    record: KeyRecord,
    destructions: u64,
) -> OperationResult<()> {
    if keyring.of_topic(&record.topic).iter().any(|stored| stored.record.wrapped.id == record.wrapped.id) {
        return Ok(());
    }
    // Not stored as the store's own key: one whose master key is gone would keep the store from opening.
    let record = KeyRecord { is_own: false, ..record };
    let number = files.number_in_snapshots(&record).await?.unwrap_or(u128::from_le_bytes(random()));
    let file = files.create(number, &record).await?;
    let stored =
        StoredKey { key: keyring.unwrap(&record.wrapped), record, file, is_marked: false, needs_repair: false };
    if !keyring.insert_if(stored.clone(), |now| now == destructions) {
        files.discard(&stored).await?;
        return Err(KeyError::new("a topic was deleted while a lost key was restored; try again").into());
    }
    files.rewrap(keyring).await?;
    Ok(())
}

/// A key that cannot be unwrapped here is stored as it is, and replaced when the leader has rewrapped it.
async fn import<D: Disk>(
    files: &Files<'_, D>,
    keyring: &Keyring,
    topic: &Topic,
    wrapped: &WrappedKey,
) -> Result<(), DiskError> {
    let key = keyring.unwrap(wrapped);
    let offered = wrapped;
    let wrapped = key.as_ref().and_then(|key| keyring.rewrap(key, offered, random())).unwrap_or(*offered);
    match keyring.of_topic(topic).into_iter().find(|stored| stored.record.wrapped.id == wrapped.id) {
        None => add(files, keyring, KeyRecord { topic: topic.clone(), is_own: false, wrapped }, key).await,
        Some(stored) if !stored.is_superseded_by(offered) => Ok(()),
        Some(stored) => {
            let stored =
                StoredKey { record: KeyRecord { wrapped, ..stored.record }, key, needs_repair: true, ..stored };
            files.rewrite(keyring, &stored).await.map(|()| keyring.update(StoredKey { needs_repair: false, ..stored }))
        }
    }
}

/// Copies the keys of a snapshot's topics into it.
pub(super) async fn copy<D: Disk>(
    env: &Rc<Env<D>>,
    snapshot: &Directory,
    has_topic: impl Fn(&Topic) -> bool,
) -> OperationResult<()> {
    if env.common.services.keyring.all().is_empty() {
        return Ok(());
    }
    with_files(env, async |_, keyring| {
        let copies = KeyFiles::open(&env.disk, env, env.store, snapshot).await?;
        for stored in keyring.all().iter().filter(|stored| has_topic(&stored.record.topic)) {
            copies.create(stored.file, &stored.record).await?;
        }
        Ok(())
    })
    .await
}

impl<D: Disk> Catalog<D> {
    pub(super) fn destroy_keys(&self, cx: &Context<D>, topic: &Topic, reply: Answer<OperationResult<()>>) {
        // In one step with the check, so that a log that is created later cannot pick them up.
        let keys =
            if self.manifest.state().has_topic(topic) { Vec::new() } else { cx.common.services.keyring.remove(topic) };
        if keys.is_empty() {
            return reply.give(Ok(()));
        }
        let (env, deleted) = (cx.env(), self.durable(cx));
        cx.spawn_detached(async move {
            let destroy = async |files: &Files<'_, D>, keyring: &Keyring| {
                for stored in &keys {
                    files.destroy(keyring, stored).await?;
                }
                Ok(())
            };
            let result = async { deleted.await.map(|()| with_files(&env, destroy))?.await }.await;
            if result.is_err() {
                // Keep the keys for a retry, but without their secrets, so that they encrypt nothing new.
                keys.into_iter().for_each(|stored| {
                    env.common.services.keyring.insert(StoredKey {
                        key: None,
                        record: KeyRecord { is_own: false, ..stored.record },
                        ..stored
                    })
                });
            }
            reply.give(result);
        });
    }
}
