//! Crash and full-disk cases, named by case ID, that need a real kernel for locks, mounts, mappings and allocation.

use crate::files::segments;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use strandline::{Config, Level, Offset, OpenError, Preallocate, Store};
use strandline_disk::host::SetupError;
use strandline_testkit::process::ChildGuard;
use strandline_testkit::seccomp;
use strandline_testkit::skipped;
use strandline_tests::real::{append, bytes_of, log_of, one, open, small, temp_dir, values};
use tempfile::TempDir;

/// Environment variables that pass the store's root and the mode to a child.
const ROOT: &str = "STRANDLINE_CASE_ROOT";
const MAPS: &str = "STRANDLINE_CASE_MAPS";

/// A command that reruns this binary with a single test.
fn child(test: &str, root: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args([test, "--exact", "--nocapture", "--quiet"]).env(ROOT, root).stdout(Stdio::null());
    command
}

#[test]
fn cr_01_an_append_is_durable_by_default() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let log = log_of(&store, "levels");
    for level in [Level::Accepted, Level::Written, Level::Durable] {
        assert_eq!(append(&log, b"v").level, Level::Durable);
        let receipt = log.append_with(one(&log, b"v"), level).expect("capacity").wait().expect("an append");
        assert!(receipt.level >= level, "{receipt:?} for {level:?}");
    }
    store.close().expect("a clean close");
}

/// The type of the file system that holds `root`, and its mount and superblock options.
fn mounted(root: &Path) -> (String, Vec<String>) {
    let root = root.canonicalize().expect("there");
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("the mounts");
    let mut found = (0, String::new(), Vec::new());
    for line in mounts.lines() {
        let (of_mount, of_system) = line.split_once(" - ").expect("two parts");
        let of_mount: Vec<&str> = of_mount.split(' ').collect();
        let of_system: Vec<&str> = of_system.split(' ').collect();
        // Of several mounts at one mount point, the last one is visible.
        if root.starts_with(of_mount[4]) && of_mount[4].len() >= found.0 {
            let options = of_mount[5].split(',').chain(of_system[2].split(',')).map(str::to_owned).collect();
            found = (of_mount[4].len(), of_system[0].to_owned(), options);
        }
    }
    (found.1, found.2)
}

/// Temporary directories on the drive and, if available, on tmpfs.
fn test_dirs() -> Vec<TempDir> {
    let in_memory = tempfile::tempdir_in("/dev/shm");
    let in_memory = in_memory.map_err(|error| skipped(format_args!("/dev/shm: {error}"))).ok();
    [Some(temp_dir()), in_memory].into_iter().flatten().collect()
}

#[test]
fn cr_24_the_capability_report_records_the_file_system_and_its_mount_options() {
    for dir in test_dirs() {
        let store = open(small(dir.path()));
        let found = store.capabilities().filesystem.clone();
        let (kind, options) = mounted(dir.path());
        assert_eq!(found.kind, kind);
        let missing: Vec<&String> = options.iter().filter(|option| !found.options.contains(option)).collect();
        assert!(missing.is_empty() && !options.is_empty(), "{missing:?} of {options:?} are not in {found:?}");
        store.close().expect("a clean close");
    }
}

/// Appends until it is killed. Runs only as a child process.
#[test]
fn child_that_holds_the_lock() {
    let Some(root) = std::env::var_os(ROOT).filter(|_| std::env::var_os(MAPS).is_none()) else { return };
    let store = open(small(&PathBuf::from(root)));
    let log = log_of(&store, "held");
    let mut out = std::io::stderr();
    loop {
        let pending: Vec<_> = (0..32).map(|_| log.append(one(&log, &[7; 900])).expect("capacity")).collect();
        assert!(pending.into_iter().all(|pending| pending.wait().is_ok()));
        out.write_all(b"32\n").expect("the parent listens");
    }
}

fn is_held(opened: &Result<Store, OpenError>) -> bool {
    matches!(opened, Err(OpenError::Setup(why)) if matches!(&**why, SetupError::LockHeld { .. }))
}

#[test]
fn cr_29_a_store_is_locked_while_its_process_runs_and_opens_once_that_is_killed() {
    let dir = temp_dir();
    let (mut acknowledged, mut still_held) = (0, 0);
    for _ in 0..8 {
        let mut command = child("cases::child_that_holds_the_lock", dir.path());
        let mut child = ChildGuard::spawn(command.stderr(Stdio::piped())).expect("a child");
        let mut stderr = BufReader::new(child.stderr.take().expect("piped"));
        let mut line = String::new();
        stderr.read_line(&mut line).expect("a line");
        assert_eq!(line, "32\n");
        acknowledged += 32;
        let wait = Duration::from_millis(30);
        let (started, config) = (Instant::now(), small(dir.path()));
        let refused = Store::open(Config { lock_wait: wait, ..config.clone() });
        assert!(is_held(&refused) && started.elapsed() >= wait, "{refused:?}");
        // Do not wait for the child, so that it may still hold the lock at the next open.
        child.kill().expect("it runs");
        let at_once = Store::open(Config { lock_wait: Duration::ZERO, ..config.clone() });
        still_held += usize::from(is_held(&at_once));
        drop(at_once);
        let store = Store::open(config).expect("it is free soon");
        assert!(values(&log_of(&store, "held")).len() >= acknowledged);
        store.close().expect("a clean close");
    }
    println!("of 8 stores {still_held} were held by a dead process");
    assert!(still_held > 0, "no open had to wait, so the test proves nothing");
}

/// Exercises a store under a seccomp filter that kills the process on a file mapping. Runs only as a child process.
#[test]
fn child_that_maps_no_file() {
    let (Some(root), Some(maps)) = (std::env::var_os(ROOT), std::env::var_os(MAPS)) else { return };
    let store = open(Config { tail_cache_bytes: 0, ..small(&PathBuf::from(root)) });
    let log = log_of(&store, "mapped");
    seccomp::kill_on_file_mmap();
    let other = log_of(&store, "other");
    append(&other, b"v");
    // Covers rolls, seals, reads of active and sealed segments, truncation within a segment, and removal.
    for number in 0..120 {
        append(&log, &bytes_of(number, 10_000));
    }
    assert_eq!(values(&log).len(), 120);
    log.verify(None).wait().expect("verified");
    log.truncate_to(Offset(50)).wait().expect("a cut");
    assert_eq!(values(&log).len(), 50);
    log.trim(Offset(30)).wait().expect("a trim");
    store.delete_log(&other.id().topic, other.id().partition).expect("a deletion");
    if maps == "yes" {
        drop(std::fs::File::open("/proc/self/exe").map(|file| seccomp::map(&file)));
    }
    store.close().expect("a clean close");
}

#[test]
fn dl_09_df_03_sc_02_an_open_store_never_maps_a_file_not_even_for_a_moment() {
    for (maps, signal) in [("no", None), ("yes", Some(libc::SIGSYS))] {
        let dir = temp_dir();
        let status = child("cases::child_that_maps_no_file", dir.path()).env(MAPS, maps).status().expect("a child");
        assert_eq!((status.signal(), status.success()), (signal, signal.is_none()), "{maps}: {status}");
    }
}

#[test]
fn df_05_df_09_files_follow_the_preallocation_mode_on_a_drive_and_on_tmpfs() {
    for dir in test_dirs() {
        for preallocate in [Preallocate::Written, Preallocate::Allocated, Preallocate::Off] {
            let root = dir.path().join(format!("{preallocate:?}"));
            let config = Config { preallocate, spare_bytes_max: 0, ..small(&root) };
            let store = open(config.clone());
            let allocates = store.capabilities().fallocate.iter().any(|mode| mode == "allocate");
            assert!(allocates, "the probe found {:?}", store.capabilities().fallocate);
            let log = log_of(&store, "files");
            let size = config.segment_bytes;
            for number in 0..30 {
                append(&log, &bytes_of(number, 15_000));
                // The first segment counts as a roll too. The active segment's successor may still be in preparation.
                for segment in segments(&root).into_iter().take(store.counters().rolls as usize) {
                    let found = std::fs::metadata(segment.join("data.0")).expect("a data file");
                    let is_whole = found.len() == size && found.blocks() * 512 >= size;
                    assert!(is_whole || preallocate == Preallocate::Off, "{segment:?}: {} bytes", found.len());
                }
            }
            let rolls = store.counters().rolls as usize;
            assert!(rolls >= 3, "{rolls}");
            let active = segments(&root)[rolls - 1].join("data.0");
            let grows = std::fs::metadata(&active).expect("a data file").blocks() * 512 < size;
            assert_eq!(grows, preallocate == Preallocate::Off, "{}", active.display());
            assert_eq!(values(&log).len(), 30);
            store.close().expect("a clean close");
        }
    }
}
