//! Opens a queue for workers, and sends jobs to it.

use super::driver::{Context, Driver};
use super::inbox::Pool;
use super::{QueueConfig, Workers};
use crate::consumer::check_undeleted;
use crate::policies::ACTOR;
use crate::topics::topic_of;
use crate::{Error, ErrorKind, JobCounts, Log, Record, Result, Strandline, Table};
use antidote::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use strandline::pending::block_on;
use strandline_sweeper::node::jobs::{self, DEAD_LETTERS_GROUP};

/// Jobs that any number of [`Workers`] share, with leases, retries and dead letters. Cheap to clone.
///
/// ```
/// # use strandline_embed::{QueueConfig, Record, Strandline};
/// # let directory = tempfile::tempdir()?;
/// # let store = Strandline::builder(directory.path().join("data")).open()?;
/// let jobs = store.queue("jobs", &QueueConfig::new(["resize"]))?;
/// jobs.send(&Record::new("moon.png"))?;
/// let job = jobs.workers("resize")?.next()?;
/// assert_eq!((job.value(), job.attempt()), (Some(&b"moon.png"[..]), 1));
/// job.ack()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Queue(pub(super) Arc<Inner>);

#[derive(Debug)]
pub(super) struct Inner {
    pub store: Strandline,
    pub name: String,
    pub dead_letters: Log,
    config: Arc<QueueConfig>,
    table: Table,
    /// With the node's version when they were listed.
    partitions: Mutex<(u64, Arc<[Log]>)>,
    /// Chooses the partition of a job without a key.
    turn: AtomicUsize,
}

pub(super) fn partition_of(key: &[u8], partitions: usize) -> usize {
    (jobs::hash_key(key) % partitions as u64) as usize
}

impl Strandline {
    /// Opens a [`Queue`], and creates what it lacks. A program can call this at every start.
    ///
    /// The jobs are in the topic `name`, as [`Strandline::create_queue`] creates it. The state of those that are begun is in the
    /// table `strandline:jobs:NAME`, which is deleted with the queue. The dead letters have a topic of their own, which is not.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if a setting is, and those of [`Strandline::create_queue`].
    #[inline]
    pub fn queue(&self, name: &str, config: &QueueConfig) -> Result<Queue> {
        block_on(self.queue_async(name, config))
    }

    /// The non-blocking form of [`Strandline::queue`].
    pub async fn queue_async(&self, name: &str, config: &QueueConfig) -> Result<Queue> {
        let dead_letters = config.check(name)?;
        let names = [name.to_owned(), dead_letters.clone()];
        let policy = config.policy.clone().with_expires_consumed(true);
        self.unblock(move |store| {
            let [queue, dead_letters] = &names;
            store.check_queue(queue, &policy)?;
            store.check_queue(dead_letters, &Default::default())?;
            Ok(store.node()?.delete_orphaned_jobs(&topic_of(queue)?, ACTOR)?)
        })
        .await?;
        let groups = Vec::from_iter(config.groups.iter().map(String::as_str));
        self.create_queue_async(name, config.partitions, &config.policy, &groups).await?;
        let topic = topic_of(&dead_letters)?;
        if self.node()?.stored_policies().is_queue(&topic) {
            // An empty policy would remove the limits that the application has passed for it.
            self.unblock(move |store| Ok(store.node()?.declare_groups(&topic, &[DEAD_LETTERS_GROUP.to_owned()])?))
                .await?;
        } else {
            self.create_queue_async(&dead_letters, 1, &Default::default(), &[DEAD_LETTERS_GROUP]).await?;
        }
        self.create_topic_async(&jobs::table_name(name), 1, &jobs::table_policy()).await?;
        self.existing_queue(name, &dead_letters, config).await
    }

    /// Opens a queue whose topics exist.
    #[doc(hidden)]
    pub async fn existing_queue(&self, name: &str, dead_letters: &str, config: &QueueConfig) -> Result<Queue> {
        let version = self.node()?.version();
        let partitions = self.partitions_of(name).await?.into_iter().map(|log| self.wrap(log)).collect();
        Ok(Queue(Arc::new(Inner {
            store: self.clone(),
            name: name.to_owned(),
            dead_letters: self.wrap(self.partitions_of(dead_letters).await?.remove(0)),
            config: Arc::new(config.clone()),
            table: self.table_async(&jobs::table_name(name)).await?,
            partitions: Mutex::new((version, partitions)),
            turn: AtomicUsize::new(0),
        })))
    }
}

impl Queue {
    /// Durably adds a job, and returns its partition and offset. Its key chooses the partition, and jobs without one take
    /// them in turn. If the queue or the disk is full, it waits for up to the [timeout](QueueConfig::send_timeout).
    ///
    /// # Errors
    ///
    /// [`BacklogFull`](ErrorKind::BacklogFull) or [`Full`](ErrorKind::Full) after that time, and those of [`Log::append`].
    #[inline]
    pub fn send(&self, job: &Record<'_>) -> Result<(u32, u64)> {
        block_on(self.send_async(job))
    }

    /// The non-blocking form of [`Queue::send`]. Concurrent calls share their disk writes.
    pub async fn send_async(&self, job: &Record<'_>) -> Result<(u32, u64)> {
        let started = Instant::now();
        let first = self.0.turn.fetch_add(1, Ordering::Relaxed);
        let mut refusals = 0;
        loop {
            let logs = self.partitions().await?;
            let log = match job.key {
                Some(key) => &logs[partition_of(key, logs.len())],
                None => {
                    let (before, after) = logs.split_at(first.wrapping_add(refusals) % logs.len());
                    after.iter().chain(before).find(|log| log.inner.is_available()).unwrap_or(&after[0])
                }
            };
            let error = match log.append_record_async(job).await {
                Ok(offset) => return Ok((log.partition(), offset)),
                Err(error) => error,
            };
            refusals += 1;
            let has_untried = job.key.is_none() && refusals < logs.len();
            if !(has_untried && error.kind() == ErrorKind::BacklogFull) {
                self.await_room(log, error, started).await?;
            }
        }
    }

    /// Returns the error of an append, unless that can be repeated.
    pub(super) async fn await_room(&self, log: &Log, error: Error, started: Instant) -> Result<()> {
        let lacks_room = matches!(error.kind(), ErrorKind::BacklogFull | ErrorKind::Full);
        match self.0.config.send_timeout.checked_sub(started.elapsed()) {
            Some(left) if lacks_room && !error.may_have_taken_effect() => log.wait_for_room_async(left).await,
            _ => Err(error),
        }
    }

    /// Includes those that were added since the queue was opened.
    pub(super) async fn partitions(&self) -> Result<Arc<[Log]>> {
        let Inner { store, name, partitions, .. } = &*self.0;
        let version = store.node()?.version();
        let (listed_at, known) = partitions.lock().clone();
        if listed_at == version {
            return Ok(known);
        }
        let listed = store.partitions_of(name).await;
        // The listing may be that of a new topic with this name.
        check_undeleted(&known[0])?;
        let logs = Arc::<[Log]>::from_iter(listed?.into_iter().map(|log| store.wrap(log)));
        *partitions.lock() = (version, logs.clone());
        Ok(logs)
    }

    /// The workers of one of its groups. All calls for a group share one pool, which has the settings of the latest. A
    /// [`Consumer`](crate::Consumer) of that group is fenced.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the queue has no such group.
    pub fn workers(&self, group: &str) -> Result<Workers> {
        let Inner { store, name, dead_letters, config, table, partitions, .. } = &*self.0;
        let first_partition = partitions.lock().1[0].clone();
        check_undeleted(&first_partition)?;
        let node = store.node()?;
        let topic = &first_partition.inner.id().topic;
        if !node.is_member(group, topic) {
            return Err(Error::Invalid(format!(
                "{group:?} is not a group of queue {name:?}: correct the name, or add it to the QueueConfig"
            )));
        }
        let is_current = |pool: &Pool| {
            let has_logs = pool.table.is_same(table.inner.log()) && pool.dead_letters.is_same(&dead_letters.inner);
            has_logs && pool.claim.ending().is_none() && pool.lock().check_running().is_ok()
        };
        let pool = store.services()?.pools.pool(name, group, is_current, |gate| {
            let claim = node.claim(group, topic, None);
            let pool =
                Arc::new(Pool::new(config.clone(), claim, table.inner.log().clone(), dead_letters.inner.clone()));
            let context = Context {
                node: node.clone(),
                queue: name.clone(),
                group: group.to_owned(),
                first_partition: first_partition.inner.clone().into(),
                table: table.inner.clone(),
                dead_letters: dead_letters.inner.clone().into(),
                pool: pool.clone(),
                gate,
            };
            (pool, Box::pin(Driver::new(context).run()))
        })?;
        pool.request(|inbox| inbox.config = config.clone());
        Ok(Workers { store: store.clone(), pool })
    }

    /// The waiting, leased, delayed and dead jobs of a group.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the queue has no such group, and those of [`Table::get`].
    #[inline]
    pub fn counts(&self, group: &str) -> Result<JobCounts> {
        block_on(self.counts_async(group))
    }

    /// The non-blocking form of [`Queue::counts`].
    pub async fn counts_async(&self, group: &str) -> Result<JobCounts> {
        let Inner { store, name, table, .. } = &*self.0;
        let table = table.log();
        check_undeleted(&table)?;
        table.await_current().await?;
        let topic = topic_of(name)?;
        let all = store.unblock(move |store| Ok(store.node()?.job_counts(&topic)?)).await?;
        table.inner.check_leader().map_err(|error| table.redirect(error))?;
        let counts = all.into_iter().find(|counts| counts.group == group);
        counts.ok_or_else(|| Error::Invalid(format!("{group:?} is not a group of queue {name:?}")))
    }

    /// Its partitions in order, followed by its table and its dead letters. If you [replicate](Log::become_leader) the queue
    /// yourself, give them all the same role, and [promote](Strandline::become_leader_of) them together.
    #[must_use]
    pub fn logs(&self) -> Vec<Log> {
        let partitions = self.0.partitions.lock().1.clone();
        partitions.iter().cloned().chain([self.0.table.log(), self.0.dead_letters.clone()]).collect()
    }
}
