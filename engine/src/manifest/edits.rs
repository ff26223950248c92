//! The lock-free queue through which any thread submits edits to the manifest.
//!
//! A submission pushes a group of edits and rings the doorbell. Every group gets exactly one response, which is
//! [`ManifestError::Gone`] if the manifest's shard exits first.

use crate::error::ManifestError;
use crate::format::manifest::Edit;
use crossbeam_queue::SegQueue;
use futures_channel::oneshot;
use std::collections::VecDeque;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, OnceLock};
use strandline_disk::{DiskError, Doorbell};

pub(super) type EditResult = Result<(), ManifestError>;

/// An atomic group of edits, and the channel for its result.
pub(super) struct Submitted {
    pub(super) edits: Vec<Edit>,
    pub(super) reply: oneshot::Sender<EditResult>,
}

struct EditQueue {
    queue: SegQueue<Submitted>,
    gone: AtomicBool,
    /// The write error after which all edits are rejected.
    failure: OnceLock<DiskError>,
    doorbell: Doorbell,
    /// Each [`PendingEdit`] holds a clone.
    pending: Arc<()>,
}

impl EditQueue {
    /// Drops all queued groups, which fails them with [`ManifestError::Gone`].
    fn abandon(&self) {
        while self.queue.pop().is_some() {}
    }
}

/// Submits edits from any thread. Clones share the queue.
#[derive(Clone)]
pub struct Edits(Arc<EditQueue>);

impl std::fmt::Debug for Edits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Edits({} waiting)", self.0.queue.len())
    }
}

impl Edits {
    /// Submits an atomic group of edits. It is queued at once, even if the future is never polled.
    pub fn submit(
        &self,
        edits: Vec<Edit>,
    ) -> impl Future<Output = Result<(), ManifestError>> + Send + Sync + Unpin + 'static + use<> {
        let (reply, receiver) = oneshot::channel();
        let pending = PendingEdit { receiver, _count: self.0.pending.clone() };
        if edits.is_empty() {
            // No commit would carry an empty group, and it is trivially durable.
            let _ = reply.send(Ok(()));
            return pending;
        }
        self.0.queue.push(Submitted { edits, reply });
        // Pairs with the fence in `Inbox::drop`, which sets `gone` and then drains the queue. Either that drain sees
        // this push, or the load below sees `gone`.
        fence(Ordering::SeqCst);
        if self.0.gone.load(Ordering::Relaxed) {
            self.0.abandon();
        }
        self.0.doorbell.ring();
        pending
    }

    /// Whether a task of any shard waits for an edit.
    #[must_use]
    pub fn has_pending(&self) -> bool {
        Arc::strong_count(&self.0.pending) > 1
    }

    /// The error with which edits are now rejected, if any. Earlier edits may still have become durable, so nothing
    /// that they refer to may change until the next open has read the manifest.
    #[must_use]
    pub fn refusal(&self) -> Option<ManifestError> {
        let failure = self.0.failure.get().map(|source| ManifestError::ReadOnly(source.clone()));
        failure.or_else(|| self.0.gone.load(Ordering::Relaxed).then_some(ManifestError::Gone))
    }
}

/// The pending result of a group. A dropped sender means that the manifest's shard has exited.
struct PendingEdit {
    receiver: oneshot::Receiver<EditResult>,
    _count: Arc<()>,
}

impl Future for PendingEdit {
    type Output = EditResult;

    fn poll(mut self: std::pin::Pin<&mut Self>, context: &mut std::task::Context<'_>) -> std::task::Poll<EditResult> {
        let polled = std::pin::Pin::new(&mut self.receiver).poll(context);
        polled.map(|result| result.unwrap_or(Err(ManifestError::Gone)))
    }
}

/// The manifest's end of the queue. Dropping it fails all queued and future groups.
pub(super) struct Inbox {
    shared: Arc<EditQueue>,
    /// Groups that were dequeued and wait for the next commit.
    taken: VecDeque<Submitted>,
}

impl Inbox {
    /// An empty inbox. `doorbell` wakes the thread that empties it.
    pub(super) fn new(doorbell: Doorbell) -> Inbox {
        let shared = EditQueue {
            queue: SegQueue::new(),
            gone: AtomicBool::new(false),
            failure: OnceLock::new(),
            doorbell,
            pending: Arc::default(),
        };
        Inbox { shared: Arc::new(shared), taken: VecDeque::new() }
    }

    pub(super) fn edits(&self) -> Edits {
        Edits(self.shared.clone())
    }

    /// Rejects all further edits. A caller that gets its response after this also sees the failure.
    pub(super) fn fail(&self, source: &DiskError) {
        let _ = self.shared.failure.set(source.clone());
    }

    /// The write error after which all edits are rejected, if any.
    pub(super) fn failure(&self) -> Option<&DiskError> {
        self.shared.failure.get()
    }

    /// Also counts groups that other threads have just submitted.
    pub(super) fn is_empty(&self) -> bool {
        self.taken.is_empty() && self.shared.queue.is_empty()
    }

    /// The waiting groups, in submission order.
    pub(super) fn waiting(&mut self) -> &mut VecDeque<Submitted> {
        while let Some(submitted) = self.shared.queue.pop() {
            self.taken.push_back(submitted);
        }
        &mut self.taken
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.shared.gone.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.shared.abandon();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Uid;
    use futures_util::FutureExt;
    use std::thread;

    fn group(number: u128) -> Vec<Edit> {
        vec![Edit::Gone { uid: Uid(number) }]
    }

    #[test]
    fn edits_from_each_thread_keep_their_order() {
        fn is_shared<T: Send + Sync + Clone + 'static>(_: &T) {}
        let mut inbox = Inbox::new(Doorbell::silent());
        let edits = inbox.edits();
        is_shared(&edits);
        let threads: Vec<_> = (0..4)
            .map(|producer| {
                let edits = edits.clone();
                thread::spawn(move || {
                    (0..100).map(|number| edits.submit(group(producer << 64 | number))).collect::<Vec<_>>()
                })
            })
            .collect();
        let mut taken = [0; 4];
        let mut completed = 0;
        while completed < 400 {
            for Submitted { edits, reply } in inbox.waiting().drain(..) {
                let [Edit::Gone { uid }] = edits[..] else { panic!("{edits:?}") };
                let (producer, number) = ((uid.0 >> 64) as usize, uid.0 as u64);
                assert_eq!(taken[producer], number);
                taken[producer] += 1;
                completed += 1;
                reply.send(Ok(())).expect("a waiting receiver");
            }
        }
        for producer in threads {
            let replies = producer.join().expect("a producer");
            assert!(replies.into_iter().all(|reply| reply.now_or_never() == Some(Ok(()))));
        }
        assert!(inbox.is_empty());
    }

    #[test]
    fn an_empty_group_succeeds_without_a_commit() {
        let inbox = Inbox::new(Doorbell::silent());
        assert_eq!(inbox.edits().submit(Vec::new()).now_or_never(), Some(Ok(())));
        assert!(inbox.is_empty());
    }

    #[test]
    fn edits_from_other_threads_count_as_waiting() {
        let inbox = Inbox::new(Doorbell::silent());
        let edits = inbox.edits();
        thread::spawn(move || drop(edits.submit(group(1)))).join().expect("a producer");
        assert!(!inbox.is_empty());
    }

    #[test]
    fn a_dropped_inbox_fails_queued_and_later_edits() {
        let mut inbox = Inbox::new(Doorbell::silent());
        let edits = inbox.edits();
        let taken = edits.submit(group(1));
        assert_eq!(inbox.waiting().len(), 1);
        let queued = edits.submit(group(2));
        drop(inbox);
        let later = edits.submit(group(3));
        for reply in [taken.now_or_never(), queued.now_or_never(), later.now_or_never()] {
            assert_eq!(reply, Some(Err(ManifestError::Gone)));
        }
    }

    /// A submission races with the shutdown. In either order, the caller must not wait forever.
    #[test]
    fn an_edit_that_races_with_shutdown_gets_a_response() {
        for _ in 0..2_000 {
            let inbox = Inbox::new(Doorbell::silent());
            let edits = inbox.edits();
            let producer = thread::spawn(move || edits.submit(group(1)));
            drop(inbox);
            assert_eq!(producer.join().expect("a producer").now_or_never(), Some(Err(ManifestError::Gone)));
        }
    }
}
