//! Admin protocol encoding. Integers are big-endian; a string is a presence byte, a `u32` length and UTF-8 bytes.

use bytes::Buf;
use strandline::Fields;
use strandline::policy::FieldValue;

/// A malformed admin frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed admin frame or unknown key")]
pub struct BadFrame;

/// A cursor over the unread part of a frame.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl Reader<'_> {
    /// Reads a `u8`.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn u8(&mut self) -> Result<u8, BadFrame> {
        self.0.try_get_u8().map_err(|_| BadFrame)
    }

    /// Reads a `u16`.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn u16(&mut self) -> Result<u16, BadFrame> {
        self.0.try_get_u16().map_err(|_| BadFrame)
    }

    /// Reads a `u32`.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn u32(&mut self) -> Result<u32, BadFrame> {
        self.0.try_get_u32().map_err(|_| BadFrame)
    }

    fn utf8(&mut self) -> Result<String, BadFrame> {
        let length = self.u32()?;
        let bytes = self.0.split_off(..length as usize).ok_or(BadFrame)?;
        String::from_utf8(bytes.to_vec()).map_err(|_| BadFrame)
    }

    /// Reads an optional string.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn optional(&mut self) -> Result<Option<String>, BadFrame> {
        match self.u8()? {
            0 => Ok(None),
            1 => self.utf8().map(Some),
            _ => Err(BadFrame),
        }
    }

    /// Reads a required string.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn text(&mut self) -> Result<String, BadFrame> {
        self.optional()?.ok_or(BadFrame)
    }

    /// Reads policy fields in order, including duplicates.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn fields(&mut self) -> Result<Fields, BadFrame> {
        let mut fields = Fields::new();
        for _ in 0..self.u16()? {
            let name = self.text()?;
            let value = match self.u8()? {
                0 => FieldValue::Off,
                1 => FieldValue::Number(self.0.try_get_u64().map_err(|_| BadFrame)?),
                2 => FieldValue::Text(self.utf8()?),
                _ => return Err(BadFrame),
            };
            fields = fields.with(name, value);
        }
        Ok(fields)
    }

    /// Checks that the whole frame has been read.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn end(&self) -> Result<(), BadFrame> {
        if self.0.is_empty() { Ok(()) } else { Err(BadFrame) }
    }
}

/// A frame under construction.
#[derive(Clone, Debug, Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    /// Writes raw bytes.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Writes an optional string.
    pub fn text(&mut self, text: Option<&str>) {
        self.bytes(&[u8::from(text.is_some())]);
        if let Some(text) = text {
            self.utf8(text);
        }
    }

    fn utf8(&mut self, text: &str) {
        self.bytes(&(text.len() as u32).to_be_bytes());
        self.bytes(text.as_bytes());
    }

    /// Writes a field value.
    pub fn value(&mut self, value: &FieldValue) {
        match value {
            FieldValue::Off => self.bytes(&[0]),
            FieldValue::Number(number) => {
                self.bytes(&[1]);
                self.bytes(&number.to_be_bytes());
            }
            FieldValue::Text(text) | FieldValue::Fraction(text) | FieldValue::Other(text) => {
                self.bytes(&[2]);
                self.utf8(text);
            }
        }
    }

    /// Writes policy fields in order.
    pub fn fields(&mut self, fields: &Fields) {
        self.bytes(&(fields.iter().count() as u16).to_be_bytes());
        for (name, value) in fields.iter() {
            self.text(Some(name));
            self.value(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn fields_are_encoded_as_documented() {
        let fields = Fields::new()
            .with("a", FieldValue::Number(258))
            .with("b", FieldValue::Off)
            .with("c", FieldValue::Text("x".into()));
        let mut writer = Writer::default();
        writer.fields(&fields);
        let number = [&[1, 0, 0, 0, 1, b'a', 1][..], &[0, 0, 0, 0, 0, 0, 1, 2]].concat();
        let expected =
            [&[0, 3][..], &number, &[1, 0, 0, 0, 1, b'b', 0], &[1, 0, 0, 0, 1, b'c', 2, 0, 0, 0, 1, b'x']].concat();
        assert_eq!(writer.0, expected);
        let mut reader = Reader(&expected);
        assert_eq!((reader.fields(), reader.end()), (Ok(fields), Ok(())));
    }

    proptest! {
        #[test]
        fn any_input_round_trips_or_is_rejected(bytes in prop::collection::vec(0..4_u8, 0..60)) {
            let mut reader = Reader(&bytes);
            let fields = reader.fields();
            if let Ok(fields) = fields {
                let mut writer = Writer::default();
                writer.fields(&fields);
                prop_assert_eq!(&writer.0, &bytes[..bytes.len() - reader.0.len()]);
            }
        }
    }
}
