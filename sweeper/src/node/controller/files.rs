//! A drive's copy of the drive layout: a checkpoint, and the changes that were appended to it.

use crate::node::layout::{Change, Layout, Number};
use siphasher::sip::SipHasher24;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// Two copies. They are overwritten in place, one after the other, so that a full drive still accepts changes.
const FILES: [&str; 2] = ["strandline.drives.0", "strandline.drives.1"];
const SPARE_BYTES_MIN: usize = 64 << 10;
/// A space, a checksum and a newline.
const ENDING_BYTES: usize = 18;

/// The append position in the layout files, with the last version and checksum.
#[derive(Clone, Debug)]
pub struct Tail {
    pub number: Number,
    checksum: String,
    position: usize,
    capacity: usize,
}

#[derive(Debug)]
pub struct Checkpoint {
    pub text: String,
    number: Number,
    checksum: String,
}

fn checksum(previous: &str, json: &[u8]) -> String {
    format!("{:016x}", SipHasher24::new().hash(&[previous.as_bytes(), json].concat()))
}

/// The text of a layout file without appended changes.
pub fn encode_layout(layout: &Layout) -> io::Result<Checkpoint> {
    let [base, rest] = layout.checkpoint().map(|change| serde_json::to_string(&change));
    // The trailing space means that the checkpoint is incomplete without the next line.
    let (base, rest) = (base? + " ", rest?);
    let first = checksum("", base.as_bytes());
    let checksum = checksum(&first, rest.as_bytes());
    Ok(Checkpoint { text: format!("{first}\n{base}\n{rest} {checksum}\n"), number: layout.number(), checksum })
}

/// `None` if the checkpoint is torn. A torn change ends the list.
pub fn decode_layout(bytes: &[u8]) -> io::Result<Option<Layout>> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let first = lines.next();
    let Some(base) = lines.next() else { return Ok(None) };
    let mut previous = checksum("", base);
    let is_intact = first == Some(previous.as_bytes());
    let appended = lines.map_while(|line| {
        let (json, ending) = line.split_at_checked(line.len().checked_sub(ENDING_BYTES - 1)?)?;
        previous = checksum(&previous, json);
        (&ending[1..] == previous.as_bytes()).then_some(json)
    });
    let changes = Vec::from_iter([base].into_iter().chain(appended));
    if !is_intact || (base.ends_with(b" ") && changes.len() == 1) {
        return Ok(None);
    }
    let mut layout = Layout::default();
    for json in changes {
        let change: Change = serde_json::from_slice(json)?;
        if !change.is_valid() || change.drives.len() < layout.drives.len() {
            return Err(io::Error::other("the layout places a partition on a drive that it does not list"));
        }
        layout.apply(&change);
    }
    Ok(Some(layout))
}

pub(crate) fn read_file(path: &Path) -> io::Result<Option<Layout>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => decode_layout(&bytes?),
    }
}

pub(crate) fn exists(root: &Path) -> io::Result<bool> {
    Ok(root.join(FILES[0]).try_exists()? || root.join(FILES[1]).try_exists()?)
}

/// Reads a drive's copy of the layout. Returns `None` unless the drive belongs to a multi-drive node.
pub(crate) fn read(root: &Path) -> io::Result<Option<Layout>> {
    let copies = [read_file(&root.join(FILES[0]))?, read_file(&root.join(FILES[1]))?];
    if copies.iter().all(Option::is_none) && FILES.iter().all(|name| root.join(name).exists()) {
        return Err(io::Error::other(format!("{} and {} are both corrupt", FILES[0], FILES[1])));
    }
    Ok(copies.into_iter().flatten().filter(|copy| copy.term > 0).max_by_key(Layout::number))
}

impl Tail {
    pub fn has_space(&self, json: &str) -> bool {
        self.position + json.len() + ENDING_BYTES <= self.capacity
    }

    /// Opens the first file, unless it has been replaced.
    fn open(&self, root: &Path) -> io::Result<File> {
        let file = File::options().read(true).write(true).open(root.join(FILES[0]))?;
        let mut found = [0; ENDING_BYTES - 2];
        file.read_exact_at(&mut found, (self.position - ENDING_BYTES + 1) as u64)?;
        (found == self.checksum.as_bytes()).then_some(file).ok_or_else(|| io::Error::other("its layout was replaced"))
    }

    /// Durably appends a change. The second file only guards against corruption, so it is not synced.
    pub fn append(self, root: &Path, json: &str, number: Number) -> io::Result<Tail> {
        let checksum = checksum(&self.checksum, json.as_bytes());
        let line = format!("{json} {checksum}\n");
        let first = self.open(root)?;
        first.write_all_at(line.as_bytes(), self.position as u64)?;
        first.sync_data()?;
        File::options().write(true).open(root.join(FILES[1]))?.write_all_at(line.as_bytes(), self.position as u64)?;
        Ok(Tail { number, checksum, position: self.position + line.len(), ..self })
    }
}

impl Checkpoint {
    /// Durably replaces a drive's copy, unless it is older than `seen`. The newer file stays intact meanwhile.
    pub fn write(&self, root: &Path, tail: Option<Tail>, seen: Number) -> io::Result<Tail> {
        let mut paths = FILES.map(|name| root.join(name));
        if tail.is_none_or(|tail| tail.open(root).is_err()) {
            let numbers = [read_file(&paths[0])?, read_file(&paths[1])?].map(|copy| copy.map(|copy| copy.number()));
            if numbers[0].max(numbers[1]).is_some_and(|number| number < seen) {
                return Err(io::Error::other("it was replaced by an older copy"));
            }
            paths.rotate_left(usize::from(numbers[1] > numbers[0]));
            // A killed process may have left it unsynced.
            File::open(&paths[0]).into_iter().try_for_each(|later| later.sync_data())?;
        }
        let capacity = self.overwrite(&paths[1])?.min(self.overwrite(&paths[0])?);
        // The files may be new.
        File::open(root)?.sync_all()?;
        Ok(Tail { number: self.number, checksum: self.checksum.clone(), position: self.text.len(), capacity })
    }

    /// Returns the file's length. Space for changes is added if the drive has it.
    fn overwrite(&self, path: &Path) -> io::Result<usize> {
        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        file.write_all_at(self.text.as_bytes(), 0)?;
        let length = file.metadata()?.len();
        if length < (2 * self.text.len() + SPARE_BYTES_MIN / 2) as u64 {
            let _full = file.write_all_at(&vec![b' '; 3 * self.text.len() + SPARE_BYTES_MIN - length as usize], length);
        }
        file.sync_data()?;
        Ok(file.metadata()?.len() as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::layout::DriveRecord;
    use strandline::{LogId, Topic};

    /// Commits a topic with this name.
    fn create(layout: &mut Layout, name: &[u8]) -> String {
        let mut change = Change { term: 1, drives: vec![DriveRecord::default()], ..layout.propose() };
        layout.place_empty(
            &mut change,
            LogId { topic: Topic::new(name).expect("a name"), partition: Default::default() },
            0,
            7,
        );
        layout.number_next(&mut change);
        change.tombstones.push(change.version);
        layout.apply(&change);
        serde_json::to_string(&change).expect("encoded")
    }

    #[test]
    fn a_file_that_is_cut_anywhere_holds_a_whole_version_or_none() {
        let root = tempfile::tempdir().expect("a directory");
        let mut layout = Layout::default();
        create(&mut layout, b"a\n\xff");
        let tail =
            encode_layout(&layout).and_then(|checkpoint| checkpoint.write(root.path(), None, (0, 0))).expect("written");
        let (first, first_end) = (layout.clone(), tail.position);
        let json = create(&mut layout, b"b");
        let end = tail.append(root.path(), &json, layout.number()).expect("appended").position;
        let bytes = std::fs::read(root.path().join(FILES[0])).expect("read");
        for cut in 0..=end {
            let expected = [(end, &layout), (first_end, &first)].into_iter().find(|(end, _)| cut + 1 >= *end);
            assert_eq!(
                decode_layout(&bytes[..cut]).expect("no error").as_ref(),
                expected.map(|(_, layout)| layout),
                "{cut}"
            );
        }
    }

    #[test]
    fn one_damaged_file_loses_nothing_and_two_are_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        let mut layout = Layout::default();
        create(&mut layout, b"a");
        for name in FILES {
            let tail = encode_layout(&layout).and_then(|all| all.write(root.path(), None, (0, 0))).expect("written");
            tail.append(root.path(), &create(&mut layout, name.as_bytes()), layout.number()).expect("appended");
            std::fs::write(root.path().join(name), "0\n{}\n").expect("damaged");
            assert_eq!(read(root.path()).expect("read").as_ref(), Some(&layout));
        }
        std::fs::write(root.path().join(FILES[0]), "").expect("damaged");
        assert!(read(root.path()).is_err());
    }
}
