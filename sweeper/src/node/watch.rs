//! Watches one drive from a thread of its own, and reopens its store once a failure is over.

use super::drive::Drive;
use super::drives::layout;
use super::lock;
use super::ticker::Ticker;
use std::io::{self, Write};
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use strandline::id::StoreId;
use strandline::pending::{block_until, unblock};
use strandline::{OpenError, Store};

const TICK: Duration = Duration::from_millis(250);
/// A drive is probed when its requests have made no progress for this long.
const STALL: Duration = Duration::from_secs(1);
/// It is hung if neither the probe nor anything else completes in this time.
const HANG: Duration = Duration::from_secs(3);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// A failure that so many reopenings have not cured is in one file. Further ones would only disturb the other logs.
const QUICK_REOPENINGS: u32 = 16;
const SLOW_BACKOFF: Duration = Duration::from_secs(300);
/// The backoff starts over after this long without a failure.
const STABLE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Watched {
    thread: Mutex<Weak<Ticker>>,
    /// Whether it is one of several drives. Those go offline as a whole, so that nobody waits for them.
    pub is_member: AtomicBool,
    pub is_retired: AtomicBool,
    /// Held while the store is released or reopened.
    pub reopening: Mutex<()>,
    pub opens: AtomicU64,
    pub recoveries: AtomicU64,
    /// The node's own I/O that is in flight.
    pub calls: AtomicU64,
    pub cause: Mutex<Option<String>>,
    pub open_error: Mutex<Option<OpenError>>,
}

impl Drive {
    /// Starts the thread unless it runs already. `None` if the store cannot be reopened.
    pub fn watch(&self) -> io::Result<Option<Arc<Ticker>>> {
        let mut thread = lock(&self.state.watched.thread);
        if let running @ Some(_) = thread.upgrade() {
            return Ok(running);
        }
        if !self.store.supervise() {
            return Ok(None);
        }
        let now = Instant::now();
        let drive = Drive { sweeper: None, ..self.clone() };
        let mut watch = Watch {
            drive,
            progress: 0,
            progress_at: now,
            checked_at: now,
            attempt_at: now,
            attempts: 0,
            reopenings: 0,
            failed_logs: 0,
        };
        let started = Arc::new(Ticker::start("strandline-watch", TICK, move |ticks| {
            watch.tick();
            ticks.for_each(|_| watch.tick());
        })?);
        *thread = Arc::downgrade(&started);
        Ok(Some(started))
    }

    /// Why the drive does not work. Does not block.
    pub fn failure(&self) -> Option<String> {
        let cause = lock(&self.state.watched.cause).clone();
        cause
            .or_else(|| self.store.lasting_failure())
            .or_else(|| (!self.store.is_available()).then(|| "it is being opened".to_owned()))
    }

    pub fn is_watched(&self) -> bool {
        lock(&self.state.watched.thread).strong_count() > 0
    }

    pub fn is_member(&self) -> bool {
        self.state.watched.is_member.load(SeqCst)
    }

    /// The caller holds `reopening`.
    pub fn reopen(&self) -> Result<(), OpenError> {
        self.store.suspend();
        // It may have missed changes to the policies.
        self.store.hold_passes(self.is_member());
        self.state.watched.opens.fetch_add(1, SeqCst);
        self.store.reopen()
    }
}

struct Watch {
    drive: Drive,
    progress: u64,
    progress_at: Instant,
    checked_at: Instant,
    attempt_at: Instant,
    attempts: u32,
    /// The successful ones in a row for which no probe has shown a cause.
    reopenings: u32,
    failed_logs: usize,
}

impl Watch {
    fn tick(&mut self) {
        let Drive { state, store, .. } = self.drive.clone();
        let _reopening = lock(&state.watched.reopening);
        match store.lasting_failure().or_else(|| self.log_failure()) {
            _ if state.watched.is_retired.load(SeqCst) => {}
            _ if !store.is_available() => self.recover(),
            Some(cause) => {
                self.fail(cause);
                self.recover();
            }
            _ => self.check(),
        }
    }

    /// Why single logs have failed, once the next attempt to cure them is due. Until then the others stay in service.
    fn log_failure(&mut self) -> Option<String> {
        let mut failed = self.drive.store.failed_logs();
        // Logs resume by themselves once there is space, and reopening brings no file back.
        failed.retain(|(_, error)| error.is_of_device());
        if failed.len() > std::mem::replace(&mut self.failed_logs, failed.len()) && self.attempt_at.elapsed() > STABLE {
            self.reopenings = 0;
        }
        let pause = if self.reopenings >= QUICK_REOPENINGS { SLOW_BACKOFF } else { Duration::ZERO };
        failed.first().filter(|_| Instant::now() >= self.attempt_at + pause).map(|(_, error)| error.to_string())
    }

    fn fail(&self, cause: String) {
        if lock(&self.drive.state.watched.cause).replace(cause.clone()).is_none() {
            tracing::error!(drive = ?self.drive.store.config().root, cause, "the drive has failed");
        }
        if self.drive.is_member() {
            self.drive.store.suspend();
        }
    }

    /// Looks for the faults that no request reports: a hang, and a directory that is gone.
    fn check(&mut self) {
        if self.attempt_at.elapsed() > STABLE && self.failed_logs == 0 {
            self.attempts = 0;
            self.reopenings = 0;
        }
        let is_busy = self.drive.store.has_requests() || self.drive.state.watched.calls.load(SeqCst) > 0;
        if self.has_progressed() || !is_busy {
            self.progress_at = Instant::now();
        }
        let is_stalled = self.progress_at.elapsed() >= STALL;
        if is_stalled || (self.drive.is_member() && self.checked_at.elapsed() >= STALL) {
            match self.probe(is_stalled) {
                Err(error) if self.drive.is_member() && !is_shortage(&error) => self.fail(error.to_string()),
                _ => {}
            }
            self.checked_at = Instant::now();
        }
        if is_stalled {
            self.progress_at = Instant::now();
        }
        if self.drive.store.is_available() {
            *lock(&self.drive.state.watched.cause) = None;
        }
    }

    fn has_progressed(&mut self) -> bool {
        let records = self.drive.store.counters().records;
        std::mem::replace(&mut self.progress, records) != records
    }

    /// Waits for the outcome however long that takes, and meanwhile reports a hang.
    fn probe(&mut self, writes: bool) -> io::Result<()> {
        let root = self.drive.store.config().root.clone();
        let id = self.drive.store.id();
        let is_member = self.drive.is_member();
        let mut outcome = pin!(unblock(move || {
            check_presence(&root, id, is_member)?;
            if writes { check_writes(&root) } else { Ok(()) }
        }));
        loop {
            match block_until(&mut outcome, Some(Instant::now() + HANG)) {
                Some(result) => return result,
                None if self.has_progressed() => {}
                None => self.fail("it does not respond".to_owned()),
            }
        }
    }

    fn recover(&mut self) {
        let Drive { state, store, .. } = self.drive.clone();
        // A lone drive serves reads for as long as it can. Once released, it can be unmounted.
        if self.drive.is_member() || self.probe(false).is_err_and(|error| !is_shortage(&error)) {
            store.release();
        }
        if Instant::now() < self.attempt_at {
            return;
        }
        if let Err(error) = self.probe(true) {
            self.reopenings = 0;
            return self.fail(error.to_string());
        }
        let has_failed = lock(&state.watched.cause).is_some() || store.counters().shards_gone > 0;
        let result = self.drive.reopen();
        self.attempts += 1;
        self.attempt_at = Instant::now() + BACKOFF_MAX.min(TICK * (1 << self.attempts.min(8)));
        self.reopenings += u32::from(result.is_ok());
        match result {
            Ok(()) if has_failed => {
                tracing::warn!(drive = ?store.config().root, "the drive has recovered");
                state.watched.recoveries.fetch_add(1, SeqCst);
                *lock(&state.watched.cause) = None;
            }
            Ok(()) => {}
            Err(error) => {
                let cause = error.to_string();
                *lock(&state.watched.open_error) = Some(error);
                self.fail(cause);
            }
        }
    }
}

/// Whether the process is at fault rather than the drive.
fn is_shortage(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
}

fn check_presence(root: &Path, id: StoreId, is_member: bool) -> io::Result<()> {
    let cause = match Store::id_at(root)? {
        None => "its directory holds no store: is the drive mounted?",
        Some(found) if found != id => "its directory holds another store",
        _ if is_member && !layout::exists(root)? => "it was restored, and waits for `strandline drive add`",
        _ => return Ok(()),
    };
    Err(io::Error::other(cause))
}

/// A full drive passes: its store opens, and frees space.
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
