//! A reversible text form of topic names. Printable UTF-8 is unchanged, a backslash is `\\`, and any other byte is
//! `\xHH`.

use strandline::Topic;

/// Escapes a topic name.
#[must_use]
pub fn show(topic: &Topic) -> String {
    show_bytes(topic.as_bytes())
}

/// Escapes arbitrary bytes.
#[must_use]
pub fn show_bytes(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '\\' => text.push_str("\\\\"),
                letter if letter.is_control() => escape(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes()),
                letter => text.push(letter),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

/// Escapes a name for a metric label. A backslash is `\x5c`, because metric exporters treat `\\` as already
/// escaped, and would merge the series of different names.
#[must_use]
pub fn label(name: &[u8]) -> String {
    show_bytes(name).replace("\\\\", "\\x5c")
}

fn escape(text: &mut String, bytes: &[u8]) {
    bytes.iter().for_each(|byte| text.push_str(&format!("\\x{byte:02x}")));
}

/// Parses an escaped topic name.
///
/// # Errors
/// A message describing the invalid escape or name.
pub fn read(text: &str) -> Result<Topic, String> {
    let bytes = read_bytes(text).map_err(|why| format!("topic {why}"))?;
    Topic::new(bytes).map_err(|error| format!("topic {text:?}: {error}"))
}

/// Reverses [`show_bytes`].
///
/// # Errors
/// A message describing the invalid escape.
pub fn read_bytes(text: &str) -> Result<Vec<u8>, String> {
    let (mut bytes, mut rest) = (Vec::new(), text);
    while let Some((plain, after)) = rest.split_once('\\') {
        bytes.extend_from_slice(plain.as_bytes());
        rest = match (after.strip_prefix('\\'), after.strip_prefix('x')) {
            (Some(rest), _) => {
                bytes.push(b'\\');
                rest
            }
            (_, Some(hex)) if hex.get(..2).is_some_and(|two| two.bytes().all(|byte| byte.is_ascii_hexdigit())) => {
                let (two, rest) = hex.split_at(2);
                bytes.extend(u8::from_str_radix(two, 16));
                rest
            }
            _ => {
                return Err(format!(
                    "{text:?}: a backslash must be followed by a backslash, or by x and two hex digits"
                ));
            }
        };
    }
    bytes.extend_from_slice(rest.as_bytes());
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_topic_reads_back_from_its_text() {
        for name in [&b""[..], b"orders.v1", b"a/b", "é ü".as_bytes(), b"\xff\xfe", b"a\\x41", b"a\nb\0", b"\xc3"] {
            let topic = Topic::new(name).expect("short");
            assert_eq!(read(&show(&topic)), Ok(topic.clone()), "{}", show(&topic));
        }
        assert_eq!(show(&Topic::new("é/\u{7f}\\").expect("short")), "é/\\x7f\\\\");
    }

    #[test]
    fn invalid_escapes_are_rejected() {
        for text in ["\\", "a\\n", "\\x4", "\\xzz", "\\x+1", "\\xé"] {
            assert!(read(text).expect_err(text).contains("two hex digits"), "{text}");
        }
    }
}
