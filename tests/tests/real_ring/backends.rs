//! The io_uring and POSIX backends, and the fallback when io_uring is unavailable. Tests that block system calls run in
//! a child process, since seccomp filters cannot be removed.

use crate::lifecycle::within;
use crate::warning_count;
use std::path::{Path, PathBuf};
use strandline::{Backend, Config, Offset, OpenError, Store};
use strandline_disk::host::{BACKEND_VARIABLE, SetupError};
use strandline_testkit::child::{child_at, root_of_child};
use strandline_testkit::{has_io_uring, seccomp};
use strandline_tests::real::{append, log_of, one, open, small, temp_dir, values};

const SETUP: u32 = 425;
const ENTER: u32 = 426;

/// Returns the store's root in the child. The parent reruns the test in a child, with `backend` in its environment.
fn child_root(test: &str, root: &Path, backend: Option<&str>) -> Option<PathBuf> {
    if let Some(root) = root_of_child() {
        return Some(root);
    }
    let status = child_at(&format!("backends::{test}"), root, false, |command| match backend {
        Some(backend) => command.env(BACKEND_VARIABLE, backend),
        None => command.env_remove(BACKEND_VARIABLE),
    });
    assert!(status.expect("it was run").success(), "the child failed: {status:?}");
    None
}

fn with(root: &Path, backend: Backend) -> Config {
    Config { backend, ..small(root) }
}

#[test]
fn ur_02_without_a_ring_a_store_falls_back_reports_it_and_warns_once() {
    let dir = temp_dir();
    let test = "ur_02_without_a_ring_a_store_falls_back_reports_it_and_warns_once";
    let Some(root) = child_root(test, dir.path(), None) else { return };
    warning_count::count("falling back to the POSIX backend");
    seccomp::refuse(SETUP, libc::EPERM);
    let store = open(Config { shards: 3, ..small(&root) });
    let capabilities = store.capabilities();
    let why = capabilities.fallback.clone().expect("a reason");
    assert_eq!(capabilities.backend, "posix");
    assert!(why.contains("blocked by policy: io_uring_setup failed with"), "{why}");
    assert!(capabilities.warnings.iter().any(|warning| warning.contains(&why)), "{:?}", capabilities.warnings);
    assert_eq!(store.report().fallback, Some(why));
    assert_eq!(store.counters().without_ring, 4, "three shards, and the thread that removes files");
    for topic in ["a", "b", "c", "d"] {
        append(&log_of(&store, topic), b"v");
    }
    store.close().expect("a clean close");
    assert_eq!(warning_count::counted(), 1, "one warning for all four");
    let store = open(Config { shards: 2, ..small(&root) });
    for topic in ["a", "b", "c", "d"] {
        assert_eq!(values(&log_of(&store, topic)), [b"v"]);
    }
}

/// Seccomp filters return EPERM or ENOSYS for calls newer than they are. The POSIX backend and readers must fall back.
#[test]
fn ur_02_the_posix_backend_needs_neither_openat2_nor_getrandom() {
    let dir = temp_dir();
    let test = "ur_02_the_posix_backend_needs_neither_openat2_nor_getrandom";
    let Some(root) = child_root(test, dir.path(), Some("posix")) else { return };
    seccomp::refuse_everywhere(libc::SYS_openat2 as u32, libc::EPERM);
    seccomp::refuse_everywhere(libc::SYS_getrandom as u32, libc::ENOSYS);
    let store = open(small(&root));
    for topic in ["a", "b"] {
        append(&log_of(&store, topic), b"v");
    }
    store.close().expect("a clean close");
    let store = open(small(&root));
    assert_eq!(["a", "b"].map(|topic| values(&log_of(&store, topic))), [[b"v"], [b"v"]]);
}

#[test]
fn ur_02_a_store_that_requires_a_ring_is_refused_without_one_and_leaves_no_lock() {
    if !has_io_uring() {
        return;
    }
    let dir = temp_dir();
    let test = "ur_02_a_store_that_requires_a_ring_is_refused_without_one_and_leaves_no_lock";
    let Some(root) = child_root(test, dir.path(), None) else { return };
    drop(open(with(&root, Backend::Uring)));
    seccomp::refuse(SETUP, libc::ENOSYS);
    for _ in 0..2 {
        let refused = Store::open(with(&root, Backend::Uring)).expect_err("there is no ring");
        let OpenError::Setup(why) = refused else { panic!("{refused}") };
        assert!(matches!(&*why, SetupError::BlockedByPolicy { call: "io_uring_setup", .. }), "{why}");
    }
    assert_eq!(open(with(&root, Backend::Posix)).counters().without_ring, 2);
}

#[test]
fn ur_13_the_environment_overrules_the_configuration_of_a_store() {
    let dir = temp_dir();
    let test = "ur_13_the_environment_overrules_the_configuration_of_a_store";
    let Some(root) = child_root(test, dir.path(), Some("posix")) else { return };
    for backend in [Backend::Uring, Backend::Auto] {
        let store = open(with(&root, backend));
        assert_eq!((store.capabilities().backend.as_str(), &store.report().fallback), ("posix", &None));
    }
}

#[test]
fn ur_13_a_backend_that_the_environment_misspells_refuses_the_store() {
    let dir = temp_dir();
    let test = "ur_13_a_backend_that_the_environment_misspells_refuses_the_store";
    let Some(root) = child_root(test, dir.path(), Some("syscalls")) else { return };
    let refused = Store::open(small(&root)).expect_err("an unknown backend");
    let OpenError::Setup(why) = refused else { panic!("{refused}") };
    assert_eq!(*why, SetupError::UnknownBackend { value: "syscalls".into() });
}

#[test]
fn ur_14_a_store_may_change_its_backend_between_opens() {
    if !has_io_uring() {
        return;
    }
    let dir = temp_dir();
    let test = "ur_14_a_store_may_change_its_backend_between_opens";
    let Some(root) = child_root(test, dir.path(), None) else { return };
    let backends = [Backend::Uring, Backend::Posix, Backend::Posix, Backend::Uring, Backend::Auto];
    for (incarnation, backend) in backends.into_iter().enumerate() {
        let store = open(with(&root, backend));
        match backend {
            Backend::Posix => assert_eq!(store.counters().without_ring, 2),
            Backend::Uring => assert_eq!(store.counters().without_ring, 0),
            Backend::Auto => {} // Other tests may hold this user's locked memory.
        }
        let log = log_of(&store, "both");
        assert_eq!(values(&log).len(), incarnation * 40);
        // Cross a segment boundary, so that each incarnation also prepares, rolls and seals.
        for number in 0..40_u8 {
            append(&log, &vec![number; 5_000]);
        }
        if incarnation % 2 == 0 { store.close().expect("a clean close") } else { drop(store) }
    }
}

/// If the ring fails under an open store, callers get errors instead of hanging, and the store reopens without a ring.
#[test]
fn ur_12_ur_14_a_revoked_ring_fails_its_store_and_the_posix_backend_reopens_it() {
    if !has_io_uring() {
        return;
    }
    let dir = temp_dir();
    let test = "ur_12_ur_14_a_revoked_ring_fails_its_store_and_the_posix_backend_reopens_it";
    if let Some(root) = child_root(test, dir.path(), None) {
        let store = open(with(&root, Backend::Uring));
        let log = log_of(&store, "cut");
        append(&log, b"acknowledged");
        seccomp::refuse_everywhere(ENTER, libc::EPERM);
        let failed =
            log.append(one(&log, b"not")).map(|pending| pending.wait().expect_err("there is no ring any more"));
        println!("{failed:?}");
        let refused = log.append(one(&log, b"not either")).map(|pending| pending.wait().expect_err("nor later"));
        println!("{refused:?}");
        assert!(within(10, || store.counters().shards_gone == 1), "the dead shard is not counted");
        return;
    }
    let store = open(with(dir.path(), Backend::Posix));
    let log = log_of(&store, "cut");
    assert_eq!(values(&log)[0], b"acknowledged");
    assert!(append(&log, b"goes on").first >= Offset(1));
}
