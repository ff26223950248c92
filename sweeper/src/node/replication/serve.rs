//! Responds to a fetch request from its replica's session.

use super::Replication;
use super::messages::{self, Header, Request, Response};
use super::session::{Outgoing, Session};
use crate::node::clock;
use crate::node::error::Result;
use antidote::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Poll;
use std::time::{Duration, Instant};

/// How long a request without a session waits, while another lane opens that.
const IDLE_WAIT: Duration = Duration::from_millis(5);
/// A replica that has not fetched for this long no longer keeps tombstones from expiring, and may have been elected.
const HOLD_TIME: Duration = Duration::from_secs(10);

/// A replica's latest session.
pub(super) struct Latest {
    id: u64,
    used_at: Option<Instant>,
    session: Arc<Mutex<Session>>,
}

impl Replication {
    pub(in crate::node) async fn serve(&self, request: &[u8], max_bytes: usize, max_wait: Duration) -> Result<Vec<u8>> {
        let request = Request::decode(request)?;
        let fields = Response { header: request.header, ..Response::default() };
        let mut response = Outgoing { fields, bytes: Vec::new(), max_bytes: max_bytes.clamp(1, 1 << 28) };
        if request.extension.is_idle {
            self.sleep(max_wait.min(IDLE_WAIT)).await;
        } else if let Some(session) = self.session(request.header) {
            response.fields.has_session = session.lock().receive(self, request, &mut response);
            if response.fields.has_session {
                // Let the writers that this request has confirmed run first, so that the leader commits while the
                // replica does.
                yield_now().await;
                let max_wait = max_wait.min(session.lock().wait_max());
                let promotions = self.promotions.load(SeqCst);
                let filled = poll_fn(|context| {
                    let filled = session.lock().poll_fill(self, &mut response, context);
                    if self.promotions.load(SeqCst) == promotions { filled } else { Poll::Ready(()) }
                });
                self.timers.within(max_wait, filled).await;
            }
        }
        Ok(messages::finish(response.bytes, &response.fields))
    }

    fn session(&self, header: Header) -> Option<Arc<Mutex<Session>>> {
        let used_at = Some(clock::now());
        let mut sessions = self.sessions.lock();
        if let Some(latest) = sessions.get_mut(&header.replica).filter(|latest| latest.id == header.session) {
            latest.used_at = used_at;
            return Some(latest.session.clone());
        }
        if header.sequence > 0 {
            return None;
        }
        let session = Arc::new(Mutex::new(Session::new(header.replica)));
        let latest = Latest { id: header.session, used_at, session: session.clone() };
        let replaced = sessions.insert(header.replica, latest);
        drop(sessions);
        if let Some(replaced) = replaced {
            replaced.session.lock().end();
        }
        Some(session)
    }

    /// Ends the requests that wait, since a replica names its new partitions only in its next one.
    pub(super) fn note_promotion(&self) {
        self.promotions.fetch_add(1, SeqCst);
        let sessions = Vec::from_iter(self.sessions.lock().values().map(|latest| latest.session.clone()));
        for session in sessions {
            session.lock().wake();
        }
    }

    /// Whether a replica has fetched lately, or is doing so.
    pub(super) fn is_fetching(&self, node: u64) -> bool {
        self.sessions.lock().get(&node).is_some_and(|latest| {
            latest.used_at.is_some_and(|at| clock::since(at) <= HOLD_TIME) || Arc::strong_count(&latest.session) > 1
        })
    }

    /// Call it about once a second.
    pub(in crate::node) fn expire_holds(&self) {
        let mut idle = Vec::new();
        for latest in self.sessions.lock().values_mut() {
            if latest.used_at.take_if(|at| clock::since(*at) > HOLD_TIME).is_some() {
                idle.push(latest.session.clone());
            }
        }
        for session in idle {
            session.lock().release_tombstones();
        }
    }
}

async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}
