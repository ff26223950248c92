//! Starts background flushes right behind the write of a commit.
//!
//! With a write cache, a commit counts only once the flushes that overlap it have ended. A sync that forces the file
//! system's log takes three round trips. If it starts with the commit, the two share most of them.

use event_listener::Event;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use strandline_disk::{Disk, transfer};

/// The time from the end of a commit until the write of the next has reached the drive.
const SLOT_DELAY_NS: u64 = 600_000;

#[derive(Debug, Default)]
pub(crate) struct FlushSlots {
    commits: AtomicUsize,
    commit_ended: Event,
    /// The slot that follows the latest commit.
    slot_ns: AtomicU64,
}

/// A commit that flushes the drive's cache, for as long as it is in flight.
pub(crate) struct Commit<'a, D: Disk> {
    slots: &'a FlushSlots,
    disk: &'a D,
}

impl FlushSlots {
    pub(crate) fn begin_commit<'a, D: Disk>(&'a self, disk: &'a D) -> Commit<'a, D> {
        self.commits.fetch_add(1, SeqCst);
        Commit { slots: self, disk }
    }

    /// Waits for the next slot. Without commits, any time is one.
    pub(crate) async fn wait(&self, disk: &impl Disk) {
        let until_slot = || Duration::from_nanos(self.slot_ns.load(SeqCst).saturating_sub(disk.now().boot_ns));
        let commit_ended = self.commit_ended.listen();
        if until_slot().is_zero() && self.commits.load(SeqCst) > 0 {
            commit_ended.await;
        }
        let delay = until_slot();
        if !delay.is_zero() {
            // A timer that fails only makes the flush miss its slot.
            let _ = transfer::sleep(disk, delay).await;
        }
    }
}

impl<D: Disk> Drop for Commit<'_, D> {
    fn drop(&mut self) {
        self.slots.slot_ns.store(self.disk.now().boot_ns + SLOT_DELAY_NS, SeqCst);
        self.slots.commits.fetch_sub(1, SeqCst);
        self.slots.commit_ended.notify(usize::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::future::join;
    use strandline_disk::sim::{SimWorld, drive};

    #[test]
    fn a_flush_starts_soon_after_one_commit_even_if_more_follow() {
        let disk = SimWorld::new(1).open();
        let slots = FlushSlots::default();
        assert!(slots.wait(&disk).now_or_never().is_some());

        let commit_time = Duration::from_millis(3);
        let commits = async {
            for _ in 0..3 {
                let _commit = slots.begin_commit(&disk);
                transfer::sleep(&disk, commit_time).await.expect("a sleep");
            }
        };
        let flush = async {
            let from_ns = disk.now().boot_ns;
            slots.wait(&disk).await;
            Duration::from_nanos(disk.now().boot_ns - from_ns)
        };
        let ((), waited) = drive(&disk, join(commits, flush));
        let slot = commit_time + Duration::from_nanos(SLOT_DELAY_NS);
        assert!((slot..2 * commit_time).contains(&waited), "{waited:?}");
    }
}
