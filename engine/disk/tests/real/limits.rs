//! Behaviour under resource limits and seccomp filters. Each case runs in its own process, since limits are global.

use crate::support::{create_file, filled, open_at, open_file, options, run};
use crate::transfers::round_trip;
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline_disk::host::{BACKEND_VARIABLE, Backend, DiskOptions, SetupError};
use strandline_disk::real::RealDisk;
use strandline_disk::{BLOCK, Disk, DiskError, OperationKind, Position, transfer};
use strandline_testkit::child::{child_with, ignore_file_size_signal};
use strandline_testkit::{has_io_uring, seccomp, skipped};

/// Like [`child_with`], but clears the backend override, since most of these tests need io_uring.
fn child_root(test: &str, unprivileged: bool) -> Option<PathBuf> {
    child_with(test, unprivileged, |child| child.env_remove(BACKEND_VARIABLE))
}

/// Options that require io_uring.
fn ring_options() -> DiskOptions {
    DiskOptions { backend: Backend::Uring, ..options() }
}

/// Only root may raise a hard limit, so this keeps a lower one.
fn limit(resource: Resource, value: u64) {
    let value = Some(getrlimit(resource).maximum.map_or(value, |hard| hard.min(value)));
    setrlimit(resource, Rlimit { current: value, maximum: value }).expect("lowered");
}

/// Opens a disk for which `condition` holds. All processes of a user share the locked memory, so this waits for other
/// tests to end. If other programs keep it, the test is skipped.
fn open_when_alone(root: &Path, options: &DiskOptions, condition: impl Fn(&RealDisk) -> bool) -> Option<RealDisk> {
    let until = Instant::now() + Duration::from_secs(60);
    while Instant::now() < until {
        match RealDisk::open(root, options) {
            Ok(disk) if condition(&disk) => return Some(disk),
            Ok(_) | Err(SetupError::NoMemory { .. }) => std::thread::sleep(Duration::from_millis(50)),
            Err(error) => panic!("{error}"),
        }
    }
    skipped("this tests io_uring, and this user has too little locked memory left");
    None
}

#[test]
fn the_arena_shrinks_to_the_limit_on_locked_memory() {
    if !has_io_uring() {
        return;
    }
    let test = "limits::the_arena_shrinks_to_the_limit_on_locked_memory";
    let Some(root) = child_root(test, true) else { return };
    limit(Resource::Memlock, 2 << 20);
    let options = DiskOptions { arena_bytes: 16 << 20, arena_bytes_min: 1 << 20, ..ring_options() };
    let Some(disk) = open_when_alone(&root, &options, |disk| disk.capabilities().ring.buffers_registered) else {
        return;
    };
    let capabilities = disk.capabilities();
    assert_eq!(capabilities.limits.memlock_bytes, Some(2 << 20));
    assert!(capabilities.ring.buffers_registered, "{:?}", capabilities.ring);
    assert!(capabilities.ring.arena_bytes <= 2 << 20, "{:?}", capabilities.ring);
    assert_eq!(disk.pool().largest() as u64, capabilities.ring.arena_bytes);
    assert!(
        capabilities.ring.reasons.iter().any(|reason| reason.contains("Locked memory is limited to 2097152 bytes"))
    );
    assert!(!capabilities.warnings.is_empty());
    round_trip(&disk);
}

#[test]
fn without_locked_memory_the_arena_is_whole_and_unregistered() {
    if !has_io_uring() {
        return;
    }
    let test = "limits::without_locked_memory_the_arena_is_whole_and_unregistered";
    let Some(root) = child_root(test, true) else { return };
    limit(Resource::Memlock, 64 << 10);
    let Some(disk) = open_when_alone(&root, &ring_options(), |_| true) else { return };
    let capabilities = disk.capabilities();
    assert!(!capabilities.ring.buffers_registered);
    assert_eq!(capabilities.ring.arena_bytes, 8 << 20);
    assert!(capabilities.warnings.iter().any(|warning| warning.contains("not registered")));
    let advice = "limited to 65536 bytes, and 134";
    assert!(capabilities.ring.reasons.iter().any(|reason| reason.contains(advice)), "{:?}", capabilities.ring);
    round_trip(&disk);
}

#[test]
fn arenas_leave_locked_memory_for_rings() {
    if !has_io_uring() {
        return;
    }
    let Some(root) = child_root("limits::arenas_leave_locked_memory_for_rings", true) else { return };
    limit(Resource::Memlock, 8 << 20);
    let options = DiskOptions { arena_bytes: 4 << 20, arena_bytes_min: 256 << 10, entries: 256, ..ring_options() };
    let Some(first) = open_when_alone(&root, &options, |disk| disk.capabilities().ring.buffers_registered) else {
        return;
    };
    let mut disks = vec![first];
    for _ in 0..24 {
        disks.push(RealDisk::open_locked(disks[0].lock(), &options).expect("the ring finds room"));
    }
    let rings = disks.iter().map(|disk| disk.capabilities().ring.clone());
    let locked: u64 = rings.filter(|ring| ring.buffers_registered).map(|ring| ring.arena_bytes).sum();
    assert!(locked <= 5 << 20, "{locked} bytes");
    round_trip(&disks[24]);
}

#[test]
fn a_shard_transfers_and_syncs_at_the_limit_on_threads() {
    if !has_io_uring() {
        return;
    }
    let Some(root) = child_root("limits::a_shard_transfers_and_syncs_at_the_limit_on_threads", true) else { return };
    std::fs::write(root.join("x"), [0; BLOCK]).expect("written");
    let Some(first) = open_when_alone(&root, &ring_options(), |_| true) else { return };
    let disk = RealDisk::open_for_shard(first.lock(), &ring_options()).expect("a disk");
    let file = open_file(&disk, &disk.root(), "x").expect("opened");
    limit(Resource::Nproc, 1);
    assert!(std::thread::Builder::new().spawn(|| ()).is_err());
    for seed in 0..20 {
        let mut buffer = filled(&disk, BLOCK, seed);
        buffer.offload();
        let (written, result) = run(&disk, transfer::write(&disk, &file, buffer, Position(0), false));
        result.expect("written");
        run(&disk, transfer::sync(&disk, &file)).expect("synced");
        let mut buffer = filled(&disk, BLOCK, 255);
        buffer.offload();
        let (read, result) = run(&disk, transfer::read(&disk, &file, buffer, Position(0)));
        result.expect("read");
        assert_eq!(read[..], written[..]);
    }
}

#[test]
fn the_file_table_fits_the_limit_on_open_files() {
    if !has_io_uring() {
        return;
    }
    let Some(root) = child_root("limits::the_file_table_fits_the_limit_on_open_files", false) else { return };
    limit(Resource::Nofile, 64);
    let Some(disk) = open_when_alone(&root, &ring_options(), |_| true) else { return };
    let ring = &disk.capabilities().ring;
    assert!(ring.files_registered && ring.reasons.iter().any(|reason| reason.contains("64 of 4096 slots")), "{ring:?}");
    round_trip(&disk);
}

/// Every way for a policy to deny io_uring. Filters are permanent and apply to the calling thread and its children.
const REFUSALS: [(u32, i32); 4] = [(425, libc::EPERM), (426, libc::EPERM), (427, libc::EPERM), (425, libc::ENOSYS)];

#[test]
fn ur_02_a_policy_that_refuses_the_ring_is_named_whichever_call_it_refuses() {
    if !has_io_uring() {
        return;
    }
    let test = "limits::ur_02_a_policy_that_refuses_the_ring_is_named_whichever_call_it_refuses";
    let Some(root) = child_root(test, false) else { return };
    for (call, errno) in REFUSALS {
        let path = root.clone();
        let tried = std::thread::spawn(move || {
            seccomp::refuse(call, errno);
            RealDisk::open(&path, &ring_options()).expect_err("refused")
        });
        let error = tried.join().expect("no panic");
        if matches!(error, SetupError::NoMemory { .. }) {
            return skipped("this tests io_uring, and this user has too little locked memory left");
        }
        println!("{call}: {error}");
        let named = ["io_uring_setup", "io_uring_enter", "io_uring_register"][call as usize - 425];
        let errno = Errno::from_raw_os_error(errno);
        assert_eq!(error, SetupError::BlockedByPolicy { call: named, errno });
        assert!(RealDisk::open(&root, &options()).is_ok(), "a refused open leaves no lock behind");
    }
}

#[test]
fn ur_02_a_denied_ring_falls_back_to_posix_with_a_reason() {
    let test = "limits::ur_02_a_denied_ring_falls_back_to_posix_with_a_reason";
    let Some(root) = child_root(test, false) else { return };
    for (number, (call, errno)) in REFUSALS.into_iter().enumerate() {
        let root = root.join(number.to_string());
        let serve = move || {
            seccomp::refuse(call, errno);
            let disk = open_at(&root, &DiskOptions { backend: Backend::Auto, ..options() });
            assert_eq!(disk.backend(), Backend::Posix);
            let capabilities = disk.capabilities();
            let why = capabilities.fallback.as_ref().expect("it says why");
            // A ring needs locked memory before any later call can be refused.
            let is_named = why.contains("blocked by policy") || call != 425 && why.contains("locked memory");
            assert!(is_named && capabilities.backend == "posix", "{why}");
            assert!(capabilities.warnings.iter().any(|warning| warning.contains(why)), "{:?}", capabilities.warnings);
            round_trip(&disk);
        };
        std::thread::spawn(serve).join().expect("no panic");
    }
}

#[test]
fn ur_01_where_not_even_the_ring_may_be_locked_the_error_names_limit_and_need() {
    if !has_io_uring() {
        return;
    }
    let test = "limits::ur_01_where_not_even_the_ring_may_be_locked_the_error_names_limit_and_need";
    let Some(root) = child_root(test, true) else { return };
    limit(Resource::Memlock, 4096);
    let refused = RealDisk::open(&root, &DiskOptions { entries: 4096, ..ring_options() });
    let Err(error) = refused else {
        // Kernels since 5.12 that do not charge the ring's own memory only leave the arena unregistered.
        let capabilities = refused.expect("a ring").capabilities();
        let is_reported = capabilities.ring.reasons.iter().any(|reason| reason.contains("limited to 4096 bytes"));
        return assert!(is_reported && !capabilities.ring.buffers_registered, "{:?}", capabilities.ring);
    };
    println!("{error}");
    let SetupError::NoMemory { needed_bytes, limit_bytes: Some(4096) } = error else { panic!("{error}") };
    assert!((4096 * 64..1 << 20).contains(&needed_bytes), "{needed_bytes}");
    let disk = open_at(&root, &DiskOptions { entries: 4096, backend: Backend::Auto, ..options() });
    assert_eq!(disk.backend(), Backend::Posix);
    round_trip(&disk);
}

/// Kernels that charge a ring's memory to the limit fail with `ENOMEM`.
#[test]
fn ur_01_enomem_for_the_ring_is_reported_and_falls_back_to_posix() {
    let test = "limits::ur_01_enomem_for_the_ring_is_reported_and_falls_back_to_posix";
    let Some(root) = child_root(test, true) else { return };
    limit(Resource::Memlock, 64 << 10);
    seccomp::refuse(libc::SYS_io_uring_setup as u32, libc::ENOMEM);
    let refused = RealDisk::open(&root, &ring_options()).expect_err("there is no memory");
    let SetupError::NoMemory { limit_bytes: Some(65_536), needed_bytes: 1.. } = refused else { panic!("{refused}") };
    let disk = open_at(&root, &DiskOptions { backend: Backend::Auto, ..options() });
    let capabilities = disk.capabilities();
    let fallback = capabilities.fallback.clone().expect("it fell back");
    assert!(disk.backend() == Backend::Posix && fallback.contains("ENOMEM"), "{fallback}");
    round_trip(&disk);
}

#[test]
fn ur_13_the_environment_forces_the_posix_backend() {
    let test = "limits::ur_13_the_environment_forces_the_posix_backend";
    let Some(root) = child_with(test, false, |child| child.env(BACKEND_VARIABLE, "posix")) else { return };
    for backend in [Backend::Auto, Backend::Uring, Backend::Posix] {
        let disk = open_at(&root.join(backend.to_string()), &DiskOptions { backend, ..options() });
        let capabilities = disk.capabilities();
        assert_eq!((disk.backend(), capabilities.backend.as_str()), (Backend::Posix, "posix"));
        assert_eq!(capabilities.fallback, None, "this is not a fallback");
        round_trip(&disk);
    }
}

#[test]
fn ur_13_a_backend_that_does_not_exist_is_refused_by_its_name() {
    let test = "limits::ur_13_a_backend_that_does_not_exist_is_refused_by_its_name";
    let Some(root) = child_with(test, false, |child| child.env(BACKEND_VARIABLE, "iouring")) else { return };
    let error = RealDisk::open(&root, &options()).expect_err("refused");
    assert_eq!(error, SetupError::UnknownBackend { value: "iouring".into() });
    assert_eq!(RealDisk::open(&root, &options()).expect_err("refused"), error, "no lock was left behind");
}

#[test]
fn without_a_ring_the_limit_on_locked_memory_does_not_matter() {
    let test = "limits::without_a_ring_the_limit_on_locked_memory_does_not_matter";
    let Some(root) = child_root(test, true) else { return };
    limit(Resource::Memlock, 4096);
    let disk = open_at(&root, &DiskOptions { backend: Backend::Posix, ..options() });
    let capabilities = disk.capabilities();
    assert_eq!((capabilities.ring.arena_bytes, capabilities.limits.memlock_bytes), (8 << 20, Some(4096)));
    assert!(!capabilities.warnings.iter().any(|warning| warning.contains("locked")), "{:?}", capabilities.warnings);
    round_trip(&disk);
}

/// Sets the soft file size limit, so that it can be raised again.
fn limit_files(bytes: u64) {
    setrlimit(Resource::Fsize, Rlimit { current: Some(bytes), maximum: None }).expect("lowered");
}

#[test]
fn a_file_size_limit_below_the_probe_size_fails_the_open() {
    let test = "limits::a_file_size_limit_below_the_probe_size_fails_the_open";
    let Some(root) = child_with(test, true, |child| child) else { return };
    limit_files(4 * BLOCK as u64 - 1);
    let error = RealDisk::open(&root, &options()).expect_err("refused");
    let SetupError::FileSizeLimit { what, needed_bytes: 16_384, limit_bytes: 16_383 } = &error else {
        panic!("{error}")
    };
    assert!(error.to_string().contains("LimitFSIZE=") && what.contains("direct I/O"), "{error}");
    limit_files(4 * BLOCK as u64);
    open_at(&root, &options());
}

/// The kernel returns `EINVAL` for a limit within a block. A log once took that for corruption and stopped appending.
#[test]
fn a_lowered_file_size_limit_gives_efbig_at_any_alignment() {
    let test = "limits::a_lowered_file_size_limit_gives_efbig_at_any_alignment";
    let Some(root) = child_with(test, true, |child| child) else { return };
    ignore_file_size_signal(true);
    let block = BLOCK as u64;
    let disk = open_at(&root, &options());
    let file = create_file(&disk, &disk.root(), "long").expect("created");
    run(&disk, transfer::allocate(&disk, &file, 32 * block)).expect("allocated");
    let write =
        |at, blocks| run(&disk, transfer::write(&disk, &file, filled(&disk, blocks * BLOCK, 1), Position(at), true)).1;
    for bytes in [8 * block, 8 * block + 512, 8 * block + 100, 7 * block + 4_095] {
        limit_files(bytes);
        let error = write(6 * block, 4).expect_err("past the limit");
        assert_eq!((error.errno, error.is_without_room()), (Errno::FBIG, true), "{bytes}: {error}");
        limit_files(u64::from(u32::MAX));
        write(30 * block, 2).expect("raised");
    }
}

/// SIGXFSZ is not ignored here, so an oversized operation that reached the kernel would kill the process.
#[test]
fn exceeding_the_file_size_limit_fails_without_a_signal_until_it_is_raised() {
    let test = "limits::exceeding_the_file_size_limit_fails_without_a_signal_until_it_is_raised";
    let Some(root) = child_with(test, true, |child| child) else { return };
    ignore_file_size_signal(false);
    let block = BLOCK as u64;
    for how in ["written before", "open when it was lowered"] {
        let disk = open_at(&root, &options());
        let file = create_file(&disk, &disk.root(), "long").expect("created");
        run(&disk, transfer::allocate(&disk, &file, 32 * block)).expect("allocated");
        let disk = if how == "written before" {
            drop((file, disk));
            limit_files(8 * block);
            open_at(&root, &options())
        } else {
            limit_files(8 * block);
            disk
        };
        let long = open_file(&disk, &disk.root(), "long").expect("it exists");
        let short = create_file(&disk, &disk.root(), "short").expect("created");
        let refused = |kind: OperationKind, result: Result<(), DiskError>| {
            let error = result.expect_err("past the limit");
            assert_eq!((error.kind, error.errno), (kind, Errno::FBIG), "{how}: {error}");
            assert!(error.is_without_room() && !error.is_full() && !error.is_failed_flush(), "{error}");
            assert!(error.remedy().contains("RLIMIT_FSIZE"), "{}", error.remedy());
        };
        // A preallocation rereads the limit, so later writes see it.
        refused(OperationKind::Allocate, run(&disk, transfer::allocate(&disk, &short, 8 * block + 1)));
        refused(
            OperationKind::WriteZeroes,
            run(&disk, transfer::write_zeroes(&disk, &short, Position(7 * block), 2 * block)),
        );
        let write = |file, at, durable| {
            run(&disk, transfer::write(&disk, file, filled(&disk, BLOCK, 1), Position(at), durable)).1
        };
        refused(OperationKind::Write, write(&long, 8 * block, false));
        refused(OperationKind::DurableWrite, write(&long, 31 * block, true));
        refused(OperationKind::DurableWrite, write(&short, u64::from(u32::MAX) / block * block, true));
        run(&disk, transfer::allocate(&disk, &short, 8 * block)).expect("at the limit");
        write(&short, 7 * block, true).expect("at the limit");
        let (_, read) = run(&disk, transfer::read(&disk, &long, filled(&disk, BLOCK, 0), Position(31 * block)));
        assert_eq!(read.expect("what is past the limit can be read"), BLOCK);
        run(&disk, transfer::truncate(&disk, &long, 16 * block)).expect("shrinking works even above the limit");
        limit_files(u64::from(u32::MAX));
        write(&long, 31 * block, true).expect("raised");
        run(&disk, transfer::allocate(&disk, &short, 9 * block)).expect("raised");
        drop((long, short, disk));
        ["long", "short"].iter().for_each(|name| std::fs::remove_file(root.join(name)).expect("removed"));
    }
}
