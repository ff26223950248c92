//! Master keys in a text file.

use super::cipher::random;
use super::{KeyError, KeyId, KeyProvider, MasterKey};
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

const FILE_BYTES_MAX: u64 = 1 << 20;
/// A generated line: the key, a comment with its ID, and a line feed.
const LINE_BYTES: usize = 64 + 3 + 16 + 1;
/// A run of this many hexadecimal digits would reveal most of a key, so it is redacted.
const SECRET_DIGITS_MIN: usize = 48;

/// A file with one master key per line, as 64 hexadecimal digits. The first is current. `#` starts a comment.
///
/// It must not be accessible to other users, or writable by its group.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyFile(PathBuf);

impl std::fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("KeyFile").field(&redact_keys(&self.0.to_string_lossy())).finish()
    }
}

/// Hides what looks like a key that was pasted in place of a path.
#[must_use]
pub fn redact_keys(text: &str) -> String {
    let runs = text.split(|letter: char| !letter.is_ascii_hexdigit()).filter(|run| run.len() >= SECRET_DIGITS_MIN);
    runs.fold(text.to_owned(), |text, run| text.replace(run, "<hidden: this looks like a key, not a path>"))
}

impl KeyFile {
    /// Names the file, without reading it.
    pub fn new(path: impl Into<PathBuf>) -> KeyFile {
        KeyFile(path.into())
    }

    /// Durably creates the file with a new key.
    ///
    /// # Errors
    /// The file exists or cannot be written.
    pub fn generate(&self) -> Result<KeyId, KeyError> {
        replace(&self.0, "", None).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => self.error("it exists already, and was left alone"),
            _ => self.error(error),
        })
    }

    /// Atomically puts a new key before the present ones.
    ///
    /// # Errors
    /// The file is invalid or cannot be replaced.
    pub fn add_key(&self) -> Result<KeyId, KeyError> {
        let add = || {
            let path = fs::canonicalize(&self.0)?;
            // Otherwise one of two rotations could lose a key that the other has put to use.
            let directory = File::open(path.parent().unwrap_or(&path))?;
            directory.lock()?;
            let (text, metadata) = read(&path)?;
            if (text.len() + LINE_BYTES) as u64 > FILE_BYTES_MAX {
                return Err(io::Error::other("another key would take it past 1 MiB: remove keys that no backup needs"));
            }
            parse(&text).and_then(|_| replace(&path, &text, Some(&metadata)))
        };
        add().map_err(|error| self.error(error))
    }

    fn error(&self, why: impl std::fmt::Display) -> KeyError {
        KeyError::new(format!("key file {}: {why}", redact_keys(&self.0.to_string_lossy())))
    }
}

impl KeyProvider for KeyFile {
    fn master_keys(&self) -> Result<Vec<MasterKey>, KeyError> {
        read(&self.0).and_then(|(text, _)| parse(&text)).map_err(|error| self.error(error))
    }

    fn may_be_polled(&self) -> bool {
        true
    }
}

fn read(path: &Path) -> io::Result<(Zeroizing<String>, Metadata)> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("it is not a regular file of at most 1 MiB"));
    }
    if metadata.mode() & 0o027 != 0 {
        return Err(io::Error::other(format!(
            "other users have access to it (mode {:o}): run `chmod 600` on it",
            metadata.mode() & 0o777
        )));
    }
    let mut bytes = Zeroizing::new(Vec::with_capacity(metadata.len() as usize + 1));
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = crate::text::decode(&bytes).ok_or_else(|| io::Error::other("it is not UTF-8 or UTF-16 text"))?;
    Ok((Zeroizing::new(text), metadata))
}

/// The keys in a file's text.
///
/// # Errors
/// A line is invalid, or there is no key.
pub fn parse(text: &str) -> io::Result<Vec<MasterKey>> {
    let key = |line: &str| {
        let mut key = MasterKey::new([0; _]);
        let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
        for (byte, [high, low]) in key.0.iter_mut().zip(line.as_bytes().as_chunks().0) {
            *byte = digit(*high)? << 4 | digit(*low)?;
        }
        (line.len() == 2 * key.0.len()).then_some(key)
    };
    let lines = (1..).zip(text.lines().map(|line| line.split('#').next().unwrap_or_default().trim()));
    let keys = lines.filter(|(_, line)| !line.is_empty()).map(|(number, line): (u32, _)| {
        key(line).ok_or_else(|| io::Error::other(format!("line {number} is not a key of 64 hexadecimal digits")))
    });
    let keys = keys.collect::<io::Result<Vec<_>>>()?;
    if keys.is_empty() {
        Err(io::Error::other(
            "it holds no key: restore it from a backup, or for a new store remove it and run `strandline key generate`",
        ))
    } else {
        Ok(keys)
    }
}

/// Writes a new key and `rest`. Without `previous`, the file must not exist.
fn replace(path: &Path, rest: &str, previous: Option<&Metadata>) -> io::Result<KeyId> {
    let (key, temporary) =
        (MasterKey::new(random()), path.with_added_extension(format!("{:08x}", u32::from_le_bytes(random()))));
    let write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        key.0.iter().try_for_each(|byte| write!(file, "{byte:02x}"))?;
        write!(file, " # {}\n{rest}", key.id())?;
        if let Some(previous) = previous {
            fchown(&file, Some(previous.uid()), Some(previous.gid()))?;
            file.set_permissions(previous.permissions())?;
        }
        file.sync_all()?;
        if previous.is_some() { fs::rename(&temporary, path) } else { fs::hard_link(&temporary, path) }
    };
    let written = write();
    let _absent = fs::remove_file(&temporary);
    written?;
    File::open(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))?.sync_all()?;
    Ok(key.id())
}
