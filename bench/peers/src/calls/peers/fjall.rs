//! fjall with its defaults, but without compression, and with a cache that holds all rows, as Strandline's memory does.

use crate::calls::workloads::table::{Key, Row, Tables};
use anyhow::Result;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use std::ops::Range;
use std::path::Path;

pub struct Keyspaces {
    database: Database,
    keyspaces: [Keyspace; 2],
}

impl Tables for Keyspaces {
    fn open(path: &Path) -> Result<Keyspaces> {
        let database = Database::builder(path).cache_size(1 << 30).open()?;
        let open = |name| database.keyspace(name, KeyspaceCreateOptions::default);
        let keyspaces = [open("first")?, open("second")?];
        Ok(Keyspaces { database, keyspaces })
    }

    fn put(&self, row: Row) -> Result<()> {
        self.keyspaces[row.table].insert(&row.key[..], row.value)?;
        Ok(self.database.persist(PersistMode::SyncData)?)
    }

    /// A sync of its own, rather than the batch's, may find that another thread's sync has done the work.
    fn write(&self, rows: &[Row]) -> Result<()> {
        let mut batch = self.database.batch();
        for row in rows {
            batch.insert(&self.keyspaces[row.table], &row.key[..], &row.value[..]);
        }
        batch.commit()?;
        Ok(self.database.persist(PersistMode::SyncData)?)
    }

    fn get(&self, key: &Key, visit: impl FnOnce(&[u8])) -> Result<bool> {
        let Some(value) = self.keyspaces[0].get(key)? else { return Ok(false) };
        visit(&value);
        Ok(true)
    }

    fn range(&self, table: usize, keys: Range<Key>, mut visit: impl FnMut(&[u8])) -> Result<()> {
        for row in self.keyspaces[table].range(&keys.start[..]..&keys.end[..]) {
            visit(&row.value()?);
        }
        Ok(())
    }
}
