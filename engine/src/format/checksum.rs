//! CRC32C, the checksum of all on-disk structures. It detects accidental corruption, not tampering.

use std::sync::OnceLock;

/// `crc_fast` is faster from this length, and has the higher cost per call.
const LONG_BYTES: usize = 1280;

/// The CRC32C of `bytes`.
#[must_use]
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    if bytes.len() >= LONG_BYTES { checksum_long(bytes) } else { append_short(0, bytes) }
}

// Inlining would compile all of `crc_fast`'s kernels again for each caller.
#[inline(never)]
fn checksum_long(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

#[inline(never)]
fn append_long(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = crc_fast::Digest::new_with_init_state(crc_fast::CrcAlgorithm::Crc32Iscsi, (!crc).into());
    digest.update(bytes);
    digest.finalize() as u32
}

#[inline]
fn append_short(crc: u32, bytes: &[u8]) -> u32 {
    strandline_disk::crc::crc32c_append(crc, bytes).unwrap_or_else(|| crc32c::crc32c_append(crc, bytes))
}

/// An incremental CRC32C.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum(u32);

impl Checksum {
    /// The checksum of empty input.
    #[must_use]
    pub fn new() -> Checksum {
        Checksum(0)
    }

    /// Extends the checksum with `bytes`.
    #[must_use]
    #[inline]
    pub fn with(self, bytes: &[u8]) -> Checksum {
        Checksum(if bytes.len() < LONG_BYTES { append_short(self.0, bytes) } else { append_long(self.0, bytes) })
    }

    /// The checksum value.
    #[must_use]
    pub fn get(self) -> u32 {
        self.0
    }
}

/// The interval between the prefix checksums of [`Sums`], in bytes.
const SUM_EVERY: usize = 8;

/// Ranges up to this length are read again, which costs less than combining two prefix checksums.
const REREAD_BYTES_MAX: usize = 64 << 10;

/// Checksums of ranges of a buffer, each in bounded time, which keeps scans fast when corrupt input claims many
/// overlapping structures. Long ranges are derived from prefix checksums.
#[derive(Clone, Debug)]
pub struct Sums<'bytes> {
    bytes: &'bytes [u8],
    prefixes: OnceLock<Vec<u32>>,
}

impl<'bytes> Sums<'bytes> {
    /// The first long range computes the prefix checksums in one pass, using half as much memory as `bytes`.
    #[must_use]
    pub fn of(bytes: &'bytes [u8]) -> Sums<'bytes> {
        Sums { bytes, prefixes: OnceLock::new() }
    }

    /// The checksum of a range, or `None` if it is out of bounds or `start` is not a multiple of 8.
    #[must_use]
    pub fn part(&self, start: usize, length: usize) -> Option<Checksum> {
        let end = start.checked_add(length).filter(|_| start.is_multiple_of(SUM_EVERY))?;
        let whole = self.bytes.get(..end)?;
        if length <= REREAD_BYTES_MAX {
            return Some(Checksum::new().with(whole.get(start..)?));
        }
        let prefixes = self.prefixes();
        let (before, up_to) = (*prefixes.get(start / SUM_EVERY)?, *prefixes.get(end / SUM_EVERY)?);
        let sum = Checksum(up_to).with(whole.as_chunks::<SUM_EVERY>().1);
        // crc(a + b) is crc(b) xor crc(a) shifted by the length of b.
        Some(Checksum(sum.get() ^ shifted(before, length)))
    }

    fn prefixes(&self) -> &[u32] {
        self.prefixes.get_or_init(|| {
            let mut sum = Checksum::new();
            let empty = std::iter::once(sum.get());
            let longer = self.bytes.as_chunks::<SUM_EVERY>().0.iter().map(|piece| {
                sum = sum.with(piece);
                sum.get()
            });
            empty.chain(longer).collect()
        })
    }
}

/// Multiplies a checksum by x^(8 * `bytes`). `crc32c_combine` gives the same, but builds matrices in every call.
fn shifted(mut sum: u32, mut bytes: usize) -> u32 {
    // The highest bit is x^0, so this is x^8.
    let mut power = 0x0080_0000;
    while bytes > 0 {
        if bytes & 1 == 1 {
            sum = multiply(sum, power);
        }
        power = multiply(power, power);
        bytes >>= 1;
    }
    sum
}

/// Multiplies two polynomials modulo that of CRC32C.
fn multiply(mut one: u32, mut other: u32) -> u32 {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    let mut product = 0;
    while one != 0 {
        if one >> 31 == 1 {
            product ^= other;
        }
        one <<= 1;
        other = if other & 1 == 1 { (other >> 1) ^ POLYNOMIAL } else { other >> 1 };
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_shift_agrees_with_the_library(sum: u32, bytes in 0..1_usize << 32) {
            assert_eq!(shifted(sum, bytes), crc32c::crc32c_combine(sum, 0, bytes));
        }
    }

    #[test]
    fn the_checksum_of_any_range_is_correct() {
        let bytes: Vec<u8> = (0..=255).chain(0..77).collect();
        let sums = Sums::of(&bytes);
        for start in (0..=bytes.len()).step_by(8) {
            for length in 0..=bytes.len() - start {
                let sum = sums.part(start, length).map(Checksum::get);
                assert_eq!(sum, Some(crc32c(&bytes[start..start + length])), "{start}, {length}");
            }
            assert_eq!(sums.part(start, bytes.len() - start + 1), None);
        }
        assert_eq!((sums.part(3, 1), sums.part(8, usize::MAX)), (None, None));
    }

    #[test]
    fn only_long_ranges_use_prefix_checksums() {
        let bytes: Vec<u8> = (0..=250).cycle().take(REREAD_BYTES_MAX + 61).collect();
        let sums = Sums::of(&bytes);
        for length in REREAD_BYTES_MAX - 9..=bytes.len() {
            for start in (0..=bytes.len() - length).step_by(8) {
                let sum = sums.part(start, length).map(Checksum::get);
                assert_eq!(sum, Some(crc32c(&bytes[start..start + length])), "{start}, {length}");
            }
            assert_eq!(sums.prefixes.get().is_some(), length > REREAD_BYTES_MAX, "{length}");
        }
        assert_eq!(sums.part(8, bytes.len() - 7), None);
    }

    #[test]
    fn it_is_castagnoli() {
        // The check value of CRC-32C, and the vector of 32 zeros from RFC 3720, appendix B.4.
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa);
        assert_eq!(crc32c(b""), 0);
    }

    #[test]
    fn pieces_sum_up_to_the_whole_wherever_they_are_cut() {
        let bytes: Vec<u8> = (0..=250).cycle().take(3 * LONG_BYTES).collect();
        for cut in 0..=bytes.len() {
            let (head, tail) = bytes.split_at(cut);
            assert_eq!(Checksum::new().with(head).with(tail).get(), crc32c::crc32c(&bytes), "cut at {cut}");
        }
    }
}
