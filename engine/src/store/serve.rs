//! Starts and stops the shard threads. Each opens a disk, recovers its logs and runs its event loop.
//!
//! The first shard owns the manifest: it loads it, distributes the logs and commits all edits.

use super::driver::{CloseOnDrop, Exit, Running, ShardStarter};
use super::removing::{BackgroundThread, Job, ThreadContext};
use crate::config::{CheckedConfig, DirectIo};
use crate::error::OpenError;
use crate::id::{LogId, StoreId};
use crate::manifest::Edits;
use crate::outlined::{self, boxed};
use crate::pending::block_on;
use crate::shard::protocol::Queue;
use crate::shard::protocol::shard_of;
use crate::shard::{self, CommonState, OpenReport, Opened, ReopenState, Share, Woken};
use futures_channel::oneshot;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};
use std::thread::JoinHandle;
use strandline_disk::host::{Backend, DirectMode, DiskCounters, DiskOptions, RootLock};
use strandline_disk::real::RealDisk;
use strandline_disk::{Capabilities, Disk, DiskError, Wait};

/// A shard's only appender polls for this many times the `spin` setting: about one commit on a fast drive.
const SINGLE_APPENDER_POLL_SPINS: u32 = 5;
/// The same for a lookup that has missed the page cache. It covers a read of a local drive, but not of a network volume.
const LOOKUP_POLL_SPINS: u32 = 15;

/// The store's handle on a running shard.
#[derive(Debug)]
pub(super) struct ShardHandle {
    pub(super) queue: Arc<Queue>,
    pub(super) disk: Arc<DiskCounters>,
    pub(super) backend: Backend,
    pub(super) thread: ShardThread,
}

/// Sent by a shard thread once it is open.
struct Ready {
    queue: Arc<Queue>,
    capabilities: Capabilities,
    report: OpenReport,
    disk: Arc<DiskCounters>,
    backend: Backend,
    store: StoreId,
    edits: Edits,
    common: Arc<CommonState>,
}

type ReadySender = mpsc::SyncSender<Result<Ready, OpenError>>;

/// One shard's share of the store: its logs, and the state that it needs to run them.
type DiskShare = Share<RealDisk>;

/// The inputs for starting the shards and the background threads.
#[derive(Clone)]
pub(super) struct Start {
    pub config: CheckedConfig,
    pub lock: Arc<RootLock>,
    pub queues: Arc<[Arc<Queue>]>,
    pub reopen_state: ReopenState,
    pub jobs: &'static [Job],
    /// Whether the shards run on the application's threads.
    pub is_driven: bool,
}

/// What a store holds from an open to the next release of its directory.
#[derive(Debug)]
pub(super) struct Session {
    pub background: Vec<BackgroundThread>,
    pub edits: Edits,
    pub lock: Arc<RootLock>,
}

#[derive(Debug)]
pub(super) struct Started {
    pub(super) shards: Vec<ShardHandle>,
    pub(super) capabilities: Capabilities,
    pub(super) report: OpenReport,
    pub(super) common: Arc<CommonState>,
    pub(super) session: Session,
}

/// Starts all shards and waits until they are open. If one fails, stops the rest.
pub(super) fn start(start: Start, mut assign: Assign<'_>) -> Result<Started, OpenError> {
    let mut waiting = Vec::new();
    let mut others = Vec::new();
    let first = start.clone();
    for number in 1..start.config.shards {
        let (share_tx, share_rx) = oneshot::channel();
        let start = start.clone();
        waiting.push(spawn(&mut assign, number, move |ready_tx| open_other_shard(&start, number, share_rx, ready_tx))?);
        others.push(share_tx);
    }
    waiting.insert(0, spawn(&mut assign, 0, move |ready_tx| open_first_shard(&start, others, ready_tx))?);
    wait_until_open(first, waiting)
}

/// A `Share` without the manifest, which can be sent to another thread.
struct SendableShare {
    store: StoreId,
    store_incarnation: crate::id::StoreIncarnation,
    edits: Edits,
    common: Arc<CommonState>,
    logs: Vec<(LogId, Arc<crate::manifest::state::LogRecord>)>,
}

type OpeningShard = (mpsc::Receiver<Result<Ready, OpenError>>, ShardThread);

/// Receives each shard, if the application runs them.
pub(super) type Assign<'a> = Option<&'a mut dyn FnMut(ShardStarter)>;

#[derive(Debug)]
pub(super) struct ShardThread {
    exited: Arc<OnceLock<()>>,
    /// `None` if the application runs the shard, or once the thread is joined.
    own: antidote::Mutex<Option<JoinHandle<()>>>,
}

impl ShardThread {
    pub(super) fn is_finished(&self) -> bool {
        self.exited.get().is_some()
    }

    pub(super) fn is_current(&self) -> bool {
        super::driver::is_driven_here(&self.exited)
    }

    fn join(&self) {
        self.exited.wait();
        let thread = self.own.lock().take();
        let _ = thread.map(JoinHandle::join);
    }
}

fn spawn(
    assign: &mut Assign<'_>,
    index: usize,
    open: impl FnOnce(&ReadySender) -> Option<Running> + Send + 'static,
) -> Result<OpeningShard, OpenError> {
    let ((ready_tx, ready_rx), exit) = (mpsc::sync_channel(1), Exit::default());
    let open = Box::new(move || {
        catch_unwind(AssertUnwindSafe(|| open(&ready_tx)))
            .unwrap_or_else(|panic| fail(&ready_tx, OpenError::ShardGone(panic_text(&*panic))))
    });
    let (exited, starter) = (exit.0.clone(), ShardStarter { index, open, exit });
    if let Some(assign) = assign {
        assign(starter);
        return Ok((ready_rx, ShardThread { exited, own: antidote::Mutex::new(None) }));
    }
    let run = Box::new(move || {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| starter.run_alone())) {
            let panic = panic_text(&*panic);
            tracing::error!(panic, "a shard thread panicked; its requests have failed and the store must be reopened");
        }
    });
    let thread = outlined::spawn(&format!("strandline-{index}"), run);
    Ok((
        ready_rx,
        ShardThread {
            exited,
            own: antidote::Mutex::new(Some(thread.map_err(|error| OpenError::Thread(error.to_string()))?)),
        },
    ))
}

fn fail(ready_tx: &ReadySender, error: OpenError) -> Option<Running> {
    let _ = ready_tx.try_send(Err(error));
    None
}

/// Waits for every shard to open. On failure, closes the others and returns the first error.
fn wait_until_open(Start { config, lock, jobs, .. }: Start, waiting: Vec<OpeningShard>) -> Result<Started, OpenError> {
    let (mut shards, mut failed, mut first, mut report) = (Vec::new(), None, None, OpenReport::default());
    for (ready_rx, thread) in waiting {
        match ready_rx.recv() {
            Ok(Ok(ready)) => {
                report.absorb(ready.report);
                let Ready { queue, disk, backend, capabilities, store, edits, common, .. } = ready;
                let (config, lock) = (config.clone(), lock.clone());
                first.get_or_insert((capabilities, ThreadContext { config, lock, store, edits, common }));
                shards.push(ShardHandle { queue, disk, backend, thread });
            }
            Ok(Err(error)) => {
                // The thread exits by itself; joining ensures that its lock is released.
                thread.join();
                // Later shards may have failed only because the first did.
                failed.get_or_insert(error);
            }
            Err(_) => {
                thread.join();
                failed.get_or_insert(OpenError::ShardGone("no error was reported".to_owned()));
            }
        }
    }
    let started = match (failed, first) {
        (None, Some((capabilities, work))) => {
            let threads = jobs.iter().map(|job| BackgroundThread::start(work.clone(), *job)).collect::<Result<_, _>>();
            threads.map(|background| (capabilities, work.common, Session { background, edits: work.edits, lock }))
        }
        (failed, _) => Err(failed.unwrap_or_else(|| OpenError::ShardGone("there is no shard".to_owned()))),
    };
    match started {
        Ok((capabilities, common, session)) => Ok(Started { shards, capabilities, report, common, session }),
        Err(error) => {
            stop(&shards);
            Err(error)
        }
    }
}

/// Closes the log handles that stopped shards have kept for a reopen.
pub(super) fn close_handles(queues: &[Arc<Queue>]) {
    for queue in queues {
        queue.close();
        let logs = std::mem::take(&mut queue.handover().logs);
        logs.values().for_each(|log| log.shared.close());
    }
}

/// Stops shards whose queues are closed or suspended. The manifest's owner goes last, since the others submit edits.
pub(super) fn stop(shards: &[ShardHandle]) -> Vec<Result<(), crate::error::CloseError>> {
    let mut results = Vec::new();
    for shard in shards.iter().rev() {
        let (reply, pending) = crate::pending::pair();
        shard.queue.push(crate::shard::protocol::Command::Close { reply });
        shard.thread.join();
        results.push(pending.wait());
    }
    results
}

/// Opens the shard that owns the manifest.
fn open_first_shard(
    start: &Start,
    others: Vec<oneshot::Sender<SendableShare>>,
    ready_tx: &ReadySender,
) -> Option<Running> {
    let disk = open_disk(start, ready_tx)?;
    let config = &start.config;
    let close_guard = attach(&start.queues[0], &disk);
    let opened = match drive(&disk, shard::reopen_manifest(&disk, config, &start.reopen_state)) {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => return fail(ready_tx, error),
        Err(error) => return fail(ready_tx, OpenError::Disk(error)),
    };
    let Opened { manifest, store, store_incarnation, logs, released, common, report } = opened;
    let edits = manifest.edits();
    let mut shares: Vec<Vec<_>> = (0..config.shards).map(|_| Vec::new()).collect();
    for log in logs {
        shares[shard_of(&log.0, config.shards)].push(log);
    }
    for (share_tx, logs) in others.into_iter().zip(shares.drain(1..)) {
        let (edits, common) = (edits.clone(), common.clone());
        // A failed shard reports its own error.
        let _ = share_tx.send(SendableShare { store, store_incarnation, edits, common, logs });
    }
    let logs = shares.pop().unwrap_or_default();
    let share = Share { store, store_incarnation, edits, manifest: Some(manifest), common, logs };
    share.common.give(released);
    recover(&disk, config, close_guard, share, report, ready_tx)
}

fn attach(queue: &Arc<Queue>, disk: &RealDisk) -> CloseOnDrop {
    queue.attach(disk.doorbell());
    CloseOnDrop(queue.clone())
}

/// Opens any other shard.
fn open_other_shard(
    start: &Start,
    number: usize,
    share_rx: oneshot::Receiver<SendableShare>,
    ready_tx: &ReadySender,
) -> Option<Running> {
    let disk = open_disk(start, ready_tx)?;
    let close_guard = attach(&start.queues[number], &disk);
    let Ok(SendableShare { store, store_incarnation, edits, common, logs }) = block_on(share_rx) else {
        let gone = OpenError::ShardGone("the shard that owns the manifest did not open".to_owned());
        return fail(ready_tx, gone);
    };
    let share: DiskShare = Share { store, store_incarnation, edits, manifest: None, common, logs };
    recover(&disk, &start.config, close_guard, share, OpenReport::default(), ready_tx)
}

fn recover(
    disk: &RealDisk,
    config: &CheckedConfig,
    close_guard: CloseOnDrop,
    share: DiskShare,
    mut report: OpenReport,
    ready_tx: &ReadySender,
) -> Option<Running> {
    let queue = close_guard.0.clone();
    let (store, edits, common) = (share.store, share.edits.clone(), share.common.clone());
    let (mut shard, part) = match drive(disk, shard::open_logs(disk.clone(), config.clone(), queue.clone(), share)) {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => return fail(ready_tx, error),
        Err(error) => return fail(ready_tx, OpenError::Disk(error)),
    };
    report.took += part.took;
    report.absorb(part);
    shard.gather_for(config.gather);
    queue.time_appends();
    let cores = std::thread::available_parallelism().map_or(1, usize::from) / config.drives();
    if cores > config.shards {
        shard.poll_lone_appends(config.spin * SINGLE_APPENDER_POLL_SPINS);
        queue.lookup_poller.set_limit(config.spin * LOOKUP_POLL_SPINS);
    }
    if cores > config.shards + 1 {
        shard.spin(config.spin);
    }
    let running = Running { shard, _closes: close_guard, disk: disk.clone() };
    let (capabilities, backend, disk) = ((*disk.capabilities()).clone(), disk.backend(), disk.counters());
    report.fallback.clone_from(&capabilities.fallback);
    ready_tx
        .send(Ok(Ready { queue, capabilities, report, disk, backend, store, edits, common }))
        .is_ok()
        .then_some(running)
}

fn open_disk(start: &Start, ready_tx: &ReadySender) -> Option<RealDisk> {
    let options = DiskOptions { shares_thread: start.is_driven, ..options(&start.config) };
    let disk = RealDisk::open_for_shard(start.lock.clone(), &options);
    disk.map_err(|error| drop(ready_tx.send(Err(OpenError::Setup(Arc::new(error)))))).ok()
}

/// Polls a future on this thread, running the disk's event loop (`turn`) whenever it waits.
pub(super) fn drive<D: Disk, F: Future>(disk: &D, future: F) -> Result<F::Output, DiskError> {
    drive_with(disk, boxed(future), || drop(disk.take_failed_flush()), || None)
}

/// Like `drive`, but calls `report_flushes` before and after each turn, and also polls at `wake_ns`.
pub(super) fn drive_with<D: Disk, F: Future>(
    disk: &D,
    future: F,
    report_flushes: impl Fn(),
    wake_ns: impl Fn() -> Option<u64>,
) -> Result<F::Output, DiskError> {
    let mut future = std::pin::pin!(future);
    let doorbell = disk.doorbell();
    let woken = Woken::new(false, doorbell.clone());
    let waker = Waker::from(woken.clone());
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Ok(output);
        }
        report_flushes();
        doorbell.about_to_sleep();
        // Edits from other shards ring the doorbell too.
        let turned = disk.turn(if woken.take() { Wait::No } else { wake_ns().map_or(Wait::Event, Wait::Until) });
        doorbell.awake();
        report_flushes();
        turned?;
    }
}

pub(super) fn options(config: &CheckedConfig) -> DiskOptions {
    DiskOptions {
        arena_bytes: config.arena_bytes,
        arena_bytes_min: config.arena_bytes_min(),
        backend: config.backend,
        // For changes to directories and allocations. More would contend for locks when many logs are created.
        workers: 8,
        lock_wait: config.lock_wait,
        access: match config.direct {
            DirectIo::Auto => DirectMode::Auto,
            DirectIo::Off => DirectMode::Off,
        },
        clock: config.host_clock(),

        ..DiskOptions::default()
    }
}

pub(super) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".to_owned())
}
