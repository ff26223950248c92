//! Full disks, using real file systems on loop devices.

use crate::lifecycle::unprivileged_on;
use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::policy::{Bound, Policy};
use strandline::{AppendError, Cleanup, Config, Log, Offset, RangeNumber, Record, Stage, Store};
use strandline_sweeper::compact::CompactLimits;
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::worker::Every;
use strandline_testkit::mounted::Mounted;
use strandline_tests::real::{self, append, log_of, one, read_from, topic};

/// A file that stands in for other programs' data.
struct Ballast(PathBuf);

impl Ballast {
    /// Fills the disk until `leave` bytes are free. With 0 it takes every block.
    fn fill(root: &Path, leave: u64) -> Ballast {
        let path = root.parent().expect("a mount point").join("ballast");
        let mut file = File::options().append(true).create(true).open(&path).expect("a file");
        // XFS preallocates ahead of appending writes while it has space, and frees the excess on close.
        let bulk = free(root).saturating_sub(leave);
        if leave > 0 && bulk > 0 {
            let end = file.metadata().expect("a length").len();
            rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), end, bulk).expect("allocated");
        }
        let mut piece = vec![1; 1 << 20];
        while free(root) > leave && !piece.is_empty() {
            let most = (free(root) - leave).clamp(1, piece.len() as u64) as usize;
            match file.write(&piece[..most]) {
                Ok(_) => {}
                Err(_) if leave == 0 => piece.truncate(piece.len() / 2),
                Err(error) => panic!("{error}"),
            }
        }
        file.sync_all().expect("synced");
        Ballast(path)
    }

    fn remove(self) {
        std::fs::remove_file(self.0).expect("removed");
    }
}

fn free(root: &Path) -> u64 {
    let found = rustix::fs::statvfs(root).expect("a file system");
    found.f_bavail * found.f_frsize
}

/// File systems and their sizes in MiB. Tests that run as root need ext4 without reserved blocks, which root may use.
const EXT4: (u64, &[&str]) = (96, &["mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0"]);
const EXT4_WITH_A_RESERVE: (u64, &[&str]) = (128, &["mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "20"]);
const XFS: (u64, &[&str]) = (400, &["mkfs.xfs", "-q", "-f"]);

fn image((size, mkfs): (u64, &[&str])) -> Option<Mounted> {
    Mounted::new(size, mkfs, &[], "defaults")
}

fn config(root: &Path) -> Config {
    Config { segment_bytes: 1 << 20, ..real::small(root) }
}

static VALUE: [u8; 30_000] = [7; 30_000];

/// A log with slightly more than `segments` segments of data.
fn filled(store: &Store, name: &str, segments: usize) -> Log {
    let log = log_of(store, name);
    for _ in 0..segments * 34 + 5 {
        append(&log, &VALUE);
    }
    log
}

fn attempt(log: &Log) -> Result<(), AppendError> {
    log.append(one(log, &VALUE)).expect("queued").wait().map(drop)
}

/// Polls a condition, and returns false on timeout.
fn within(seconds: u64, mut condition: impl FnMut() -> bool) -> bool {
    let until = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < until {
        if condition() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    false
}

/// Whether an append is rejected because free space is at the threshold.
fn is_refused(log: &Log) -> bool {
    match attempt(log) {
        Ok(()) | Err(AppendError::DiskFull { .. }) => false,
        Err(AppendError::DiskAlmostFull { free, mark, .. }) => free < mark + mark / 4,
        Err(other) => panic!("{other}"),
    }
}

fn directories(root: &Path, start: &str) -> usize {
    let entries = std::fs::read_dir(root).expect("listed");
    entries.filter(|entry| entry.as_ref().expect("an entry").file_name().to_string_lossy().starts_with(start)).count()
}

/// Runs both as an unprivileged user, who cannot use reserved blocks, and as root.
#[test]
fn df_02_a_store_on_a_full_disk_opens_reads_trims_deletes_and_recovers() {
    let test = "full_disk::df_02_a_store_on_a_full_disk_opens_reads_trims_deletes_and_recovers";
    for kind in [EXT4_WITH_A_RESERVE, XFS] {
        if let Some(root) = unprivileged_on(test, || image(kind)) {
            return fill_and_free(&root);
        }
    }
    for image in [EXT4, XFS].into_iter().filter_map(image) {
        fill_and_free(&image.root());
    }
}

fn fill_and_free(root: &Path) {
    let store = Store::open(Config { spare_bytes_max: 0, ..config(root) }).expect("a store");
    let (log, other) = (filled(&store, "log", 4), filled(&store, "other", 2));
    let kind = store.capabilities().filesystem.kind.clone();
    let direct = store.capabilities().direct.effective;
    assert!(within(10, || free(root) > 0 && root.join("strandline.reserve").exists()), "{kind}");
    let ballast = Ballast::fill(root, 0);
    assert!(within(30, || is_refused(&log)), "{kind}: {:?}", store.pressure());
    assert_eq!(store.pressure().stage, Stage::Hard, "{kind}");
    let end = log.latest();
    assert!(!read_from(&log, Offset(0)).expect("a full disk can be read").is_empty(), "{kind}");
    drop((log, other));
    store.close().expect("a clean close");

    let ballast = {
        std::mem::forget(ballast);
        Ballast::fill(root, 0)
    };
    eprintln!("{kind}: {} bytes are free", free(root));
    let store = Store::open(Config { spare_bytes_max: 0, ..config(root) }).expect("a full disk stops no open");
    assert_eq!(store.capabilities().direct.effective, direct, "{kind}: {:?}", store.capabilities().direct);
    assert_eq!(store.pressure().stage, Stage::Hard, "{kind}: {:?}", store.pressure());
    let log = log_of(&store, "log");
    assert_eq!(log.latest(), end, "{kind}");
    assert!(is_refused(&log), "{kind}");
    assert!(!read_from(&log, Offset(0)).expect("a full disk can be read").is_empty(), "{kind}");
    let before = directories(root, "log-");
    log.trim(Offset(end.0 - 1)).wait().expect("a trim needs no space");
    assert!(within(10, || directories(root, "log-") < before), "{kind}: files are removed");
    assert_eq!(log.earliest(), Offset(end.0 - 1));
    store.delete_log(&topic("other"), RangeNumber::default()).expect("a delete needs no space");
    assert!(within(10, || directories(root, "other-") == 0), "{kind}: a log is removed");

    ballast.remove();
    assert!(within(20, || attempt(&log).is_ok()), "{kind}: {:?}", store.pressure());
    assert!(within(30, || store.pressure().stage == Stage::Calm), "{kind}");
    store.close().expect("a clean close");
}

#[test]
fn an_inventory_makes_an_idle_store_notice_that_others_filled_the_disk() {
    let Some(mounted) = image(EXT4) else { return };
    let store = real::open(config(&mounted.root()));
    std::thread::sleep(Duration::from_millis(2_500)); // Wait out the samples taken after opening.
    let _ballast = Ballast::fill(&mounted.root(), 0);
    store.inventory().expect("listed");
    assert!(within(10, || store.pressure().stage == Stage::Hard));
}

fn files_in_the_pool(root: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(root.join("spare")).expect("a pool").map(|entry| entry.expect("an entry").path()).collect()
}

#[test]
fn df_07_the_spare_pool_is_freed_first_when_a_disk_fills() {
    for image in [EXT4, XFS].into_iter().filter_map(image) {
        let root = image.root();
        let config = Config { free_soft_bytes: Some(12 << 20), free_hard_bytes: Some(1 << 20), ..config(&root) };
        let store = Store::open(config).expect("a store");
        let log = filled(&store, "log", 8);
        log.trim(Offset(log.latest().0 - 1)).wait().expect("a trim");
        let kind = store.capabilities().filesystem.kind.clone();
        assert!(within(60, || store.counters().spare_files >= 2), "{kind}: {:?}", store.counters());
        // Track only these files, since the pool may be refilled once the pressure ends.
        let pooled = files_in_the_pool(&root);
        assert!(pooled.len() >= 2, "{kind}: {pooled:?}");
        let ballast = Ballast::fill(&root, 6 << 20);
        // Appends make the store sample free space. Until it has, take whatever the trim still frees.
        let gone = within(20, || {
            if store.pressure().risen == 0 {
                Ballast::fill(&root, 6 << 20);
            }
            attempt(&log).is_ok() && store.counters().spare_files == 0
        });
        assert!(gone, "{kind}: {:?} {:?}", store.pressure(), store.counters());
        // Freeing the pool may already have ended the pressure.
        assert!(store.pressure().risen > 0, "{kind}: {:?}", store.pressure());
        // The pool counts as empty while its last files, and one in preparation, are still being removed.
        let left = || -> Vec<&PathBuf> { pooled.iter().filter(|file| file.exists()).collect() };
        let is_empty = within(60, || left().is_empty());
        assert!(is_empty, "{kind}: {:?}, {:?}, {:?}", left(), store.pressure(), store.counters());
        ballast.remove();
        assert!(within(10, || store.pressure().stage == Stage::Calm), "{kind}: {:?}", store.pressure());
        store.close().expect("a clean close");
    }
}

#[test]
fn dl_12_the_capability_report_warns_of_a_file_system_that_discards() {
    let ext4 = ["mkfs.ext4", "-q", "-F", "-b", "4096"];
    for (options, warns) in [("discard", true), ("nodiscard", false)] {
        let Some(image) = Mounted::new(64, &ext4, &[], options) else { return };
        let store = Store::open(config(&image.root())).expect("a store");
        let warned = store.capabilities().warnings.iter().any(|warning| warning.contains("`discard`"));
        assert_eq!(warned, warns, "{options}: {:?}", store.capabilities().warnings);
        store.close().expect("a clean close");
    }
}

/// Live data takes half of the disk, which fills before the log reaches its dirty ratio. Compaction must still run when
/// appends need the space.
#[test]
fn cp_10_a_store_that_only_compacts_takes_many_times_what_its_disk_holds() {
    const KEYS: u64 = 1_400;
    let Some(image) = image(EXT4) else { return };
    let root = image.root();
    let fast = Config { compaction_bytes_per_second: None, ..config(&root) };
    let store = Arc::new(Store::open(fast).expect("a store"));
    let keeps =
        Policy { cleanup: Some(Cleanup::Compact), min_cleanable_dirty_ratio: Bound::Is(900), ..Policy::default() };
    let log = log_of(&store, "table");
    store.policies().define("table", &keeps, "test").expect("a policy");
    store.policies().bind(&topic("table"), "table", "test").expect("bound");
    let every = Every { interval: Duration::from_millis(500), limits: CompactLimits::default() };
    let schedule = Schedule { compaction: Some(every), scrub: None, ..Schedule::default() };
    let sweeper = Sweeper::start(store.clone(), schedule).expect("threads");
    let mut refused = 0;
    for number in 0..KEYS * 8 {
        let value = [&number.to_le_bytes()[..], &VALUE].concat();
        let try_append = || {
            let mut batch = log.batch();
            let key = (number % KEYS).to_le_bytes();
            batch.push(&Record { key: Some(&key), value: Some(&value), ..Record::default() }).expect("fits");
            let appended = log.append(batch.build().expect("a record")).expect("queued").wait();
            refused += u64::from(appended.is_err());
            appended.is_ok()
        };
        let health = || sweeper.compaction().map(|worker| worker.health());
        assert!(within(60, try_append), "value {number}: {:?}, {:?}", store.pressure(), health());
    }
    assert!(refused > 0, "the disk was never full: the test proves nothing");
    let mut rows: HashMap<Vec<u8>, Vec<u8>> = HashMap::new();
    log.table().catch_up(&mut rows).expect("a table");
    for number in KEYS * 7..KEYS * 8 {
        assert_eq!(rows[&(number % KEYS).to_le_bytes()[..]][..8], number.to_le_bytes());
    }
    drop(sweeper);
}

/// Copies a stopped store. On XFS the copy shares its blocks, so that overwriting either needs free space.
fn clone_store(root: &Path) {
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .arg("--reflink=always")
        .arg(root)
        .arg(root.with_file_name("copy"))
        .status();
    assert!(copied.expect("cp runs").success());
}

#[test]
fn a_store_with_shared_extents_opens_reads_and_deletes_on_a_full_disk() {
    for is_opened_before in [true, false] {
        let Some(image) = image(XFS) else { return };
        let (root, options) = (image.root(), Config { manifest_bytes: 8 << 20, ..config(&image.root()) });
        let store = real::open(options.clone());
        let end = filled(&store, "log", 4).latest();
        assert!(within(10, || root.join("strandline.reserve").exists()));
        store.close().expect("a clean close");
        clone_store(&root);
        if is_opened_before {
            let store = real::open(options.clone());
            Ballast::fill(&root, 0);
            log_of(&store, "log").trim(Offset(1)).wait().expect("a trim");
        }
        Ballast::fill(&root, 0);
        let store = real::open(options);
        let log = log_of(&store, "log");
        assert_eq!(read_from(&log, Offset(1)).expect("readable").len() as u64, end.0 - 1);
        log.trim(Offset(70)).wait().expect("a trim");
        store.delete_topic(&topic("log")).expect("a deletion");
        assert!(within(30, || directories(&root, "log-") == 0));
    }
}

/// A seal writes its footer at the end of the file, which leaves a hole if it is interrupted.
#[test]
fn a_sparse_active_segment_is_allocated_before_appends_are_acknowledged() {
    let Some(image) = image(XFS) else { return };
    let (root, size) = (image.root(), 16 << 20);
    let options = Config { segment_bytes: size, ..config(&root) };
    let store = real::open(options.clone());
    ["log", "other"].into_iter().for_each(|name| _ = append(&log_of(&store, name), b"first"));
    store.close().expect("a clean close");
    File::options()
        .write(true)
        .open(root.join("log-r0-s0/data.0"))
        .and_then(|file| file.set_len(size))
        .expect("a hole");

    let store = real::open(options.clone());
    let (log, other) = (log_of(&store, "log"), log_of(&store, "other"));
    [&log, &other].into_iter().for_each(|log| _ = append(log, b"second"));
    Ballast::fill(&root, 0);
    let acknowledged = (0..50).filter(|_| attempt(&log).is_ok()).count();
    drop(store);
    let store = real::open(options);
    let log = log_of(&store, "log");
    assert_eq!(read_from(&log, Offset(0)).expect("readable").len(), 2 + acknowledged);
    log.trim(Offset(1)).wait().expect("a trim");
}

#[test]
fn a_segment_that_does_not_fit_leaves_nothing_allocated() {
    let Some(image) = image((256, EXT4.1)) else { return };
    let root = image.root();
    let store = real::open(Config { free_soft_bytes: Some(0), free_hard_bytes: Some(0), ..Config::new(&root) });
    let log = log_of(&store, "log");
    (0..60).for_each(|_| _ = append(&log, &[7; 500_000]));
    log.seal().wait().expect("sealed");
    store.snapshot("waits-for-the-shrink", "test").expect("a snapshot");
    Ballast::fill(&root, 256 << 10);

    let refused = log.append(one(&log, &[7; 1_000_000])).expect("queued").wait();
    assert!(matches!(refused, Err(AppendError::DiskFull { .. })));
    assert_eq!(std::fs::metadata(root.join("log-r0-s1/data.0")).map_or(0, |file| file.len()), 0);
}

/// Unlike writes, a failed `fallocate` on ext4 leaves nothing free.
fn take_every_block(image: &Mounted) {
    let file = File::options().append(true).create(true).open(image.at("ballast")).expect("a file");
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 1 << 30).expect_err("it does not fit");
    file.sync_all().expect("synced");
}

#[test]
fn a_store_that_died_on_a_full_disk_closes_cleanly() {
    let Some(image) = image(EXT4) else { return };
    let config = |root: &Path| Config {
        segment_bytes: 16 << 20,
        free_soft_bytes: Some(0),
        free_hard_bytes: Some(0),
        ..config(root)
    };
    let store = real::open(config(&image.root()));
    let log = filled(&store, "log", 1);
    take_every_block(&image);
    assert!((0..2_000).any(|_| attempt(&log).is_err()));
    let _may_fail = log.seal().wait();

    let Some(crashed) = image.after_power_cut("defaults") else { return };
    for _ in 0..2 {
        take_every_block(&crashed);
        let reopened = real::open(config(&crashed.root()));
        assert_eq!(real::values(&log_of(&reopened, "log")).len() as u64, log.latest().0);
        reopened.close().expect("a clean close");
    }
}

/// The limit fits the disk, but what expires between two scheduled passes does not.
#[test]
fn appends_wait_for_retention_instead_of_failing() {
    for (image, hard) in [EXT4, XFS].into_iter().filter_map(image).zip([0, 4 << 20]) {
        let config = Config { free_soft_bytes: Some(hard), free_hard_bytes: Some(hard), ..config(&image.root()) };
        let store = Arc::new(real::open(config));
        store.policies().set_global(Policy::default().with_max_bytes(2 << 20), "test").expect("a limit");
        let logs = ["a", "b"].map(|name| filled(&store, name, 1));
        let _sweeper = Sweeper::start(store.clone(), Schedule::default()).expect("a sweeper");
        Ballast::fill(&image.root(), hard + (14 << 20));
        for round in 0..100 {
            let appends = Vec::from_iter(logs.iter().cycle().take(20).map(|log| log.append(one(log, &VALUE))));
            for append in appends {
                append.expect("queued").wait().unwrap_or_else(|error| panic!("round {round}: {error}"));
            }
        }
    }
}
