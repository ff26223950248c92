//! Returns freed heap memory to the system.

/// Call it after freeing many small allocations, which glibc would keep. Other threads may wait for the allocator
/// meanwhile. It does nothing with another allocator.
pub fn trim() {
    #[cfg(all(target_env = "gnu", not(miri)))]
    // SAFETY: it touches only free memory, under the allocator's locks.
    unsafe {
        libc::malloc_trim(0);
    }
}
