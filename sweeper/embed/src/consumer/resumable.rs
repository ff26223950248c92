//! Lets a cancelled call continue where it stopped, so that a caller who only polls makes progress.

use futures_util::future::BoxFuture;

/// A step that outlives the cancellation of its caller.
pub(super) struct Resumable<Key, T>(Option<(Key, BoxFuture<'static, T>)>);

impl<Key, T> Default for Resumable<Key, T> {
    fn default() -> Self {
        Resumable(None)
    }
}

impl<Key: PartialEq, T> Resumable<Key, T> {
    /// Finishes the step that was started for the same `key`, or else `step`.
    pub(crate) async fn run(&mut self, key: Key, step: impl Future<Output = T> + Send + 'static) -> T {
        self.0.take_if(|(started_for, _)| *started_for != key);
        let (_, running) = self.0.get_or_insert_with(|| (key, Box::pin(step)));
        let result = running.await;
        self.0 = None;
        result
    }
}
