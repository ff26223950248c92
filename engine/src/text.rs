//! Decodes files that people edit.

use zeroize::Zeroizing;

/// Decodes a file as editors save it: UTF-8 with or without a byte order mark, or UTF-16 with one. All line ends become
/// line feeds. The intermediate copies are erased, since the text may hold keys.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let text = Zeroizing::new(text.into_owned());
    let text = Zeroizing::new(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"));
    (!is_malformed).then(|| text.replace('\r', "\n"))
}
