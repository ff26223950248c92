//! An in-memory disk that records a trace of its writes and flushes.

use crate::clock::{Clock, Time};
use crate::cut::Event;
use crate::image::Image;
use std::io;
use std::sync::Arc;

/// A disk in memory.
#[derive(Debug)]
pub(crate) struct Disk {
    image: Image,
    record: Option<Record>,
    pub fails_writes: bool,
}

#[derive(Debug)]
struct Record {
    base: Image,
    events: Vec<Event>,
    bytes: u64,
    clock: Clock,
}

/// A finished trace.
#[derive(Debug)]
pub(crate) struct Recorded {
    /// The disk's contents when recording began.
    pub base: Image,
    pub events: Vec<Event>,
}

impl Disk {
    /// Creates a disk that is not recording yet.
    pub(crate) fn new(image: Image) -> Disk {
        Disk { image, record: None, fails_writes: false }
    }

    /// The number of recorded events.
    pub(crate) fn position(&self) -> usize {
        self.record.as_ref().map_or(0, |record| record.events.len())
    }

    /// The current contents.
    pub(crate) fn image(&self) -> &Image {
        &self.image
    }

    /// Starts recording, and publishes the trace's length through `clock`. Earlier writes count as flushed.
    pub(crate) fn begin(&mut self, clock: Clock) {
        self.record = Some(Record { base: self.image.clone(), events: Vec::new(), bytes: 0, clock });
    }

    /// Stops recording and returns the trace.
    pub(crate) fn end(&mut self) -> Option<Recorded> {
        self.record.take().map(|record| Recorded { base: record.base, events: record.events })
    }

    /// Returns the number of bytes written, and the event index to pass to [`Disk::done`].
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<(usize, Option<usize>)> {
        if self.fails_writes {
            return Err(rustix::io::Errno::IO.into());
        }
        let written = self.image.write(offset, bytes);
        let number = self.record.as_ref().map(|record| record.events.len());
        self.note(|| Event::Write { offset, bytes: Arc::from(&bytes[..written]) })?;
        Ok((written, number))
    }

    /// Records that a write is about to complete.
    pub(crate) fn done(&mut self, number: usize) -> io::Result<()> {
        self.note(|| Event::Done(number))
    }

    /// Records a flush.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.note(|| Event::Flush)
    }

    fn note(&mut self, event: impl FnOnce() -> Event) -> io::Result<()> {
        let Some(record) = &mut self.record else { return Ok(()) };
        let event = event();
        if let Event::Write { bytes, .. } = &event {
            record.bytes += bytes.len() as u64;
        }
        record.events.push(event);
        record.clock.set(Time { events: record.events.len() as u64, bytes: record.bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_has_the_base_image_and_all_later_events() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let path = temp_dir.path().join("clock");
        let mut disk = Disk::new(Image::new(8192));
        disk.write(0, b"before").expect("written");
        disk.begin(Clock::create(&path).expect("created"));
        let (written, number) = disk.write(8190, b"after").expect("written");
        disk.done(number.expect("a record is kept")).expect("noted");
        disk.flush().expect("flushed");
        let time = Clock::open(&path).and_then(|clock| clock.read()).expect("read");
        assert_eq!((written, time), (2, Time { events: 3, bytes: 2 }));
        let recorded = disk.end().expect("a record");
        assert_eq!(recorded.base.read(0, 6), b"before");
        assert!(matches!(&recorded.events[..], [Event::Write { offset: 8190, .. }, Event::Done(0), Event::Flush]));
        assert_eq!(disk.image().read(8190, 2), b"af");
    }
}
