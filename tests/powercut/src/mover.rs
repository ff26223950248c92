//! Clones and defragments the store's files while a workload runs, as backup and maintenance programs do.

use crate::mounted::FileSystem;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use strandline_testkit::{Random, moves};

/// Most writes must still meet blocks that have not moved, or no flush would be shared.
const PAUSE: Duration = Duration::from_millis(10);

/// Runs `work`, and meanwhile moves the files under `root`. Also returns how many moves succeeded.
pub(crate) fn beside<T>(kind: FileSystem, root: &Path, seed: u64, work: impl FnOnce() -> T) -> (T, u64) {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let mover = scope.spawn(|| {
            let mut random = Random::salted(seed, 600);
            let mut moved = 0;
            while !is_over.load(Relaxed) {
                std::thread::sleep(PAUSE);
                let files = files_under(root);
                if !files.is_empty() {
                    let file = &files[random.below_u64(files.len() as u64) as usize];
                    moved += u64::from(move_file(kind, file, &root.with_file_name("moved"), &mut random));
                }
            }
            moved
        });
        let result = work();
        is_over.store(true, Relaxed);
        (result, mover.join().expect("the mover does not panic"))
    })
}

/// A failure is normal, since the store removes and truncates files meanwhile.
fn move_file(kind: FileSystem, file: &Path, scratch: &Path, random: &mut Random) -> bool {
    match kind {
        FileSystem::Ext4 | FileSystem::Ext4FastCommit => moves::defragment(file, scratch).is_ok(),
        // Without a journal, a move itself is not safe against a power cut.
        FileSystem::Ext4NoJournal => false,
        FileSystem::Xfs if !random.one_in(8) => moves::clone(file, scratch).is_ok(),
        FileSystem::Btrfs => moves::clone(file, scratch).is_ok(),
        // It must skip the file, which is marked for that.
        FileSystem::Xfs | FileSystem::XfsNoReflink => {
            _ = crate::mounted::run("xfs_fsr", &[&file.to_string_lossy()]);
            false
        }
    }
}

fn files_under(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            files.extend(files_under(&entry.path()));
        } else {
            files.push(entry.path());
        }
    }
    files
}
