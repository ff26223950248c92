//! Keeps retention and compaction away from the shared log, and detects records that were deleted anyway.
//!
//! A policy protects the topic while the log is closed, and a pin overrides any policy while it is open. Neither stops
//! an explicit trim, so each of our own trims is preceded by a [`TrimMarker`].

use antidote::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use strandline::pending::unblock;
use strandline::{Bound, Cleanup, Log, LogInfo, Offset, OperationError, Pin, Policy, PolicyChange, Store, Topic};

/// The policy's name, and the actor in the audit log.
const POLICY: &str = "openraft";

/// `policy` with expiry and compaction disabled, whatever the global values are.
fn keep_all(policy: &Policy) -> Policy {
    Policy { max_age_ms: Bound::Off, max_bytes: Bound::Off, cleanup: Some(Cleanup::Delete), ..policy.clone() }
}

/// Binds the topic to the `openraft` policy, unless its current policy already disables expiry and compaction.
pub(crate) async fn ensure_policy(store: &Store, topic: &Topic) -> io::Result<()> {
    let policies = store.policies();
    let known = policies.list().map_err(io::Error::other)?;
    let current = known.get(topic);
    if current.fields == keep_all(&current.fields) {
        return Ok(());
    }
    let rebind = async {
        let defined = known.definitions.get(POLICY).cloned().unwrap_or_default();
        if defined != keep_all(&defined) {
            let fields = keep_all(&defined).into();
            policies.change(PolicyChange::Define { name: POLICY.to_owned(), fields }, POLICY).await?;
        }
        policies.change(PolicyChange::Bind { topic: topic.clone(), name: POLICY.to_owned() }, POLICY).await.map(drop)
    };
    let Some(policy) = current.policy else { return rebind.await.map_err(io::Error::other) };
    match rebind.await {
        Ok(()) => tracing::warn!(%topic, %policy, "replaced a policy that could delete Raft state"),
        // Not fatal: the application may own the bindings.
        Err(error) => tracing::warn!(%topic, %policy, %error, "cannot replace a policy that could delete Raft state"),
    }
    Ok(())
}

/// A pin on the whole log.
#[derive(Debug)]
pub(crate) struct LogPin {
    log: Log,
    pin: Mutex<Option<Pin>>,
}

impl LogPin {
    pub(crate) async fn new(log: Log) -> Arc<LogPin> {
        let pin = Arc::new(LogPin { log, pin: Mutex::default() });
        unblock(move || {
            pin.renew();
            pin
        })
        .await
    }

    /// Moves the pin to the log's new start, which frees the trimmed segments. Uses a thread because `Log::pin` blocks.
    pub(crate) fn advance(self: &Arc<Self>) -> io::Result<()> {
        let pin = self.clone();
        std::thread::Builder::new().name("raft-pin".to_owned()).spawn(move || pin.renew()).map(drop)
    }

    fn renew(&self) {
        let mut held = self.pin.lock();
        *held = loop {
            let start = self.log.earliest();
            match self.log.pin(start) {
                Ok(pin) => break Some(pin),
                Err(OperationError::Overloaded { .. }) => std::thread::sleep(Duration::from_millis(1)),
                Err(OperationError::OutOfRange { .. }) if self.log.earliest() > start => {}
                Err(OperationError::Closed) => break None,
                Err(error) => {
                    tracing::warn!(log = %self.log.id(), %error, "cannot pin the Raft log; only its policy protects it");
                    break None;
                }
            }
        };
    }
}

/// Records that no group needs anything before an offset.
///
/// Stored as that offset plus one in the group field of a `Note::Witness`. Version 0.1 writes 0 there and ignores the
/// field, so each version reads the other's logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrimMarker(pub(crate) u64);

impl TrimMarker {
    /// Written by version 0.1: the offset is unknown.
    pub(crate) const LEGACY: TrimMarker = TrimMarker(0);

    pub(crate) fn at(start: Offset) -> TrimMarker {
        TrimMarker(start.0 + 1)
    }
}

/// Detects trims made outside openraft. Fails if the log starts past its last trim marker or, without a marker, past
/// its original start.
pub(crate) fn check_start(log: &LogInfo, marker: Option<TrimMarker>, begins_at: Offset) -> io::Result<()> {
    let start = log.bounds.start;
    let is_untrimmed = log.segments.first().is_some_and(|first| first.seq.get() == 0 && first.base == start);
    let is_complete = match marker {
        Some(marker) => marker == TrimMarker::LEGACY || start.0 < marker.0,
        None => start <= begins_at || is_untrimmed,
    };
    if is_complete { Ok(()) } else { Err(records_lost(&log.id, start)) }
}

pub(crate) fn records_lost(log: &strandline::LogId, before: Offset) -> io::Error {
    io::Error::other(format!(
        "records of Raft log {log} before offset {before} were deleted outside openraft (by a trim, retention or \
         compaction), so votes or entries may be lost: remove this node from its groups, clear its directory and add \
         it under a new node ID"
    ))
}

/// Identifies the topic to tiered storage as a Raft log, if it is not bound to the `openraft` policy.
pub(crate) async fn mark_as_raft(store: &Store, topic: &Topic) {
    if store.config().bucket().is_none() || store.policies().stored().is_raft(topic) {
        return;
    }
    let marker =
        PolicyChange::Define { name: format!("{POLICY}:{topic}"), fields: keep_all(&Policy::default()).into() };
    if let Err(error) = store.policies().change(marker, POLICY).await {
        tracing::warn!(%topic, %error, "cannot mark the topic as a Raft log; never restore it from the bucket");
    }
}

/// A restore from a bucket fences Raft logs, since it lacks their latest votes and entries.
pub(crate) fn check_not_restored(log: &LogInfo) -> io::Result<()> {
    let Some(_) = log.fence else { return Ok(()) };
    Err(io::Error::other(format!(
        "Raft log {} is fenced, as after a restore from a bucket, so votes or entries may be lost: remove this node from \
         its groups, delete the topic and add the node under a new ID",
        log.id
    )))
}
