//! A logical clock: the length of the disk's trace, shared between processes through an in-memory file. It is updated
//! before a write completes, so a reading taken after the completion includes that write.

use rustix::io::{pread, pwrite};
use std::fs::File;
use std::io;
use std::path::Path;

/// A handle for reading or setting the clock.
#[derive(Debug)]
pub(crate) struct Clock(File);

/// A clock reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Time {
    /// The number of recorded events.
    pub events: u64,
    /// The total size of the recorded writes.
    pub bytes: u64,
}

impl Clock {
    /// Creates a clock at zero.
    pub(crate) fn create(path: &Path) -> io::Result<Clock> {
        let clock = Clock(File::options().create(true).truncate(true).read(true).write(true).open(path)?);
        clock.set(Time::default())?;
        Ok(clock)
    }

    /// Opens a clock that another process created.
    pub(crate) fn open(path: &Path) -> io::Result<Clock> {
        File::open(path).map(Clock)
    }

    pub(crate) fn set(&self, time: Time) -> io::Result<()> {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&time.events.to_le_bytes());
        bytes[8..].copy_from_slice(&time.bytes.to_le_bytes());
        pwrite(&self.0, &bytes, 0)?;
        Ok(())
    }

    pub(crate) fn read(&self) -> io::Result<Time> {
        let mut bytes = [0; 16];
        pread(&self.0, &mut bytes, 0)?;
        let number = |from: usize| bytes[from..from + 8].iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        Ok(Time { events: number(0), bytes: number(8) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_handle_reads_the_time_that_the_first_set() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let path = temp_dir.path().join("clock");
        let (here, there) = (Clock::create(&path).expect("created"), Clock::open(&path).expect("opened"));
        let time = Time { events: 1 << 33, bytes: 77 };
        here.set(time).expect("set");
        assert_eq!(there.read().expect("read"), time);
    }
}
