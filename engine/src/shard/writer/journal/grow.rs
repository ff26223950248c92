//! Replaces a journal that has become too small by a larger one, without a pause.
//!
//! LSNs continue in the new file after a jump. The old one stays until its frames are written back, and a crash before
//! that replays both.

use super::{Backlogs, Journal, JournalCompletion, WriterCompletion};
use crate::journal::file::{self, JournalFile};
use crate::journal::roster;
use crate::removal::space::pressure::Stage;
use crate::shard::context::{Context, Mailbox};
use strandline_disk::Disk;

/// A store is busy if it uses this fraction (1/n) of the ring within `WINDOW_NS`.
const BUSY_FRACTION: u64 = 4;
const WINDOW_NS: u64 = 10_000_000_000;

#[derive(Default)]
pub(crate) struct Growth {
    /// The head and the time when the current window began.
    window: (u64, u64),
    /// No attempt is made before this time.
    pub retry_at_ns: u64,
    /// The larger ring. It takes over once no frame is in flight.
    pub next: Option<JournalFile>,
    pub previous: Option<JournalFile>,
    /// The LSN at which the current ring began.
    pub base: u64,
}

impl Journal {
    /// Takes the next step, given the oldest frame that is needed. Returns whether other maintenance has to wait.
    pub(super) fn grow<D: Disk>(
        &mut self,
        cx: &Context<D>,
        mailbox: &Mailbox<WriterCompletion>,
        Backlogs { oldest, count }: Backlogs,
    ) -> bool {
        let (true, Some(&header)) = (self.switch_ring(), self.header()) else { return true };
        let (growth, now_ns, head) = (&mut self.growth, cx.now().boot_ns, self.head);
        if let Some(previous) = growth.previous.take_if(|_| oldest.is_none_or(|lsn| lsn >= growth.base)) {
            let (env, name) = (cx.env(), previous.name());
            self.spawn(cx, mailbox, async move {
                let _permit = env.descriptors.reserve(2).await;
                roster::retire(&env.disk, &env.edits, &name).await;
                JournalCompletion::Grown(Ok(None))
            });
            return true;
        }
        if now_ns >= growth.window.1 + WINDOW_NS {
            growth.window = (head, now_ns);
        }
        let wanted = file::busy_bytes(&cx.config, count, cx.has_volatile_cache());
        let is_due = head - growth.window.0 >= header.capacity / BUSY_FRACTION
            && 2 * header.file_bytes() <= wanted
            && now_ns >= growth.retry_at_ns
            && growth.previous.is_none()
            && self.failure.is_none()
            && cx.config.grows_journal()
            && !cx.is_closing()
            && cx.common.services.gauge.stage() == Stage::Calm;
        if is_due {
            growth.retry_at_ns = now_ns + WINDOW_NS;
            let env = cx.env();
            self.spawn(cx, mailbox, async move {
                let (_permit, seen) = (env.descriptors.reserve(2).await, env.common.failures.count());
                let created = file::successor(&env.disk, &env.config, header, (head, wanted)).await;
                // A failed flush may have dropped its header.
                JournalCompletion::Grown(match env.confirm_flushes_since(seen).await.and(created) {
                    Ok(Some(ring)) => roster::enlist(&env.disk, &env.edits, ring).await.map(Some),
                    other => other,
                })
            });
        }
        is_due
    }

    /// Moves to the larger ring if it is ready. Returns false while frames in flight delay that.
    pub(super) fn switch_ring(&mut self) -> bool {
        if self.growth.next.is_none() {
            return true;
        }
        if self.is_committing() {
            return false;
        }
        // After a failure the file stays empty, and the next open reuses or removes it.
        if let Some(next) = self.growth.next.take().filter(|_| self.failure.is_none()) {
            let base = next.header.tail;
            assert!(base > self.head, "LSNs only grow");
            (self.head, self.completed, self.written, self.growth.base) = (base, base, base, base);
            (self.open.buffer, self.growth.retry_at_ns, self.growth.window.0) = (None, 0, base);
            self.maintenance.note_new_ring(base);
            self.uses_fua = false;
            self.growth.previous = self.ring.replace(next);
        }
        true
    }
}
