//! Finds segment files that are gone, before a consumer or producer does.

use super::{Node, lock};
use std::io::ErrorKind;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use strandline::id::SegmentId;
use strandline::pending::block_until;
use strandline::{LogInfo, ReadOptions, SegmentInfo, layout};

/// How long one check goes on with sealed segments. The next continues from there.
const CHECK_TIME: Duration = Duration::from_millis(250);

/// The index of the log whose sealed segments are checked next.
#[derive(Debug, Default)]
pub(super) struct Cursor(Mutex<usize>);

impl Node {
    /// Reads from each segment whose file is missing, so that it is listed with the failed reads until it is cured.
    pub(super) fn check_files(&self, logs: &[&LogInfo]) {
        for log in logs {
            log.segments.last().into_iter().for_each(|segment| self.check_file(log, segment));
        }
        let deadline = Instant::now() + CHECK_TIME;
        let mut next = lock(&self.shared.checked.0);
        for _ in logs.iter().take_while(|_| Instant::now() < deadline) {
            *next = (*next + 1) % logs.len();
            let log = logs[*next];
            log.segments.iter().rev().skip(1).for_each(|segment| self.check_file(log, segment));
        }
    }

    fn check_file(&self, log: &LogInfo, segment: &SegmentInfo) {
        let from = segment.base.max(log.bounds.start);
        if segment.is_remote() || from >= segment.end {
            return;
        }
        let id = SegmentId { log: log.id.clone(), seq: segment.seq };
        let directory = self.store.config().root.join(layout::directory_name(&id).as_str());
        let file = directory.join(layout::data_file_name(segment.generation).as_str());
        // The read decides: the segment may have expired or been rewritten since it was listed.
        if file.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
            && !self.store.failed_reads().contains_key(&id)
            && let Ok(Some(handle)) = self.store.find(&log.id.topic, log.id.range)
        {
            let read = handle.read_with(from, ReadOptions { bytes: 1, past_durable: true });
            block_until(read, Some(Instant::now() + CHECK_TIME));
        }
    }
}
