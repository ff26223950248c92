//! One-shot results that can be awaited, blocked on, polled or passed to a callback.
//!
//! Exactly one value is delivered: dropping the sender delivers [`NoResponse::no_response`].

use crate::outlined;
use crate::sync::{self, ArrayQueue, AtomicWaker, Mutex, Thread};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

mod blocking;
#[cfg(all(test, loom))]
mod loom_models;
mod poller;
mod pool;
mod starter;
mod wait_queues;

pub use pool::Pool;
use pool::THREAD_NAME;
pub use starter::spawn_when_possible;

use blocking::BlockingCall;
pub(crate) use blocking::is_blocking;
pub(crate) use poller::Poller;
pub(crate) use starter::Starter;
pub(crate) use wait_queues::WaitQueues;

/// The fallback result for an [`Answer`] dropped without a value.
pub trait NoResponse {
    /// The value to deliver, typically an error saying that the shard exited.
    fn no_response() -> Self;
}

struct Channel<T> {
    value: ArrayQueue<T>,
    waker: AtomicWaker,
}

impl<T> Channel<T> {
    fn new() -> sync::Arc<Channel<T>> {
        sync::Arc::new(Channel { value: ArrayQueue::new(1), waker: AtomicWaker::new() })
    }
}

/// Results that are stored and published together, each in a numbered slot.
pub(crate) trait Slots<T>: Send + Sync {
    fn get(&self, slot: u8) -> Option<T>;

    /// Wakes `waker` when the slot is filled, unless it is already.
    fn register(&self, slot: u8, waker: &Waker);

    /// Blocks until the slot is filled.
    fn wait(&self, slot: u8) -> T;
}

/// Where a result arrives.
enum Source<T> {
    Channel(sync::Arc<Channel<T>>),
    Slot(Arc<dyn Slots<T>>, u8),
    Taken,
}

impl<T> Clone for Source<T> {
    fn clone(&self) -> Self {
        match self {
            Source::Channel(channel) => Source::Channel(channel.clone()),
            Source::Slot(slots, slot) => Source::Slot(slots.clone(), *slot),
            Source::Taken => Source::Taken,
        }
    }
}

impl<T> Source<T> {
    /// Registers `waker` for the result. The caller must then check whether it has already arrived.
    fn register(&self, waker: &Waker) {
        match self {
            Source::Channel(channel) => channel.waker.register(waker),
            Source::Slot(slots, slot) => slots.register(*slot, waker),
            Source::Taken => {}
        }
    }
}

/// Runs a future of this crate on the calling thread, for programs without an async runtime.
pub fn block_on<F: Future>(future: F) -> F::Output {
    block_until(future, None).expect("there is no deadline")
}

/// Like [`block_on`], or `None` once `deadline` has passed.
pub fn block_until<F: Future>(future: F, deadline: Option<Instant>) -> Option<F::Output> {
    let mut future = std::pin::pin!(future);
    let mut output = None;
    poll_until(&mut |context| future.as_mut().poll(context).map(|ready| output = Some(ready)), deadline);
    output
}

fn poll_until(poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>, deadline: Option<Instant>) {
    struct Thread(std::thread::Thread);
    impl Wake for Thread {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.unpark();
        }
    }
    let _call = BlockingCall::enter();
    if poll(&mut Context::from_waker(Waker::noop())).is_ready() {
        return;
    }
    let waker = Waker::from(Arc::new(Thread(std::thread::current())));
    while poll(&mut Context::from_waker(&waker)).is_pending() {
        match deadline.map(|deadline| deadline.checked_duration_since(Instant::now())) {
            Some(Some(left)) => std::thread::park_timeout(left),
            Some(None) => return,
            None => std::thread::park(),
        }
    }
}

/// Starts a blocking call on a thread of its own, and resolves to its result on any async runtime. The call runs to its
/// end even if the future is dropped. At the process's limit on threads, the call waits until one can be started. This
/// function then blocks only if no store is open.
///
/// # Panics
/// If the call panics.
pub fn unblock<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> + Send + 'static {
    let (sender, receiver) = futures_channel::oneshot::channel();
    spawn_when_possible(THREAD_NAME, Box::new(move || drop(sender.send(call()))));
    async { receiver.await.expect("the call panicked") }
}

/// Like [`unblock`], but returns the call if no thread can be started.
pub fn try_unblock<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    call: F,
) -> Result<impl Future<Output = T> + Send + 'static, F> {
    let (sender, receiver) = futures_channel::oneshot::channel();
    outlined::try_spawn(THREAD_NAME, call, move |call| drop(sender.send(call())))?;
    Ok(async { receiver.await.expect("the call panicked") })
}

/// Creates a one-shot channel.
pub fn pair<T: NoResponse>() -> (Answer<T>, Pending<T>) {
    let channel = Channel::new();
    (Answer { channel: Some(channel.clone()) }, Pending(Source::Channel(channel)))
}

/// The sending half of a one-shot channel.
pub struct Answer<T: NoResponse> {
    channel: Option<sync::Arc<Channel<T>>>,
}

impl<T: NoResponse> Answer<T> {
    /// Sends the value and wakes the receiver.
    pub fn give(self, value: T) {
        if let Some(waker) = self.leave(value) {
            waker.wake();
        }
    }

    /// Sends the value and returns the receiver's waker for the caller to wake.
    #[must_use = "the receiver waits until this is woken"]
    pub fn leave(mut self, value: T) -> Option<Waker> {
        self.fill(value)
    }

    /// Whether the receiver has been dropped.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.channel.as_ref().is_some_and(|channel| sync::Arc::strong_count(channel) == 1)
    }

    #[inline(never)] // Or the drop code of every type that holds an answer gets a copy.
    fn fill(&mut self, value: T) -> Option<Waker> {
        let channel = self.channel.take()?;
        // The push cannot fail, because only the sender fills the channel, and only once.
        let _ = channel.value.push(value);
        channel.waker.take()
    }
}

impl<T: NoResponse> Drop for Answer<T> {
    fn drop(&mut self) {
        if self.channel.is_some()
            && let Some(waker) = self.fill(T::no_response())
        {
            waker.wake();
        }
    }
}

/// A future result. Await it, or use [`wait`](Pending::wait), [`try_take`](Pending::try_take) or
/// [`on_ready`](Pending::on_ready). Dropping it does not cancel the operation.
#[must_use = "dropping this discards the result but does not cancel the request"]
pub struct Pending<T>(Source<T>);

impl<T> Pending<T> {
    #[inline]
    pub(crate) fn in_slot(slots: Arc<dyn Slots<T>>, slot: u8) -> Pending<T> {
        Pending(Source::Slot(slots, slot))
    }

    /// A second handle on a submitted append, for [`Pending::try_take`] only. `None` if it was rejected at once.
    #[must_use]
    pub fn duplicate(&self) -> Option<Pending<T>> {
        matches!(self.0, Source::Slot(..)).then(|| Pending(self.0.clone()))
    }

    /// Takes the result if it is ready. Always returns `None` once it has been taken.
    pub fn try_take(&mut self) -> Option<T> {
        let value = match &self.0 {
            Source::Channel(channel) => channel.value.pop(),
            Source::Slot(slots, slot) => slots.get(*slot),
            Source::Taken => None,
        }?;
        self.0 = Source::Taken;
        Some(value)
    }

    /// Blocks until the result is ready. Do not call this on an async executor thread.
    pub fn wait(mut self) -> T {
        if let Source::Slot(slots, slot) = &self.0 {
            return slots.wait(*slot);
        }
        if let Some(value) = self.try_take() {
            return value;
        }
        PARKER.with(|waker| {
            loop {
                self.0.register(waker);
                if let Some(value) = self.try_take() {
                    return value;
                }
                sync::park();
            }
        })
    }

    /// Calls `f` with the result, immediately if ready and otherwise on the shard thread. `f` must not block. A panic
    /// on the shard thread is caught and logged.
    pub fn on_ready(mut self, f: impl FnOnce(T) + Send + 'static)
    where
        T: Send + 'static,
    {
        if let Some(value) = self.try_take() {
            return f(value);
        }
        let source = self.0.clone();
        let callback = Arc::new(Callback { pending: Mutex::new(Some((self, Box::new(f)))) });
        source.register(&Waker::from(callback.clone()));
        callback.run_if_ready();
    }
}

impl<T> Future for Pending<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        if let Some(value) = self.try_take() {
            return Poll::Ready(value);
        }
        self.0.register(context.waker());
        self.try_take().map_or(Poll::Pending, Poll::Ready)
    }
}

impl<T> std::fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let is_waiting = match &self.0 {
            Source::Channel(channel) => channel.value.is_empty(),
            Source::Slot(slots, slot) => slots.get(*slot).is_none(),
            Source::Taken => false,
        };
        write!(f, "Pending({})", if is_waiting { "not yet answered" } else { "answered" })
    }
}

/// A [`Pending`] result with a final step that runs on the receiver's thread, to keep that work off the shard.
#[must_use = "dropping this discards the result but does not cancel the request"]
pub struct Unfinished<A, B> {
    pending: Pending<A>,
    /// A result that needed no request. The mutex is never locked, and only makes this `Sync`.
    ready: Option<antidote::Mutex<A>>,
    finish: Finish<A, B>,
}

impl<A, B> Unpin for Unfinished<A, B> {}

/// Sees results on the thread that takes them.
pub(crate) trait Observer<T>: Send + Sync {
    fn observe(&self, tag: u64, result: &T);
}

struct Finish<A, B> {
    convert: fn(A) -> B,
    observer: Option<(Arc<dyn Observer<B>>, u64)>,
}

impl<A, B> Finish<A, B> {
    fn apply(&self, reply: A) -> B {
        let result = (self.convert)(reply);
        self.observer.iter().for_each(|(observer, tag)| observer.observe(*tag, &result));
        result
    }
}

impl<A, B> Unfinished<A, B> {
    /// Wraps `pending`, applying `finish` when the result is taken.
    pub fn new(pending: Pending<A>, finish: fn(A) -> B) -> Unfinished<A, B> {
        Unfinished { pending, ready: None, finish: Finish { convert: finish, observer: None } }
    }

    /// A result that is known already, and so needs no channel.
    pub(crate) fn ready(reply: A, finish: fn(A) -> B) -> Unfinished<A, B> {
        Unfinished { ready: Some(antidote::Mutex::new(reply)), ..Unfinished::new(Pending(Source::Taken), finish) }
    }

    fn take_ready(&mut self) -> Option<B> {
        let reply = self.ready.take()?.into_inner();
        Some(self.finish.apply(reply))
    }

    pub(crate) fn observed(mut self, observer: Arc<dyn Observer<B>>, tag: u64) -> Self {
        self.finish.observer = Some((observer, tag));
        self
    }

    /// Takes the result if it is ready. Always returns `None` once it has been taken.
    pub fn try_take(&mut self) -> Option<B> {
        self.take_ready().or_else(|| self.pending.try_take().map(|reply| self.finish.apply(reply)))
    }

    /// Blocks until the result is ready. Do not call this on an async executor thread.
    pub fn wait(mut self) -> B {
        if let Some(result) = self.take_ready() {
            return result;
        }
        let _call = BlockingCall::enter();
        self.finish.apply(self.pending.wait())
    }

    /// Like [`Pending::on_ready`]. The final step runs on the same thread as `f`.
    pub fn on_ready(mut self, f: impl FnOnce(B) + Send + 'static)
    where
        A: Send + 'static,
        B: 'static,
    {
        if let Some(result) = self.take_ready() {
            return f(result);
        }
        let finish = self.finish;
        self.pending.on_ready(move |reply| f(finish.apply(reply)));
    }
}

impl<A, B> Future for Unfinished<A, B> {
    type Output = B;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<B> {
        if let Some(result) = self.take_ready() {
            return Poll::Ready(result);
        }
        Pin::new(&mut self.pending).poll(context).map(|reply| self.finish.apply(reply))
    }
}

impl<A, B> std::fmt::Debug for Unfinished<A, B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.pending.fmt(f)
    }
}

type Registered<T> = (Pending<T>, Box<dyn FnOnce(T) + Send>);

/// A waker that runs a closure once the result is ready.
struct Callback<T> {
    pending: Mutex<Option<Registered<T>>>,
}

impl<T> Callback<T> {
    fn run_if_ready(&self) {
        let ready = {
            let mut guard = self.pending.lock();
            let value = guard.as_mut().and_then(|(pending, _)| pending.try_take());
            value.and_then(|value| guard.take().map(|(_, f)| (value, f)))
        };
        if let Some((value, f)) = ready {
            // A panic in application code must not kill the shard thread, which serves other callers too.
            if catch_unwind(AssertUnwindSafe(|| f(value))).is_err() {
                tracing::error!("an application callback panicked after receiving its result");
            }
        }
    }
}

impl<T: Send + 'static> Wake for Callback<T> {
    fn wake(self: Arc<Self>) {
        self.run_if_ready();
    }
}

/// Unparks a thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

sync::thread_local! {
    static PARKER: Waker = Waker::from(Arc::new(Unpark(sync::current())));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    impl NoResponse for u32 {
        fn no_response() -> u32 {
            u32::MAX
        }
    }

    #[test]
    fn a_result_reaches_a_waiting_thread() {
        let (reply, pending) = pair();
        let waiter = std::thread::spawn(move || pending.wait());
        std::thread::sleep(std::time::Duration::from_millis(5));
        reply.give(7u32);
        assert_eq!(waiter.join().expect("the waiter"), 7);
    }

    #[test]
    fn a_dropped_sender_delivers_the_fallback() {
        let (reply, pending) = pair::<u32>();
        drop(reply);
        assert_eq!(pending.wait(), u32::MAX);
    }

    #[test]
    fn a_callback_runs_once_whether_the_result_is_early_or_late() {
        for early in [true, false] {
            let (reply, pending) = pair();
            let (sent, seen) = mpsc::channel();
            let mut reply = Some(reply);
            if early {
                reply.take().expect("not given yet").give(3u32);
            }
            pending.on_ready(move |value| sent.send(value).expect("the test listens"));
            if let Some(reply) = reply {
                reply.give(3u32);
            }
            assert_eq!(seen.iter().collect::<Vec<_>>(), [3]);
        }
    }
}
