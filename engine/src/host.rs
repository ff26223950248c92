//! Callbacks into the embedding application (the *host*) for segment metadata, policy bindings and batch formats.

use crate::format::batch::Codec;
use crate::format::record::StoredRecord;
use crate::id::{SegmentId, Topic};
use crate::pending::{Answer, NoResponse};
use crate::policy::PolicyName;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The application's refusal to register a segment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Refusal {
    /// The application's reason.
    pub reason: String,
}

impl NoResponse for Result<(), Refusal> {
    fn no_response() -> Self {
        Err(Refusal { reason: "the application dropped the request without responding".to_owned() })
    }
}

/// The application cannot currently list its policy bindings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct BindingsUnavailable {
    /// The application's reason.
    pub reason: String,
}

/// The response to [`Host::bindings`]. `None` means that the store manages bindings.
pub type HostBindings = Result<Option<BTreeMap<Topic, PolicyName>>, BindingsUnavailable>;

impl NoResponse for HostBindings {
    fn no_response() -> Self {
        Err(BindingsUnavailable { reason: "the application dropped the request without responding".to_owned() })
    }
}

/// A segment's status in the application's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    /// The application does not list the segment.
    Unknown,
    /// No node could be reached.
    Unroutable,
    /// The topic is migrating and neither side lists the segment.
    Migrating,
    /// A node other than its owner lists the segment.
    Misplaced,
    /// The application lists the segment.
    Known,
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Standing::Unknown => "unknown",
            Standing::Unroutable => "unroutable",
            Standing::Migrating => "migrating",
            Standing::Misplaced => "misplaced",
            Standing::Known => "known",
        })
    }
}

/// The application cannot currently look up segments.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct LookupFailed {
    /// The application's reason.
    pub reason: String,
}

/// The response to [`Host::lookup`]. `None` means that the store's manifest is authoritative.
pub type HostStandings = Result<Option<Vec<(SegmentId, Standing)>>, LookupFailed>;

impl NoResponse for HostStandings {
    fn no_response() -> Self {
        Err(LookupFailed { reason: "the application dropped the request without responding".to_owned() })
    }
}

/// The result of [`Host::forget`] for one segment. Only `Ok` and `NoSuchSegment` allow deleting its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forgotten {
    /// The segment was durably removed from the application's list.
    Ok,
    /// The segment was already unlisted, for example by an interrupted pass.
    NoSuchSegment,
    /// The topic is migrating.
    Migrating,
    /// The application considers the segment active.
    SegmentActive,
    /// Any other refusal.
    Other {
        /// The application's reason.
        reason: String,
    },
}

impl fmt::Display for Forgotten {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Forgotten::Ok => "forgotten",
            Forgotten::NoSuchSegment => "not in the list",
            Forgotten::Migrating => "migrating",
            Forgotten::SegmentActive => "active",
            Forgotten::Other { reason } => reason,
        })
    }
}

/// [`Host::forget`] failed, possibly partway. All data is kept and the request is retried.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct ForgetFailed {
    /// The application's reason.
    pub reason: String,
}

/// The response to [`Host::forget`]. `None` means that the store's manifest is authoritative.
pub type HostForgotten = Result<Option<Vec<(SegmentId, Forgotten)>>, ForgetFailed>;

impl NoResponse for HostForgotten {
    fn no_response() -> Self {
        Err(ForgetFailed { reason: "the application dropped the request without responding".to_owned() })
    }
}

/// Implemented by applications that keep their own segment list. Responses may be sent from any thread.
///
/// ```
/// use std::collections::BTreeSet;
/// use std::sync::{Arc, Mutex};
/// use strandline::host::{Forgotten, Host, HostForgotten, HostStandings, Refusal, SharedHost, Standing};
/// use strandline::pending::Answer;
/// use strandline::id::SegmentId;
/// use strandline::{Config, RangeNumber, Store, Topic};
///
/// /// An in-memory list. A real application persists each change on its own thread before responding.
/// #[derive(Default)]
/// struct Metadata(Mutex<BTreeSet<SegmentId>>);
///
/// impl Host for Metadata {
///     fn register(&self, segment: &SegmentId, reply: Answer<Result<(), Refusal>>) {
///         self.0.lock().unwrap().insert(segment.clone());
///         reply.give(Ok(()));
///     }
///
///     fn lookup(&self, segments: &[SegmentId], reply: Answer<HostStandings>) {
///         let listed = self.0.lock().unwrap();
///         let standing = |segment| if listed.contains(segment) { Standing::Known } else { Standing::Unknown };
///         reply.give(Ok(Some(segments.iter().map(|segment| (segment.clone(), standing(segment))).collect())));
///     }
///
///     fn forget(&self, segments: &[SegmentId], reply: Answer<HostForgotten>) {
///         let mut listed = self.0.lock().unwrap();
///         let mut forget = |segment| if listed.remove(segment) { Forgotten::Ok } else { Forgotten::NoSuchSegment };
///         reply.give(Ok(Some(segments.iter().map(|segment| (segment.clone(), forget(segment))).collect())));
///     }
/// }
///
/// let metadata = Arc::new(Metadata::default());
/// # let directory = tempfile::tempdir()?;
/// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
/// let store = Store::open(Config { host: Some(SharedHost(metadata.clone())), ..config })?;
/// store.log(&Topic::new("events")?, RangeNumber::default())?;
/// assert!(metadata.0.lock().unwrap().iter().any(|segment| segment.to_string() == "events-r0-s0"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait Host: Send + Sync {
    /// Called before the store creates or rewrites a segment. Respond once the segment is durably listed; the store
    /// does not create it until then. Runs on a shard thread and must not block.
    fn register(&self, segment: &SegmentId, reply: Answer<Result<(), Refusal>>);

    /// Lists all topic-to-policy bindings. Respond with an error rather than a partial list; policy deletion is then
    /// rejected. By default the store manages bindings. May run on a shard thread and must not block.
    fn bindings(&self, reply: Answer<HostBindings>) {
        reply.give(Ok(None));
    }

    /// Reports the status of every given segment; omitting one invalidates the response. Unknown segments may be
    /// removed as orphans, so respond with an error if in doubt.
    ///
    /// Also called before expiry: known segments go on to [`Host::forget`], unknown ones are deleted, and the rest are
    /// kept. An empty request probes whether the application keeps a list; by default it does not. Runs on a sweeper
    /// thread.
    fn lookup(&self, segments: &[SegmentId], reply: Answer<HostStandings>) {
        let _ = segments;
        reply.give(Ok(None));
    }

    /// Durably removes expired segments from the application's list, after which the store deletes them. They are
    /// grouped by log, oldest first; if you keep one, keep the rest of that log too. Omitted segments, and all after an
    /// error or timeout, are kept and retried. If you implement [`Host::lookup`], nothing expires unless you also
    /// implement this. Runs on a sweeper thread.
    fn forget(&self, segments: &[SegmentId], reply: Answer<HostForgotten>) {
        let _ = segments;
        reply.give(Ok(None));
    }
}

/// Parses [`crate::ForeignBatch`] payloads for compaction. Without it, foreign batches are kept whole.
pub trait BatchLayout: Send + Sync {
    /// Calls `keeps` on each record in offset order and returns a payload of the kept records, with the same codec. The
    /// returned bytes are ignored if all or none are kept.
    ///
    /// Called twice per payload on the compaction thread: first to validate it, with `keeps` always false.
    ///
    /// Return `None` for an unrecognized payload, which is then kept whole. Use [`crate::unpack_up_to`] to bound
    /// decompression.
    fn sift(&self, payload: &[u8], codec: Codec, keeps: &mut dyn FnMut(&StoredRecord<'_>) -> bool) -> Option<Vec<u8>>;
}

/// Validates an application-defined policy field ([`crate::Config::host_fields`]), given its name and value.
pub type FieldRule = dyn Fn(&str, &str) -> Result<(), String> + Send + Sync;

macro_rules! shared {
    ($(#[$about:meta])* $name:ident, $what:ty) => {
        $(#[$about])*
        #[derive(Clone)]
        pub struct $name(pub Arc<$what>);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(stringify!($name))
            }
        }

        impl PartialEq for $name {
            fn eq(&self, other: &$name) -> bool {
                Arc::ptr_eq(&self.0, &other.0)
            }
        }
    };
}

shared!(
    /// A shared [`BatchLayout`], compared by pointer.
    SharedLayout,
    dyn BatchLayout
);
shared!(
    /// A shared [`Bucket`](crate::remote::Bucket), compared by pointer.
    SharedBucket,
    dyn crate::remote::Bucket
);
shared!(
    /// A shared [`KeyProvider`](crate::encryption::KeyProvider), compared by pointer.
    SharedKeys,
    dyn crate::encryption::KeyProvider
);
shared!(
    /// A shared [`Host`], compared by pointer.
    SharedHost,
    dyn Host
);
shared!(
    /// A shared [`FieldRule`], compared by pointer.
    SharedFieldRule,
    FieldRule
);
