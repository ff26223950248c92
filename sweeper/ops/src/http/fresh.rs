//! A short-lived response cache, so that many clients cause only one query of the store.

use antidote::{Mutex, MutexGuard};
use axum::body::Bytes;
use std::time::{Duration, Instant};

/// Caches the latest response of one route.
#[derive(Debug)]
pub(crate) struct ResponseCache {
    ttl: Duration,
    last: Mutex<Option<(Instant, Bytes)>>,
    refreshing: Mutex<()>,
}

impl ResponseCache {
    /// Creates an empty cache.
    pub(crate) fn new(ttl: Duration) -> ResponseCache {
        ResponseCache { ttl, last: Mutex::new(None), refreshing: Mutex::new(()) }
    }

    /// Returns the cached response, refreshing it if it has expired. During a refresh other callers get the stale
    /// response, so an unresponsive application blocks only one thread.
    pub(crate) fn read<E>(&self, refresh: impl FnOnce() -> Result<Bytes, E>) -> Result<Bytes, E> {
        self.read_with_age(refresh).map(|(response, _)| response)
    }

    /// Like [`ResponseCache::read`], with the time since the response was completed.
    pub(crate) fn read_with_age<E>(&self, refresh: impl FnOnce() -> Result<Bytes, E>) -> Result<(Bytes, Duration), E> {
        let last = self.last().clone();
        if let Some((at, response)) = &last
            && at.elapsed() < self.ttl
        {
            return Ok((response.clone(), at.elapsed()));
        }
        let _refreshing = match (self.refreshing.try_lock(), last) {
            (Err(_), Some((at, response))) => return Ok((response, at.elapsed())),
            (Err(_), None) => self.refreshing.lock(),
            (Ok(guard), _) => guard,
        };
        let response = refresh()?;
        *self.last() = Some((Instant::now(), response.clone()));
        Ok((response, Duration::ZERO))
    }

    /// Discards the cached response after a change to the store.
    pub(crate) fn invalidate(&self) {
        *self.last() = None;
    }

    fn last(&self) -> MutexGuard<'_, Option<(Instant, Bytes)>> {
        self.last.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;
    use std::sync::mpsc::channel;

    #[test]
    fn other_callers_get_the_stale_response_during_a_slow_refresh() {
        let cache = ResponseCache::new(Duration::ZERO);
        let read = |text: &'static str| {
            cache.read(|| Ok::<_, Infallible>(Bytes::from_static(text.as_bytes()))).expect("a response")
        };
        assert_eq!(read("first"), "first");
        std::thread::scope(|scope| {
            let ((started, has_started), (resume, resumed)) = (channel(), channel::<()>());
            let cache = &cache;
            scope.spawn(move || {
                cache.read(|| {
                    started.send(()).expect("sent");
                    resumed.recv().expect("resumed");
                    Ok::<_, Infallible>(Bytes::from_static(b"late"))
                })
            });
            has_started.recv().expect("the refresh started");
            assert_eq!(read("second"), "first");
            resume.send(()).expect("sent");
        });
        assert_eq!(read("third"), "third");
    }

    #[test]
    fn a_response_is_cached_until_it_is_invalidated() {
        let cache = ResponseCache::new(Duration::from_secs(3_600));
        let read = |text: &'static str| {
            cache.read(|| Ok::<_, Infallible>(Bytes::from_static(text.as_bytes()))).expect("a response")
        };
        assert_eq!([read("first"), read("second")], ["first", "first"]);
        cache.invalidate();
        assert_eq!(read("third"), "third");
    }
}
