//! Makes each call of a handle mean on a replicated partition what it means on any other: a write that succeeds is on
//! the in-sync replicas, and a read shows every write that has succeeded before it began.

use crate::{Error, Log, Result};
use strandline::{AppendError, Receipt};
use strandline_sweeper::node::Confirmation;

impl Log {
    /// A handle of just this node's copy of the partition. **Its writes do not wait for replicas, so a failover can lose
    /// them, and its reads may be outdated.** It also reads on a replica. On a partition without a [role](Log::role), it
    /// is like any other handle.
    ///
    /// ```
    /// # use strandline_embed::{ErrorKind, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let log = store.log("events", 0)?;
    /// log.become_replica(1, 7)?; // epoch and leader
    /// assert_eq!(log.read(0, 1, 1).unwrap_err().kind(), ErrorKind::NotLeader);
    /// assert!(log.local().read(0, 1, 1)?.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn local(&self) -> Log {
        Log { is_local: true, ..self.clone() }
    }

    /// Reverses [`Log::local`].
    #[doc(hidden)]
    #[must_use]
    pub fn replicated(&self) -> Log {
        Log { is_local: false, ..self.clone() }
    }

    /// Call it before a write. `None` if that waits for no replica.
    #[inline]
    pub(crate) fn begin_write(&self) -> Result<Option<Confirmation>> {
        if self.is_local || self.inner.stored_role().is_none() {
            return Ok(None);
        }
        let mut confirmation = self.store()?.replication()?.confirmation();
        confirmation.add(&self.inner).map_err(|error| self.redirect(error))?;
        Ok(Some(confirmation))
    }

    /// Like [`Log::begin_write`], for new records, which need the minimum of copies.
    #[inline]
    pub(crate) fn begin_append(&self) -> Result<Option<Confirmation>> {
        let mut confirmation = self.begin_write()?;
        if let Some(confirmation) = &mut confirmation {
            confirmation.require_copies()?;
        }
        Ok(confirmation)
    }

    /// Waits until the replicas have an append that has ended on this node.
    pub(crate) async fn confirm(
        &self,
        outcome: std::result::Result<Receipt, AppendError>,
        confirmation: Option<Confirmation>,
    ) -> Result<Receipt> {
        let receipt = outcome.map_err(|error| self.redirect(error))?;
        if let Some(confirmation) = confirmation {
            // Boxed, so that the future of an append without replicas stays small.
            Box::pin(confirmation.of_records_below(receipt.end).wait()).await?;
        }
        Ok(receipt)
    }

    /// What a read that begins now has to wait for, before it may say that there is nothing newer.
    pub(crate) fn begin_read(&self) -> Result<Option<Confirmation>> {
        if self.inner.stored_role().is_none() || self.inner.is_deleted() {
            return Ok(None);
        }
        if !self.is_local {
            return self.store()?.replication()?.until_current(&self.inner).map_err(|error| self.redirect(error));
        }
        self._store.as_ref().map_or(Ok(None), |store| store.until_readable(&self.inner))
    }

    /// Returns once a read shows all that was acknowledged before this call.
    pub(crate) async fn await_current(&self) -> Result<()> {
        match self.begin_read()? {
            Some(confirmation) => Box::pin(self.finish_read(confirmation)).await,
            None => Ok(()),
        }
    }

    pub(crate) async fn finish_read(&self, confirmation: Confirmation) -> Result<()> {
        let Err(why) = confirmation.wait().await else { return Ok(()) };
        self.store()?.node()?;
        self.inner.check_leader().map_err(|error| self.redirect(error))?;
        Err(Error::NotReadable(format!(
            "log {} cannot be read until its replicas confirm its leader: {why}",
            self.inner.id()
        )))
    }

    /// Fails if the copy was dropped, and so would never get a record.
    pub(crate) fn check_copy(&self) -> Result<()> {
        if self.inner.check_leader().is_err()
            && self.inner.provenance().recopy_end.is_some()
            && self.store()?.replication()?.leader_of(&self.inner).is_none()
        {
            return Err(
                self.redirect(Error::NotLeader(format!("this node has no copy of log {}", self.inner.id()).into()))
            );
        }
        Ok(())
    }
}
