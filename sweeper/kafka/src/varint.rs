//! Zigzag-encoded varints.

/// Decodes a varint from the front of `bytes`, and advances past it.
pub(super) fn take(bytes: &mut &[u8]) -> Option<i64> {
    let mut number = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((number >> 1) as i64 ^ -((number & 1) as i64));
        }
    }
    None
}

/// Appends a varint to `bytes`.
pub(super) fn put(bytes: &mut Vec<u8>, number: i64) {
    let mut left = ((number << 1) ^ (number >> 63)) as u64;
    while left >= 0x80 {
        bytes.push(left as u8 | 0x80);
        left >>= 7;
    }
    bytes.push(left as u8);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_number_reads_back(number in any::<i64>(), small in -70_i64..70) {
            for number in [number, small, i64::MIN, i64::MAX] {
                let mut bytes = Vec::new();
                put(&mut bytes, number);
                let mut rest = &bytes[..];
                prop_assert_eq!(take(&mut rest), Some(number));
                prop_assert!(rest.is_empty());
                prop_assert_eq!(take(&mut &bytes[..bytes.len() - 1]), None);
            }
        }
    }

    #[test]
    fn an_unterminated_varint_is_rejected() {
        assert_eq!(take(&mut &[0x80; 20][..]), None);
    }
}
