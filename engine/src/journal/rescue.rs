//! Writes rescue files: journals that hold only the batches of failed logs. The next open replays them.

use crate::format::journal::{ENTRY_BYTES, Entry, FrameBuilder, JournalHeader, RING_START};
use strandline_disk::{Buffer, Disk, DiskError, File, transfer};

pub(crate) struct RescueWriter<'a, D> {
    disk: &'a D,
    file: &'a File,
    header: JournalHeader,
    builder: FrameBuilder,
    buffer: Option<Buffer>,
    lsn: u64,
}

impl<'a, D: Disk> RescueWriter<'a, D> {
    /// `source` is the journal that the batches were written to.
    pub(crate) fn new(disk: &'a D, file: &'a File, source: JournalHeader) -> Self {
        let header = JournalHeader { salt: disk.random() as u64, tail: 0, ..source };
        RescueWriter { disk, file, header, builder: FrameBuilder::default(), buffer: None, lsn: 0 }
    }

    /// Adds an entry, which must fit a frame. `fill` writes its batches.
    pub(crate) async fn push(&mut self, entry: Entry, fill: impl FnOnce(&mut [u8])) -> Result<(), DiskError> {
        if self.builder.bytes() + entry.length + ENTRY_BYTES > self.header.frame_bytes {
            self.write_frame().await?;
        }
        let mut buffer = self.take_buffer().await;
        fill(&mut self.builder.space(&mut buffer)[..entry.length]);
        self.builder.push(entry);
        self.buffer = Some(buffer);
        Ok(())
    }

    /// Writes the last frames, and returns the file's header.
    pub(crate) async fn finish(mut self) -> Result<JournalHeader, DiskError> {
        if self.buffer.is_some() {
            self.write_frame().await?;
        }
        // An empty last frame shows that those before it were complete.
        self.write_frame().await?;
        let header = JournalHeader { capacity: self.lsn.max(self.header.frame_bytes as u64), ..self.header };
        transfer::truncate(self.disk, self.file, header.file_bytes()).await.map(|()| header)
    }

    async fn take_buffer(&mut self) -> Buffer {
        match self.buffer.take() {
            Some(buffer) => buffer,
            None => transfer::take_buffer(self.disk, self.header.frame_bytes).await,
        }
    }

    async fn write_frame(&mut self) -> Result<(), DiskError> {
        let (mut buffer, at) = (self.take_buffer().await, RING_START.plus(self.lsn as usize));
        let length = self.builder.finish(&mut buffer, self.header.salt, self.lsn, self.lsn);
        buffer.set_length(length);
        self.lsn += length as u64;
        transfer::write(self.disk, self.file, buffer, at, false).await.1
    }
}
