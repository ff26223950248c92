//! Watches one drive from a thread of its own, and reopens its store once a failure is over.

use super::Drive;
use crate::node::background::{Background, Worker};
use crate::node::clock;
use antidote::{Mutex, MutexGuard};
use std::io::{self, Write};
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use strandline::pending::try_unblock;
use strandline::{OpenError, Stage, Store};

const TICK: Duration = Duration::from_millis(250);
/// A drive is probed when its requests have made no progress for this long.
const STALL: Duration = Duration::from_secs(1);
/// It is hung if neither the probe nor anything else completes in this time.
const HANG: Duration = Duration::from_secs(3);
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// A failure that survives this many reopenings is in one file, and quick retries would only disturb the other logs.
const QUICK_REOPENINGS: u32 = 16;
const SLOW_BACKOFF: Duration = Duration::from_secs(300);
/// The backoff starts over after this long without a failure.
const STABLE: Duration = Duration::from_secs(10);

/// Decides whether a drive may serve. A supervised drive goes offline as a whole, so that no request waits for it.
pub(in crate::node) trait Supervisor: std::fmt::Debug + Send + Sync {
    /// Checks the directory, more thoroughly if the store is about to be opened.
    fn check(&self, drive: &Drive, is_opening: bool) -> io::Result<()>;

    /// Resumes a store that was just reopened, once that is safe.
    fn resume(&self, drive: &Drive) -> io::Result<()>;
}

#[derive(Debug, Default)]
pub(super) struct Watched {
    thread: Mutex<Option<Background>>,
    supervisor: OnceLock<Arc<dyn Supervisor>>,
    is_removed: AtomicBool,
    /// Held while the store is released or reopened.
    reopening: Mutex<()>,
    opens: AtomicU64,
    recoveries: AtomicU64,
    /// Each of the node's own calls holds a clone while it is awaited.
    pub calls: Arc<()>,
    cause: Mutex<Option<String>>,
    open_error: Mutex<Option<OpenError>>,
}

impl Drive {
    pub(in crate::node) fn supervise(&self, supervisor: Arc<dyn Supervisor>) -> io::Result<()> {
        self.state.watched.supervisor.get_or_init(|| supervisor);
        self.store.expect_hangs();
        self.watch()
    }

    /// Whether a failure or a hang takes it offline. Otherwise it serves what it can.
    pub fn can_go_offline(&self) -> bool {
        self.state.watched.supervisor.get().is_some()
    }

    /// Starts the thread, unless it runs already or the store cannot be reopened.
    pub(super) fn watch(&self) -> io::Result<()> {
        let mut thread = self.state.watched.thread.lock();
        if thread.is_some() || !self.store.supervise() {
            return Ok(());
        }
        let now = clock::now();
        let watch = Watch {
            drive: self.clone(),
            progress: 0,
            progress_at: now,
            checked_at: now,
            directory_check_at: now + DIRECTORY_INTERVAL,
            attempt_at: now,
            attempts: 0,
            reopenings: 0,
            failed_logs: 0,
        };
        *thread = Some(Background::spawn(watch)?);
        Ok(())
    }

    pub(in crate::node) fn stop_threads(self) {
        self.stop_workers();
        let thread = self.state.watched.thread.lock().take();
        drop(thread);
    }

    /// Closes the store permanently. Waits for a hung drive.
    pub(in crate::node) fn remove(self) {
        self.state.watched.is_removed.store(true, SeqCst);
        drop(self.pause_watching());
        self.store.release();
        self.store.close_handles();
        self.stop_threads();
    }

    /// Keeps the thread from releasing or reopening the store.
    pub(in crate::node) fn pause_watching(&self) -> MutexGuard<'_, ()> {
        self.state.watched.reopening.lock()
    }

    /// How often it was reopened, and how often that was after a failure.
    pub(in crate::node) fn opens(&self) -> (u64, u64) {
        (self.state.watched.opens.load(SeqCst), self.state.watched.recoveries.load(SeqCst))
    }

    /// Whether the first attempt to open it has yet to end.
    pub(in crate::node) fn is_opening(&self) -> bool {
        !self.store.is_available() && self.state.watched.cause.lock().is_none()
    }

    pub(in crate::node) fn take_open_error(&self) -> Option<OpenError> {
        self.state.watched.open_error.lock().take()
    }

    /// Why the drive does not work. Does not block.
    pub(in crate::node) fn failure(&self) -> Option<String> {
        let cause = self.state.watched.cause.lock().clone();
        cause
            .or_else(|| self.store.lasting_failure())
            .or_else(|| (!self.store.is_available()).then(|| "it is being opened".to_owned()))
    }

    pub(super) fn is_watched(&self) -> bool {
        self.state.watched.thread.lock().is_some()
    }

    /// Recovers the store, and leaves it suspended. The thread must be paused.
    pub(in crate::node) fn reopen(&self) -> Result<(), OpenError> {
        self.store.suspend();
        // It may have missed changes to the policies.
        self.store.set_passes_suspended(self.can_go_offline());
        self.state.watched.opens.fetch_add(1, SeqCst);
        self.store.reopen_suspended()
    }

    fn check_presence(&self, is_opening: bool) -> io::Result<()> {
        let cause = match Store::id_at(&self.store.config().root)? {
            None => "its directory holds no store: is the drive mounted?",
            Some(found) if found != self.store.id() => "its directory holds another store",
            _ => return self.state.watched.supervisor.get().map_or(Ok(()), |own| own.check(self, is_opening)),
        };
        Err(io::Error::other(cause))
    }
}

struct Watch {
    drive: Drive,
    progress: u64,
    progress_at: Instant,
    checked_at: Instant,
    directory_check_at: Instant,
    attempt_at: Instant,
    attempts: u32,
    /// Consecutive successful reopenings for which no probe has found a fault of the drive.
    reopenings: u32,
    failed_logs: usize,
}

impl Worker for Watch {
    const NAME: &'static str = "strandline-watch";

    fn step(&mut self, now: Instant) -> Option<Duration> {
        let Drive { state, store, .. } = self.drive.clone();
        let _reopening = state.watched.reopening.lock();
        match store.lasting_failure().or_else(|| self.log_failure(now)).or_else(|| self.directory_failure(now)) {
            _ if state.watched.is_removed.load(SeqCst) => {}
            _ if !store.is_available() => self.recover(),
            Some(cause) => {
                self.fail(cause);
                self.recover();
            }
            _ => self.check(now),
        }
        Some(TICK)
    }
}

impl Watch {
    /// Why single logs have failed, once the next attempt to recover them is due. Until then the others stay in service.
    fn log_failure(&mut self, now: Instant) -> Option<String> {
        let mut failed = self.drive.store.failed_logs();
        // Logs resume by themselves once there are space and descriptors, and reopening brings no file back.
        failed.retain(|(_, error)| error.is_device_failure() && !error.is_out_of_descriptors());
        // They do not if it was a sync that lacked space, or the journal's write of an atomic write.
        if self.drive.store.pressure().stage == Stage::Calm {
            failed.extend(self.drive.store.unresumable_logs().into_iter().filter(|(_, error)| error.is_full()));
        }
        if failed.len() > std::mem::replace(&mut self.failed_logs, failed.len()) && now - self.attempt_at > STABLE {
            self.reopenings = 0;
        }
        let pause = if self.reopenings >= QUICK_REOPENINGS { SLOW_BACKOFF } else { Duration::ZERO };
        failed.first().filter(|_| now >= self.attempt_at + pause).map(|(_, error)| error.to_string())
    }

    /// A drive that left and returned between two writes fails no log, but nothing can be opened on it.
    fn directory_failure(&mut self, now: Instant) -> Option<String> {
        if now < self.directory_check_at || !self.drive.store.is_available() {
            return None;
        }
        let failure = self.call(|drive| drive.store.directory_failure()).ok()?;
        if failure.is_none() {
            self.directory_check_at = now + DIRECTORY_INTERVAL;
        }
        failure.map(|error| error.to_string())
    }

    fn fail(&self, cause: String) {
        if self.drive.state.watched.cause.lock().replace(cause.clone()).is_none() {
            tracing::error!(drive = ?self.drive.store.config().root, cause, "the drive has failed");
        }
        if self.drive.can_go_offline() {
            self.drive.store.suspend();
        }
    }

    /// Looks for the faults that no request reports: a hang, and a directory that is gone.
    fn check(&mut self, now: Instant) {
        if now - self.attempt_at > STABLE && self.failed_logs == 0 {
            self.attempts = 0;
            self.reopenings = 0;
        }
        let is_busy = self.drive.store.has_requests() || Arc::strong_count(&self.drive.state.watched.calls) > 1;
        if self.has_progressed() || !is_busy {
            self.progress_at = now;
        }
        let is_stalled = now - self.progress_at >= STALL;
        if is_stalled || (self.drive.can_go_offline() && now - self.checked_at >= STALL) {
            match self.probe(is_stalled) {
                Err(error) if self.drive.can_go_offline() && !is_shortage(&error) => self.fail(error.to_string()),
                _ => {}
            }
            self.checked_at = clock::now();
        }
        if is_stalled {
            self.progress_at = clock::now();
        }
        if self.drive.store.is_available() {
            *self.drive.state.watched.cause.lock() = None;
        }
    }

    fn has_progressed(&mut self) -> bool {
        let records = self.drive.store.counters().records;
        std::mem::replace(&mut self.progress, records) != records
    }

    fn probe(&mut self, writes: bool) -> io::Result<()> {
        self.call(move |drive| {
            drive.check_presence(writes && !drive.store.is_available())?;
            let config = drive.store.config();
            if writes && !config.is_dry_run() { check_writes(&config.root) } else { Ok(()) }
        })?
    }

    /// Waits for the outcome however long that takes, and meanwhile reports a hang. Fails if no thread can start.
    fn call<T: Send + 'static>(&mut self, call: impl FnOnce(Drive) -> T + Send + 'static) -> io::Result<T> {
        let drive = self.drive.clone();
        let mut outcome = pin!(try_unblock(move || call(drive)).map_err(|_| rustix::io::Errno::AGAIN)?);
        loop {
            match clock::block_for(&mut outcome, HANG) {
                Some(result) => return Ok(result),
                None if self.has_progressed() => {}
                None => {
                    self.fail("it does not respond".to_owned());
                    if self.drive.can_go_offline() {
                        self.drive.store.suspend_hung();
                    }
                }
            }
        }
    }

    fn recover(&mut self) {
        let Drive { state, store, .. } = self.drive.clone();
        // A node's only drive serves reads for as long as it can. Once released, it can be unmounted.
        if self.drive.can_go_offline() || self.probe(false).is_err_and(|error| !is_shortage(&error)) {
            store.release();
        }
        if clock::now() < self.attempt_at {
            return;
        }
        match self.probe(true) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(error) => {
                self.reopenings = 0;
                return self.fail(error.to_string());
            }
        }
        let has_failed = state.watched.cause.lock().is_some() || store.counters().shards_gone > 0;
        let result = self.drive.reopen();
        let resumed = match state.watched.supervisor.get() {
            _ if result.is_err() => Ok(()),
            Some(supervisor) => supervisor.resume(&self.drive),
            None => {
                store.resume();
                Ok(())
            }
        };
        self.attempts += 1;
        self.attempt_at = clock::now() + BACKOFF_MAX.min(TICK * (1 << self.attempts.min(8)));
        self.reopenings += u32::from(result.is_ok());
        if let Err(error) = resumed {
            return self.fail(error.to_string());
        }
        match result {
            Ok(()) if has_failed => {
                tracing::warn!(drive = ?store.config().root, "the drive has recovered");
                state.watched.recoveries.fetch_add(1, SeqCst);
                *state.watched.cause.lock() = None;
            }
            Ok(()) => {}
            Err(error) => {
                let cause = error.to_string();
                *state.watched.open_error.lock() = Some(error);
                self.fail(cause);
            }
        }
    }
}

/// Whether the process is at fault rather than the drive.
fn is_shortage(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::AGAIN))
}

/// Probes the drive with a synced write. A full drive counts as working, since its store can open and free space.
fn check_writes(root: &Path) -> io::Result<()> {
    let path = root.join(strandline::layout::PROBE_FILE);
    let _ = std::fs::remove_file(&path);
    let written = std::fs::File::create_new(&path).and_then(|mut file| {
        let _ = std::fs::remove_file(&path);
        file.write_all(&[0; 4_096])?;
        file.sync_data()
    });
    let is_full = |error: &io::Error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    written.or_else(|error| if is_full(&error) { Ok(()) } else { Err(error) })
}
