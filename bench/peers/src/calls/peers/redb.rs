//! redb with its defaults, which sync each commit. Each call is a transaction of its own.

use crate::calls::workloads::table::{Key, Row, Tables};
use anyhow::Result;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use std::ops::Range;
use std::path::Path;

const TABLES: [TableDefinition<&[u8], &[u8]>; 2] = [TableDefinition::new("first"), TableDefinition::new("second")];

pub struct TwoTables(Database);

impl Tables for TwoTables {
    fn open(path: &Path) -> Result<TwoTables> {
        Ok(TwoTables(Database::create(path)?))
    }

    fn put(&self, row: Row) -> Result<()> {
        self.write(&[row])
    }

    fn write(&self, rows: &[Row]) -> Result<()> {
        let transaction = self.0.begin_write()?;
        for rows in rows.chunk_by(|one, other| one.table == other.table) {
            let mut table = transaction.open_table(TABLES[rows[0].table])?;
            for row in rows {
                table.insert(&row.key[..], &row.value[..])?;
            }
        }
        Ok(transaction.commit()?)
    }

    fn get(&self, key: &Key, visit: impl FnOnce(&[u8])) -> Result<bool> {
        let table = self.0.begin_read()?.open_table(TABLES[0])?;
        let Some(value) = table.get(&key[..])? else { return Ok(false) };
        visit(value.value());
        Ok(true)
    }

    fn range(&self, table: usize, keys: Range<Key>, mut visit: impl FnMut(&[u8])) -> Result<()> {
        let table = self.0.begin_read()?.open_table(TABLES[table])?;
        for row in table.range(&keys.start[..]..&keys.end[..])? {
            let (_, value) = row?;
            visit(value.value());
        }
        Ok(())
    }
}
