//! Tailing and catch-up readers, which run concurrently with appends and retention.

use super::protocol::Message;
use super::role::{ROLES, Retention};
use super::workload::LoadContext;
use crate::content;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use strandline::{Follower, Log, Offset, ReadError, StoredBatch};
use strandline_tests::tiers::promise::Promise;

const READ_BYTES: usize = 64 << 10;

/// How long a tailing reader waits for data before the next one is polled.
const FOLLOW_TIMEOUT: Duration = Duration::from_millis(30);

/// How often a tailing reader reports its position.
const REPORT_INTERVAL: Duration = Duration::from_millis(300);

/// The pause after reading a log, and after an error.
const PAUSE: Duration = Duration::from_millis(150);

/// The logs to tail: those that are never truncated or deleted.
fn followed() -> impl Iterator<Item = usize> {
    (0..ROLES.len()).filter(|log| matches!(ROLES[*log].retention, Retention::Bytes | Retention::Age))
}

/// The logs that are never deleted. [`strandline::Store::find`] recreates a log that is deleted between its two
/// lookups.
pub(crate) fn permanent_logs() -> impl Iterator<Item = usize> {
    (0..ROLES.len()).filter(|log| ROLES[*log].retention != Retention::Transient)
}

/// Tails the logs.
pub(crate) fn follow(shared: &Arc<LoadContext>) {
    let mut followers: Vec<(usize, Option<Follower>, Instant)> =
        followed().map(|log| (log, None, Instant::now())).collect();
    while !shared.is_over() {
        for (which, slot, last_report) in &mut followers {
            let Some(follower) = slot else {
                *slot = shared.find(*which).map(|log| log.follower(log.latest()));
                if slot.is_none() {
                    shared.sleep(PAUSE);
                }
                continue;
            };
            let from = follower.position();
            match follower.next_blocking(READ_BYTES, Some(FOLLOW_TIMEOUT)) {
                Ok(read) => {
                    compare(shared, *which, from, &read.batches);
                    if last_report.elapsed() > REPORT_INTERVAL && !read.batches.is_empty() {
                        *last_report = Instant::now();
                        shared.reporter.send(&Message::Read(*which, follower.position().0));
                    }
                }
                // The reader fell behind retention.
                Err(ReadError::OutOfRange { earliest, .. }) => follower.seek(earliest),
                Err(error) => {
                    report_read_error(shared, *which, &error);
                    *slot = None;
                }
            }
        }
    }
}

/// Repeatedly reads each log from its start.
pub(crate) fn catch_up(shared: &Arc<LoadContext>) {
    while !shared.is_over() {
        for which in permanent_logs() {
            if let Some(log) = shared.find(which) {
                read_whole(shared, which, &log);
            }
            shared.sleep(PAUSE);
        }
    }
}

fn read_whole(shared: &Arc<LoadContext>, which: usize, log: &Log) {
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
            Err(error) => return report_read_error(shared, which, &error),
        }
        // Leave time for the other threads.
        shared.sleep(Duration::from_millis(1));
    }
}

fn report_read_error(shared: &Arc<LoadContext>, which: usize, error: &ReadError) {
    match error {
        ReadError::Corrupt { from, .. } => shared.reporter.send(&Message::Damaged(which, from.0, error.to_string())),
        error => shared.reporter.refused(&format!("{}: a read", ROLES[which].topic), error),
    }
    shared.sleep(PAUSE);
}

/// Checks that the batches have the expected contents and are contiguous.
fn compare(shared: &Arc<LoadContext>, which: usize, from: Offset, batches: &[StoredBatch]) {
    let mut next = from.0;
    for (index, batch) in batches.iter().enumerate() {
        match content::recognize(ROLES[which].of, batch) {
            // The first batch may start before the requested offset.
            Ok(held) if held.first == next || index == 0 && held.first < next => next = held.end,
            Ok(held) => {
                let seen = format!("{}: {held:?} where {next} was to be", ROLES[which].topic);
                shared.reporter.add_violation(Promise::Right, seen);
            }
            Err(error) => shared.reporter.add_violation(Promise::Right, format!("{}: {error}", ROLES[which].topic)),
        }
    }
    shared.reporter.read.fetch_add(batches.len() as u64, Ordering::Relaxed);
}
