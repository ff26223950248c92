//! Tailing and catch-up readers, which run concurrently with appends and retention.

use super::role::{Keep, ROLES};
use super::told::Told;
use super::workload::Shared;
use crate::content;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use strandline::{Follower, Log, Offset, ReadError, StoredBatch};
use strandline_tests::tiers::promise::Promise;

const READ_BYTES: usize = 64 << 10;

/// How long a follower waits for data before the next follower is polled.
const PATIENCE: Duration = Duration::from_millis(30);

/// How often a follower reports its position.
const TOLD_EVERY: Duration = Duration::from_millis(300);

/// The pause after reading a log, and after an error.
const REST: Duration = Duration::from_millis(150);

/// The logs to tail: those that are never truncated or deleted.
fn followed() -> impl Iterator<Item = usize> {
    (0..ROLES.len()).filter(|log| matches!(ROLES[*log].keep, Keep::Bytes | Keep::Age))
}

/// The logs that are never deleted. [`strandline::Store::find`] recreates a log that is deleted between its two
/// lookups.
pub fn stays() -> impl Iterator<Item = usize> {
    (0..ROLES.len()).filter(|log| ROLES[*log].keep != Keep::Guest)
}

/// Tails the logs.
pub fn follow(shared: &Arc<Shared>) {
    let mut followers: Vec<(usize, Option<Follower>, Instant)> =
        followed().map(|log| (log, None, Instant::now())).collect();
    while !shared.is_over() {
        for (which, place, told) in &mut followers {
            let Some(follower) = place else {
                *place = shared.find(*which).map(|log| log.follower(log.latest()));
                if place.is_none() {
                    shared.rest(REST);
                }
                continue;
            };
            let from = follower.position();
            match follower.next_blocking(READ_BYTES, Some(PATIENCE)) {
                Ok(read) => {
                    compare(shared, *which, from, &read.batches);
                    if told.elapsed() > TOLD_EVERY && !read.batches.is_empty() {
                        *told = Instant::now();
                        shared.teller.tell(&Told::Read(*which, follower.position().0));
                    }
                }
                // The follower fell behind retention.
                Err(ReadError::OutOfRange { earliest, .. }) => follower.seek(earliest),
                Err(error) => {
                    unread(shared, *which, &error);
                    *place = None;
                }
            }
        }
    }
}

/// Repeatedly reads each log from its start.
pub fn catch_up(shared: &Arc<Shared>) {
    while !shared.is_over() {
        for which in stays() {
            if let Some(log) = shared.find(which) {
                read_whole(shared, which, &log);
            }
            shared.rest(REST);
        }
    }
}

fn read_whole(shared: &Arc<Shared>, which: usize, log: &Log) {
    let (mut next, end) = (log.earliest(), log.latest());
    while next < end && !shared.is_over() {
        match log.read(next, READ_BYTES).wait() {
            Ok(read) if read.batches.is_empty() => return, // The log was truncated meanwhile.
            Ok(read) => {
                compare(shared, which, next, &read.batches);
                next = read.next;
            }
            Err(ReadError::OutOfRange { earliest, .. }) if earliest > next => next = earliest,
            Err(ReadError::OutOfRange { .. } | ReadError::Deleted { .. }) => return,
            Err(error) => return unread(shared, which, &error),
        }
        // Leave time for the other threads.
        shared.rest(Duration::from_millis(1));
    }
}

fn unread(shared: &Arc<Shared>, which: usize, error: &ReadError) {
    match error {
        ReadError::Corrupt { from, .. } => shared.teller.tell(&Told::Damaged(which, from.0, error.to_string())),
        error => shared.teller.refused(&format!("{}: a read", ROLES[which].topic), error),
    }
    shared.rest(REST);
}

/// Checks that the batches have the expected contents and are contiguous.
fn compare(shared: &Arc<Shared>, which: usize, from: Offset, batches: &[StoredBatch]) {
    let mut next = from.0;
    for (place, batch) in batches.iter().enumerate() {
        match content::recognize(ROLES[which].of, batch) {
            // The first batch may start before the requested offset.
            Ok(held) if held.first == next || place == 0 && held.first < next => next = held.end,
            Ok(held) => {
                let seen = format!("{}: {held:?} where {next} was to be", ROLES[which].topic);
                shared.teller.broke(Promise::Right, seen);
            }
            Err(error) => shared.teller.broke(Promise::Right, format!("{}: {error}", ROLES[which].topic)),
        }
    }
    shared.teller.read.fetch_add(batches.len() as u64, Ordering::Relaxed);
}
