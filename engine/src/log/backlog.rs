//! A log's share of the write-back buffer: the bytes that went to the journal and are not yet synced to the active
//! segment, exactly as they belong there. Its oldest part may be spilled.

use super::spilled::{Extent, Spilled};
use crate::batch::{SharedBytes, StoredBatch};
use crate::format::batch::{BatchHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX};
use crate::format::scan::last_nonzero;
use crate::id::{Offset, Uid};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use strandline_disk::prefetch::prefetch_bytes;
use strandline_disk::{BLOCK, File, Position};

/// A new page holds this fraction (1/n) of the backlog so far, which bounds the unused memory of each log.
const PAGE_FRACTION: usize = 4;
const PAGE_BYTES_MAX: usize = 64 << 10;
const FIRST_PAGE_BYTES_MAX: usize = 8 << 10;
/// The memory of a page beside its bytes.
const PAGE_OVERHEAD_BYTES: usize = 112;

/// The LSN of a backlog that is spilled entirely, and so needs no frame of the journal.
pub const NO_LSN: u64 = u64::MAX;

/// The start of a journal entry: in the journal, the segment and the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    pub lsn: u64,
    pub position: Position,
    pub offset: Offset,
}

/// Whole entries.
#[derive(Clone)]
struct Page {
    start: Cursor,
    bytes: Arc<PageBytes>,
}

/// Reads share them.
pub struct PageBytes(pub Vec<u8>);

impl SharedBytes for PageBytes {
    fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Page {
    fn end(&self) -> Position {
        self.start.position.plus(self.bytes.0.len())
    }

    fn memory(&self) -> usize {
        self.bytes.0.capacity() + PAGE_OVERHEAD_BYTES
    }

    /// Each batch and mark, with its position and payload.
    fn batches(&self, uid: Uid) -> impl Iterator<Item = (Position, BatchHeader, &[u8])> {
        batches(&self.bytes.0, uid, self.start.position)
    }
}

fn batches(bytes: &[u8], uid: Uid, start: Position) -> impl Iterator<Item = (Position, BatchHeader, &[u8])> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let (position, bytes) = (start.plus(at), bytes.get(at..).filter(|rest| !rest.is_empty())?);
        let header = BatchHeader::decode(bytes, uid, position, PAYLOAD_BYTES_MAX).expect("the writer encoded it");
        at += header.total_length();
        Some((position, header, &bytes[HEADER_BYTES..][..header.payload_bytes as usize]))
    })
}

#[derive(Default)]
pub struct Backlog {
    uid: Uid,
    /// The file's bytes from a block boundary up to the start, without a header's padding. `None` if they are to be read back.
    prefix: Option<Vec<u8>>,
    prefix_bytes: u16,
    spilled: Option<Spilled>,
    /// Of the part in memory. The first page may begin before this.
    start: Cursor,
    pages: VecDeque<Page>,
    /// The page that takes entries, and where it starts.
    open: Vec<u8>,
    open_start: Cursor,
    /// The lengths of both parts, and of that in memory.
    bytes: usize,
    resident: usize,
    memory: usize,
    was_used: bool,
    /// The size of its next page after a write, so that a small backlog does not allocate for every entry.
    first_page_bytes: u16,
    /// Whether it is queued for write-back because of its size.
    pub is_large: bool,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Whether the log has ever appended through the journal.
    pub fn was_used(&self) -> bool {
        self.was_used
    }

    /// The length of its batches in the segment.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn memory(&self) -> usize {
        self.memory
    }

    /// The length of the batches that it has in memory.
    pub fn resident_bytes(&self) -> usize {
        self.resident
    }

    pub fn spilled(&self) -> Option<&Spilled> {
        self.spilled.as_ref()
    }

    /// The oldest frame that it needs, or [`NO_LSN`].
    pub fn lsn(&self) -> Option<u64> {
        (!self.is_empty()).then_some(self.start.lsn)
    }

    /// Where it starts. Everything before that is durable in the segment.
    pub fn start(&self) -> Option<(Position, Offset)> {
        let start = self.first();
        (!self.is_empty()).then_some((start.position, start.offset))
    }

    /// The start of its first entry, spilled or not.
    fn first(&self) -> Cursor {
        self.spilled().map_or(self.start, Spilled::start)
    }

    /// Precedes the first entry.
    pub fn begin(&mut self, uid: Uid, start: Cursor, prefix: Vec<u8>) {
        (self.uid, self.start, self.was_used) = (uid, start, true);
        self.set_prefix(prefix);
    }

    fn set_prefix(&mut self, mut prefix: Vec<u8>) {
        self.prefix_bytes = prefix.len() as u16;
        if prefix.len() == BLOCK {
            // A header block is mostly padding.
            prefix = prefix[..last_nonzero(&prefix).map_or(0, |last| last + 1)].to_vec();
        }
        self.prefix = Some(prefix);
    }

    /// Prefetches the memory for `bytes` that will follow `skipped` others.
    #[inline]
    pub fn prefetch(&self, skipped: usize, bytes: usize) {
        let at = self.open.len() + skipped;
        prefetch_bytes(self.open.as_ptr().wrapping_add(at), bytes.min(self.open.capacity().saturating_sub(at)));
    }

    /// Adds an entry, and returns how much more memory the backlog takes.
    #[inline]
    pub fn push(&mut self, start: Cursor, entry: &[u8]) -> usize {
        assert_eq!(start.position, self.start.position.plus(self.resident), "a backlog has no gaps");
        if self.resident == 0 {
            self.start = start;
        }
        (self.bytes, self.resident) = (self.bytes + entry.len(), self.resident + entry.len());
        let before = self.memory;
        if self.open.capacity() - self.open.len() < entry.len() {
            self.close_page();
            let is_mark = entry.len() == HEADER_BYTES;
            let least = if is_mark { 0 } else { std::mem::take(&mut self.first_page_bytes).into() };
            let entries = (self.resident / PAGE_FRACTION).clamp(least, PAGE_BYTES_MAX) / entry.len();
            (self.open, self.open_start) = (Vec::with_capacity(entry.len() * entries.max(1)), start);
            self.memory += self.open.capacity() + PAGE_OVERHEAD_BYTES;
        }
        self.open.extend_from_slice(entry);
        self.memory - before
    }

    fn close_page(&mut self) {
        if !self.open.is_empty() {
            self.pages
                .push_back(Page { start: self.open_start, bytes: Arc::new(PageBytes(std::mem::take(&mut self.open))) });
        }
    }

    /// Its contents before the entry at `until`, or all of them. If it is spilled, its [extents](Image::prepend)
    /// and perhaps its [prefix](Image::missing_prefix) are still to be added.
    pub fn image(&mut self, until: Option<Cursor>) -> Image {
        let (image, data) = (self.resident_image(until), self.first().position);
        let mut prefix = self.prefix.clone();
        prefix.iter_mut().for_each(|prefix| prefix.resize(self.prefix_bytes.into(), 0));
        Image { span: Position(data.0 - u64::from(self.prefix_bytes))..image.span.end, data, prefix, ..image }
    }

    /// The same for the batches in memory only.
    pub fn resident_image(&mut self, until: Option<Cursor>) -> Image {
        self.close_page();
        let end = until.map_or(self.start.position.plus(self.resident), |until| until.position);
        let pages = self.pages.iter().take_while(|page| page.start.position < end).cloned().collect();
        Image {
            uid: self.uid,
            span: self.start.position..end,
            data: self.start.position,
            prefix: Some(Vec::new()),
            pages,
            until,
        }
    }

    /// Removes an image that is durable. If nothing is left, returns the segment's partly filled last block.
    pub fn release(&mut self, image: &Image) -> Option<Vec<u8>> {
        let end = image.span.end;
        self.free_pages(image);
        (self.spilled, self.bytes) = (None, self.resident);
        let mut prefix = vec![0; end.since(end.block_floor(BLOCK)) as usize];
        image.copy_to(end.block_floor(BLOCK), &mut prefix);
        if self.is_empty() {
            *self = Backlog { was_used: true, first_page_bytes: self.first_page_bytes, ..Backlog::default() };
            return Some(prefix);
        }
        self.set_prefix(prefix);
        None
    }

    /// Frees a resident image that is durable at `at`, in the frame of the spill file with this LSN. It ends at `end`.
    pub fn spill(&mut self, image: &Image, end: Offset, (file, lsn, at): (&File, u64, Position)) {
        let extent = Extent { start: Cursor { lsn, ..self.start }, end, at, length: image.bytes() };
        let extents =
            &mut self.spilled.get_or_insert_with(|| Spilled { file: file.clone(), extents: Vec::new() }).extents;
        extents.reserve_exact(1);
        extents.push(extent);
        // Unlike a header, a partly filled block is durable in the segment already.
        self.prefix.take_if(|_| (1..BLOCK).contains(&self.prefix_bytes.into()));
        self.free_pages(image);
        if self.resident == 0 {
            (self.start, self.pages) = (Cursor { lsn: NO_LSN, position: image.span.end, offset: end }, VecDeque::new());
        }
    }

    fn free_pages(&mut self, image: &Image) {
        let end = image.span.end;
        let bytes = end.since(self.start.position) as usize;
        self.resident -= bytes;
        self.first_page_bytes = (bytes / 2).min(FIRST_PAGE_BYTES_MAX) as u16;
        while let Some(page) = self.pages.pop_front_if(|page| page.end() <= end) {
            self.memory -= page.memory();
        }
        if self.resident > 0 {
            // An entry that came after the image was taken has started a page.
            self.start = image.until.unwrap_or(self.pages.front().map_or(self.open_start, |first| first.start));
            assert_eq!(self.start.position, end, "the rest of a backlog follows what was written");
        }
    }

    /// About `bytes` of batches, if `offsets` starts in memory. Only those of the open page are copied.
    pub fn read(&self, offsets: Range<Offset>, bytes: usize) -> Option<Vec<StoredBatch>> {
        if self.is_empty() || offsets.start < self.start.offset {
            return None;
        }
        let is_in_open_page = !self.open.is_empty() && self.open_start.offset <= offsets.start;
        let from = self
            .pages
            .partition_point(|page| page.start.offset <= offsets.start)
            .saturating_sub(usize::from(!is_in_open_page));
        let closed =
            self.pages.range(from..).flat_map(|page| page.batches(self.uid).map(move |batch| (batch, Some(page))));
        let open = batches(&self.open, self.uid, self.open_start.position).map(|batch| (batch, None));
        let (mut found, mut taken) = (Vec::new(), 0);
        for ((position, header, payload), page) in
            closed.chain(open).filter(|((_, header, _), _)| header.end > offsets.start && !header.is_mark())
        {
            taken += payload.len();
            if (!found.is_empty() && taken > bytes) || header.end > offsets.end {
                break;
            }
            let (shared, at) = match page {
                Some(page) => (page.bytes.clone(), position.since(page.start.position) as usize + HEADER_BYTES),
                None => (Arc::new(PageBytes(payload.to_vec())), 0),
            };
            found.push(StoredBatch::kept(position, header, shared, at..at + payload.len()));
        }
        Some(found)
    }
}

/// The contents of a byte range of a segment file.
pub struct Image {
    pub uid: Uid,
    pub span: Range<Position>,
    /// Where its batches start, and the bytes before that unless they are still to be read.
    data: Position,
    prefix: Option<Vec<u8>>,
    pages: Vec<Page>,
    until: Option<Cursor>,
}

impl Image {
    pub fn bytes(&self) -> usize {
        self.span.end.since(self.span.start) as usize
    }

    /// The range at its start that has to be read from the segment and [added](Image::set_prefix).
    pub fn missing_prefix(&self) -> Option<Range<Position>> {
        self.prefix.is_none().then_some(self.span.start..self.data)
    }

    pub fn set_prefix(&mut self, bytes: Vec<u8>) {
        self.prefix = Some(bytes);
    }

    /// Adds the bytes of the spilled extents.
    pub fn prepend(&mut self, extents: impl Iterator<Item = (Extent, Vec<u8>)>) {
        self.pages.splice(
            ..0,
            extents.map(|(extent, bytes)| Page { start: extent.start, bytes: Arc::new(PageBytes(bytes)) }),
        );
    }

    /// The position and header of each batch and mark of a resident image.
    pub fn batches(&self) -> impl Iterator<Item = (Position, BatchHeader)> {
        let data = self.span.clone();
        let all = self.pages.iter().flat_map(|page| page.batches(self.uid));
        all.filter(move |(position, ..)| data.contains(position)).map(|(position, header, _)| (position, header))
    }

    /// Fills `buffer` with the bytes from `from` on, and with zeros past the end.
    pub fn copy_to(&self, from: Position, buffer: &mut [u8]) {
        let to = from.plus(buffer.len()).min(self.span.end);
        buffer[to.since(from) as usize..].fill(0);
        let mut put = |at: Position, bytes: &[u8]| {
            let (start, end) = (at.max(from), at.plus(bytes.len()).min(to));
            if start < end {
                buffer[start.since(from) as usize..end.since(from) as usize]
                    .copy_from_slice(&bytes[start.since(at) as usize..end.since(at) as usize]);
            }
        };
        put(self.span.start, self.prefix.as_ref().expect("a job reads the prefix first"));
        let pages = &self.pages[self.pages.partition_point(|page| page.end() <= from)..];
        pages
            .iter()
            .take_while(|page| page.start.position < to)
            .for_each(|page| put(page.start.position, &page.bytes.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::checksum::crc32c;
    use crate::format::segment::DATA_START;

    /// Random pushes and partial write-backs, against the bytes of the whole file.
    #[test]
    fn it_always_holds_the_bytes_and_batches_after_what_was_released() {
        let mut state = 7u64;
        let mut below = |limit: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % limit
        };
        let (uid, mut file, mut starts) = (Uid(9), vec![0; DATA_START.0 as usize], Vec::<Cursor>::new());
        let (mut backlog, mut released, mut running) = (Backlog::default(), 0, None);
        for number in 0..2_000 {
            let start = Cursor { lsn: number, position: Position(file.len() as u64), offset: Offset(number) };
            if backlog.is_empty() {
                backlog.begin(uid, start, file[start.position.block_floor(BLOCK).0 as usize..].to_vec());
            }
            let payload = vec![number as u8; 8 + 8 * below(200)];
            let (payload_bytes, payload_crc, first) = (payload.len() as u32, crc32c(&payload), start.offset);
            let header = BatchHeader {
                payload_bytes,
                uncompressed_bytes: payload_bytes,
                payload_crc,
                first,
                end: first.plus(1),
                records: 1,
                ..BatchHeader::default()
            };
            let entry = [&header.encode(uid, start.position)[..], &payload].concat();
            backlog.push(start, &entry);
            file.extend(entry);
            starts.push(start);

            match running.take_if(|_| below(4) == 0) {
                Some((image, end)) => {
                    assert_eq!(backlog.release(&image).is_some(), end == starts.len());
                    released = end;
                }
                None if running.is_none() && below(30) == 0 => {
                    let end = (starts.len() - below(3).min(starts.len() - released - 1)).max(released + 1);
                    let image = backlog.image(starts.get(end).copied());
                    let mut bytes = vec![1; image.bytes()];
                    image.copy_to(image.span.start, &mut bytes);
                    assert!(bytes == file[image.span.start.0 as usize..image.span.end.0 as usize]);
                    assert_eq!(backlog.resident_image(starts.get(end).copied()).batches().count(), end - released);
                    running = Some((image, end));
                }
                None => {}
            }
            assert_eq!(backlog.lsn(), starts.get(released).map(|start| start.lsn));
            assert!(backlog.memory() >= backlog.bytes());
            let from = (released + below(starts.len() - released)) as u64;
            let read = backlog.read(Offset(from)..first.plus(1), usize::MAX).expect("in the backlog");
            assert!(
                read.iter().map(|batch| batch.first().0).eq(from..=number) && read.iter().all(StoredBatch::verifies)
            );
        }
    }
}
