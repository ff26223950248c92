//! Telling: what was handed to the store and is not durable yet, and whom to tell when it is. The store answers in the order of the log, and many appends at once:
//! who is woken for the first of them tells of all.

use crate::shared::{Encoded, other};
use crate::state::Run;
use openraft::storage::LogFlushed;
use openraft::{NodeId, RaftTypeConfig};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Debug, Formatter};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use strandline::{Appending, Offset};

/// It.
#[derive(Debug)]
pub(crate) struct Telling<C: RaftTypeConfig> {
    /// Never locked while somebody is told, nor across a wait.
    flying: Mutex<Flying<C>>,
    /// How often it was woken and has not looked since. Whoever wakes it first looks for all.
    woken: AtomicUsize,
    /// An append has failed, so the book may know records that the log lacks.
    has_failed: AtomicBool,
}

struct Flying<C: RaftTypeConfig> {
    /// Entries with their places: the store does not give them out yet.
    entries: VecDeque<(Offset, Encoded)>,
    /// The appends that brought them, with the one who waits for each.
    appends: VecDeque<(Appending, Option<LogFlushed<C>>)>,
}

impl<C: RaftTypeConfig> Debug for Flying<C> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "Flying({} appends, {} entries)", self.appends.len(), self.entries.len())
    }
}

impl<C: RaftTypeConfig> Telling<C> {
    pub(crate) fn new() -> Arc<Telling<C>> {
        let flying = Flying { entries: VecDeque::new(), appends: VecDeque::new() };
        Arc::new(Telling { flying: Mutex::new(flying), woken: AtomicUsize::new(0), has_failed: AtomicBool::new(false) })
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Acquire)
    }

    /// Watches the append of a note for a failure, whether or not anything awaits the result.
    pub(crate) fn watch(self: &Arc<Self>, appending: Appending, then: impl FnOnce(io::Result<()>) + Send + 'static) {
        let telling = self.clone();
        appending.on_ready(move |result| {
            if result.is_err() {
                telling.has_failed.store(true, Ordering::Release);
            }
            then(result.map(drop).map_err(other));
        });
    }

    fn flying(&self) -> MutexGuard<'_, Flying<C>> {
        self.flying.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An append was handed over, behind all that were before. True when nobody hears of the others: [`Telling::listen`] has to follow.
    pub(crate) fn add(
        &self,
        appending: Appending,
        first: Offset,
        entries: Vec<Encoded>,
        waits: Option<LogFlushed<C>>,
    ) -> bool {
        let mut flying = self.flying();
        let is_first = flying.appends.is_empty();
        flying.entries.extend((0..).map(|at| first.plus(at)).zip(entries));
        flying.appends.push_back((appending, waits));
        is_first
    }

    /// Those of these entries that are not durable yet.
    pub(crate) fn entries<N: NodeId>(&self, places: &[Run<N>]) -> BTreeMap<Offset, Encoded> {
        let flying = self.flying();
        let Some((first, _)) = flying.entries.front() else { return BTreeMap::new() };
        let late = places.iter().filter(|run| run.offset.plus(run.count) > *first);
        let offsets = late.flat_map(|run| (0..run.count).map(|at| run.offset.plus(at)));
        let entry = |offset| {
            let at = flying.entries.binary_search_by_key(&offset, |(offset, _)| *offset).ok()?;
            flying.entries.get(at).cloned()
        };
        offsets.filter_map(entry).collect()
    }

    /// Tells of what was answered, and is woken for the next that is. Only one does at a time, so that everybody is told in order.
    pub(crate) fn listen(self: &Arc<Self>) {
        let mut woken = 1;
        if self.woken.fetch_add(woken, Ordering::AcqRel) > 0 {
            return;
        }
        let waker = Waker::from(self.clone());
        while woken > 0 {
            for (waits, answer) in self.answered(&mut Context::from_waker(&waker)) {
                waits.log_io_completed(answer);
            }
            woken = self.woken.fetch_sub(woken, Ordering::AcqRel) - woken;
        }
    }

    /// Takes those that were answered, and leaves the waker with the first that was not.
    fn answered(&self, context: &mut Context<'_>) -> Vec<(LogFlushed<C>, io::Result<()>)> {
        let (mut flying, mut answered) = (self.flying(), Vec::new());
        while let Some((appending, _)) = flying.appends.front_mut()
            && let Poll::Ready(answer) = Pin::new(appending).poll(context)
        {
            if let Ok(receipt) = &answer {
                let durable = flying.entries.partition_point(|(offset, _)| *offset < receipt.end);
                flying.entries.drain(..durable);
            } else {
                self.has_failed.store(true, Ordering::Release);
            }
            let waits = flying.appends.pop_front().and_then(|(_, waits)| waits);
            answered.extend(waits.map(|waits| (waits, answer.map(drop).map_err(other))));
        }
        answered
    }
}

impl<C: RaftTypeConfig> Wake for Telling<C> {
    /// On the thread of the store, or on that of the one who listens just now: then it looks once more.
    fn wake(self: Arc<Self>) {
        self.listen();
    }
}
