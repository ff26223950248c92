//! The journal's background work: starting it, advancing its tail, zero-filling a new ring, and zeroing old frames for
//! `erase_within`.

use super::{Backlogs, Journal, JournalCompletion, WriterCompletion};
use crate::format::journal::{ENTRY_BYTES, JournalHeader};
use crate::journal::file::{self, CHECKPOINT_FRACTION, JournalFile};
use crate::journal::roster;
use crate::removal::space::pressure::Stage;
use crate::route::Destination;
use crate::shard::context::{Context, Env, Mailbox};
use crate::shard::core::Core;
use strandline_disk::{BLOCK, Disk, DiskError, Errno, File, Position, transfer};

/// After a failure, the first commit that is this much later triggers another attempt.
const RETRY_NS: u64 = 1_000_000_000;
const RENEWED_PER_TURN: usize = 256;
const FILL_IDLE_NS: u64 = 20_000_000;
const FILL_PIECE_BYTES: u64 = 256 << 10;
/// The bytes zeroed at once between commits. Large enough to delay fewer than 1% of unbatched appends.
const BUSY_FILL_BYTES: u64 = 512 << 10;
/// Filling pays after this many small frames in a row.
const SMALL_FRAMES_MIN: u32 = 16;
/// Filling stays within this many segment sizes of the head, so that a small store does little of it.
const FILL_AHEAD_SEGMENTS: u64 = 4;

#[derive(Default)]
pub(crate) struct Maintenance {
    is_running: bool,
    retry_at_ns: u64,
    /// The ring is zero from the head up to this LSN.
    filled: u64,
    is_filling: bool,
    /// How many of the latest frames in a row were small.
    small_frames: u32,
    wants_fill: bool,
    fill_failed: bool,
    /// The frames below this LSN are to be zeroed from this time on.
    erasure: Option<(u64, u64)>,
    /// The journal's byte count when that was planned.
    erased_for: u64,
    /// The time of the last commit before the last checkpoint.
    checkpointed_commit_ns: u64,
    seen_failures: u64,
    pub is_closed: bool,
}

impl Maintenance {
    pub(crate) fn note_frame(&mut self, is_small: bool) {
        self.small_frames = if is_small { self.small_frames.saturating_add(1) } else { 0 };
        self.wants_fill = self.small_frames >= SMALL_FRAMES_MIN;
    }

    /// Starts over in a ring that begins at this LSN.
    pub(crate) fn note_new_ring(&mut self, base: u64) {
        self.filled = self.filled.max(base);
    }

    /// The LSN that frames must stay below, because zeros are being written there.
    pub(crate) fn filling_from(&self) -> u64 {
        if self.is_filling { self.filled } else { u64::MAX }
    }
}

impl Journal {
    /// The task that creates or reuses a journal file, if this shard should have one.
    pub(crate) fn start<D: Disk>(
        &self,
        cx: &Context<D>,
        is_serving: bool,
    ) -> Option<impl Future<Output = JournalCompletion> + use<D>> {
        if !cx.config.wants_journal() {
            return None;
        }
        let (env, replayed) = (cx.env(), cx.common.replayed().reusable.pop());
        let has_space = replayed.is_some() || cx.common.services.gauge.stage() == Stage::Calm;
        has_space.then_some(async move {
            let _permit = if is_serving { env.descriptors.reserve(2).await.ok() } else { None };
            let seen = env.common.failures.count();
            let mut started = file::start(&env.disk, &env.config, (env.store, env.store_incarnation), replayed).await;
            if is_serving {
                env.flushes.wait().await;
            }
            if let (Ok(_), Some((_, source))) = (&started, env.common.failures.since(seen)) {
                started = Err(source);
            }
            if let Ok(ring) = started {
                started = roster::enlist(&env.disk, &env.edits, ring).await;
            }
            JournalCompletion::Started(started)
        })
    }

    /// Starts what is due, and returns when to call again.
    pub(crate) fn maintain<D: Disk>(
        &mut self,
        core: &Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        backlogs @ Backlogs { oldest, .. }: Backlogs,
        last_commit_ns: u64,
    ) -> u64 {
        let (cx, now_ns) = (&core.cx, core.cx.now().boot_ns);
        if self.maintenance.is_running || self.maintenance.is_closed {
            return u64::MAX;
        }
        let may_retry = last_commit_ns >= self.maintenance.retry_at_ns && !cx.is_closing();
        if self.ring.is_some() && self.grow(cx, mailbox, backlogs) {
            return u64::MAX;
        }
        let Some(&header) = self.header() else {
            if may_retry && let Some(task) = self.start(cx, true) {
                self.spawn(cx, mailbox, task);
            }
            return u64::MAX;
        };
        // Older frames are in the ring that this one replaced.
        let tail = oldest.unwrap_or(u64::MAX).min(self.completed).max(header.tail);
        if let Some(error) = &self.failure {
            if error.is_without_room() && may_retry && tail == self.head && oldest.is_none() {
                self.checkpoint(cx, mailbox, tail, false);
            }
            return u64::MAX;
        }
        let erase_ns = self.plan_erasure(cx, &header);
        let erase_below = self.maintenance.erasure.filter(|_| erase_ns <= now_ns).map(|(lsn, _)| lsn);
        // A failed flush may have dropped the last header.
        let failures = cx.common.failures.count();
        let is_doubtful = std::mem::replace(&mut self.maintenance.seen_failures, failures) != failures;
        let has_commits = self.maintenance.checkpointed_commit_ns != last_commit_ns;
        if is_doubtful
            || erase_below.is_some_and(|lsn| header.tail < lsn && lsn <= tail)
            || (has_commits && tail - header.tail >= header.capacity / CHECKPOINT_FRACTION)
            || (tail > header.tail && self.usage(header.tail) > 1.0)
        {
            self.maintenance.checkpointed_commit_ns = last_commit_ns;
            // The recorded ends are about to be overwritten. If they alone filled the ring, this would never stop.
            if has_commits || ((core.logs.slots() * ENTRY_BYTES) as u64) < header.capacity / 2 {
                self.note_all_durable(core);
            }
            self.checkpoint(cx, mailbox, tail, false);
            return u64::MAX;
        }
        if let Some(lsn) = erase_below.filter(|lsn| *lsn <= header.tail && !cx.is_closing()) {
            let stale = self.maintenance.filled.max(self.head)..lsn + header.capacity;
            if self.open.members.is_empty() || self.head + header.frame_bytes as u64 <= stale.start {
                self.fill(cx, mailbox, stale, FILL_PIECE_BYTES);
                return u64::MAX;
            }
        }
        if let Some(range) = self.fill_ahead(cx, &header) {
            self.fill(cx, mailbox, range, BUSY_FILL_BYTES);
            return u64::MAX;
        }
        if self.is_committing() || cx.is_closing() {
            return u64::MAX;
        }
        let idle_ns = self.maintain_idle(core, mailbox, &header, last_commit_ns);
        if erase_ns > now_ns { idle_ns.min(erase_ns) } else { idle_ns }
    }

    /// Records pending durable ends or fills the ring. Returns when to call again.
    fn maintain_idle<D: Disk>(
        &mut self,
        core: &Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        header: &JournalHeader,
        last_commit_ns: u64,
    ) -> u64 {
        let (cx, now_ns) = (&core.cx, core.cx.now().boot_ns);
        let ends_ns = if self.ends.queue.is_empty() {
            u64::MAX
        } else {
            self.ends.since_ns.saturating_add(cx.config.idle_mark_after.as_nanos() as u64)
        };
        let fill_ns = if self.unfilled(cx, header).is_empty() { u64::MAX } else { last_commit_ns + FILL_IDLE_NS };
        if ends_ns <= now_ns && self.reserve(core, mailbox, ENTRY_BYTES) {
            self.submit(core, mailbox);
        } else if fill_ns <= now_ns {
            self.fill(cx, mailbox, self.unfilled(cx, header), FILL_PIECE_BYTES);
        }
        [ends_ns, fill_ns].into_iter().filter(|due_ns| *due_ns > now_ns).min().unwrap_or(u64::MAX)
    }

    /// Returns when erasure is due. Frames are left for one erase step, in which a later lap may overwrite them for
    /// free.
    fn plan_erasure<D: Disk>(&mut self, cx: &Context<D>, header: &JournalHeader) -> u64 {
        let (Some(step), Maintenance { erasure, erased_for, filled, .. }) =
            (cx.config.erase_step(), &mut self.maintenance)
        else {
            return u64::MAX;
        };
        erasure.take_if(|(lsn, _)| self.head.max(*filled) >= *lsn + header.capacity);
        if erasure.is_none() && *erased_for != self.appended {
            *erasure = Some((self.head, cx.now().boot_ns + step.as_nanos() as u64));
            // The open frame is not below the head yet.
            if self.open.members.is_empty() {
                *erased_for = self.appended;
            }
        }
        erasure.map_or(u64::MAX, |(_, due_ns)| due_ns)
    }

    /// Marks the journal as empty unless a failed log still needs it. Returns whether that is done.
    pub(crate) fn close<D: Disk>(
        &mut self,
        core: &Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        backlogs: Backlogs,
    ) -> bool {
        let is_busy = self.maintenance.is_running || (self.ring.is_some() && self.grow(&core.cx, mailbox, backlogs));
        if !is_busy
            && !std::mem::replace(&mut self.maintenance.is_closed, true)
            && backlogs.oldest.is_none()
            && self.failure.is_none()
        {
            self.checkpoint(&core.cx, mailbox, self.head, true);
        }
        !self.maintenance.is_running
    }

    fn note_all_durable<D: Disk>(&mut self, core: &Core<D>) {
        let first = if self.ends.renewal.is_empty() { 0 } else { self.ends.renewal.start };
        self.ends.renewal = first..first + core.logs.slots();
        self.renew_ends(core);
    }

    /// Continues [`Journal::note_all_durable`] with some logs.
    pub(crate) fn renew_ends<D: Disk>(&mut self, Core { logs, cx, .. }: &Core<D>) {
        if self.ends.renewal.len() > RENEWED_PER_TURN {
            cx.woken().set();
        }
        for _ in 0..RENEWED_PER_TURN {
            let Some(slot) = self.ends.renewal.next() else { return };
            let number = logs.number_in(slot % logs.slots());
            let log = &logs[number];
            if log.backlog.resident_bytes() == 0
                && !log.segments.is_clean()
                && (log.segments.active().is_some() || log.segments.idle().is_some())
            {
                self.note_durable(number, cx.now().boot_ns);
            }
        }
    }

    pub(super) fn spawn<D: Disk>(
        &mut self,
        cx: &Context<D>,
        mailbox: &Mailbox<WriterCompletion>,
        task: impl Future<Output = JournalCompletion> + 'static,
    ) {
        self.maintenance.is_running = true;
        cx.spawn(mailbox, async move { WriterCompletion::Journal(task.await) });
    }

    /// One runs at a time, so the tail only advances.
    fn checkpoint<D: Disk>(&mut self, cx: &Context<D>, mailbox: &Mailbox<WriterCompletion>, tail: u64, closed: bool) {
        let (Some(ring), env) = (self.ring.clone(), cx.env()) else { return };
        let header = JournalHeader {
            tail,
            closed,
            filled: (self.maintenance.filled.max(self.head) - self.growth.base).min(ring.header.capacity),
            ..ring.header
        };
        self.spawn(cx, mailbox, async move {
            // Durable before the freed space is reused, or replay would start at an overwritten frame.
            let result =
                env.write_durably(&ring.file, file::header_buffer(&env.disk, &header).await, Position(0)).await;
            if closed && result.is_ok() {
                roster::unlist(&env.edits, &ring.name()).await;
            }
            JournalCompletion::Checkpointed(result.map(|()| header))
        });
    }

    /// The part of the ring to zero next. A frame in written blocks needs no metadata update.
    fn unfilled<D: Disk>(&self, cx: &Context<D>, header: &JournalHeader) -> std::ops::Range<u64> {
        let ahead = if self.appended == 0 || self.maintenance.fill_failed {
            0
        } else {
            self.head.next_multiple_of(FILL_PIECE_BYTES)
                + FILL_AHEAD_SEGMENTS * cx.config.segment_bytes.next_multiple_of(BLOCK as u64)
        };
        self.maintenance.filled.max(self.head)..(self.growth.base + header.capacity).min(ahead)
    }

    /// The part of the ring to zero between small commits, which may never leave the shard idle.
    fn fill_ahead<D: Disk>(&mut self, cx: &Context<D>, header: &JournalHeader) -> Option<std::ops::Range<u64>> {
        // Erasure relies on everything below `filled` being zero, and this skips what frames may need meanwhile.
        if !std::mem::take(&mut self.maintenance.wants_fill) || cx.is_closing() || cx.config.erase_step().is_some() {
            return None;
        }
        let (frame, unfilled) = (header.frame_bytes as u64, self.unfilled(cx, header));
        let from = unfilled.start.max(self.head + 2 * frame);
        (from < unfilled.end.min(self.head + 3 * frame)).then_some(from..unfilled.end)
    }

    /// Zeroes the first piece of a range of future LSNs.
    fn fill<D: Disk>(
        &mut self,
        cx: &Context<D>,
        mailbox: &Mailbox<WriterCompletion>,
        range: std::ops::Range<u64>,
        bytes: u64,
    ) {
        let (Some(JournalFile { file, header }), env) = (self.ring.clone(), cx.env()) else { return };
        let lap_end = (range.start + 1).next_multiple_of(header.capacity);
        let (from, to) = (range.start, range.end.min(range.start + bytes).min(lap_end));
        (self.maintenance.filled, self.maintenance.is_filling) = (from, true);
        self.open.buffer.take_if(|_| self.open.members.is_empty());
        // The last frame of a lap extends past the ring.
        let overflow = if to == lap_end && cx.config.erase_step().is_some() { header.frame_bytes } else { 0 };
        let span = header.position(from)..header.position(from).plus((to - from) as usize + overflow);
        self.spawn(cx, mailbox, async move { JournalCompletion::Filled(zero(&env, &file, span).await.map(|()| to)) });
    }

    pub(crate) fn complete<D: Disk>(&mut self, core: &mut Core<D>, completion: JournalCompletion) {
        let result = match completion {
            JournalCompletion::Written(end, result) => return self.complete_write(end, result),
            JournalCompletion::Synced(end, result) => return self.complete_sync(end, &result),
            JournalCompletion::Started(result) => result.map(|ring| {
                let copies_on_write = core.cx.disk.capabilities().filesystem.copies_on_write == Some(true);
                self.maintenance.filled = if copies_on_write { u64::MAX } else { ring.header.filled };
                if core.cx.config.erase_step().is_some() {
                    // The file may hold frames of an earlier open.
                    (self.maintenance.filled, self.maintenance.erasure) = (0, Some((0, 0)));
                }
                self.ring = Some(ring);
                self.note_all_durable(core);
            }),
            JournalCompletion::Grown(result) => {
                self.note_all_durable(core); // Only the old ring has recorded the durable ends.
                result.map(|next| self.growth.next = next)
            }
            JournalCompletion::Checkpointed(result) => {
                result.inspect_err(|error| self.fail(error.clone())).map(|header| {
                    self.ring.iter_mut().for_each(|ring| ring.header = header);
                    self.failure.take_if(|error| error.is_without_room() && header.tail == self.head);
                })
            }
            JournalCompletion::Filled(result) => {
                let Maintenance { filled, is_filling, erasure, fill_failed, .. } = &mut self.maintenance;
                (*filled, *is_filling, *fill_failed) =
                    (*result.as_ref().unwrap_or(filled), false, *fill_failed || result.is_err());
                if let (Err(_), Some((_, due_ns))) = (&result, erasure) {
                    *due_ns = core.cx.now().boot_ns + RETRY_NS;
                }
                result.map(drop)
            }
        };
        self.maintenance.is_running = false;
        self.check_fua(&core.cx);
        if self.ring.is_none() && result.as_ref().is_err_and(|error| error.errno == Errno::OPNOTSUPP) {
            // Without fallocate nothing reserves the space for write-back. The capability report says so.
            self.maintenance.is_closed = true;
        } else if let Err(error) = result {
            tracing::warn!(%error, "journal maintenance failed");
            self.maintenance.retry_at_ns = if self.ring.is_none() && error.errno == Errno::DQUOT {
                u64::MAX // A new journal would take whatever the quota frees.
            } else {
                core.cx.now().boot_ns + RETRY_NS
            };
            core.fail_on_flush_error(&error);
        }
    }
}

/// Flushed now, so that no commit pays for it later and no crash brings old frames back.
pub(super) async fn zero<D: Disk>(
    env: &std::rc::Rc<Env<D>>,
    file: &File,
    span: std::ops::Range<Position>,
) -> Result<(), DiskError> {
    let piece = BUSY_FILL_BYTES.min(env.disk.pool().largest() as u64 / 8).next_multiple_of(BLOCK as u64);
    for at in (span.start.0..span.end.0).step_by(piece as usize) {
        let length = (span.end.0 - at).min(piece) as usize;
        let mut buffer = transfer::take_buffer(&env.disk, length).await;
        buffer.fill(0);
        env.write_durably(file, buffer, Position(at)).await?;
        env.queue.counters.writes.note(Destination::Journal, length);
    }
    Ok(())
}
