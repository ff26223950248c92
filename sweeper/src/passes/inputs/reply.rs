//! The results of expiry requests, and their metric labels.

use crate::passes::decide::{AuthorityError, Standing};
use std::fmt;
use strandline::{Forgotten, OperationError};

/// Why a segment was not expired or rolled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The store returned an error.
    #[error(transparent)]
    Store(#[from] OperationError),
    /// The segment's status in the application's registry forbids deletion.
    #[error("the application reports the segment as {0}; it is kept until reported as known or unknown")]
    Standing(Standing),
    /// The application refused to deregister the segment.
    #[error("the application did not deregister the segment ({0}); it is kept until then")]
    Kept(Forgotten),
    /// The application did not respond.
    #[error("{0}; the segment is kept")]
    Silent(AuthorityError),
}

/// The result of an expiry request. The data is kept unless it is `Ok` or `NoSuchSegment`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reply {
    /// The segment was durably deleted.
    Ok,
    /// The segment was already deleted.
    NoSuchSegment,
    /// The application is migrating the segment.
    Migrating,
    /// The segment is not sealed.
    SegmentActive,
    /// Any other failure, refusal or timeout.
    Other,
}

impl Reply {
    /// Classifies a result.
    #[must_use]
    pub fn of(result: Result<&(), &Refused>) -> Reply {
        let refused = match result {
            Ok(()) => return Reply::Ok,
            Err(refused) => refused,
        };
        match refused {
            Refused::Store(OperationError::NoSuchLog { .. } | OperationError::NoSuchSegment { .. }) => {
                Reply::NoSuchSegment
            }
            Refused::Store(OperationError::NotSealed { .. }) => Reply::SegmentActive,
            Refused::Standing(Standing::Migrating) | Refused::Kept(Forgotten::Migrating) => Reply::Migrating,
            Refused::Kept(Forgotten::SegmentActive) => Reply::SegmentActive,
            Refused::Store(_) | Refused::Standing(_) | Refused::Kept(_) | Refused::Silent(_) => Reply::Other,
        }
    }

    /// Whether the segment counts as expired.
    #[must_use]
    pub fn is_expired(self) -> bool {
        matches!(self, Reply::Ok | Reply::NoSuchSegment)
    }

    /// The value of the `reply` metric label.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Reply::Ok => "ok",
            Reply::NoSuchSegment => "no_such_segment",
            Reply::Migrating => "migrating",
            Reply::SegmentActive => "segment_active",
            Reply::Other => "other",
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline::id::{SegmentId, Seq};
    use strandline::{LogId, Offset, RangeNumber, Topic};

    #[test]
    fn only_a_deleted_or_absent_segment_counts_as_expired() {
        let log = LogId { topic: Topic::new("t").expect("a name"), partition: RangeNumber::default() };
        let segment = SegmentId { log: log.clone(), seq: Seq::default() };
        let requested = Offset(0);
        let cases = [
            (OperationError::NoSuchSegment { segment: segment.clone() }, Reply::NoSuchSegment),
            (OperationError::NoSuchLog { log: log.clone() }, Reply::NoSuchSegment),
            (OperationError::NotSealed { segment: segment.clone() }, Reply::SegmentActive),
            (OperationError::NotOldest { segment: segment.clone(), oldest: segment }, Reply::Other),
            (OperationError::OutOfRange { log, requested, start: requested, end: requested }, Reply::Other),
            (OperationError::Overloaded { outstanding: 1, limit: 1 }, Reply::Other),
            (OperationError::Closed, Reply::Other),
            (OperationError::ShardGone, Reply::Other),
        ];
        let cases = cases.map(|(error, reply)| (Refused::Store(error), reply));
        let silent = Refused::Silent(AuthorityError { reason: "timed out".to_owned() });
        let registry_cases = [
            (Refused::Standing(Standing::Migrating), Reply::Migrating),
            (Refused::Standing(Standing::Misplaced), Reply::Other),
            (Refused::Standing(Standing::Unroutable), Reply::Other),
            (silent, Reply::Other),
            (Refused::Kept(Forgotten::Migrating), Reply::Migrating),
            (Refused::Kept(Forgotten::SegmentActive), Reply::SegmentActive),
            (Refused::Kept(Forgotten::Other { reason: "it is read only".to_owned() }), Reply::Other),
        ];
        assert_eq!(Reply::of(Ok(&())), Reply::Ok);
        for (refused, reply) in cases.into_iter().chain(registry_cases) {
            assert_eq!(Reply::of(Err(&refused)), reply, "{refused:?}");
            assert_eq!(reply.is_expired(), reply == Reply::NoSuchSegment);
        }
        assert!(Reply::Ok.is_expired());
        assert_eq!(Reply::SegmentActive.to_string(), "segment_active");
    }
}
