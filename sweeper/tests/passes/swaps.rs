//! Races orphan passes and the remover against repeated swaps of a directory for a link or mount to unrelated files.
//! Those files must survive.

use super::common::{log, topic};
use super::orphans::{OrphanFixture, append, copy};
use rustix::fs::{SeekFrom, seek};
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use std::collections::HashSet;
use std::fs;
use std::io::Read;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use strandline::RangeNumber;

/// The minimum number of orphans to quarantine during a test.
const QUARANTINED_MIN: usize = 30;
/// The timeout of a test.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout per swap in long campaigns, which make about 100 swaps per second.
const TIMEOUT_PER_SWAP: Duration = Duration::from_millis(30);

/// The store is reopened after this long without a quarantine.
const REOPEN_AFTER: Duration = Duration::from_secs(2);

/// What replaces the entry that is pending removal.
#[derive(Clone, Copy, Debug)]
enum Replacement {
    /// A symbolic link to the tree replaces the directory.
    Link,
    /// A hard link to the tree's file replaces the data file.
    HardLink,
    /// The tree is mounted over the directory.
    Bind,
}

/// An unrelated tree that must survive. It holds a copy of the orphan and a marker file.
struct Canary {
    root: tempfile::TempDir,
    /// The start of its data file. The rest, up to `FILE_BYTES`, is a hole.
    data: Vec<u8>,
}

impl Canary {
    fn of(orphan: &Path) -> Canary {
        let root = tempfile::tempdir().expect("a directory");
        let tree = root.path().join("tree");
        copy(orphan, &tree);
        fs::write(tree.join("canary"), "alive").expect("written");
        let data = fs::read(tree.join("data.0")).expect("read");
        let file = fs::File::options().write(true).open(tree.join("data.0")).expect("there");
        file.set_len(FILE_BYTES).expect("made longer");
        Canary { root, data }
    }

    fn tree(&self) -> PathBuf {
        self.root.path().join("tree")
    }

    fn assert_intact(&self) {
        let tree = self.tree();
        assert_eq!(fs::read_to_string(tree.join("canary")).expect("read"), "alive");
        let mut file = fs::File::open(tree.join("data.0")).expect("there");
        assert_eq!(file.metadata().expect("there").len(), FILE_BYTES, "its file was resized");
        let (mut start, mut rest) = (vec![0; self.data.len()], Vec::new());
        file.read_exact(&mut start).expect("read");
        // Skip the hole: reading it in every round would dominate the test.
        if seek(&file, SeekFrom::Data(start.len() as u64)) != Err(rustix::io::Errno::NXIO) {
            file.read_to_end(&mut rest).expect("read");
        }
        assert!(start == self.data && rest.iter().all(|byte| *byte == 0), "bytes of its file changed");
        assert_eq!(fs::read_dir(&tree).expect("there").count(), 2);
        assert!(fs::metadata(tree.join("data.0")).expect("there").nlink() >= 1);
    }
}

/// Repeatedly swaps directories that are pending removal.
struct Swapper<'a> {
    replacement: Replacement,
    tree: &'a Path,
    aside: &'a Path,
    stop: &'a AtomicBool,
}

/// The number of completed swaps.
#[derive(Debug, Default)]
struct Swaps {
    in_place: AtomicU64,
    in_trash: AtomicU64,
}

/// How long each state of a swap lasts, so that a pass can observe either.
const HALF_SWAP: Duration = Duration::from_micros(15);
/// How long an orphan is swapped in place. It is then left alone, since a changing directory is never quarantined.
const IN_PLACE: Duration = Duration::from_millis(10);
/// How long a quarantined orphan stays in the trash, where it is also swapped.
const HOLD_MS: u64 = 20;
/// How long it is swapped in the trash. If its deletion has failed by then, it is in backoff.
const IN_TRASH: Duration = Duration::from_millis(60);
/// Large enough that the remover truncates the file before unlinking it.
const FILE_BYTES: u64 = 8 << 20;

impl Swapper<'_> {
    /// Creates orphans one at a time, and swaps each in place and again in the trash.
    fn run(&self, path: &Path, trash: &Path, swaps: &Swaps) {
        let mut seen = HashSet::new();
        while !self.stop.load(Ordering::Acquire) {
            self.make(path);
            self.swap_for(path, IN_PLACE, &swaps.in_place);
            while let Some(waiting) = self.next_in(trash, path, &mut seen) {
                self.swap_for(&waiting, IN_TRASH, &swaps.in_trash);
            }
        }
    }

    /// Waits for the next quarantined orphan.
    fn next_in(&self, trash: &Path, path: &Path, seen: &mut HashSet<PathBuf>) -> Option<PathBuf> {
        loop {
            let mut entries: Vec<PathBuf> =
                fs::read_dir(trash).expect("there").filter_map(|entry| Some(entry.ok()?.path())).collect();
            // A link that was in place during the move is now in the trash. The store leaves it alone, along with its
            // orphan, so remove it.
            entries.retain(|entry| !entry.is_symlink() || fs::remove_file(entry).is_err());
            if matches!(self.replacement, Replacement::Bind) {
                // Retry failed unmounts, which would otherwise stay forever. A mount made during the move is now in
                // the trash.
                for mounted in entries.iter().map(PathBuf::as_path).chain([path]) {
                    let _ = unmount(mounted, UnmountFlags::DETACH);
                }
            }
            if let Some(new) = entries.into_iter().find(|entry| !seen.contains(entry)) {
                seen.insert(new.clone());
                return Some(new);
            }
            if !path.exists() || self.stop.load(Ordering::Acquire) {
                return None;
            }
            std::thread::yield_now();
        }
    }

    fn swap_for(&self, path: &Path, time: Duration, count: &AtomicU64) {
        let until = Instant::now() + time;
        while Instant::now() < until && self.swap(path) {
            count.fetch_add(1, Ordering::Relaxed);
            spin();
        }
    }

    /// Swaps the directory at `path` and swaps it back. Returns false if it no longer exists.
    fn swap(&self, path: &Path) -> bool {
        match self.replacement {
            Replacement::Link => self.exchange(path, || symlink(self.tree, path)),
            Replacement::HardLink => {
                let file = path.join("data.0");
                self.exchange(&file, || fs::hard_link(self.tree.join("data.0"), &file))
            }
            Replacement::Bind => {
                let is_mounted = mount_bind(self.tree, path).is_ok();
                spin();
                is_mounted && unmount(path, UnmountFlags::DETACH).is_ok()
            }
        }
    }

    /// Moves `path` aside, calls `put` to replace it, and moves it back.
    fn exchange(&self, path: &Path, put: impl FnOnce() -> std::io::Result<()>) -> bool {
        if fs::rename(path, self.aside).is_err() {
            return false;
        }
        let replaced = put().is_ok();
        spin();
        let _ = fs::remove_file(path);
        if fs::rename(self.aside, path).is_ok() {
            return replaced;
        }
        // Its directory is gone, or the store has reused the name.
        let _ = fs::remove_file(self.aside).or_else(|_| fs::remove_dir_all(self.aside));
        false
    }

    /// Creates another orphan, if the last one was quarantined.
    fn make(&self, path: &Path) {
        if fs::create_dir(path).is_ok() {
            let _ = fs::copy(self.tree.join("data.0"), path.join("data.0"));
        }
    }
}

fn spin() {
    let until = Instant::now() + HALF_SWAP;
    while Instant::now() < until {
        std::hint::spin_loop();
    }
}

/// Unmounts everything below a directory on drop, since a mount moves with the directory that it covers.
struct UnmountGuard(PathBuf);

impl Drop for UnmountGuard {
    fn drop(&mut self) {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        for path in mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new) {
            if path.starts_with(&self.0) {
                let _ = unmount(path, UnmountFlags::DETACH);
            }
        }
    }
}

/// Swaps orphans at least `wanted` times, in place and in the trash, while passes quarantine and then delete them.
fn swap_orphans(replacement: Replacement, wanted: u64) {
    let mut fixture = OrphanFixture::new();
    let orphan = fixture.orphan("swapped");
    let (path, trash) = (fixture.path(&orphan), fixture.path("trash"));
    let canary = Canary::of(&path);
    (fixture.limits.review.sightings, fixture.limits.age_min_ms, fixture.limits.hold_ms) = (1, 0, HOLD_MS);
    let (aside, tree) = (fixture.root.path().join("swap"), canary.tree());
    let _unmount_guard = UnmountGuard(fixture.root.path().to_owned());
    let (stop, swaps) = (AtomicBool::new(false), Swaps::default());
    let swapper = Swapper { replacement, tree: &tree, aside: &aside, stop: &stop };
    let (mut passes, mut quarantined, mut deleted, mut last) = (0_u64, 0, 0, None);
    let counted = || (swaps.in_place.load(Ordering::Relaxed), swaps.in_trash.load(Ordering::Relaxed));
    let (started, timeout) = (Instant::now(), TIMEOUT.max(TIMEOUT_PER_SWAP * wanted as u32));
    let mut progress = started;
    std::thread::scope(|scope| {
        scope.spawn(|| swapper.run(&path, &trash, &swaps));
        while counted().0 + counted().1 < wanted || quarantined < QUARANTINED_MIN {
            let outcome = fixture.try_pass();
            if let Ok(report) = &outcome {
                if !report.given_up.is_empty() {
                    progress = Instant::now();
                } else if progress.elapsed() > REOPEN_AFTER {
                    // A failed deletion backs off until the store is reopened, and blocks copies with the same UID.
                    fixture.reopen();
                    progress = Instant::now();
                }
                quarantined += report.given_up.len();
                deleted += report.let_go.gone.len();
            }
            last = Some(outcome);
            passes += 1;
            if started.elapsed() > timeout {
                break;
            }
        }
        stop.store(true, Ordering::Release);
    });
    let elapsed = started.elapsed();
    eprintln!("{replacement:?}: {swaps:?}, {passes} passes, {quarantined} quarantined, {deleted} deleted, {elapsed:?}");
    canary.assert_intact();
    fixture.still_works();
    assert!(elapsed < timeout, "{quarantined} of {QUARANTINED_MIN} were quarantined; last pass: {last:?}");
}

/// Swaps the directories of deleted segments at least `wanted` times, while the store removes or recycles them.
fn swap_deleted_segments(replacement: Replacement, wanted: u64) {
    // Paced removal would start after the swaps have ended.
    let fixture = OrphanFixture::with(|config| config.removal = strandline::Removal::Unpaced);
    let aside = fixture.root.path().join("swap");
    let (stop, swaps, mut gone) = (AtomicBool::new(false), AtomicU64::new(0), 0);
    let (started, timeout) = (Instant::now(), TIMEOUT.max(TIMEOUT_PER_SWAP * wanted as u32));
    let mut rounds = 0;
    while swaps.load(Ordering::Relaxed) < wanted || gone < QUARANTINED_MIN / 3 {
        assert!(started.elapsed() < timeout, "{replacement:?}: {swaps:?} swaps in {rounds} rounds, {gone} removed");
        let name = format!("gone{rounds}");
        let log = log(fixture.store(), &name);
        append(&log, 7);
        if rounds % 2 == 1 {
            super::common::fill(fixture.store(), &name, 1); // Only full files go to the pool.
        }
        // The sequence number is not always 0, since a log skips a name that a swapped spare file has taken.
        let seq = log.stats().wait().expect("statistics").segments[0].seq;
        let path = fixture.path(&format!("{name}-r0-s{}", seq.get()));
        let canary = Canary::of(&path);
        let tree = canary.tree();
        let _unmount_guard = UnmountGuard(fixture.root.path().to_owned());
        let swapper = Swapper { replacement, tree: &tree, aside: &aside, stop: &stop };
        std::thread::scope(|scope| {
            let swapping = scope.spawn(|| {
                // Removal must find the directory several times in a row, so some rounds pause between bursts.
                let pause = Duration::from_micros([0, 200, 1_000][rounds % 3]);
                for _ in 0..20 {
                    swapper.swap_for(&path, IN_PLACE / 20, &swaps);
                    std::thread::sleep(pause);
                }
            });
            fixture.store().delete_log(&topic(&name), RangeNumber::default()).expect("deleted");
            swapping.join().expect("it swaps");
        });
        rounds += 1;
        canary.assert_intact();
        gone += usize::from(!path.exists());
    }
    eprintln!("{replacement:?}: {swaps:?} swaps in {rounds} rounds, {gone} removed, {:?}", started.elapsed());
    fixture.still_works();
}

fn may_mount() -> bool {
    strandline_testkit::is_root("mount")
}

#[test]
fn os_14_a_symlink_swapped_for_an_orphan_is_never_followed() {
    swap_orphans(Replacement::Link, 800);
}

#[test]
fn os_14_a_hard_link_swapped_into_an_orphan_is_never_truncated() {
    swap_orphans(Replacement::HardLink, 1_500);
}

#[test]
fn os_14_a_mount_over_an_orphan_is_never_entered() {
    if may_mount() {
        swap_orphans(Replacement::Bind, 400);
    }
}

#[test]
fn os_14_a_symlink_swapped_for_a_deleted_segment_is_never_followed() {
    swap_deleted_segments(Replacement::Link, 800);
}

#[test]
fn os_14_a_hard_link_swapped_into_a_deleted_segment_is_never_truncated() {
    swap_deleted_segments(Replacement::HardLink, 800);
}

#[test]
fn os_14_a_mount_over_a_deleted_segment_is_never_entered() {
    if may_mount() {
        swap_deleted_segments(Replacement::Bind, 400);
    }
}

/// The campaigns: `cargo test -p strandline-sweeper --test sweeper -- --ignored os_14`.
#[test]
#[ignore = "100,000 swaps"]
fn os_14_campaign_of_links() {
    swap_orphans(Replacement::Link, 100_000);
}

#[test]
#[ignore = "100,000 swaps"]
fn os_14_campaign_of_hard_links() {
    swap_orphans(Replacement::HardLink, 100_000);
}

#[test]
#[ignore = "100,000 swaps"]
fn os_14_campaign_of_mounts() {
    if may_mount() {
        swap_orphans(Replacement::Bind, 100_000);
    }
}

#[test]
#[ignore = "100,000 swaps"]
fn os_14_campaign_of_deleted_segments() {
    swap_deleted_segments(Replacement::Link, 34_000);
    swap_deleted_segments(Replacement::HardLink, 33_000);
    if may_mount() {
        swap_deleted_segments(Replacement::Bind, 33_000);
    }
}
