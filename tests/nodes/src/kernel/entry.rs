//! The two ways into the simulated kernel: trapped system calls, and the functions of glibc that it replaces.

use super::scheduler::{self, Process};
use super::{Global, calls};
use std::arch::asm;
use std::ffi::{c_char, c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const PR_SET_SYSCALL_USER_DISPATCH: c_int = 59;
/// An upper bound of the size of the code that returns from a signal handler.
const RESTORER_BYTES: usize = 16;

type Destructor = unsafe extern "C" fn(*mut c_void);

/// While this is set, Linux raises `SIGSYS` in place of each system call.
static IS_REDIRECTED: AtomicBool = AtomicBool::new(false);
static KEYS: Global<Vec<Option<Destructor>>> = Global::new(Vec::new());

pub(crate) fn start_redirecting() -> std::io::Result<()> {
    // SAFETY: all zeros are a valid `sigaction`, the handler has the signature of `SA_SIGINFO`, and the flag is static.
    let status = unsafe {
        libc::mallopt(libc::M_TRIM_THRESHOLD, c_int::MAX);
        libc::mallopt(libc::M_TOP_PAD, 16 << 20);
        libc::mallopt(libc::M_MMAP_THRESHOLD, 32 << 20);
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = trap as *const () as usize;
        // A thread waits inside the handler while the others make calls.
        action.sa_flags = libc::SA_SIGINFO | libc::SA_NODEFER;
        libc::sigaction(libc::SIGSYS, &action, std::ptr::null_mut());
        libc::sigaction(libc::SIGSYS, std::ptr::null(), &mut action);
        let restorer = action.sa_restorer.map_or(0, |restorer| restorer as usize);
        libc::prctl(PR_SET_SYSCALL_USER_DISPATCH, 1_usize, restorer, RESTORER_BYTES, IS_REDIRECTED.as_ptr())
    };
    if status != 0 {
        return Err(std::io::Error::last_os_error());
    }
    IS_REDIRECTED.store(true, Relaxed);
    Ok(())
}

pub(crate) fn stop_redirecting() {
    IS_REDIRECTED.store(false, Relaxed);
}

/// Makes a real system call, with arguments that must be valid for it.
unsafe fn pass_on(number: i64, args: [i64; 6]) -> i64 {
    let was_redirected = IS_REDIRECTED.swap(false, Relaxed);
    let result;
    // SAFETY: this is the calling convention of Linux.
    unsafe {
        asm!(
            "syscall",
            inlateout("rax") number => result,
            in("rdi") args[0], in("rsi") args[1], in("rdx") args[2], in("r10") args[3], in("r8") args[4], in("r9") args[5],
            lateout("rcx") _, lateout("r11") _,
        );
    }
    IS_REDIRECTED.store(was_redirected, Relaxed);
    result
}

/// The arguments must be valid for the call. An error is a negative `errno`.
unsafe fn dispatch(number: i64, args: [i64; 6]) -> i64 {
    // SAFETY: the caller's arguments are unchanged.
    unsafe {
        if !IS_REDIRECTED.load(Relaxed) || calls::is_real(number, args) {
            return pass_on(number, args);
        }
        calls::simulate(number, args.map(|value| calls::Argument::new(value))).unwrap_or_else(|errno| -i64::from(errno))
    }
}

unsafe extern "C" fn trap(_signal: c_int, _info: *mut libc::siginfo_t, context: *mut libc::ucontext_t) {
    use libc::{REG_R8, REG_R9, REG_R10, REG_RAX, REG_RDI, REG_RDX, REG_RSI};
    // SAFETY: the context holds the registers of a system call.
    unsafe {
        let registers = &mut (*context).uc_mcontext.gregs;
        let args = [REG_RDI, REG_RSI, REG_RDX, REG_R10, REG_R8, REG_R9].map(|index| registers[index as usize]);
        registers[REG_RAX as usize] = dispatch(registers[REG_RAX as usize], args);
    }
}

/// Saves the cost of a signal for futexes.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(number: i64, a: i64, b: i64, c: i64, d: i64, e: i64, f: i64) -> i64 {
    // SAFETY: the contract is that of glibc's function.
    unsafe {
        let result = dispatch(number, [a, b, c, d, e, f]);
        if result >= 0 {
            return result;
        }
        *libc::__errno_location() = -result as c_int;
    }
    -1
}

/// Does the same for other frequent calls, whose functions have the arguments of their system calls.
macro_rules! shortcuts {
    ($($name:ident = $number:ident),*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(a: i64, b: i64, c: i64, d: i64) -> i64 {
            // SAFETY: the contract is that of glibc's function.
            unsafe { syscall(libc::$number, a, b, c, d, 0, 0) }
        }
    )*};
}

shortcuts!(
    pread64 = SYS_pread64,
    pwrite64 = SYS_pwrite64,
    ppoll = SYS_ppoll,
    fcntl = SYS_fcntl,
    fstat64 = SYS_fstat,
    sched_yield = SYS_sched_yield,
    getpid = SYS_getpid
);

/// The standard library declares this and the next two, so the compiler checks their signatures.
#[unsafe(no_mangle)]
unsafe extern "C" fn read(descriptor: c_int, buffer: *mut c_void, length: usize) -> isize {
    // SAFETY: the system call has the same arguments.
    unsafe { syscall(libc::SYS_read, descriptor.into(), buffer as i64, length as i64, 0, 0, 0) as isize }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(descriptor: c_int, buffer: *const c_void, length: usize) -> isize {
    // SAFETY: the system call has the same arguments.
    unsafe { syscall(libc::SYS_write, descriptor.into(), buffer as i64, length as i64, 0, 0, 0) as isize }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn close(descriptor: c_int) -> c_int {
    // SAFETY: the system call has the same arguments.
    unsafe { syscall(libc::SYS_close, descriptor.into(), 0, 0, 0, 0, 0) as c_int }
}

/// glibc serves this and the next without a system call.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut libc::timespec) -> c_int {
    // SAFETY: the system call has the same arguments.
    unsafe { syscall(libc::SYS_clock_gettime, clock.into(), time as i64, 0, 0, 0, 0) as c_int }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: i64, flags: c_int) -> i64 {
    // SAFETY: the system call has the same arguments.
    unsafe { syscall(libc::SYS_getrandom, buffer as i64, length, flags.into(), 0, 0, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    id: *mut usize,
    _attributes: *const c_void,
    main: extern "C" fn(*mut c_void) -> *mut c_void,
    argument: *mut c_void,
) -> c_int {
    let task = Process::current().spawn(move || main(argument));
    // SAFETY: the caller provides the place.
    unsafe { id.write(task.thread) };
    0
}

#[unsafe(no_mangle)]
extern "C" fn pthread_join(id: usize, _result: *mut c_void) -> c_int {
    scheduler::join(id, None);
    0
}

#[unsafe(no_mangle)]
extern "C" fn pthread_detach(_id: usize) -> c_int {
    0
}

#[unsafe(no_mangle)]
extern "C" fn pthread_setname_np(_id: usize, _name: *const c_char) -> c_int {
    0
}

/// Without an answer, the standard library expects no guard page at the real thread's stack.
#[unsafe(no_mangle)]
extern "C" fn pthread_getattr_np(_id: usize, _attributes: *mut c_void) -> c_int {
    libc::ENOSYS
}

/// Reports that there is a signal stack, so that the standard library maps none for each thread.
#[unsafe(no_mangle)]
extern "C" fn sigaltstack(_new: *const c_void, old: Option<&mut libc::stack_t>) -> c_int {
    if let Some(old) = old {
        old.ss_flags = 0;
    }
    0
}

/// Blocking `SIGSYS` would make the next system call fatal.
#[unsafe(no_mangle)]
extern "C" fn pthread_sigmask(_how: c_int, _new: *const c_void, _old: *mut c_void) -> c_int {
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __cxa_thread_atexit_impl(
    destructor: Destructor,
    value: *mut c_void,
    _module: *mut c_void,
) -> c_int {
    if IS_REDIRECTED.load(Relaxed) {
        // SAFETY: the caller has asked for this call at its thread's end.
        scheduler::at_exit(move || unsafe { destructor(value) });
    }
    0
}

/// The standard library uses keys only for their destructors, and never reads their values.
#[unsafe(no_mangle)]
extern "C" fn pthread_key_create(key: &mut libc::pthread_key_t, destructor: Option<Destructor>) -> c_int {
    KEYS.with(|keys| {
        keys.push(destructor);
        *key = keys.len() as libc::pthread_key_t;
    });
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_setspecific(key: libc::pthread_key_t, value: *mut c_void) -> c_int {
    let Some(destructor) = KEYS.with(|keys| keys[key as usize - 1]) else { return 0 };
    // SAFETY: a key's destructor takes its values.
    unsafe { __cxa_thread_atexit_impl(destructor, value, std::ptr::null_mut()) }
}
