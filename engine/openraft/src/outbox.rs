//! Tracks the writes that are not durable yet, and notifies their callers in log order. If the store is reopened
//! meanwhile, the writes that it lost are repeated.

use crate::note::RecordContents;
use crate::shared::{Encoded, encoded, other};
use crate::state::Run;
use antidote::{Mutex, MutexGuard};
use openraft::NodeId;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Debug, Formatter};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline::{AppendError, Appending, Batch, Level, Log, LogInfo, Offset, OperationError, Record};

/// How long reads and writes wait for a store that is being reopened, and how often they try.
pub(crate) const REOPENING_MAX: Duration = Duration::from_secs(60);
pub(crate) const REOPENING_POLL: Duration = Duration::from_millis(10);

pub(crate) type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A submitted batch, kept until it is durable so that it can be written again.
pub(crate) struct Write<N: NodeId> {
    pub first: Offset,
    pub group: u64,
    /// The decoded contents of each record.
    pub contents: Vec<RecordContents<N>>,
    /// The values of its records, unless it is a note.
    pub entries: Vec<Encoded>,
    pub level: Level,
    pub callback: Option<Callback>,
}

impl<N: NodeId> Write<N> {
    fn end(&self) -> Offset {
        self.first.plus(self.contents.len() as u64)
    }

    fn rebuild(&self, log: &Log) -> io::Result<Batch> {
        let mut batch = log.batch();
        for (index, contents) in self.contents.iter().enumerate() {
            let (id, value) = match contents {
                RecordContents::Entry(id) => (encoded(id)?, self.entries[index].clone()),
                RecordContents::Note(note) => (Vec::new(), encoded(note)?.into()),
            };
            let key = [&self.group.to_be_bytes()[..], &id].concat();
            batch.push(&Record { key: Some(&key), value: Some(&value), ..Record::default() }).map_err(other)?;
        }
        batch.build().map_err(other)
    }
}

pub(crate) struct Outbox<N: NodeId> {
    log: Log,
    /// Never locked during a callback.
    state: Mutex<OutboxState<N>>,
    /// The number of unhandled wakeups. The first thread to wake the outbox polls for all of them.
    woken: AtomicUsize,
    /// An append has failed, so the index may contain records that the log lacks.
    has_failed: AtomicBool,
}

struct OutboxState<N: NodeId> {
    writes: VecDeque<Write<N>>,
    /// The pending appends, which correspond to the last elements of `writes`.
    appends: VecDeque<Appending>,
    /// A thread is repeating the lost writes. Nothing else is submitted meanwhile.
    is_recovering: bool,
    /// When an append was first interrupted, if none has succeeded since.
    interrupted: Option<Instant>,
}

impl<N: NodeId> Debug for Outbox<N> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "Outbox({})", self.log.id())
    }
}

impl<N: NodeId> Outbox<N> {
    pub(crate) fn new(log: Log) -> Arc<Outbox<N>> {
        let state =
            OutboxState { writes: VecDeque::new(), appends: VecDeque::new(), is_recovering: false, interrupted: None };
        Arc::new(Outbox {
            log,
            state: Mutex::new(state),
            woken: AtomicUsize::new(0),
            has_failed: AtomicBool::new(false),
        })
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Acquire)
    }

    fn state(&self) -> MutexGuard<'_, OutboxState<N>> {
        self.state.lock()
    }

    /// Submits a batch, or returns it for a retry. `Ok(true)` means that the caller must call [`Outbox::poll`].
    pub(crate) fn submit(
        &self,
        (first, level): (Offset, Level),
        batch: Batch,
        write: impl FnOnce() -> Write<N>,
    ) -> Result<bool, Batch> {
        let mut state = self.state();
        if state.is_recovering {
            return Err(batch);
        }
        state.appends.push_back(self.log.follow_with(first, batch, level).map_err(|overloaded| overloaded.batch)?);
        state.writes.push_back(write());
        Ok(state.appends.len() == 1)
    }

    /// The values of the given entries that are not durable yet.
    pub(crate) fn entries(&self, runs: &[Run<N>]) -> BTreeMap<Offset, Encoded> {
        let writes = &self.state().writes;
        let Some(oldest) = writes.front() else { return BTreeMap::new() };
        let late = runs.iter().filter(|run| run.offset.plus(run.count) > oldest.first);
        let offsets = late.flat_map(|run| (0..run.count).map(|at| run.offset.plus(at)));
        let entry = |offset: Offset| {
            let write = writes.get(writes.partition_point(|write| write.first <= offset).checked_sub(1)?)?;
            Some((offset, write.entries.get(offset.since(write.first) as usize)?.clone()))
        };
        offsets.filter_map(entry).collect()
    }

    /// Runs the callbacks of completed appends, and registers to be woken by the next one.
    pub(crate) fn poll(self: &Arc<Self>) {
        let mut woken = 1;
        if self.woken.fetch_add(woken, Ordering::AcqRel) > 0 {
            return;
        }
        let waker = Waker::from(self.clone());
        while woken > 0 {
            for (callback, result) in self.take_results(&mut Context::from_waker(&waker)) {
                callback(result);
            }
            woken = self.woken.fetch_sub(woken, Ordering::AcqRel) - woken;
        }
    }

    fn take_results(self: &Arc<Self>, context: &mut Context<'_>) -> Vec<(Callback, io::Result<()>)> {
        let (mut state, mut results) = (self.state(), Vec::new());
        while let Some(appending) = state.appends.front_mut()
            && let Poll::Ready(result) = Pin::new(appending).poll(context)
        {
            if result.as_ref().is_err_and(|error| self.is_interruption(error)) && self.start_recovery(&mut state) {
                break;
            }
            let index = state.writes.len() - state.appends.len();
            state.appends.pop_front();
            let callback = state.writes[index].callback.take();
            if let Ok(receipt) = &result {
                let durable =
                    if receipt.level == Level::Durable { receipt.end } else { self.log.latest().min(receipt.end) };
                while state.writes.pop_front_if(|write| write.end() <= durable).is_some() {}
                state.interrupted = None;
            } else {
                self.has_failed.store(true, Ordering::Release);
            }
            results.extend(callback.map(|callback| (callback, result.map(drop).map_err(other))));
        }
        results
    }

    /// Whether reopening the store causes this error, or cures it.
    fn is_interruption(&self, error: &AppendError) -> bool {
        self.log.is_supervised()
            && match error {
                AppendError::ShardGone => true,
                AppendError::Failed { failure, .. } | AppendError::Latched { failure, .. } => {
                    failure.source.is_device_failure()
                }
                // A reopen can lose a note that was acknowledged at `Level::Accepted`.
                AppendError::OutOfSync { expected, end, .. } => end < expected,
                _ => false,
            }
    }

    fn start_recovery(self: &Arc<Self>, state: &mut OutboxState<N>) -> bool {
        let deadline = *state.interrupted.get_or_insert_with(Instant::now) + REOPENING_MAX;
        let outbox = self.clone();
        let recover = move || outbox.recover(deadline);
        state.is_recovering = !self.has_failed()
            && Instant::now() < deadline
            && std::thread::Builder::new().name("strandline-raft".to_owned()).spawn(recover).is_ok();
        if state.is_recovering {
            state.appends.clear();
        }
        state.is_recovering
    }

    fn recover(self: Arc<Self>, deadline: Instant) {
        let mut appends = VecDeque::new();
        let result = self.wait_for_reopen(deadline).and_then(|end| self.write_again(end, &mut appends));
        self.has_failed.fetch_or(result.is_err(), Ordering::Release);
        let mut state = self.state();
        if result.is_ok() {
            state.appends = appends;
        }
        let ended = state.writes.len() - state.appends.len();
        let callbacks = Vec::from_iter(state.writes.range_mut(..ended).filter_map(|write| write.callback.take()));
        state.is_recovering = false;
        drop(state);
        for callback in callbacks {
            callback(result.as_ref().copied().map_err(|error| other(error.to_string())));
        }
        self.poll();
    }

    /// Waits until the log works again, and returns its durable end.
    fn wait_for_reopen(&self, deadline: Instant) -> io::Result<Offset> {
        loop {
            std::thread::sleep(REOPENING_POLL);
            let info = self.log.is_available().then(|| block_on(self.log.unless_offline(self.log.stats())));
            let cause = match info.flatten().unwrap_or(Err(OperationError::ShardGone)) {
                Ok(LogInfo { failed: None, bounds, .. }) => return Ok(bounds.end),
                Ok(LogInfo { failed: Some(failure), .. }) => other(failure.source),
                Err(error @ (OperationError::ShardGone | OperationError::Overloaded { .. })) => other(error),
                Err(error) => return Err(other(error)),
            };
            if Instant::now() >= deadline || !self.log.is_supervised() {
                return Err(cause);
            }
        }
    }

    fn write_again(&self, end: Offset, appends: &mut VecDeque<Appending>) -> io::Result<()> {
        let mut lost = Vec::new();
        {
            let writes = &self.state().writes;
            if !writes.iter().any(|write| write.first == end || write.end() == end) {
                return Err(other(format!(
                    "Raft log {} has changed outside openraft: it ends at {end}",
                    self.log.id()
                )));
            }
            for write in writes.iter().filter(|write| write.first >= end) {
                lost.push((write.first, write.rebuild(&self.log)?, write.level));
            }
        }
        for (first, mut batch, level) in lost {
            appends.push_back(loop {
                match self.log.follow_with(first, batch, level) {
                    Ok(appending) => break appending,
                    Err(overloaded) => batch = overloaded.batch,
                }
                std::thread::sleep(REOPENING_POLL);
            });
        }
        Ok(())
    }
}

impl<N: NodeId> Wake for Outbox<N> {
    fn wake(self: Arc<Self>) {
        self.poll();
    }
}
