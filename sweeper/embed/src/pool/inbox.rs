//! What a pool's workers share with its driver: the leases, the jobs on offer, and the outcomes to store.

use super::runner::Permit;
use super::{JobId, QueueConfig};
use crate::{Entry, Error, ErrorReport, Result};
use antidote::{Mutex, MutexGuard};
use event_listener::Event;
use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::task::AtomicWaker;
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use strandline_sweeper::node::{AtomicChanges, Claim};

/// A job whose caller has stopped waiting stays on offer for this long, so that a caller who polls gets it.
const OFFER_TIME: Duration = Duration::from_secs(1);

pub(super) type Reply = oneshot::Sender<Result<Vec<Range<u64>>>>;

/// How an attempt ends.
pub(super) enum Outcome {
    Ack,
    AckWith(Box<AtomicChanges>),
    /// Without a delay, the backoff applies.
    Retry(Option<Duration>, String),
    Reject(String),
    /// The attempt does not count, and the job runs again after this delay.
    TakeBack(Duration),
    /// A planned stop has ended the attempt. It counts, but says nothing about the job.
    Release,
}

/// An outcome that has yet to be stored.
pub(super) struct Finish {
    pub id: JobId,
    pub token: u64,
    pub outcome: Outcome,
    pub reply: Option<Reply>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Storing,
    Offered,
    Held,
    /// It has its one outcome.
    Finishing,
}

struct Lease {
    id: JobId,
    stage: Stage,
    /// `None` is later than the clock can say.
    deadline: Option<Instant>,
    permit: Option<Permit>,
}

/// A leased job for the next worker.
pub(super) struct Offer {
    pub id: JobId,
    pub token: u64,
    pub attempt: u32,
    pub entry: Entry,
}

/// A job's lease lasts from before its row is stored until its outcome is.
pub(super) struct Inbox {
    pub config: Arc<QueueConfig>,
    leases: HashMap<u64, Lease>,
    offers: VecDeque<Offer>,
    pub finishes: Vec<Finish>,
    /// The calls that wait for a job.
    waiting: usize,
    /// Whether one has begun since the driver last looked.
    is_asked: bool,
    /// How many more of those calls the driver awaits before its next cycle. No request wakes it until then.
    pub awaited: usize,
    /// An error for the next of those calls.
    notice: Option<Error>,
    end: Option<ErrorReport>,
    has_requests: bool,
    /// Whether every lease ends at once, and no job is leased.
    pub is_releasing: bool,
    /// Dropped once no lease is left, or that has failed.
    pub released: Vec<oneshot::Sender<()>>,
}

impl Inbox {
    /// How many more jobs the workers want.
    pub(super) fn take_demand(&mut self) -> usize {
        if self.is_releasing {
            return 0;
        }
        let in_flight = self.leases.values().filter(|lease| lease.stage != Stage::Finishing).count();
        let wanted = self.waiting.max(std::mem::take(&mut self.is_asked).into()).saturating_sub(self.offers.len());
        wanted.min(self.config.in_flight_max.saturating_sub(in_flight))
    }

    pub(super) fn add_lease(&mut self, token: u64, id: JobId, permit: Permit) {
        self.leases.insert(token, Lease { id, stage: Stage::Storing, deadline: None, permit: Some(permit) });
    }

    pub(super) fn has_lease(&self, token: u64) -> bool {
        self.leases.contains_key(&token)
    }

    pub(super) fn remove_lease(&mut self, token: u64) {
        self.leases.remove(&token);
        if self.leases.is_empty() {
            self.released.clear();
        }
    }

    /// Releases the gate for the leases that no worker has any more.
    pub(super) fn release_permits(&mut self) {
        for lease in self.leases.values_mut().filter(|lease| lease.stage == Stage::Finishing) {
            lease.permit = None;
        }
    }

    /// Ends the leases that the stored rows do not have. Those that have an outcome end with that.
    pub(super) fn retain_leases(&mut self, is_stored: impl Fn(JobId, u64) -> bool) {
        self.leases.retain(|token, lease| lease.stage == Stage::Finishing || is_stored(lease.id, *token));
        self.offers.retain(|offer| self.leases.contains_key(&offer.token));
    }

    /// Gives a lease its outcome. Returns false if it has one already.
    pub(super) fn finish(&mut self, token: u64, outcome: Outcome, reply: Option<Reply>) -> bool {
        let Some(lease) = self.leases.get_mut(&token).filter(|lease| lease.stage != Stage::Finishing) else {
            return false;
        };
        lease.stage = Stage::Finishing;
        lease.deadline = None;
        self.finishes.push(Finish { id: lease.id, token, outcome, reply });
        true
    }

    /// Ends the leases whose time is over.
    pub(super) fn expire(&mut self, now: Instant) {
        let is_over = |lease: &Lease| match lease.stage {
            Stage::Offered | Stage::Held => self.is_releasing || lease.deadline.is_some_and(|deadline| deadline <= now),
            Stage::Storing | Stage::Finishing => false,
        };
        let over = self.leases.iter().filter(|(_, lease)| is_over(lease));
        let mut over = Vec::from_iter(over.map(|(token, lease)| (*token, lease.stage)));
        over.sort_unstable_by_key(|(token, _)| *token);
        for (token, stage) in over {
            if stage == Stage::Offered {
                self.offers.retain(|offer| offer.token != token);
                self.finish(token, Outcome::TakeBack(Duration::ZERO), None);
            } else if self.is_releasing {
                self.finish(token, Outcome::Release, None);
            } else {
                self.finish(token, Outcome::Retry(Some(Duration::ZERO), "its lease ended".to_owned()), None);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.leases.values().filter_map(|lease| lease.deadline).min()
    }

    /// Whether a worker still holds this lease. It fails if the pool has ended.
    pub(super) fn is_held(&self, token: u64) -> Result<bool> {
        self.check_running()?;
        let lease = self.leases.get(&token).filter(|lease| lease.stage == Stage::Held);
        Ok(lease.is_some_and(|lease| lease.deadline.is_none_or(|deadline| Instant::now() < deadline)))
    }

    pub(super) fn hold(&mut self, token: u64, time: Duration) {
        let lease = self.leases.get_mut(&token).expect("it is offered or held");
        lease.stage = Stage::Held;
        lease.deadline = Instant::now().checked_add(time);
    }

    pub(super) fn check_running(&self) -> Result<()> {
        self.end.clone().map_or(Ok(()), |report| Err(report.into()))
    }
}

/// The workers of one group.
pub(super) struct Pool {
    pub claim: Arc<Claim>,
    /// A queue that is created again has other logs.
    pub table: strandline::Log,
    pub dead_letters: strandline::Log,
    inbox: Mutex<Inbox>,
    driver: AtomicWaker,
    offered: Event,
}

/// Counts a call that waits for a job.
struct Waiting<'a>(Option<&'a Pool>);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(pool) = self.0 {
            pool.lock().waiting -= 1;
        }
    }
}

impl Pool {
    pub(super) fn new(
        config: Arc<QueueConfig>,
        claim: Arc<Claim>,
        table: strandline::Log,
        dead_letters: strandline::Log,
    ) -> Pool {
        let inbox = Inbox {
            config,
            leases: HashMap::new(),
            offers: VecDeque::new(),
            finishes: Vec::new(),
            waiting: 0,
            is_asked: false,
            awaited: 0,
            notice: None,
            end: None,
            has_requests: false,
            is_releasing: false,
            released: Vec::new(),
        };
        Pool { claim, table, dead_letters, inbox: Mutex::new(inbox), driver: AtomicWaker::new(), offered: Event::new() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock()
    }

    /// Changes the inbox, and wakes the driver.
    pub(super) fn request<T>(&self, change: impl FnOnce(&mut Inbox) -> T) -> T {
        let mut inbox = self.lock();
        inbox.has_requests = true;
        let result = change(&mut inbox);
        let is_due = inbox.awaited == 0;
        drop(inbox);
        if is_due {
            self.driver.wake();
        }
        result
    }

    /// Ready once the [awaited](Inbox::awaited) calls have begun.
    pub(super) fn poll_awaited(&self, context: &Context<'_>) -> Poll<()> {
        self.driver.register(context.waker());
        if self.lock().awaited == 0 { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Ready once after any number of requests.
    pub(super) fn poll_requests(&self, context: &Context<'_>) -> Poll<()> {
        self.driver.register(context.waker());
        if std::mem::take(&mut self.lock().has_requests) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Waits for a job, and begins its lease. Cancel-safe.
    pub(super) async fn take(&self) -> Result<Offer> {
        self.request(|inbox| {
            inbox.waiting += 1;
            inbox.is_asked = true;
            inbox.awaited = inbox.awaited.saturating_sub(1);
        });
        let mut waiting = Waiting(Some(self));
        loop {
            let offered = self.offered.listen();
            if let Some(taken) = self.try_take(&mut waiting) {
                return taken;
            }
            offered.await;
        }
    }

    fn try_take(&self, waiting: &mut Waiting<'_>) -> Option<Result<Offer>> {
        let mut inbox = self.lock();
        let taken = match inbox.check_running().err().or_else(|| inbox.notice.take()) {
            Some(error) => Err(error),
            None => Ok(inbox.offers.pop_front()?),
        };
        if let Ok(offer) = &taken {
            let lease = inbox.config.lease;
            inbox.hold(offer.token, lease);
        }
        // In the same step, or the driver would lease a further job for this call.
        inbox.waiting -= 1;
        inbox.is_asked = false;
        waiting.0 = None;
        let leaves_offers = taken.is_err() && !inbox.offers.is_empty();
        drop(inbox);
        if leaves_offers {
            self.offered.notify_additional(1);
        }
        Some(taken)
    }

    /// Offers jobs whose leases are stored.
    pub(super) fn offer(&self, offers: Vec<Offer>) {
        let count = offers.len();
        let mut inbox = self.lock();
        // No later than a lease that begins now would end, so that the driver wakes in time for that.
        let deadline = Instant::now() + OFFER_TIME.min(inbox.config.lease);
        for offer in offers {
            let lease = inbox.leases.get_mut(&offer.token).expect("it is being stored");
            assert!(lease.stage == Stage::Storing, "job {:?} is offered once for each lease", offer.id);
            lease.stage = Stage::Offered;
            lease.deadline = Some(deadline);
            inbox.offers.push_back(offer);
        }
        drop(inbox);
        self.offered.notify_additional(count);
    }

    /// Makes one call that waits for a job fail. A report of lost jobs is not replaced.
    pub(super) fn report(&self, error: Error) {
        let mut inbox = self.lock();
        if !matches!(inbox.notice, Some(Error::Expired { .. })) {
            inbox.notice = Some(error);
        }
        drop(inbox);
        self.offered.notify_additional(1);
    }

    /// Takes back a report whose cause may have been repaired.
    pub(super) fn withdraw_report(&self) {
        self.lock().notice.take_if(|error| !matches!(error, Error::Expired { .. }));
    }

    /// Ends all leases before a planned stop, and leases no job until the rows are read again. The future ends once that is stored
    /// or has failed.
    pub(super) fn release(&self) -> impl Future<Output = ()> + use<> {
        let (sender, released) = oneshot::channel();
        self.request(|inbox| {
            inbox.is_releasing = true;
            if !inbox.leases.is_empty() {
                inbox.released.push(sender);
            }
        });
        released.map(drop)
    }

    /// Makes every call fail from now on.
    pub(super) fn end(&self, error: &Error) {
        let mut inbox = self.lock();
        inbox.end.get_or_insert_with(|| error.into());
        inbox.leases.clear();
        inbox.offers.clear();
        inbox.released.clear();
        let finishes = std::mem::take(&mut inbox.finishes);
        drop(inbox);
        drop(finishes);
        self.offered.notify(usize::MAX);
    }
}
