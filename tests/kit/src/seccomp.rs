//! Seccomp filters. A filter stays installed until its thread or process exits.

fn op(code: u32, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code: code as u16, jt, jf, k }
}

/// Makes system call `number` fail with `errno` in this thread.
pub fn refuse(number: u32, errno: i32) {
    set(&refusal(number, errno), 0);
}

/// Denies io_uring to this thread and whatever it starts, as Docker's default profile does.
pub fn deny_io_uring() {
    for call in [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register] {
        refuse(call as u32, libc::EPERM);
    }
}

/// Like [`refuse`], but only if `flag` is set in the call's sixth argument.
pub fn refuse_flagged(number: u32, flag: u32, errno: i32) {
    // The offset in `seccomp_data` of the low half of the sixth argument, which starts at 16 + 5 * 8.
    let flags = if cfg!(target_endian = "little") { 56 } else { 60 };
    let program = [
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 3, number),
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, flags),
        op(libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K, 0, 1, flag),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | errno as u32),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    set(&program, 0);
}

/// Like [`refuse`], for all threads of this process.
pub fn refuse_everywhere(number: u32, errno: i32) {
    set(&refusal(number, errno), libc::SECCOMP_FILTER_FLAG_TSYNC);
}

fn refusal(number: u32, errno: i32) -> [libc::sock_filter; 4] {
    [
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, number),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | errno as u32),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ]
}

/// Kills this process if any of its threads maps a file.
pub fn kill_on_file_mmap() {
    // The offset in `seccomp_data` of the low half of the fifth argument, the descriptor, which starts at 16 + 4 * 8.
    let descriptor = if cfg!(target_endian = "little") { 48 } else { 52 };
    let program = [
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 3, libc::SYS_mmap as u32),
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, descriptor),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, 0, u32::MAX),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_KILL_PROCESS),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    set(&program, libc::SECCOMP_FILTER_FLAG_TSYNC);
}

fn set(program: &[libc::sock_filter], flags: libc::c_ulong) {
    let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_ptr().cast_mut() };
    // SAFETY: the program outlives the calls, which only copy it and access no other memory.
    let set = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const filter)
    };
    assert_eq!(set, 0, "the filter is set");
}

/// Maps a file for reading and leaks the mapping. Returns false on failure.
pub fn map(file: &std::fs::File) -> bool {
    use std::os::fd::AsRawFd;
    let (anywhere, how) = (std::ptr::null_mut(), libc::MAP_PRIVATE);
    // SAFETY: the mapping is new, at an address that the kernel chooses, and is never accessed.
    let mapped = unsafe { libc::mmap(anywhere, 4096, libc::PROT_READ, how, file.as_raw_fd(), 0) };
    mapped != libc::MAP_FAILED
}
