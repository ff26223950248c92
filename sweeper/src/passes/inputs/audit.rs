//! Reads a store's audit log, and keeps its copy of the records of the other drives and of the store that it was
//! restored from.

use serde::Deserialize;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use strandline::audit::{FILE_BYTES_MAX, FILES, ROUTINE_FILES};
use strandline::layout::AUDIT_DIRECTORY;

/// The files for one kind of record.
#[derive(Clone, Copy, Debug)]
pub struct Files {
    /// The store's own log.
    pub own: [&'static str; 4],
    /// The copy.
    pub copy: &'static str,
}

/// Administrative records, and routine ones.
pub const KINDS: [Files; 2] =
    [Files { own: FILES, copy: "node.jsonl" }, Files { own: ROUTINE_FILES, copy: "node-routine.jsonl" }];

/// One record. Records sort by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Line {
    /// In Unix milliseconds.
    #[serde(default)]
    pub time_ms: u64,
    /// Its number on the drive that wrote it.
    #[serde(default)]
    pub seq: u64,
    /// The JSON object.
    #[serde(skip)]
    pub text: String,
}

impl Line {
    fn parse(bytes: &[u8]) -> Option<Line> {
        let text = str::from_utf8(bytes).ok().filter(|text| text.starts_with('{'))?;
        Some(Line { text: text.to_owned(), ..serde_json::from_str(text).ok()? })
    }
}

/// The content of one file.
#[derive(Debug)]
pub struct Content(Vec<u8>);

impl Content {
    /// A missing file is empty.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(root: &Path, name: &str) -> io::Result<Content> {
        let is_copy = KINDS.iter().any(|files| files.copy == name);
        let limit = if is_copy { 16 * FILE_BYTES_MAX } else { FILE_BYTES_MAX };
        let mut bytes = Vec::new();
        match File::open(root.join(AUDIT_DIRECTORY).join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            file => _ = file?.take(limit as u64).read_to_end(&mut bytes)?,
        }
        const UNUSED: [u8; 512] = [b'\n'; 512];
        while bytes.ends_with(&UNUSED) {
            bytes.truncate(bytes.len() - UNUSED.len());
        }
        Ok(Content(bytes))
    }

    /// Its records, with `None` for each that is torn or corrupt.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = Option<Line>> {
        self.0.split(|byte| matches!(byte, b'\n' | 0)).filter(|line| !line.is_empty()).map(Line::parse)
    }
}

/// The newest records, up to a size.
#[derive(Debug, Default)]
pub(crate) struct Trail {
    pub lines: BTreeSet<Line>,
    bytes: u64,
}

impl Trail {
    /// Returns whether the record is new and is kept.
    pub(crate) fn insert(&mut self, line: &Line, bytes_max: u64) -> bool {
        if !self.lines.insert(line.clone()) {
            return false;
        }
        self.bytes += line.text.len() as u64;
        while self.bytes > bytes_max
            && let Some(oldest) = self.lines.pop_first()
        {
            self.bytes -= oldest.text.len() as u64;
        }
        self.lines.contains(line)
    }
}

/// Each line feed comes first, so that it ends a torn line.
pub(crate) fn join<'a>(lines: impl IntoIterator<Item = &'a Line>) -> String {
    lines.into_iter().flat_map(|line| ["\n", &line.text]).collect()
}

/// Durably appends to a copy, and returns its new size.
pub(crate) fn append(root: &Path, name: &str, text: &str) -> io::Result<u64> {
    let directory = root.join(AUDIT_DIRECTORY);
    match DirBuilder::new().mode(0o700).create(&directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let mut file = File::options().append(true).create(true).mode(0o600).open(directory.join(name))?;
    let before = file.metadata()?.len();
    if before == 0 {
        file.sync_all()?;
        File::open(&directory)?.sync_all()?;
        File::open(root)?.sync_all()?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_data()?;
    Ok(before + text.len() as u64)
}

/// Atomically replaces a copy.
pub(crate) fn replace(root: &Path, name: &str, text: &str) -> io::Result<()> {
    const NEW: &str = "node.new";
    let directory = root.join(AUDIT_DIRECTORY);
    let _absent = fs::remove_file(directory.join(NEW));
    append(root, NEW, text)?;
    fs::rename(directory.join(NEW), directory.join(name))?;
    File::open(directory)?.sync_all()
}

/// Gives a snapshot the records that its store has.
pub(crate) fn save(root: &Path, snapshot: &Path, bytes_max: u64) -> io::Result<()> {
    for files in KINDS {
        let mut trail = Trail::default();
        for name in files.own.into_iter().chain([files.copy]) {
            for line in Content::read(root, name)?.lines().flatten() {
                trail.insert(&line, bytes_max);
            }
        }
        if !trail.lines.is_empty() {
            append(snapshot, files.copy, &join(&trail.lines))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_is_torn_anywhere_keeps_its_earlier_and_later_records() {
        let root = tempfile::tempdir().expect("a directory");
        let lines = [1, 2, 3].map(|seq| Line::parse(format!("{{\"seq\":{seq}}}").as_bytes()).expect("valid"));
        let torn = join([&lines[1]]);
        for length in 0..torn.len() {
            append(root.path(), "node.new", "left by a crash").expect("written");
            replace(root.path(), "copy", &(join([&lines[0]]) + &torn[..length])).expect("written");
            append(root.path(), "copy", &join([&lines[2]])).expect("written");
            let content = Content::read(root.path(), "copy").expect("read");
            assert!(content.lines().flatten().map(|line| line.seq).eq([1, 3]));
        }
        let mut trail = Trail::default();
        assert_eq!([1, 1, 2, 0].map(|index| trail.insert(&lines[index], 18)), [true, false, true, false]);
    }
}
