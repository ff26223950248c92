//! Rotates keys, scrubs, previews and explains retention, and reports the status of each drive.

use crate::policies::ACTOR;
use crate::topics::{partition_of, topic_of};
use crate::{BudgetStatus, LogExplained, MemoryBounds, OpenReport, PolicyPreview, Rotated, WriteStatus};
use crate::{Error, Policy, Result, Strandline};
use std::collections::BTreeMap;
use strandline::{LogId, Store};
use strandline_sweeper::pass::Skip;

impl Strandline {
    /// Reloads the master keys from the [provider](crate::Builder::encryption) or [file](crate::Builder::key_file), and
    /// durably wraps the topic keys of every drive with the first, in snapshots too. No data is rewritten. The provider
    /// must also return the previous key until this has succeeded. Each drive records it in its audit log.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// use strandline_embed::encryption::KeyFile;
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let keys = KeyFile::new(directory.path().join("master.key"));
    /// keys.generate()?;
    /// let store = Strandline::builder(directory.path().join("data")).encryption(keys.clone()).open()?;
    /// let new = keys.add_key()?;
    /// assert_eq!(store.rotate_keys()?.master, new);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the store has no provider, or its keys are wrong or cannot be read.
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if a drive is offline: the others have rotated, and that drive
    /// rotates when it returns.
    pub fn rotate_keys(&self) -> Result<Rotated> {
        Ok(self.services()?.node.rotate_keys(ACTOR)?.done)
    }

    /// The non-blocking form of [`Strandline::rotate_keys`]. Once polled, it finishes even if the future is dropped.
    pub async fn rotate_keys_async(&self) -> Result<Rotated> {
        self.unblock_slow(Strandline::rotate_keys).await
    }

    /// Starts to verify all local segments in the background, on every drive that is not doing so already. Corrupt
    /// segments appear in [`Strandline::problems`]. Does not block.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if scrubbing is disabled.
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if a drive is offline: the others have started.
    pub fn begin_scrub(&self) -> Result<()> {
        let started = self.with_each_drive(|_, sweeper| {
            if sweeper.scrub().is_none() {
                return Err(Error::Invalid(
                    "scrubbing is disabled: set scrub.enabled, and reopen the store".to_owned(),
                ));
            }
            sweeper.begin_scrub();
            Ok(())
        })?;
        for drive in started {
            drive??;
        }
        Ok(())
    }

    /// What [`Strandline::set_policy`] would delete from a topic, without changing anything. A policy that compacts
    /// reads as much as a real pass. Previews run one at a time.
    ///
    /// ```
    /// # use strandline_embed::{Policy, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # store.log("clicks", 0)?.append("home")?;
    /// let hour = Policy::default().with_max_age(std::time::Duration::from_secs(3600));
    /// if store.preview_policy("clicks", &hour)?.expired_records == 0 {
    ///     store.set_policy("clicks", &hour)?;
    /// }
    /// # assert_eq!(store.policy("clicks")?.max_age_ms, hour.max_age_ms);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`NotFound`](crate::ErrorKind::NotFound) if the topic does not exist, [`Invalid`](crate::ErrorKind::Invalid) for
    /// an invalid name or field, and [`Unavailable`](crate::ErrorKind::Unavailable) if a drive of the topic is offline.
    pub fn preview_policy(&self, topic: &str, policy: &Policy) -> Result<PolicyPreview> {
        Ok(self.services()?.node.preview_policy(&topic_of(topic)?, policy)?)
    }

    /// The non-blocking form of [`Strandline::preview_policy`].
    pub async fn preview_policy_async(&self, topic: &str, policy: &Policy) -> Result<PolicyPreview> {
        let topic = topic.to_owned();
        let policy = policy.clone();
        self.unblock_slow(move |handle| handle.preview_policy(&topic, &policy)).await
    }

    /// Why each segment of a partition is kept, and when it can expire. The result implements `Display`.
    ///
    /// # Errors
    ///
    /// [`NotFound`](crate::ErrorKind::NotFound) for a missing partition, and [`Invalid`](crate::ErrorKind::Invalid) for
    /// an invalid name or number.
    pub fn explain(&self, topic: &str, partition: u32) -> Result<LogExplained> {
        let log = LogId { topic: topic_of(topic)?, partition: partition_of(partition)? };
        match self.with_drive_of(topic, partition, |_, sweeper| sweeper.explain_log(&log))? {
            Ok(Some(explained)) => Ok(explained),
            Ok(None) => Err(Error::NotFound { topic: topic.to_owned(), partition }),
            Err(Skip::Policies(error)) => Err(error.into()),
            Err(Skip::Inventory(error)) => Err(error.into()),
        }
    }

    /// The non-blocking form of [`Strandline::explain`].
    pub async fn explain_async(&self, topic: &str, partition: u32) -> Result<LogExplained> {
        let topic = topic.to_owned();
        self.unblock_slow(move |handle| handle.explain(&topic, partition)).await
    }

    /// Upper bounds on the memory of all drives together. Offline drives count, since they can return. The page cache
    /// and the batches that readers hold do not. Does not block.
    ///
    /// # Errors
    ///
    /// Only [`Closed`](crate::ErrorKind::Closed).
    pub fn memory_bounds(&self) -> Result<MemoryBounds> {
        let mut sum = MemoryBounds::default();
        for bounds in self.by_drive(Store::memory_bounds)?.into_values() {
            let MemoryBounds { arenas, waiting, caches, logs, manifest } = bounds;
            sum.arenas += arenas;
            sum.waiting += waiting;
            sum.caches += caches;
            sum.logs += logs;
            sum.manifest += manifest;
        }
        Ok(sum)
    }

    /// The route that appends take and the bytes written for them, by drive number, offline drives included. Does not
    /// block.
    ///
    /// # Errors
    ///
    /// Only [`Closed`](crate::ErrorKind::Closed).
    pub fn write_status(&self) -> Result<BTreeMap<usize, WriteStatus>> {
        self.by_drive(Store::write_status)
    }

    /// Whether background work delays appends by more than its budget, by drive number, offline drives included. Does
    /// not block.
    ///
    /// # Errors
    ///
    /// Only [`Closed`](crate::ErrorKind::Closed).
    pub fn budget_status(&self) -> Result<BTreeMap<usize, BudgetStatus>> {
        self.by_drive(Store::budget_status)
    }

    /// What recovery found when each drive first opened, such as corrupt data, by drive number. The report of a drive
    /// that has not opened yet is empty. Does not block.
    ///
    /// # Errors
    ///
    /// Only [`Closed`](crate::ErrorKind::Closed).
    pub fn open_reports(&self) -> Result<BTreeMap<usize, OpenReport>> {
        self.by_drive(|store| store.report().clone())
    }

    /// `read` also gets the stores of offline drives, so it must not use the disk.
    fn by_drive<T>(&self, read: impl Fn(&Store) -> T) -> Result<BTreeMap<usize, T>> {
        let node = self.node()?;
        let drives = node.all_drives();
        Ok(drives.iter().map(|drive| (drive.number(), read(drive.store()))).collect())
    }

    /// Like [`Strandline::unblock`], for a call that may take long, and so must not occupy the node's few threads.
    pub(crate) async fn unblock_slow<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Strandline) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let handle = self.clone();
        let running = self.node()?.unblock_application(move || call(&handle));
        running.await
    }
}
