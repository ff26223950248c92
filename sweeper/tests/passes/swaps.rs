//! What becomes of somebody else's files when a directory that is to go is swapped for a way to them, again and again, while passes look and
//! the remover removes.

use super::common::{log, topic};
use super::orphans::{Place, append, copy};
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

/// The fewest orphans that are given up meanwhile.
const GIVEN_UP: usize = 30;
/// A test that takes longer has shown nothing.
const TOO_LONG: Duration = Duration::from_secs(60);
/// The same for many: a campaign makes about a hundred in a second.
const LONG_FOR_A_SWAP: Duration = Duration::from_millis(30);

/// After so long without an orphan that is given up the store begins another life.
const REST: Duration = Duration::from_secs(2);

/// What takes the place of what is to go.
#[derive(Clone, Copy, Debug)]
enum Way {
    /// A symbolic link to the tree, for the directory.
    Link,
    /// A second name of the tree's file, for the file in it.
    HardLink,
    /// The tree itself, mounted over the directory.
    Bind,
}

/// Somebody else's tree: a copy of the orphan, and a file that no segment has.
struct Canary {
    place: tempfile::TempDir,
    /// The start of its data file. The rest, up to `FILE_BYTES`, is a hole.
    data: Vec<u8>,
}

impl Canary {
    fn of(orphan: &Path) -> Canary {
        let place = tempfile::tempdir().expect("a directory");
        let tree = place.path().join("tree");
        copy(orphan, &tree);
        fs::write(tree.join("canary"), "alive").expect("written");
        let data = fs::read(tree.join("data.0")).expect("read");
        let file = fs::File::options().write(true).open(tree.join("data.0")).expect("there");
        file.set_len(FILE_BYTES).expect("made longer");
        Canary { place, data }
    }

    fn tree(&self) -> PathBuf {
        self.place.path().join("tree")
    }

    fn is_whole(&self) {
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

/// Directories that are to go, in whose place something else comes and goes.
struct Swapper<'a> {
    way: Way,
    tree: &'a Path,
    aside: &'a Path,
    stop: &'a AtomicBool,
}

/// How often something else stood there, and the directory came back.
#[derive(Debug, Default)]
struct Swaps {
    in_place: AtomicU64,
    in_trash: AtomicU64,
}

/// How long each of the two stands there, so that whoever looks meets either.
const EACH: Duration = Duration::from_micros(15);
/// How long an orphan is swapped in its place. Then it is left alone, since one that changes is never given up.
const IN_PLACE: Duration = Duration::from_millis(10);
/// How long what was given up waits in the trash, swapped all the while, before it is let go.
const HOLD_MS: u64 = 20;
/// How long it is swapped there. One that could not be removed by then rests.
const IN_TRASH: Duration = Duration::from_millis(60);
/// As long as a file has to be for being cut before it is unlinked.
const FILE_BYTES: u64 = 8 << 20;

impl Swapper<'_> {
    /// One orphan after the other, each swapped where it stands and again in the trash.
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

    /// What was given up since: waited for.
    fn next_in(&self, trash: &Path, path: &Path, seen: &mut HashSet<PathBuf>) -> Option<PathBuf> {
        loop {
            let mut entries: Vec<PathBuf> =
                fs::read_dir(trash).expect("there").filter_map(|entry| Some(entry.ok()?.path())).collect();
            // A link that stood there just while the directory was moved is in the trash now. The store leaves it alone, and its orphan for as long as it is there.
            entries.retain(|entry| !entry.is_symlink() || fs::remove_file(entry).is_err());
            if matches!(self.way, Way::Bind) {
                // What could not be taken away at once would stay for good. It may have come along into the trash: what is mounted just while its directory is
                // moved ends up there.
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

    /// Once there and back, for the directory at `path`. False when it is not there any more.
    fn swap(&self, path: &Path) -> bool {
        match self.way {
            Way::Link => self.exchange(path, || symlink(self.tree, path)),
            Way::HardLink => {
                let file = path.join("data.0");
                self.exchange(&file, || fs::hard_link(self.tree.join("data.0"), &file))
            }
            Way::Bind => {
                let is_mounted = mount_bind(self.tree, path).is_ok();
                spin();
                is_mounted && unmount(path, UnmountFlags::DETACH).is_ok()
            }
        }
    }

    /// Puts `path` aside, something else in its place, and it back again.
    fn exchange(&self, path: &Path, put: impl FnOnce() -> std::io::Result<()>) -> bool {
        if fs::rename(path, self.aside).is_err() {
            return false;
        }
        let stood = put().is_ok();
        spin();
        let _ = fs::remove_file(path);
        if fs::rename(self.aside, path).is_ok() {
            return stood;
        }
        // Its directory is gone, or something of the store's has taken its place.
        let _ = fs::remove_file(self.aside).or_else(|_| fs::remove_dir_all(self.aside));
        false
    }

    /// Another orphan, where the last one was given up.
    fn make(&self, path: &Path) {
        if fs::create_dir(path).is_ok() {
            let _ = fs::copy(self.tree.join("data.0"), path.join("data.0"));
        }
    }
}

fn spin() {
    let until = Instant::now() + EACH;
    while Instant::now() < until {
        std::hint::spin_loop();
    }
}

/// Whatever is mounted below this directory is taken away, however the test ends: what was mounted over a directory moves with it.
struct Unmounted(PathBuf);

impl Drop for Unmounted {
    fn drop(&mut self) {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        for path in mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new) {
            if path.starts_with(&self.0) {
                let _ = unmount(path, UnmountFlags::DETACH);
            }
        }
    }
}

/// Swaps orphans so many times at least, where they stand and in the trash, while passes look at them that give up what is left alone and let
/// it go a moment later.
fn swapped_meanwhile(way: Way, wanted: u64) {
    let mut place = Place::new();
    let orphan = place.orphan("swapped");
    let (path, trash) = (place.path(&orphan), place.path("trash"));
    let canary = Canary::of(&path);
    (place.limits.review.sightings, place.limits.age_min_ms, place.limits.hold_ms) = (1, 0, HOLD_MS);
    let (aside, tree) = (place.root.path().join("swap"), canary.tree());
    let _unmounted = Unmounted(place.root.path().to_owned());
    let (stop, swaps) = (AtomicBool::new(false), Swaps::default());
    let swapper = Swapper { way, tree: &tree, aside: &aside, stop: &stop };
    let (mut passes, mut given_up, mut let_go, mut last) = (0_u64, 0, 0, None);
    let counted = || (swaps.in_place.load(Ordering::Relaxed), swaps.in_trash.load(Ordering::Relaxed));
    let (started, too_long) = (Instant::now(), TOO_LONG.max(LONG_FOR_A_SWAP * wanted as u32));
    let mut progress = started;
    std::thread::scope(|scope| {
        scope.spawn(|| swapper.run(&path, &trash, &swaps));
        while counted().0 + counted().1 < wanted || given_up < GIVEN_UP {
            let outcome = place.try_pass();
            if let Ok(report) = &outcome {
                if !report.given_up.is_empty() {
                    progress = Instant::now();
                } else if progress.elapsed() > REST {
                    // What could not be removed rests until the next life, and another of its kind is not given up meanwhile.
                    place.reopen();
                    progress = Instant::now();
                }
                given_up += report.given_up.len();
                let_go += report.let_go.gone.len();
            }
            last = Some(outcome);
            passes += 1;
            if started.elapsed() > too_long {
                break;
            }
        }
        stop.store(true, Ordering::Release);
    });
    let took = started.elapsed();
    eprintln!("{way:?}: {swaps:?}, {passes} passes, {given_up} given up, {let_go} let go, {took:?}");
    canary.is_whole();
    place.still_works();
    assert!(took < too_long, "{given_up} of {GIVEN_UP} were given up, and the last pass: {last:?}");
}

/// Swaps the directories of segments that a live store has given up, so many times at least, while they are on their way out or into the pool.
fn swapped_on_its_way_out(way: Way, wanted: u64) {
    // Paced removal would start after the swaps have ended.
    let place = Place::with(|config| config.removal = strandline::Removal::Unpaced);
    let aside = place.root.path().join("swap");
    let (stop, swaps, mut gone) = (AtomicBool::new(false), AtomicU64::new(0), 0);
    let (started, too_long) = (Instant::now(), TOO_LONG.max(LONG_FOR_A_SWAP * wanted as u32));
    let mut rounds = 0;
    while swaps.load(Ordering::Relaxed) < wanted || gone < GIVEN_UP / 3 {
        assert!(started.elapsed() < too_long, "{way:?}: {swaps:?} swaps in {rounds} rounds, {gone} went");
        let name = format!("gone{rounds}");
        let log = log(place.store(), &name);
        append(&log, 7);
        if rounds % 2 == 1 {
            super::common::fill(place.store(), &name, 1); // Only full files go to the pool.
        }
        // Not always the first: what was swapped into a spare file's place lies under that name, and the log went on under the next.
        let seq = log.stats().wait().expect("statistics").segments[0].seq;
        let path = place.path(&format!("{name}-r0-s{}", seq.get()));
        let canary = Canary::of(&path);
        let tree = canary.tree();
        let _unmounted = Unmounted(place.root.path().to_owned());
        let swapper = Swapper { way, tree: &tree, aside: &aside, stop: &stop };
        std::thread::scope(|scope| {
            let swapping = scope.spawn(|| {
                // Removal must find the directory several times in a row, so some rounds pause between bursts.
                let pause = Duration::from_micros([0, 200, 1_000][rounds % 3]);
                for _ in 0..20 {
                    swapper.swap_for(&path, IN_PLACE / 20, &swaps);
                    std::thread::sleep(pause);
                }
            });
            place.store().delete_log(&topic(&name), RangeNumber::default()).expect("deleted");
            swapping.join().expect("it swaps");
        });
        rounds += 1;
        canary.is_whole();
        gone += usize::from(!path.exists());
    }
    eprintln!("{way:?}: {swaps:?} swaps in {rounds} rounds, {gone} went, {:?}", started.elapsed());
    place.still_works();
}

fn may_mount() -> bool {
    strandline_testkit::is_root("mount")
}

#[test]
fn os_14_a_directory_that_becomes_a_link_leads_nowhere() {
    swapped_meanwhile(Way::Link, 800);
}

#[test]
fn os_14_a_file_that_gets_a_second_name_is_never_cut() {
    swapped_meanwhile(Way::HardLink, 1_500);
}

#[test]
fn os_14_a_directory_that_another_is_mounted_over_leads_nowhere() {
    if may_mount() {
        swapped_meanwhile(Way::Bind, 400);
    }
}

#[test]
fn os_14_a_segment_on_its_way_out_that_becomes_a_link_leads_nowhere() {
    swapped_on_its_way_out(Way::Link, 800);
}

#[test]
fn os_14_a_segment_on_its_way_out_that_gets_a_hard_link_is_never_cut() {
    swapped_on_its_way_out(Way::HardLink, 800);
}

#[test]
fn os_14_a_segment_on_its_way_out_that_is_mounted_over_leads_nowhere() {
    if may_mount() {
        swapped_on_its_way_out(Way::Bind, 400);
    }
}

/// The campaigns: `cargo test -p strandline-sweeper --test sweeper -- --ignored os_14`.
#[test]
#[ignore = "100,000 swaps"]
fn os_14_campaign_of_links() {
    swapped_meanwhile(Way::Link, 100_000);
}

#[test]
#[ignore = "100,000 swaps"]
fn os_14_campaign_of_second_names() {
    swapped_meanwhile(Way::HardLink, 100_000);
}

#[test]
#[ignore = "100,000 swaps"]
fn os_14_campaign_of_mounts() {
    if may_mount() {
        swapped_meanwhile(Way::Bind, 100_000);
    }
}

#[test]
#[ignore = "100,000 swaps"]
fn os_14_campaign_of_segments_on_their_way_out() {
    swapped_on_its_way_out(Way::Link, 34_000);
    swapped_on_its_way_out(Way::HardLink, 33_000);
    if may_mount() {
        swapped_on_its_way_out(Way::Bind, 33_000);
    }
}
