//! CRC32C of short inputs with the CPU's instruction. Libraries spend more on setup than such an input takes.

#[cfg(target_arch = "x86_64")]
const LANE_BYTES: usize = 160;

/// Extends `crc` with `bytes`. `None` if the CPU lacks the instruction.
#[inline]
#[must_use]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> Option<u32> {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") {
        // SAFETY: the CPU has the features that each function is compiled for.
        return Some(unsafe {
            if bytes.len() >= 3 * LANE_BYTES && is_x86_feature_detected!("pclmulqdq") {
                with_lanes(crc, bytes)
            } else {
                with_sse42(crc, bytes)
            }
        });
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

/// The instruction has a latency of three cycles, so three lanes run side by side and are then combined.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2,pclmulqdq")]
fn with_lanes(mut crc: u32, bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_clmulepi64_si128, _mm_crc32_u64, _mm_cvtsi64_si128, _mm_cvtsi128_si64};
    const WORDS: usize = LANE_BYTES / 8;
    let multiply = |sum: u64, factor: u32| {
        let [sum, factor] = [sum as i64, factor.into()].map(|value| _mm_cvtsi64_si128(value));
        _mm_cvtsi128_si64(_mm_clmulepi64_si128::<0>(sum, factor)) as u64
    };
    let (blocks, rest) = bytes.as_chunks::<{ 3 * LANE_BYTES }>();
    for block in blocks {
        let (words, mut sums) = (block.as_chunks().0, [u64::from(!crc), 0, 0]);
        for word in 0..WORDS {
            for (lane, sum) in sums.iter_mut().enumerate() {
                *sum = _mm_crc32_u64(*sum, u64::from_le_bytes(words[lane * WORDS + word]));
            }
        }
        let shifted = multiply(sums[0], const { shift_factor(2 * LANE_BYTES) })
            ^ multiply(sums[1], const { shift_factor(LANE_BYTES) });
        crc = !((_mm_crc32_u64(0, shifted) ^ sums[2]) as u32);
    }
    with_sse42(crc, rest)
}

/// The factor that moves a sum past `bytes` bytes: x^(8 bytes - 33) modulo the polynomial, bit-reflected. The
/// multiplication and the instruction that reduces it supply the other 33 bits.
#[cfg(target_arch = "x86_64")]
const fn shift_factor(bytes: usize) -> u32 {
    let (mut factor, mut bits) = (1_u32 << 31, 8 * bytes - 33);
    while bits > 0 {
        (factor, bits) = ((factor >> 1) ^ ((factor & 1) * 0x82f6_3b78), bits - 1);
    }
    factor
}
