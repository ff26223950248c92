//! Lists, adds and reaches drives.

use crate::policies::ACTOR;
use crate::topics::{partition_of, topic_of};
use crate::{DriveInfo, Error, Result, Strandline};
use std::path::Path;
use strandline::{LogId, Store};
use strandline_sweeper::node::Drive;
use strandline_sweeper::schedule::Sweeper;

impl Strandline {
    /// The state of each drive. Does not block.
    pub fn drives(&self) -> Result<Vec<DriveInfo>> {
        Ok(self.node()?.drives())
    }

    /// Adds an empty directory as a drive, or takes back one that was restored there, and returns its number. Pass it to
    /// [`Builder::drive`](crate::Builder::drive) from the next start on. Blocks.
    pub fn add_drive(&self, directory: impl AsRef<Path>) -> Result<usize> {
        Ok(self.services()?.node.add_drive(directory.as_ref(), ACTOR)?.done)
    }

    /// The non-blocking form of [`Strandline::add_drive`].
    pub async fn add_drive_async(&self, directory: impl AsRef<Path>) -> Result<usize> {
        let directory = directory.as_ref().to_owned();
        self.unblock(|handle| handle.add_drive(directory)).await
    }

    /// Like [`Strandline::with`], on the drive that has a partition. If the partition is missing, the
    /// call can create it on the store that it gets. Fails with [`Unavailable`](crate::ErrorKind::Unavailable) if the
    /// drive is offline.
    pub fn with_drive_of<T>(&self, topic: &str, partition: u32, call: impl FnOnce(&Store, &Sweeper) -> T) -> Result<T> {
        let services = self.services()?;
        let log = LogId { topic: topic_of(topic)?, partition: partition_of(partition)? };
        services.announcing(|| call_on(&services.node.drive_of(&log).unwrap_or_else(|_| services.node.lead()), call))
    }

    /// Like [`Strandline::with_drive_of`], on another thread.
    pub async fn with_drive_of_async<T: Send + 'static>(
        &self,
        topic: &str,
        partition: u32,
        call: impl FnOnce(&Store, &Sweeper) -> T + Send + 'static,
    ) -> Result<T> {
        let handle = self.clone();
        let topic = topic.to_owned();
        let running = self.node()?.unblock_application(move || handle.with_drive_of(&topic, partition, call));
        running.await
    }

    /// Like [`Strandline::with_each_drive`], on another thread.
    pub async fn with_each_drive_async<T: Send + 'static>(
        &self,
        call: impl FnMut(&Store, &Sweeper) -> T + Send + 'static,
    ) -> Result<Vec<Result<T>>> {
        let handle = self.clone();
        let running = self.node()?.unblock_application(move || handle.with_each_drive(call));
        running.await
    }

    /// Like [`Strandline::with`], on each of the [drives](Strandline::drives) in turn. An offline one gives an error.
    pub fn with_each_drive<T>(&self, mut call: impl FnMut(&Store, &Sweeper) -> T) -> Result<Vec<Result<T>>> {
        let services = self.services()?;
        Ok(services.node.all_drives().iter().map(|drive| call_on(drive, &mut call)).collect())
    }
}

fn call_on<T>(drive: &Drive, call: impl FnOnce(&Store, &Sweeper) -> T) -> Result<T> {
    let sweeper = drive.sweeper().filter(|_| drive.store().is_available());
    let sweeper = sweeper.ok_or_else(|| Error::DriveOffline(format!("drive {} is offline", drive.number())))?;
    Ok(call(drive.store(), &sweeper))
}
