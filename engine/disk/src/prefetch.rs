//! CPU cache hints.

const LINE_BYTES: usize = 64;

/// Starts loading the cache lines of `*address`, which need not be valid. Does nothing except on x86-64.
#[inline]
pub fn prefetch<T>(address: *const T) {
    for offset in (0..size_of::<T>()).step_by(LINE_BYTES) {
        load_line(address.cast::<i8>().wrapping_add(offset));
    }
}

/// Like [`prefetch`], for `bytes` bytes.
#[inline]
pub fn prefetch_bytes(address: *const u8, bytes: usize) {
    for offset in (0..bytes + LINE_BYTES / 2).step_by(LINE_BYTES) {
        load_line(address.cast::<i8>().wrapping_add(offset));
    }
}

/// Like [`prefetch_bytes`], and takes the lines away from other cores.
#[inline]
pub fn prefetch_for_write<T>(address: *const T, bytes: usize) {
    for offset in (0..address.addr() % LINE_BYTES + bytes).step_by(LINE_BYTES) {
        let line = address.cast::<i8>().wrapping_add(offset);
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        // SAFETY: it never faults or changes memory, and CPUs without it ignore it.
        unsafe {
            std::arch::asm!("prefetchw [{}]", in(reg) line, options(nostack, preserves_flags, readonly));
        }
        #[cfg(not(all(target_arch = "x86_64", not(miri))))]
        load_line(line);
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn load_line(address: *const i8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 CPU has SSE, and a prefetch never faults or changes memory.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(address) }
}

#[cfg(not(target_arch = "x86_64"))]
fn load_line(_: *const i8) {}
