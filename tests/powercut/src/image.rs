//! A disk image with copy-on-write pages.

use std::sync::Arc;

/// The unit in which copies share bytes.
const PAGE: usize = 4096;

/// The unit of atomic writes, in bytes.
pub(crate) const SECTOR: usize = 512;

/// Pages are shared in groups, so that cloning a large image is cheap.
const GROUP_PAGES: usize = 256;

type Page = [u8; PAGE];
type Group = Vec<Option<Arc<Page>>>;

/// Unwritten pages read as zeros and take no memory. A clone allocates only the pages that change.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    groups: Vec<Arc<Group>>,
    pages: usize,
}

impl Image {
    /// Creates an empty image, with its size rounded down to whole pages.
    pub(crate) fn new(bytes: u64) -> Image {
        let (pages, empty) = ((bytes / PAGE as u64) as usize, Arc::new(vec![None; GROUP_PAGES]));
        Image { groups: vec![empty; pages.div_ceil(GROUP_PAGES)], pages }
    }

    /// Its size in bytes.
    pub(crate) fn len(&self) -> u64 {
        (self.pages * PAGE) as u64
    }

    /// Returns fewer than `length` bytes at the end of the disk.
    pub(crate) fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let end = self.len().min(offset.saturating_add(length as u64));
        let mut bytes = Vec::with_capacity(length);
        let mut at = offset;
        while at < end {
            let (page, within) = ((at / PAGE as u64) as usize, (at % PAGE as u64) as usize);
            let take = (PAGE - within).min((end - at) as usize);
            bytes.extend_from_slice(&self.page(page).unwrap_or(&[0; PAGE])[within..within + take]);
            at += take as u64;
        }
        bytes
    }

    /// Returns the number of bytes written, which excludes any past the end of the disk.
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> usize {
        let end = self.len().min(offset.saturating_add(bytes.len() as u64));
        let mut at = offset;
        while at < end {
            let (page, within) = ((at / PAGE as u64) as usize, (at % PAGE as u64) as usize);
            let take = (PAGE - within).min((end - at) as usize);
            let from = (at - offset) as usize;
            let page = Arc::make_mut(&mut self.groups[page / GROUP_PAGES])[page % GROUP_PAGES]
                .get_or_insert_with(|| Arc::new([0; PAGE]));
            Arc::make_mut(page)[within..within + take].copy_from_slice(&bytes[from..from + take]);
            at += take as u64;
        }
        end.saturating_sub(offset) as usize
    }

    /// The written pages, with their offsets.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (u64, &[u8])> {
        (0..self.pages).filter_map(|number| Some(((number * PAGE) as u64, &self.page(number)?[..])))
    }

    fn page(&self, number: usize) -> Option<&Page> {
        self.groups[number / GROUP_PAGES][number % GROUP_PAGES].as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_copies_do_not_see_it() {
        let mut image = Image::new(4 * PAGE as u64);
        assert_eq!(image.write(PAGE as u64 - 3, b"abcdef"), 6);
        let copy = image.clone();
        image.write(PAGE as u64, b"xyz");
        assert_eq!(image.read(PAGE as u64 - 4, 8), b"\0abcxyz\0");
        assert_eq!(copy.read(PAGE as u64 - 4, 8), b"\0abcdef\0");
        assert_eq!(copy.pages().count(), 2);
    }

    #[test]
    fn reads_and_writes_stop_at_the_end() {
        let mut image = Image::new(PAGE as u64);
        assert_eq!(image.write(PAGE as u64 - 2, b"abc"), 2);
        assert_eq!(image.read(PAGE as u64 - 2, 10), b"ab");
        assert_eq!((image.write(PAGE as u64 + 5, b"a"), image.read(PAGE as u64 + 5, 1).len()), (0, 0));
    }
}
