//! Pauses the partitions whose positions may be outdated, and resumes them.

use super::Consumer;
use super::position::{Basis, Position};
use super::state::State;
use crate::roles::not_readable;
use crate::{AtomicWrite, Error, ErrorKind, Log, Result};
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::ReadError;

/// How often a paused partition is tried again.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Whether to wait for a leader's replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    Wait,
    Skip,
}

pub(crate) fn check_undeleted(log: &Log) -> Result<()> {
    if log.inner.is_deleted() { Err(ReadError::Deleted { log: log.inner.id().clone() }.into()) } else { Ok(()) }
}

pub(crate) fn drive_offline(log: &strandline::Log) -> Error {
    Error::DriveOffline(format!("the drive of partition {} is offline", log.id()))
}

/// Whether the error may end without any action of the consumer's caller.
pub(crate) fn is_temporary(error: &Error) -> bool {
    error.is_retryable() || error.kind() == ErrorKind::NotLeader
}

impl Consumer {
    /// Also replaces the handles that stood in for partitions which their drive had yet to create or find.
    pub(super) fn add_partitions(&mut self, logs: &[strandline::Log]) {
        let is_open = !self.partitions.is_empty();
        for log in logs {
            let partition = log.id().partition.get();
            let known = self.partitions.get(&partition);
            if self.only.is_some_and(|only| only != partition)
                || known.is_some_and(|known| known.log.inner.is_same(log))
            {
                continue;
            }
            if known.is_some_and(Position::has_uncommitted) {
                self.output.note_outdated();
            }
            let position = Position::new(self.store.wrap(log.clone()), is_open && known.is_none());
            if let Some(replaced) = self.partitions.insert(partition, position) {
                self.by_state.remove(&(replaced.state, partition));
            }
            self.by_state.insert((State::Paused, partition));
            self.pause(partition);
        }
    }

    pub(super) fn pause(&mut self, partition: u32) {
        self.reader.remove(&partition);
        self.buffer.take_if(|buffer| buffer.partition == partition);
        if self.state(partition) != State::InDoubt {
            self.set_state(partition, State::Paused);
        }
        self.check_at = Instant::now();
    }

    /// Waits until the last commit can no longer take effect unseen.
    pub(super) async fn settle(&mut self) -> Result<()> {
        self.finish_skipping().await;
        if self.has_any(State::InDoubt) {
            let store = self.store.clone();
            self.settling.run((), async move { store.write_async(AtomicWrite::default()).await.map(drop) }).await?;
            self.pause_doubted();
        }
        Ok(())
    }

    pub(super) fn pause_doubted(&mut self) {
        for partition in Vec::from_iter(self.in_state(State::InDoubt)) {
            self.set_state(partition, State::Paused);
            self.pause(partition);
        }
    }

    /// Whether the topic may have partitions or handles that it lacks.
    pub(super) fn needs_listing(&self) -> Result<bool> {
        Ok(self.store.node()?.version() != self.version && (self.only.is_none() || self.has_any(State::Paused)))
    }

    pub(super) async fn list_partitions(&mut self) -> Result<()> {
        let version = self.store.node()?.version();
        if !self.needs_listing()? {
            return Ok(());
        }
        let store = self.store.clone();
        let topic = self.topic.clone();
        let listed = self.listing.run(version, async move { store.partitions_of(&topic).await }).await;
        // The listing may be that of a new topic with this name.
        for position in self.partitions.values() {
            check_undeleted(&position.log)?;
        }
        self.add_partitions(&listed?);
        self.version = version;
        Ok(())
    }

    /// Resumes the paused partitions that need no waiting. Fails if one has a lasting error.
    pub(super) async fn resume_all(&mut self) -> Result<()> {
        let mut errors = Vec::from_iter(self.list_partitions().await.err());
        for partition in Vec::from_iter(self.in_state(State::Paused)) {
            errors.extend(self.resume(partition, Patience::Skip).await.err());
        }
        self.check_at = Instant::now() + CHECK_INTERVAL;
        errors.into_iter().find(|error| !is_temporary(error)).map_or(Ok(()), Err)
    }

    /// Resumes one partition that may have records. Returns false if none that this node leads is paused.
    pub(super) async fn resume_any(&mut self) -> Result<bool> {
        self.list_partitions().await?;
        let mut outdated = Vec::new();
        for (partition, position) in &self.partitions {
            if !position.is_current() || !position.log.inner.is_available() {
                outdated.push(*partition);
            }
        }
        for partition in outdated {
            self.pause(partition);
        }
        let unread = Vec::from_iter(self.in_state(State::Paused).chain(self.in_state(State::Replica)));
        let leads_none = unread.len() == self.partitions.len();
        let mut result = Ok(false);
        for partition in unread {
            match self.resume(partition, Patience::Wait).await {
                Ok(()) => return Ok(true),
                Err(error) if error.kind() != ErrorKind::NotLeader || (leads_none && result.is_ok()) => {
                    result = Err(error)
                }
                Err(_) => {}
            }
        }
        result
    }

    /// Brings a paused partition's position up to date, and reads on from there.
    pub(super) async fn resume(&mut self, partition: u32, patience: Patience) -> Result<()> {
        assert!(matches!(self.state(partition), State::Paused | State::Replica), "its last commit is settled");
        self.set_state(partition, State::Paused);
        let log = self.position(partition).log.clone();
        check_undeleted(&log)?;
        let basis = Basis::of(&log);
        if !log.inner.is_available() {
            self.store.node()?;
            return Err(drive_offline(&log.inner));
        }
        if let Err(error) = log.inner.check_leader() {
            self.set_state(partition, State::Replica);
            return Err(log.redirect(error));
        }
        let store = self.store.clone();
        let loaded = log.clone();
        self.position(partition).loading.run(basis, async move { store.load_offsets_async(&loaded).await }).await?;
        let undecided = || Error::NotReadable(not_readable(&log.inner));
        let lookup = async {
            if let Some(readable) = self.store.until_readable(&log.inner)? {
                readable.wait().await.map_err(|_| undecided())?;
            }
            self.store.decided_offset(&self.group, &log).await
        };
        let committed = match patience {
            Patience::Wait => lookup.await?,
            Patience::Skip => lookup.now_or_never().ok_or_else(undecided)??,
        };
        // A deletion ends the claim before it deletes the commit.
        self.check_claim()?;
        let node = self.store.node()?;
        let first_unread = node.first_unread(&self.group, &log.inner);
        let clean_end = node.committed(&self.group, log.inner.id()).and_then(|row| row.clean_end());

        // A new handle forgets the reads through the old one, which would move commits back to a truncation.
        let log = Arc::new(self.store.wrap(log.inner.clone()));
        let position = self.position(partition);
        position.log = log.clone();
        let is_outdated = position.resume(basis, committed, first_unread, clean_end);
        let next = position.next;
        let state = if position.has_uncommitted() {
            State::Advanced
        } else if self.only.is_none() && first_unread.is_none() {
            State::Unrecorded
        } else {
            State::Committed
        };
        if is_outdated {
            self.output.note_outdated();
        }
        self.reader.insert(partition, &log, next);
        self.set_state(partition, state);
        Ok(())
    }
}
