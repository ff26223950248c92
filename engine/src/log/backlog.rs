//! A log's share of the write-back buffer: the bytes that went to the journal and are not yet synced to the active
//! segment, exactly as they belong there. Its oldest part may be *spilled*: moved from memory to the shard's spill
//! file.

use super::page::{Page, PagePool, PageRead, PageWriter};
use super::pipeline::push_sparingly;
use super::spilled::{Extent, Spilled};
use super::tail_cache::TailCache;
use crate::batch::StoredBatch;
use crate::format::batch::{BatchHeader, HEADER_BYTES};
use crate::format::scan::last_nonzero;
use crate::id::{Offset, Uid};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use strandline_disk::{BLOCK, File, Position};

/// A new page holds up to this fraction (1/n) of the backlog so far, which bounds the unused memory of each log.
const PAGE_FRACTION: usize = 3;
const PAGE_BYTES_MAX: usize = 64 << 10;
const SMALL_PAGE_BYTES_MAX: usize = 8 << 10;
/// Up to this size, a full page is replaced by a larger one, since a second page would be mostly overhead.
const REPLACED_BYTES_MAX: usize = 1 << 10;

/// The LSN of a backlog that is spilled entirely, and so needs no frame of the journal.
pub(crate) const NO_LSN: u64 = u64::MAX;

/// The start of a journal entry: in the journal, the segment and the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    pub lsn: u64,
    pub position: Position,
    pub offset: Offset,
}

#[derive(Default)]
pub(crate) struct Backlog {
    uid: Uid,
    /// The segment's bytes from the preceding block boundary up to the backlog's start, without the zero padding of a
    /// header block. `None` if they must be read back from the segment.
    prefix: Option<Vec<u8>>,
    prefix_bytes: u16,
    spilled: Option<Box<Spilled>>,
    /// The start of the part in memory. The first page may begin before this.
    start: Cursor,
    pages: VecDeque<Page>,
    /// Appends to the last page, or is `None` if the next entry must start a new page.
    writer: Option<PageWriter>,
    /// Whether the last page is in the tail cache.
    is_in_tail_cache: bool,
    /// The total length, spilled or not.
    bytes: usize,
    /// The length of the part in memory.
    resident: usize,
    memory: usize,
    has_used_journal: bool,
    /// The least size of its pages after a write, so that a small backlog does not allocate for every entry.
    page_bytes_min: u16,
    /// Whether it is queued for write-back because of its size.
    pub is_large: bool,
}

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Whether the log has ever appended through the journal.
    pub(crate) fn has_used_journal(&self) -> bool {
        self.has_used_journal
    }

    /// The length of its batches in the segment.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn memory(&self) -> usize {
        self.memory
    }

    /// The length of the batches that it has in memory.
    pub(crate) fn resident_bytes(&self) -> usize {
        self.resident
    }

    pub(crate) fn spilled(&self) -> Option<&Spilled> {
        self.spilled.as_deref()
    }

    /// The oldest journal frame that it needs, or [`NO_LSN`].
    pub(crate) fn lsn(&self) -> Option<u64> {
        (!self.is_empty()).then_some(self.start.lsn)
    }

    /// Where it starts. Everything before that is durable in the segment.
    pub(crate) fn start(&self) -> Option<(Position, Offset)> {
        let start = self.first();
        (!self.is_empty()).then_some((start.position, start.offset))
    }

    /// The start of its first entry, spilled or not.
    fn first(&self) -> Cursor {
        self.spilled().map_or(self.start, Spilled::start)
    }

    /// Takes all batches, and leaves an empty backlog for the next segment.
    pub(crate) fn detach(&mut self) -> Backlog {
        let next = Backlog { has_used_journal: true, page_bytes_min: self.page_bytes_min, ..Backlog::default() };
        std::mem::replace(self, next)
    }

    /// Starts the backlog. Call it before pushing the first entry.
    pub(crate) fn begin(&mut self, uid: Uid, start: Cursor, prefix: Vec<u8>) {
        (self.uid, self.start, self.has_used_journal) = (uid, start, true);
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
    pub(crate) fn prefetch(&self, skipped: usize, bytes: usize) {
        self.writer.as_ref().inspect(|writer| writer.prefetch(skipped, bytes));
    }

    /// Adds an entry, and lists its page in the `tail` cache if one is given. Returns how much more memory the backlog
    /// takes.
    #[inline]
    pub(crate) fn push(&mut self, start: Cursor, entry: &[u8], pool: &mut PagePool, tail: Option<&TailCache>) -> usize {
        assert_eq!(start.position, self.start.position.plus(self.resident), "a backlog has no gaps");
        if self.resident == 0 {
            self.start = start;
        }
        (self.bytes, self.resident) = (self.bytes + entry.len(), self.resident + entry.len());
        let before = self.memory;
        let is_full = self.writer.take_if(|writer| writer.remaining() < entry.len()).is_some();
        if is_full && tail.is_none() && !self.is_in_tail_cache {
            self.enlarge_small_page(entry.len(), pool);
        }
        let writer = self.writer.get_or_insert_with(|| {
            let is_mark = entry.len() == HEADER_BYTES;
            let least = if is_mark { 0 } else { self.page_bytes_min.into() };
            let entries = (self.resident / PAGE_FRACTION).clamp(least, PAGE_BYTES_MAX) / entry.len();
            // Use few distinct sizes, so that freed pages can be reused.
            let (page, writer) = pool.take(start, entry.len() << entries.max(1).ilog2());
            self.memory += page.memory();
            self.is_in_tail_cache = false;
            self.pages.back_mut().into_iter().for_each(|last| last.closed_at = pool.clock);
            push_sparingly(&mut self.pages, page);
            writer
        });
        writer.append(entry);
        if let Some(tail) = tail.filter(|_| !self.is_in_tail_cache) {
            self.pages.back().inspect(|&page| tail.push(page.clone()));
            self.is_in_tail_cache = true;
        }
        self.memory - before
    }

    /// Makes room for `more` bytes in the last page if it is small. No image or tail cache may list that page.
    fn enlarge_small_page(&mut self, more: usize, pool: &mut PagePool) {
        let Some(last) = self.pages.back_mut() else { return };
        let bytes = last.bytes.as_slice();
        if bytes.len() + more > REPLACED_BYTES_MAX {
            return;
        }
        let (page, mut writer) = pool.take(last.start, bytes.len() + more);
        writer.append(bytes);
        self.writer = Some(writer);
        self.memory += page.memory() - last.memory();
        pool.put(std::mem::replace(last, page));
    }

    pub(crate) fn into_pages(self) -> VecDeque<Page> {
        self.pages
    }

    /// A snapshot for write-back of everything before the entry at `until`, or of all. If the backlog is spilled, its
    /// [extents](Image::prepend) and perhaps its [prefix](Image::missing_prefix) are still to be added.
    pub(crate) fn image(&mut self, until: Option<Cursor>) -> Image {
        let (image, data) = (self.resident_image(until), self.first().position);
        let mut prefix = self.prefix.clone();
        prefix.iter_mut().for_each(|prefix| prefix.resize(self.prefix_bytes.into(), 0));
        Image { span: Position(data.0 - u64::from(self.prefix_bytes))..image.span.end, data, prefix, ..image }
    }

    /// Like [`Backlog::image`], for the batches in memory only.
    pub(crate) fn resident_image(&mut self, until: Option<Cursor>) -> Image {
        self.writer = None;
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
    pub(crate) fn release(&mut self, image: &Image, free: impl FnMut(Page)) -> Option<Vec<u8>> {
        let end = image.span.end;
        self.free_pages(image, free);
        (self.spilled, self.bytes) = (None, self.resident);
        let mut prefix = vec![0; end.since(end.block_floor(BLOCK)) as usize];
        image.copy_to(end.block_floor(BLOCK), &mut prefix);
        if self.is_empty() {
            self.detach();
            return Some(prefix);
        }
        self.set_prefix(prefix);
        None
    }

    /// Frees the memory of an image that is now durable in the spill file, at position `at` in frame `lsn`. The image
    /// ends at offset `end`.
    pub(crate) fn spill(
        &mut self,
        image: &Image,
        end: Offset,
        (file, lsn, at): (&File, u64, Position),
        free: impl FnMut(Page),
    ) {
        let extent = Extent { start: Cursor { lsn, ..self.start }, end, at, length: image.bytes() };
        let extents = &mut self
            .spilled
            .get_or_insert_with(|| Box::new(Spilled { file: file.clone(), extents: Vec::new() }))
            .extents;
        extents.reserve_exact(4 - extents.len() % 4);
        extents.push(extent);
        // Unlike a header, a partly filled block is durable in the segment already.
        self.prefix.take_if(|_| (1..BLOCK).contains(&self.prefix_bytes.into()));
        self.free_pages(image, free);
        if self.resident == 0 {
            self.start = Cursor { lsn: NO_LSN, position: image.span.end, offset: end };
            self.pages = VecDeque::new();
        }
    }

    fn free_pages(&mut self, image: &Image, mut free: impl FnMut(Page)) {
        let end = image.span.end;
        let bytes = end.since(self.start.position) as usize;
        self.resident -= bytes;
        self.page_bytes_min = (bytes / 2).min(SMALL_PAGE_BYTES_MAX) as u16;
        while let Some(page) = self.pages.pop_front_if(|page| page.end() <= end) {
            self.memory -= page.memory();
            free(page);
        }
        if self.resident > 0 {
            // An entry that came after the image was taken has started a page.
            self.start = image.until.unwrap_or(self.pages[0].start);
            assert_eq!(self.start.position, end, "the rest of a backlog follows what was written");
        }
    }

    /// About `bytes` of batches, if `offsets` starts in memory.
    pub(crate) fn read(&self, offsets: Range<Offset>, bytes: usize) -> Option<Vec<StoredBatch>> {
        if self.is_empty() || offsets.start < self.start.offset {
            return None;
        }
        let from = self.pages.partition_point(|page| page.start.offset <= offsets.start).saturating_sub(1);
        let mut read = PageRead::new(offsets, bytes);
        self.pages.range(from..).all(|page| read.extend(page));
        Some(read.batches)
    }
}

/// The contents of a byte range of a segment file.
pub(crate) struct Image {
    pub uid: Uid,
    pub span: Range<Position>,
    /// Where its batches start, and the bytes before that unless they are still to be read.
    data: Position,
    prefix: Option<Vec<u8>>,
    pages: SmallVec<Page, 2>,
    until: Option<Cursor>,
}

impl Image {
    pub(crate) fn bytes(&self) -> usize {
        self.span.end.since(self.span.start) as usize
    }

    /// The range at its start that has to be read from the segment and [added](Image::set_prefix).
    pub(crate) fn missing_prefix(&self) -> Option<Range<Position>> {
        self.prefix.is_none().then_some(self.span.start..self.data)
    }

    pub(crate) fn set_prefix(&mut self, bytes: Vec<u8>) {
        self.prefix = Some(bytes);
    }

    /// Adds the bytes of the spilled extents.
    pub(crate) fn prepend(&mut self, extents: impl Iterator<Item = (Extent, Vec<u8>)>) {
        self.pages.splice(..0, extents.map(|(extent, bytes)| Page::new(extent.start, bytes)));
    }

    /// The position and header of each batch, including empty ones, of an image that is in memory.
    pub(crate) fn batches(&self) -> impl Iterator<Item = (Position, BatchHeader)> {
        let data = self.span.clone();
        let all = self
            .pages
            .iter()
            .flat_map(|page| page.headers(0).map(|(at, header)| (page.start.position.plus(at), header)));
        all.filter(move |(position, ..)| data.contains(position))
    }

    /// Fills `buffer` with the bytes from `from` on, and with zeros past the end.
    pub(crate) fn copy_to(&self, from: Position, buffer: &mut [u8]) {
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
            .for_each(|page| put(page.start.position, page.bytes.as_slice()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::checksum::crc32c;
    use crate::format::segment::DATA_START;

    #[test]
    fn a_few_small_entries_share_one_page_unless_the_tail_cache_lists_it() {
        for (tail, expected_pages) in [(None, 1), (Some(&TailCache::default()), 3)] {
            let mut backlog = Backlog::default();
            let mut pool = PagePool::new(1 << 20);
            let mut memory = 0;
            backlog.begin(Uid(9), Cursor::default(), Vec::new());
            let entries = [[1; 240], [2; 240], [3; 240]];
            for entry in &entries {
                let start = Cursor { position: Position(backlog.bytes() as u64), ..Cursor::default() };
                memory += backlog.push(start, entry, &mut pool, tail);
            }
            let mut bytes = [0; 720];
            backlog.image(None).copy_to(Position(0), &mut bytes);
            assert_eq!(bytes, entries.as_flattened());
            assert_eq!(backlog.pages.len(), expected_pages);
            assert_eq!(backlog.pages.iter().map(Page::memory).sum::<usize>(), memory);
        }
    }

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
            backlog.push(start, &entry, &mut PagePool::default(), None);
            file.extend(entry);
            starts.push(start);

            match running.take_if(|_| below(4) == 0) {
                Some((image, end)) => {
                    assert_eq!(backlog.release(&image, drop).is_some(), end == starts.len());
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
