//! The faults of one member, through each of which writes have to go on.

use super::cluster::{Cluster, NAMES};
use super::hosts;
use super::workload::Workload;
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    Kill,
    Pause,
    /// It starts again at once, with an empty disk.
    Wipe,
    /// It starts again at once, from an earlier image of its disk.
    Restore,
    /// The same for its records alone, so it keeps its node ID.
    RestoreRecords,
    /// This and the following ones need hosts.
    Isolate,
    /// It cannot reach one other member.
    CutLink,
    FullDisk,
    /// Every request to its file system fails, until the machine restarts.
    FailingDisk,
}

pub(crate) const FAULTS: [Fault; 9] = [
    Fault::Kill,
    Fault::Pause,
    Fault::Wipe,
    Fault::Restore,
    Fault::RestoreRecords,
    Fault::Isolate,
    Fault::CutLink,
    Fault::FullDisk,
    Fault::FailingDisk,
];

pub(crate) fn clear(directory: &Path) {
    for entry in std::fs::read_dir(directory).expect("listed").map(|entry| entry.expect("an entry").path()) {
        if entry.is_dir() { std::fs::remove_dir_all(entry) } else { std::fs::remove_file(entry) }.expect("removed");
    }
}

pub(crate) fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").args(["-a", "--sparse=always"]).arg(from.join(".")).arg(to).status();
    assert!(copied.expect("it starts").success());
}

/// Takes the free space. It is called again for what the member frees.
fn fill(directory: &Path) {
    let file = std::fs::File::options().write(true).create(true).truncate(false).open(directory.join("filler"));
    let file = file.expect("opened");
    for bytes in [64 << 20, 1 << 20, 4 << 10] {
        let length = || file.metadata().expect("it exists").len();
        while rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), length(), bytes).is_ok() {}
    }
}

/// Returns the longest pause of the writes from the fault until all members are in sync again. The fault lasts until
/// writes resume, and at least for `duration`.
pub(crate) async fn inject(
    cluster: &mut Cluster,
    workload: &Workload,
    fault: Fault,
    index: usize,
    duration: Duration,
) -> Duration {
    let node = cluster.settle().await.members[NAMES[index]];
    let directory = cluster.directory(index);
    let other = *cluster.active.range(index + 1..).chain(&cluster.active).next().expect("another member");
    if matches!(fault, Fault::Restore | Fault::RestoreRecords) {
        let part = if fault == Fault::Restore { directory.clone() } else { directory.join("data") };
        restore(cluster, workload, index, &part).await;
    }
    workload.take_longest_gap();
    match fault {
        Fault::Kill => cluster.kill(index),
        Fault::Pause => cluster.signal(index, Signal::STOP),
        Fault::Wipe => {
            cluster.kill(index);
            clear(&directory);
            cluster.start(index);
        }
        Fault::Restore | Fault::RestoreRecords => cluster.start(index),
        Fault::Isolate => hosts::isolate(NAMES[index], true),
        Fault::CutLink => hosts::cut(NAMES[index], other, true),
        Fault::FullDisk => fill(&directory),
        Fault::FailingDisk => hosts::fail(&directory),
    }
    let started = std::time::Instant::now();
    cluster
        .until("the fault has lasted", async |cluster| {
            if fault != Fault::FullDisk {
                return started.elapsed() >= duration;
            }
            fill(&directory);
            let status = cluster.client(Some(other), Duration::ZERO).status().await;
            started.elapsed() >= duration
                && status.is_ok_and(|status| status.placements.values().all(|own| !own.in_sync.contains(&node)))
        })
        .await;
    workload.await_progress(cluster).await;
    match fault {
        Fault::Kill => cluster.start(index),
        Fault::Pause => cluster.signal(index, Signal::CONT),
        Fault::Wipe | Fault::Restore | Fault::RestoreRecords => {}
        Fault::Isolate => hosts::isolate(NAMES[index], false),
        Fault::CutLink => hosts::cut(NAMES[index], other, false),
        Fault::FullDisk => std::fs::remove_file(directory.join("filler")).expect("removed"),
        Fault::FailingDisk => {
            cluster.kill(index);
            hosts::remount(&directory);
            cluster.start(index);
        }
    }
    let is_replaced = cluster.settle().await.members[NAMES[index]] != node;
    assert_eq!(is_replaced, matches!(fault, Fault::Wipe | Fault::Restore), "the node ID after {fault:?}");
    workload.await_progress(cluster).await;
    workload.take_longest_gap()
}

/// Leaves the member stopped, with a part of its disk as it was some acknowledged writes ago.
async fn restore(cluster: &mut Cluster, workload: &Workload, index: usize, part: &Path) {
    let image = tempfile::tempdir_in(cluster.place.path()).expect("a directory");
    cluster.kill(index);
    copy(part, image.path());
    cluster.start(index);
    // Once it is in sync with these writes, the others have seen its new process.
    workload.await_progress(cluster).await;
    cluster.settle().await;
    workload.await_progress(cluster).await;
    cluster.kill(index);
    // Records that go back without their counter leave it to replication to find the conflict.
    if part.ends_with("data") {
        std::fs::copy(part.join("identity"), image.path().join("identity")).expect("copied");
    }
    clear(part);
    copy(image.path(), part);
}
