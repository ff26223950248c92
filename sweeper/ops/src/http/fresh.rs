//! A short-lived response cache, so that many clients cause only one query of the store.

use axum::body::Bytes;
use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, Instant};

/// Caches the latest response of one route.
#[derive(Debug)]
pub(crate) struct Fresh {
    good_for: Duration,
    last: Mutex<Option<(Instant, Bytes)>>,
    asking: Mutex<()>,
}

impl Fresh {
    /// Creates an empty cache.
    pub(crate) fn new(good_for: Duration) -> Fresh {
        Fresh { good_for, last: Mutex::new(None), asking: Mutex::new(()) }
    }

    /// Returns the cached response, refreshing it if it has expired. During a refresh other callers get the stale
    /// response, so an unresponsive application blocks only one thread.
    pub(crate) fn read<E>(&self, ask: impl FnOnce() -> Result<Bytes, E>) -> Result<Bytes, E> {
        let last = self.last().clone();
        if let Some((at, answer)) = &last
            && at.elapsed() < self.good_for
        {
            return Ok(answer.clone());
        }
        let _asking = match (self.asking.try_lock(), last) {
            (Err(TryLockError::WouldBlock), Some((_, answer))) => return Ok(answer),
            (Err(TryLockError::WouldBlock), None) => self.asking.lock().unwrap_or_else(PoisonError::into_inner),
            (Ok(guard), _) => guard,
            (Err(TryLockError::Poisoned(poisoned)), _) => poisoned.into_inner(),
        };
        let answer = ask()?;
        *self.last() = Some((Instant::now(), answer.clone()));
        Ok(answer)
    }

    /// Discards the cached response after a change to the store.
    pub(crate) fn forget(&self) {
        *self.last() = None;
    }

    fn last(&self) -> MutexGuard<'_, Option<(Instant, Bytes)>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;
    use std::sync::mpsc::channel;

    #[test]
    fn a_question_that_is_not_answered_holds_up_nobody_who_can_have_the_last_answer() {
        let fresh = Fresh::new(Duration::ZERO);
        let read = |text: &'static str| {
            fresh.read(|| Ok::<_, Infallible>(Bytes::from_static(text.as_bytes()))).expect("an answer")
        };
        assert_eq!(read("first"), "first");
        std::thread::scope(|scope| {
            let ((asked, hears), (answer, waits)) = (channel(), channel::<()>());
            let fresh = &fresh;
            scope.spawn(move || {
                fresh.read(|| {
                    asked.send(()).expect("heard");
                    waits.recv().expect("told");
                    Ok::<_, Infallible>(Bytes::from_static(b"late"))
                })
            });
            hears.recv().expect("it asks");
            assert_eq!(read("second"), "first");
            answer.send(()).expect("heard");
        });
        assert_eq!(read("third"), "third");
    }

    #[test]
    fn a_good_answer_is_given_again_until_something_changes() {
        let fresh = Fresh::new(Duration::from_secs(3_600));
        let read = |text: &'static str| {
            fresh.read(|| Ok::<_, Infallible>(Bytes::from_static(text.as_bytes()))).expect("an answer")
        };
        assert_eq!([read("first"), read("second")], ["first", "first"]);
        fresh.forget();
        assert_eq!(read("third"), "third");
    }
}
