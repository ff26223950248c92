//! Buffered and direct I/O with each preallocation mode, on a drive and on tmpfs.

use std::path::Path;
use strandline::{Config, DirectIo, Offset, Preallocate};
use strandline_tests::real::{append, bytes_of, log_of, one, open, small, temp_dir, values};

/// Fills some segments and reads them back, across several restarts.
fn round_trip(config: &Config) {
    let mut wanted: Vec<Vec<u8>> = Vec::new();
    for incarnation in 0..3 {
        let store = open(config.clone());
        let log = log_of(&store, "trip");
        assert!(values(&log) == wanted, "incarnation {incarnation} of {config:?}");
        let fresh: Vec<_> =
            (0..100_u64).map(|number| bytes_of(incarnation * 100 + number, (number * 53 % 7_000) as usize)).collect();
        let waiting: Vec<_> = fresh.iter().map(|value| log.append(one(&log, value)).expect("capacity")).collect();
        for (number, pending) in waiting.into_iter().enumerate() {
            assert_eq!(pending.wait().expect("an append").first, Offset((wanted.len() + number) as u64));
        }
        wanted.extend(fresh);
        assert!(values(&log) == wanted, "incarnation {incarnation} of {config:?}");
        assert!(store.counters().rolls >= 2, "{:?}", store.counters());
        assert!(store.report().damaged.is_empty() && store.report().torn_bytes == 0, "{:?}", store.report());
        if incarnation == 1 { drop(store) } else { store.close().expect("a clean close") }
    }
}

#[test]
fn every_preallocation_and_io_mode_keeps_the_records() {
    for preallocate in [Preallocate::Written, Preallocate::Allocated, Preallocate::Off] {
        for direct in [DirectIo::Auto, DirectIo::Off] {
            let dir = temp_dir();
            round_trip(&Config { preallocate, direct, ..small(dir.path()) });
        }
    }
}

#[test]
fn a_store_may_change_between_direct_and_buffered() {
    let dir = temp_dir();
    for direct in [DirectIo::Auto, DirectIo::Off, DirectIo::Auto, DirectIo::Off] {
        let store = open(Config { direct, ..small(dir.path()) });
        append(&log_of(&store, "both"), b"v");
    }
    let store = open(small(dir.path()));
    assert_eq!(values(&log_of(&store, "both")).len(), 4);
}

#[test]
fn tmpfs_uses_buffered_io_and_reports_why() {
    let memory = Path::new("/dev/shm");
    assert!(memory.is_dir(), "the tests need a tmpfs at /dev/shm");
    let dir = tempfile::tempdir_in(memory).expect("a temporary directory");
    let store = open(small(dir.path()));
    let capabilities = store.capabilities();
    assert_eq!((capabilities.filesystem.kind.as_str(), capabilities.direct.effective), ("tmpfs", false));
    assert!(!capabilities.direct.reason.is_empty());
    store.close().expect("a clean close");
    round_trip(&small(dir.path()));
}

#[test]
fn the_capability_report_describes_the_backend_and_direct_io() {
    let dir = temp_dir();
    let store = open(small(dir.path()));
    let capabilities = store.capabilities();
    assert_eq!(capabilities.ring.arena_bytes, 1 << 20);
    assert!(!capabilities.kernel.is_empty() && !capabilities.filesystem.kind.is_empty(), "{capabilities:?}");
    // The background thread has a ring of its own, for which the locked memory may run out.
    if capabilities.backend == "uring" {
        assert!(store.counters().without_ring <= 1);
        assert!(capabilities.ring.restricted && capabilities.ring.files_registered, "{capabilities:?}");
        assert!(capabilities.ring.buffers_registered || !capabilities.ring.reasons.is_empty(), "{capabilities:?}");
    } else {
        assert!(capabilities.backend == "posix" && store.counters().without_ring >= 1, "{capabilities:?}");
    }
    assert!(capabilities.direct.alignment >= 4096 && !capabilities.direct.reason.is_empty(), "{capabilities:?}");
    store.close().expect("a clean close");
    let store = open(Config { direct: DirectIo::Off, ..small(dir.path()) });
    assert!(!store.capabilities().direct.effective);
}
