//! Policy edits as text, for files other than the manifest.

use super::field::{Reader, Writer};
use super::manifest::{Edit, PolicyEdit};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

#[doc(hidden)]
impl PolicyEdit {
    /// Its bytes in the manifest, in Base64.
    #[must_use]
    pub fn into_text(self) -> String {
        let entry = Edit::Policy(self);
        let mut bytes = vec![0; entry.encoded_bytes()];
        entry.write(&mut Writer::new(&mut bytes));
        STANDARD.encode(bytes)
    }

    #[must_use]
    pub fn from_text(text: &str) -> Option<PolicyEdit> {
        match Edit::read(&mut Reader::new(&STANDARD.decode(text).ok()?)) {
            Ok(Edit::Policy(edit)) => Some(edit),
            _ => None,
        }
    }
}
