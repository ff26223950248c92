//! The lock, the safety checks and the capability report of a root.

use crate::support::{open_at, options, temp_dir, uses_io_uring};
use crate::transfers::round_trip;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::{Duration, Instant};
use strandline_disk::Disk;
use strandline_disk::host::{Backend, DiskOptions, LOCK_NAME, RootLock, SetupError};
use strandline_disk::real::RealDisk;
use strandline_testkit::child::{NOBODY, end_fork, fork};
use strandline_testkit::is_root;

#[test]
fn the_capability_report_matches_the_backend() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let capabilities = disk.capabilities();
    let is_fallback = !uses_io_uring(&disk) && Backend::Auto.unless_overruled() == Ok(Backend::Auto);
    assert_eq!((&capabilities.backend, capabilities.fallback.is_some()), (&disk.backend().to_string(), is_fallback));
    assert!(!capabilities.kernel.is_empty() && !capabilities.filesystem.kind.is_empty());
    assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 1, "only the lock is left by the probe");
    let ring = &capabilities.ring;
    assert_eq!(ring.arena_bytes, disk.pool().largest() as u64);
    if !uses_io_uring(&disk) {
        assert!(ring.flags.is_empty() && !ring.buffers_registered && !ring.files_registered, "{ring:?}");
        return;
    }
    assert!(ring.restricted && ring.files_registered, "{ring:?}");
    assert!(ring.buffers_registered || !ring.reasons.is_empty(), "{ring:?}");
    assert_eq!(ring.entries, 32);
}

#[test]
fn ur_05_no_ring_polls_for_completions_so_that_each_opens_files_by_itself() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    assert!(!disk.capabilities().ring.flags.iter().any(|flag| flag.contains("POLL")), "{:?}", disk.capabilities().ring);
    round_trip(&disk);
}

#[test]
fn a_second_opener_is_rejected_until_the_first_is_dropped() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let wait = Duration::from_millis(120);
    let started = Instant::now();
    let error = RealDisk::open(dir.path(), &DiskOptions { lock_wait: wait, ..options() }).expect_err("refused");
    assert!(started.elapsed() >= wait);
    assert!(matches!(&error, SetupError::LockHeld { path, .. } if path.ends_with(LOCK_NAME)), "{error}");
    // Another ring of the same store shares the lock, and the lock lasts as long as any ring.
    let second = RealDisk::open_locked(disk.lock(), &options()).expect("a second ring");
    drop(disk);
    round_trip(&second);
    assert!(matches!(RealDisk::open(dir.path(), &options()), Err(SetupError::LockHeld { .. })));
    drop(second);
    open_at(dir.path(), &options());
}

#[test]
fn a_waiting_opener_gets_the_lock_when_it_becomes_free() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let path = dir.path().to_owned();
    let started = Instant::now();
    let waiting = std::thread::spawn(move || {
        let opened = RealDisk::open(&path, &DiskOptions { lock_wait: Duration::from_secs(120), ..options() }).is_ok();
        (opened, started.elapsed())
    });
    std::thread::sleep(Duration::from_millis(150));
    drop(disk);
    let (opened, waited) = waiting.join().expect("no panic");
    assert!(opened && waited >= Duration::from_millis(100) && waited < Duration::from_secs(60), "{waited:?}");
}

#[test]
fn a_forked_child_that_ends_does_not_unlock_the_root() {
    let dir = temp_dir();
    let lock = RootLock::acquire(dir.path(), Duration::ZERO).expect("free");
    let Some(child) = fork() else {
        drop(lock);
        end_fork(true)
    };
    assert!(child.is_well());
    let second = RootLock::acquire(dir.path(), Duration::ZERO).expect_err("the parent keeps it");
    assert!(matches!(second, SetupError::LockHeld { .. }), "{second}");
}

#[test]
fn a_root_that_is_not_safe_is_refused() {
    let dir = temp_dir();
    let refused = |path: &Path| RealDisk::open(path, &options()).expect_err("refused");
    let file = dir.path().join("file");
    fs::write(&file, "").expect("written");
    assert!(matches!(refused(&file), SetupError::NotADirectory { .. }));
    let link = dir.path().join("link");
    symlink(dir.path(), &link).expect("linked");
    assert!(matches!(refused(&link), SetupError::NotADirectory { .. }));
    let open = dir.path().join("open");
    fs::create_dir(&open).expect("created");
    fs::set_permissions(&open, fs::Permissions::from_mode(0o777)).expect("set");
    assert!(matches!(refused(&open), SetupError::WorldWritable { .. }));
    assert!(matches!(refused(&dir.path().join("no/parent")), SetupError::Disk(_)));
    let trapped = dir.path().join("trapped");
    fs::create_dir(&trapped).expect("created");
    symlink("/etc/passwd", trapped.join(LOCK_NAME)).expect("linked");
    assert!(matches!(refused(&trapped), SetupError::OddLockFile { .. }));
    // As after `cp -al`: another store would write to the same file.
    let copied = dir.path().join("copied");
    drop(open_at(&copied, &options()));
    fs::hard_link(copied.join(LOCK_NAME), dir.path().join("second")).expect("linked");
    let error = refused(&copied);
    assert!(matches!(error, SetupError::OddLockFile { .. }) && error.to_string().contains("a copy of it"), "{error}");
    let new = dir.path().join("new");
    drop(open_at(&new, &options()));
    assert_eq!(fs::metadata(&new).expect("created").permissions().mode() & 0o7777, 0o700);
    assert_eq!(fs::metadata(new.join(LOCK_NAME)).expect("created").permissions().mode() & 0o7777, 0o600);
    if is_root("give a directory away") {
        std::os::unix::fs::chown(&new, Some(NOBODY), None).expect("chowned");
        assert!(matches!(refused(&new), SetupError::NotOurs { owner: 65534, .. }));
    }
}
