//! A file system that is read-only, from the start or from some moment on.

use crate::lifecycle::{attempt, with_timeout};
use rustix::io::Errno;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use strandline::{AppendError, Offset, OpenError, Store};
use strandline_disk::host::SetupError;
use strandline_testkit::child::{NOBODY, child_with};
use strandline_testkit::mounted::Mounted;
use strandline_tests::real::{append, log_of, open, small, values, values_from};

fn images() -> impl Iterator<Item = (&'static str, Mounted)> {
    let kinds: [(&str, u64, &[&str]); 3] = [
        ("ext4", 64, &["mkfs.ext4", "-q", "-F", "-b", "4096"]),
        ("xfs", 320, &["mkfs.xfs", "-q", "-f"]),
        ("btrfs", 128, &["mkfs.btrfs", "-q", "-f"]),
    ];
    kinds.into_iter().filter_map(|(kind, size, mkfs)| Some((kind, Mounted::new(size, mkfs, &[], "defaults")?)))
}

#[test]
fn a_store_on_a_read_only_file_system_is_refused_as_such_and_opens_when_it_is_writable_again() {
    for (kind, mut image) in images() {
        let root = image.root();
        let store = open(small(&root));
        append(&log_of(&store, "kept"), b"v");
        store.close().expect("a clean close");
        image.remount("ro");
        for root in [root.clone(), image.at("another")] {
            let refused = with_timeout({
                let config = small(&root);
                move || Store::open(config).expect_err("nothing can be written")
            });
            let OpenError::Setup(why) = refused else { panic!("{refused}") };
            assert_eq!(*why, SetupError::ReadOnly { path: root });
            assert!(why.to_string().contains("remount,rw"), "{why}");
        }
        image.remount("rw");
        let store = open(small(&root));
        let log = log_of(&store, "kept");
        assert_eq!(values(&log), [b"v"], "{kind}");
        append(&log, b"v");
        store.close().expect("a clean close");
    }
}

/// Passes the read-only path to the child.
const ROOT_VARIABLE: &str = "STRANDLINE_TEST_READ_ONLY";

#[test]
fn an_unprivileged_user_also_gets_the_read_only_error() {
    let test = "read_only::an_unprivileged_user_also_gets_the_read_only_error";
    let Some(path) = std::env::var_os(ROOT_VARIABLE).map(PathBuf::from) else {
        for (_, mut image) in images() {
            std::fs::create_dir(image.root()).expect("made");
            chown(image.root(), Some(NOBODY), Some(NOBODY)).expect("chown");
            image.remount("ro");
            assert_eq!(child_with(test, true, |child| child.env(ROOT_VARIABLE, image.root())), None, "it ran");
        }
        return;
    };
    let refused = Store::open(small(&path)).expect_err("nothing can be written");
    let OpenError::Setup(why) = refused else { panic!("{refused}") };
    assert_eq!(*why, SetupError::ReadOnly { path });
}

/// ext4 remounts itself read-only after an error, without warning and with files still open.
#[test]
fn a_file_system_that_becomes_read_only_refuses_appends_serves_reads_and_loses_nothing() {
    let ext4 = ["mkfs.ext4", "-q", "-F", "-b", "4096"];
    let Some(mut image) = Mounted::new(64, &ext4, &[], "errors=remount-ro") else { return };
    let root = image.root();
    let store = open(small(&root));
    let (log, other) = (log_of(&store, "log"), log_of(&store, "other"));
    let mut kept = Vec::new();
    for number in 0..20_u8 {
        kept.push(vec![number; 20_000]);
        append(&log, &kept[usize::from(number)]);
    }
    append(&other, b"v");
    std::fs::write(format!("/sys/fs/ext4/{}/trigger_fs_error", image.device()), "strandline").expect("an error");
    let marker = root.join("strandline.format");
    let (kept, start) = with_timeout(move || {
        for (number, log) in [&log, &log, &other, &log].into_iter().enumerate() {
            // Linux 6.1 still writes to allocated blocks of an open file, and reports the write as durable.
            let refused = match attempt(log, &[7; 20_000]) {
                Ok(_) if number == 2 => continue,
                Ok(_) => {
                    kept.push(vec![7; 20_000]);
                    continue;
                }
                Err(refused) => refused,
            };
            println!("{refused}");
            // A write or the next segment's preparation fails first. After a failed write the log stays failed.
            let source = match &refused {
                AppendError::Failed { failure, .. } | AppendError::Latched { failure, .. } => &failure.source,
                AppendError::Prepare { source, .. } => source,
                other => panic!("append {number}: {other}"),
            };
            assert!([Errno::ROFS, Errno::IO].contains(&source.errno), "append {number}: {refused}");
        }
        // Linux 6.12 fails reads too. The records are then checked only after the remount.
        match std::fs::read(&marker) {
            Ok(_) => {
                assert!(values(&log) == kept, "what is there is read");
                assert_eq!(values(&other)[0], b"v");
            }
            Err(error) => println!("the file system serves no reads: {error}"),
        }
        let trimmed = log.trim(Offset(3)).wait();
        println!("trim: {trimmed:?}");
        drop((log, other));
        println!("closed: {:?}", store.close());
        (kept, trimmed.unwrap_or(Offset(0)))
    });
    // ext4 records the error on the device, but nothing is actually corrupt.
    image.remount("rw");
    let store = open(small(&root));
    let log = log_of(&store, "log");
    assert!(store.report().damaged.is_empty(), "{:?}", store.report());
    let found = values_from(&log, start);
    assert!(found.starts_with(&kept[start.0 as usize..]), "{} records from {start} on", found.len());
    assert_eq!(values(&log_of(&store, "other"))[0], b"v");
    append(&log, b"goes on");
    store.close().expect("a clean close");
}
