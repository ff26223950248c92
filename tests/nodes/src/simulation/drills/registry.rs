//! An application's metadata service, which lists the segments and can fail in several ways.

use crate::simulation::oracle::Rule;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use strandline::host::{ForgetFailed, Forgotten, Host, HostForgotten, HostStandings, LookupFailed, Refusal, Standing};
use strandline::id::SegmentId;
use strandline::pending::Answer;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Outage {
    LookupFails,
    LookupIsDropped,
    LookupOmits,
    /// It reports this for every segment that it does not list, and in retention for all.
    Undecided(Standing),
    ForgetFails,
    ForgetOmits,
    ForgetMigrating,
    ForgetActive,
    ForgetOther,
}

/// Those that stop the orphan sweep as well as retention.
pub(crate) const LOOKUP_OUTAGES: [Outage; 6] = [
    Outage::LookupFails,
    Outage::LookupIsDropped,
    Outage::LookupOmits,
    Outage::Undecided(Standing::Unroutable),
    Outage::Undecided(Standing::Migrating),
    Outage::Undecided(Standing::Misplaced),
];
pub(crate) const FORGET_OUTAGES: [Outage; 5] =
    [Outage::ForgetFails, Outage::ForgetOmits, Outage::ForgetMigrating, Outage::ForgetActive, Outage::ForgetOther];

#[derive(Default)]
pub(crate) struct State {
    pub segments: BTreeSet<SegmentId>,
    pub outage: Option<Outage>,
    /// Whether listed segments stay known during [`Outage::Undecided`].
    pub knows_listed: bool,
    /// While this is set, it collects the lookups instead of responding.
    pub paused: Option<Vec<(Vec<SegmentId>, Answer<HostStandings>)>>,
    /// The most segments that one pass may expire, in total and of one log.
    pub caps: Option<(usize, usize)>,
}

#[derive(Default)]
pub(crate) struct Registry(Mutex<State>);

impl Registry {
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic")
    }

    /// Ends a pause, and returns the number of lookups that have waited.
    pub(crate) fn resume(&self) -> usize {
        let waiting = self.lock().paused.take().unwrap_or_default();
        let count = waiting.len();
        for (segments, reply) in waiting {
            self.lookup(&segments, reply);
        }
        count
    }
}

impl State {
    fn standings(&self, segments: &[SegmentId]) -> HostStandings {
        let mut found = Vec::new();
        for segment in segments {
            let is_listed = self.segments.contains(segment);
            let standing = match self.outage {
                Some(Outage::LookupFails) => return Err(LookupFailed { reason: "it is down".to_owned() }),
                Some(Outage::LookupOmits) if !(is_listed && self.knows_listed) => continue,
                Some(Outage::Undecided(standing)) if !(is_listed && self.knows_listed) => standing,
                _ if is_listed => Standing::Known,
                _ => Standing::Unknown,
            };
            found.push((segment.clone(), standing));
        }
        Ok(Some(found))
    }

    fn forget(&mut self, segments: &[SegmentId]) -> HostForgotten {
        let mut results = Vec::new();
        for segment in segments {
            let of_log = segments.iter().filter(|other| other.log == segment.log).count();
            if self.caps.is_some_and(|(total, per_log)| segments.len() > total || of_log > per_log) {
                Rule::ExceededCap.fail(format!("one pass expires {segments:?}, with the caps {:?}", self.caps));
            }
            let result = match self.outage {
                Some(Outage::ForgetFails) => return Err(ForgetFailed { reason: "it is down".to_owned() }),
                Some(Outage::ForgetOmits) => continue,
                Some(Outage::ForgetMigrating) => Forgotten::Migrating,
                Some(Outage::ForgetActive) => Forgotten::SegmentActive,
                Some(Outage::ForgetOther) => Forgotten::Other { reason: "it timed out".to_owned() },
                _ if self.segments.remove(segment) => Forgotten::Ok,
                _ => Forgotten::NoSuchSegment,
            };
            results.push((segment.clone(), result));
        }
        Ok(Some(results))
    }
}

impl Host for Registry {
    fn register(&self, segment: &SegmentId, reply: Answer<Result<(), Refusal>>) {
        self.lock().segments.insert(segment.clone());
        reply.give(Ok(()));
    }

    fn lookup(&self, segments: &[SegmentId], reply: Answer<HostStandings>) {
        if !segments.is_empty()
            && let Some(waiting) = &mut self.lock().paused
        {
            waiting.push((segments.to_vec(), reply));
            return;
        }
        if self.lock().outage != Some(Outage::LookupIsDropped) {
            let standings = self.lock().standings(segments);
            reply.give(standings);
        }
    }

    fn forget(&self, segments: &[SegmentId], reply: Answer<HostForgotten>) {
        let results = self.lock().forget(segments);
        reply.give(results);
    }
}
