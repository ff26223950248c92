//! Uses the journal of fjall, a key-value store, as a log. Each record is inserted under the next sequence number,
//! followed by `persist(PersistMode::SyncAll)`, which is an `fsync` of the journal under its lock.

use super::{Engine, Setting};
use anyhow::{Context as _, Result};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

const NAME: &str = "fjall";

/// The database with its one keyspace.
pub struct Journal {
    // Declared before the database, so that it is dropped first.
    records: Keyspace,
    database: Database,
    next: AtomicU64,
    synced: bool,
}

impl Journal {
    pub fn open(directory: &Path, setting: Setting) -> Result<Journal> {
        // With manual persistence, the journal is flushed only once per record, by `persist`.
        let opened = Database::builder(directory.join(NAME)).manual_journal_persist(true).open();
        let database = opened.context("cannot open the store")?;
        let options = || KeyspaceCreateOptions::default().manual_journal_persist(true);
        let records = database.keyspace("records", options).context("cannot create a keyspace")?;
        Ok(Journal { records, database, next: AtomicU64::new(0), synced: setting.synced })
    }
}

impl Engine for Journal {
    fn append(&self, _producer: usize, value: &[u8]) -> Result<()> {
        let key = self.next.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        self.records.insert(key, value).context("cannot insert")?;
        let mode = if self.synced { PersistMode::SyncAll } else { PersistMode::Buffer };
        self.database.persist(mode).context("cannot persist")
    }
}
