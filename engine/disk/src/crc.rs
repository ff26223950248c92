//! CRC32C of short inputs with the CPU's instruction. Libraries spend more on setup than such an input takes.

/// Extends `crc` with `bytes`. `None` if the CPU lacks the instruction.
#[inline]
#[must_use]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> Option<u32> {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") {
        // SAFETY: the CPU has the feature that the function is compiled for.
        return Some(unsafe { with_sse42(crc, bytes) });
    }
    let _ = (crc, bytes);
    None
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn with_sse42(crc: u32, bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u64};
    let (words, rest) = bytes.as_chunks();
    let crc = words.iter().fold(u64::from(!crc), |crc, word| _mm_crc32_u64(crc, u64::from_le_bytes(*word)));
    !rest.iter().fold(crc as u32, |crc, byte| _mm_crc32_u8(crc, *byte))
}
