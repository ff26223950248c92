//! Gets the latest consumer offsets into the bucket when a store closes. Until then, their topic is uploaded like any
//! compacted one.

use super::Drive;
use crate::internal::OFFSETS_TOPIC;
use crate::node::clock;
use crate::node::error::Result;
use std::io;
use std::time::Duration;
use strandline::{Log, Offset};

/// How long closing waits for the last upload.
const LAST_UPLOAD: Duration = Duration::from_secs(3);

/// Whether the bucket has all sealed segments of a log, and there are some.
pub(super) fn is_uploaded(drive: &Drive, log: &Log) -> Result<bool> {
    let (_, state) = drive.store.tiers().state_of(Some(log.id().clone())).wait()?;
    let mut sealed = state.records().filter(|(_, record)| record.offsets().is_some()).peekable();
    Ok(sealed.peek().is_some() && sealed.all(|(_, record)| record.tier.location.is_uploaded()))
}

/// Gives the latest offsets a little time to reach the bucket before the store closes.
pub(super) fn upload_last(drive: &Drive) -> Result<()> {
    let sweeper = drive.sweeper();
    let Some(worker) = sweeper.as_ref().and_then(|sweeper| sweeper.tiering()) else { return Ok(()) };
    if drive.offsets_position()? == Offset(0) || drive.store.counters().shards_gone > 0 {
        return Ok(());
    }
    let policies = drive.store.policies();
    let is_copied = |log: &Log| policies.stored().is_copied(&log.id().topic, policies.default_retention());
    let Some(log) = drive.find_internal(OFFSETS_TOPIC)?.filter(is_copied) else { return Ok(()) };
    log.seal().wait()?;
    let started = clock::now();
    while !is_uploaded(drive, &log)? {
        if clock::since(started) >= LAST_UPLOAD {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "their upload has not finished").into());
        }
        worker.nudge();
        clock::sleep(LAST_UPLOAD / 60);
    }
    Ok(())
}
