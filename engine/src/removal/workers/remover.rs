//! The remover: takes what the shards give up, and gives it to the pool or back to the file system, on a disk of its own.
//!
//! What can be used again goes first: that costs a block and a rename, and appends wait for it. All else is shrunk in steps at the rate
//! that the scheduler allows, unlinked in batches, and forgotten by the manifest when the names are durably gone. Between two steps it looks for
//! what came in. What fails is put off, for longer each time, and keeps nothing else waiting.

use super::exchange::Exchange;
use crate::scheduler::{Class, Permit};
use std::task::Poll;

use super::settings::Settings;
use super::watch::Watch;
use crate::format::manifest::Edit;
use crate::id::StoreId;
use crate::manifest::{Edits, ManifestError};
use crate::removal::pool::recycle::{self, Blocks, Recyclable};
use crate::removal::pool::spares::Spare;
use crate::removal::reclaim::pending::Outgoing;
use crate::removal::reclaim::release::{self, Found, Removable, RemovalContext, Unlinked};
use crate::removal::reclaim::trash::{self, Removed};
use crate::removal::space::pressure::{self};
use futures_util::future::{Either, join_all, select};
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_disk::{Directory, Disk, DiskError, transfer};

/// The limits of one piece of recycling. Larger files have more unwritten blocks to fill.
const RECYCLED_AT_ONCE: usize = 16;
const RECYCLED_BYTES_AT_ONCE: u64 = 256 << 20;
/// So many orphans share a sync of the trash, and an edit, at most.
const EMPTIED_AT_ONCE: usize = 4_096;
/// What each name costs of the rate at least, in bytes: an unlink takes its time however small the file is.
const NAME_BYTES: u64 = 64 << 10;
/// After so many bytes that were cut off a file it is synced: discards follow the commits of the journal, and would come in bursts.
const SYNC_EVERY_BYTES: u64 = 16 << 20;
/// How long a file rests after the first attempt that failed, and at most.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// Recycling is paced only while the pool has this many files and does not shrink.
const STOCKED_FILES: usize = 4;

/// Is told of flushes that failed.
pub type Alarm = Box<dyn Fn(&DiskError)>;

/// Takes what was given up, and removes it.
pub struct Remover<D: Disk> {
    disk: D,
    edits: Edits,
    store: StoreId,
    exchange: Arc<Exchange>,
    settings: Settings,
    alarm: Alarm,
    watch: Watch<D>,
    /// Files to be unlinked, the first of them opened, and those of them that need no more shrinking.
    backlog: VecDeque<Attempt>,
    opened: VecDeque<(Attempt, Removable)>,
    shrunk: Vec<(Attempt, Option<Removable>)>,
    /// The trash, and orphans of it that are gone, though not yet durably.
    trash: Option<Directory>,
    emptied: Vec<Attempt>,
    /// Files that rest after an attempt that failed.
    later: Vec<(u64, Attempt)>,
    /// Since when there has been something to remove.
    busy_since_ns: Option<u64>,
    /// Bytes cut off since the last sync.
    unsynced: u64,
    /// When `aside/` is next checked, and the files that were there the last time.
    repaired: (u64, Vec<crate::id::Uid>),
}

/// A file, and how often its removal has failed.
struct Attempt {
    file: Outgoing,
    failures: u32,
    /// There was no room for its way into the pool.
    in_place: bool,
}

fn file_bytes(attempts: &[Attempt]) -> u64 {
    attempts.iter().flat_map(|attempt| attempt.file.release.blocks).map(|blocks| blocks.size).sum()
}

impl<D: Disk> Remover<D> {
    /// Begins with nothing.
    pub fn new(
        disk: D,
        (store, edits): (StoreId, Edits),
        exchange: Arc<Exchange>,
        settings: Settings,
        alarm: Alarm,
    ) -> Remover<D> {
        let watch = Watch::new(disk.clone(), store, exchange.clone(), settings.room);

        Remover {
            disk,
            edits,
            store,
            exchange,
            settings,
            alarm,
            watch,
            backlog: VecDeque::new(),
            opened: VecDeque::new(),
            shrunk: Vec::new(),
            trash: None,
            emptied: Vec::new(),
            later: Vec::new(),
            busy_since_ns: None,
            unsynced: 0,
            repaired: Default::default(),
        }
    }

    /// Removes what comes in until the inbox is closed. What is left then is removed after the next open.
    ///
    /// # Errors
    /// The manifest takes no more edits: nothing can be forgotten any more.
    pub async fn run(mut self) -> Result<(), ManifestError> {
        let ended = self.work().await;
        // Nobody takes anything out any more: whoever waits for what is in it learns that.
        self.exchange.close();
        ended
    }

    async fn work(&mut self) -> Result<(), ManifestError> {
        loop {
            self.wait().await;
            *self.exchange.wake_ns() = None;
            self.erase_leftovers().await;
            self.watch_the_room().await;
            self.take_in().await?;
            if self.exchange.inbox.is_closed() {
                return Ok(());
            }
            if self.backlog.back().is_some_and(|newest| newest.failures == 0) {
                self.say(); // Its first step may have to wait for its turn.
            }
            if self.has_work() {
                self.free_some().await?;
            }
            self.say();
        }
    }

    /// With `erase_within`, deletes the originals that repairs have kept, after one to two steps, and reduces the
    /// journals that the open has kept.
    async fn erase_leftovers(&mut self) {
        let Some(step) = self.settings.erase_step.filter(|_| self.repaired.0 <= self.now_ns()) else { return };
        // Files from before this open are due at once.
        self.repaired.0 = if self.repaired.0 == 0 { 1 } else { self.now_ns() + step.as_nanos() as u64 };
        match crate::segment::aside::erase(&self.disk, &self.repaired.1).await {
            Ok(others) => self.repaired.1 = others,
            Err(error) => tracing::warn!(%error, "erase_within: cannot delete the original of a repaired segment"),
        }
        if let Err(error) = self.exchange.retained.erase(&self.disk, self.store).await {
            tracing::warn!(%error, "erase_within: cannot erase a journal that was kept for a failed log");
            if error.is_failed_flush() {
                (self.alarm)(&error);
            }
        }
    }

    fn has_work(&self) -> bool {
        !(self.is_through() && self.emptied.is_empty()) || self.watch.has_work()
    }

    /// There is no file to open, to shrink or to unlink.
    fn is_through(&self) -> bool {
        self.backlog.is_empty() && self.opened.is_empty() && self.shrunk.is_empty()
    }

    /// Looks how much room there is, when it is time to. The less there is, the faster files go.
    async fn watch_the_room(&mut self) {
        if let Err(error) = self.watch.look().await {
            (self.alarm)(&error);
        }
        let Settings { governed, rate_min, erase_step, .. } = self.settings;
        let busy = Duration::from_nanos(self.busy_since_ns.map_or(0, |since_ns| self.now_ns() - since_ns));
        let is_paced = governed && erase_step.is_none_or(|step| busy < step);
        let rate_min = pressure::rate_min(self.exchange.gauge.stage(), rate_min).filter(|_| is_paced);
        self.exchange.scheduler.set_rate_min(Class::Removal, rate_min);
        self.exchange.spares.expire(self.now_ns());
        if self.watch.has_work() {
            self.say(); // Whoever looks sees at once that there is something to do.
        }
    }

    /// Waits until there is something to do.
    async fn wait(&mut self) {
        if self.has_work() || self.watch.due_ns().is_some_and(|due_ns| due_ns <= self.now_ns()) {
            return;
        }
        if self.busy_since_ns.take().is_some() {
            self.say();
        }
        let exchange = self.exchange.clone();
        let erase_ns = self.settings.erase_step.map(|_| self.repaired.0);
        let (disk, wake_ns) = (&self.disk, exchange.spares.next_expiry_ns().into_iter().chain(erase_ns).min());
        *exchange.wake_ns() = wake_ns;
        let ready = pin!(std::future::poll_fn(move |context| match wake_ns {
            Some(wake_ns) if wake_ns <= disk.now().boot_ns => Poll::Ready(()),
            _ => exchange.inbox.poll_ready(context),
        }));
        let due = self.later.iter().map(|(at_ns, _)| *at_ns).chain(self.watch.due_ns()).min();
        let retry = due.map(|at_ns| Duration::from_nanos(at_ns.saturating_sub(self.now_ns())));
        match retry {
            None => ready.await,
            Some(rest) => match select(ready, pin!(transfer::sleep(&self.disk, rest))).await {
                Either::Left(_) | Either::Right(_) => {}
            },
        }
    }

    /// Takes what came in. What the pool may take is made a spare file at once.
    async fn take_in(&mut self) -> Result<(), ManifestError> {
        let now_ns = self.now_ns();
        let due = self.later.extract_if(.., |(at_ns, _)| *at_ns <= now_ns).map(|(_, attempt)| attempt);
        self.backlog.extend(due);
        let mut quick = Vec::new();
        while let Some(file) = self.exchange.inbox.take() {
            let attempt = Attempt { file, failures: 0, in_place: false };
            match attempt.file.release.blocks {
                Some(Blocks { size, .. }) if self.exchange.spares.may_take(size) => quick.push(attempt),
                _ => self.backlog.push_back(attempt),
            }
            if quick.len() == RECYCLED_AT_ONCE || file_bytes(&quick) >= RECYCLED_BYTES_AT_ONCE {
                self.recycle_paced(std::mem::take(&mut quick)).await?;
            }
        }
        self.recycle_paced(quick).await
    }

    async fn recycle_paced(&mut self, attempts: Vec<Attempt>) -> Result<(), ManifestError> {
        let bytes = file_bytes(&attempts);
        if bytes == 0 {
            return Ok(());
        }
        let Exchange { scheduler, spares, inbox, .. } = &*self.exchange;
        let stocked = spares.count().0.max(STOCKED_FILES);
        let is_urgent = || spares.count().0 < stocked || inbox.is_closed();
        let _permit = scheduler.admit(&self.disk, Class::Recycling, bytes, is_urgent).await;
        self.look_at(attempts).await
    }

    /// Looks at files, and does at once what makes them spare ones.
    async fn look_at(&mut self, attempts: Vec<Attempt>) -> Result<(), ManifestError> {
        let found = self.examine(attempts).await;
        self.sort(found).await
    }

    /// Makes spare files of these. Of several at once the directories are synced once.
    async fn recycle(&mut self, fit: Vec<(Attempt, Box<Recyclable>)>) -> Result<(), ManifestError> {
        if fit.is_empty() {
            return Ok(());
        }
        let pool = match recycle::pool(&self.disk).await {
            Ok(pool) => pool,
            Err(error) => {
                for (attempt, recyclable) in fit {
                    self.exchange.spares.give_room_back(recyclable.blocks.size);
                    self.put_off(attempt, &error);
                }
                return Ok(());
            }
        };
        let (disk, store, into) = (&self.disk, self.store, &pool);
        let moved = join_all(fit.into_iter().map(|(attempt, recyclable)| async move {
            let segment = &attempt.file.release.record.segment;
            let spared = async {
                let spare = recycle::destroy(disk, store, segment, &recyclable).await?;
                recycle::move_in(disk, into, spare, &recyclable).await?;
                Ok(spare)
            };
            (spared.await, recyclable.blocks.size, attempt)
        }));
        let mut spared = Vec::new();
        for (result, size, attempt) in moved.await {
            match result {
                Ok(spare) => {
                    spared.push((attempt, spare));
                }
                Err(error) => {
                    self.exchange.spares.give_room_back(size);
                    self.put_off(attempt, &error);
                }
            }
        }
        self.forget_spared(spared, &pool).await
    }

    /// Makes their new places durable, and has the manifest forget the old ones. Only then may they be used.
    async fn forget_spared(&mut self, spared: Vec<(Attempt, Spare)>, pool: &Directory) -> Result<(), ManifestError> {
        if spared.is_empty() {
            return Ok(());
        }
        let give_back = |spared: &[(Attempt, Spare)]| {
            spared.iter().for_each(|(_, spare)| self.exchange.spares.give_room_back(spare.size));
        };
        let synced = async {
            transfer::sync_directory(&self.disk, pool).await?;
            transfer::sync_directory(&self.disk, &self.disk.root()).await
        };
        if let Err(error) = synced.await {
            give_back(&spared);
            spared.into_iter().for_each(|(attempt, _)| self.put_off(attempt, &error));
            return Ok(());
        }
        if let Err(error) = self.submit(spared.iter().map(|(attempt, _)| attempt)).await {
            give_back(&spared);
            return Err(error);
        }
        spared.into_iter().for_each(|(_, spare)| self.exchange.spares.put(spare, self.now_ns()));
        Ok(())
    }

    /// One step of freeing bytes: opens some files, or cuts a piece off one, or unlinks those that are small by now.
    async fn free_some(&mut self) -> Result<(), ManifestError> {
        let now_ns = self.now_ns();
        self.busy_since_ns.get_or_insert(now_ns);
        let step =
            if self.settings.governed { self.exchange.scheduler.piece_bytes(Class::Removal, now_ns) } else { u64::MAX };
        if self.watch.has_work() {
            let _permit = self.admit(step).await;
            if let Err(error) = self.watch.give_back(step).await {
                (self.alarm)(&error);
            }
            return Ok(());
        }
        if self.emptied.len() >= EMPTIED_AT_ONCE || (self.is_through() && !self.emptied.is_empty()) {
            return self.forget_emptied().await;
        }
        if self.opened.is_empty() && self.shrunk.is_empty() {
            let next = self.backlog.len().min(self.settings.batch).min((step / NAME_BYTES) as usize);
            let attempts = self.backlog.drain(..next).collect();
            self.look_at(attempts).await?;
        }
        match self.opened.pop_front() {
            Some((attempt, removable)) if removable.file.is_some() && removable.bytes > step => {
                self.shrink(attempt, removable, step).await;
                Ok(())
            }
            next => {
                self.shrunk.extend(next.map(|(attempt, removable)| (attempt, Some(removable))));
                let bytes: u64 = self
                    .shrunk
                    .iter()
                    .flat_map(|(_, removable)| removable)
                    .map(|removable| removable.bytes.max((removable.files() + 1) * NAME_BYTES))
                    .sum();
                let is_enough = self.shrunk.len() >= self.settings.batch || bytes >= step;
                if is_enough || self.opened.is_empty() { self.unlink(bytes).await } else { Ok(()) }
            }
        }
    }

    async fn shrink(&mut self, attempt: Attempt, mut removable: Removable, step: u64) {
        let _permit = self.admit(step).await;
        let shrunk = removable.shrink(&self.disk, step).await;

        self.unsynced += step;
        let result = match (shrunk, &removable.file) {
            (Ok(freed), Some(file)) if self.unsynced >= SYNC_EVERY_BYTES => {
                self.unsynced = 0;
                transfer::sync(&self.disk, file).await.map(|()| freed)
            }
            (shrunk, _) => shrunk,
        };
        match result {
            Ok(freed) => {
                self.exchange.done.bytes.fetch_add(freed, Ordering::Relaxed);
                self.opened.push_front((attempt, removable));
            }
            Err(error) => self.put_off(attempt, &error),
        }
    }

    /// Unlinks what is small enough, makes that durable, and has the manifest forget it.
    async fn unlink(&mut self, bytes: u64) -> Result<(), ManifestError> {
        let (disk, permit) = (&self.disk, self.admit(bytes).await);
        let unlinked = join_all(std::mem::take(&mut self.shrunk).into_iter().map(|(attempt, removable)| async move {
            let Some(mut removable) = removable else { return (attempt, (0, 0), Ok(Unlinked::Directory)) };
            let taken = removable.unlink(disk).await;
            (attempt, (removable.files(), removable.bytes), taken)
        }));
        let (mut gone, mut stays, mut freed) = (Vec::new(), Vec::new(), 0);
        for (attempt, (files, bytes), taken) in unlinked.await {
            match taken {
                Ok(_) if attempt.file.orphan.is_some() => {
                    self.exchange.done.files.fetch_add(files, Ordering::Relaxed);
                    self.exchange.done.bytes.fetch_add(bytes, Ordering::Relaxed);

                    self.emptied.push(attempt);
                }
                Ok(taken) => {
                    freed += bytes;
                    gone.push(attempt);
                    stays.extend(match taken {
                        Unlinked::Directory => None,
                        Unlinked::File(directory) => Some(directory),
                    });
                }
                Err(error) => self.put_off(attempt, &error),
            }
        }
        drop(permit);
        if gone.is_empty() {
            return Ok(());
        }
        // Without these syncs the names could come back after the manifest has forgotten them.
        stays.push(self.disk.root());
        let synced = join_all(stays.iter().map(|directory| transfer::sync_directory(&self.disk, directory))).await;
        if let Some(error) = synced.into_iter().find_map(Result::err) {
            gone.into_iter().for_each(|attempt| self.put_off(attempt, &error));
            return Ok(());
        }
        self.submit(gone.iter()).await?;
        self.exchange.done.files.fetch_add(gone.len() as u64, Ordering::Relaxed);
        self.exchange.done.bytes.fetch_add(freed, Ordering::Relaxed);
        drop(gone);
        self.watch.note_room();

        Ok(())
    }

    /// Makes it durable that orphans are gone, and has the manifest forget them.
    async fn forget_emptied(&mut self) -> Result<(), ManifestError> {
        let emptied = std::mem::take(&mut self.emptied);
        let synced = async {
            // Without this they could come back after the manifest has forgotten them.
            transfer::sync_directory(&self.disk, &trash::open(&self.disk).await?).await
        };
        if let Err(error) = synced.await {
            emptied.into_iter().for_each(|attempt| self.put_off(attempt, &error));
            return Ok(());
        }
        self.submit(emptied.iter()).await?;
        emptied.into_iter().for_each(|attempt| attempt.file.end(Removed::Gone));
        self.watch.note_room();
        Ok(())
    }

    /// Looks at several files at once. What cannot be looked at is put off.
    async fn examine(&mut self, attempts: Vec<Attempt>) -> Vec<(Attempt, Found)> {
        if self.trash.is_none() && attempts.iter().any(|attempt| attempt.file.orphan.is_some()) {
            self.trash = trash::open(&self.disk).await.ok();
        }
        let (store, spares, trash) = (self.store, &self.exchange.spares, &self.trash);
        let disk = &self.disk;
        let looks = attempts.into_iter().map(|attempt| async move {
            let Outgoing { release, orphan, .. } = &attempt.file;
            let removing = RemovalContext { store, spares, in_place: attempt.in_place || !attempt.file.is_alone() };
            let found = match orphan {
                Some(orphan) => trash::examine(disk, trash.as_ref(), release.uid, orphan).await,
                None => release::examine(disk, removing, release).await,
            };
            (attempt, found)
        });
        let mut found = Vec::new();
        for (attempt, result) in join_all(looks).await {
            match result {
                Ok(what) => found.push((attempt, what)),
                Err(error) => self.put_off(attempt, &error),
            }
        }
        found
    }

    /// Puts files where their next step is done; what is fit for the pool goes there.
    async fn sort(&mut self, found: Vec<(Attempt, Found)>) -> Result<(), ManifestError> {
        let mut fit = Vec::new();
        for (attempt, found) in found {
            match found {
                Found::Spare(recyclable) => fit.push((attempt, recyclable)),
                Found::Removable(removable) => self.opened.push_back((attempt, removable)),
                Found::Gone => self.shrunk.push((attempt, None)),
                Found::Kept(reason) if attempt.file.orphan.is_some() => attempt.file.end(Removed::Kept(reason)),
                Found::Kept(reason) => {
                    let record = &attempt.file.release.record;
                    tracing::warn!(segment = %record.segment, generation = %record.generation, reason, "skipped removing a released file");
                    attempt.file.leave_name();
                }
            }
        }
        self.recycle(fit).await
    }

    /// An attempt failed. It is made again later, unless it was a flush: what that took along nobody knows, and the next open looks.
    fn put_off(&mut self, Attempt { file, failures, in_place }: Attempt, error: &DiskError) {
        self.exchange.done.failures.fetch_add(1, Ordering::Relaxed);
        if file.orphan.is_some() {
            if error.is_failed_flush() {
                (self.alarm)(error);
            }
            // Whoever let it go tries again, when he is told to.
            return file.end(Removed::Kept(error.to_string()));
        }
        let segment = &file.release.record.segment;
        if error.is_failed_flush() {
            tracing::warn!(%segment, %error, "cannot remove a released file; will retry at the next open");
            file.leave_name();
            return (self.alarm)(error);
        }
        let full = error.is_full();
        if full {
            self.watch.note_refusal();
        }
        // With what the reserve gives back it may go at once.
        let rest = match failures {
            0 if full => Duration::ZERO,
            failures => RETRY_FIRST.saturating_mul(1 << failures.min(16)).min(RETRY_MAX),
        };
        tracing::warn!(%segment, %error, ?rest, "cannot remove a released file; will retry");
        let at_ns = self.now_ns().saturating_add(rest.as_nanos() as u64);
        let (failures, in_place) = (failures.saturating_add(1), in_place || full);
        self.later.push((at_ns, Attempt { file, failures, in_place }));
    }

    /// Has the manifest forget files, durably.
    async fn submit<'a>(&self, attempts: impl Iterator<Item = &'a Attempt>) -> Result<(), ManifestError> {
        let edits = attempts.map(|attempt| Edit::Gone { uid: attempt.file.release.uid }).collect();
        let forgotten = self.edits.submit(edits).await;
        if let Err(ManifestError::Disk(source) | ManifestError::Latched(source)) = &forgotten {
            (self.alarm)(source);
        }
        forgotten
    }

    async fn admit(&self, bytes: u64) -> Permit<D> {
        self.exchange.scheduler.admit(&self.disk, Class::Removal, bytes, || self.exchange.inbox.is_closed()).await
    }

    /// Says in numbers how far it has come.
    fn say(&self) {
        let waiting =
            self.backlog.len() + self.opened.len() + self.shrunk.len() + self.emptied.len() + self.later.len();
        let waiting = waiting + self.watch.waiting();
        let done = &self.exchange.done;
        done.waiting.store(waiting as u64, Ordering::Relaxed);
        done.resting.store(self.later.len() as u64, Ordering::Relaxed);
        let (rate, held_back) = self.exchange.scheduler.progress(Class::Removal);
        done.held_back.store(held_back, Ordering::Relaxed);
        done.rate.store(rate, Ordering::Relaxed);
    }

    fn now_ns(&self) -> u64 {
        self.disk.now().boot_ns
    }
}
