//! Tracks whether this thread is in a blocking call. It then runs no executor or shard that a yield could delay.

use std::cell::Cell;

thread_local! {
    static IS_BLOCKING: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn is_blocking() -> bool {
    IS_BLOCKING.get()
}

/// Flags the thread as blocking until this guard is dropped.
pub(super) struct BlockingCall {
    is_nested: bool,
}

impl BlockingCall {
    #[inline]
    pub(super) fn enter() -> BlockingCall {
        BlockingCall { is_nested: IS_BLOCKING.replace(true) }
    }
}

impl Drop for BlockingCall {
    #[inline]
    fn drop(&mut self) {
        IS_BLOCKING.set(self.is_nested);
    }
}

#[cfg(test)]
mod tests {
    use super::is_blocking;
    use crate::pending::{Unfinished, block_on, pair};
    use futures_util::FutureExt;

    #[test]
    fn only_blocking_callers_are_marked() {
        let result = || Unfinished::new(pair::<u32>().1, |_| is_blocking());
        assert!(result().wait());
        assert!(block_on(async { result().wait() && result().await }));
        assert_eq!(result().now_or_never(), Some(false));
        assert_eq!(result().try_take(), Some(false));
    }
}
