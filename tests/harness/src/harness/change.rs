//! Models the atomic changes that operations make to a log.

use super::model::LogModel;
use strandline::Offset;

/// A change that an operation makes to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Drops everything at or past an offset.
    Truncate(Offset),
    /// Deletes everything before an offset.
    Trim(Offset),
    /// Rejects further appends, except repairs up to this offset or the log's end, whichever is later.
    Fence(Option<Offset>),
    /// As `Fence`, with the repair limit already resolved.
    FencedUntil(Offset),
    /// Accepts appends again.
    Unfence,
    /// Deletes the log and its contents.
    Delete,
}

/// A requested change whose outcome is not known yet.
#[derive(Clone, Copy, Debug)]
pub struct PendingChange {
    /// Its sequence number. Earlier requests have smaller ones.
    pub serial: u64,
    /// The change.
    pub change: Change,
    /// The request returned an error. It may have taken effect anyway, and so may later requests.
    pub failed: bool,
}

/// Lists the sets of pending changes that may have been applied before a crash, smallest first. Each is a prefix of
/// the changes without a response, plus any subset of the failed ones.
pub(super) fn possible(changes: &[PendingChange]) -> Vec<Vec<bool>> {
    let mut outcomes: Vec<(Vec<bool>, bool)> = vec![(Vec::new(), true)];
    for change in changes {
        let mut next = Vec::new();
        for (applied, all) in &outcomes {
            let with = |made| applied.iter().copied().chain([made]).collect::<Vec<bool>>();
            next.push((with(false), *all && change.failed));
            if *all || change.failed {
                next.push((with(true), *all));
            }
        }
        outcomes = next;
    }
    outcomes.sort_by_key(|(applied, _)| applied.iter().filter(|made| **made).count());
    outcomes.into_iter().map(|(applied, _)| applied).collect()
}

impl Change {
    /// Whether it can remove readable data.
    #[must_use]
    pub fn removes_data(self) -> bool {
        self.drops() || matches!(self, Change::Trim(_))
    }

    /// Whether offsets may be reused after it.
    #[must_use]
    pub fn drops(self) -> bool {
        matches!(self, Change::Truncate(_) | Change::Delete)
    }
}

impl LogModel {
    /// Applies a change. Returns false if the change is invalid for this log.
    pub fn make(&mut self, request: &PendingChange) -> bool {
        match request.change {
            // A trim also runs on a log that has yet to find out which of its failed batches are on disk.
            Change::Trim(start) if self.waiting.iter().any(|sent| sent.failed) => self.hold_below(start),
            // Otherwise an operation waits until everything before it is durable.
            _ => self.hold_before(request.serial),
        }
        match request.change {
            Change::Truncate(end) => return self.truncate(end),
            Change::Trim(start) => return self.trim(start),
            Change::Fence(until) => self.fence = Some(until.unwrap_or_default().max(self.end())),
            Change::FencedUntil(until) => self.fence = Some(until),
            Change::Unfence => self.fence = None,
            Change::Delete => self.forget(),
        }
        true
    }

    fn truncate(&mut self, end: Offset) -> bool {
        if end < self.start {
            return false;
        }
        if end >= self.end() {
            return true;
        }
        // Only whole batches are dropped. If that includes the batch that spans the log's start, the log becomes empty.
        let held = self.held.iter().take_while(|held| held.end() <= end).count();
        self.held.truncate(held);
        self.epoch += 1;
        self.version += 1;
        true
    }

    fn trim(&mut self, start: Offset) -> bool {
        if start > self.end() {
            return false;
        }
        if start > self.start {
            self.start = start;
            self.held.retain(|held| held.end() > start);
            self.version += 1;
        }
        true
    }

    /// Deletes the log. A new one with the same name starts at offset 0.
    fn forget(&mut self) {
        self.held.clear();
        self.waiting.clear();
        (self.start, self.epoch, self.fence) = (Offset(0), 0, None);
        (self.made, self.kept_by_kill, self.failed) = (false, 0, false);
        self.gone = true;
        self.version += 1;
    }
}
