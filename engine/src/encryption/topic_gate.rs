//! Keeps a topic's logs from being created while it is deleted. A new log would keep the old key alive.

use crate::id::Topic;
use crate::pending::{Answer, NoResponse, pair};
use antidote::{Mutex, MutexGuard};
use event_listener::Event;
use std::collections::HashMap;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    Open,
    Delete,
}

type Counts = HashMap<(Topic, Action), usize>;

#[derive(Debug, Default)]
pub(crate) struct TopicGate {
    running: Mutex<Counts>,
    finished: Event,
}

/// An open or a deletion counts as running until its guard is dropped.
pub(crate) struct TopicGuard {
    gate: Arc<TopicGate>,
    key: (Topic, Action),
}

impl TopicGate {
    /// Waits for the topic's running deletions, and then registers an open.
    pub(crate) async fn open(self: &Arc<Self>, topic: &Topic) -> TopicGuard {
        let mut running = self.wait_for(topic, Action::Delete).await;
        self.start(&mut running, topic, Action::Open)
    }

    /// Stops further opens, and waits for those in progress.
    pub(crate) async fn delete(self: &Arc<Self>, topic: &Topic) -> TopicGuard {
        let guard = self.start(&mut self.lock(), topic, Action::Delete);
        drop(self.wait_for(topic, Action::Open).await);
        guard
    }

    async fn wait_for(&self, topic: &Topic, action: Action) -> MutexGuard<'_, Counts> {
        loop {
            let finished = self.finished.listen();
            if let Some(running) = Some(self.lock()).filter(|running| !running.contains_key(&(topic.clone(), action))) {
                return running;
            }
            finished.await;
        }
    }

    fn start(self: &Arc<Self>, running: &mut Counts, topic: &Topic, action: Action) -> TopicGuard {
        let key = (topic.clone(), action);
        *running.entry(key.clone()).or_default() += 1;
        TopicGuard { gate: self.clone(), key }
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.running.lock()
    }
}

impl Drop for TopicGuard {
    fn drop(&mut self) {
        let mut running = self.gate.lock();
        if let Some(count @ 2..) = running.remove(&self.key) {
            running.insert(self.key.clone(), count - 1);
        }
        drop(running);
        self.gate.finished.notify(usize::MAX);
    }
}

impl TopicGuard {
    /// Keeps the guard alive until the response is sent, even if the caller stops waiting.
    pub(crate) fn until<T: NoResponse + Send + 'static>(self, reply: Answer<T>) -> Answer<T> {
        let (guarded, pending) = pair();
        pending.on_ready(move |response| {
            drop(self);
            reply.give(response);
        });
        guarded
    }
}
