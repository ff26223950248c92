//! Readers at the end of a log, and what appends cost beside them.

use crate::fixture::*;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use strandline::{Config, Offset, ReadError, Subscription};
use strandline_disk::sim::{FaultEffect, Times};
use strandline_disk::{Disk, OperationKind, transfer};

/// Each log has one record, which was read.
fn read_once(logs: usize) -> Sim {
    let mut sim =
        Sim::new(large_journal(Config { tail_cache_bytes: 128 << 10, ..config() }).write_back_bytes(64 << 10), logs);
    sim.commit(&Vec::from_iter(0..logs), 1);
    sim.check().expect("the records");
    sim
}

#[derive(Default)]
struct Wakeups(AtomicUsize);

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Relaxed);
    }
}

#[test]
fn cached_batches_are_read_without_the_shard_and_holding_them_is_safe_and_stalls_no_append() {
    let mut sim = read_once(2);
    let mut held = Vec::new();
    for offset in 1..600 {
        let append = sim.send(0, 900);
        sim.turn();
        let early = sim.logs[0].read(Offset(offset), 1).try_take().expect("a cache hit").expect("a read");
        assert_eq!(early.next, sim.logs[0].latest(), "only what is durable");
        sim.finish(append).expect("an append");
        sim.commit(&[1], 1);
        let from = offset.saturating_sub(20).max(1);
        let read = sim.logs[0].read(Offset(from), 64 << 10).try_take().expect("a cache hit").expect("a read");
        assert_eq!(serials(&read.batches), sim.histories[0].sent[from as usize..]);
        held.extend(read.batches.last().filter(|_| offset < 300).cloned());
    }
    assert_eq!(serials(&held), sim.histories[0].sent[1..300]);
    assert!(sim.logs[0].read(Offset(400), 1).try_take().is_none(), "the cache is bounded");
    sim.assert_durable();
}

#[test]
fn held_batches_of_direct_writes_outlive_their_eviction() {
    let config = Config {
        sync: strandline::SyncMode::Dsync,
        tail_cache_bytes: 128 << 10,
        batch_bytes_max: 32 << 10,
        commit_bytes_max: 256 << 10,
        segment_bytes: 1 << 20,
        ..config()
    };
    let mut sim = Sim::new(large_journal(config), 1);
    let mut held = Vec::new();
    for offset in 0..40 {
        sim.append(0, 20_000).expect("an append");
        held.extend(sim.logs[0].read(Offset(offset), 1).try_take().expect("a cache hit").expect("a read").batches);
    }
    assert!(sim.logs[0].read(Offset(0), 1).try_take().is_none(), "the cache is bounded");
    assert_eq!(serials(&held), sim.histories[0].sent);
}

#[test]
fn the_batches_of_a_failed_write_are_never_read() {
    let mut sim = read_once(2);
    // Otherwise the frame would share the flush of a manifest edit.
    sim.advance_secs(0);
    let full = FaultEffect::Errno(strandline_disk::Errno::NOSPC);
    inject(&sim.world, OperationKind::DurableWrite, RING, full, Times::Once);
    let failed = [sim.send(0, 900), sim.send(0, 900)];
    let results = failed.map(|append| sim.finish(append));
    assert!(results.iter().all(Result::is_err), "{results:?}");
    assert!(sim.wait(sim.logs[0].read(Offset(1), 1)).expect("the end").batches.is_empty());
    sim.until("appends resume", |sim| {
        sim.advance_secs(1);
        sim.append(0, 10).is_ok()
    });
    sim.commit(&[0], 3);
    let read = |sim: &mut Sim| serials(&sim.read(0, Offset(0), 1).expect("a read"));
    assert_eq!(read(&mut sim.reopen(sim.power_cut())), read(&mut sim));
}

#[test]
fn a_subscription_is_woken_once_and_returns_only_the_logs_that_moved() {
    let mut sim = read_once(8);
    let mut subscription = Subscription::new();
    (0..8).for_each(|log| drop(subscription.insert(log, sim.logs[log].follower(Offset(1)))));
    subscription.remove(&7).expect("a member");
    let wakeups = Arc::<Wakeups>::default();
    let waker = Waker::from(wakeups.clone());
    // The wait is cancelled.
    assert!(std::pin::pin!(subscription.ready()).poll(&mut Context::from_waker(&waker)).is_pending());
    sim.commit(&[2, 5, 7], 1);
    assert_eq!(sim.wait(subscription.ready()), [2, 5]);
    assert_eq!(wakeups.0.load(Relaxed), 1);
    for (log, left) in [(2, Some(vec![5])), (5, None)] {
        let read = sim.wait(subscription.get_mut(&log).expect("a member").next_available(1));
        assert_eq!(read.expect("a read").next, Offset(2));
        assert_eq!(poll(&mut Box::pin(subscription.ready())), left);
    }
    sim.truncate(0, 0);
    sim.delete(1);
    subscription.get_mut(&3).expect("a member").seek(Offset(0));
    assert_eq!(sim.wait(subscription.ready()), [3, 0, 1]);
    let reads = [0, 1].map(|log| sim.wait(subscription.get_mut(&log).expect("a member").next_available(1)));
    assert!(matches!(reads, [Err(ReadError::OutOfRange { .. }), Err(ReadError::Deleted { .. })]), "{reads:?}");
}

#[test]
fn a_subscription_is_ready_as_soon_as_an_append_is_acknowledged() {
    let mut sim = read_once(2);
    let mut subscription = Subscription::new();
    subscription.insert(0, sim.logs[0].follower(Offset(1)));
    assert_eq!(poll(&mut Box::pin(subscription.ready())), None);
    let (sender, receiver) = std::sync::mpsc::channel();
    let (_, append) = sim.send(0, 900);
    append.on_ready(move |_| sender.send(poll(&mut Box::pin(subscription.ready()))).expect("a receiver"));
    sim.commit(&[1], 2);
    assert_eq!(receiver.try_recv(), Ok(Some(vec![0])));
}

/// Polls as soon as it is woken, as a task on another core may. It drops its subscription once that is ready.
struct EagerTask(Mutex<Option<Subscription<()>>>);

impl Wake for EagerTask {
    fn wake(self: Arc<Self>) {
        let waker = Waker::from(self.clone());
        self.0.lock().expect("no panic").take_if(|subscription| {
            std::pin::pin!(subscription.ready()).poll(&mut Context::from_waker(&waker)).is_ready()
        });
    }
}

#[test]
fn a_follower_at_the_high_watermark_is_woken_once_a_truncation_below_it_is_visible() {
    let mut sim = read_once(1);
    sim.commit(&[0], 2);
    sim.wait(sim.logs[0].set_high_watermark(Some(Offset(2)))).expect("a watermark");
    let mut subscription = Subscription::new();
    subscription.insert((), sim.logs[0].follower(Offset(2)));
    let task = Arc::new(EagerTask(Mutex::new(Some(subscription))));
    task.wake_by_ref();
    assert!(task.0.lock().expect("no panic").is_some());
    sim.truncate(0, 1);
    assert!(task.0.lock().expect("no panic").is_none());
}

#[test]
fn an_idle_log_keeps_one_waker_per_live_follower() {
    let sim = read_once(1);
    let wakeups = Arc::<Wakeups>::default();
    let mut followers = vec![sim.logs[0].follower(Offset(1)); 3];
    for index in [0, 1, 2, 1, 0] {
        let waker = Waker::from(wakeups.clone());
        assert!(std::pin::pin!(followers[index].next(1)).poll(&mut Context::from_waker(&waker)).is_pending());
    }
    followers.remove(1);
    assert_eq!(Arc::strong_count(&wakeups), 1 + 2);
}

#[test]
fn large_batches_are_written_once_if_enough_share_the_cost_of_new_extents() {
    let config = Config { batch_bytes_max: 128 << 10, commit_bytes_max: 256 << 10, segment_bytes: 1 << 20, ..config() };
    let cases =
        [(8, 80_000, false, true), (8, 16_000, false, false), (1, 80_000, false, false), (8, 80_000, true, false)];
    for (logs, bytes, has_write_cache, is_direct) in cases {
        let options = large_journal(config.clone()).journal_bytes(8 << 20);
        let mut sim = if has_write_cache { Sim::new(options, logs) } else { Sim::write_through(options, logs) };
        for append in Vec::from_iter((0..logs).map(|log| sim.send(log, bytes))) {
            sim.finish(append).expect("an append");
        }
        assert_eq!(journalled(&sim.world, uid(&sim.world, SEGMENT)).is_empty(), is_direct, "{logs} of {bytes}");
        sim.assert_durable();
    }
}

#[test]
fn appends_do_not_wait_for_the_manifest_commit_of_an_expiry() {
    let mut sim = read_once(1);
    sim.wait(sim.logs[0].seal()).expect("a seal");
    sim.commit(&[0], 1);
    sim.advance_secs(0);
    for kind in [OperationKind::Write, OperationKind::DurableWrite] {
        inject(&sim.world, kind, "manifest/", FaultEffect::Delay(300), Times::Forever);
    }
    let mut expiry = sim.logs[0].expire_segment(Default::default(), Offset(1));
    let (_, mut append) = sim.send(0, 900);
    // Pending I/O keeps the simulator from skipping ahead to the delayed write.
    sim.until("it is durable", |sim| {
        let disk = &sim.machine.running().disks[0];
        drop(transfer::begin(transfer::sync_directory(disk, &disk.root())));
        poll(&mut append).is_some()
    });
    assert!(poll(&mut expiry).is_none());
    sim.wait(expiry).expect("an expiry");
    sim.commit(&[0], 1);
    let read = sim.reopen(sim.power_cut()).read(0, Offset(1), 1).expect("a read");
    assert_eq!(serials(&read), sim.histories[0].sent[1..]);
}

#[test]
fn a_full_segment_is_sealed_with_one_write_that_may_fail_or_be_torn() {
    let mut sim = Sim::new(large_journal(Config { segment_bytes: 128 << 10, ..config() }), 1);
    (0..7).for_each(|_| sim.append(0, 15_000).expect("an append"));
    sim.write_back(0);
    sim.advance_secs(1);
    sim.crash_points = Some(Vec::new());
    inject(&sim.world, OperationKind::Write, SEGMENT, FaultEffect::Errno(strandline_disk::Errno::NOSPC), Times::Once);
    sim.wait(sim.logs[0].seal()).expect_err("a full disk");
    sim.world.keep_trace(true);
    sim.wait(sim.logs[0].seal()).expect("a seal");
    assert_eq!(traced(&sim.world, &["start", "Write", SEGMENT]), 1);
    sim.commit(&[0], 2);
    sim.check_crash_points().expect("all records");
}

#[test]
fn small_direct_writes_among_other_logs_are_cached_only_once_the_log_was_read() {
    let config = Config {
        tail_cache_bytes: 4 << 20,
        batch_bytes_max: 128 << 10,
        commit_bytes_max: 256 << 10,
        segment_bytes: 1 << 20,
        ..config()
    };
    let mut sim = Sim::new(large_journal(config).journal_bytes(8 << 20), 8);
    for (offset, is_cached) in [(0, false), (1, true)] {
        for append in Vec::from_iter((0..8).map(|log| sim.send(log, 80_000))) {
            sim.finish(append).expect("an append");
        }
        assert_eq!(sim.logs[4].read(Offset(offset), 1).try_take().is_some(), is_cached, "offset {offset}");
        sim.check().expect("the records");
    }
    sim.assert_durable();
}

#[test]
fn a_log_that_was_never_read_keeps_only_its_last_direct_writes() {
    let config = Config {
        sync: strandline::SyncMode::Dsync,
        tail_cache_bytes: 4 << 20,
        batch_bytes_max: 32 << 10,
        commit_bytes_max: 256 << 10,
        segment_bytes: 1 << 20,
        ..config()
    };
    let mut sim = Sim::new(large_journal(config), 1);
    for (first, is_cached) in [(0, false), (40, true)] {
        for _ in 0..40 {
            sim.append(0, 20_000).expect("an append");
        }
        assert!(sim.logs[0].read(Offset(first + 36), 1).try_take().is_some(), "the last batches are cached");
        assert_eq!(sim.logs[0].read(Offset(first), 1).try_take().is_some(), is_cached, "offset {first}");
        sim.check().expect("the records");
    }
    assert!(sim.logs[0].read(Offset(39), 1).try_take().is_some(), "the first read keeps what was cached before");
}

#[test]
fn a_seal_is_written_again_if_another_flush_fails_before_its_own() {
    let mut sim = Sim::new(large_journal(Config { segment_bytes: 128 << 10, ..config() }), 2);
    (0..7).for_each(|_| sim.append(0, 15_000).expect("an append"));
    sim.commit(&[1], 1);
    sim.write_back(0);
    sim.write_back(1);
    sim.advance_secs(1);
    sim.world.keep_trace(true);
    inject(&sim.world, OperationKind::Sync, SEGMENT, FaultEffect::Delay(200), Times::Once);
    let seal = sim.logs[0].seal();
    sim.until("the seal's sync has begun", |sim| sim.world.faults_fired() > 0);
    inject(&sim.world, OperationKind::Sync, "t1-r0-s0/", FaultEffect::FailedSyncDropsDevice, Times::Once);
    sim.wait(sim.logs[1].seal()).expect_err("a failed flush");
    sim.wait(seal).expect("a seal");
    assert!(traced(&sim.world, &["start", "Write", SEGMENT]) > 1);
    sim.reopen(sim.power_cut()).check().expect("all records");
}
