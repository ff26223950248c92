//! Runs a pool: reads its rows, repeats its cycle, and starts over after any write that has failed.
//!
//! Reading the rows begins with a new [`Head`], which every later write expects. So no write that was planned before, on
//! this node or another, can take effect afterwards.

use super::book::Book;
use super::cycle::{Cycle, Success, Wake};
use super::feed::{Feed, Start, changed};
use super::inbox::{Outcome, Pool};
use super::runner::{Gate, Permit};
use super::{JobId, QueueConfig};
use crate::consumer::{check_claim, check_undeleted, is_temporary};
use crate::{Error, ErrorKind, ErrorReport, Log, Result};
use futures_util::future::select;
use std::collections::{BTreeMap, BTreeSet};
use std::future::{pending, poll_fn};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use strandline_sweeper::node::jobs::{self, Cursor, GroupRows, Head, Job, Key, Phase};
use strandline_sweeper::node::{AtomicChanges, Move, Node, Table};

/// How long a pool waits after a failure, and a partition that cannot be used.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The roles of a queue's logs are assigned within this time.
const ASSIGNMENT_TIME: Duration = Duration::from_secs(30);

/// How long a cycle waits for the workers whose outcomes the last one has stored.
const GATHER_TIME: Duration = Duration::from_micros(400);
/// If they do not all return in time, this many cycles wait for none. That bounds the cost to a few percent.
const CYCLES_AFTER_MISS: u32 = 16;

/// What a pool works on. It keeps no handle of the store, which would keep that open.
pub(super) struct Context {
    pub node: Node,
    pub queue: String,
    pub group: String,
    pub first_partition: Log,
    pub table: Table,
    pub dead_letters: Log,
    pub pool: Arc<Pool>,
    pub gate: Arc<Gate>,
}

impl Context {
    pub(super) async fn write(&self, changes: AtomicChanges) -> Result<Vec<Range<u64>>> {
        let (result, confirmation) = self.node.write(changes).await?;
        confirmation.wait().await?;
        Ok(result?)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.node.store().now().wall_ms
    }

    /// Passes on to a worker what will not end by itself.
    pub(super) fn report(&self, error: Error) {
        if !is_temporary(&error)
            && !matches!(
                error.kind(),
                ErrorKind::Conflict | ErrorKind::Unconfirmed | ErrorKind::Full | ErrorKind::BacklogFull
            )
        {
            self.pool.report(error);
        }
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        self.pool.end(&Error::Closed);
    }
}

/// A partition whose jobs cannot run yet, with its rows.
#[derive(Default)]
struct Unopened {
    cursor: Option<Cursor>,
    /// With their slots.
    jobs: Vec<(u32, Job)>,
}

/// A pool's state as of one generation.
pub(super) struct Loaded {
    pub config: Arc<QueueConfig>,
    /// The value of the head's row.
    pub head: Vec<u8>,
    pub last_token: u64,
    pub book: Book,
    pub feed: Feed,
    /// Held while a job waits to run alone.
    pub reservation: Option<Permit>,
    /// The workers who wait for their jobs' dead letters.
    pub dying: Vec<(JobId, Success)>,
    logs: Vec<strandline::Log>,
    unopened: BTreeMap<u32, (Log, Unopened)>,
    /// When the partitions that cannot be used are tried again.
    retry_at: Instant,
}

pub(super) struct Driver {
    context: Context,
    loaded: Option<Loaded>,
    /// The partitions whose group was reset, until that is stored.
    resets: BTreeSet<u32>,
    started: Instant,
    /// How many more cycles start without gathering the workers.
    skipped_gathers: u32,
}

impl Driver {
    pub(super) fn new(context: Context) -> Driver {
        Driver { context, loaded: None, resets: BTreeSet::new(), started: Instant::now(), skipped_gathers: 0 }
    }

    pub(super) async fn run(mut self) {
        let end = loop {
            if let Err(error) = self.check_running() {
                break error;
            }
            let stepped = self.step().await;
            self.gather().await;
            match stepped {
                Ok(wake) => self.wait(wake).await,
                Err(error) if error.is_closed() => break error,
                Err(error) => self.recover(error).await,
            }
        };
        self.context.pool.end(&end);
    }

    /// Waits briefly until the workers who are done have asked for their next jobs. Otherwise they would just miss the
    /// next cycle, and each write would serve half as many.
    async fn gather(&mut self) {
        let Context { node, pool, .. } = &self.context;
        if self.skipped_gathers > 0 {
            self.skipped_gathers -= 1;
        } else {
            select(poll_fn(|context| pool.poll_awaited(context)), pin!(node.sleep(GATHER_TIME))).await;
            if pool.lock().awaited > 0 {
                self.skipped_gathers = CYCLES_AFTER_MISS;
            }
        }
        pool.lock().awaited = 0;
    }

    fn check_running(&self) -> Result<()> {
        let Context { queue, group, first_partition, table, dead_letters, .. } = &self.context;
        for log in [first_partition, dead_letters, &table.log().clone().into()] {
            check_undeleted(log)?;
        }
        check_claim(&self.context.pool.claim, group, queue)
    }

    async fn step(&mut self) -> Result<Wake> {
        self.follow_news().await?;
        let config = self.context.pool.lock().config.clone();
        let mut loaded = match self.loaded.take().filter(|loaded| *loaded.config == *config) {
            Some(loaded) => loaded,
            None => self.load(config).await?,
        };
        if Instant::now() >= loaded.retry_at {
            self.open_partitions(&mut loaded).await?;
        }
        let mut wake = Cycle::run(&self.context, &mut loaded).await?;
        self.resets.retain(|partition| loaded.unopened.contains_key(partition));
        if !loaded.unopened.is_empty() || loaded.feed.has_unreadable() {
            wake.after(loaded.retry_at.saturating_duration_since(Instant::now()));
        }
        self.loaded = Some(loaded);
        Ok(wake)
    }

    async fn follow_news(&mut self) -> Result<()> {
        let Some(news) = self.context.pool.claim.take_news() else { return Ok(()) };
        self.resets
            .extend(news.moves.iter().filter(|(_, kind)| **kind == Move::Reset).map(|(partition, _)| *partition));
        if let Some(loaded) = self.loaded.take().filter(|_| news.moves.is_empty()) {
            let logs = self.list_partitions().await?;
            let is_same =
                logs.len() == loaded.logs.len() && logs.iter().zip(&loaded.logs).all(|(new, old)| new.is_same(old));
            self.loaded = is_same.then_some(loaded);
        }
        Ok(())
    }

    async fn list_partitions(&self) -> Result<Vec<strandline::Log>> {
        let logs = self.context.node.open_partitions(&self.context.first_partition.inner.id().topic).await?;
        // The listing may be that of a new topic with this name.
        check_undeleted(&self.context.first_partition)?;
        Ok(logs)
    }

    /// A failover would lose the state of the jobs or their dead letters, unless all are replicated.
    fn check_replicated_like_table(&self, log: &strandline::Log) -> Result<()> {
        let table = self.context.table.log();
        if log.stored_role().is_some() == table.stored_role().is_some() {
            return Ok(());
        }
        let kind = if self.started.elapsed() < ASSIGNMENT_TIME { ErrorKind::Unavailable } else { ErrorKind::Invalid };
        Err(Error::new(
            kind,
            format!("only one of {} and {} has a role: give one to each log of Queue::logs", log.id(), table.id()),
        ))
    }

    async fn load(&self, config: Arc<QueueConfig>) -> Result<Loaded> {
        let Context { group, table, first_partition, dead_letters, pool, .. } = &self.context;
        table.log().check_leader()?;
        self.check_replicated_like_table(&first_partition.inner)?;
        self.check_replicated_like_table(&dead_letters.inner)?;
        pool.withdraw_report();
        pool.lock().is_releasing = false;
        let head = Head::new(dead_letters.topic());
        let row = (table.clone(), (Key::Head.encode(group), Some(jobs::encode(&head))));
        self.context.write(AtomicChanges { rows: vec![row], ..AtomicChanges::default() }).await?;
        let rows = GroupRows::read(table, group).await?;
        if rows.head.as_ref() != Some(&head) {
            return Err(changed(table.log()));
        }
        let logs = self.list_partitions().await?;
        let book = Book::new(config.has_ordered_keys, &rows.jobs.iter().map(|(slot, _)| *slot).collect());
        let mut unopened = BTreeMap::new();
        for log in &logs {
            unopened.insert(log.id().partition.get(), (Log::from(log.clone()), Unopened::default()));
        }
        for (partition, cursor) in rows.cursors {
            unopened.entry(partition).and_modify(|(_, rows)| rows.cursor = Some(cursor));
        }
        for (slot, job) in rows.jobs {
            unopened.entry(job.partition).and_modify(|(_, rows)| rows.jobs.push((slot, job)));
        }
        Ok(Loaded {
            config,
            last_token: head.generation,
            head: jobs::encode(&head),
            book,
            feed: Feed::default(),
            reservation: None,
            dying: Vec::new(),
            logs,
            unopened,
            retry_at: Instant::now(),
        })
    }

    async fn open_partitions(&self, loaded: &mut Loaded) -> Result<()> {
        let Context { node, group, pool, .. } = &self.context;
        loaded.feed.resume()?;
        for (partition, (log, rows)) in std::mem::take(&mut loaded.unopened) {
            let found = match self.check_replicated_like_table(&log.inner) {
                Ok(()) => Start::find(node, group, &log, rows.cursor.as_ref(), self.resets.contains(&partition)).await,
                Err(error) => Err(error),
            };
            match found {
                Ok(start) => self.open(loaded, log, rows, &start),
                Err(error) if error.is_closed() => return Err(error),
                Err(error) => {
                    self.context.report(error);
                    loaded.unopened.insert(partition, (log, rows));
                }
            }
        }
        // A deletion ends the claim before it deletes the commits.
        self.check_running()?;
        pool.lock().retain_leases(|id, token| loaded.book.leased(id, token).is_some());
        loaded.retry_at = Instant::now() + RETRY_DELAY;
        Ok(())
    }

    fn open(&self, loaded: &mut Loaded, log: Log, mut rows: Unopened, start: &Start) {
        let Context { queue, group, pool, .. } = &self.context;
        let partition = log.partition();
        let offsets = start.lost(rows.jobs.iter().map(|(_, job)| job));
        if !offsets.is_empty() {
            pool.report(Error::Expired {
                group: group.clone(),
                topic: queue.clone(),
                partition,
                offsets,
                must_reload: false,
            });
        }
        let now_ms = self.context.now_ms();
        rows.jobs.sort_unstable_by_key(|(_, job)| job.offset);
        for (slot, job) in rows.jobs {
            if !start.keeps(&job) {
                loaded.book.discard(slot, &job);
                continue;
            }
            let id = (partition, job.offset);
            let is_interrupted = matches!(job.phase, Phase::Leased { token, .. } if !pool.lock().has_lease(token));
            loaded.book.restore(slot, job, now_ms);
            if is_interrupted {
                loaded.book.interrupt(id, &loaded.config);
            }
        }
        loaded.feed.add(log, start, rows.cursor.as_ref());
    }

    /// Tells the workers who wait for an outcome that it is not stored, and pauses. It is stored later if its lease lasts.
    async fn recover(&mut self, error: Error) {
        let Context { pool, table, first_partition, node, .. } = &self.context;
        // A node that does not lead has no next attempt.
        let error = table.log().check_leader().err().map_or(error, Error::from);
        let mut replies = Vec::new();
        {
            let mut inbox = pool.lock();
            inbox.expire(Instant::now());
            inbox.released.clear();
            // A conflict has written nothing, and ends with the next attempt.
            for finish in inbox.finishes.iter_mut().filter(|_| !error.is_conflict()) {
                let is_refused = matches!(finish.outcome, Outcome::AckWith(_));
                if is_refused {
                    finish.outcome = Outcome::TakeBack(Duration::ZERO);
                }
                replies.extend(finish.reply.take().map(|reply| (reply, is_refused)));
            }
        }
        let report = ErrorReport::from(&error);
        for (reply, is_refused) in replies {
            let error = Error::from(report.clone());
            _ = reply.send(Err(if is_refused { error } else { error.in_doubt() }));
        }
        let leads_nothing = table.log().check_leader().is_err() && first_partition.inner.check_leader().is_err();
        let pause = if error.is_conflict() { RETRY_DELAY / 10 } else { RETRY_DELAY };
        self.context.report(error);
        if leads_nothing {
            // Its leases must not keep the jobs of other queues from running alone.
            pool.lock().release_permits();
            self.wait(Wake::default()).await;
        } else {
            node.sleep(pause).await;
        }
    }

    async fn wait(&mut self, mut wake: Wake) {
        let Driver { context: Context { node, pool, .. }, loaded, .. } = self;
        if let Some(deadline) = pool.lock().next_deadline() {
            wake.after(deadline.saturating_duration_since(Instant::now()));
        }
        if wake.pause == Some(Duration::ZERO) {
            return;
        }
        let timer = pin!(async {
            match wake.pause {
                Some(pause) => node.sleep(pause).await,
                None => pending().await,
            }
        });
        let job = pin!(async {
            match loaded.as_mut().filter(|_| wake.on_new_job) {
                Some(loaded) => loaded.feed.until_ready().await,
                None => pending().await,
            }
        });
        let request = poll_fn(|context| match pool.poll_requests(context) {
            Poll::Pending => pool.claim.poll_news(context),
            ready => ready,
        });
        select(request, select(job, timer)).await;
    }
}
