//! Reads small files, such as settings and tokens.

use std::io::{self, Read};
use std::path::Path;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads a text file of at most 1 MiB; see [`decode_text`].
///
/// # Errors
/// It is unreadable, too large or not text.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(&read_small(path)?).ok_or_else(|| io::Error::other("it is not text: save it as UTF-8"))
}

/// Reads a file of at most 1 MiB. The limit applies to what is read, since devices and pipes have no size.
///
/// # Errors
/// It is unreadable or too large.
pub fn read_small(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("its size exceeds the limit of {FILE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

/// Decodes a file as editors save it: UTF-8 with or without a byte order mark, or UTF-16 with one. All line ends become
/// line feeds.
#[must_use]
pub fn decode_text(bytes: &[u8]) -> Option<String> {
    strandline::text::decode(bytes)
}
