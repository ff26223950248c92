//! SASL/PLAIN users. Passwords are held as hashes and compared in constant time.

use sha2::{Digest, Sha256};
use std::fmt;
use subtle::{Choice, ConstantTimeEq};

/// The number of users is limited because each login is compared with all of them.
const USERS_MAX: usize = 1_000;

/// The minimum password length, since passwords can be guessed over the network.
const PASSWORD_BYTES_MIN: usize = 12;

/// An invalid users file. Messages never include passwords.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsersError {
    /// A line is malformed.
    #[error(
        "line {line}: expected NAME PASSWORD, separated by a space or tab, with a name of letters, digits or any of ._-@+ and a password of at least {PASSWORD_BYTES_MIN} bytes"
    )]
    Line {
        /// Line number, starting at 1.
        line: usize,
    },
    /// A user is listed twice.
    #[error("line {line}: duplicate user {name:?}")]
    Twice {
        /// Line number, starting at 1.
        line: usize,
        /// User name.
        name: String,
    },
    /// The file is not UTF-8.
    #[error("the users file is not valid UTF-8")]
    NoText,
    /// The file lists no users, or more than 1,000.
    #[error("found {count} users; expected 1 to {USERS_MAX}")]
    Count {
        /// Number of users found.
        count: usize,
    },
}

struct User {
    name: String,
    /// The password as written, and without surrounding white space.
    hashes: [[u8; 32]; 2],
}

/// The users allowed to connect.
pub struct Users(Vec<User>);

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|user| &user.name)).finish()
    }
}

impl Users {
    /// Parses `NAME PASSWORD` lines, skipping blank lines and those that start with `#`. The password is the rest of
    /// the line; a warning is logged if part of it looks like a comment, a separator or quotes.
    ///
    /// # Errors
    /// [`UsersError`].
    pub fn parse(bytes: &[u8]) -> Result<Users, UsersError> {
        let text = strandline_ops::startup::decode_text(bytes).ok_or(UsersError::NoText)?;
        let mut users = Vec::<User>::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim_start)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let is_name = |name: &str| name.chars().all(|letter| letter.is_alphanumeric() || "._-@+".contains(letter));
            let read =
                line.split_once([' ', '\t']).filter(|(name, word)| is_name(name) && word.len() >= PASSWORD_BYTES_MIN);
            let (name, password) = read.ok_or(UsersError::Line { line: number })?;
            if users.iter().any(|other| other.name == name) {
                return Err(UsersError::Twice { line: number, name: name.to_owned() });
            }
            if let Some(part) = ambiguous_part(password.trim()) {
                tracing::warn!(
                    "users file, line {number}: the password of {name} includes {part}; if that is not meant, remove it"
                );
            }
            let trimmed =
                Some(password.trim()).filter(|trimmed| trimmed.len() >= PASSWORD_BYTES_MIN).unwrap_or_else(|| {
                    tracing::warn!(line = number, "the white space around this short password counts as part of it");
                    password
                });
            users
                .push(User { name: name.to_owned(), hashes: [password, trimmed].map(|word| hash_of(word.as_bytes())) });
        }
        if users.is_empty() || users.len() > USERS_MAX {
            return Err(UsersError::Count { count: users.len() });
        }
        Ok(Users(users))
    }

    /// Authenticates a SASL/PLAIN message (`authzid NUL name NUL password`) and returns the user name. The `authzid`
    /// must be empty or equal to the name. Every user is compared, in constant time.
    #[must_use]
    pub fn known_by(&self, plain: &[u8]) -> Option<&str> {
        let mut parts = plain.splitn(3, |byte| *byte == 0);
        let (authzid, name, password) = (parts.next()?, parts.next()?, parts.next()?);
        if !authzid.is_empty() && authzid != name {
            return None;
        }
        let (hash, mut found) = (hash_of(password), None);
        for user in &self.0 {
            let is_user: Choice = user.name.as_bytes().ct_eq(name);
            if bool::from(is_user & (user.hashes[0].ct_eq(&hash) | user.hashes[1].ct_eq(&hash))) {
                found = Some(user.name.as_str());
            }
        }
        found
    }
}

/// A part of a password that its author may have meant as syntax.
fn ambiguous_part(password: &str) -> Option<&'static str> {
    let is_quoted = ['"', '\''].iter().any(|quote| password.starts_with(*quote) && password.ends_with(*quote));
    if password.starts_with(['=', ':']) {
        Some("its leading '=' or ':'")
    } else if password.split_whitespace().any(|word| word.starts_with('#')) {
        Some("the '#' and all that follows it")
    } else {
        is_quoted.then_some("the quotes around it")
    }
}

fn hash_of(password: &[u8]) -> [u8; 32] {
    Sha256::digest(password).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_known_by_name_and_password_together() {
        let users =
            Users::parse(b"# of the harbour\n\nann high tide at noon\nbo-2 low-tide-at-six\n").expect("two users");
        assert_eq!(users.known_by(b"\0ann\0high tide at noon"), Some("ann"));
        assert_eq!(users.known_by(b"bo-2\0bo-2\0low-tide-at-six"), Some("bo-2"));
        let wrong: [&[u8]; 8] = [
            b"\0ann\0low-tide-at-six",
            b"\0ann\0high tide at noo",
            b"\0ann\0high tide at noon\0",
            b"\0ann\0",
            b"bo-2\0ann\0high tide at noon",
            b"\0\0",
            b"ann",
            b"",
        ];
        for plain in wrong {
            assert_eq!(users.known_by(plain), None, "{}", plain.escape_ascii());
        }
        assert_eq!(format!("{users:?}"), r#"["ann", "bo-2"]"#);
    }

    #[test]
    fn a_file_is_read_as_editors_save_it() {
        let text = "\u{feff}  # team\r\nalice@example.com\thigh tide at noon\r\n  zoë+ops \t low-tide-at-six\r\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            let users = Users::parse(&bytes).expect("two users");
            for plain in ["\0alice@example.com\0high tide at noon", "\0zoë+ops\0low-tide-at-six"] {
                assert!(users.known_by(plain.as_bytes()).is_some(), "{plain:?}");
            }
        }
    }

    #[test]
    fn a_line_that_is_wrong_is_named_and_no_password_is_repeated() {
        for (text, expected) in [
            ("ann high tide at noon\nann", "line 2"),
            ("ann short", "line 1"),
            ("a:b high tide at noon", "line 1"),
            ("ann high tide at noon\nann high tide at noon", "line 2: duplicate user \"ann\""),
            ("# nobody", "0 users"),
        ] {
            let message = Users::parse(text.as_bytes()).expect_err(text).to_string();
            assert!(message.contains(expected) && !message.contains("tide") && !message.contains("short"), "{message}");
        }
        assert_eq!(Users::parse(&[0xff]).expect_err("no text"), UsersError::NoText);
    }
}
