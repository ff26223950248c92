//! Bearer tokens and their roles. Only hashes are stored, so neither the token file nor process memory reveals a token.

use super::budget::{Budget, TokenBucket};
use crate::request::Role;
use antidote::{Mutex, RwLock};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rustix::rand::{GetRandomFlags, getrandom};
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;

/// Random bytes per token. This is too many to guess, so a single fast hash is enough.
const TOKEN_BYTES: usize = 32;

/// The token limit. Each request is compared with every token.
const TOKENS_MAX: usize = 1_000;

/// A newly generated bearer token.
pub struct Token(String);

impl Token {
    /// Generates a random token.
    ///
    /// # Errors
    /// `getrandom` failed.
    pub fn random() -> std::io::Result<Token> {
        let mut bytes = [0; TOKEN_BYTES];
        let (mut filled, length) = (0, bytes.len());
        while filled < length {
            filled += getrandom(&mut bytes[filled..], GetRandomFlags::empty())?;
        }
        Ok(Token(BASE64_URL_SAFE_NO_PAD.encode(bytes)))
    }

    /// Returns the secret. Do not log or store it.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns the `NAME ROLE HASH` line for the token file.
    #[must_use]
    pub fn line(&self, name: &str, role: Role) -> String {
        let hash = hash_of(&self.0).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        format!("{name} {} {hash}", role_name(role))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The identity behind a token.
#[derive(Clone, Debug)]
pub struct Holder {
    /// Name recorded in the audit log.
    pub name: String,
    /// Permission level.
    pub role: Role,
    hash: [u8; 32],
    bucket: Arc<Mutex<TokenBucket>>,
}

impl Holder {
    /// Counts one request against the token's rate limit.
    ///
    /// # Errors
    /// The limit is exceeded; the error is the time until the next request is allowed.
    pub fn charge(&self, now: Instant) -> Result<(), Duration> {
        self.bucket.lock().take(now)
    }
}

/// An invalid token file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// A line is malformed.
    #[error(
        "line {line} of the token file is invalid ({words} words): expected a name, `reader` or `administrator`, and the token's SHA-256 as 64 hex digits"
    )]
    Line {
        /// Line number, starting at 1.
        line: usize,
        /// Number of words on the line.
        words: usize,
    },
    /// Two tokens share a name, which would make the audit log ambiguous.
    #[error("line {line} of the token file repeats the name {name:?}: names must be unique")]
    Twice {
        /// Line number, starting at 1.
        line: usize,
        /// The duplicate name.
        name: String,
    },
    /// The file has more than 1,000 tokens.
    #[error("{count} tokens exceed the limit of {TOKENS_MAX}: remove unused tokens")]
    TooMany {
        /// Number of tokens.
        count: usize,
    },
}

/// The set of accepted tokens, stored as hashes.
#[derive(Clone, Debug, Default)]
pub struct Access(Vec<Holder>);

impl Access {
    /// Parses `NAME ROLE HASH` lines, skipping blank lines and `#` comments.
    ///
    /// # Errors
    /// See [`AccessError`].
    pub fn parse(text: &str, budget: Budget) -> Result<Access, AccessError> {
        let mut holders = Vec::<Holder>::new();
        for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            let (number, line) = (number + 1, line.trim());
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let words: Vec<&str> = line.split_whitespace().collect();
            let words = if words.get(3).is_some_and(|word| word.starts_with('#')) { &words[..3] } else { &words };
            let holder = match *words {
                [name, role, hash] => parse_role(role).zip(from_hex(hash)).map(|(role, hash)| {
                    let bucket = Arc::new(Mutex::new(TokenBucket::full(budget)));
                    Holder { name: name.to_owned(), role, hash, bucket }
                }),
                _ => None,
            };
            // The error must not quote the line, which may contain a plaintext token by mistake.
            let holder = holder.ok_or(AccessError::Line { line: number, words: words.len() })?;
            if holders.iter().any(|other| other.name == holder.name) {
                return Err(AccessError::Twice { line: number, name: holder.name });
            }
            holders.push(holder);
        }
        if holders.len() > TOKENS_MAX {
            return Err(AccessError::TooMany { count: holders.len() });
        }
        Ok(Access(holders))
    }

    /// Looks up a token, comparing it with every hash in constant time.
    #[must_use]
    pub fn holder_of(&self, token: &str) -> Option<&Holder> {
        let hash = hash_of(token);
        let mut found = None;
        for holder in &self.0 {
            if bool::from(holder.hash.ct_eq(&hash)) {
                found = Some(holder);
            }
        }
        found
    }
}

/// The currently accepted tokens.
#[derive(Debug)]
pub(super) struct Tokens(RwLock<Access>);

impl Tokens {
    pub(super) fn new(access: Access) -> Tokens {
        Tokens(RwLock::new(access))
    }

    /// Replaces the tokens. A token that stays keeps its rate limit state.
    pub(super) fn replace(&self, mut access: Access) {
        let mut current = self.0.write();
        for holder in &mut access.0 {
            if let Some(before) = current.0.iter().find(|before| before.hash == holder.hash) {
                holder.bucket = before.bucket.clone();
            }
        }
        *current = access;
    }

    pub(super) fn holder_of(&self, token: &str) -> Option<Holder> {
        self.0.read().holder_of(token).cloned()
    }
}

fn hash_of(token: &str) -> [u8; 32] {
    Sha256::digest(token.as_bytes()).into()
}

fn from_hex(text: &str) -> Option<[u8; 32]> {
    let mut hash = [0; 32];
    if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    for (byte, at) in hash.iter_mut().zip((0..64).step_by(2)) {
        *byte = u8::from_str_radix(&text[at..at + 2], 16).ok()?;
    }
    Some(hash)
}

fn parse_role(word: &str) -> Option<Role> {
    match word.to_ascii_lowercase().as_str() {
        "reader" => Some(Role::Reader),
        "administrator" | "admin" => Some(Role::Administrator),
        _ => None,
    }
}

/// The name of a role in token files and error messages.
pub(super) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Reader => "reader",
        Role::Administrator => "administrator",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_token_matches_its_hash() {
        let (one, other) = (Token::random().expect("random bytes"), Token::random().expect("random bytes"));
        let text = format!(
            "# of the night shift\n\n{}\n{}\n",
            one.line("ann", Role::Reader),
            other.line("bo", Role::Administrator)
        );
        assert!(!text.contains(one.reveal()) && !format!("{one:?}").contains(one.reveal()));
        let access = Access::parse(&text, Budget::default()).expect("two tokens");
        let found = access.holder_of(other.reveal()).expect("bo's");
        assert_eq!((found.name.as_str(), found.role), ("bo", Role::Administrator));
        let cut = &one.reveal()[1..];
        for wrong in ["", cut, "ann", &text[text.len() - 65..text.len() - 1]] {
            assert!(access.holder_of(wrong).is_none(), "{wrong}");
        }
    }

    #[test]
    fn a_line_may_have_tabs_capitals_and_a_comment() {
        let token = Token::random().expect("random bytes");
        let hash = token.line("ann", Role::Reader).split_off(11).to_uppercase();
        let access = Access::parse(&format!("\u{feff}  ann@example.com\tAdmin\t{hash}  # on call"), Budget::default());
        let holder =
            access.expect("a token").holder_of(token.reveal()).map(|holder| (holder.name.clone(), holder.role));
        assert_eq!(holder, Some(("ann@example.com".to_owned(), Role::Administrator)));
    }

    #[test]
    fn an_invalid_line_is_reported_without_its_secret() {
        let token = Token::random().expect("random bytes");
        let line = token.line("ann", Role::Reader);
        for (text, expected) in [
            (format!("ann reader {}", token.reveal()), "line 1"),
            (format!("\nann root {}", &line[11..]), "line 2"),
            ("ann reader".to_owned(), "2 words"),
            (format!("{line}\n{line}"), "repeats the name"),
        ] {
            let refused = Access::parse(&text, Budget::default()).expect_err(&text).to_string();
            assert!(refused.contains(expected) && !refused.contains(token.reveal()), "{refused}");
        }
    }
}
