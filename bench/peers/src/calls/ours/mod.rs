//! Strandline, with its defaults.

pub mod beside;
pub mod cluster;
pub mod compact;
pub mod logs;
pub mod member;
mod membership;
pub mod pool;
pub mod queue;
pub mod table;

use strandline_embed::{Batch, Log, Record, Result};

fn batch_of<'a>(log: &Log, values: impl Iterator<Item = &'a [u8]>) -> Result<Batch> {
    let mut batch = log.batch();
    for value in values {
        batch.push(&Record::new(value))?;
    }
    Ok(batch)
}

/// Appends each value by itself, with all of them in flight together.
async fn append_each<'a>(log: &Log, values: impl Iterator<Item = &'a [u8]>) -> Result<()> {
    let mut submitted = Vec::new();
    for value in values {
        submitted.push(log.submit(&Record::new(value))?);
    }
    for appending in submitted {
        appending.await?;
    }
    Ok(())
}
