//! Two tables of one store.

use crate::calls::workloads::table::{Key, Row, Tables};
use anyhow::Result;
use std::ops::Range;
use std::path::Path;
use strandline_embed::{AtomicWrite, Strandline, Table};

pub struct TwoTables {
    store: Strandline,
    tables: [Table; 2],
}

impl Tables for TwoTables {
    fn open(path: &Path) -> Result<TwoTables> {
        let store = Strandline::builder(path).open()?;
        let tables = [store.table("first")?, store.table("second")?];
        Ok(TwoTables { store, tables })
    }

    fn put(&self, row: Row) -> Result<()> {
        Ok(self.tables[row.table].put(row.key, row.value)?)
    }

    fn write(&self, rows: &[Row]) -> Result<()> {
        let mut write = AtomicWrite::default();
        for row in rows {
            write.put(&self.tables[row.table], row.key, &row.value);
        }
        self.store.write(write)?;
        Ok(())
    }

    fn get(&self, key: &Key, visit: impl FnOnce(&[u8])) -> Result<bool> {
        let Some(value) = self.tables[0].get(key)? else { return Ok(false) };
        visit(&value);
        Ok(true)
    }

    fn range(&self, table: usize, keys: Range<Key>, mut visit: impl FnMut(&[u8])) -> Result<()> {
        for value in self.tables[table].range(keys)?.values() {
            visit(value);
        }
        Ok(())
    }
}
