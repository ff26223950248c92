//! Gives each simulated thread its own thread-local variables.
//!
//! On x86-64 they lie just below the address in `fs`, and glibc's control block lies above it. A thread gets a copy of
//! that area in which the program's variables are reset. glibc's keep their values, so it sees a single thread.

use std::alloc::Layout;
use std::arch::asm;
use std::ffi::{c_int, c_void};
use std::sync::LazyLock;

/// The part of the control block that is copied, and an upper bound of its size.
const HEADER_BYTES: usize = 1_024;
const CONTROL_BYTES: usize = 3_072;
const ALIGNMENT: usize = 128;

/// Addresses in the real thread's area.
#[derive(Default)]
struct Template {
    pointer: usize,
    lowest: usize,
    /// The program's own variables, and their initial bytes.
    program: usize,
    image: Vec<u8>,
}

static TEMPLATE: LazyLock<Template> = LazyLock::new(|| {
    let mut template = Template { lowest: usize::MAX, ..Template::default() };
    // SAFETY: the control block starts with its own address, and `inspect` expects a template.
    unsafe {
        asm!("mov {}, fs:0", out(reg) template.pointer);
        libc::dl_iterate_phdr(Some(inspect), (&raw mut template).cast());
    }
    template
});

/// Called for the program first, and then for each library.
unsafe extern "C" fn inspect(module: *mut libc::dl_phdr_info, _size: usize, template: *mut c_void) -> c_int {
    // SAFETY: the loader describes mapped memory.
    unsafe {
        let module = &*module;
        let template = &mut *template.cast::<Template>();
        for header in std::slice::from_raw_parts(module.dlpi_phdr, module.dlpi_phnum.into()) {
            if header.p_type != libc::PT_TLS || module.dlpi_tls_data.is_null() {
                continue;
            }
            template.lowest = template.lowest.min(module.dlpi_tls_data as usize);
            if template.program == 0 {
                let image = (module.dlpi_addr + header.p_vaddr) as *const u8;
                template.program = module.dlpi_tls_data as usize;
                template.image = std::slice::from_raw_parts(image, header.p_filesz as usize).to_vec();
                template.image.resize(header.p_memsz as usize, 0);
            }
        }
    }
    0
}

/// Whether the processor and the kernel let a program set `fs`.
pub(crate) fn is_supported() -> bool {
    // SAFETY: it only reads the auxiliary vector.
    unsafe { libc::getauxval(libc::AT_HWCAP2) & 2 != 0 }
}

pub(crate) struct ThreadLocals {
    start: *mut u8,
    layout: Layout,
    pointer: *mut u8,
}

impl ThreadLocals {
    pub(crate) fn new() -> ThreadLocals {
        let template = &*TEMPLATE;
        let below = template.pointer - template.lowest;
        let offset = below.next_multiple_of(ALIGNMENT);
        let layout = Layout::from_size_align(offset + CONTROL_BYTES, ALIGNMENT).expect("a small area");
        // SAFETY: both areas reach from `below` bytes before their pointer to past its header.
        unsafe {
            let start = std::alloc::alloc_zeroed(layout);
            assert!(!start.is_null(), "no memory for a thread");
            let pointer = start.add(offset);
            pointer.sub(below).copy_from(template.lowest as *const u8, below + HEADER_BYTES);
            pointer.sub(template.pointer - template.program).copy_from(template.image.as_ptr(), template.image.len());
            pointer.cast::<*mut u8>().write(pointer);
            ThreadLocals { start, layout, pointer }
        }
    }

    /// Runs `resume`, which only switches to the thread's stack, with these variables.
    pub(crate) fn enter<R>(&self, resume: impl FnOnce() -> R) -> R {
        // SAFETY: both areas are complete, and this frame uses no thread-local variable.
        unsafe {
            asm!("wrfsbase {}", in(reg) self.pointer);
            let result = resume();
            asm!("wrfsbase {}", in(reg) TEMPLATE.pointer);
            result
        }
    }
}

impl Drop for ThreadLocals {
    fn drop(&mut self) {
        // SAFETY: `new` allocated it, and its thread has ended.
        unsafe { std::alloc::dealloc(self.start, self.layout) }
    }
}
