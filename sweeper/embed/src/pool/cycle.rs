//! One cycle of a pool: it stores the outcomes that have gathered, and leases the next jobs.
//!
//! That is one atomic write. A job that ends with output or as a dead letter gets a write of its own, so that its refusal
//! affects no other. All of them start together, and so share their disk writes. No two change the same row.

use super::book::must_run_alone;
use super::config::BEGUN_MAX;
use super::driver::{Context, Loaded, RETRY_DELAY};
use super::feed::Next;
use super::inbox::{Finish, Offer, Outcome, Reply};
use super::{JobId, letters};
use crate::consumer::is_temporary;
use crate::{Entry, Error, ErrorKind, Record, Result};
use futures_util::future::{join, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};
use strandline_sweeper::node::jobs::{self, Job, Key, Phase};
use strandline_sweeper::node::{AtomicChanges, FinishedJob};

/// What one cycle takes on at most, so that the outcomes that arrive meanwhile do not wait long.
const BEGIN_MAX: usize = 4_096;
const LETTERS_MAX: usize = 64;
const PARK_BYTES_MAX: usize = 1 << 20;
/// The rows of a write are divided into batches of about this size.
const BATCH_BYTES: usize = 256 << 10;
/// A row's key and its framing fit in this.
const ROW_OVERHEAD_BYTES: usize = 2 << 10;
/// How long a job waits if it cannot be read, or its output has no room.
const POSTPONEMENT: Duration = Duration::from_secs(1);
/// How often a job asks whether it may run alone, or whether one that does has ended.
const GATE_INTERVAL: Duration = Duration::from_millis(20);
/// A delay is checked against the clock this often, in case that is set forward.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// When the next cycle is due, apart from the workers' requests.
#[derive(Clone, Copy, Default)]
pub(super) struct Wake {
    pub pause: Option<Duration>,
    pub on_new_job: bool,
}

impl Wake {
    pub(super) fn after(&mut self, pause: Duration) {
        self.pause = Some(self.pause.map_or(pause, |known| known.min(pause)));
    }
}

/// The error for a worker whose job may have gone to another.
pub(super) fn lease_ended((partition, offset): JobId) -> Error {
    Error::Conflict(format!("the lease of job {offset} of partition {partition} has ended, so this is not its outcome"))
}

/// Tells a worker that its outcome is stored, when it is dropped.
pub(super) struct Success(Option<Reply>);

impl Drop for Success {
    fn drop(&mut self) {
        send(self.0.take(), Ok(Vec::new()));
    }
}

pub(super) struct Cycle<'a> {
    context: &'a Context,
    loaded: &'a mut Loaded,
    now_ms: u64,
    wake: Wake,
    /// The outcomes and the leases of the shared write.
    finishes: Vec<Finish>,
    offers: Vec<Offer>,
    /// The writes of single jobs. A dead letter has no worker.
    own: Vec<(JobId, Option<Finish>, AtomicChanges)>,
    /// The jobs of those writes.
    busy: BTreeSet<JobId>,
}

impl Cycle<'_> {
    /// After an error, `loaded` is void.
    pub(super) async fn run(context: &Context, loaded: &mut Loaded) -> Result<Wake> {
        let mut cycle = Cycle {
            context,
            loaded,
            now_ms: context.now_ms(),
            wake: Wake::default(),
            finishes: Vec::new(),
            offers: Vec::new(),
            own: Vec::new(),
            busy: BTreeSet::new(),
        };
        let result = match cycle.plan().await {
            Ok(shared) => cycle.write(shared).await,
            Err(error) => Err(error),
        };
        if result.is_err() {
            cycle.abandon();
        }
        result.map(|()| cycle.wake)
    }

    async fn plan(&mut self) -> Result<Option<AtomicChanges>> {
        self.plan_letters().await?;
        let (finishes, demand) = {
            let mut inbox = self.context.pool.lock();
            inbox.expire(Instant::now());
            (std::mem::take(&mut inbox.finishes), inbox.take_demand())
        };
        for finish in finishes {
            self.plan_finish(finish);
        }
        self.plan_leases(demand).await?;
        self.plan_parking().await?;
        let Loaded { book, feed, .. } = &mut *self.loaded;
        assert!(self.busy.iter().all(|id| !book.is_changed(*id)), "no two writes change the same row");
        let mut write = AtomicChanges::default();
        let mut rows = book.take_changes();
        feed.store(&self.context.group, book, &mut rows, &mut write)?;
        if rows.is_empty() && write.commits.is_empty() {
            return Ok(None);
        }
        self.add_rows(&mut write, rows)?;
        self.expect_head(&mut write);
        Ok(Some(write))
    }

    fn wake_at(&mut self, at_ms: u64) {
        self.wake.after(Duration::from_millis(at_ms.saturating_sub(self.now_ms)).min(SLEEP_MAX));
    }

    fn add_rows(&self, write: &mut AtomicChanges, rows: BTreeMap<Key, Option<Vec<u8>>>) -> Result<()> {
        let Context { table, group, .. } = self.context;
        let log = table.log().for_stored_records();
        let mut batch = log.batch();
        let mut bytes = 0;
        for (key, value) in rows {
            let key = key.encode(group);
            let record = Record { key: Some(&key), value: value.as_deref(), ..Record::default() };
            if bytes > BATCH_BYTES || batch.push(&record).is_err() {
                write.appends.push((log.clone(), std::mem::replace(&mut batch, log.batch()).build()?));
                batch.push(&record)?;
                bytes = 0;
            }
            bytes += key.len() + value.map_or(0, |value| value.len());
        }
        if !batch.is_empty() {
            write.appends.push((log, batch.build()?));
        }
        Ok(())
    }

    fn add_own(&mut self, id: JobId, finish: Option<Finish>, write: AtomicChanges) {
        self.busy.insert(id);
        self.own.push((id, finish, write));
    }

    /// Makes `write` finish a job.
    fn finishing(&self, id: JobId, mut write: AtomicChanges) -> AtomicChanges {
        let Context { table, group, .. } = self.context;
        let Loaded { book, feed, .. } = &*self.loaded;
        let bytes = book.get(id).expect("it is begun").bytes.into();
        write.finished_job = Some(FinishedJob { group: group.clone(), log: feed.log(id.0).clone(), bytes });
        write.rows.extend(book.keys_of(id).into_iter().map(|key| (table.clone(), (key.encode(group), None))));
        self.expect_head(&mut write);
        write
    }

    /// The row that the table has for as long as no other pool has taken over.
    fn head_row(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        (Key::Head.encode(&self.context.group), Some(self.loaded.head.clone()))
    }

    fn expect_head(&self, write: &mut AtomicChanges) {
        write.expected_rows.push((self.context.table.clone(), self.head_row()));
    }

    /// Fails if another leader may have changed the rows.
    async fn check_head(&self) -> Result<()> {
        let table = &self.context.table;
        table.log().check_leader()?;
        let (key, expected) = self.head_row();
        if table.get(&key).await? == expected { Ok(()) } else { Err(super::feed::changed(table.log())) }
    }

    /// `None` if the job is postponed or gone.
    async fn record(&mut self, id: JobId) -> Result<Option<Entry>> {
        let Context { table, group, .. } = self.context;
        let job = self.loaded.book.get(id).expect("it is begun");
        let read = if job.is_parked {
            let row = table.get(&self.loaded.book.record_key(id).encode(group)).await?;
            // Another leader may have finished the job. If it has reused the row instead, the cycle's write fails.
            if row.is_none() {
                self.check_head().await?;
            }
            Entry::from_encoded(row.unwrap_or_default(), job.offset, job.timestamp_ms).map(Some)
        } else {
            self.loaded.feed.record(id).await
        };
        match read {
            Ok(Some(entry)) => return Ok(Some(entry)),
            Ok(None) => {
                self.loaded.book.finish(id);
                self.loaded.feed.touch(id.0);
            }
            Err(error) if error.is_conflict() || error.is_closed() => return Err(error),
            Err(error) => self.postpone(id, error),
        }
        Ok(None)
    }

    fn postpone(&mut self, id: JobId, error: Error) {
        self.loaded.book.postpone(id, self.now_ms + POSTPONEMENT.as_millis() as u64);
        self.wake.after(POSTPONEMENT);
        self.context.report(error);
    }

    /// Moves the failed jobs whose rows are stored.
    async fn plan_letters(&mut self) -> Result<()> {
        for (due_ms, id) in Vec::from_iter(self.loaded.book.failed().take(LETTERS_MAX)) {
            if due_ms > self.now_ms || self.loaded.book.is_changed(id) {
                self.wake_at(due_ms);
            } else if let Some(entry) = self.record(id).await? {
                match letters::letter(self.context, self.loaded.book.get(id).expect("it has failed"), &entry) {
                    Ok(append) => {
                        self.add_own(id, None, AtomicChanges { appends: vec![append], ..AtomicChanges::default() })
                    }
                    Err(error) => self.postpone(id, error),
                }
            }
        }
        Ok(())
    }

    fn plan_finish(&mut self, mut finish: Finish) {
        let Loaded { book, feed, config, .. } = &mut *self.loaded;
        let id = finish.id;
        if book.leased(id, finish.token).is_none() {
            return self.respond(finish, Err(lease_ended(id)));
        }
        match &mut finish.outcome {
            Outcome::Ack => {
                book.finish(id);
                feed.touch(id.0);
            }
            Outcome::AckWith(write) => {
                let write = std::mem::take(&mut **write);
                finish.outcome = Outcome::TakeBack(Duration::ZERO);
                return self.add_own(id, Some(finish), write);
            }
            Outcome::Retry(delay, reason) => book.retry(id, *delay, reason.clone(), config, self.now_ms),
            Outcome::Reject(reason) => book.reject(id, reason.clone()),
            Outcome::TakeBack(delay) => book.take_back(id, *delay, self.now_ms),
            Outcome::Release => book.release(id),
        }
        self.finishes.push(finish);
    }

    async fn plan_leases(&mut self, demand: usize) -> Result<()> {
        self.loaded.reservation = None;
        let mut begun = 0;
        while self.offers.len() < demand {
            if let Some((due_ms, id)) = self.loaded.book.next_runnable() {
                if due_ms <= self.now_ms {
                    if self.lease(id).await? {
                        continue;
                    }
                    self.wake.after(GATE_INTERVAL);
                    break;
                }
                self.wake_at(due_ms);
            }
            if begun == BEGIN_MAX {
                self.wake.after(Duration::ZERO);
                break;
            }
            if self.loaded.book.len() >= BEGUN_MAX || !self.begin_job().await? {
                break;
            }
            begun += 1;
        }
        Ok(())
    }

    /// Returns false if there is none.
    async fn begin_job(&mut self) -> Result<bool> {
        match self.loaded.feed.next().await? {
            Next::Job(partition, entry) if letters::is_for(&entry, self.context) => {
                let job = Job {
                    partition,
                    offset: entry.offset(),
                    phase: Phase::Waiting,
                    attempts: 0,
                    interruptions: 0,
                    key: entry.key().map(jobs::hash_key),
                    timestamp_ms: entry.timestamp_ms(),
                    bytes: entry.encoded().len() as u32,
                    is_parked: false,
                };
                self.loaded.book.begin(job, self.now_ms);
            }
            Next::Job(..) => {}
            Next::Unreadable(error) if error.is_closed() => return Err(error),
            Next::Unreadable(error) => self.context.report(error),
            Next::None => {
                self.wake.on_new_job = true;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns false if the job has to wait for others.
    async fn lease(&mut self, id: JobId) -> Result<bool> {
        let is_alone = must_run_alone(self.loaded.book.get(id).expect("it is runnable"), &self.loaded.config);
        let Some(permit) = self.context.gate.admit(is_alone) else {
            self.loaded.reservation = is_alone.then(|| self.context.gate.reserve());
            return Ok(false);
        };
        if let Some(entry) = self.record(id).await? {
            let token = self.loaded.last_token.wrapping_add(1);
            self.loaded.last_token = token;
            let attempt = self.loaded.book.lease(id, token, is_alone);
            self.context.pool.lock().add_lease(token, id, permit);
            self.offers.push(Offer { id, token, attempt, entry });
        }
        Ok(true)
    }

    /// Copies the jobs that keep finished ones in the log to the table, so that the commit can pass them.
    async fn plan_parking(&mut self) -> Result<()> {
        let mut bytes = 0;
        for partition in self.loaded.book.partitions_with_jobs() {
            while let Some((park_ms, id)) =
                self.loaded.book.straggler(partition, self.loaded.feed.next_offset(partition))
            {
                if park_ms > self.now_ms || bytes > PARK_BYTES_MAX || self.busy.contains(&id) {
                    self.wake_at(park_ms);
                    break;
                }
                let Some(entry) = self.record(id).await? else { continue };
                let record = entry.encoded().to_vec();
                if !self.fits_table(&record) {
                    break;
                }
                bytes += record.len();
                self.loaded.book.park(id, record);
                self.loaded.feed.touch(partition);
            }
        }
        Ok(())
    }

    fn fits_table(&self, record: &[u8]) -> bool {
        let row = Record { key: Some(&[0; ROW_OVERHEAD_BYTES]), value: Some(record), ..Record::default() };
        record.len() < ROW_OVERHEAD_BYTES || self.context.table.log().for_stored_records().batch().push(&row).is_ok()
    }

    async fn write(&mut self, shared: Option<AtomicChanges>) -> Result<()> {
        let context = self.context;
        if shared.is_some() || !self.own.is_empty() {
            self.wake.after(Duration::ZERO);
        }
        let mut own = Vec::new();
        for (id, finish, write) in std::mem::take(&mut self.own) {
            let write = self.finishing(id, write);
            own.push(async move { (id, finish, context.write(write).await) });
        }
        let shared = async { if let Some(write) = shared { context.write(write).await.map(drop) } else { Ok(()) } };
        let (own, mut result) = join(join_all(own), shared).await;
        if result.is_ok() {
            self.complete();
        }
        for (id, finish, written) in own {
            result = result.and(self.complete_own(id, finish, written));
        }
        result
    }

    /// Call it once the shared write is stored.
    fn complete(&mut self) {
        if self.finishes.len() + self.offers.len() > 1 {
            self.context.pool.lock().awaited = self.finishes.iter().filter(|finish| finish.reply.is_some()).count();
        }
        // First, or the workers who are done would take the jobs of those who have waited for them.
        self.context.pool.offer(std::mem::take(&mut self.offers));
        for mut finish in std::mem::take(&mut self.finishes) {
            let has_failed = self.loaded.book.get(finish.id).is_some_and(|job| matches!(job.phase, Phase::Failed(_)));
            if has_failed && let Some(reply) = finish.reply.take() {
                self.loaded.dying.push((finish.id, Success(Some(reply))));
            }
            self.respond(finish, Ok(Vec::new()));
        }
        // The outcome of such a job is stored, so its worker waits only for a move in the next cycle.
        let due = self.loaded.book.failed().take(LETTERS_MAX).filter(|(due_ms, _)| *due_ms == 0);
        let due = BTreeSet::from_iter(due.map(|(_, id)| id));
        self.loaded.dying.retain(|(id, _)| due.contains(id));
    }

    /// Fails if it is unknown whether the job is finished.
    fn complete_own(&mut self, id: JobId, finish: Option<Finish>, written: Result<Vec<Range<u64>>>) -> Result<()> {
        self.loaded.dying.retain(|(other, _)| *other != id);
        let error = match written {
            Ok(offsets) => {
                self.loaded.book.forget(id);
                self.loaded.feed.touch(id.0);
                if let Some(finish) = finish {
                    self.respond(finish, Ok(offsets));
                }
                return Ok(());
            }
            Err(error) => error,
        };
        let is_in_doubt = error.may_have_taken_effect();
        match finish {
            Some(mut finish) => {
                let lacks_room = matches!(error.kind(), ErrorKind::BacklogFull | ErrorKind::Full);
                finish.outcome = if lacks_room {
                    Outcome::TakeBack(POSTPONEMENT)
                } else if is_in_doubt || is_temporary(&error) {
                    Outcome::TakeBack(RETRY_DELAY)
                } else {
                    Outcome::Retry(None, letters::shorten(error.to_string()))
                };
                let reply = finish.reply.take();
                self.context.pool.lock().finishes.push(finish);
                send(reply, Err(error));
            }
            None => self.postpone(id, error),
        }
        if is_in_doubt { Err(super::feed::changed(self.context.table.log())) } else { Ok(()) }
    }

    fn respond(&self, finish: Finish, result: Result<Vec<Range<u64>>>) {
        self.context.pool.lock().remove_lease(finish.token);
        send(finish.reply, result);
    }

    /// Returns to the inbox what is not known to be stored.
    fn abandon(&mut self) {
        let mut inbox = self.context.pool.lock();
        inbox.finishes.append(&mut self.finishes);
        for (_, finish, write) in self.own.drain(..) {
            inbox.finishes.extend(finish.map(|finish| Finish { outcome: Outcome::AckWith(Box::new(write)), ..finish }));
        }
        for offer in self.offers.drain(..) {
            inbox.finish(offer.token, Outcome::TakeBack(Duration::ZERO), None);
        }
    }
}

fn send(reply: Option<Reply>, result: Result<Vec<Range<u64>>>) {
    if let Some(reply) = reply {
        // Its caller may have stopped waiting.
        _ = reply.send(result);
    }
}
