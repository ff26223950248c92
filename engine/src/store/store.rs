//! Opens and closes a store and its logs. The `serve` module runs its threads.

use super::descriptors::{self, DescriptorBudget, DescriptorReservation};
use super::fit;
use super::keyed::{KeyRule, KeyRules};
use super::log::Log;
use super::memory::MemoryBounds;
use super::removing::{BackgroundThread, Job};
use super::serve::{self, Session, ShardHandle, Start, Started};
use crate::config::{CheckedConfig, Config, LogOptions};
use crate::error::{CloseError, LogError, OpenError};
use crate::host::SharedHost;
use crate::id::{LogId, RangeNumber, Topic};
use crate::manifest::PublishedPolicies;
use crate::pending::pair;
use crate::pending::{Starter, block_on, spawn_when_possible, try_unblock, unblock};
use crate::removal::space::pressure::Pressure;
use crate::removal::workers::progress::Removed;
use crate::removal::workers::scrubber::ScrubCounters;
use crate::scheduler::latencies::CommitTimes;
use crate::shard::protocol::shard_of;
use crate::shard::protocol::{Class, Command, Queue, Refused};
use crate::shard::{CommonState, OpenReport, ReopenState};
use antidote::{Mutex, MutexGuard};
use arc_swap::ArcSwap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use strandline_disk::host::{Backend, RootReader, check_file_size, memory_limit};
use strandline_disk::{Capabilities, DiskError, Doorbell, Errno, OperationKind};

/// Below these limits, one background thread does the work of two.
const TWO_THREADS_MEMORY_MIN: u64 = 256 << 20;
const TWO_THREADS_FILES_MIN: u64 = 256;

/// The memory that the changes of a dry run may take.
const DRY_RUN_BYTES_MAX: u64 = 1 << 30;

/// An open store. Dropping it closes it; call [`Store::close`] to see any error.
#[derive(Debug)]
pub struct Store {
    config: CheckedConfig,
    pub(super) queues: Arc<[Arc<Queue>]>,
    pub(super) reopen_state: ReopenState,
    /// Each reopen replaces `shards`, `common` and `session`.
    pub(super) shards: ArcSwap<Vec<ShardHandle>>,
    common: ArcSwap<CommonState>,
    session: Mutex<Option<Session>>,
    /// The capabilities and the recovery report of the first open.
    first_open: OnceLock<(Capabilities, OpenReport)>,
    /// Warnings that the memory settings and the descriptor budget were lowered.
    warnings: [Option<String>; 2],
    open_files_limit: Option<u64>,
    /// Held across reopens, which keep the budget.
    descriptors: Mutex<Option<DescriptorReservation>>,
    /// Whether the application runs the shards; see [`Store::open_driven`].
    pub(super) is_driven: bool,
    /// Whether the sweeper's passes are suspended.
    pub(super) passes_suspended: AtomicBool,
    /// The ID of the process that opened the store, to detect a fork.
    process: u32,
    pub(super) key_rules: Arc<KeyRules>,
    /// This store's share of the cgroup memory limit.
    memory_limit: Option<u64>,
    /// The threads for [`Store::unblock`].
    calls: crate::pending::Pool<32>,
    _starter: Starter,
    pub(super) node: super::node::NodeHooks,
}

/// Gauges, and counters since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Commits. Each is one log's share of a write: batches, or a durable marker (an empty batch that records the
    /// durable offset).
    pub commits: u64,
    /// Single-file syncs for appends, plus `barriers`.
    pub flushes: u64,
    /// Journal writes that made several commits durable at once.
    pub barriers: u64,
    /// Records acknowledged.
    pub records: u64,
    /// Payload bytes acknowledged.
    pub bytes: u64,
    /// Segments rolled.
    pub rolls: u64,
    /// Rolls that waited for the next segment file to be preallocated.
    pub rolls_waited: u64,
    /// Reads that went to the disk.
    pub reads: u64,
    /// Batches that were accepted but could not be written.
    pub lost: u64,
    /// File descriptors currently held by the shards.
    pub descriptors: u64,
    /// The shards' file descriptor budget.
    pub descriptors_max: u64,
    /// Active segment files closed to stay within that budget.
    pub heads_let_go: u64,
    /// Times the OS ran out of descriptors while a shard was within its budget.
    pub descriptors_refused: u64,
    /// Files of deleted segments recycled into the spare pool.
    pub spared: u64,
    /// Spare files reused as segments.
    pub reused: u64,
    /// Files currently in the spare pool.
    pub spare_files: u64,
    /// Bytes currently in the spare pool.
    pub spare_bytes: u64,
    /// Removal counters for files that were not recycled.
    pub removal: Removed,
    /// Scrub counters.
    pub scrub: ScrubCounters,
    /// System calls made by shard threads to submit and wait for I/O.
    pub enters: u64,
    /// Operations submitted to the I/O backend.
    pub submitted: u64,
    /// Shard and removal threads that use the POSIX backend instead of io_uring.
    pub without_ring: u64,
    /// Shards whose thread has exited, for example after losing access to io_uring. Their logs return `ShardGone` until
    /// the store is reopened.
    pub shards_gone: u64,
}

impl Store {
    /// Opens the store at `config.root`, creating it if the directory is missing or empty. Blocks during recovery.
    ///
    /// ```
    /// use strandline::{Config, Store};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// # let path = directory.path().join("store");
    /// let store = Store::open(Config { segment_bytes: 16 << 20, ..Config::new(path) })?;
    /// for damage in &store.report().damaged {
    ///     eprintln!("{damage}"); // The rest of the log stays available.
    /// }
    /// store.close()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`OpenError`]. Corrupt segments do not fail the open; [`Store::report`] lists them.
    pub fn open(config: Config) -> Result<Store, OpenError> {
        Store::open_on(config, None)
    }

    /// Another name for [`Store::open`], which the manual uses.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_with(config: Config) -> Result<Store, OpenError> {
        Store::open(config)
    }

    /// Like [`Store::open`], but the application runs the shards. `assign` must pass each to a thread of its own,
    /// other than this one, which calls [`ShardStarter::start`](crate::ShardStarter::start) and drives the result.
    ///
    /// ```
    /// # use strandline::{Config, Store};
    /// # let directory = tempfile::tempdir()?;
    /// let store = Store::open_driven(Config::new(directory.path().join("store")), |shard| {
    ///     std::thread::spawn(|| shard.start().map(|driver| driver.run())); // or `block_on` the thread's own work
    /// })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_driven(config: Config, mut assign: impl FnMut(crate::ShardStarter)) -> Result<Store, OpenError> {
        Store::open_on(config, Some(&mut assign))
    }

    /// The number of the shard that runs a log.
    #[must_use]
    pub fn shard_of(&self, log: &LogId) -> usize {
        shard_of(log, self.queues.len())
    }

    fn open_on(config: Config, assign: serve::Assign<'_>) -> Result<Store, OpenError> {
        let mut store = Store::new(config)?;
        store.is_driven = assign.is_some();
        super::tiers::refuse_used_bucket(&store.config)?;
        store.start(assign)?;
        store.resume();
        Ok(store)
    }

    /// A store without shards.
    pub(super) fn new(config: Config) -> Result<Store, OpenError> {
        let config = config.check()?;
        let (what, bytes) = fit::largest_file(&config);
        check_file_size(what, bytes).map_err(|error| OpenError::Setup(Arc::new(error)))?;
        let memory_limit = memory_limit().map(|limit| limit / config.drives() as u64);
        let (config, less_memory) = fit::within_memory(config, memory_limit)?;
        if let Some(warning) = &less_memory {
            tracing::warn!("{warning}");
        }
        let DescriptorBudget { config, limit, warning, reservation } = descriptors::budget(&config)?;
        tracing::info!("store uses {}", MemoryBounds::of(&config));
        let reopen_state = ReopenState::new(&config);
        *reopen_state.enforcement.defaults() = config.default_retention();
        let common = CommonState::new(Default::default(), &reopen_state);
        common.services.close();
        let queues = (0..config.shards).map(|_| Queue::new(&config, Doorbell::silent()));
        Ok(Store {
            queues: queues.inspect(|queue| queue.suspend()).collect(),
            key_rules: KeyRules::new(Some(reopen_state.policies.clone()), config.host.is_some()),
            config,
            reopen_state,
            shards: ArcSwap::default(),
            common: ArcSwap::from_pointee(common),
            session: Mutex::default(),
            first_open: OnceLock::new(),
            warnings: [less_memory, warning],
            open_files_limit: limit,
            descriptors: Mutex::new(Some(reservation)),
            is_driven: false,
            passes_suspended: false.into(),
            process: std::process::id(),
            memory_limit,
            calls: Default::default(),
            _starter: Starter::new().map_err(|error| OpenError::Thread(error.to_string()))?,
            node: Default::default(),
        })
    }

    /// Locks the directory, recovers the store and starts its threads. It accepts no appends until [`Store::resume`].
    pub(super) fn start(&self, assign: serve::Assign<'_>) -> Result<(), OpenError> {
        let config = self.config.clone();
        let lock = fit::lock_root(&config).map_err(|error| OpenError::Setup(Arc::new(error)))?;
        if !config.is_restoring() && config.root.join(crate::layout::RESTORING_FILE).exists() {
            let reason = "it is part of an unfinished restore, so empty it first".to_owned();
            return Err(OpenError::Identity { file: "the directory", reason });
        }
        let has_few_resources = self.memory_limit.is_some_and(|limit| limit < TWO_THREADS_MEMORY_MIN)
            || self.open_files_limit.is_some_and(|limit| limit / (config.drives() as u64) < TWO_THREADS_FILES_MIN);
        let jobs: &[Job] = if has_few_resources { &[Job::Both] } else { &[Job::Remove, Job::Compute] };
        let overlay =
            config.is_dry_run().then(|| lock.divert_changes(crate::layout::SNAPSHOTS_DIRECTORY, DRY_RUN_BYTES_MAX));
        let start = Start {
            config,
            lock,
            queues: self.queues.clone(),
            reopen_state: self.reopen_state.clone(),
            jobs,
            is_driven: self.is_driven,
        };
        let started = serve::start(start, assign);
        let has_overflowed = overlay.is_some_and(|overlay| overlay.has_overflowed());
        let needs_upgrade = || OpenError::NeedsUpgrade { root: self.config.root.clone() };
        let Started { shards, mut capabilities, mut report, common, session } =
            started.map_err(|error| if has_overflowed { needs_upgrade() } else { error })?;
        let migrated_from = report.migrated_from;
        let [less_memory, fewer_descriptors] = self.warnings.clone();
        capabilities.warnings.extend(less_memory);
        report.warnings.extend(fewer_descriptors);
        report.open_files_limit = self.open_files_limit;
        report.descriptors_max = self.config.descriptors_max;
        if let Err((_, report)) = self.first_open.set((capabilities, report)) {
            report.damaged.iter().for_each(|damage| tracing::error!("{damage}: run `strandline verify`"));
        } else if let Some(threads) = self.config.io_threads_max() {
            crate::set_io_threads_max(threads as u32);
        }
        self.shards.store(Arc::new(shards));
        self.common.store(common);
        *self.session() = Some(session);
        if has_overflowed {
            return Err(needs_upgrade());
        }
        self.queues().for_each(|queue| queue.begin_preparing());
        if let Some(format) = migrated_from {
            self.audit_migration(format);
        }
        self.finish_deletions();
        Ok(())
    }

    pub(super) fn session(&self) -> MutexGuard<'_, Option<Session>> {
        self.session.lock()
    }

    pub(super) fn take_descriptors(&self) -> Option<DescriptorReservation> {
        self.descriptors.lock().take()
    }

    fn first_open(&self) -> &(Capabilities, OpenReport) {
        static NOTHING: LazyLock<(Capabilities, OpenReport)> = LazyLock::new(Default::default);
        self.first_open.get().unwrap_or_else(|| &NOTHING)
    }

    /// Upper bounds on this store's memory use.
    #[must_use]
    pub fn memory_bounds(&self) -> MemoryBounds {
        MemoryBounds::of(&self.config)
    }

    /// The memory budget for auxiliary work such as a sweeper: one eighth of the cgroup limit, if there is one.
    #[must_use]
    pub fn memory_beside(&self) -> Option<u64> {
        self.memory_limit.map(|limit| limit / 8)
    }

    /// Opens a log, creating it durably if it does not exist. When many are created one after another, the later ones
    /// get their first segment file only with their first append.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn log(&self, topic: &Topic, partition: RangeNumber) -> Result<Log, LogError> {
        self.log_with(topic, partition, LogOptions::default())
    }

    /// The non-blocking form of [`Store::log`].
    ///
    /// # Errors
    /// [`LogError`].
    pub async fn log_async(&self, topic: &Topic, partition: RangeNumber) -> Result<Log, LogError> {
        self.log_with_async(topic, partition, LogOptions::default()).await
    }

    /// The non-blocking form of [`Store::open_with`].
    pub fn open_async(config: Config) -> impl Future<Output = Result<Store, OpenError>> {
        let opening = try_unblock(|| Store::open(config)).ok();
        async {
            match opening {
                Some(opening) => opening.await,
                None => Err(OpenError::Thread("the process is at its limit".to_owned())),
            }
        }
    }

    /// The non-blocking form of [`Store::close`].
    pub fn close_async(self) -> impl Future<Output = Result<(), CloseError>> {
        unblock(|| self.close())
    }

    /// The non-blocking form of every other call, such as those for snapshots, repairs and orphans. It is like
    /// [`unblock`], but up to 32 calls run at once, and further ones wait without a thread.
    pub fn unblock<T: Send + 'static, F: FnOnce(&Store) -> T + Send + 'static>(
        self: &Arc<Self>,
        call: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let store = self.clone();
        self.calls.run(move || call(&store))
    }

    /// Like [`Store::log`], with per-log options.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn log_with(&self, topic: &Topic, partition: RangeNumber, options: LogOptions) -> Result<Log, LogError> {
        block_on(self.log_with_async(topic, partition, options))
    }

    /// The non-blocking form of [`Store::log_with`].
    ///
    /// # Errors
    /// As [`Store::log_with`].
    pub async fn log_with_async(
        &self,
        topic: &Topic,
        partition: RangeNumber,
        options: LogOptions,
    ) -> Result<Log, LogError> {
        let id = LogId { topic: topic.clone(), partition };
        if let Some(claiming) = self.node.claim.get().and_then(|claim| claim(&id, options)) {
            claiming.await?;
        }
        self.open_claimed(id, options).await
    }

    /// Like [`Store::log_with_async`], for a log that the node has placed on this store.
    pub async fn open_claimed(&self, id: LogId, options: LogOptions) -> Result<Log, LogError> {
        let (mut reply, pending) = pair();
        let keyring = &self.reopen_state.keyring;
        if keyring.is_active() {
            reply = keyring.topics.open(&id.topic).await.until(reply);
        }
        let queue = self.queue_of(&id);
        match queue.admit(Class::Control) {
            Ok(admitted) => queue.push(Command::OpenLog { log: id.clone(), options, reply, admitted }),
            Err(Refused::Closed) => return Err(LogError::Closed),
            Err(Refused::Overloaded(outstanding)) => {
                return Err(LogError::Overloaded { outstanding, limit: queue.limit() });
            }
        }
        Ok(self.handle(id, pending.await?).with_key().await)
    }

    pub(super) fn handle(&self, id: LogId, opened: crate::shard::protocol::OpenedLog) -> Log {
        let queue = self.queue_of(&id).clone();
        Log::new(id, opened, &self.config, queue, KeyRule::new(self.key_rules.clone()))
    }

    pub(super) fn queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.queues.iter()
    }

    /// The queue of the shard that owns the manifest.
    pub(super) fn manifest_queue(&self) -> &Arc<Queue> {
        &self.queues[0]
    }

    pub(super) fn published_policies(&self) -> Option<&PublishedPolicies> {
        Some(&self.reopen_state.policies)
    }

    pub(super) fn key_rules(&self) -> &KeyRules {
        &self.key_rules
    }

    /// The configuration in effect.
    #[must_use]
    pub fn config(&self) -> &CheckedConfig {
        &self.config
    }

    /// The state that all shards share.
    pub(super) fn common(&self) -> Arc<CommonState> {
        self.common.load_full()
    }

    pub(super) fn host(&self) -> Option<&SharedHost> {
        self.config.host.as_ref()
    }

    /// A read-only handle on the root directory that bypasses the shards.
    pub(super) fn root_reader(&self) -> Result<RootReader, DiskError> {
        let root_reader = self.session().as_ref().map(|session| RootReader::new(session.lock.clone()));
        root_reader
            .ok_or_else(|| DiskError::new(OperationKind::Setup, self.config.root.to_string_lossy(), Errno::NODEV))
    }

    pub(super) fn queue_of(&self, log: &LogId) -> &Arc<Queue> {
        &self.queues[self.shard_of(log)]
    }

    /// The detected capabilities of the kernel, file system, drive and I/O backend.
    #[must_use]
    pub fn capabilities(&self) -> &Capabilities {
        &self.first_open().0
    }

    /// The configured segment roll age in milliseconds, or `None` if disabled.
    #[must_use]
    pub fn segment_max_age_ms(&self) -> Option<u64> {
        self.config.segment_max_age.map(|age| age.as_millis().try_into().unwrap_or(u64::MAX))
    }

    /// The recovery report from opening the store.
    #[must_use]
    pub fn report(&self) -> &OpenReport {
        &self.first_open().1
    }

    /// The latest disk space pressure. It is sampled about once a second while segments are being created or space is
    /// low, and after each [`Store::inventory`].
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        self.common().services.gauge.read()
    }

    /// Commit latencies since the store was opened. Use [`CommitTimes::since`] for an interval.
    #[must_use]
    pub fn commit_times(&self) -> CommitTimes {
        self.common().services.scheduler.latencies.seen()
    }

    /// The current counters, summed over all shards.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let mut sum = Counters::default();
        let services = &self.common().services;
        (sum.spared, sum.reused) = services.spares.turnover();
        let (files, bytes) = services.spares.count();
        (sum.spare_files, sum.spare_bytes) = (files as u64, bytes);
        sum.removal = services.removed();
        sum.scrub = services.scrubbed.counters();
        let shards = self.shards.load();
        let removing =
            self.session().as_ref().and_then(|session| session.background.first().map(BackgroundThread::backend));
        let backends = shards.iter().map(|shard| shard.backend).chain(removing);
        sum.without_ring = backends.filter(|backend| *backend == Backend::Posix).count() as u64;
        for ShardHandle { queue, disk, thread, .. } in shards.iter() {
            sum.shards_gone += u64::from(thread.is_finished());
            let shard = &queue.counters;
            let get = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
            sum.commits += get(&shard.commits);
            sum.flushes += get(&shard.flushes);
            sum.barriers += get(&shard.barriers);
            sum.records += get(&shard.records);
            sum.bytes += get(&shard.bytes);
            sum.rolls += get(&shard.rolls);
            sum.rolls_waited += get(&shard.rolls_waited);
            sum.reads += get(&shard.reads);
            sum.lost += get(&shard.lost);
            sum.descriptors += get(&shard.descriptors);
            sum.descriptors_max += self.config.descriptors_of_a_shard() as u64;
            sum.heads_let_go += get(&shard.idle_logs_closed);
            sum.descriptors_refused += get(&shard.descriptors_refused);
            sum.enters += disk.enters();
            sum.submitted += disk.submitted();
        }
        sum
    }

    /// Whether this process is a fork of the one that opened the store. If so, no request is served and drop is a
    /// no-op.
    #[must_use]
    pub fn is_forked(&self) -> bool {
        self.process != std::process::id()
    }

    /// Returns the call that stops the threads, if they run. Unless the store is suspended, it closes the handles too.
    pub(super) fn end_session(&self) -> Option<impl FnOnce() -> Result<(), CloseError> + use<>> {
        let Session { background, lock, .. } = self.session().take()?;
        let common = self.common();
        common.has_ended.store(true, Ordering::SeqCst);
        common.remote.close();
        let shards = self.shards.load_full();
        Some(move || {
            // Stop the background threads first, so that the manifest records their last steps.
            drop(background);
            shards.iter().filter(|shard| !shard.queue.is_suspended()).for_each(|shard| shard.queue.close());
            let result = combine_results(serve::stop(&shards));
            drop(lock);
            result
        })
    }

    fn stop(&mut self) -> Result<(), CloseError> {
        if self.is_forked() {
            // The threads exist only in the parent. Locks that they held at the fork stay locked here.
            let session = std::mem::take(&mut self.session);
            let descriptors = std::mem::take(&mut self.descriptors);
            std::mem::forget((session, descriptors, self.shards.load_full(), self.queues.clone()));
            return Err(CloseError::ShardGone);
        }
        let stop_threads =
            self.end_session().inspect(|_| self.reopen_state.enforcement.warn(&self.policies().stored()));
        let is_on_shard_thread = stop_threads.is_some() && self.is_on_shard_thread();
        let queues = std::mem::take(&mut self.queues);
        let descriptors = self.take_descriptors();
        let stop = move || {
            let result = stop_threads.map_or(Ok(()), |stop| stop());
            serve::close_handles(&queues);
            drop(descriptors);
            result
        };
        if !is_on_shard_thread {
            return stop();
        }
        let close = move || _ = stop().inspect_err(|error| tracing::warn!(%error, "the store did not close cleanly"));
        spawn_when_possible("strandline-close", Box::new(close));
        Ok(())
    }

    /// Whether the caller runs on one of this store's shards, as [`on_ready`](crate::Pending::on_ready) callbacks do.
    /// It must not wait for the store there.
    #[must_use]
    pub fn is_on_shard_thread(&self) -> bool {
        self.shards.load().iter().any(|shard| shard.thread.is_current())
    }

    /// Completes all submitted operations, records each log's durable end and stops the store's threads. On a shard's
    /// thread it returns at once, and the store closes in the background.
    ///
    /// # Errors
    /// [`CloseError`]. Data acknowledged as durable is safe regardless.
    pub fn close(mut self) -> Result<(), CloseError> {
        self.stop()
    }
}

/// Combines the shards' close results.
fn combine_results(results: Vec<Result<(), CloseError>>) -> Result<(), CloseError> {
    let (mut unclean, mut first_failure, mut gone) = (0, None, false);
    for result in results {
        match result {
            Ok(()) => {}
            Err(CloseError::Unclean { logs, first }) => {
                unclean += logs;
                first_failure.get_or_insert(first);
            }
            Err(CloseError::ShardGone) => gone = true,
        }
    }
    match first_failure {
        _ if gone => Err(CloseError::ShardGone),
        Some(first) => Err(CloseError::Unclean { logs: unclean, first }),
        None => Ok(()),
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Err(error) = self.stop()
            && !self.is_forked()
        {
            tracing::warn!(%error, "dropped store did not close cleanly");
        }
    }
}
