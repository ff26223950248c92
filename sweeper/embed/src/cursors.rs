//! Tracks how far the readers of a log handle have read. An offset commit uses this to detect that those records were
//! truncated since, which the log's bounds do not show once it has grown back.

use antidote::Mutex;
use std::ops::Range;
use std::sync::{Arc, Weak};

/// The last read of one reader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Read {
    /// The log's count of truncations at that time.
    pub cuts: u64,
    pub end: u64,
}

impl Read {
    /// The offset from which its records were truncated, if they were.
    #[inline]
    pub(crate) fn cut(self, log: &strandline::Log) -> Option<u64> {
        log.lowest_cut_since(self.cuts).map(|cut| cut.0).filter(|cut| *cut < self.end)
    }
}

/// One reader's last read, which commits take into account until this is dropped.
#[derive(Debug)]
pub(crate) struct Cursor {
    last: Arc<Mutex<Read>>,
    all: Cursors,
}

impl Cursor {
    /// Notes that the reader has covered the offsets from `from` to the end of `read`.
    pub(crate) fn set(&self, log: &strandline::Log, from: u64, read: Read) {
        *self.last.lock() = read;
        self.all.note_read(log, from, read);
    }
}

/// What has been read through a handle. A consumer can keep its position after its reader is gone.
#[derive(Debug, Default)]
struct Progress {
    furthest: Read,
    /// From the first replaced record that was not read again, to the last position that may have skipped it.
    stale: Option<Range<u64>>,
}

impl Progress {
    fn note_truncations(&mut self, log: &strandline::Log) {
        let cuts = log.cuts();
        if let Some(cut) = self.furthest.cut(log) {
            let known = self.stale.take().unwrap_or(cut..cut);
            self.stale = Some(known.start.min(cut)..known.end.max(self.furthest.end));
            self.furthest.end = cut;
        }
        self.furthest.cuts = cuts;
    }

    fn note_reread(&mut self, log: &strandline::Log, from: u64, read: Read) {
        self.note_truncations(log);
        let Some(stale) = &mut self.stale else { return };
        stale.start = stale.start.max(log.earliest().0);
        if from <= stale.start && read.cuts == self.furthest.cuts {
            stale.start = stale.start.max(read.end);
        }
        self.stale.take_if(|stale| stale.is_empty());
    }
}

#[derive(Debug, Default)]
struct Readers {
    open: Vec<Weak<Mutex<Read>>>,
    progress: Progress,
}

/// The cursors of all readers of a log handle. The handle's clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursors(Arc<Mutex<Readers>>);

impl Cursors {
    pub(crate) fn add(&self) -> Cursor {
        let cursor = Cursor { last: Arc::default(), all: self.clone() };
        let open = &mut self.0.lock().open;
        if open.len() == open.capacity() {
            open.retain(|other| other.strong_count() > 0);
        }
        open.push(Arc::downgrade(&cursor.last));
        cursor
    }

    /// Notes a read from `from`.
    pub(crate) fn note_read(&self, log: &strandline::Log, from: u64, read: Read) {
        let progress = &mut self.0.lock().progress;
        progress.note_reread(log, from, read);
        // Its caller has not noticed the truncation, and goes on.
        if let Some(stale) = progress.stale.as_mut().filter(|stale| from <= stale.end) {
            stale.end = stale.end.max(read.end);
        }
        progress.furthest =
            Read { cuts: read.cuts.min(progress.furthest.cuts), end: read.end.max(progress.furthest.end) };
    }

    /// Moves an offset back to the truncation, if a reader may have reached it through records that are gone.
    pub(crate) fn correct(&self, log: &strandline::Log, offset: u64) -> u64 {
        if log.cuts() == 0 {
            return offset;
        }
        let Readers { open, progress } = &mut *self.0.lock();
        progress.note_truncations(log);
        let stale = progress.stale.iter().filter(|stale| offset <= stale.end).map(|stale| stale.start);
        let reads = open.iter().filter_map(Weak::upgrade).map(|read| *read.lock());
        reads.filter(|read| offset <= read.end).filter_map(|read| read.cut(log)).chain(stale).fold(offset, u64::min)
    }
}
