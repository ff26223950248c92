//! Among thousands of logs, a backlog is too small for a write and a sync of its own when its memory is needed. Such
//! backlogs move to the shard's spill file, a second ring in the journal's format, until they add up to a larger write.
//!
//! Logs are spilled in the order of their numbers, so neighbours are read back together.

use super::{Key, WriteBack, job};
use crate::config::SPILL_BELOW_BYTES;
use crate::format::journal::{ENTRY_BYTES, Entry, FRAME_HEADER_BYTES, JournalHeader};
use crate::journal::file::{self, CHECKPOINT_FRACTION, JournalFile};
use crate::journal::roster;
use crate::log::Log;
use crate::log::backlog::Image;
use crate::removal::space::pressure::Stage;
use crate::scheduler::write_back::Ticket;
use crate::shard::context::{Context, Mailbox};
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber};
use crate::shard::writer::WriterCompletion;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use strandline_disk::{BLOCK, Disk, DiskError};

/// A log with this much in the spill file is written back instead.
const EXTENTS_MAX: usize = 32;
const SPILLED_BYTES_MAX: usize = 8 * SPILL_BELOW_BYTES;
/// The size of a frame while write-back keeps up, so that it delays a commit little.
const PACED_FRAME_BYTES: usize = 256 << 10;
/// The logs that are examined for one frame.
const SCANNED_MAX: usize = 4_096;
const RETRY_NS: u64 = 10_000_000_000;

/// A log's part of a frame.
pub(crate) struct Member {
    number: LogNumber,
    pub entry: Entry,
    pub image: Image,
}

pub(crate) enum SpillDone {
    Created(Result<JournalFile, DiskError>),
    /// With the header as it is on disk now, and the frame's length.
    Written(Vec<Member>, Result<(JournalHeader, usize), DiskError>),
    Removed,
}

#[derive(Default)]
pub(crate) struct Spill {
    ring: Option<JournalFile>,
    /// Only smaller backlogs are spilled.
    pub below_bytes: usize,
    /// The LSN of the next frame.
    head: u64,
    /// The logs with spilled batches, by their oldest frame, and the time when that was written.
    pub logs: BTreeMap<Key, u64>,
    /// The same for failed logs. They only keep the tail from advancing, and are kept apart so that no turn has to pass
    /// over them.
    pub failed_logs: BTreeSet<Key>,
    /// The log to examine next.
    cursor: usize,
    is_running: bool,
    /// The logs of the frame in flight, and its ticket.
    writing: BTreeSet<LogNumber>,
    ticket: Option<Rc<Ticket>>,
    /// After a failed write the file takes no more frames, since replay would stop there.
    has_failed: bool,
    retry_at_ns: u64,
}

impl Spill {
    pub(crate) fn is_running(&self) -> bool {
        self.is_running
    }

    pub(crate) fn has_file(&self) -> bool {
        self.ring.is_some()
    }

    pub(crate) fn is_writing(&self, number: LogNumber) -> bool {
        self.writing.contains(&number)
    }

    pub(crate) fn hurry(&self) {
        self.ticket.iter().for_each(|ticket| ticket.hurry());
    }

    /// How full the ring would be with its tail at `lsn`.
    pub(crate) fn usage(&self, lsn: u64) -> f64 {
        self.ring.as_ref().map_or(0.0, |ring| (self.head - lsn) as f64 / ring.header.capacity as f64)
    }

    /// Whether the file is to be drained and removed.
    pub(crate) fn is_unwanted<D: Disk>(&self, cx: &Context<D>) -> bool {
        self.has_failed || cx.is_closing() || cx.common.services.gauge.stage() != Stage::Calm
    }

    /// Forgets a log's spilled batches, before they leave its backlog.
    pub(crate) fn forget(&mut self, log: &Log<Admitted>, number: LogNumber) {
        if let Some(key) = log.backlog.spilled().map(|spilled| (spilled.start().lsn, number)) {
            self.logs.remove(&key);
            self.failed_logs.remove(&key);
        }
    }

    /// Stops scheduling the spilled batches of a failed log. They stay in the file.
    pub(crate) fn set_aside(&mut self, log: &Log<Admitted>, number: LogNumber) {
        self.forget(log, number);
        self.failed_logs.extend(log.backlog.spilled().map(|spilled| (spilled.start().lsn, number)));
    }

    /// Whether no log has batches in the file.
    pub(crate) fn is_empty(&self) -> bool {
        self.logs.is_empty() && self.failed_logs.is_empty()
    }

    /// Removes the file if nothing needs it.
    pub(crate) fn retire<D: Disk>(&mut self, cx: &Context<D>, mailbox: &Mailbox<WriterCompletion>) {
        let is_unused = self.is_empty() && !self.is_running;
        if let Some(ring) = self.ring.take_if(|_| is_unused) {
            let (env, name) = (cx.env(), ring.name());
            (self.head, self.has_failed) = (0, false);
            self.spawn(cx, mailbox, async move {
                let _permit = env.descriptors.reserve(2).await;
                roster::retire(&env.disk, &env.edits, &name).await;
                SpillDone::Removed
            });
        }
    }

    fn tail(&self) -> u64 {
        self.logs.keys().next().into_iter().chain(self.failed_logs.first()).min().map_or(self.head, |(lsn, _)| *lsn)
    }

    /// Whether the ring has space, and the log's backlog is small enough.
    fn accepts(&self, log: &Log<Admitted>) -> bool {
        let (bytes, extents) =
            (log.backlog.resident_bytes(), log.backlog.spilled().map_or(0, |spilled| spilled.extents.len()));
        let fits = |JournalFile { header, .. }: &JournalFile| {
            FRAME_HEADER_BYTES + bytes + ENTRY_BYTES <= header.frame_bytes
                && self.head + header.frame_bytes as u64 <= self.tail() + header.capacity
        };
        bytes < self.below_bytes
            && extents < EXTENTS_MAX
            && log.backlog.bytes() < SPILLED_BYTES_MAX
            && log.rolled.is_none()
            && !log.health.is_failed()
            && !log.meta.is_being_deleted
            && self.ring.as_ref().is_none_or(fits)
    }

    fn spawn<D: Disk>(
        &mut self,
        cx: &Context<D>,
        mailbox: &Mailbox<WriterCompletion>,
        task: impl Future<Output = SpillDone> + 'static,
    ) {
        self.is_running = true;
        cx.spawn(mailbox, async move { WriterCompletion::Spilled(task.await) });
    }
}

impl WriteBack {
    /// Whether a backlog that is due should wait for the spill instead of being written back.
    pub(super) fn prefers_spill<D: Disk>(
        &mut self,
        core: &Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        number: LogNumber,
    ) -> bool {
        let (is_awaited, cx, spill, logs) = (self.is_awaited(number), &core.cx, &mut self.spill, core.logs.len());
        if self.waiting.len() < cx.config.spill_from() || is_awaited || !spill.accepts(&core.logs[number]) {
            return false;
        }
        if spill.ring.is_none() && !spill.is_running && cx.now().boot_ns >= spill.retry_at_ns {
            let env = cx.env();
            spill.spawn(cx, mailbox, async move {
                let create = async {
                    let (_permit, seen) = (env.descriptors.reserve(2).await?, env.common.failures.count());
                    let ring =
                        file::create_spill(&env.disk, &env.config, (env.store, env.store_incarnation), logs).await?;
                    // A failed flush may have dropped its header.
                    let Err(error) = env.confirm_flushes_since(seen).await else {
                        return roster::enlist(&env.disk, &env.edits, ring).await;
                    };
                    file::remove(&env.disk, &ring.name()).await;
                    Err(error)
                };
                SpillDone::Created(create.await)
            });
        }
        spill.ring.is_some() || spill.is_running
    }

    /// Writes the next frame, unless one is in flight. Only entries below the `completed` LSN are durable.
    pub(super) fn start_spill<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        mailbox: &Mailbox<WriterCompletion>,
        completed: u64,
        is_behind: bool,
    ) {
        let Some(ring) = self.spill.ring.clone().filter(|_| !self.spill.is_running) else { return };
        let bytes_max =
            if is_behind { ring.header.frame_bytes } else { ring.header.frame_bytes.min(PACED_FRAME_BYTES) };
        let (mut members, mut bytes, count) = (Vec::new(), FRAME_HEADER_BYTES, core.logs.slots());
        for _ in 0..count.min(SCANNED_MAX) {
            let number = core.logs.number_in(self.spill.cursor % count);
            let log = &mut core.logs[number];
            if log.backlog.lsn().is_some_and(|lsn| lsn < completed && self.waiting.contains_key(&(lsn, number)))
                && self.spill.accepts(log)
                && !log.has_direct_writes()
                && !self.is_awaited(number)
            {
                if bytes + log.backlog.resident_bytes() + ENTRY_BYTES > bytes_max {
                    break;
                }
                let image = log.backlog.resident_image(log.appends.flights().front().and_then(|flight| flight.entry));
                let (position, length, epoch) = (image.span.start, image.bytes(), log.meta.epoch());
                let entry = Entry { uid: image.uid, position, length, epoch, end: log.appends.durable_end() };
                bytes += length + ENTRY_BYTES;
                members.push(Member { number, entry, image });
            }
            self.spill.cursor = number.slot() + 1;
        }
        if members.is_empty() {
            return core.cx.woken().set(); // The next turn looks further.
        }
        let (spill, env, ticket) = (&mut self.spill, core.cx.env(), self.pacer.ticket(bytes.next_multiple_of(BLOCK)));
        let (lsn, tail, JournalHeader { tail: recorded, capacity, frame_bytes, .. }) =
            (spill.head, spill.tail(), ring.header);
        let advances =
            tail - recorded >= capacity / CHECKPOINT_FRACTION || lsn + frame_bytes as u64 > recorded + capacity;
        (spill.writing, spill.ticket) = (members.iter().map(|member| member.number).collect(), Some(ticket.clone()));
        spill.spawn(&core.cx, mailbox, async move {
            let result = job::spill(&env, ring, (advances.then_some(tail), lsn), &members, &ticket).await;
            SpillDone::Written(members, result)
        });
    }

    pub(crate) fn complete_spill<D: Disk>(&mut self, core: &mut Core<D>, done: SpillDone) {
        let spill = &mut self.spill;
        spill.hurry();
        (spill.is_running, spill.ticket, spill.writing) = Default::default();
        let result = match done {
            SpillDone::Created(result) => result.map(|ring| spill.ring = Some(ring)),
            SpillDone::Written(members, result) => {
                spill.has_failed = result.is_err();
                result.map(|(header, length)| self.release_spilled(core, &members, header, length))
            }
            SpillDone::Removed => Ok(()),
        };
        if let Err(error) = result {
            tracing::warn!(%error, "cannot spill; small backlogs go straight to their segments");
            self.spill.retry_at_ns = core.cx.now().boot_ns + RETRY_NS;
            core.fail_on_flush_error(&error);
        }
    }

    /// Frees the memory and the journal frames of what is durable in the spill file.
    fn release_spilled<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        members: &[Member],
        header: JournalHeader,
        length: usize,
    ) {
        let (ring, lsn, now_ns) =
            (self.spill.ring.as_mut().expect("a frame has a file"), self.spill.head, core.cx.now().boot_ns);
        (ring.header, self.spill.head) = (header, lsn + length as u64);
        let mut at = header.position(lsn).plus(FRAME_HEADER_BYTES);
        for &Member { number, entry, ref image } in members {
            let Log { backlog, is_cached, .. } = &mut core.logs[number];
            let before = (backlog.lsn().expect("a backlog outlives its spill"), backlog.memory());
            if backlog.spilled().is_none() {
                self.spill.logs.insert((lsn, number), now_ns);
            }
            backlog.spill(image, entry.end, (&ring.file, lsn, at), |page| {
                self.pages.retire(number, is_cached.get(), page)
            });
            self.memory -= before.1 - backlog.memory();
            self.waiting.remove(&(before.0, number));
            self.waiting.extend(backlog.lsn().map(|lsn| ((lsn, number), now_ns)));
            at = at.plus(entry.length);
        }
    }
}
