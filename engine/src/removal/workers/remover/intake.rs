//! The first stage: routes released files to the other stages, and runs the pipeline's timers.

use super::{Job, NAME_BYTES, Remover};
use crate::layout;
use crate::removal::reclaim::pending::Outgoing;
use crate::removal::reclaim::release::FileRelease;
use crate::removal::space::reserve::Reserve;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;
use strandline_disk::{Disk, transfer};

/// How many files are routed between two checks of the timers.
const ROUTED_AT_ONCE: usize = 256;

/// The sleeps in flight, keyed by their deadline. They cannot be cancelled, so they are reused.
type Sleeps<'a> = BTreeMap<u64, LocalBoxFuture<'a, ()>>;

impl<D: Disk> Remover<D> {
    pub(super) async fn run_intake(&self) {
        let mut erase_ns = self.settings.erase_step.map(|_| 0);
        let mut reserve = Reserve::new(self.settings.reserve_bytes);
        let mut sleeps = Sleeps::new();
        while !self.is_closed() {
            if let Err(error) = self.monitor.maintain(&mut reserve).await {
                self.escalate(&error);
            }
            if erase_ns.is_some_and(|due_ns| due_ns <= self.now_ns()) {
                erase_ns = self.settings.erase_step.map(|step| self.now_ns() + step.as_nanos() as u64);
                self.erase_timer.nudge();
            }
            self.queue_due();
            for file in self.services.inbox.take_up_to(ROUTED_AT_ONCE) {
                self.route(file);
            }
            self.wait(&mut sleeps, erase_ns, self.monitor.due_ns()).await;
        }
        self.erase_timer.close();
        self.to_recycle.close();
        self.to_unlink.close();
    }

    /// Queues the retries that are due and the spare files that have expired.
    fn queue_due(&self) {
        let now_ns = self.now_ns();
        for (_, job) in self.to_retry.borrow_mut().extract_if(.., |(due_ns, _)| *due_ns <= now_ns) {
            self.to_unlink.put([job]);
        }
        self.services.spares.expire(now_ns);
        if self.services.spares.count_to_remove() > 0 {
            self.to_unlink.nudge();
        }
    }

    fn route(&self, file: Outgoing) {
        let measured = if file.orphan.is_none() { self.allocated_bytes(&file.release) } else { None };
        let bytes = measured.unwrap_or(NAME_BYTES);
        let tracked = self.services.progress.track(bytes, bytes.max(NAME_BYTES), self.now_ns());
        let is_wanted = file
            .release
            .blocks
            .is_some_and(|blocks| blocks.are_recyclable() && self.services.spares.wants(blocks.size));
        let stage = if is_wanted { &self.to_recycle } else { &self.to_unlink };
        stage.put([Job { file, tracked, failures: 0, since_ns: self.now_ns() }]);
    }

    /// What removing the file frees. Its length can be far more, since a sealed file has its footer at the very end.
    fn allocated_bytes(&self, FileRelease { record, .. }: &FileRelease) -> Option<u64> {
        let path = layout::directory_name(&record.segment).of(&layout::data_file_name(record.generation));
        Some(self.disk.stat(&self.disk.root(), &path).ok()?.allocated_bytes)
    }

    /// Waits for a file, a nudge or a timer.
    async fn wait<'a>(&'a self, sleeps: &mut Sleeps<'a>, erase_ns: Option<u64>, sample_ns: Option<u64>) {
        let near_ns = self.to_retry.borrow().iter().map(|(due_ns, _)| *due_ns).chain(sample_ns).min();
        if let Some(due_ns) = near_ns.filter(|due_ns| sleeps.keys().all(|end_ns| due_ns < end_ns)) {
            let pause = Duration::from_nanos(due_ns.saturating_sub(self.now_ns()));
            if pause.is_zero() {
                return;
            }
            sleeps.insert(due_ns, transfer::sleep(&self.disk, pause).map(drop).boxed_local());
        }
        // The thread's own loop keeps the distant timers.
        let distant_ns = self.services.spares.next_expiry_ns().into_iter().chain(erase_ns).min();
        *self.services.wake_ns() = distant_ns;
        std::future::poll_fn(|context| {
            let has_slept = sleeps.extract_if(.., |_, sleep| sleep.poll_unpin(context).is_ready()).count() > 0;
            let is_due = has_slept || distant_ns.is_some_and(|due_ns| due_ns <= self.now_ns());
            if is_due { Poll::Ready(()) } else { self.services.inbox.poll_ready(context) }
        })
        .await;
        *self.services.wake_ns() = None;
    }
}
