//! Counts the heap memory of each simulated process.

use super::Process;
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub(crate) const PROCESSES_MAX: usize = 1 << 16;

static OWNER: AtomicUsize = AtomicUsize::new(0);
static BYTES: [AtomicUsize; PROCESSES_MAX] = [const { AtomicUsize::new(0) }; PROCESSES_MAX];

/// Charges further allocations to a process, and returns the previous one.
pub(crate) fn charge(process: Process) -> Process {
    let previous = OWNER.load(Relaxed);
    OWNER.store(process.0, Relaxed);
    Process(previous)
}

pub(crate) fn bytes(process: Process) -> usize {
    BYTES[process.0].load(Relaxed)
}

/// Stores the owner in two bytes behind each allocation.
struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn with_tag(layout: Layout) -> Layout {
    Layout::from_size_align(layout.size() + 2, layout.align()).expect("no allocation is that large")
}

/// `block` must be null, or allocated with the tag.
unsafe fn tag(block: *mut u8, size: usize) -> *mut u8 {
    if !block.is_null() {
        let owner = OWNER.load(Relaxed);
        BYTES[owner].store(bytes(Process(owner)) + size, Relaxed);
        // SAFETY: the tag lies within the block.
        unsafe { block.add(size).cast::<u16>().write_unaligned(owner as u16) };
    }
    block
}

// SAFETY: each call goes to the system allocator, with the same larger layout.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the layout is not empty.
        unsafe { tag(System.alloc(with_tag(layout)), layout.size()) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the layout is not empty.
        unsafe { tag(System.alloc_zeroed(with_tag(layout)), layout.size()) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block comes from one of the calls above.
        unsafe {
            let owner = usize::from(block.add(layout.size()).cast::<u16>().read_unaligned());
            BYTES[owner].store(bytes(Process(owner)) - layout.size(), Relaxed);
            System.dealloc(block, with_tag(layout));
        }
    }
}

/// Turns address randomization off for the programs that this one executes, unless a sandbox forbids that.
pub(crate) fn disable_aslr() {
    // SAFETY: the call takes no pointer.
    unsafe { libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong) };
}
