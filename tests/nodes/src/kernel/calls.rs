//! The system calls for time, waiting and the process. Every other call goes to `net` or `file_calls`.

use super::descriptors::{self, Object};
use super::scheduler::{self, Event};
use super::{Global, Process, Result, epoll, file_calls, net};
use std::ffi::CStr;
use std::time::Duration;

/// The wall time at the simulated boot.
const BOOTED_AT: Duration = Duration::from_secs(1_800_000_000);
pub(crate) const USER: u32 = 1_000;
const DESCRIPTORS_MAX: u64 = 1 << 24;

/// A register of a system call. Each handler reads it as the type that its call specifies.
#[derive(Clone, Copy)]
pub(crate) struct Argument(i64);

impl Argument {
    /// If the call takes a pointer here, `value` must be null or valid until the call returns.
    pub(crate) unsafe fn new(value: i64) -> Argument {
        Argument(value)
    }

    pub(crate) fn int(self) -> i32 {
        self.0 as i32
    }

    pub(crate) fn size(self) -> usize {
        self.0 as usize
    }

    pub(crate) fn read<T: Copy>(self) -> Option<T> {
        // SAFETY: see `new`.
        unsafe { (self.0 as *const T).as_ref().copied() }
    }

    /// Zeroes a C structure, and returns it to be filled.
    pub(crate) fn output<'a, T: Copy>(self) -> &'a mut T {
        self.items_mut::<u8>(size_of::<T>()).fill(0);
        &mut self.items_mut(1)[0]
    }

    pub(crate) fn bytes<'a>(self, count: usize) -> &'a [u8] {
        // SAFETY: see `new`.
        if count == 0 { &[] } else { unsafe { std::slice::from_raw_parts(self.0 as *const u8, count) } }
    }

    pub(crate) fn items_mut<'a, T>(self, count: usize) -> &'a mut [T] {
        // SAFETY: see `new`.
        if count == 0 { &mut [] } else { unsafe { std::slice::from_raw_parts_mut(self.0 as *mut T, count) } }
    }

    /// The first buffer of an array of `iovec`.
    pub(crate) fn first_buffer<'a>(self) -> &'a [u8] {
        let first = self.read::<libc::iovec>().expect("a buffer");
        Argument(first.iov_base as i64).bytes(first.iov_len)
    }

    pub(crate) fn first_buffer_mut<'a>(self) -> &'a mut [u8] {
        let first = self.read::<libc::iovec>().expect("a buffer");
        Argument(first.iov_base as i64).items_mut(first.iov_len)
    }

    /// The buffers of an array of `iovec`.
    pub(crate) fn buffers<'a>(self, count: usize) -> Vec<&'a [u8]> {
        self.items_mut::<libc::iovec>(count)
            .iter()
            .map(|one| Argument(one.iov_base as i64).bytes(one.iov_len))
            .collect()
    }

    /// The buffers of a `msghdr`.
    pub(crate) fn message<'a>(self) -> Vec<&'a [u8]> {
        let message = self.read::<libc::msghdr>().expect("a message");
        Argument(message.msg_iov as i64).buffers(message.msg_iovlen)
    }

    pub(crate) fn path<'a>(self) -> Result<&'a str> {
        if self.0 == 0 {
            return Err(libc::EFAULT);
        }
        // SAFETY: see `new`.
        unsafe { CStr::from_ptr(self.0 as *const _) }.to_str().map_err(|_| libc::EILSEQ)
    }

    fn time(self) -> Option<Duration> {
        self.read().map(duration)
    }

    fn deadline(self) -> Option<Duration> {
        scheduler::now().checked_add(self.time()?)
    }
}

fn duration(time: libc::timespec) -> Duration {
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

static CLOCK_AHEAD: Global<Duration> = Global::new(Duration::ZERO);

/// Sets how far the wall clock is ahead of the true time. The other clocks are unaffected.
pub(crate) fn set_clock_ahead(time: Duration) {
    CLOCK_AHEAD.with(|ahead| *ahead = time);
}

fn wall_origin() -> Duration {
    BOOTED_AT + CLOCK_AHEAD.with(|ahead| *ahead)
}

pub(crate) fn wall_time() -> Duration {
    wall_origin() + scheduler::now()
}

/// Whether Linux serves the call: memory, printing, and the end of the program.
pub(crate) fn is_real(number: i64, args: [i64; 6]) -> bool {
    match number {
        libc::SYS_brk | libc::SYS_mmap | libc::SYS_mprotect | libc::SYS_mremap | libc::SYS_munmap => true,
        libc::SYS_exit_group | libc::SYS_rt_sigaction => true,
        libc::SYS_madvise => args[2] as i32 == libc::MADV_DONTNEED,
        libc::SYS_write => matches!(args[0] as i32, libc::STDOUT_FILENO | libc::STDERR_FILENO),
        _ => false,
    }
}

pub(crate) fn simulate(number: i64, args: [Argument; 6]) -> Result {
    let [a, b, c, d, ..] = args;
    match number {
        libc::SYS_clock_gettime => {
            let origin = if a.int() == libc::CLOCK_REALTIME { wall_origin() } else { Duration::ZERO };
            let time = origin + scheduler::read_clock();
            *b.output() = libc::timespec { tv_sec: time.as_secs() as i64, tv_nsec: time.subsec_nanos().into() };
        }
        libc::SYS_clock_nanosleep if b.int() == 0 => _ = scheduler::wait(&[], c.deadline()),
        libc::SYS_sched_yield => scheduler::sleep(Duration::from_micros(10)),
        libc::SYS_futex => return futex(a, b.int(), c.int(), d),
        libc::SYS_ppoll => return descriptors::poll(a.items_mut(b.size()), c.deadline()),
        libc::SYS_eventfd2 => return Ok(descriptors::insert(Object::Counter(0))),
        libc::SYS_timerfd_create => return Ok(descriptors::insert(Object::Timer(None))),
        libc::SYS_timerfd_settime if b.int() == libc::TFD_TIMER_ABSTIME => {
            let due = c.read::<libc::itimerspec>().map(|timer| duration(timer.it_value));
            descriptors::set(a.int(), Object::Timer(due));
        }
        libc::SYS_read | libc::SYS_write => {
            return match descriptors::get(a.int())? {
                Object::Counter(count) => access_counter(a.int(), count, b, number == libc::SYS_write),
                Object::Socket(socket) => net::simulate(socket, number, args),
                file => {
                    // A killed thread must not keep the file open.
                    drop(file);
                    file_calls::simulate(number, args)
                }
            };
        }
        libc::SYS_close => descriptors::close(a.int())?,
        libc::SYS_fcntl if b.int() == libc::F_DUPFD_CLOEXEC => {
            return Ok(descriptors::insert(descriptors::get(a.int())?));
        }
        libc::SYS_getrandom => {
            a.items_mut(b.size()).fill_with(|| scheduler::random(256) as u8);
            return Ok(b.0);
        }
        libc::SYS_prlimit64 if d.0 != 0 => {
            let limit = if b.int() as u32 == libc::RLIMIT_NOFILE { DESCRIPTORS_MAX } else { u64::MAX };
            *d.output() = [limit; 2];
        }
        libc::SYS_sched_getaffinity => {
            *c.output() = 1_u64;
            return Ok(8);
        }
        libc::SYS_sysinfo => {
            let info = a.output::<libc::sysinfo>();
            info.totalram = 16;
            info.mem_unit = 1 << 30;
        }
        libc::SYS_getpid | libc::SYS_gettid => return Ok(2),
        libc::SYS_uname => a.output::<libc::utsname>().release[..4].copy_from_slice(&b"6.12".map(u8::cast_signed)),
        libc::SYS_getuid | libc::SYS_geteuid | libc::SYS_getgid | libc::SYS_getegid => return Ok(USER.into()),
        libc::SYS_fcntl | libc::SYS_madvise | libc::SYS_prctl | libc::SYS_prlimit64 | libc::SYS_rt_sigprocmask => {}
        libc::SYS_capget
        | libc::SYS_tgkill
        | libc::SYS_io_uring_setup
        | libc::SYS_copy_file_range
        | libc::SYS_sendfile
        | libc::SYS_splice => {
            return Err(libc::ENOSYS);
        }
        _ => return simulate_network(number, args),
    }
    Ok(0)
}

/// Passes any other call on to the files.
fn simulate_network(number: i64, args: [Argument; 6]) -> Result {
    let [a, b, c, d, ..] = args;
    match number {
        libc::SYS_epoll_create1 => return Ok(epoll::create()),
        libc::SYS_epoll_ctl => epoll::control(a, b.int(), c.int(), d)?,
        libc::SYS_epoll_wait => return epoll::wait(a, b.items_mut(c.size()), d.int()),
        libc::SYS_socket if a.int() == libc::AF_INET => return Ok(net::create()),
        // All of tokio's runtimes share one pair for signals, which never come.
        libc::SYS_socketpair => {
            *d.output() = [(); 2].map(|()| descriptors::insert_for(Process::HOST, Object::Counter(0)) as i32)
        }
        libc::SYS_bind
        | libc::SYS_listen
        | libc::SYS_connect
        | libc::SYS_accept4
        | libc::SYS_getsockopt
        | libc::SYS_setsockopt
        | libc::SYS_recvfrom
        | libc::SYS_sendto
        | libc::SYS_sendmsg
        | libc::SYS_writev
        | libc::SYS_shutdown => {
            let Object::Socket(socket) = descriptors::get(a.int())? else { return Err(libc::ENOTSOCK) };
            return net::simulate(socket, number, args);
        }
        libc::SYS_socket => return Err(libc::ENOENT),
        _ => return file_calls::simulate(number, args),
    }
    Ok(0)
}

fn futex(word: Argument, operation: i32, value: i32, timeout: Argument) -> Result {
    let event = Event::Futex(word.size());
    let deadline = match operation & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAIT => timeout.deadline(),
        libc::FUTEX_WAIT_BITSET => timeout.time(),
        libc::FUTEX_WAKE => {
            let woken = scheduler::wake(event, value as usize);
            if woken > 0 {
                scheduler::preempt();
            }
            return Ok(woken as i64);
        }
        other => panic!("futex operation {other} is not simulated"),
    };
    if word.read() != Some(value) {
        return Err(libc::EAGAIN);
    }
    if scheduler::wait(&[event], deadline) { Ok(0) } else { Err(libc::ETIMEDOUT) }
}

/// Reads or writes an eventfd that does not block.
fn access_counter(number: i32, count: u64, value: Argument, is_write: bool) -> Result {
    if is_write {
        descriptors::set(number, Object::Counter(count + value.read().map_or(0, u64::from_ne_bytes)));
        scheduler::preempt();
    } else if count == 0 {
        return Err(libc::EAGAIN);
    } else {
        *value.output() = count.to_ne_bytes();
        descriptors::set(number, Object::Counter(0));
    }
    Ok(8)
}
