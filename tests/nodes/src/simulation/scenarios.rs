//! Fixed histories, mostly of full queues and disks, with the default settings and more data than a random history has.

use super::cluster::{PATIENCE, finish};
use super::members;
use super::oracle::Rule;
use crate::kernel::{Process, mount, now, sleep, with_drive};
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::task::{Context, Waker};
use std::time::Duration;
use strandline_embed::{AtomicWrite, Batch, ErrorKind, Log, Policy, Record, Result, Strandline};

const DRIVE_BYTES: usize = 64 << 20;
/// The default `free_hard_bytes` on such a drive.
const RESERVE_BYTES: usize = DRIVE_BYTES / 8;
const JOB_BYTES: usize = 32 << 10;
const SECOND: Duration = Duration::from_secs(1);

macro_rules! scenarios {
    ($($name:ident,)*) => { const SCENARIOS: &[(&str, fn() -> Result<()>)] = &[$((stringify!($name), $name)),*]; };
}

scenarios! {
    commits_survive_kills_on_a_full_disk,
    atomic_producers_leave_the_reserve,
    a_full_replica_confirms_commits,
    a_full_replica_leads,
    every_job_is_committed_on_a_full_disk,
    a_worker_writes_its_output_on_a_full_disk,
    a_disk_that_another_program_filled_drains,
    small_queues_free_a_full_disk,
    a_job_is_requeued_at_the_limit,
    a_commit_releases_its_own_queue,
    a_dead_consumer_causes_no_passes,
    one_write_passes_the_limit,
    a_producer_waits_for_room,
    large_jobs_pass_a_full_disk,
    a_full_table_deletes_rows,
    keys_leave_the_reserve,
    a_store_with_little_space_has_its_emergency_reserve,
    small_queues_free_a_disk_that_another_program_filled,
    a_dead_group_bounds_the_requeues,
    a_damaged_marker_does_not_stop_compaction,
    a_drive_that_returns_while_idle_is_reopened,
    workers_that_requeue_drain_a_full_disk,
    a_worker_that_requeues_drains_two_full_disks,
    a_retry_adds_an_error_header_at_the_limit,
    a_cancelled_commit_lets_producers_in,
}

/// A failure ends the process.
pub(crate) fn run(name: Option<String>, seed: u64) -> io::Result<()> {
    let Some(name) = name else {
        for name in SCENARIOS.iter().map(|(name, _)| name).chain(members::SCENARIOS.iter().map(|(name, _)| name)) {
            println!("{name}");
        }
        return Ok(());
    };
    super::trace::start(true);
    std::panic::set_hook(Box::new(|panic| Rule::Panic.fail(panic)));
    if let Some((_, scenario)) = members::SCENARIOS.iter().find(|(own, _)| *own == name) {
        return crate::kernel::run(seed, scenario);
    }
    let (_, scenario) = SCENARIOS
        .iter()
        .find(|(own, _)| *own == name)
        .ok_or_else(|| io::Error::other(format!("no scenario {name:?}")))?;
    crate::kernel::run(seed, move || {
        mount(DRIVE_BYTES, Duration::from_micros(50));
        mount(16 * DRIVE_BYTES, Duration::from_micros(50));
        finish(Process::HOST, scenario).unwrap_or_else(|error| Rule::NoProgress.fail(format!("{error}; {}", usage())));
    })
}

/// Opens a queue on drive 0, which is small, or on drive 1.
fn open(drive: usize, policy: &Policy) -> Result<(Strandline, Log)> {
    let store = Strandline::builder(format!("/{drive}/store")).replica_timeout(2 * SECOND).open()?;
    let jobs = store.create_queue("jobs", 1, policy, &["workers"])?.remove(0);
    Ok((store, jobs))
}

fn open_topic(drive: usize, topic: &str) -> Result<(Strandline, Log)> {
    let (store, _) = open(drive, &Policy::default())?;
    let log = store.log(topic, 0)?;
    Ok((store, log))
}

fn limited(bytes: usize) -> Policy {
    Policy::default().with_backlog_max_bytes(bytes as u64)
}

fn batch(log: &Log, bytes: usize) -> Batch {
    let mut batch = log.batch();
    batch.push(&Record::new(&vec![0_u8; bytes])).expect("it fits");
    batch
}

fn append(log: &Log) -> Result<()> {
    log.append_replicated(batch(log, JOB_BYTES), 2 * SECOND).map(drop)
}

/// Atomically appends records of these sizes, and commits for the workers.
fn write(store: &Strandline, outputs: &[(&Log, usize)], commit: Option<(&Log, u64)>) -> Result<()> {
    let mut write = AtomicWrite::default();
    for (log, bytes) in outputs {
        write.append(log, batch(log, *bytes));
    }
    if let Some((log, offset)) = commit {
        write.commit("workers", log, offset);
    }
    store.write(write).map(drop)
}

#[track_caller]
fn fill(kind: ErrorKind, call: impl FnMut() -> Result<()>) {
    let error = std::iter::repeat_with(call).take(100_000).find_map(Result::err).expect("it fills up");
    assert_eq!(error.kind(), kind, "{error}");
}

/// Space that is freed at the first refusal is filled too.
fn fill_disk(jobs: &Log) {
    for _ in 0..3 {
        // An append waits while space is being freed, which can take longer than its timeout.
        let is_waiting = |error: &strandline_embed::Error| error.kind() == ErrorKind::Unconfirmed;
        fill(ErrorKind::Full, || append(jobs).or_else(|error| if is_waiting(&error) { Ok(()) } else { Err(error) }));
        sleep(2 * SECOND);
    }
}

fn concurrently(count: usize, call: impl FnOnce() + Clone + 'static) {
    for task in Vec::from_iter((0..count).map(|_| Process::current().spawn(call.clone()))) {
        task.join(PATIENCE).expect("it ends");
    }
}

fn free_bytes() -> usize {
    with_drive(0, |drive| drive.free_bytes())
}

/// Describes what fills the small drive.
fn usage() -> String {
    let list = |path| std::fs::read_dir(path).into_iter().flatten().flatten();
    let mut text = format!("{} KiB are free beside", free_bytes() >> 10);
    for directory in list("/0/store".into()) {
        let bytes: u64 = list(directory.path()).flat_map(|file| file.metadata()).map(|file| file.blocks() * 512).sum();
        if bytes > 0 {
            text += &format!(" {}={}", directory.file_name().display(), bytes >> 10);
        }
    }
    text
}

#[track_caller]
fn assert_freed(jobs: &Log) -> Result<()> {
    sleep(10 * SECOND);
    assert!(free_bytes() > 2 * RESERVE_BYTES, "{}", usage());
    append(jobs)
}

#[track_caller]
fn assert_drains(store: &Strandline, jobs: &Log) -> Result<()> {
    store.commit("workers", jobs, jobs.offsets().end)?;
    assert_freed(jobs)
}

fn commits_survive_kills_on_a_full_disk() -> Result<()> {
    fill_disk(&open(0, &Policy::default())?.1);
    for round in 0..12 {
        let process = Process::create();
        let commits = process.spawn(|| {
            let (store, jobs) = open(0, &Policy::default())?;
            (0..).try_for_each(|count| write(&store, &[], Some((&jobs, count % 2))))
        });
        commits.join(SECOND / 4 + Duration::from_micros(37) * round).transpose()?;
        process.kill();
    }
    let (store, jobs) = open(0, &Policy::default())?;
    assert_drains(&store, &jobs)
}

fn atomic_producers_leave_the_reserve() -> Result<()> {
    let (store, jobs) = open(0, &Policy::default())?;
    for _ in 0..6 {
        let store = store.clone();
        let jobs = jobs.clone();
        concurrently(32, move || {
            fill(ErrorKind::Full, || {
                let started = now();
                let result = write(&store, &[(&jobs, JOB_BYTES)], None);
                assert!(now() < started + SECOND / 2, "a write has stalled");
                result
            })
        });
        assert!(free_bytes() > RESERVE_BYTES / 8 * 7, "{}", usage());
        sleep(2 * SECOND);
    }
    assert_drains(&store, &jobs)
}

/// The leader, and the replica on the small drive.
fn replicate(topic: &str) -> Result<[(Strandline, Log); 2]> {
    let nodes = [open_topic(1, topic)?, open_topic(0, topic)?];
    connect(&nodes[0].0, &nodes[0].1, nodes[1].clone())?;
    Ok(nodes)
}

fn connect(leader: &Strandline, original: &Log, (replica, copy): (Strandline, Log)) -> Result<()> {
    let leader = leader.clone();
    original.become_leader(1, &[0])?;
    copy.become_replica(1, 1)?;
    Process::current().spawn(move || -> Result<()> {
        loop {
            replica.apply_fetch(leader.serve_fetch(&replica.fetch_request(0, 1)?, 1 << 20, SECOND / 2)?)?;
        }
    });
    Ok(())
}

fn a_full_replica_confirms_commits() -> Result<()> {
    let [(leader, jobs), _replica] = replicate("jobs")?;
    for _ in 0..3 {
        fill(ErrorKind::Unconfirmed, || append(&jobs));
    }
    let started = now();
    for offset in 1..50 {
        leader.commit("workers", &jobs, 2 * offset)?;
        write(&leader, &[], Some((&jobs, 2 * offset + 1)))?;
    }
    assert!(now() < started + 5 * SECOND, "the commits wait for retries of the records");
    // These commits may have relieved the replica, and its leader releases early only while it is full.
    for _ in 0..3 {
        fill(ErrorKind::Unconfirmed, || append(&jobs));
    }
    assert_drains(&leader, &jobs)
}

fn a_full_replica_leads() -> Result<()> {
    let [(leader, original), (replica, jobs)] = replicate("events")?;
    for _ in 0..3 {
        fill(ErrorKind::Unconfirmed, || write(&leader, &[(&original, JOB_BYTES), (&original, 1)], None));
    }
    drop(jobs);
    replica.close()?;
    let (_replica, jobs) = open_topic(0, "events")?;
    sleep(SECOND);
    jobs.become_leader(2, &[])?;
    jobs.trim(jobs.offsets().end)?;
    assert_freed(&jobs)
}

fn every_job_is_committed_on_a_full_disk() -> Result<()> {
    let (store, jobs) = open(0, &Policy::default())?;
    fill_disk(&jobs);
    // Each kind of commit writes more than the reserve, while the workers hold the queue.
    let group = "g".repeat(1_000);
    let count = (RESERVE_BYTES / group.len()) as u64;
    for number in 0..count {
        store.commit(&group, &jobs, number % 100)?;
    }
    for number in 0..count {
        let mut write = AtomicWrite::default();
        write.commit(&group, &jobs, number % 100);
        store.write(write)?;
    }
    store.delete_consumer_group(&group)?;
    assert_drains(&store, &jobs)
}

fn a_worker_writes_its_output_on_a_full_disk() -> Result<()> {
    let (store, jobs) = open(0, &Policy::default())?;
    let results = store.log("results", 0)?;
    fill_disk(&jobs);
    let larger = write(&store, &[(&results, 2 * JOB_BYTES)], Some((&jobs, 1)));
    assert_eq!(larger.map_err(|error| error.kind()), Err(ErrorKind::Full));
    for offset in jobs.offsets() {
        write(&store, &[(&results, 100)], Some((&jobs, offset + 1)))?;
    }
    assert_freed(&jobs)
}

fn a_disk_that_another_program_filled_drains() -> Result<()> {
    let (store, jobs) = open(0, &Policy::default())?;
    fill_disk(&jobs);
    store.close()?;
    with_drive(0, |drive| drive.foreign_bytes = drive.free_bytes());
    let (store, jobs) = open(0, &Policy::default())?;
    for offset in jobs.offsets() {
        store.commit("workers", &jobs, offset)?;
        write(&store, &[], Some((&jobs, offset + 1)))?;
    }
    assert_freed(&jobs)
}

fn small_queues_free_a_full_disk() -> Result<()> {
    free_small_queues(0)
}

fn small_queues_free_a_disk_that_another_program_filled() -> Result<()> {
    free_small_queues(RESERVE_BYTES / 4 * 3)
}

fn free_small_queues(foreign_bytes: usize) -> Result<()> {
    let (store, jobs) = open(0, &Policy::default())?;
    let queues = store.create_queue("small", 200, &Policy::default(), &["workers"])?;
    for _ in 0..3 {
        fill(ErrorKind::Full, || queues.iter().try_for_each(|log| log.append([0; 4_000]).map(drop)));
        sleep(2 * SECOND);
    }
    with_drive(0, |drive| drive.foreign_bytes = foreign_bytes);
    sleep(2 * SECOND);
    for log in &queues {
        store.commit("workers", log, log.offsets().end - 1)?;
    }
    jobs.wait_for_room(30 * SECOND)?;
    assert_freed(&jobs)?;
    for log in &queues {
        assert_eq!(log.read(log.offsets().start, 9, 1 << 20)?.len(), 1);
    }
    Ok(())
}

fn a_job_is_requeued_at_the_limit() -> Result<()> {
    let (store, jobs) = open(1, &limited(10 * JOB_BYTES))?;
    let other = store.create_queue("other", 1, &limited(JOB_BYTES), &["workers"])?.remove(0);
    fill(ErrorKind::BacklogFull, || append(&jobs));
    fill(ErrorKind::BacklogFull, || append(&other));
    for (output, offset) in [((&jobs, 2 * JOB_BYTES), 1), ((&jobs, 1), 0), ((&other, 1), 1)] {
        assert_eq!(
            write(&store, &[output], Some((&jobs, offset))).map_err(|error| error.kind()),
            Err(ErrorKind::BacklogFull)
        );
    }
    let mut outdated = AtomicWrite::default();
    outdated.expect_committed("workers", &jobs, Some(5)).append(&jobs, batch(&jobs, 1));
    assert_eq!(store.write(outdated).map_err(|error| error.kind()), Err(ErrorKind::Conflict));
    // A retry adds a little, such as a header that counts the attempts.
    for offset in 1..100 {
        write(&store, &[(&jobs, JOB_BYTES + offset as usize)], Some((&jobs, offset)))?;
    }
    assert!(jobs.offsets().count() < 15, "{:?}", jobs.offsets());
    Ok(())
}

fn a_commit_releases_its_own_queue() -> Result<()> {
    let (store, jobs) = open(1, &limited(4 * JOB_BYTES))?;
    store.create_queue("idle", 300, &Policy::default(), &[])?;
    for round in 0..100 {
        for _ in 0..4 {
            append(&jobs)?;
        }
        let end = jobs.offsets().end;
        if round % 2 == 0 { store.commit("workers", &jobs, end)? } else { write(&store, &[], Some((&jobs, end)))? }
    }
    Ok(())
}

fn a_dead_consumer_causes_no_passes() -> Result<()> {
    let (store, jobs) = open(1, &limited(4 * JOB_BYTES))?;
    let other = store.create_queue("other", 1, &Policy::default(), &["workers"])?.remove(0);
    fill(ErrorKind::BacklogFull, || append(&jobs));
    sleep(3 * SECOND);
    let passes = || store.with(|_, sweeper| sweeper.retention().health().passes);
    let before = passes()?;
    for count in 0..300 {
        fill(ErrorKind::BacklogFull, || append(&jobs));
        store.commit("audit", &jobs, count / 100)?;
        store.commit("workers", &other, other.append("job")? + 1)?;
    }
    assert_eq!(passes()?, before);
    Ok(())
}

fn one_write_passes_the_limit() -> Result<()> {
    let (store, jobs) = open(1, &limited(10_000))?;
    let log = jobs.clone();
    concurrently(200, move || fill(ErrorKind::BacklogFull, || write(&store, &[(&log, 1_000)], None)));
    assert!((9..=11).contains(&jobs.offsets().end), "{:?}", jobs.offsets());
    Ok(())
}

fn a_producer_waits_for_room() -> Result<()> {
    for (drive, policy, kind) in
        [(0, Policy::default(), ErrorKind::Full), (1, limited(JOB_BYTES), ErrorKind::BacklogFull)]
    {
        let (store, jobs) = open(drive, &policy)?;
        let wait = |timeout| {
            let jobs = jobs.clone();
            Process::current().spawn(move || jobs.wait_for_room(timeout).map_err(|error| error.kind()))
        };
        let refill = || if kind == ErrorKind::Full { fill_disk(&jobs) } else { fill(kind, || append(&jobs)) };
        refill();
        let [short, long] = [2 * SECOND, Duration::MAX].map(wait);
        assert_eq!(short.join(SECOND), None);
        assert_eq!(short.join(2 * SECOND), Some(Err(kind)));
        store.commit("workers", &jobs, jobs.offsets().end)?;
        assert_eq!(long.join(3 * SECOND), Some(Ok(())));
        append(&jobs)?;
        refill();
        let last = wait(Duration::MAX);
        sleep(SECOND);
        store.close()?;
        assert_eq!(last.join(SECOND), Some(Err(ErrorKind::Closed)));
    }
    Ok(())
}

fn large_jobs_pass_a_full_disk() -> Result<()> {
    const BYTES: usize = 600 << 10;
    let (store, jobs) = open(0, &Policy::default())?;
    fill(ErrorKind::Full, || {
        jobs.append(vec![0; BYTES])?;
        Ok(jobs.engine().seal().wait().map(drop)?)
    });
    fill_disk(&jobs);
    for offset in 1..20 {
        write(&store, &[(&jobs, BYTES)], Some((&jobs, offset)))?;
        sleep(SECOND);
    }
    assert_drains(&store, &jobs)
}

fn a_dead_group_bounds_the_requeues() -> Result<()> {
    let (store, jobs) = open(1, &limited(10 * JOB_BYTES))?;
    store.register_consumer_group("audit", "jobs")?;
    fill(ErrorKind::BacklogFull, || append(&jobs));
    let requeued =
        (1..50).take_while(|offset| write(&store, &[(&jobs, JOB_BYTES)], Some((&jobs, *offset))).is_ok()).count();
    assert_eq!(requeued, 10);
    let mut slowest = AtomicWrite::default();
    slowest.append(&jobs, batch(&jobs, JOB_BYTES)).commit("audit", &jobs, 1);
    store.write(slowest).map(drop)
}

fn a_damaged_marker_does_not_stop_compaction() -> Result<()> {
    let (store, _) = open(1, &Policy::default())?;
    let table = store.table("rows")?;
    table.put("key", "old")?;
    table.put("key", "new")?;
    // An idle log writes a marker behind its last batch.
    sleep(40 * SECOND);
    table.log().engine().seal().wait()?;
    let bytes = table.log().engine().stats().wait()?.segments[0].byte_size;
    std::fs::File::options()
        .write(true)
        .open("/1/store/rows-r0-s0/data.0")?
        .write_all_at(&[0xff; 16], 4_096 + bytes - 24)?;
    sleep(90 * SECOND);
    assert_eq!(table.log().read(0, 9, 1 << 20)?.len(), 1);
    Ok(())
}

fn a_drive_that_returns_while_idle_is_reopened() -> Result<()> {
    let (_store, jobs) = open(1, &Policy::default())?;
    append(&jobs)?;
    sleep(200 * SECOND);
    with_drive(1, crate::kernel::Drive::cut_power);
    sleep(10 * SECOND);
    append(&jobs)
}

fn a_full_table_deletes_rows() -> Result<()> {
    let (store, jobs) = open(0, &Policy::default())?;
    let table = store.table("rows")?;
    let mut count = 0;
    fill(ErrorKind::Full, || {
        count += 1;
        table.put(count.to_string(), [0; JOB_BYTES])
    });
    fill_disk(&jobs);
    for key in 1..count {
        // The compaction that the first tombstones start holds the last free space for a moment.
        table.delete(key.to_string()).or_else(|_| {
            sleep(SECOND);
            table.delete(key.to_string())
        })?;
    }
    jobs.wait_for_room(200 * SECOND)?;
    assert_freed(&jobs)
}

fn keys_leave_the_reserve() -> Result<()> {
    std::fs::write("/1/key", "0123456789abcdef".repeat(4))?;
    let store = Strandline::builder("/0/store").key_file("/1/key").open()?;
    fill_disk(&store.log("jobs", 0)?);
    for number in 0..1_000 {
        store.log(&format!("topic{number}"), 0)?.append("job").expect_err("the disk is full");
    }
    assert!(free_bytes() > RESERVE_BYTES / 5 * 2, "{}", usage());
    Ok(())
}

fn a_store_with_little_space_has_its_emergency_reserve() -> Result<()> {
    with_drive(0, |drive| drive.foreign_bytes = DRIVE_BYTES / 2);
    let _open = open(0, &Policy::default())?;
    sleep(3 * SECOND);
    assert_eq!(std::fs::metadata("/0/store/strandline.reserve")?.len(), 1 << 20);
    Ok(())
}

/// Drains the partitions in turn, and requeues one job in `period` once. It waits out a full disk, but not for long.
fn drain_with_retries(store: &Strandline, partitions: &[Log], period: u64) -> Result<()> {
    let ends = Vec::from_iter(partitions.iter().map(|log| log.engine().latest().0));
    let mut offset = store.committed("workers", &partitions[0])?.unwrap_or(0);
    while partitions.iter().any(|log| offset < log.engine().latest().0) {
        for (log, end) in partitions.iter().zip(&ends) {
            if offset >= log.engine().latest().0 {
                continue;
            }
            let retry = [(log, JOB_BYTES)];
            let outputs = if offset < *end && offset % period == period - 1 { &retry[..] } else { &[] };
            let started = now();
            while let Err(error) = write(store, outputs, Some((log, offset + 1))) {
                assert!(now() < started + 20 * SECOND, "job {offset} of {end} is stuck: {error}; {}", usage());
                sleep(SECOND / 10);
            }
        }
        offset += 1;
    }
    Ok(())
}

fn workers_that_requeue_drain_a_full_disk() -> Result<()> {
    let (store, jobs) = open(0, &Policy::default())?;
    for (partitions, period) in [(1, 3), (16, 3), (40, 1)] {
        let logs = store.create_queue("wide", partitions, &Policy::default(), &["workers"])?;
        for _ in 0..3 {
            fill(ErrorKind::Full, || logs.iter().try_for_each(append));
            sleep(2 * SECOND);
        }
        drain_with_retries(&store, &logs, period)?;
        assert_freed(&jobs)?;
        store.delete_topic("wide")?;
    }
    Ok(())
}

fn a_worker_that_requeues_drains_two_full_disks() -> Result<()> {
    mount(DRIVE_BYTES, Duration::from_micros(50));
    let leader = Strandline::builder("/2/store").replica_timeout(5 * SECOND).copies_min(2).open()?;
    let jobs = leader.create_queue("jobs", 1, &Policy::default(), &["workers"])?.remove(0);
    connect(&leader, &jobs, open(0, &Policy::default())?)?;
    for period in [20, 2] {
        for _ in 0..3 {
            while append(&jobs).is_ok() {}
            sleep(2 * SECOND);
        }
        drain_with_retries(&leader, std::slice::from_ref(&jobs), period)?;
        assert_freed(&jobs)?;
    }
    Ok(())
}

fn a_retry_adds_an_error_header_at_the_limit() -> Result<()> {
    let (store, jobs) = open(1, &limited(10_000))?;
    fill(ErrorKind::BacklogFull, || jobs.append([0; 10]).map(drop));
    let end = jobs.offsets().end;
    let excessive = write(&store, &[(&jobs, 4_200)], Some((&jobs, 1)));
    assert_eq!(excessive.map_err(|error| error.kind()), Err(ErrorKind::BacklogFull));
    for offset in 0..end {
        write(&store, &[(&jobs, if offset % 2 == 0 { 310 } else { 4_000 })], Some((&jobs, offset + 1)))?;
    }
    Ok(())
}

fn a_cancelled_commit_lets_producers_in() -> Result<()> {
    let (store, jobs) = open(1, &limited(4 * JOB_BYTES))?;
    write(&store, &[], Some((&jobs, 0)))?;
    for is_atomic in [false, true] {
        fill(ErrorKind::BacklogFull, || append(&jobs));
        sleep(3 * SECOND);
        let end = jobs.offsets().end;
        let mut atomic = AtomicWrite::default();
        atomic.commit("workers", &jobs, end);
        let commit = async {
            if is_atomic {
                store.write_async(atomic).await.map(drop)
            } else {
                store.commit_async("workers", &jobs, end).await
            }
        };
        // It is neither polled again nor dropped.
        let mut commit = std::pin::pin!(commit);
        assert!(commit.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        sleep(SECOND / 20);
        append(&jobs)?;
    }
    Ok(())
}
