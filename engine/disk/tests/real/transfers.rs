//! Reads and writes, and the kernel workers that they need.

use crate::support::{create_file, filled, name, open_at, open_file, options, run, temp_dir, uses_io_uring};
use futures_util::future::join_all;
use rustix::io::Errno;
use std::fs;
use strandline_disk::host::{Backend, DirectMode, DiskOptions};
use strandline_disk::real::RealDisk;
use strandline_disk::{BLOCK, Disk, Operation, Pool, Position, transfer};
use strandline_testkit::skipped;

pub(crate) fn round_trip(disk: &RealDisk) {
    let file = create_file(disk, &disk.root(), "data.0").expect("a new file");
    assert_eq!(file.is_direct(), disk.capabilities().direct.effective);
    let written = filled(disk, 8 * BLOCK, 7);
    let (written, result) = run(disk, transfer::write(disk, &file, written, Position(2 * BLOCK as u64), true));
    result.expect("a durable write");
    let (again, result) = run(disk, transfer::write(disk, &file, filled(disk, BLOCK, 9), Position(0), false));
    result.expect("a plain write");
    run(disk, transfer::sync(disk, &file)).expect("a sync");
    let mut read = disk.pool().take(16 * BLOCK).expect("free space");
    read.fill(0xff);
    let (read, result) = run(disk, transfer::read(disk, &file, read, Position(0)));
    assert_eq!(result.expect("a read"), 10 * BLOCK, "a read ends at the end of the file");
    assert_eq!(read[..BLOCK], again[..]);
    assert!(read[BLOCK..2 * BLOCK].iter().all(|&byte| byte == 0));
    assert_eq!(read[2 * BLOCK..10 * BLOCK], written[..]);
    let through_cache = fs::read(disk.lock().path().join("data.0")).expect("readable");
    assert_eq!(through_cache[..], read[..10 * BLOCK]);
}

#[test]
fn what_is_written_is_read_back_direct_and_buffered_and_in_memory() {
    let direct = temp_dir();
    let disk = open_at(direct.path(), &options());
    println!("{:#?}", disk.capabilities());
    round_trip(&disk);
    let cached = temp_dir();
    let disk = open_at(cached.path(), &DiskOptions { access: DirectMode::Off, ..options() });
    assert!(!disk.capabilities().direct.effective);
    round_trip(&disk);
    if let Ok(memory) = tempfile::tempdir_in("/dev/shm") {
        let disk = open_at(memory.path(), &options());
        assert_eq!(disk.capabilities().filesystem.kind, "tmpfs");
        assert!(!disk.capabilities().direct.effective);
        round_trip(&disk);
    }
}

#[test]
fn a_wrong_transfer_is_an_error_and_gives_its_buffer_back() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    #[expect(clippy::reversed_empty_ranges, reason = "a wrong span is the point")]
    let wrong = [
        (0..2 * BLOCK, 0),
        (2..1, 0),
        (BLOCK + 1..BLOCK + 2, 0),
        (0..BLOCK, u64::MAX),
        (0..BLOCK, i64::MAX as u64 + 1),
    ];
    for ((span, position), durable) in wrong.into_iter().flat_map(|wrong| [(wrong.clone(), false), (wrong, true)]) {
        let buffer = filled(&disk, BLOCK, 1);
        let position = Position(position);
        let write = Operation::Write { file: file.clone(), buffer, span: span.clone(), position, durable };
        let outcome = run(&disk, disk.start(write));
        assert_eq!(outcome.result.expect_err("refused").errno, Errno::INVAL, "{span:?} at {position}");
        assert_eq!(outcome.buffer.expect("the buffer").len(), BLOCK);
    }
    assert_eq!(fs::metadata(dir.path().join("x")).expect("it exists").len(), 0);
}

#[test]
fn a_buffer_from_another_pool_can_be_written() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    let foreign = Pool::new(4 * BLOCK).expect("a pool");
    let mut buffer = foreign.take(BLOCK).expect("free space");
    buffer.fill(3);
    let (_, result) = run(&disk, transfer::write(&disk, &file, buffer, Position(0), true));
    result.expect("written");
    assert_eq!(fs::read(dir.path().join("x")).expect("it exists"), vec![3; BLOCK]);
}

#[test]
fn durable_writes_into_written_extents_start_no_kernel_worker() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    if !uses_io_uring(&disk) {
        return without_ring();
    }
    let lock = disk.lock();
    let file = create_file(&disk, &disk.root(), "x").expect("created");
    let (_, result) = run(&disk, transfer::write(&disk, &file, filled(&disk, 64 * BLOCK, 1), Position(0), true));
    result.expect("written");
    run(&disk, transfer::sync(&disk, &file)).expect("synced");
    // Another thread measures, since workers belong to threads and linger.
    let measure = move || {
        let disk = RealDisk::open_locked(lock, &options()).expect("a disk");
        let file = open_file(&disk, &disk.root(), "x").expect("opened");
        if !file.is_direct() || !uses_io_uring(&disk) {
            return skipped("this tests io_uring with direct I/O, and the disk did not get both");
        }
        assert_eq!(kernel_workers(), 0, "opening a cached file needs no worker");
        for round in 0..64_u64 {
            let start = |part: u64| {
                let position = Position((round * 4 + part) % 64 * BLOCK as u64);
                let buffer = filled(&disk, BLOCK, round as u8);
                disk.start(Operation::Write { file: file.clone(), buffer, span: 0..BLOCK, position, durable: true })
            };
            for in_flight in [start(0), start(1), start(2), start(3)] {
                run(&disk, in_flight).result.expect("written");
            }
        }
        assert_eq!(kernel_workers(), 0);
        run(&disk, transfer::sync(&disk, &file)).expect("synced");
        assert!(kernel_workers() > 0, "a sync starts a worker, which shows that workers are detected");
    };
    let named = std::thread::Builder::new().name(std::thread::current().name().unwrap_or_default().to_owned());
    named.spawn(measure).expect("a thread").join().expect("no panic");
}

#[test]
fn dl_01_ur_06_unlinks_start_no_more_kernel_workers_than_their_ring_was_given() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    if !uses_io_uring(&disk) {
        return without_ring();
    }
    let mut most = Vec::new();
    for workers in [1, 2, 8] {
        let names: Vec<String> = (0..512).map(|number| format!("{workers}-{number}")).collect();
        names.iter().for_each(|text| fs::write(dir.path().join(text), "x").expect("written"));
        let lock = disk.lock();
        let unlink = move || {
            let disk = RealDisk::open_locked(lock, &DiskOptions { workers, ..options() }).expect("a disk");
            let (root, names) = (disk.root(), names.iter().map(|text| name(text)).collect::<Vec<_>>());
            let unlinked = join_all(names.iter().map(|name| transfer::unlink(&disk, &root, name)));
            run(&disk, unlinked).into_iter().for_each(|result| result.expect("unlinked"));
            // Idle workers linger for seconds.
            kernel_workers()
        };
        let seen = std::thread::spawn(unlink).join().expect("no panic");
        assert!((1..=workers as usize).contains(&seen), "{seen} workers where {workers} are allowed");
        most.push(seen);
    }
    println!("kernel workers seen for at most 1, 2 and 8: {most:?}");
}

#[test]
fn a_shard_runs_offloaded_writes_on_several_workers() {
    let dir = temp_dir();
    let lock = open_at(dir.path(), &options()).lock();
    let measure = move || {
        let disk = RealDisk::open_for_shard(lock, &DiskOptions { access: DirectMode::Off, ..options() });
        let disk = disk.expect("a disk");
        if !uses_io_uring(&disk) {
            return without_ring();
        }
        // Some kernels run one buffered write per file at a time.
        let create = |index: u32| create_file(&disk, &disk.root(), &index.to_string()).expect("created");
        let files = Vec::from_iter((0..16).map(create));
        let before = kernel_workers();
        for _ in 0..20 {
            let write = |file| {
                let mut buffer = filled(&disk, 16 * BLOCK, 1);
                buffer.offload();
                transfer::write(&disk, file, buffer, Position(0), true)
            };
            for (_, result) in run(&disk, join_all(files.iter().map(write))) {
                result.expect("written");
            }
        }
        let added = kernel_workers() - before;
        assert!(added > 1, "{added} workers");
    };
    let named = std::thread::Builder::new().name(std::thread::current().name().unwrap_or_default().to_owned());
    named.spawn(measure).expect("a thread").join().expect("no panic");
}

/// Kernel workers of this thread.
fn kernel_workers() -> usize {
    let mine = format!("iou-wrk-{}", rustix::thread::gettid().as_raw_nonzero());
    let tasks = fs::read_dir("/proc/self/task").expect("listed").filter_map(Result::ok);
    tasks.filter(|task| fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim() == mine)).count()
}

/// Reports a test of io_uring as skipped, unless the environment chose the other backend.
fn without_ring() {
    if Backend::Auto.unless_overruled() != Ok(Backend::Posix) {
        skipped("this tests io_uring, and the disk got no ring");
    }
}

#[test]
fn the_block_size_is_what_a_small_file_occupies() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    if !matches!(disk.capabilities().filesystem.kind.as_str(), "ext4" | "xfs") {
        return skipped("the size of a small file is known only on ext4 and XFS");
    }
    let file = create_file(&disk, &disk.root(), "small").expect("created");
    run(&disk, transfer::allocate(&disk, &file, BLOCK as u64)).expect("allocated");
    assert_eq!(disk.allocated_bytes(&file), Some(disk.block_bytes() as u64));
}

#[test]
fn zeros_begin_after_the_last_write_however_many_gaps_precede_it() {
    let dir = temp_dir();
    let disk = open_at(dir.path(), &options());
    let file = create_file(&disk, &disk.root(), "data.0").expect("a new file");
    let length = 16 << 20;
    run(&disk, transfer::allocate(&disk, &file, length)).expect("allocated");
    for piece in 0..100 {
        let at = Position(piece << 17);
        run(&disk, transfer::write(&disk, &file, filled(&disk, BLOCK, 1), at, false)).1.expect("written");
        let zeros_from = disk.zeros_from(&file).unwrap_or(Position(length));
        assert!(zeros_from >= at.plus(BLOCK), "it hides the unsynced write at {at}");
        if piece < 10 && matches!(disk.capabilities().filesystem.kind.as_str(), "ext4" | "xfs") {
            assert!(zeros_from <= at.plus(64 << 10), "the rest is unwritten, but it reports {zeros_from}");
        }
    }
}
