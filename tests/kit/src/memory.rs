//! Allocator support: measuring a call's largest allocation, and tuning for simulations.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// Keeps freed memory in the process. Simulations copy whole disks, and would spend much of their time in page faults.
pub fn keep_freed_memory() {
    #[cfg(target_env = "gnu")]
    for (option, bytes) in
        [(libc::M_TRIM_THRESHOLD, 1 << 30), (libc::M_MMAP_THRESHOLD, 32 << 20), (libc::M_TOP_PAD, 16 << 20)]
    {
        // SAFETY: `mallopt` takes no pointers and locks the allocator itself.
        unsafe { libc::mallopt(option, bytes) };
    }
}

/// Wraps [`System`] and records each thread's largest allocation.
pub struct Counting;

thread_local! {
    static LARGEST: Cell<usize> = const { Cell::new(0) };
}

fn note(bytes: usize) {
    // The counter is unavailable, and not needed, during thread teardown.
    let _ = LARGEST.try_with(|largest| largest.set(largest.get().max(bytes)));
}

// SAFETY: every call is forwarded unchanged to `System`, and recording does not allocate.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note(layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note(layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        note(size);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// The largest allocation, in bytes, that this thread makes during `call`.
pub fn largest_request(call: impl FnOnce()) -> usize {
    LARGEST.set(0);
    call();
    LARGEST.get()
}

/// The bytes that this process has allocated and not freed.
#[cfg(target_env = "gnu")]
#[must_use]
pub fn heap_bytes() -> usize {
    // SAFETY: it only reads the allocator's statistics.
    let info = unsafe { libc::mallinfo2() };
    info.uordblks + info.hblkhd
}
