//! Orders calls on one topic name. A change goes on after its future is dropped, and a later call must not overtake it.

use super::Node;
use antidote::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use strandline::Topic;

/// The locked names, with the tasks that wait for each.
pub(super) type Names = Arc<Mutex<BTreeMap<Topic, Vec<Waker>>>>;

/// Unlocks its name when it is dropped.
#[derive(Debug)]
pub struct NameGuard {
    names: Names,
    topic: Topic,
}

impl Drop for NameGuard {
    fn drop(&mut self) {
        let waiting = self.names.lock().remove(&self.topic);
        waiting.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Node {
    /// Waits for the earlier holders of a name. Do not wait within [`Node::unblock`], where they may be queued.
    pub fn lock_name(&self, topic: &Topic) -> impl Future<Output = NameGuard> + use<> {
        let names = self.common.names.clone();
        let topic = topic.clone();
        std::future::poll_fn(move |context| {
            let mut locked = names.lock();
            if let Some(waiting) = locked.get_mut(&topic) {
                waiting.push(context.waker().clone());
                return Poll::Pending;
            }
            locked.insert(topic.clone(), Vec::new());
            Poll::Ready(NameGuard { names: names.clone(), topic: topic.clone() })
        })
    }
}
