//! Validated file names that cannot escape their directory.

use std::ffi::{CStr, CString};
use std::fmt;
use std::sync::Arc;

/// The maximum file name length on Linux, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// One UTF-8 path component of 1 to 255 bytes, without `/` or NUL, and not `.` or `..`.
///
/// Operations resolve names relative to a directory handle and never follow symlinks, so neither a `Name` nor the
/// two-component form from [`Name::of`] can escape that directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<CStr>);

/// An invalid [`Name`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid file name {name:?}: {reason}")]
pub struct NameError {
    /// The rejected name.
    pub name: String,
    /// What is wrong with it.
    pub reason: &'static str,
}

impl Name {
    /// Validates a name.
    ///
    /// # Errors
    /// [`NameError`] if `text` is empty, over 255 bytes, `.` or `..`, or contains `/` or NUL.
    pub fn new(text: &str) -> Result<Name, NameError> {
        let refuse = |reason| NameError { name: text.to_owned(), reason };
        match text {
            "" => return Err(refuse("it is empty")),
            "." | ".." => return Err(refuse("it is a relative directory")),
            _ if text.len() > NAME_BYTES_MAX => return Err(refuse("it is longer than 255 bytes")),
            _ if text.contains('/') => return Err(refuse("it contains a separator")),
            _ => {}
        }
        let text = CString::new(text).map_err(|_| refuse("it contains a zero byte"))?;
        Ok(Name(Arc::from(text)))
    }

    /// Joins `self/file`, to open an existing file without opening its directory. For [`crate::Operation::Open`] and
    /// [`crate::Disk::stat`] only.
    #[must_use]
    pub fn of(&self, file: &Name) -> Name {
        let text = [self.0.to_bytes(), b"/", file.0.to_bytes_with_nul()].concat();
        Name(CStr::from_bytes_with_nul(&text).expect("neither holds a zero byte").into())
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.to_str().unwrap_or_default()
    }

    /// The name as a C string. The pointer stays valid while any clone of this name lives.
    #[must_use]
    pub fn as_c_str(&self) -> &CStr {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_leave_its_directory() {
        for text in ["", ".", "..", "a/b", "/", "a\0b", &"x".repeat(256)] {
            assert!(Name::new(text).is_err(), "{text:?}");
        }
        for text in ["a", "...", "data.0", &"x".repeat(255)] {
            assert_eq!(Name::new(text).expect("a valid name").as_str(), text);
        }
        let [directory, file] = ["a", "data.0"].map(|text| Name::new(text).expect("a valid name"));
        assert_eq!(directory.of(&file).as_str(), "a/data.0");
    }
}
