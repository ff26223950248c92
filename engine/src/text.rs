//! Decodes files that people edit.

use zeroize::Zeroizing;

/// Decodes a file as editors save it: UTF-8 with or without a byte order mark, or UTF-16 with one. All line ends become
/// line feeds. It leaves no other copy in memory, since the text may hold keys.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<String> {
    let mut text = Zeroizing::new(String::with_capacity(2 * bytes.len()));
    let mut previous = None;
    let mut push = |letter: char| match (previous.replace(letter), letter) {
        (None | Some('\u{feff}'), '\u{feff}') | (Some('\r'), '\n') => {}
        (_, '\r') => text.push('\n'),
        _ => text.push(letter),
    };
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] = bytes {
        let unit = if bytes.starts_with(&[0xff]) { u16::from_le_bytes } else { u16::from_be_bytes };
        let (units, []) = bytes.as_chunks() else { return None };
        char::decode_utf16(units.iter().copied().map(unit)).try_for_each(|letter| letter.map(&mut push)).ok()?;
    } else {
        std::str::from_utf8(bytes).ok()?.chars().for_each(push);
    }
    Some(std::mem::take(&mut *text))
}
