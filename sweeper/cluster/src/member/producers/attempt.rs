//! One call of a producer. Its outcome stays in memory until the table has it, even if the call is cancelled.

use super::group::{Doubt, Group, Phase, Route, Term, Unsaved};
use super::saving::{Turn, row_key};
use crate::error::unavailable;
use crate::member::receipts::{REPLICA_TIMEOUT, WriteId};
use antidote::Mutex;
use std::sync::Arc;
use std::time::Instant;
use strandline_embed::{Appending, Batch, Error, Log, Table};
use tokio::time::timeout;

pub(in crate::member) struct Attempt {
    group: Arc<Group>,
    term: Term,
    id: WriteId,
    /// The producer's previous attempt, if the table may lack its outcome.
    previous: Option<Unsaved>,
    /// Set from when it may take effect until its outcome is known.
    route: Mutex<Option<Route>>,
}

impl Group {
    /// One deadline covers the wait for the turn too, or the timeouts of all callers would add up.
    async fn in_turn<T>(&self, work: impl AsyncFnOnce(&Turn) -> Result<T, Error>) -> Result<T, Error> {
        let done = timeout(REPLICA_TIMEOUT, async { work(&self.turn().await).await }).await;
        done.map_err(|_| unavailable("its replicas have not confirmed the receipts of producers"))?
    }

    /// Fails while the producer has another attempt.
    pub(in crate::member) async fn begin(self: Arc<Self>, id: WriteId) -> Result<Attempt, Error> {
        if matches!(self.state.lock().phase, Phase::Recovering(_)) {
            self.in_turn(async |turn| self.recover(turn).await).await?;
        }
        let mut state = self.state.lock();
        if !matches!(state.phase, Phase::Leading) {
            return Err(unavailable("its role has changed"));
        }
        if !state.running.insert(id.producer()) {
            return Err(unavailable("an earlier attempt is still in flight").in_doubt());
        }
        let term = state.term;
        let previous = state.unsaved.get(&id.producer()).cloned();
        drop(state);
        Ok(Attempt { group: self, term, id, previous, route: Mutex::default() })
    }
}

impl Attempt {
    pub(in crate::member) fn rows(&self) -> &Table {
        &self.group.rows
    }

    /// Whether the write is new, unless the table has it.
    pub(in crate::member) fn is_first(&self) -> bool {
        self.previous.as_ref().is_none_or(|write| write.doubt.is_none() && write.sequence < self.id.sequence)
    }

    /// Starts the append of a tagged batch. `None` if the write has to take the other route, which waits out an overload
    /// and names any refusal.
    pub(in crate::member) async fn submit(&self, log: &Log, batch: &Batch) -> Result<Option<Appending>, Error> {
        let group = &*self.group;
        let can_keep = || Ok::<_, Error>(group.store.node()?.can_keep(log.engine()));
        if !can_keep()? {
            return Ok(None);
        }
        let mut used = self.use_partition(log)?;
        if used.is_none() {
            let open = async |turn: &Turn| match group.open(turn, self.term, log).await {
                Ok(()) => self.use_partition(log),
                Err(error) if error.may_have_taken_effect() => Err(error),
                Err(_) => Ok(None),
            };
            used = group.in_turn(open).await?;
        }
        // The caller's own handle may be a local one.
        let Some((log, _user)) = used else { return Ok(None) };
        // The replicas may have been told to compact before the partition was open.
        if !can_keep()? {
            return Ok(None);
        }
        let Ok(appending) = group.submit(self.term, &log, batch.clone().tagged(self.id.tag())) else { return Ok(None) };
        self.take(Route::Tagged(log));
        group.note_tagged(batch.payload_bytes());
        Ok(Some(appending))
    }

    /// If the partition is open: its handle, and what keeps it from going idle.
    fn use_partition(&self, log: &Log) -> Result<Option<(Log, Arc<()>)>, Error> {
        let key = row_key(log);
        let mut state = self.group.state_in(self.term)?;
        let open = state.open.get_mut(&key);
        Ok(open.filter(|open| open.has_row && open.log.engine().is_same(log.engine())).map(|open| {
            open.used_at = Some(Instant::now());
            open.idle_end = None;
            (open.log.clone(), open.users.clone())
        }))
    }

    /// Afterwards, the table has the receipt of each of the producer's tagged batches that was stored.
    pub(in crate::member) async fn settle(&self) -> Result<(), Error> {
        let Some(previous) = &self.previous else { return Ok(()) };
        let group = &*self.group;
        let settled = async {
            if let Some(doubt) = &previous.doubt {
                // An atomic write checks its own receipt, and the tagged batches before it were settled then.
                let Route::Tagged(log) = &doubt.route else { return Ok(()) };
                if !log.engine().is_deleted() {
                    group.flush(log).await?;
                }
            }
            group.in_turn(async |turn| group.save(turn, self.term).await).await
        };
        settled.await.map_err(Error::in_doubt)
    }

    /// The table's epoch when the attempt began.
    pub(in crate::member) fn epoch(&self) -> Result<u64, Error> {
        self.group.epoch_of(self.term)
    }

    /// Call it as the write is submitted.
    pub(in crate::member) fn take(&self, route: Route) {
        *self.route.lock() = Some(route);
    }

    /// Records that the table has the write.
    pub(in crate::member) fn note_saved(&self) {
        let mut state = self.group.state.lock();
        if state.unsaved.get(&self.id.producer()).is_some_and(|write| write.sequence <= self.id.sequence) {
            state.unsaved.remove(&self.id.producer());
        }
    }

    /// Records the write's outcome.
    pub(in crate::member) fn finish<T>(self, result: Result<T, Error>) -> Result<T, Error> {
        if result.as_ref().is_err_and(Error::may_have_taken_effect) {
            return result;
        }
        let route = self.route.lock().take();
        match route {
            Some(Route::Tagged(_)) if result.is_ok() => self.note_unsaved(None),
            Some(Route::Atomic) if result.is_ok() => self.note_saved(),
            _ => {}
        }
        result
    }

    fn note_unsaved(&self, doubt: Option<Doubt>) {
        // An outdated repetition must not hide a later write.
        let sequence = self.previous.as_ref().map_or(0, |write| write.sequence).max(self.id.sequence);
        self.group.state.lock().unsaved.insert(self.id.producer(), Unsaved { sequence, doubt });
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if let Some(route) = self.route.get_mut().take() {
            self.note_unsaved(Some(Doubt { route, since: Instant::now() }));
        }
        self.group.state.lock().running.remove(&self.id.producer());
    }
}
