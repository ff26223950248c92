//! Keeps bulk producers from outrunning a consumer that has just fallen behind. Its reads from the disk cost more than
//! those at the tail, so with an equal share of a saturated machine it would never catch up.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// Smaller Produce requests never wait.
const BULK_BYTES: usize = 256 << 10;
/// The longest that a bulk request waits.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// A shorter read, such as one from memory, gets no time for sending. This is the timer's resolution.
const READ_TIME_MIN: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
struct State {
    /// The prioritized reads in progress.
    reads: usize,
    /// Bulk producers also wait until then, which allows as much time for sending a response as its read took.
    sending_until: Option<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct Fairness(watch::Sender<State>);

pub(crate) struct Priority<'a> {
    state: &'a watch::Sender<State>,
    started: Instant,
}

impl Fairness {
    /// Bulk producers wait while this is held.
    pub(crate) fn prioritize(&self) -> Priority<'_> {
        self.0.send_modify(|state| state.reads += 1);
        Priority { state: &self.0, started: Instant::now() }
    }

    /// Waits until a request of this size may be stored.
    pub(crate) async fn admit(&self, bytes: usize) {
        let wait = async {
            let until = self.0.subscribe().wait_for(|state| state.reads == 0).await.ok()?.sending_until?;
            if until > Instant::now() {
                sleep_until(until).await;
            }
            Some(())
        };
        if bytes >= BULK_BYTES {
            let _ = timeout(WAIT_MAX, wait).await;
        }
    }
}

impl Drop for Priority<'_> {
    fn drop(&mut self) {
        let read_time = self.started.elapsed().min(WAIT_MAX);
        self.state.send_modify(|state| {
            state.reads -= 1;
            state.sending_until =
                state.sending_until.max((read_time >= READ_TIME_MIN).then(|| Instant::now() + read_time));
        });
    }
}

#[test]
fn only_bulk_requests_wait_and_not_for_ever() {
    use futures_util::FutureExt;
    crate::runtime::LocalRuntime::new().expect("a runtime").block_on(async {
        let fairness = Fairness::default();
        let admitted = || [1_000, BULK_BYTES].map(|bytes| fairness.admit(bytes).now_or_never().is_some());
        let priority = fairness.prioritize();
        assert_eq!(admitted(), [true, false]);
        fairness.admit(BULK_BYTES).await;
        drop(priority);
        tokio::time::sleep(WAIT_MAX).await;
        assert_eq!(admitted(), [true, true]);
    });
}
