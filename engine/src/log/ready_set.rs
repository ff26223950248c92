//! The members of a subscription whose logs have changed.

use crate::sync::Mutex;
use std::ops::DerefMut;
use std::sync::Arc;
use std::task::Waker;

#[derive(Debug, Default)]
struct State {
    indexes: Vec<usize>,
    task: Option<Waker>,
}

#[derive(Debug, Default)]
pub struct ReadySet(Mutex<State>);

impl ReadySet {
    fn lock(&self) -> impl DerefMut<Target = State> {
        self.0.lock()
    }

    /// Empties the set, and registers the task that the next change wakes.
    pub fn take(&self, task: Waker) -> Vec<usize> {
        let previous = std::mem::replace(&mut *self.lock(), State { indexes: Vec::new(), task: Some(task) });
        previous.indexes
    }
}

#[derive(Debug)]
pub struct Member {
    pub index: usize,
    pub set: Arc<ReadySet>,
}

impl Member {
    /// Adds itself to the set. Returns the subscriber's waker, but only to the first member that does so.
    pub fn mark_ready(&self) -> Option<Waker> {
        let mut state = self.set.lock();
        state.indexes.push(self.index);
        state.task.take()
    }
}
